"""The dispatcher of the REST API: routes, URL parameters, decompression and errors."""

import asyncio
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from typing import Any, NoReturn, cast
from urllib.parse import parse_qsl

import msgspec
from msgspec.structs import replace

from cluster.pipeline import Caller, Operation, Pipeline, Result
from cluster.pipeline.core import UNKNOWN
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import ANY_CLIENT
from cluster.pipeline.rest import Parameters, RestDispatcher, Route, RouteHandler
from net.http import Request, Response
from net.rpc.grpc.framing import CallDataError, decompress_in_steps
from services.search.api.dated_names import resolve_dated_names
from services.search.api.elasticsearch import elasticsearch_version, with_product_headers
from services.search.api.faults import OpenSearchFaultSupport, SearchRequest
from services.search.api.index_names import name_finder
from services.search.api.response_filter import FilterSlots, ResponseFilter
from services.search.catalog.model import Expansion
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.faults import CallFaults
from services.search.options import Options, decode_json, reject_duplicate_keys
from services.search.options import parse_seconds as parse_seconds
from services.search.result_size import (
    INPUT_BYTES_MAX,
    NODE_BYTES_MAX,
    NODE_CHECK_BYTES,
    NodeMemory,
    ResultSize,
    decoded_size,
)
from services.search.store.documents import FAILURES, to_search_error

BODY_BYTES_MAX = 100 << 20
JSON_BYTES_MAX = 9 << 20
IGNORED_BODY_BYTES_MAX = 64 << 10
PRETTY_BYTES_MAX = 2 << 20
"""The size up to which a response is indented. Indentation can multiply the size of deep values by 100."""
INDENTED_BYTES_MAX = 16 << 20
CACHED_QUERIES_MAX = 128
CACHED_QUERY_CHARACTERS_MAX = 256
_BODY_COPIES = 2
_DEFAULT_EXPANSION = Expansion()
ACKNOWLEDGED = {"acknowledged": True}
EXPANSION_OPTIONS = ("allow_no_indices", "expand_wildcards", "ignore_unavailable")
EXPANSION_PARAMETERS = " ".join((*EXPANSION_OPTIONS, "ignore_throttled"))
_COMMON_PARAMETERS = frozenset((
    "cluster_manager_timeout", "error_trace", "filter_path", "format", "human", "master_timeout", "pretty", "source",
    "source_content_type", "timeout", "wait_for_active_shards",
))  # fmt: skip
"""The URL parameters of every operation. None of them restricts what a request changes."""
HINTS = frozenset((
    "batched_reduce_size", "bytes", "cancel_after_time_interval", "ccs_minimize_roundtrips",
    "cluster_manager_timeout", "error_trace", "filter_path", "human", "ignore_throttled", "level", "local",
    "master_timeout", "max_concurrent_searches", "max_concurrent_shard_requests", "pre_filter_shard_size", "preference",
    "realtime", "request_cache", "requests_per_second", "scroll_size", "search_timeout", "search_type", "slices",
    "source_content_type", "stats", "wait_for_active_shards", "wait_for_events", "wait_for_no_initializing_shards",
    "wait_for_no_relocating_shards", "wait_for_nodes", "wait_for_status",
))  # fmt: skip
"""The URL parameters of every read, and of deletions and updates by query. Most have no effect."""
_DEFAULTS = {"pipeline": "_none", "s": "index"} | dict.fromkeys(
    ("flat_settings", "include_defaults", "include_type_name", "lenient", "require_alias", "rest_total_hits_as_int"),
    "false",
)
"""The URL parameters of which only the default value is supported."""
_HEAD_OPERATIONS = {
    "info": "ping",
    "get": "exists",
    "get_source": "exists_source",
    "cluster.get_component_template": "cluster.exists_component_template",
    "indices.get": "indices.exists",
    "indices.get_alias": "indices.exists_alias",
    "indices.get_template": "indices.exists_template",
    "indices.get_index_template": "indices.exists_index_template",
}
"""The operations whose HEAD requests have a name of their own in the API specification."""
_TYPED_MAPPING_PATHS = ("/_doc/_mapping", "/_mapping/_doc")
_CHALLENGE = (("www-authenticate", 'Basic realm="orrery"'),)


