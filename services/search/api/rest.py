"""The dispatcher of the REST API, and the `Call` that it passes to the handlers."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NoReturn, cast

import msgspec
from msgspec.structs import replace

from cluster.pipeline import Caller, Operation, Pipeline
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import ANY_CLIENT
from cluster.pipeline.rest import Parameters, RestDispatcher, Route, RouteHandler
from net.http import Request, Response
from net.rpc.grpc.framing import CallDataError, decompress_in_steps
from services.search.api.dated_names import resolve_dated_names
from services.search.api.elasticsearch import elasticsearch_version, reject_product_checker, with_product_headers
from services.search.api.faults import OpenSearchFaultSupport, SearchRequest
from services.search.api.index_names import name_finder
from services.search.api.response_filter import ResponseFilter
from services.search.api.url_parameters import (
    COMMON_PARAMETERS,
    DEFAULT_VALUES,
    EXPANSION_OPTIONS,
    HINTS,
    parse_expansion,
    query_of,
)
from services.search.catalog.model import Expansion
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, SearchError, unsupported
from services.search.faults import CallFaults
from services.search.options import Options, decode_json, reject_duplicate_keys
from services.search.result_size import (
    NODE_BYTES_MAX,
    NODE_CHECK_BYTES,
    REQUEST_BYTES_MAX,
    NodeMemory,
    ResultSize,
    decoded_size,
)
from services.search.store.documents import FAILURES, to_search_error
from services.search.work_budget import WorkBudget

BODY_BYTES_MAX = 100 << 20
JSON_BYTES_MAX = 9 << 20
IGNORED_BODY_BYTES_MAX = 64 << 10
"""The size of a body that is sent to an operation that takes none."""
PRETTY_BYTES_MAX = 2 << 20
"""The size up to which a response is indented. Indentation can multiply the size of deep values by 100."""
QUOTED_LENGTH_MAX = 10_000
"""The length of a text that repeats part of a request: the description of a task, or the explanation of a query."""
WAIT_S_MAX = 3600.0
"""The time for which a request waits for the health of the cluster or for a task."""
CLUSTER_NAME = "orrery"
INVALID = "action_request_validation_exception"
ACKNOWLEDGED = {"acknowledged": True}
_BODY_COPIES = 2
"""The copies of a body that exist while it is processed."""
_DEFAULT_EXPANSION = Expansion()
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
    wall_s: Callable[[], float]
    status: int = 200
    failure: dict[str, Any] | None = None
    """The `type` and `reason` of an item or a shard that failed, if the operation still returns a result."""
    faults: CallFaults | None = None
    elasticsearch_version: str = ""
    """The version of Elasticsearch whose responses the client expects, or empty for OpenSearch."""
    fetched_bytes: int = 0
    """The size of the documents that lookups have inserted into the decoded body."""
    is_repeatable: bool = True
    """False for a write and for a page of a scroll, whose responses must not be discarded."""
    size: ResultSize = msgspec.field(default_factory=partial(ResultSize, "results", NODE_BYTES_MAX))
    """The size of the response so far. A handler that yields while it builds a large response must add to it."""
    input_size: ResultSize = msgspec.field(
        default_factory=partial(ResultSize, "values of the request", REQUEST_BYTES_MAX)
    )
    """The estimated memory of the body, and of what the handler has decoded or fetched for it."""

    def wall_ms(self) -> int:
        return int(self.wall_s() * 1000)

    def elapsed_ms(self) -> int:
        """Returns the value of `took`, which is at least 1."""
        return 1 + int((self.now_s() - self.started_s) * 1000)

    def json(self, *, floats_as_text: bool = False) -> dict[str, Any]:
        """Decodes the body. A blank body is an empty object. Raises SearchError."""
        if not self.body or self.body.isspace():
            return {}
        return self.decode(self.body, floats_as_text=floats_as_text)

    def decode(self, data: bytes, *, floats_as_text: bool = False) -> dict[str, Any]:
        """Decodes an object that the request keeps, and counts its memory. Raises SearchError."""
        if len(data) <= JSON_BYTES_MAX:  # `decode_object` rejects a larger value.
            self.input_size.add(decoded_size(data))
        return decode_object(data, floats_as_text=floats_as_text)

    def flag(self, name: str) -> bool:
        """Returns whether a URL parameter is present with any value but `false`."""
        return name in self.options.unread and str(self.options.unread[name]) != "false"

    def names(self, parameter: str) -> list[str]:
        """Returns the non-empty entries of a comma-separated URL parameter."""
        return [name for name in self.options.text(parameter, "").split(",") if name]

    def expansion(self, default: Expansion = _DEFAULT_EXPANSION, header: dict[str, Any] | None = None) -> Expansion:
        """Returns the rules for index expressions. The header of an `_msearch` item overrides the parameters."""
        parameters = self.options.unread
        if header:
            return parse_expansion(parameters | header, default)
        if not parameters or parameters.keys().isdisjoint(EXPANSION_OPTIONS):
            return default
        return parse_expansion(parameters, default)


def decode_object(data: bytes, *, floats_as_text: bool = False) -> dict[str, Any]:
    """Decodes a JSON object. `floats_as_text` keeps an ID such as `1.50` as it is written. Raises SearchError."""
    if len(data) > JSON_BYTES_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"a JSON value is larger than {JSON_BYTES_MAX} bytes", 413)
    value = decode_json(data, floats_as_text=floats_as_text)
    reject_duplicate_keys(data, value)
    if not isinstance(value, dict):
        raise SearchError(PARSING, "[request] must be an object")
    return value


class RestApi(RestDispatcher):
    """The REST API. A handler takes a `Call` and the path parameters, and returns a JSON value or text."""

    new_budget: Callable[[], WorkBudget]
    """Returns a budget on the node's threads. `add_data_routes` sets it when the service opens."""

    def __init__(
        self,
        pipeline: Pipeline,
        memory: NodeMemory,
        wall_s: Callable[[], float],
        *,
        elasticsearch_clients: bool = False,
    ) -> None:
        # Operations on all indexes skip those that the client may not use, so they would succeed without any grant.
        super().__init__(pipeline.protocol("opensearch"), ANY_CLIENT)
        self.protocol.fault_support = OpenSearchFaultSupport()
        self.memory = memory
        self._now_s = pipeline.now_s
        self._wall_s = wall_s
        self._elasticsearch_clients = elasticsearch_clients
        self._url_parameters: dict[Operation, frozenset[str]] = {}
        self._without_body: set[Operation] = set()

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
        accepted = COMMON_PARAMETERS.union(parameters.split())
        names_by_method = dict.fromkeys(methods.split(), name)
        has_get = "GET" in names_by_method
        if has_get:
            accepted = accepted.union(HINTS, EXPANSION_OPTIONS)
            names_by_method["HEAD"] = _HEAD_OPERATIONS.get(name, name)
        if is_write is None:
            is_write = not has_get
        find_names = name_finder(name)
        for template in templates.split():
            for method, operation_name in names_by_method.items():
                route = f"{method} {template}"
                operation = self.add(
                    route, operation_name, handler, ANY_CLIENT, is_write=is_write, find_names=find_names
                )
                self._url_parameters[operation] = accepted
                if methods == "GET":
                    self._without_body.add(operation)

    def begin(self, http: Request) -> HttpRequest:
        return SearchRequest(self.unknown, http)

    def path_of(self, http: Request) -> str:
        path = http.target.partition("?")[0].rstrip("/") or "/"
        if self._elasticsearch_clients and _is_typed_mapping_update(http, path):
            index_path = path.rsplit("/", 2)[0]
            return f"{index_path}/_mapping"
        return path

    def match_uncached(self, path: str) -> tuple[Mapping[str, Route], Parameters]:
        if path == "//_search":  # Elastica sends this path.
            path = "/_search"
        routes, parameters = super().match_uncached(path)
        index = parameters.get("index", "")
        is_other_endpoint = index.startswith("_") and index.partition(",")[0] != "_all"
        if is_other_endpoint:
            return {}, {}
        return routes, parameters

    async def invoke(self, request: HttpRequest, handler: RouteHandler, parameters: Parameters) -> Response:
        http = request.http
        is_read = not request.operation.is_write
        query = query_of(http)
        call = self._new_call(request, query)
        if is_read and "<" in parameters.get("index", ""):
            parameters = {**parameters, "index": resolve_dated_names(parameters["index"], call.wall_ms())}
        response_filter = ResponseFilter(query["filter_path"]) if "filter_path" in query else None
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
            if is_read:  # The client of a write must learn its result.
                request.require_valid_credentials()
            if call.failure is not None:
                request.set_error(call.failure["type"], call.failure["reason"])
            if response_filter is not None and not isinstance(result, str):
                result = msgspec.json.encode(result)  # Rebinding the name frees the values.
                result = await self._filter(call, response_filter, result)
        response = self._respond(http, call.status, result, query)
        if call.is_repeatable:
            self.memory.require_room(len(cast(bytes, response.body)))
        return response

    def _new_call(self, request: HttpRequest, query: dict[str, str]) -> Call:
        """Checks the URL parameters, the presence of a body and the client's product. Raises SearchError."""
        http = request.http
        operation = request.operation
        for key, value in query.items():
            if key not in self._url_parameters[operation] and value != DEFAULT_VALUES.get(key):
                raise unsupported(f"the parameter [{key}]")
        if len(http.body) > IGNORED_BODY_BYTES_MAX and operation in self._without_body:
            raise SearchError(ILLEGAL_ARGUMENT, f"request [{http.method} {http.path}] does not support having a body")
        options = Options("parameters", query, ILLEGAL_ARGUMENT)
        call = Call(request, options, http.body, self._now_s, request.started_s, self._wall_s)
        call.is_repeatable = not operation.is_write
        if self._elasticsearch_clients:
            call.elasticsearch_version = elasticsearch_version(http)
        else:
            reject_product_checker(http)
        if request.fault is not None or request.fault_kinds:
            call.faults = CallFaults(request.fault.kind if request.fault else None)
            cast(SearchRequest, request).faults = call.faults
        return call

    async def _filter(self, call: Call, response_filter: ResponseFilter, body: bytes) -> msgspec.Raw:
        """Applies `filter_path`. If that times out, a response that must not be discarded is returned whole."""
        call.size.used_bytes = _BODY_COPIES * len(body)
        if call.is_repeatable and len(body) > NODE_CHECK_BYTES:
            self.memory.require_room(NODE_CHECK_BYTES)
        try:
            body = await self.new_budget().run(partial(response_filter.apply, body), [msgspec.Raw(body)])
        except SearchError:
            if call.is_repeatable:
                raise
        return msgspec.Raw(body)

    def _respond(self, http: Request, status: int, result: Any, query: dict[str, str]) -> Response:
        if isinstance(result, str):
            response = Response(status, result.encode())
        else:
            body = msgspec.json.encode(result)
            if "pretty" in query:
                body = indent_if_small(body, self.memory)
            headers = _CHALLENGE if status == 401 else ()
            response = Response(status, body, "application/json", headers)
        opaque_id = http.headers.get("x-opaque-id")
        if opaque_id and opaque_id.isascii() and opaque_id.isprintable():
            response = replace(response, headers=(*response.headers, ("x-opaque-id", opaque_id)))
        if self._elasticsearch_clients:
            return with_product_headers(http, response)
        return response

    async def serve_unknown(self, request: HttpRequest, routes: Mapping[str, Route]) -> NoReturn:
        raise unsupported(f"the request [{request.http.method} {request.http.path}]")

    def render_error(self, request: HttpRequest, error: Exception) -> Response | None:
        if not isinstance(error, FAILURES):
            return None
        failure = to_search_error(error)
        request.set_error(failure.error_type, failure.reason)
        return self._respond(request.http, failure.status, failure.body(), query_of(request.http))


def _is_typed_mapping_update(http: Request, path: str) -> bool:
    """Returns whether a request updates a mapping through a path with the type `_doc`, as in Elasticsearch 6."""
    if not path.endswith(_TYPED_MAPPING_PATHS) or path.count("/") != 3:
        return False
    # Without the parameter, `/INDEX/_doc/_mapping` is the path of a document.
    return http.method in ("PUT", "POST") and query_of(http).get("include_type_name") == "true"


def indent_if_small(body: bytes, memory: NodeMemory) -> bytes:
    """Returns indented JSON, or `body` itself if it is large or the node has no memory for the result."""
    if len(body) > PRETTY_BYTES_MAX:
        return body
    indented = msgspec.json.format(body)
    return indented if memory.has_room(len(indented)) else body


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
        reason = f"the body is not valid {encoding}, or exceeds {BODY_BYTES_MAX} bytes"
        raise SearchError(ILLEGAL_ARGUMENT, reason) from None
    return b"".join(parts)
