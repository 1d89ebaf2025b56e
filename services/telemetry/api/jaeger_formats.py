"""Renders traces in the JSON formats of Jaeger's query API: the classic model, and OTLP/JSON for version 3."""

import math
from collections.abc import Iterable, Sequence

from msgspec import Raw
from msgspec.json import encode
from opentelemetry.proto.common.v1.common_pb2 import InstrumentationScope, KeyValue
from opentelemetry.proto.resource.v1.resource_pb2 import Resource
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from services.telemetry.api.otlp_json import message_to_json
from services.telemetry.records.scanning import BatchScanner, Record
from services.telemetry.records.values import ERROR_STATUS, STATUSES, format_value, span_kind_name
from services.telemetry.traces.queries import render_cost_us

_TAG_TYPES = {"bool_value": "bool", "int_value": "int64", "double_value": "float64"}


async def render_classic_trace(spans: Sequence[Record], scanner: BatchScanner) -> Raw:
    """Renders one trace as Jaeger JSON: an element of the `data` array in an `/api/traces` response."""
    process_ids: dict[bytes, str] = {}
    processes = {}
    rendered = []
    for record in spans:
        resource = record.origin.resource
        if resource not in process_ids:
            process_ids[resource] = f"p{len(process_ids) + 1}"
            attributes = Resource.FromString(resource).attributes
            tags = _tags(attribute for attribute in attributes if attribute.key != "service.name")
            processes[process_ids[resource]] = Raw(encode({"serviceName": record.service, "tags": tags}))
            await scanner.pacer.record_work(len(resource) // 4)
        rendered.append(Raw(encode(_classic_span(record, process_ids[resource]))))
        await scanner.pacer.record_work(render_cost_us(record))
    trace_id = _trace_id(spans[0].trace_id)
    warnings = scanner.warnings or None
    return Raw(encode({"traceID": trace_id, "spans": rendered, "processes": processes, "warnings": warnings}))


async def render_otlp_spans(traces: Iterable[Sequence[Record]], scanner: BatchScanner) -> list[Raw]:
    """Returns the `resourceSpans` of a TracesData message."""
    grouped: dict[bytes, dict[bytes, list[Raw]]] = {}
    for spans in traces:
        for record in spans:
            span = Raw(encode(message_to_json(Span.FromString(record.data))))
            grouped.setdefault(record.origin.resource, {}).setdefault(record.origin.scope, []).append(span)
            await scanner.pacer.record_work(2 * render_cost_us(record))
    rendered = []
    for resource, scopes in grouped.items():
        scope_spans = []
        for scope, encoded in scopes.items():
            document = {"scope": message_to_json(InstrumentationScope.FromString(scope)), "spans": encoded}
            scope_spans.append(Raw(encode(document)))
            await scanner.pacer.record_work(10 + len(scope) // 2)
        rendered.append(
            Raw(encode({"resource": message_to_json(Resource.FromString(resource)), "scopeSpans": scope_spans}))
        )
        await scanner.pacer.record_work(10 + len(resource) // 2)
    return rendered


def _trace_id(number: int) -> str:
    """Formats a trace ID as Jaeger does, with 16 digits if its upper half is zero."""
    return f"{number:032x}" if number >> 64 else f"{number:016x}"


def _tag(key: str, value: object, kind: str = "string") -> dict[str, object]:
    return {"key": key, "type": kind, "value": value}


def _tags(attributes: Iterable[KeyValue]) -> list[dict[str, object]]:
    tags = []
    for attribute in attributes:
        field = attribute.value.WhichOneof("value") or ""
        value = getattr(attribute.value, field) if field in _TAG_TYPES else None
        if value is not None and math.isfinite(value):
            tags.append(_tag(attribute.key, value, _TAG_TYPES[field]))
        else:
            tags.append(_tag(attribute.key, format_value(attribute.value)))
    return tags


def _classic_span(record: Record, process_id: str) -> dict[str, object]:
    span = Span.FromString(record.data)
    scope = InstrumentationScope.FromString(record.origin.scope)
    trace_id = _trace_id(record.trace_id)
    derived = {
        "span.kind": span_kind_name(span.kind) if span.kind else "",
        "otel.scope.name": scope.name,
        "otel.scope.version": scope.version,
        "otel.status_code": STATUSES[record.level].upper() if record.level else "",
        "otel.status_description": span.status.message,
        "w3c.tracestate": span.trace_state,
    }
    tags = _tags(span.attributes) + [_tag(key, value) for key, value in derived.items() if value]
    if record.level == ERROR_STATUS:
        tags = [tag for tag in tags if (tag["key"], tag["value"]) != ("error", True)]
        tags.append(_tag("error", True, "bool"))
    references = []
    if record.parent_id:
        references.append({"refType": "CHILD_OF", "traceID": trace_id, "spanID": f"{record.parent_id:016x}"})
    for link in span.links:
        linked_trace_id = _trace_id(int.from_bytes(link.trace_id[:16], "big"))
        references.append({"refType": "FOLLOWS_FROM", "traceID": linked_trace_id, "spanID": link.span_id.hex()})
    return {
        "traceID": trace_id,
        "spanID": f"{record.span_id:016x}",
        "operationName": span.name,
        "references": references,
        "startTime": record.time_ns // 1000,
        "duration": record.duration_ns // 1000,
        "tags": tags,
        "logs": [
            {"timestamp": event.time_unix_nano // 1000, "fields": [_tag("event", event.name), *_tags(event.attributes)]}
            for event in span.events
        ],
        "processID": process_id,
        "warnings": None,
    }