class Call(msgspec.Struct):
    """A request. `options` has the URL parameters, and a handler may change `status`."""

    caller: Caller
    options: Options
    body: bytes
    now_s: Callable[[], float]
    started_s: float
    status: int = 200
    failure: dict[str, Any] | None = None
    """The `type` and `reason` of an item or a shard that failed, if the operation still returns a result."""
    faults: CallFaults | None = None
    elasticsearch_version: str = ""
    """The version of Elasticsearch whose responses the client expects, or empty for OpenSearch."""
    wall_s: Callable[[], float] = float
    fetched_bytes: int = 0
    """The size of the documents that lookups have inserted into the decoded body."""
    is_repeatable: bool = True
    """False for a write and for a page of a scroll, whose responses must not be discarded."""
    size: ResultSize = msgspec.field(default_factory=partial(ResultSize, "results", NODE_BYTES_MAX))
    """The size of the response so far. A handler that yields while it builds a large response must add to it."""
    input_size: ResultSize = msgspec.field(
        default_factory=partial(ResultSize, "values of the request", INPUT_BYTES_MAX)
    )
    """The estimated memory of the body, and of what the handler has decoded or fetched for it."""
    decoded_bytes: int = 0
    """The estimated memory of the last decoded object, with the documents that lookups have inserted."""

    def wall_ms(self) -> int:
        return int(self.wall_s() * 1000)

    def elapsed_ms(self) -> int:
        return 1 + int((self.now_s() - self.started_s) * 1000)

    def json(self, *, floats_as_text: bool = False) -> dict[str, Any]:
        return self.decode(self.body, floats_as_text=floats_as_text) if self.body.strip() else {}

    def decode(self, data: bytes, *, floats_as_text: bool = False) -> dict[str, Any]:
        """Decodes an object that the request keeps. Raises SearchError."""
        if len(data) <= JSON_BYTES_MAX:
            self.decoded_bytes = decoded_size(data)
            self.input_size.add(self.decoded_bytes)
        return decode_object(data, floats_as_text=floats_as_text)

    def flag(self, name: str) -> bool:
        return name in self.options.unread and str(self.options.unread[name]) != "false"

    def expansion(self, default: Expansion = _DEFAULT_EXPANSION, header: dict[str, Any] | None = None) -> Expansion:
        """Returns the rules for index expressions. The header of an `_msearch` item overrides the parameters."""
        if not header and self.options.unread.keys().isdisjoint(EXPANSION_OPTIONS):
            return default
        options = Options("parameters", self.options.unread | (header or {}), ILLEGAL_ARGUMENT)
        values = options.texts("expand_wildcards")
        states = set() if values else set(default.states)
        for state in filter(None, ",".join(values).split(",")):
            if state not in ("open", "closed", "hidden", "none", "all"):
                raise unsupported(f"[expand_wildcards] with the value [{state}]")
            states = set() if state == "none" else {"open", "closed"} if state == "all" else states | {state}
        options.unread = {key: value for key, value in options.unread.items() if value not in ("", None)}
        return default._replace(
            ignore_missing=options.flag("ignore_unavailable", default.ignore_missing),
            allow_none=options.flag("allow_no_indices", default.allow_none),
            states=states,
        )

    def names(self, name: str) -> list[str]:
        return [each for each in self.options.text(name, "").split(",") if each]


def decode_object(data: bytes, *, floats_as_text: bool = False) -> dict[str, Any]:
    """Decodes a JSON object. `floats_as_text` keeps an ID such as `1.50` as it is written. Raises SearchError."""
    if len(data) > JSON_BYTES_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"a JSON value is larger than {JSON_BYTES_MAX} bytes", 413)
    reject_duplicate_keys(data, value := decode_json(data, floats_as_text=floats_as_text))
    return Options("request", value).unread


