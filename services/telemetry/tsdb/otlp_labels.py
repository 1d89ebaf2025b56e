"""Converts OTLP attributes and scopes to labels, so that different streams have different series."""

import base64
from collections.abc import Iterable, Iterator, Sequence

import msgspec
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue
from opentelemetry.proto.metrics.v1.metrics_pb2 import ScopeMetrics

from services.telemetry.promql import format_value
from services.telemetry.series import Labels
from services.telemetry.tsdb.labels import LABEL_BYTES_MAX, LABELS_MAX
from services.telemetry.tsdb.otlp_names import translate_label_name

SCOPE_PREFIX = "otel_scope_"
STREAM_LABEL = "otel_stream"
"""The label that separates streams whose names and attributes are equal only after their translation."""
EXPORTED_PREFIX = "exported_"
_RENAMED = frozenset(EXPORTED_PREFIX + name for name in ("job", "instance", "le", "quantile", "__name__"))
Attribute = tuple[str, str, str]
"""The key of an OTLP attribute, its value as text, and the type of the value."""


def scope_labels(message: ScopeMetrics) -> dict[str, str]:
    """Returns the labels of an instrumentation scope."""
    labels = attribute_labels(read_attributes(message.scope.attributes[:LABELS_MAX]))
    own = {"name": message.scope.name, "version": message.scope.version, "schema_url": message.schema_url}
    return {SCOPE_PREFIX + name: value for name, value in (labels | own).items() if value}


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


def previous_label_sets(labels: Labels) -> Iterator[Labels]:
    """Yields the labels that a series' stream has without STREAM_LABEL, without scope labels, and without renaming."""
    for is_added in (STREAM_LABEL.__eq__, lambda name: name.startswith(SCOPE_PREFIX), _RENAMED.__contains__):
        if len(fewer := tuple([pair for pair in labels if not is_added(pair[0])])) < len(labels):
            yield (labels := fewer)


def read_attributes(attributes: Sequence[KeyValue], value_bytes_max: int = LABEL_BYTES_MAX) -> list[Attribute]:
    """Returns the attributes in ascending order.

    An array or map of more than `value_bytes_max` bytes gets a placeholder that is too long for a series.
    """
    return sorted([_read_attribute(each, value_bytes_max) for each in attributes])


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
        return "?" * (LABEL_BYTES_MAX + 1)  # The series is rejected for its size, without converting the value.
    plain = _any_value_to_python(value)
    if isinstance(plain, float):
        return format_value(plain)
    return plain if isinstance(plain, str) else msgspec.json.encode(plain).decode()


def _any_value_to_python(value: AnyValue) -> object:
    match value.WhichOneof("value"):
        case None:
            return ""
        case "array_value":
            return [_any_value_to_python(each) for each in value.array_value.values]
        case "kvlist_value":
            return {each.key: _any_value_to_python(each.value) for each in value.kvlist_value.values}
        case "bytes_value":
            return base64.b64encode(value.bytes_value).decode()
        case field:
            return getattr(value, field)
