"""Jaeger's HTTP query API: the classic routes under `/api/` that Grafana uses, and version 3 under `/api/v3/`."""

import re
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime
from functools import partial
from typing import Any
from urllib.parse import parse_qsl

import msgspec

from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import READ
from cluster.pipeline.rest import RestDispatcher
from net.http import HttpError, Request, Response
from runtime import Clock
from runtime.decode_errors import DECODE_ERRORS
from runtime.durations import parse_duration
from services.telemetry.api.jaeger_formats import render_classic_trace, render_otlp_spans
from services.telemetry.records.filters import ERROR_TAG, TIME_NS_MAX, Filter, InvalidQuery, parse_id
from services.telemetry.records.scanning import BatchScanner
from services.telemetry.records.store import STALE_WARNING, QueryTimeout, RecordStore
from services.telemetry.records.values import ERROR_STATUS, KINDS, STATUSES, span_kind_name
from services.telemetry.traces.dependencies import find_dependencies
from services.telemetry.traces.queries import find_trace_ids, load_traces

DEFAULT_LIMIT = 100
LIMIT_MAX = 1500
"""The default and maximum number of traces that a search returns, as in Jaeger's user interface."""
DEFAULT_LOOKBACK_MS = 24 * 3600 * 1000
PARAMETERS_MAX = 256

_RFC_3339 = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[-+]\d\d:\d\d)", re.ASCII)
_decode_tags = msgspec.json.Decoder(dict[str, str]).decode


class _Parameters:
    """The query parameters of a request. Names match in snake case or camel case. Each method raises InvalidQuery."""

    def __init__(self, request: Request) -> None:
        try:
            pairs = parse_qsl(request.query, max_num_fields=PARAMETERS_MAX)
        except ValueError as error:
            raise InvalidQuery(f"invalid query string: {error}") from None
        self.pairs = pairs

    def all(self, name: str) -> list[str]:
        wanted = name.replace("_", "").lower()
        return [value for key, value in self.pairs if key.replace("_", "").lower() == wanted]

    def text(self, name: str) -> str:
        return next(iter(self.all(name)), "")

    def required(self, name: str) -> str:
        if not self.text(name):
            raise InvalidQuery(f"parameter '{name}' is required")
        return self.text(name)

    def integer(self, name: str) -> int:
        """Returns a non-negative integer, or 0 if the parameter is missing."""
        text = self.text(name) or "0"
        if len(text) > 20 or not text.isascii() or not text.isdigit():
            raise InvalidQuery(f"unable to parse param '{name}': expected a non-negative integer")
        return int(text)

    def duration_ns(self, name: str) -> int:
        try:
            return parse_duration(self.text(name) or "0s")
        except ValueError as error:
            raise InvalidQuery(f"unable to parse param '{name}': {error}") from None

    def time_ns(self, name: str) -> int:
        """Parses the RFC 3339 parameter `name` into Unix nanoseconds. Returns 0 if the parameter is missing."""
        if not self.text(name):
            return 0
        try:
            match = _RFC_3339.fullmatch(self.text(name))
            if match is None:
                raise ValueError("expected an RFC 3339 time")
            date_and_time, fraction, zone = match.groups(default="")
            seconds = int(datetime.fromisoformat(date_and_time + zone).timestamp())
        except ValueError as error:
            raise InvalidQuery(f"unable to parse param '{name}': {error}") from None
        time_ns = seconds * 10**9 + int(fraction.ljust(9, "0"))
        return min(TIME_NS_MAX, max(1, time_ns))

    def tags(self, name: str) -> list[tuple[str, str]]:
        """Returns the key-value pairs of the JSON objects in query parameter `name`. Raises InvalidQuery."""
        try:
            return [pair for text in self.all(name) for pair in _decode_tags(text).items()]
        except DECODE_ERRORS as error:
            raise InvalidQuery(f"malformed '{name}' parameter: {error}") from None


