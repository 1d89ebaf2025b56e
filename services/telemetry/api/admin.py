"""The gRPC and JSON API with which the console and the CLI query traces and logs."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import islice

import grpc
import grpc.aio

from cluster.pb.orrery.telemetry.v1 import telemetry_pb2 as pb
from net.rpc.servicers import add_servicer, with_status_codes
from runtime import Clock
from services.telemetry.api.dropped import DroppedDataReport
from services.telemetry.logs.queries import search_logs
from services.telemetry.records.filters import ATTRIBUTES_MAX, TIME_NS_MAX, Filter, InvalidQuery, parse_id
from services.telemetry.records.scanning import parse_cursor
from services.telemetry.records.store import STALE_WARNING, QueryTimeout, RecordStore
from services.telemetry.records.values import SEVERITIES, STATUSES
from services.telemetry.traces.dependencies import find_dependencies
from services.telemetry.traces.queries import (
    add_spans,
    find_later_trace_ids,
    find_trace_ids,
    load_traces,
    summarize_trace,
)

DEFAULT_TRACES = 20
DEFAULT_LOGS = 100
LIMIT_MAX = 1000
WAIT_MS_MAX = 30_000
DEPENDENCY_WINDOW_S = 3600


class TraceNotFound(Exception):
    """No span or log record has the trace ID."""


class TraceUnavailable(Exception):
    """The local replica does not have the trace, and no quorum can confirm that it does not exist."""


_CODES: dict[type[Exception], grpc.StatusCode] = {
    InvalidQuery: grpc.StatusCode.INVALID_ARGUMENT,
    TraceNotFound: grpc.StatusCode.NOT_FOUND,
    TraceUnavailable: grpc.StatusCode.UNAVAILABLE,
    QueryTimeout: grpc.StatusCode.DEADLINE_EXCEEDED,
}


class TelemetryApi:
    """The implementation of the gRPC service `orrery.telemetry.v1.Telemetry`."""

    def __init__(self, traces: RecordStore, logs: RecordStore, clock: Clock, dropped: DroppedDataReport) -> None:
        self._dropped = dropped
        self._traces = traces
        self._logs = logs
        self._clock = clock
        self.is_draining = False
        """Whether the process is shutting down, so that searches no longer wait for new records."""

    def register(self, server: grpc.aio.Server) -> None:
        add_servicer(server, pb.DESCRIPTOR.services_by_name["Telemetry"], self, partial(with_status_codes, _CODES))

    async def search_traces(self, request: pb.SearchTracesRequest) -> pb.SearchTracesResponse:
        status = _parse_choice("status", request.status, STATUSES)
        where = Filter(
            service=request.service,
            operation=request.operation,
            start_ns=request.start_ns,
            end_ns=request.end_ns or TIME_NS_MAX,
            min_duration_ns=request.min_duration_ns,
            max_duration_ns=request.max_duration_ns or TIME_NS_MAX,
            min_level=status or 0,
            max_level=len(STATUSES) if status is None else status,
            attributes=_parse_attributes(request.attributes),
            text=request.text,
        )
        before = _parse_before(request.before, request.after)
        limit = _check_limit(request.limit) or DEFAULT_TRACES
        response = pb.SearchTracesResponse()

        async def search(after: int | None) -> tuple[bool, int]:
            async with self._traces.query() as scanner:
                if after is None:
                    trace_ids, older = await find_trace_ids(scanner, where, limit, before)
                    position = scanner.last_position
                    response.older_cursor = "" if older is None else str(older)
                else:
                    trace_ids, position = await find_later_trace_ids(scanner, where, limit, after)
                for spans in await load_traces(scanner, trace_ids, with_data=False):
                    response.traces.append(summarize_trace(spans))
                    await scanner.pacer.record_work(10 + len(spans))
                response.warnings[:] = scanner.warnings
            return bool(trace_ids), position

        response.cursor = await self._poll_until_match(self._traces, request.after, request.wait_ms, search)
        return response

    async def search_logs(self, request: pb.SearchLogsRequest) -> pb.SearchLogsResponse:
        severity = _parse_choice("min_severity", request.min_severity, SEVERITIES)
        where = Filter(
            service=request.service,
            start_ns=request.start_ns,
            end_ns=request.end_ns or TIME_NS_MAX,
            min_level=0 if severity is None else _lowest_severity_number(severity),
            trace_ids=[parse_id(request.trace_id, 16)] if request.trace_id else (),
            span_id=parse_id(request.span_id, 8) if request.span_id else b"",
            attributes=_parse_attributes(request.attributes),
            text=request.text,
        )
        before = _parse_before(request.before, request.after)
        limit = _check_limit(request.limit) or DEFAULT_LOGS
        response = pb.SearchLogsResponse()

        async def search(after: int | None) -> tuple[bool, int]:
            async with self._logs.query() as scanner:
                records, position, response.has_older = await search_logs(scanner, where, limit, after, before)
                response.logs.extend(records)
                response.warnings[:] = scanner.warnings
            return bool(records), position

        response.cursor = await self._poll_until_match(self._logs, request.after, request.wait_ms, search)
        return response

    async def _poll_until_match(
        self, store: RecordStore, cursor: str, wait_ms: int, search: Callable[[int | None], Awaitable[tuple[bool, int]]]
    ) -> str:
        """Repeats `search(position) -> (found, end)` until it finds a match or times out. Returns the next cursor."""
        if wait_ms > WAIT_MS_MAX:
            raise InvalidQuery(f"wait_ms may be at most {WAIT_MS_MAX}")
        if not cursor:  # The first page never waits.
            wait_ms = 0
        deadline_s = self._clock.monotonic_s() + wait_ms / 1000
        after = parse_cursor(cursor) if cursor else None
        has_match, position = await search(after)
        while not has_match and await store.wait_for_records(position, deadline_s, lambda: self.is_draining):
            has_match, position = await search(position)
        return str(position)

    async def get_trace(self, request: pb.GetTraceRequest) -> pb.Trace:
        trace_id = parse_id(request.trace_id, 16)
        trace = pb.Trace(trace_id=trace_id.hex())
        async with self._traces.query() as scanner:
            for spans in await load_traces(scanner, [trace_id], with_data=True):
                await add_spans(trace, spans, scanner)
        async with self._logs.query() as log_scanner:
            logs, _, _ = await search_logs(log_scanner, Filter(trace_ids=[trace_id]), LIMIT_MAX + 1)
        if len(logs) > LIMIT_MAX:
            log_scanner.add_warning(f"the trace has more than {LIMIT_MAX} log records; the oldest are omitted")
        trace.logs.extend(logs[-LIMIT_MAX:])
        trace.warnings.extend(dict.fromkeys(scanner.warnings + log_scanner.warnings))
        if not trace.spans and not trace.logs:
            message = "; ".join([f"trace {trace.trace_id} was not found", *trace.warnings])
            if STALE_WARNING in trace.warnings:
                raise TraceUnavailable(message)
            raise TraceNotFound(message)
        return trace

    async def list_services(self, request: pb.ListServicesRequest) -> pb.ListServicesResponse:
        services: dict[str, dict[str, None]] = {}
        warnings: list[str] = []
        for store in (self._traces, self._logs):
            async with store.query() as scanner:
                for service, name, _ in await scanner.operations():
                    services.setdefault(service, {})[name] = None
                warnings += scanner.warnings
        listed = [pb.Service(name=name, operations=filter(None, services[name])) for name in sorted(services)]
        return pb.ListServicesResponse(services=listed, warnings=list(dict.fromkeys(warnings)))

    async def list_dependencies(self, request: pb.ListDependenciesRequest) -> pb.ListDependenciesResponse:
        window_end_ns = request.end_ns or int(self._clock.wall_s() * 1e9)
        default_start_ns = window_end_ns - DEPENDENCY_WINDOW_S * 10**9
        async with self._traces.query() as scanner:
            start_ns = request.start_ns or max(0, default_start_ns)
            end_ns = request.end_ns or TIME_NS_MAX
            dependencies = await find_dependencies(scanner, start_ns, end_ns, with_backends=request.include_backends)
            return pb.ListDependenciesResponse(dependencies=dependencies, warnings=scanner.warnings)

    async def list_dropped(self, request: pb.ListDroppedRequest) -> pb.ListDroppedResponse:
        return await self._dropped.collect()


def _lowest_severity_number(severity: int) -> int:
    """Returns the first of the four OTLP severity numbers that an index of SEVERITIES covers."""
    return 4 * severity + 1


def _check_limit(limit: int) -> int:
    if limit > LIMIT_MAX:
        raise InvalidQuery(f"limit may be at most {LIMIT_MAX}")
    return limit


def _parse_before(before: str, after: str) -> int | None:
    if before and after:
        raise InvalidQuery("before and after cannot be combined")
    return parse_cursor(before) if before else None


def _parse_choice(name: str, text: str, choices: Sequence[str]) -> int | None:
    if not text:
        return None
    if text.lower() not in choices:
        raise InvalidQuery(f"{name} must be one of: {', '.join(choices)}")
    return choices.index(text.lower())


def _parse_attributes(texts: Iterable[str]) -> list[tuple[str, str]]:
    pairs = []
    for text in islice(texts, ATTRIBUTES_MAX + 1):
        key, separator, value = text.partition("=")
        if not key or not separator:
            raise InvalidQuery(f"the attribute {text[:64]!r} must have the form key=value")
        pairs.append((key, value))
    return pairs
