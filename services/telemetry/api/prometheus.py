"""Prometheus's HTTP API for queries, exemplars, series, labels and metadata, as Grafana and `promtool query` use it."""

import asyncio
import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import chain, islice
from typing import Any, NamedTuple, Protocol, TypeVar
from urllib.parse import parse_qsl

import msgspec

from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import READ
from cluster.pipeline.rest import RestDispatcher
from net.http import json_response
from net.http.message import Request, Response
from net.rpc.response_budget import ResponseBudget
from runtime.runtime import Clock
from services.telemetry.histogram import Histogram
from services.telemetry.promql import (
    Engine,
    Matrix,
    QueryError,
    QueryResult,
    Vector,
    format_value,
    parse,
    parse_duration,
    parse_selector,
)
from services.telemetry.promql.encoding import PIECE_SERIES, encode_value
from services.telemetry.promql.limits import DURATION_MS_MAX, LOOKBACK_MS, TIME_MS_MAX
from services.telemetry.promql.literals import quote
from services.telemetry.promql.syntax import find_selectors
from services.telemetry.series import Exemplar, Labels, Matcher

PROMETHEUS_VERSION = "3.14.0"
"""The version whose API and query language the service follows. Grafana selects features by it."""
FORM_BYTES_MAX = 128 * 1024
PARAMETERS_MAX = 128
LISTED_MAX = 250_000
"""Maximum number of series, label names or label values in a response. A longer list is truncated with a warning."""
EXEMPLAR_BYTES_MAX = 24 << 20
"""Maximum size of the exemplars and their series in a response. Further series are omitted with a warning."""
CHUNK_BYTES = 64 * 1024
"""The size of the chunks of a response. A shorter response is sent with a Content-Length."""

_ItemT = TypeVar("_ItemT", str, Labels)
_STATUSES = {"bad_data": 400, "execution": 422, "timeout": 503, "unavailable": 503}
_JSON = "application/json"
_TRUNCATED = "results truncated due to limit"
_SAMPLES_PER_SERIES = 16
"""The memory overhead of each series in a query result, expressed as an equivalent number of samples."""
_SAMPLE_BYTES = 8
_RFC_3339 = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d{1,9})?(?:Z|[-+]\d\d:\d\d)", re.ASCII)
_EXTREME_TIMES_MS = {"-292273086-05-16T16:47:06Z": -TIME_MS_MAX, "292277025-08-18T07:12:54.999999999Z": TIME_MS_MAX}
"""The timestamps that Prometheus's Go client sends for an unbounded range, mapped to milliseconds."""
_NAME_ESCAPE = re.compile(r"__|_([0-9a-fA-F]{1,6})_")


class MetricMetadata(NamedTuple):
    """The description of a metric family."""

    type: str
    help: str
    unit: str


class SeriesCatalog(Protocol):
    """The parts of the store that the API reads besides samples.

    Results may be in any order, and may include series that have no sample in the time range. An empty sequence of
    matchers selects all series. A method may raise QueryError.
    """

    async def read_barrier(self) -> list[str]:
        """Waits until the local replica has all acknowledged writes. Returns warnings if it cannot confirm that."""

    async def series(self, matchers: Sequence[Matcher], start_ms: int, end_ms: int) -> Iterable[Labels]:
        """Returns the label sets of the matching series."""

    async def label_names(self, matchers: Sequence[Matcher], start_ms: int, end_ms: int) -> Iterable[str]:
        """Returns the label names of the matching series."""

    async def label_values(self, name: str, matchers: Sequence[Matcher], start_ms: int, end_ms: int) -> Iterable[str]:
        """Returns the values of one label in the matching series."""

    async def metadata(self) -> Mapping[str, Sequence[MetricMetadata]]:
        """Returns the distinct descriptions of each metric family, by its name."""

    async def select_exemplars(
        self, selectors: Sequence[Sequence[Matcher]], start_ms: int, end_ms: int
    ) -> tuple[dict[Labels, list[Exemplar]], bool]:
        """Returns the exemplars of the series that match any selector, and whether they were within the limit."""