class JaegerApi:
    """Serves Jaeger's query API from the span store."""

    def __init__(self, traces: RecordStore, clock: Clock) -> None:
        self._traces = traces
        self._clock = clock

    def add_routes(self, rest: RestDispatcher) -> None:
        handlers: dict[str, tuple[str, Callable[..., Awaitable[object]]]] = {
            "/api/services": ("GetServices", self._services),
            "/api/services/{service}/operations": ("GetOperations", self._operation_names),
            "/api/operations": ("GetOperations", self._find_operations),
            "/api/traces": ("FindTraces", self._search),
            "/api/traces/{trace_id}": ("GetTrace", self._get_trace),
            "/api/dependencies": ("GetDependencies", self._list_dependencies),
            "/api/v3/services": ("GetServices", self._services_v3),
            "/api/v3/operations": ("GetOperations", self._operations_v3),
            "/api/v3/traces": ("FindTraces", self._search_v3),
            "/api/v3/traces/{trace_id}": ("GetTrace", self._get_trace_v3),
        }
        jaeger = rest.protocol.pipeline.protocol("jaeger")
        for path, (name, handler) in handlers.items():
            serve = partial(self._serve, handler, path.startswith("/api/v3/"))
            rest.add(f"GET {path}", name, serve, READ, protocol=jaeger)

    async def _serve(
        self, handler: Callable[..., Awaitable[Any]], is_v3: bool, request: HttpRequest, **path: str
    ) -> Response:
        try:
            parameters = _Parameters(request.http)
            async with self._traces.query() as scanner:
                result = await handler(scanner, parameters, **path)
        except (InvalidQuery, QueryTimeout, HttpError) as error:
            if isinstance(error, HttpError):
                status = error.status
            elif isinstance(error, InvalidQuery):
                status = 400
            else:
                status = 503
            request.set_error("", str(error))
            if is_v3:
                return _json_response({"error": {"httpCode": status, "message": str(error)}}, status)
            return _json_response(_classic_api_response(None, [{"code": status, "msg": str(error)}]), status)
        if not is_v3:
            result = _classic_api_response(result, None)
        return _json_response(result, 200, scanner.warnings)

    async def _services(self, scanner: BatchScanner, _: _Parameters) -> list[str]:
        operations = await scanner.operations()
        return list(dict.fromkeys(service for service, _, _ in operations))

    async def _services_v3(self, scanner: BatchScanner, parameters: _Parameters) -> object:
        return {"services": await self._services(scanner, parameters)}

    async def _operation_names(self, scanner: BatchScanner, _: _Parameters, service: str) -> list[str]:
        operations = await scanner.operations()
        names = [name for service_name, name, _ in operations if service_name == service]
        return list(dict.fromkeys(names))

    async def _find_operations(self, scanner: BatchScanner, parameters: _Parameters) -> list[dict[str, str]]:
        wanted = parameters.required("service")
        wanted_kind = parameters.text("span_kind")
        return [
            {"name": name, "spanKind": span_kind_name(kind) if kind else ""}
            for service, name, kind in await scanner.operations()
            if service == wanted and wanted_kind in ("", span_kind_name(kind))
        ]

    async def _operations_v3(self, scanner: BatchScanner, parameters: _Parameters) -> object:
        return {"operations": await self._find_operations(scanner, parameters)}

    async def _get_trace(self, scanner: BatchScanner, _: _Parameters, trace_id: str) -> list[msgspec.Raw]:
        traces = await _render_classic_traces(scanner, [parse_id(trace_id, 16)])
        if not traces:
            raise _not_found(scanner, "trace not found")
        return traces

    async def _get_trace_v3(self, scanner: BatchScanner, _: _Parameters, trace_id: str) -> object:
        return await _render_v3(scanner, [parse_id(trace_id, 16)])

    async def _search(self, scanner: BatchScanner, parameters: _Parameters) -> list[msgspec.Raw]:
        if texts := parameters.all("traceID"):
            return await _render_classic_traces(scanner, [parse_id(text, 16) for text in texts])
        tags = parameters.tags("tags")
        for text in parameters.all("tag"):
            key, separator, value = text.partition(":")
            if not separator:
                raise InvalidQuery("malformed 'tag' parameter, expecting key:value")
            tags.append((key, value))
        where = _build_filter(
            tags,
            service=parameters.required("service"),
            operation=parameters.text("operation"),
            start_ns=1000 * parameters.integer("start"),
            end_ns=min(TIME_NS_MAX, 1000 * parameters.integer("end")) or TIME_NS_MAX,
            min_duration_ns=parameters.duration_ns("minDuration"),
            max_duration_ns=parameters.duration_ns("maxDuration") or TIME_NS_MAX,
        )
        trace_ids = await _find_trace_ids_up_to_limit(scanner, where, parameters.integer("limit"))
        return await _render_classic_traces(scanner, trace_ids)

    async def _search_v3(self, scanner: BatchScanner, parameters: _Parameters) -> object:
        tags = parameters.tags("query.attributes")
        for name, value in parameters.pairs:
            if name.startswith("query.attributes[") and name.endswith("]"):
                key = name.removeprefix("query.attributes[").removesuffix("]")
                tags.append((key, value))
        where = _build_filter(
            tags,
            service=parameters.text("query.service_name"),
            operation=parameters.text("query.operation_name"),
            start_ns=parameters.time_ns("query.start_time_min"),
            end_ns=parameters.time_ns("query.start_time_max") or TIME_NS_MAX,
            min_duration_ns=parameters.duration_ns("query.duration_min"),
            max_duration_ns=parameters.duration_ns("query.duration_max") or TIME_NS_MAX,
        )
        limit = parameters.integer("query.search_depth") or parameters.integer("query.num_traces")
        trace_ids = await _find_trace_ids_up_to_limit(scanner, where, limit)
        return await _render_v3(scanner, trace_ids)

    async def _list_dependencies(self, scanner: BatchScanner, parameters: _Parameters) -> list[dict[str, object]]:
        end_ms = parameters.integer("endTs") or int(self._clock.wall_s() * 1000) + 1
        lookback_ms = parameters.integer("lookback") or DEFAULT_LOOKBACK_MS
        start_ms = max(0, end_ms - lookback_ms)
        service = parameters.text("service")
        return [
            {"parent": dependency.parent, "child": dependency.child, "callCount": dependency.call_count}
            for dependency in await find_dependencies(scanner, start_ms * 10**6, end_ms * 10**6)
            if service in ("", dependency.parent, dependency.child)
        ]


