"""Schemas, partition specs and sort orders, as Iceberg's table specification defines them."""

import re
from collections.abc import Callable, Iterator
from datetime import date, datetime, time
from decimal import Decimal
from itertools import count
from typing import Any, Literal, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from services.tables.errors import require
from services.tables.metadata.documents import Document, Int

COLUMNS_MAX = 10_000
FIRST_PARTITION_FIELD_ID = 1000

_PRIMITIVE = re.compile(
    r"boolean|int|long|float|double|date|time|timestamp|timestamptz|string|uuid|binary"
    r"|fixed\[ ?[0-9]{1,9} ?\]|decimal\( ?(?:[12]?[0-9]|3[0-8]) ?, ?[0-9]{1,2} ?\)"
)
_PRIMITIVE_SINCE_V3 = re.compile(
    r"timestamp_ns|timestamptz_ns|unknown|variant|geo(?:metry|graphy)(?:\([^()]{1,512}\))?"
)
_TRANSFORM = re.compile(r"identity|void|year|month|day|hour|(?:bucket|truncate)\[[1-9][0-9]{0,8}\]")
_TIMESTAMPS = ("timestamp", "timestamptz", "timestamp_ns", "timestamptz_ns")
_SOURCE_TYPES = {
    **dict.fromkeys(("year", "month", "day"), ("date", *_TIMESTAMPS)),
    "hour": _TIMESTAMPS,
    "truncate": ("int", "long", "decimal", "string", "binary"),
    "bucket": ("int", "long", "decimal", "date", "time", "string", "uuid", "fixed", "binary", *_TIMESTAMPS),
}
_JSON_TYPES = {"boolean": (bool,), "int": (int,), "long": (int,), "float": (int, float), "double": (int, float)}
_MAGNITUDE_BITS = {"int": 31, "long": 63}
_TEXT_PARSERS: dict[str, Callable[[str], object]] = {
    "date": date.fromisoformat,
    "time": time.fromisoformat,
    "decimal": Decimal,
    "uuid": lambda text: bytes.fromhex(text.replace("-", "")),
    **dict.fromkeys(_TIMESTAMPS, datetime.fromisoformat),
    **dict.fromkeys(("fixed", "binary"), bytes.fromhex),
}


class Field(Document, omit_defaults=True):
    """A field of a struct."""

    id: Int
    name: str
    required: bool
    type: "Type"
    doc: str | None = None
    initial_default: Any = None
    write_default: Any = None


class StructType(Document, tag="struct"):
    """A tuple of named fields."""

    fields: list[Field]


class ListType(Document, tag="list"):
    """A collection of elements of one type."""

    element_id: Int
    element: "Type"
    element_required: bool


class MapType(Document, tag="map"):
    """A collection of key-value pairs."""

    key_id: Int
    key: "Type"
    value_id: Int
    value: "Type"
    value_required: bool


Type: TypeAlias = str | StructType | ListType | MapType


class Schema(StructType, tag="struct", omit_defaults=False):
    """The columns of a table or view."""

    schema_id: Int = 0
    identifier_field_ids: tuple[Int, ...] = ()

    def columns(self) -> dict[int, Type]:
        """Returns the type of each column by ID, including nested columns."""
        return {field.id: field.type for field in _walk(self)}

    def has_same_columns(self, other: "Schema") -> bool:
        return self.fields == other.fields and {*self.identifier_field_ids} == {*other.identifier_field_ids}

    def validate(self, format_version: int) -> None:
        """Raises CatalogError unless the schema is valid in a table of this format version."""
        columns: dict[int, Field] = {}
        for field in _walk(self):
            require(field.id not in columns, f"Invalid schema: multiple fields have the ID {field.id}")
            columns[field.id] = field
            require(len(columns) <= COLUMNS_MAX, f"Invalid schema: it has more than {COLUMNS_MAX} columns")
            if isinstance(field.type, str) and not _PRIMITIVE.fullmatch(field.type):
                problem = f"Invalid type for {field.name}: {field.type}"
                require(_PRIMITIVE_SINCE_V3.fullmatch(field.type), problem)
                require(format_version >= 3, f"{problem} is not supported until v3")
            if field.initial_default is not None:
                require(format_version >= 3, f"Invalid initial default for {field.name}: not supported until v3")
            for value in (field.initial_default, field.write_default):
                require(value is None or _is_value(value, field.type), f"Invalid default value for {field.name}")
        required = {field.id: field for field in _required_fields(self)} if self.identifier_field_ids else {}
        for field_id in self.identifier_field_ids:
            key = required.get(field_id)
            is_valid = key and isinstance(key.type, str) and key.type not in ("float", "double")
            require(is_valid, f"Identifier field {field_id} must be a required primitive other than float and double")

    def with_fresh_ids(self) -> tuple["Schema", dict[int, int]]:
        """Returns the schema with its columns numbered from 1 as Iceberg does, and the new ID for each old ID."""
        numbers = count(1)
        ids = dict[int, int]()

        def renumber(kind: Any) -> Any:
            ids.update((field.id, next(numbers)) for field in _children(kind))
            match kind:
                case StructType():
                    fields = [replace(field, id=ids[field.id], type=renumber(field.type)) for field in kind.fields]
                    return replace(kind, fields=fields)
                case ListType():
                    return replace(kind, element_id=ids[kind.element_id], element=renumber(kind.element))
                case MapType():
                    key = renumber(kind.key)
                    value = renumber(kind.value)
                    return replace(kind, key_id=ids[kind.key_id], key=key, value_id=ids[kind.value_id], value=value)
            return kind

        fresh = renumber(self)
        identifier_field_ids = tuple(ids[field_id] for field_id in self.identifier_field_ids)
        return replace(fresh, schema_id=0, identifier_field_ids=identifier_field_ids), ids