class RestApi(RestDispatcher):
    """The REST API. A handler takes a `Call` and the path parameters, and returns a JSON value or text."""

    def __init__(
        self,
        pipeline: Pipeline,
        memory: NodeMemory,
        wall_s: Callable[[], float] = float,
        *,
        elasticsearch_clients: bool = False,
    ) -> None:
        # Operations on all indexes skip those that the client may not use, so they would succeed without any grant.
        super().__init__(pipeline.protocol("opensearch"), ANY_CLIENT)
        self.protocol.fault_support = OpenSearchFaultSupport()
        self.memory = memory
        self._filter_slots = FilterSlots()
        self._now_s = pipeline.now_s
        self._wall_s = wall_s
        self._elasticsearch_clients = elasticsearch_clients
        self._url_parameters: dict[Operation, frozenset[str]] = {}
        self._without_body: set[Operation] = set()
        self._labels = {self.unknown: UNKNOWN}

    def add_operation(
        self,
        name: str,
        methods: str,
        templates: str,
        handler: RouteHandler,
        parameters: str = "",
        *,
        is_write: bool | None = None,
    ) -> None:
        """Adds an operation of the API specification. Spaces separate its methods, paths and own URL parameters.

        By default, an operation without the method GET is a write. It must declare even the parameters that it ignores,
        because a parameter that is harmless in one operation can restrict another.
        """
        accepted = _COMMON_PARAMETERS.union(parameters.split())
        names = dict.fromkeys(methods.split(), name)
        if "GET" in names:
            accepted = accepted.union(HINTS, EXPANSION_OPTIONS)
            names["HEAD"] = _HEAD_OPERATIONS.get(name, name)
        is_write = "GET" not in names if is_write is None else is_write
        for template in templates.split():
            for method, own_name in names.items():
                route = f"{method} {template}"
                operation = self.add(
                    route, own_name, handler, ANY_CLIENT, is_write=is_write, find_names=name_finder(name)
                )
                self._url_parameters[operation] = accepted
                self._labels[operation] = handler.__name__
                if methods == "GET":
                    self._without_body.add(operation)

    def operation_label(self, operation: Operation, _: Result) -> str:
        """Returns an operation's name in the `orrery_search` metrics, which is that of its handler."""
        return self._labels[operation]

    def begin(self, http: Request) -> HttpRequest:
        return SearchRequest(self.unknown, http)

    def path_of(self, http: Request) -> str:
        path = http.target.partition("?")[0].rstrip("/") or "/"
        # Without the parameter, `/INDEX/_doc/_mapping` is the path of a document.
        if self._elasticsearch_clients and path.endswith(_TYPED_MAPPING_PATHS) and path.count("/") == 3:
            is_typed = http.method in ("PUT", "POST") and _query_of(http).get("include_type_name") == "true"
            return path.rsplit("/", 2)[0] + "/_mapping" if is_typed else path
        return path

    def match_uncached(self, path: str) -> tuple[Mapping[str, Route], Parameters]:
        routes, parameters = super().match_uncached("/_search" if path == "//_search" else path)  # Elastica sends it.
        index = parameters.get("index", "")
        is_other_endpoint = index.startswith("_") and index.partition(",")[0] != "_all"
        return ({}, {}) if is_other_endpoint else (routes, parameters)

    async def invoke(self, request: HttpRequest, handler: RouteHandler, parameters: Parameters) -> Response:
        http = request.http
        query = _query_of(http)
        for key, value in query.items():
            if key not in self._url_parameters[request.operation] and value != _DEFAULTS.get(key):
                raise unsupported(f"the parameter [{key}]")
        if len(http.body) > IGNORED_BODY_BYTES_MAX and request.operation in self._without_body:  # It can wait for long.
            raise SearchError(ILLEGAL_ARGUMENT, f"request [{http.method} {http.path}] does not support having a body")
        call = Call(request, Options("parameters", query, ILLEGAL_ARGUMENT), http.body, self._now_s, request.started_s)
        call.wall_s = self._wall_s
        call.elasticsearch_version = elasticsearch_version(http, is_enabled=self._elasticsearch_clients)
        if "<" in parameters.get("index", "") and not request.operation.is_write:
            parameters = {**parameters, "index": resolve_dated_names(parameters["index"], call.wall_ms())}
        response_filter = ResponseFilter(query["filter_path"], self._filter_slots) if "filter_path" in query else None
        if request.fault is not None or request.fault_kinds:
            call.faults = cast(SearchRequest, request).faults = CallFaults(
                request.fault.kind if request.fault else None
            )
        call.is_repeatable = not request.operation.is_write
        with call.size.counted_in(self.memory), call.input_size.counted_in(self.memory):
            call.input_size.add(_BODY_COPIES * len(http.body))
            encoding = http.headers.get("content-encoding", "identity")
            if encoding != "identity" and request.operation not in self._without_body:
                call.body = await _decompress(http.body, encoding, call.input_size)
            # As in OpenSearch, the `source` parameter replaces the body for clients that cannot send one with GET.
            if source := query.get("source"):
                if call.body:
                    raise SearchError(ILLEGAL_ARGUMENT, "a request cannot have both a body and the parameter [source]")
                call.body = source.encode()
            result = await handler(call, **parameters)
            if not request.operation.is_write:  # The client of a write must learn its result.
                request.require_valid_credentials()
            if call.failure is not None:
                request.set_error(call.failure["type"], call.failure["reason"])
            if response_filter is not None and not isinstance(result, str):
                result = msgspec.json.encode(result)
                call.size.used_bytes = _BODY_COPIES * len(result)
                if call.is_repeatable and len(result) > NODE_CHECK_BYTES:
                    self.memory.require_room(NODE_CHECK_BYTES)
                result = msgspec.Raw(await response_filter.apply(result))
        response = self._respond(http, call.status, result, query)
        if call.is_repeatable:
            self.memory.require_room(len(cast(bytes, response.body)))
        return response

    def _respond(self, http: Request, status: int, result: Any, query: dict[str, str]) -> Response:
        response = _response(status, result, query, self.memory)
        if (opaque_id := http.headers.get("x-opaque-id", "")) and opaque_id.isascii() and opaque_id.isprintable():
            response = replace(response, headers=(*response.headers, ("x-opaque-id", opaque_id)))
        return with_product_headers(http, response) if self._elasticsearch_clients else response

    async def serve_unknown(self, request: HttpRequest, routes: Mapping[str, Route]) -> NoReturn:
        raise unsupported(f"the request [{request.http.method} {request.http.path}]")

    def render_error(self, request: HttpRequest, error: Exception) -> Response | None:
        if not isinstance(error, FAILURES):
            return None
        failure = to_search_error(error)
        request.set_error(failure.error_type, failure.reason)
        return self._respond(request.http, failure.status, failure.body(), _query_of(request.http))


