"""Finds the fields of a JSON value inside the envelopes of schema registries, Kafka Connect and Debezium."""

from functools import lru_cache

import msgspec
from msgspec import Raw, Struct

from runtime.decode_errors import DECODE_ERRORS

CONNECT_FIELDS = frozenset({"schema", "payload"})
EVENT_FIELDS = frozenset({"before", "after", "op", "source", "transaction", "ts_ms", "ts_us", "ts_ns"})
JSON_TYPE = "io.debezium.data.Json"
"""The logical type of a string that contains a JSON document."""
CACHED_SCHEMAS_MAX = 8
CACHED_SCHEMA_BYTES_MAX = 1 << 20
_REGISTRY_HEADER_BYTES = 5
"""A zero byte and a schema ID."""
_BYTE_ORDER_MARK = b"\xef\xbb\xbf"
_OPERATIONS = {b'"c"': "c", b'"r"': "r", b'"u"': "u", b'"d"': "d", b'"t"': "t"}
"""Debezium's operations by their JSON form: create, read in a snapshot, update, delete and truncate."""
_NULL = Raw(b"null")
_decode_object = msgspec.json.Decoder(dict[str, Raw]).decode


class ConnectSchema(Struct, dict=True):
    """A schema as Kafka Connect's JsonConverter writes it."""

    type: str
    name: str | None = None
    """The logical type."""
    parameters: dict[str, str] = {}
    field: str = ""
    fields: list["ConnectSchema"] = []
    values: "ConnectSchema | None" = None

    def __post_init__(self) -> None:
        self._by_name = {schema.field: schema for schema in self.fields}

    def child(self, name: str) -> "ConnectSchema":
        """Returns the schema of a struct's field or of a map's value."""
        return self._by_name.get(name) or self.values or NO_SCHEMA


NO_SCHEMA = ConnectSchema("")


class JsonObject:
    """A JSON object whose values are not decoded yet."""

    def __init__(self, data: bytes | Raw | str, schema: ConnectSchema = NO_SCHEMA) -> None:
        self.fields = _decode_object(data)
        self.schema = schema
        self._children: dict[str, JsonObject] = {}

    def find(self, path: str) -> tuple[Raw, ConnectSchema] | None:
        """Returns the value at a dotted path, or None if the path starts with none of the fields.

        A field's name can contain dots, and the longest match counts. Raises ValueError for a path through a scalar.
        """
        if (raw := self.fields.get(path)) is not None:
            return raw, self.schema.child(path)
        name = path
        while name := name.rpartition(".")[0]:
            if name in self.fields:
                child = self.child(name)
                if child is None:
                    return _NULL, NO_SCHEMA
                rest = path[len(name) + 1 :]
                return child.find(rest) or (_NULL, NO_SCHEMA)
        return None

    def child(self, name: str) -> "JsonObject | None":
        """Returns a nested object, or None if it is null or absent. Raises ValueError for any other value."""
        raw = self.fields.get(name, _NULL)
        if raw == _NULL:
            return None
        if name not in self._children:
            schema = self.schema.child(name)
            try:
                data = msgspec.json.decode(raw, type=str) if schema.name == JSON_TYPE else raw
                self._children[name] = JsonObject(data, schema)
            except msgspec.ValidationError:
                raise ValueError(f"the field {name} is not an object") from None
        return self._children[name]


class Unwrapped(Struct, frozen=True):
    """A value without its envelopes."""

    row: JsonObject | None
    """The innermost object. It is None for an envelope without content, such as the event of a truncation."""
    envelopes: tuple[JsonObject, ...]
    """The objects around the row, innermost first."""
    operation: str | None
    """The `op` of a change event."""

    def find(self, path: str) -> tuple[Raw, ConnectSchema]:
        """Returns the value at a path of the row, or else of an envelope, or else null."""
        if self.row is not None:
            value = self.row.find(path)
            if value is not None:
                return value
        for envelope in self.envelopes:
            value = envelope.find(path)
            if value is not None:
                return value
        return _NULL, NO_SCHEMA


def unwrap(value: bytes) -> Unwrapped:
    """Raises one of DECODE_ERRORS or ValueError if the value is not a JSON object."""
    data = value[_REGISTRY_HEADER_BYTES:] if value.startswith(b"\0") else value.removeprefix(_BYTE_ORDER_MARK)
    outer = JsonObject(data)
    envelopes: tuple[JsonObject, ...] = ()
    schema = _read_schema(outer.fields["schema"]) if outer.fields.keys() == CONNECT_FIELDS else None
    if schema is not None:
        outer.schema = schema
        envelopes = (outer,)
        if not _is_object(outer.fields["payload"]):
            return Unwrapped(None, envelopes, None)
        outer = JsonObject(outer.fields["payload"], schema.child("payload"))
    fields = outer.fields
    operation = _OPERATIONS.get(bytes(fields.get("op", _NULL)))
    has_event_fields = fields.keys() <= EVENT_FIELDS and ("after" in fields or "before" in fields)
    schema_name = outer.schema.name or ""
    if operation is None or not (has_event_fields or schema_name.endswith(".Envelope")):
        return Unwrapped(outer, envelopes, None)
    name = "before" if operation == "d" else "after"
    row = outer.child(name) if _is_object(fields.get(name, _NULL)) else None
    return Unwrapped(row, (outer, *envelopes), operation)


def _is_object(raw: Raw) -> bool:
    return memoryview(raw)[0] == ord("{")


def _read_schema(raw: Raw) -> ConnectSchema | None:
    """Returns the schema of the whole envelope, or None if the JSON is not a schema of Kafka Connect.

    Consecutive records usually repeat their schema.
    """
    if len(raw) > CACHED_SCHEMA_BYTES_MAX:
        return _parse_schema.__wrapped__(bytes(raw))  # This call bypasses the cache.
    return _parse_schema(bytes(raw))


@lru_cache(CACHED_SCHEMAS_MAX)
def _parse_schema(text: bytes) -> ConnectSchema | None:
    try:
        payload = msgspec.json.decode(text, type=ConnectSchema | None)
    except DECODE_ERRORS:
        return None
    if payload is None:
        return NO_SCHEMA
    payload.field = "payload"
    return ConnectSchema("struct", fields=[payload])
