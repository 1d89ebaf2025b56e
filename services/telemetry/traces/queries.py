"""Finds traces and assembles their spans.

Identical copies of a span, which retried exports create, are returned once. Spans that share an ID but differ in their
content, resource or scope are all returned: Zipkin's clients use one ID for the client and server spans of a call.
"""

from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import replace

from opentelemetry.proto.common.v1.common_pb2 import InstrumentationScope
from opentelemetry.proto.resource.v1.resource_pb2 import Resource
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from cluster.pb.orrery.telemetry.v1 import telemetry_pb2 as pb
from services.telemetry.records.filters import TIME_NS_MAX, Filter
from services.telemetry.records.scanning import NO_ORIGIN, BatchScanner, Record
from services.telemetry.records.values import ERROR_STATUS, STATUSES, format_attributes, span_kind_name

TRACE_SPANS_MAX = 10_000
QUERY_SPANS_MAX = 100_000
QUERY_BYTES_MAX = 8 << 20
"""The maximum encoded size in bytes of the spans, scopes and resources that one query loads."""


async def find_trace_ids(
    scanner: BatchScanner, where: Filter, limit: int, before: int | None = None
) -> tuple[list[bytes], int | None]:
    """Returns the IDs of the newest traces whose matching spans all precede the position `before`.

    If there are `limit` of them, it also returns the value of `before` for the next page.
    """
    positions: dict[bytes, int] = {}
    end = before
    while len(positions) < limit:
        candidates = await _find_last_positions(scanner, where, limit, end)
        is_exhausted = len(candidates) < limit
        end = min(candidates.values(), default=0)
        if before is not None and candidates:
            # A trace with a later matching span is on an earlier page.
            later = replace(where, trace_ids=list(candidates))
            already_listed, _ = await find_later_trace_ids(scanner, later, limit, before - 1)
            for trace_id in already_listed:
                del candidates[trace_id]
        for trace_id, position in candidates.items():
            positions.setdefault(trace_id, position)
        if is_exhausted:
            break
    page = list(positions)[:limit]
    next_before = positions[page[-1]] if len(page) == limit else None
    return page, next_before


async def _find_last_positions(
    scanner: BatchScanner, where: Filter, limit: int, before: int | None
) -> dict[bytes, int]:
    """Returns the position of the last matching span of up to `limit` traces, newest first."""
    positions: dict[bytes, int] = {}
    async with aclosing(scanner.records(where, before=before, with_data=False)) as records:
        async for record in records:
            positions.setdefault(record.trace_id.to_bytes(16, "big"), record.position)
            if len(positions) == limit:
                break
    return positions


async def find_later_trace_ids(scanner: BatchScanner, where: Filter, limit: int, after: int) -> tuple[list[bytes], int]:
    """Returns the IDs of the traces with a matching span after a position, and the position at which to continue."""
    trace_ids: dict[int, None] = {}
    position = max(scanner.last_position, after)
    async with aclosing(scanner.records(where, after, with_data=False)) as records:
        async for record in records:
            if len(trace_ids) == limit and record.trace_id not in trace_ids:
                position = record.position - 1
                break
            trace_ids[record.trace_id] = None
    return [trace_id.to_bytes(16, "big") for trace_id in trace_ids], position


async def load_traces(scanner: BatchScanner, trace_ids: Sequence[bytes], *, with_data: bool) -> list[list[Record]]:
    """Returns the spans of each trace that exists, ordered by start time. The newest trace is first."""
    if not trace_ids:
        return []
    traces, with_repeated_ids = await _collect_spans(scanner, trace_ids, read_data=with_data, keep_data=with_data)
    if with_repeated_ids:
        # Only these traces need their payloads decompressed, to distinguish copies from different spans.
        repeated = [trace_id.to_bytes(16, "big") for trace_id in sorted(with_repeated_ids)]
        reloaded, _ = await _collect_spans(scanner, repeated, read_data=True, keep_data=False)
        traces |= reloaded
    ordered = []
    for spans in traces.values():
        ordered.append(sorted(spans.values(), key=lambda span: (span.time_ns, -span.duration_ns)))
        await scanner.pacer.record_work(len(spans))
    return sorted(ordered, key=lambda spans: -spans[0].time_ns)


