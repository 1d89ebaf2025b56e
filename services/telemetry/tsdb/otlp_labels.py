"""Converts OTLP attributes to labels.

An attribute with the name of a label that the conversion adds gets the prefix `exported_`. Attributes with the same
translated name become one label, with the values joined by `;`. If a series would be too large, its longest values are
truncated, and end with a marker and a hash of the whole value.
"""

from collections.abc import Iterable, Sequence
from hashlib import blake2b

import msgspec
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue

from services.telemetry.promql import format_value
from services.telemetry.records.truncation import MARKER, truncate_text
from services.telemetry.records.values import to_json_value
from services.telemetry.series import Labels
from services.telemetry.tsdb.labels import LABEL_BYTES_MAX
from services.telemetry.tsdb.otlp_names import translate_label_name

STREAM_LABEL = "otel_stream"
"""The label that separates a stream from the owner of the series with its other labels."""
EXPORTED_PREFIX = "exported_"
_RENAMED = frozenset(EXPORTED_PREFIX + name for name in ("job", "instance", "le", "quantile", "__name__"))
_VALUE_BYTES = (1024, 256, 64, 32)
"""The lengths to which the values of oversized labels are truncated in turn."""
_HASH_CHARACTERS = 16
Attribute = tuple[str, str, str]
"""The key of an OTLP attribute, its value as text, and the type of the value."""


def rename_reserved(labels: dict[str, str], reserved: Iterable[str]) -> bool:
    """Prefixes each reserved label name with `exported_`, as a scrape does. Returns whether it found one."""
    has_renamed = False
    for name in reserved:
        if name in labels:
            renamed = EXPORTED_PREFIX + name
            while renamed in labels:
                renamed = EXPORTED_PREFIX + renamed
            labels[renamed] = labels.pop(name)
            has_renamed = True
    return has_renamed


def without_renamed_labels(labels: Labels) -> Labels:
    """Returns the series that releases without `rename_reserved` write for a stream."""
    return tuple([pair for pair in labels if pair[0] not in _RENAMED])


def truncate_value(value: str, bytes_max: int) -> str:
    """Truncates a label value. A truncated value ends with a hash, so that different values stay different."""
    data = value.encode()
    if len(data) <= bytes_max:
        return value
    return truncate_text(value, bytes_max - _HASH_CHARACTERS) + _hash_text(data)


def truncate_labels(labels: dict[str, str], bytes_max: int) -> dict[str, str]:
    """Truncates the longest values until the labels have at most `bytes_max` bytes. Raises ValueError."""
    for value_bytes_max in _VALUE_BYTES:
        truncated = {name: truncate_value(value, value_bytes_max) for name, value in labels.items()}
        if text_size_bytes(truncated) <= bytes_max:
            return truncated
    raise ValueError(f"the labels of a series exceed {LABEL_BYTES_MAX} bytes, even with truncated values")


def text_size_bytes(labels: dict[str, str]) -> int:
    """Returns the total bytes of all label names and values."""
    return len("".join([*labels, *labels.values()]).encode())


def _hash_text(data: bytes) -> str:
    return blake2b(data, digest_size=_HASH_CHARACTERS // 2).hexdigest()


def read_attributes(attributes: Sequence[KeyValue], value_bytes_max: int = LABEL_BYTES_MAX) -> list[Attribute]:
    """Returns the attributes in ascending order.

    An array or map of more than `value_bytes_max` bytes is replaced by a marker and its hash.
    """
    return sorted([_read_attribute(attribute, value_bytes_max) for attribute in attributes])


def attribute_labels(attributes: list[Attribute]) -> dict[str, str]:
    """Converts attributes to labels. Values whose keys map to one label are joined by semicolons."""
    labels: dict[str, str] = {}
    for key, value, _ in attributes:
        if key and value:
            name = translate_label_name(key[: LABEL_BYTES_MAX + 1])
            labels[name] = f"{labels[name]};{value}" if name in labels else value
    return labels


def _read_attribute(attribute: KeyValue, bytes_max: int) -> Attribute:
    value = attribute.value
    if text := value.string_value:
        return attribute.key, text, "string_value"
    return attribute.key, _attribute_text(value, bytes_max), value.WhichOneof("value") or ""


def _attribute_text(value: AnyValue, bytes_max: int) -> str:
    if value.ByteSize() > bytes_max:
        return MARKER.decode() + _hash_text(value.SerializeToString())
    plain = to_json_value(value, missing="")
    if isinstance(plain, float):
        return format_value(plain)
    return plain if isinstance(plain, str) else msgspec.json.encode(plain).decode()