def _build_filter(tags: Sequence[tuple[str, str]], **conditions: Any) -> Filter:
    """Builds a span filter from Jaeger tags. The status and kind tags match span fields, others attributes."""
    attributes = []
    for key, value in tags:
        if (key, value) == ("error", "false"):
            conditions["max_level"] = ERROR_STATUS - 1
            conditions["excluded_attributes"] = [ERROR_TAG]
        elif key == "otel.status_code" and value.lower() in STATUSES:
            level = STATUSES.index(value.lower())
            conditions["min_level"] = level
            conditions["max_level"] = level
        elif key == "span.kind" and value in KINDS:
            conditions["kind"] = KINDS.index(value)
        else:
            attributes.append((key, value))
    return Filter(attributes=attributes, **conditions)


async def _find_trace_ids_up_to_limit(scanner: BatchScanner, where: Filter, limit: int) -> list[bytes]:
    if limit > LIMIT_MAX:
        raise InvalidQuery(f"a search may return at most {LIMIT_MAX} traces")
    trace_ids, _ = await find_trace_ids(scanner, where, limit or DEFAULT_LIMIT)
    return trace_ids


async def _render_classic_traces(scanner: BatchScanner, trace_ids: Sequence[bytes]) -> list[msgspec.Raw]:
    traces = await load_traces(scanner, trace_ids, with_data=True)
    return [await render_classic_trace(spans, scanner) for spans in traces]


def _not_found(scanner: BatchScanner, message: str) -> HttpError:
    """Returns a 404 error, or a 503 error if the local replica is stale and so may lack the traces."""
    if STALE_WARNING in scanner.warnings:
        return HttpError(503, f"{message}; {STALE_WARNING}")
    return HttpError(404, message)


async def _render_v3(scanner: BatchScanner, trace_ids: Sequence[bytes]) -> object:
    traces = await load_traces(scanner, trace_ids, with_data=True)
    if not traces:
        raise _not_found(scanner, "No traces found")
    return {"result": {"resourceSpans": await render_otlp_spans(traces, scanner)}}


def _classic_api_response(data: Sequence[object] | None, errors: object) -> object:
    return {"data": data, "total": len(data or ()), "limit": 0, "offset": 0, "errors": errors}


def _json_response(document: object, status: int, warnings: Sequence[str] = ()) -> Response:
    headers = [("warning", f'199 - "{text}"') for text in warnings]
    return Response(status, msgspec.json.encode(document), "application/json", headers)