def _parse_query(text: str) -> dict[str, str]:
    return dict(parse_qsl(text, keep_blank_values=True))


_parse_cached_query = lru_cache(CACHED_QUERIES_MAX)(_parse_query)


def _query_of(http: Request) -> dict[str, str]:
    """Returns a request's URL parameters. Requests share the result, so it must not be changed."""
    text = http.target.partition("?")[2]
    return _parse_cached_query(text) if len(text) <= CACHED_QUERY_CHARACTERS_MAX else _parse_query(text)


def _response(status: int, result: Any, query: dict[str, str], memory: NodeMemory) -> Response:
    if isinstance(result, str):
        return Response(status, result.encode())
    body = msgspec.json.encode(result)
    headers = _CHALLENGE if status == 401 else ()
    if "pretty" in query and len(body) <= PRETTY_BYTES_MAX:
        indented = msgspec.json.format(body)
        if len(indented) <= INDENTED_BYTES_MAX and memory.has_room(len(indented)):
            body = indented
    return Response(status, body, "application/json", headers)


async def _decompress(body: bytes, encoding: str, size: ResultSize) -> bytes:
    if not body:
        return body
    parts = []
    try:
        for part in decompress_in_steps(body, encoding.encode(), BODY_BYTES_MAX):
            size.add(_BODY_COPIES * len(part))
            parts.append(part)
            await asyncio.sleep(0)
    except CallDataError:
        raise SearchError(
            ILLEGAL_ARGUMENT, f"the body is not valid {encoding}, or exceeds {BODY_BYTES_MAX} bytes"
        ) from None
    return b"".join(parts)