class _Parameters:
    """The parameters of a request. Those in a form body take precedence. Each method raises QueryError."""

    def __init__(self, request: Request) -> None:
        media_type = request.headers.get("content-type", "").partition(";")[0].strip().lower()
        has_form = request.method == "POST" and media_type == "application/x-www-form-urlencoded"
        form = request.body if has_form else b""
        if len(form) > FORM_BYTES_MAX:
            raise QueryError("bad_data", f"error parsing form values: the form exceeds {FORM_BYTES_MAX} bytes")
        try:
            self._pairs = parse_qsl(f"{form.decode()}&{request.query}", errors="strict", max_num_fields=PARAMETERS_MAX)
        except ValueError as error:
            raise QueryError("bad_data", f"error parsing form values: {error}") from None

    def all(self, name: str) -> list[str]:
        return [value for key, value in self._pairs if key == name]

    def text(self, name: str) -> str:
        return next(iter(self.all(name)), "")

    def time_ms(self, name: str, default_ms: int | None = None) -> int:
        """Parses parameter `name` (Unix seconds or RFC 3339) into Unix milliseconds, clamped to the valid range."""
        text = self.text(name)
        if not text and default_ms is not None:
            return default_ms
        if text in _EXTREME_TIMES_MS:
            return _EXTREME_TIMES_MS[text]
        try:
            seconds = datetime.fromisoformat(text).timestamp() if _RFC_3339.fullmatch(text) else float(text)
            return max(-TIME_MS_MAX, min(round(seconds * 1000), TIME_MS_MAX))
        except (ValueError, OverflowError):
            raise _invalid_parameter_error(name, f"cannot parse {quote(text[:64])} to a valid timestamp") from None

    def duration_ms(self, name: str, default_ms: int | None = None) -> int:
        """Parses parameter `name` (seconds, or a duration such as `1m30s`), and returns it in milliseconds."""
        text = self.text(name)
        if not text and default_ms is not None:
            return default_ms
        try:
            duration_ms = parse_duration(text) if text[-1:].isalpha() else round(float(text) * 1000)
        except (ValueError, OverflowError, QueryError):
            raise _invalid_parameter_error(name, f"cannot parse {quote(text[:64])} to a valid duration") from None
        if abs(duration_ms) > DURATION_MS_MAX:
            raise _invalid_parameter_error(
                name, f"cannot parse {quote(text[:64])} to a valid duration. It overflows int64"
            )
        return duration_ms

    def integer(self, name: str, default: int) -> int:
        text = self.text(name)
        try:
            return int(text) if text else default
        except ValueError:
            raise _invalid_parameter_error(name, f"cannot parse {quote(text[:64])} to an integer") from None

    def limit(self) -> int:
        """Returns the maximum number of results, or 0 if there is no limit."""
        limit = self.integer("limit", 0)
        if limit < 0:
            raise _invalid_parameter_error("limit", "limit must be non-negative")
        return limit