async def _collect_spans(
    scanner: BatchScanner, trace_ids: Sequence[bytes], *, read_data: bool, keep_data: bool
) -> tuple[dict[int, dict[tuple[int, int], Record]], set[int]]:
    """Returns the distinct spans by trace ID. Without `read_data`, it keeps one span per span ID, and also returns the
    IDs of the traces in which a span ID is repeated.
    """
    traces: dict[int, dict[tuple[int, int], Record]] = {}
    with_repeated_ids: set[int] = set()
    resources: set[tuple[int, bytes]] = set()
    shared: dict[bytes, bytes] = {}  # One copy of each resource, because each stored batch has its own.
    count = 0
    size = 0
    async with aclosing(scanner.records(Filter(trace_ids=trace_ids), with_data=read_data)) as records:
        async for scanned in records:
            spans = traces.setdefault(scanned.trace_id, {})
            key = (scanned.span_id, hash((scanned.data, scanned.origin)))
            if key in spans:
                if not read_data:
                    with_repeated_ids.add(scanned.trace_id)
                continue
            if len(spans) == TRACE_SPANS_MAX:
                scanner.add_warning(f"a trace has more than {TRACE_SPANS_MAX} spans; the oldest are omitted")
                continue
            record = scanned
            if read_data and not keep_data:
                record = record._replace(origin=NO_ORIGIN, data=b"")
            resource = shared.setdefault(record.origin.resource, record.origin.resource)
            if resource is not record.origin.resource:
                record = record._replace(origin=record.origin._replace(resource=resource))
            spans[key] = record
            count += 1
            size += len(record.data) + len(record.origin.scope)
            if (record.trace_id, resource) not in resources:
                resources.add((record.trace_id, resource))
                size += len(resource)
            if count >= QUERY_SPANS_MAX or size >= QUERY_BYTES_MAX:
                scanner.add_warning("the result is too large, so spans are omitted; request fewer traces")
                break
    return traces, with_repeated_ids


def summarize_trace(spans: Sequence[Record]) -> pb.TraceSummary:
    """Returns the summary of a trace whose spans are ordered by start time."""
    root = next((span for span in spans if not span.parent_id), spans[0])
    start_ns = spans[0].time_ns
    end_ns = max(span.time_ns + span.duration_ns for span in spans)
    return pb.TraceSummary(
        trace_id=f"{root.trace_id:032x}",
        service=root.service,
        name=root.name,
        start_ns=start_ns,
        duration_ns=min(TIME_NS_MAX, end_ns - start_ns),
        span_count=len(spans),
        error_count=sum(1 for span in spans if span.level == ERROR_STATUS),
        services=sorted({span.service for span in spans}),
    )


def render_cost_us(record: Record) -> int:
    """Returns the estimated time in microseconds to convert a record to an API response format."""
    return 30 + (len(record.data) + len(record.origin.scope)) // 4


async def add_spans(trace: pb.Trace, spans: Sequence[Record], scanner: BatchScanner) -> None:
    """Adds spans and their resources to an API response."""
    resources: dict[bytes, int] = {}
    for record in spans:
        span = Span.FromString(record.data)
        resource = record.origin.resource
        if resource not in resources:
            resources[resource] = len(resources)
            trace.resources.add(attributes=format_attributes(Resource.FromString(resource).attributes))
            await scanner.pacer.record_work(len(resource) // 4)
        trace.spans.add(
            span_id=f"{record.span_id:016x}",
            parent_span_id=f"{record.parent_id:016x}" if record.parent_id else "",
            service=record.service,
            name=span.name,
            kind=span_kind_name(span.kind),
            start_ns=record.time_ns,
            duration_ns=record.duration_ns,
            status=STATUSES[record.level],
            status_message=span.status.message,
            attributes=format_attributes(span.attributes),
            events=[
                pb.SpanEvent(
                    time_ns=event.time_unix_nano, name=event.name, attributes=format_attributes(event.attributes)
                )
                for event in span.events
            ],
            links=[
                pb.SpanLink(
                    trace_id=link.trace_id.hex(),
                    span_id=link.span_id.hex(),
                    attributes=format_attributes(link.attributes),
                )
                for link in span.links
            ],
            resource=resources[resource],
            scope=InstrumentationScope.FromString(record.origin.scope).name,
        )
        await scanner.pacer.record_work(render_cost_us(record))
