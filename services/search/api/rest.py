"""The envelope of the REST API: routing, authentication, decompression and errors."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import lru_cache
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote

import msgspec

from cluster.service import Process
from net.http import PathTemplates, Request, Response
from net.rpc.grpc.framing import CallDataError, decompress_in_steps
from runtime.durations import parse_duration
from services.search.catalog import Expansion
from services.search.documents import FAILURES, to_search_error
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.metrics import SearchMetrics
from services.search.options import Options, decode_json, reject_duplicate_keys
from services.search.permissions import UNRESTRICTED, Caller

BODY_BYTES_MAX = 100 << 20
JSON_BYTES_MAX = 9 << 20
CACHED_TARGETS_MAX = 128
CACHED_TARGET_LENGTH_MAX = 256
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
"""The URL parameters that every read accepts. They have no effect, except for `preference` in a search."""
_DEFAULTS = {"pipeline": "_none", "s": "index"} | dict.fromkeys(
    ("flat_settings", "include_defaults", "lenient", "require_alias", "rest_total_hits_as_int"), "false"
)
"""The URL parameters of which only the default value is supported."""


class Call(msgspec.Struct):
    """A request. `options` has the URL parameters, and a handler may change `status`."""

    caller: Caller
    options: Options
    body: bytes
    now_s: Callable[[], float]
    started_s: float
    status: int = 200

    def elapsed_ms(self) -> int:
        return 1 + int((self.now_s() - self.started_s) * 1000)

    def json(self, *, floats_as_text: bool = False) -> dict[str, Any]:
        return decode_object(self.body, floats_as_text=floats_as_text) if self.body.strip() else {}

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


def parse_seconds(text: str) -> float:
    """Returns a duration such as `2m` in seconds. Raises SearchError."""
    try:
        return parse_duration(text[:-1] + "h") * 24e-9 if text.endswith("d") else parse_duration(text) * 1e-9
    except ValueError:
        raise SearchError(ILLEGAL_ARGUMENT, f"failed to parse the duration [{text}]") from None


class _Route(NamedTuple):
    """The operation and the parameters of a request. `problem` names the part that is not supported, if any."""

    operation: Callable[..., Awaitable[Any]] | None
    parameters: dict[str, str]
    query: dict[str, str]
    problem: str


class RestApi:
    """The HTTP handler. An operation takes a `Call` and the path parameters, and returns a JSON value or text."""

    def __init__(self, process: Process, metrics: SearchMetrics) -> None:
        self._process = process
        self._metrics = metrics
        self._routes: PathTemplates[tuple[Callable[..., Awaitable[Any]], frozenset[str]]] = PathTemplates()
        self._cached_route = lru_cache(CACHED_TARGETS_MAX)(self._route)

    def add(self, methods: str, templates: str, operation: Callable[..., Awaitable[Any]], parameters: str = "") -> None:
        """Adds an operation. Its methods, path templates and own URL parameters are separated by spaces.

        An operation without the method GET is a write. It must declare even the parameters that it ignores, because a
        parameter that is harmless in one operation can restrict another.
        """
        accepted = _COMMON_PARAMETERS.union(parameters.split())
        if "GET" in methods.split():
            accepted = accepted.union(HINTS, EXPANSION_OPTIONS)
        for template in templates.split():
            for method in methods.split():
                self._routes.add(method, template, (operation, accepted))
        self._cached_route.cache_clear()

    def _route(self, method: str, target: str) -> _Route:
        path, _, query_string = target.partition("?")
        query = dict(parse_qsl(query_string, keep_blank_values=True))
        methods, parameters = self._routes.match(path.rstrip("/") or "/") or ({}, {})
        operation, accepted = methods.get("GET" if method == "HEAD" else method, (None, HINTS))
        index = parameters.get("index")
        if operation is None or (index and index[0] == "_" and index.partition(",")[0] != "_all"):
            return _Route(None, parameters, query, f"the request [{method} {unquote(path)}]")
        for key, value in query.items():
            if key not in accepted and value != _DEFAULTS.get(key):
                return _Route(None, parameters, query, f"the parameter [{key}]")
        return _Route(operation, parameters, query, "")

    async def __call__(self, request: Request) -> Response:
        now_s, name = self._process.runtime.clock.monotonic_s, "unknown"
        started_s = now_s()
        route = self._route if len(request.target) > CACHED_TARGET_LENGTH_MAX else self._cached_route
        operation, parameters, query, problem = route(request.method, request.target)
        try:
            caller = UNRESTRICTED if self._process.users is None else await self._authenticate(request)
            if operation is None:
                raise unsupported(problem)
            name, options = operation.__name__, Options("parameters", query, ILLEGAL_ARGUMENT)
            encoding = request.headers.get("content-encoding", "identity")
            content = request.body if encoding == "identity" else await _decompress(request.body, encoding)
            # As in OpenSearch, the `source` parameter replaces the body for clients that cannot send one with GET.
            if content and query.get("source"):
                raise SearchError(ILLEGAL_ARGUMENT, "a request cannot have both a body and the parameter [source]")
            content = content or query.get("source", "").encode()
            call = Call(caller, options, content, now_s, started_s)
            result = await operation(call, **parameters)
            status = call.status
        except FAILURES as failure:
            error = to_search_error(failure)
            status, result = error.status, error.body()
        self._metrics.requests[name, status].add(now_s() - started_s)
        if isinstance(result, str):
            return Response(status, result.encode())
        body = msgspec.json.encode(result)
        headers = [("www-authenticate", 'Basic realm="orrery"')] if status == 401 else []
        return Response(status, msgspec.json.format(body) if "pretty" in query else body, "application/json", headers)

    async def _authenticate(self, request: Request) -> Caller:
        users = self._process.users
        assert users is not None
        from cluster.users.access import LoginFailed  # Imported lazily: most clusters have no users.
        from cluster.users.logins import LoginThrottled

        try:
            principal = await users.authenticator.authenticate(
                request.headers.get("authorization", ""), request.client_name, request.peer
            )
        except LoginThrottled as error:
            raise SearchError("security_exception", str(error), 429) from None
        except LoginFailed:
            raise SearchError("security_exception", "authentication failed", 401) from None
        if principal is users.access.anonymous and not (principal.policy and principal.policy.granted_actions):
            # Operations on all indexes skip those that the client may not use, so they would otherwise succeed.
            principal.audit_denial(f"{request.method} {request.path}", request.peer)
            raise SearchError("security_exception", "credentials are required", 401)
        return Caller(
            principal.name,
            principal.allows,
            lambda action, index: principal.authorize(action, index, peer=request.peer),
            401 if principal is users.access.anonymous else 403,
            principal.denies,
        )


async def _decompress(body: bytes, encoding: str) -> bytes:
    if not body:
        return body
    parts = []
    try:
        for part in decompress_in_steps(body, encoding.encode(), BODY_BYTES_MAX):
            parts.append(part)
            await asyncio.sleep(0)
    except CallDataError:
        raise SearchError(
            ILLEGAL_ARGUMENT, f"the body is not valid {encoding}, or exceeds {BODY_BYTES_MAX} bytes"
        ) from None
    return b"".join(parts)