class PrometheusApi:
    """Serves the read endpoints under `/api/v1`. Listings share the engine's limits on concurrency and time."""

    def __init__(self, engine: Engine, catalog: SeriesCatalog, clock: Clock, budget: ResponseBudget) -> None:
        self._engine = engine
        self._budget = budget
        self._catalog = catalog
        self._clock = clock
        self._sending_samples = 0
        """The number of samples in query results that are still being sent, which slow clients keep in memory."""

    def add_routes(self, rest: RestDispatcher) -> None:
        endpoints: dict[str, Callable[..., Awaitable[Response]]] = {
            "query": self._query,
            "query_range": self._handle_query_range,
            "query_exemplars": self._handle_exemplars,
            "series": self._handle_series,
            "labels": self._list_label_names,
            "label/{name}/values": self._handle_label_values,
            "metadata": self._metadata,
            "status/buildinfo": self._build_info,
        }
        for path, endpoint in endpoints.items():
            for method in ("GET", "POST"):
                name = path.replace("/{name}/", "_").replace("status/", "")
                rest.add(f"{method} /api/v1/{path}", name, partial(self._serve, endpoint), READ, is_write=False)

    async def _serve(self, endpoint: Callable[..., Awaitable[Response]], request: HttpRequest, **path: str) -> Response:
        try:
            return await endpoint(_Parameters(request.http), **path)
        except QueryError as error:
            request.set_error(error.error_type, error.message)
            body = {"status": "error", "errorType": error.error_type, "error": error.message}
            return json_response(body, _STATUSES[error.error_type])

    async def _query(self, parameters: _Parameters) -> Response:
        time_ms = parameters.time_ms("time", math.floor(self._clock.wall_s() * 1000))
        return await self._evaluate(parameters, partial(self._engine.instant, parameters.text("query"), time_ms))

    async def _handle_query_range(self, parameters: _Parameters) -> Response:
        start_ms = parameters.time_ms("start")
        end_ms = parameters.time_ms("end")
        step_ms = parameters.duration_ms("step")
        run = partial(self._engine.range, parameters.text("query"), start_ms, end_ms, step_ms)
        return await self._evaluate(parameters, run)

    async def _evaluate(self, parameters: _Parameters, run: Callable[..., Awaitable[QueryResult[Any]]]) -> Response:
        limit = parameters.limit()
        timeout_s = parameters.duration_ms("timeout", DURATION_MS_MAX) / 1000
        lookback_ms = max(0, parameters.duration_ms("lookback_delta", 0)) or LOOKBACK_MS
        barrier_warnings = await self._catalog.read_barrier()
        try:
            result = await run(timeout_s=timeout_s, lookback_ms=lookback_ms)
        except QueryError as error:
            if error.message.startswith(("parse error", "invalid expression type")):
                raise _invalid_parameter_error("query", error.message) from None
            raise
        value = result.value
        warnings = [*barrier_warnings, *result.warnings]
        items: list[Any] = []
        samples = 0
        histogram_bytes = 0
        if isinstance(value, Matrix):
            items = value.series
            samples = sum([len(series.values) for series in value.series])
            histogram_bytes = sum([point.size_bytes for series in value.series for _, point in series.histograms])
        elif isinstance(value, Vector):
            items = value.samples
            histogram_bytes = sum([point.size_bytes for _, point in value.samples if isinstance(point, Histogram)])
        samples += len(items) * _SAMPLES_PER_SERIES + histogram_bytes // _SAMPLE_BYTES
        if 0 < limit < len(items):
            del items[limit:]
            warnings.append(_TRUNCATED)
        return await self._respond(encode_value(value), samples, warnings, result.infos)

    async def _handle_exemplars(self, parameters: _Parameters) -> Response:
        start_ms = parameters.time_ms("start", -TIME_MS_MAX)
        end_ms = parameters.time_ms("end", TIME_MS_MAX)
        if end_ms < start_ms:
            raise _invalid_parameter_error("end", "end timestamp must not be before start timestamp")
        try:
            expression = parse(parameters.text("query"))
            selectors = list(dict.fromkeys(find_selectors(expression)))
        except QueryError as error:
            raise _invalid_parameter_error("query", error.message) from None
        warnings = await self._catalog.read_barrier()
        # The size is known only afterwards. The server charges the finished body to the same budget.
        async with self._engine.admit() as execution, self._budget.reserve(EXEMPLAR_BYTES_MAX):
            exemplars_by_series, is_complete = await self._catalog.select_exemplars(selectors, start_ms, end_ms)
            series = [*exemplars_by_series]
            pieces = list[msgspec.Raw]()
            size = 0
            for index in await execution.sort_order(series):
                labels = series[index]
                exemplars = await execution.map(_encode_exemplar, sorted(exemplars_by_series[labels]))
                piece = msgspec.json.encode({"seriesLabels": dict(labels), "exemplars": exemplars})
                size += len(piece)
                if size > EXEMPLAR_BYTES_MAX:
                    is_complete = False
                    break
                pieces.append(msgspec.Raw(piece))
            if not is_complete:
                warnings = [*warnings, _TRUNCATED]
            body = {"status": "success", "data": pieces}
            if warnings:
                body["warnings"] = warnings
            return json_response(body)

    async def _handle_series(self, parameters: _Parameters) -> Response:
        if not parameters.all("match[]"):
            raise QueryError("bad_data", "no match[] parameter provided")
        return await self._respond_with_listing(parameters, self._catalog.series, dict)

    async def _list_label_names(self, parameters: _Parameters) -> Response:
        return await self._respond_with_listing(parameters, self._catalog.label_names, str)

    async def _handle_label_values(self, parameters: _Parameters, name: str) -> Response:
        return await self._respond_with_listing(
            parameters, partial(self._catalog.label_values, _unescape_name(name)), str
        )

    async def _respond_with_listing(
        self,
        parameters: _Parameters,
        read: Callable[[Sequence[Matcher], int, int], Awaitable[Iterable[_ItemT]]],
        to_json: Callable[[_ItemT], object],
    ) -> Response:
        """Responds with the sorted union of the items that `read` returns for each `match[]` selector."""
        start_ms = parameters.time_ms("start", -TIME_MS_MAX)
        end_ms = parameters.time_ms("end", TIME_MS_MAX)
        limit = min(parameters.limit() or LISTED_MAX, LISTED_MAX)
        warnings: list[str] = await self._catalog.read_barrier()
        distinct: dict[_ItemT, None] = {}
        async with self._engine.admit() as execution:
            selectors = []
            for text in parameters.all("match[]"):
                await execution.yield_if_due()
                try:
                    selectors.append(parse_selector(text))
                except QueryError as error:
                    raise _invalid_parameter_error("match[]", error.message) from None
            if not selectors:
                selectors.append([])  # An empty list of matchers selects all series.
            for matchers in selectors:
                remaining = iter(await read(matchers, start_ms, end_ms))
                while len(distinct) <= LISTED_MAX:
                    part = dict.fromkeys(islice(remaining, PIECE_SERIES))
                    if not part:
                        break
                    distinct.update(part)
                    await execution.yield_if_due()
            unsorted = list(distinct)
            order = await execution.sort_order(unsorted)
            items = await execution.map(unsorted.__getitem__, order[:limit])
        if len(items) < len(distinct):
            warnings = [*warnings, _TRUNCATED]
        pieces = _encode_collection(items, b"[]", lambda part: list(map(to_json, part)))
        return await self._respond(pieces, len(items) * _SAMPLES_PER_SERIES, warnings)

    async def _metadata(self, parameters: _Parameters) -> Response:
        limit = parameters.integer("limit", -1)
        per_metric = parameters.integer("limit_per_metric", -1)
        metric = parameters.text("metric")
        warnings = await self._catalog.read_barrier()
        families = dict(await self._catalog.metadata())
        requested = [metric] if metric else sorted(families)
        names = [name for name in requested if name in families]
        names_max = limit if limit >= 0 else None
        descriptions_max = per_metric if per_metric > 0 else None

        def to_json(part: list[str]) -> object:
            return {name: [description._asdict() for description in families[name][:descriptions_max]] for name in part}

        pieces = _encode_collection(names[:names_max], b"{}", to_json)
        return await self._respond(pieces, len(names) * _SAMPLES_PER_SERIES, warnings)

    async def _build_info(self, _: _Parameters) -> Response:
        unknown = dict.fromkeys(("revision", "branch", "buildUser", "buildDate", "goVersion"), "")
        data = {"application": "Orrery", "version": PROMETHEUS_VERSION, **unknown}
        return await self._respond([msgspec.json.encode(data)], 0, [])

    async def _respond(
        self, data: Iterable[bytes], samples: int, warnings: Sequence[str], infos: Sequence[str] = ()
    ) -> Response:
        """Returns a success response. `samples` is the size of the result, which stays in memory until it is sent."""
        annotations = []
        if warnings:
            annotations.append(b',"warnings":' + msgspec.json.encode(warnings))
        if infos:
            annotations.append(b',"infos":' + msgspec.json.encode(infos))
        chunks = _join_into_chunks(chain([b'{"status":"success","data":'], data, annotations, [b"}"]))
        first = next(chunks)
        if len(first) < CHUNK_BYTES:
            return Response(200, first, _JSON)
        if self._sending_samples and self._sending_samples + samples > self._engine.limits.samples_max:
            raise QueryError("unavailable", "too many large responses are being sent; retry later")
        return Response(200, self._stream(chain([first], chunks), samples), _JSON)

    async def _stream(self, chunks: Iterator[bytes], samples: int) -> AsyncIterator[bytes]:
        """Yields the chunks. Aborts the response once their encoding, without the waits, exceeds the query timeout."""
        self._sending_samples += samples
        remaining_s = self._engine.limits.timeout_s
        start_s = self._clock.monotonic_s()
        try:
            for chunk in chunks:
                remaining_s -= self._clock.monotonic_s() - start_s
                if remaining_s < 0:
                    raise ConnectionAbortedError("query timed out in response encoding")
                yield chunk
                await asyncio.sleep(0)
                start_s = self._clock.monotonic_s()
        finally:
            self._sending_samples -= samples


