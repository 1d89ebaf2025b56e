"""Encodes spans as an OTLP `ExportTraceServiceRequest`.

The few fields are written directly, because opentelemetry-proto is a dependency of the telemetry service only. The tags
are those of `opentelemetry/proto/trace/v1/trace.proto`.
"""

import struct
from collections.abc import Iterable, Mapping

from net.tracing import FinishedSpan
from structures.memoize import memoize
from structures.varint import encode_varint

_KIND_AND_TIMES = struct.Struct("<BBBQBQ").pack
_STATUS_ERROR = b"\x7a\x02\x18\x02"
"""The encoded protobuf field `Span.status` with the code STATUS_CODE_ERROR."""
_SCOPE = b"\x0a\x08\x0a\x06orrery"
"""The encoded `ScopeSpans.scope` field, with the instrumentation scope name `orrery`."""


def encode_export_request(resource: Mapping[str, str], spans: Iterable[FinishedSpan], epoch_offset_ns: int) -> bytes:
    """Returns the serialized request. `epoch_offset_ns` is the Unix time at which the monotonic clock was zero."""
    attributes = b"".join(_encode_attribute(b"\x0a", key, value) for key, value in resource.items())
    scope_spans = _SCOPE + b"".join(
        _encode_length_delimited(b"\x12", _encode_span(span, epoch_offset_ns)) for span in spans
    )
    return _encode_length_delimited(
        b"\x0a", _encode_length_delimited(b"\x0a", attributes) + _encode_length_delimited(b"\x12", scope_spans)
    )


def _encode_span(span: FinishedSpan, epoch_offset_ns: int) -> bytes:
    start_ns = epoch_offset_ns + int(span.start_s * 1e9)
    end_ns = epoch_offset_ns + int(span.end_s * 1e9)
    parent = f"2208{span.parent_id}" if span.parent_id else ""
    parts = [
        bytes.fromhex(f"0a10{span.trace_id}1208{span.span_id}{parent}"),
        _encode_length_delimited(b"\x2a", span.name.encode()),
        _KIND_AND_TIMES(0x30, span.kind, 0x39, start_ns, 0x41, end_ns),
    ]
    parts += [_encode_attribute(b"\x4a", key, value) for key, value in span.attributes.items()]
    if span.error:
        parts += (_encode_attribute(b"\x4a", "error.type", span.error), _STATUS_ERROR)
    return b"".join(parts)


@memoize(1024, weigh=lambda _, key, value: 8 * (len(key) + len(str(value))))
def _encode_attribute(tag: bytes, key: str, value: str | int) -> bytes:
    """Encodes an attribute as an OTLP `KeyValue` protobuf field with the tag `tag`."""
    any_value = (
        _encode_length_delimited(b"\x0a", value.encode()) if isinstance(value, str) else b"\x18" + encode_varint(value)
    )
    return _encode_length_delimited(
        tag, _encode_length_delimited(b"\x0a", key.encode()) + _encode_length_delimited(b"\x12", any_value)
    )


def _encode_length_delimited(tag: bytes, payload: bytes) -> bytes:
    return tag + encode_varint(len(payload)) + payload
