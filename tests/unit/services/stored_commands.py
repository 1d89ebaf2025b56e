"""Records a sample of every command and query as bytes: `python -m tests.unit.services.stored_commands`.

The run adds new commands to stored_commands.json and never changes an existing entry.
"""

import json
from importlib import import_module
from pathlib import Path

import msgspec
from msgspec import inspect

from cluster.deployment.catalog import NAMES
from cluster.replica.commands import Command, Query

FILE = Path(__file__).with_name("stored_commands.json")
SCALARS = {
    inspect.IntType: 7,
    inspect.FloatType: 1.5,
    inspect.BoolType: True,
    inspect.StrType: "text",
    inspect.BytesType: b"bytes",
    inspect.ByteArrayType: b"bytes",
    inspect.MemoryViewType: b"bytes",
    inspect.NoneType: None,
    inspect.AnyType: 7,
    inspect.RawType: 7,
}


def commands():
    """Returns the concrete commands and queries of all services, by package and tag."""
    for service in NAMES:
        import_module(f"services.{service}.main")
    found = {}
    pending = [Command, Query]
    while pending:
        kind = pending.pop()
        pending += kind.__subclasses__()
        package = kind.__module__.split(".")
        is_shipped = package[0] == "cluster" or (package[0] == "services" and package[1] in NAMES)
        if is_shipped and not kind.__parameters__:
            name = f"{package[1]}/{kind.__struct_config__.tag}"
            assert found.setdefault(name, kind) is kind, f"two classes have the tag {name}"
    return found


def sample(info, depth=0):
    """Returns the encoded form, as built-in values, of a value in which every field is set."""
    match info:
        case inspect.StructType():
            values = {field.encode_name: sample(field.type, depth + 1) for field in info.fields}
            tag = {} if info.tag is None else {info.tag_field: info.tag}
            return [*tag.values(), *values.values()] if info.array_like else tag | values
        case inspect.NamedTupleType():
            return tuple(sample(field.type, depth + 1) for field in info.fields)
        case inspect.TupleType():
            return tuple(sample(each, depth + 1) for each in info.item_types)
        case inspect.CollectionType():
            return [sample(info.item_type, depth + 1)] if depth < 8 else []
        case inspect.DictType():
            return {sample(info.key_type, depth + 1): sample(info.value_type, depth + 1)}
        case inspect.UnionType():
            return sample(info.types[0], depth)
        case inspect.EnumType():
            return next(iter(info.cls)).value
        case inspect.LiteralType():
            return info.values[0]
        case inspect.Metadata(extra={"encodes": kind}):
            return sample(inspect.type_info(kind), depth)
        case inspect.Metadata():
            return sample(info.type, depth)
    return SCALARS[type(info)]


if __name__ == "__main__":
    recorded = json.loads(FILE.read_text()) if FILE.exists() else {}
    for name, kind in commands().items():
        recorded.setdefault(name, msgspec.msgpack.encode(sample(inspect.type_info(kind))).hex())
    FILE.write_text(json.dumps(recorded, indent=0, sort_keys=True) + "\n")
