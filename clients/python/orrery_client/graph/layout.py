"""The keys and values of a graph, under `graphs/NAME/`.

    node/ID                     {"label": ..., "properties": {...}}
    out/SOURCE/TYPE/TARGET      the edge's properties, or nothing if it has none
    in/TARGET/TYPE/SOURCE       the same
    label/LABEL/ID
    index/PROPERTY/VALUE/ID
    meta/indexes                {PROPERTY: {"since": revision, "is_ready": ...}}
    meta/removed/ID             exists until the edges of a removed node are deleted
    guard/NUMBER                is written by each removal of a key that hashes to it

The reverse of an imported undirected edge has the further property `@reverse`.
In each part, `%`, `/` and `#` are percent-encoded. An integer is `#` and its digits.
"""

import json
from collections.abc import Iterable
from math import isfinite
from typing import Any, TypeAlias
from urllib.parse import unquote
from zlib import crc32

from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from orrery_client.graph.elements import Node, NodeId

NAME_BYTES_MAX = 1024
VALUE_BYTES_MAX = 256 << 10
REVERSE = "@reverse"
DEPTH_MAX = 32
GUARDS = 256
INDEXED_CHARACTERS_MAX = 128
"""An index has only the start of a longer text. A query checks the property of each node that it finds."""
Indexes: TypeAlias = dict[str, dict[str, Any]]


def escape(name: NodeId) -> str:
    """Returns a part of a key. Raises TypeError or ValueError."""
    if isinstance(name, int) and not isinstance(name, bool):
        name = f"#{name:d}"
        is_text = False
    elif isinstance(name, str):
        is_text = True
    else:
        raise TypeError(f"a node's ID must be a string or an integer, not {name!r:.80}")
    if len(name.encode()) > NAME_BYTES_MAX:
        raise ValueError(f"an ID, label, type or indexed name is limited to {NAME_BYTES_MAX} bytes: {name!r:.80}")
    return name.replace("%", "%25").replace("/", "%2F").replace("#", "%23") if is_text else name


def unescape(part: str) -> NodeId:
    """Returns the name in a part of a key."""
    return int(part[1:]) if part[:1] == "#" else unquote(part)


def require_text(name: str) -> str:
    """Returns its argument. Raises TypeError unless it is a string."""
    if not isinstance(name, str):
        raise TypeError(f"a label, type or property name must be a string, not {name!r:.80}")
    return name


def last_part(record: KeyValue) -> NodeId:
    """Returns the ID at the end of a record's key."""
    return unescape(record.key.rpartition(b"/")[2].decode())


def indexed_value(value: object) -> NodeId | None:
    """Returns the part of an index key, which is the same for equal values, or None if the value is not indexed."""
    if isinstance(value, str):
        return value[:INDEXED_CHARACTERS_MAX].encode(errors="replace").decode()
    if isinstance(value, float) and not value.is_integer():
        return repr(float(value))
    if isinstance(value, int | float):
        return str(int(value))[:INDEXED_CHARACTERS_MAX]
    return None


def check_properties(properties: dict[str, Any]) -> None:
    """Raises ValueError for a property that JSON would reject or change. A tuple becomes a list."""
    if not isinstance(properties, dict):
        raise TypeError(f"properties must be a dictionary, not {properties!r:.80}")
    for name, value in properties.items():
        if require_text(name).startswith("@"):
            raise ValueError(f"the property name {name!r:.80} is reserved, because it starts with @")
        if not _is_json(value, DEPTH_MAX):
            raise ValueError(f"the property {name!r:.80} is not a JSON value of up to {DEPTH_MAX} levels")


def _is_json(value: object, depth: int) -> bool:
    """Returns whether `value` is a JSON value with at most `depth` levels of objects and arrays."""
    if isinstance(value, dict):
        has_string_keys = all(isinstance(key, str) for key in value)
        return has_string_keys and _is_json([*value.values()], depth)
    if isinstance(value, list | tuple):
        if depth <= 0:
            return False
        # Vectors can be long, so these two cases avoid a recursive call for each item.
        types = {*map(type, value)}
        if types <= {str, int}:
            return True
        if types == {float}:
            return all(map(isfinite, value))
        return all(_is_json(item, depth - 1) for item in value)
    if isinstance(value, float):
        return isfinite(value)
    return value is None or isinstance(value, str | int)


def encode(value: dict[str, Any]) -> bytes:
    """Returns a stored value. Raises ValueError if it is too large."""
    encoded = json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode() if value else b""
    if len(encoded) > VALUE_BYTES_MAX:
        raise ValueError(f"the properties of a node or an edge are limited to {VALUE_BYTES_MAX} bytes of JSON")
    return encoded


def decode(record: KeyValue | None) -> dict[str, Any]:
    """Returns a stored value, which is empty for a missing record."""
    return json.loads(record.value) if record and record.value else {}


def decode_properties(record: KeyValue | None) -> dict[str, Any]:
    """Returns the properties of an edge's record, without the mark `REVERSE`."""
    properties = decode(record)
    properties.pop(REVERSE, None)
    return properties


def is_reverse(record: KeyValue | None) -> bool:
    """Returns whether a record belongs to the reverse of an undirected edge."""
    return record is not None and REVERSE.encode() in record.value and REVERSE in decode(record)


def decode_node(record: KeyValue) -> Node:
    """Returns the node of a record under `node/`."""
    return Node(last_part(record), **decode(record))


class Keys:
    """Builds the keys of one graph."""

    def __init__(self, name: str) -> None:
        self.root = f"graphs/{escape(require_text(name))}/"
        self.indexes = self.root + "meta/indexes"

    def key(self, section: str, *parts: NodeId) -> str:
        return self.root + "/".join([section, *map(escape, parts)])

    def prefix(self, section: str, *parts: NodeId) -> str:
        return self.key(section, *parts) + "/"

    def marker(self, node: NodeId) -> str:
        """Returns the key that exists while a removed node still has edges."""
        return self.key("meta/removed", node)

    def guard(self, key: str) -> str:
        """Returns the guard key that each removal of `key` writes."""
        return self.key("guard", crc32(key.encode()) % GUARDS)

    def edge(self, source: NodeId, edge_type: str, target: NodeId) -> tuple[str, str]:
        """Returns the two keys of an edge: the one under `out/`, and the one under `in/`."""
        return self.key("out", source, require_text(edge_type), target), self.key("in", target, edge_type, source)

    def mirror(self, key: str) -> str:
        """Returns the other key of an edge."""
        direction, *parts = key.removeprefix(self.root).split("/")
        opposite = "in" if direction == "out" else "out"
        return self.root + "/".join([opposite, *reversed(parts)])

    def index_entries(self, node: Node, names: Iterable[str]) -> set[str]:
        values = ((name, indexed_value(node.properties.get(name))) for name in names)
        return {self.key("index", name, value, node.id) for name, value in values if value is not None}

    def entries(self, node: Node | None, names: Iterable[str]) -> set[str]:
        """Returns the keys that refer to a node: that of its label, and those in the named indexes."""
        if node is None:
            return set()
        return {self.key("label", node.label, node.id), *self.index_entries(node, names)}