def _children(kind: Type) -> list[Field]:
    match kind:
        case StructType():
            names = {field.name for field in kind.fields}
            require(len(names) == len(kind.fields), "Invalid schema: multiple fields of a struct have the same name")
            return kind.fields
        case ListType():
            return [Field(kind.element_id, "element", kind.element_required, kind.element)]
        case MapType():
            key = Field(kind.key_id, "key", required=True, type=kind.key)
            return [key, Field(kind.value_id, "value", kind.value_required, kind.value)]
    return []


def _base_type(primitive: str) -> str:
    return primitive.partition("(")[0].partition("[")[0]


def _is_value(value: Any, kind: Type) -> bool:
    """Returns whether JSON has the form of a value of a type. Clients cannot load a table with an invalid default."""
    if not isinstance(kind, str):
        return isinstance(value, list if isinstance(kind, ListType) else dict)
    if type(value) not in _JSON_TYPES.get(kind, (str,)):
        return False
    if kind in _MAGNITUDE_BITS:
        limit = 1 << _MAGNITUDE_BITS[kind]
        return bool(-limit <= value < limit)
    parse = _TEXT_PARSERS.get(_base_type(kind), str)
    try:
        parse(value)
    except (ValueError, ArithmeticError):
        return False
    return True


def _required_fields(struct: StructType) -> Iterator[Field]:
    """Yields the fields that have exactly one value in every row."""
    for field in struct.fields:
        if not field.required:
            continue
        if isinstance(field.type, StructType):
            yield from _required_fields(field.type)
        else:
            yield field


def _walk(kind: Type) -> Iterator[Field]:
    pending = [kind]
    while pending:
        for field in _children(pending.pop()):
            yield field
            if not isinstance(field.type, str):
                pending.append(field.type)


class PartitionField(Document):
    """A transform of a source column. The catalog assigns a missing `field_id`."""

    source_id: Int
    name: str
    transform: str
    field_id: Int | None = None


class PartitionSpec(Struct, rename="kebab"):
    """The fields by which data files are grouped."""

    fields: list[PartitionField] = []
    spec_id: Int = 0

    def with_field_ids(self, last_id: int = FIRST_PARTITION_FIELD_ID - 1) -> "PartitionSpec":
        """Returns the spec with IDs after `last_id` for the fields that have none."""
        used_ids = [field.field_id or 0 for field in self.fields]
        free_ids = count(max([last_id, *used_ids]) + 1)
        fields = []
        for field in self.fields:
            if field.field_id is None:
                fields.append(replace(field, field_id=next(free_ids)))
            else:
                fields.append(field)
        return replace(self, fields=fields)

    def is_compatible_with(self, other: "PartitionSpec") -> bool:
        """Returns whether two specs are equal except for their IDs and the IDs of their fields."""
        return len(self.fields) == len(other.fields) and all(
            replace(ours, field_id=theirs.field_id) == theirs
            for ours, theirs in zip(self.fields, other.fields, strict=True)
        )

    def validate(self, columns: dict[int, Type]) -> None:
        names = {field.name for field in self.fields} - {""}
        ids = {field.field_id for field in self.fields}
        require(len(names) == len(ids) == len(self.fields), "Partition fields must have unique names and IDs")
        for field in self.fields:
            if field.transform != "void":
                _validate_transform(field.transform, field.source_id, columns)


class SortField(Document):
    """One key of a sort order."""

    source_id: Int
    transform: str
    direction: Literal["asc", "desc"]
    null_order: Literal["nulls-first", "nulls-last"]


class SortOrder(Struct, rename="kebab"):
    """The order of the rows in data files. The order without fields has the ID 0."""

    fields: list[SortField] = []
    order_id: Int = 0

    def validate(self, columns: dict[int, Type]) -> None:
        for field in self.fields:
            _validate_transform(field.transform, field.source_id, columns)


def _validate_transform(transform: str, source_id: int, columns: dict[int, Type]) -> None:
    require(_TRANSFORM.fullmatch(transform), f"Unknown transform: {transform}")
    source = columns.get(source_id)
    require(isinstance(source, str), f"Cannot find a primitive source column with the ID {source_id} for {transform}")
    allowed = _SOURCE_TYPES.get(transform.partition("[")[0])
    base_type = _base_type(str(source))
    require(allowed is None or base_type in allowed, f"Invalid source type {source} for transform: {transform}")