def _encode_exemplar(exemplar: Exemplar) -> msgspec.Raw:
    time_ms, value, labels = exemplar
    fields = {"labels": dict(labels), "value": format_value(value), "timestamp": time_ms / 1000}
    return msgspec.Raw(msgspec.json.encode(fields))


def _invalid_parameter_error(name: str, reason: str) -> QueryError:
    return QueryError("bad_data", f'invalid parameter "{name}": {reason}')


def _unescape_name(name: str) -> str:
    """Decodes Prometheus's escaping of UTF-8 label names in paths: `U__a_2e_b` is `a.b`."""
    if not name.startswith("U__"):
        return name
    try:
        decoded = _NAME_ESCAPE.sub(_unescape_character, name.removeprefix("U__"))
        decoded.encode()  # Raises UnicodeEncodeError, a ValueError, for a surrogate.
    except ValueError:
        return name
    return decoded


def _unescape_character(escape: re.Match[str]) -> str:
    code_point = escape[1]
    return chr(int(code_point, 16)) if code_point else "_"


def _encode_collection(
    items: Collection[Any], brackets: bytes, to_json: Callable[[list[Any]], object]
) -> Iterator[bytes]:
    """Yields a JSON array or object in pieces. `to_json` converts a batch of items to a list or a dict."""
    yield brackets[:1]
    remaining = iter(items)
    for start in range(0, len(items), PIECE_SERIES):
        batch = list(islice(remaining, PIECE_SERIES))
        without_brackets = msgspec.json.encode(to_json(batch))[1:-1]
        separator = b"," if start else b""
        yield separator + without_brackets
    yield brackets[1:]


def _join_into_chunks(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Joins pieces into chunks. Only the last chunk can be shorter than `CHUNK_BYTES`."""
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        if len(buffer) >= CHUNK_BYTES:
            yield bytes(buffer)
            buffer.clear()
    if buffer:
        yield bytes(buffer)
