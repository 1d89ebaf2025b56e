"""Converts OTLP attribute values and enumerations to the text that queries accept and return."""

import base64
from collections.abc import Iterable

import msgspec
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue

STATUSES = ("unset", "ok", "error")
ERROR_STATUS = 2
SEVERITIES = ("trace", "debug", "info", "warn", "error", "fatal")
"""The OTLP log severity names. Each covers four consecutive severity numbers, starting at 1."""
KINDS = ("unspecified", "internal", "server", "client", "producer", "consumer")


def span_kind_name(kind: int) -> str:
    """Returns the name of a span kind."""
    return KINDS[kind] if 0 <= kind < len(KINDS) else "unspecified"


def to_json_value(value: AnyValue, missing: object = None) -> object:
    """Returns a value as JSON-compatible built-in types. Bytes become base64, and an unset value becomes `missing`."""
    match value.WhichOneof("value"):
        case None:
            return missing
        case "array_value":
            return [to_json_value(item, missing) for item in value.array_value.values]
        case "kvlist_value":
            return {item.key: to_json_value(item.value, missing) for item in value.kvlist_value.values}
        case "bytes_value":
            return base64.b64encode(value.bytes_value).decode()
        case name:
            return getattr(value, name)


def format_value(value: AnyValue) -> str:
    """Returns a string value unchanged, and any other as JSON. A missing value is empty."""
    if text := value.string_value:
        return text
    plain = to_json_value(value)
    if isinstance(plain, str | float):
        return str(plain)
    return "" if plain is None else msgspec.json.encode(plain).decode()


def format_attributes(attributes: Iterable[KeyValue]) -> dict[str, str]:
    """Returns the text form of each OTLP attribute value, by attribute key."""
    return {attribute.key: format_value(attribute.value) for attribute in attributes}
