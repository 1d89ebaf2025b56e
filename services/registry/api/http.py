"""The dispatcher of the registry's HTTP/1.1 endpoints: Consul's API and Prometheus service discovery.

In a cluster with users, it authenticates clients as Consul does, and serves each from its own view of the catalogue.
"""

import logging
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from cluster.pipeline import OK, AccessDenied, DenialReason, Pipeline
from cluster.pipeline.core import UNKNOWN
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import ANY_CLIENT, PUBLIC
from cluster.pipeline.rest import RestDispatcher, Route, RouteHandler
from net.draining import STREAM_IDLE_S_MAX
from net.http import HttpError, HttpLimits, Request, Response
from net.rpc.response_budget import ResponseBudget
from runtime import Clock, Randomness
from services.registry.api import prometheus
from services.registry.api.consul.agent import AgentHandler
from services.registry.api.consul.catalog import CatalogHandler
from services.registry.api.consul.errors import to_http_error, unsupported_path_error
from services.registry.api.consul.fields import BODY_BYTES_MAX, BODY_SIZE_ERROR
from services.registry.api.consul.health import HealthHandler
from services.registry.api.consul.kv import KvHandler
from services.registry.api.consul.query import ConsulQuery
from services.registry.api.consul.reads import WAITERS_MAX, BlockingQueries, ReadResponder
from services.registry.api.consul.routes import (
    AGENT_ROUTES,
    CATALOG_ROUTES,
    HEALTH_ROUTES,
    KV_ROUTES,
    SESSION_ROUTES,
    STATUS_ROUTES,
    TXN_ROUTES,
    ConsulRoute,
)
from services.registry.api.consul.session import SessionHandler
from services.registry.api.consul.status import StatusHandler
from services.registry.api.consul.txn import TxnHandler
from services.registry.authorization import authorized_registrar, visible_catalogue
from services.registry.catalogue import MemoryCatalogue
from services.registry.faults import ConsulFaultSupport, InjectedError
from services.registry.interface import CatalogueChange, CatalogueChangeKind, RegistryError
from services.registry.keyvalue.sessions import SessionManager
from services.registry.keyvalue.store import KeyValueStore
from services.registry.registrar import CatalogueRegistrar
from structures.lru_cache import LruCache

if TYPE_CHECKING:
    from cluster.users.access import Principal

CONNECTIONS_BESIDE_WAITERS = 4096
HALF_CLOSED_S_MAX = 1.0
"""Seconds for which a blocking query keeps waiting after the client half-closes. Such a client has usually
disconnected, but it may only have finished sending.
"""
CACHED_VIEWS_MAX = 256
PUBLIC_PATHS = ("/", "/v1/status/leader")

_NO_SNIFF = ("x-content-type-options", "nosniff")
_ALLOW, _DENY = (("x-consul-default-acl-policy", policy) for policy in ("allow", "deny"))
_BLOCKING_ROUTES = ("GET health/", "GET catalog/", "GET kv/", "GET session/")
_SLASHES = re.compile("/+")
_HEALTH_STATUSES = (429, 503)
"""The statuses with which `/v1/agent/health/` reports a service's health."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ConsulSettings:
    """Settings of the Consul API."""

    address: str
    """The `host:port` address of this registry process."""
    datacenter: str = "dc1"
    """The only datacenter. Requests for any other are rejected."""
    version: str = "1.18.2"
    service: str = "registry"
    """The registry's own service name in the catalogue. Its instances are reported as the Consul peers."""
    waiters_max: int = WAITERS_MAX
    """Maximum number of waiting blocking queries. Further ones get status 429."""


def http_limits(waiters_max: int) -> HttpLimits:
    """Returns HTTP limits with more connections than blocking queries, so watchers cannot lock out writers."""
    connections_max = waiters_max + CONNECTIONS_BESIDE_WAITERS
    return HttpLimits(
        body_bytes_max=BODY_BYTES_MAX,
        body_size_error=BODY_SIZE_ERROR,
        idle_s_max=300.0,
        half_closed_s_max=HALF_CLOSED_S_MAX,
        connections_max=connections_max,
    )


class _ConsulRequest(HttpRequest):
    def finish_with(self, response: Response) -> Response:
        status = response.status
        is_health = status in _HEALTH_STATUSES and self.operation.name.startswith("Agent.HealthService")
        # Such a status is a failure only if the request has recorded an error or a denial.
        is_health_report = is_health and not self.message and not self.denial
        if status >= 400 and not is_health_report:
            return super().finish_with(response)
        self.finish(OK, status)
        return response


class ConsulApi(RestDispatcher):
    """Serves the registry's HTTP requests."""

    serves_head_as_get = False

    def __init__(
        self,
        pipeline: Pipeline,
        catalogue: MemoryCatalogue,
        registrar: CatalogueRegistrar,
        clock: Clock,
        random: Randomness,
        settings: ConsulSettings,
        *,
        suppressed_transitions: Callable[[], int] = lambda: 0,
        budget: ResponseBudget | None = None,
    ) -> None:
        """Creates the API. `suppressed_transitions` returns the number of failing checks that self-preservation keeps
        from becoming critical; responses report it in a header. `budget` is the server's memory budget for responses.
        """
        super().__init__(pipeline.protocol("consul"), ANY_CLIENT)
        self.protocol.fault_support = ConsulFaultSupport()
        self._public_unknown = self.protocol.operation(UNKNOWN, PUBLIC)
        self._registrar = registrar
        self._blocking = BlockingQueries(catalogue, random, settings.waiters_max)
        self._unsubscribe = catalogue.subscribe(self._on_catalogue_changes)
        budget = budget or ResponseBudget()
        self.reading = ReadResponder(catalogue, self._blocking, settings.datacenter, suppressed_transitions, budget)
        self._views: LruCache[Principal, ReadResponder] = LruCache(CACHED_VIEWS_MAX)
        status = partial(
            StatusHandler,
            node=registrar.shared_node,
            address=settings.address,
            version=settings.version,
            service=settings.service,
        )
        self._add_routes(
            AGENT_ROUTES, lambda request: AgentHandler(self._view(request), self._registrar_of(request), clock)
        )
        self._add_routes(
            CATALOG_ROUTES, lambda request: CatalogHandler(self._view(request), self._registrar_of(request), clock)
        )
        self._add_routes(HEALTH_ROUTES, lambda request: HealthHandler(self._view(request)))
        self._add_routes(STATUS_ROUTES, lambda request: status(self._view(request)))
        self.add("GET /", "Index", _serve_index, PUBLIC)
        for route in f"GET {prometheus.PATH}", f"HEAD {prometheus.PATH}":
            self.add(route, "Prometheus.Targets", self._serve_targets, ANY_CLIENT, find_names=prometheus.find_services)

    def add_key_value_routes(self, store: KeyValueStore, sessions: SessionManager, random: Randomness) -> None:
        """Adds `/v1/kv/`, `/v1/session/` and `/v1/txn`."""
        self._add_routes(KV_ROUTES, lambda request: KvHandler(self._view(request), store, sessions, request))
        self._add_routes(TXN_ROUTES, lambda request: TxnHandler(self._view(request), store, sessions, request))
        self._add_routes(
            SESSION_ROUTES, lambda request: SessionHandler(self._view(request), store, sessions, request, random)
        )

    @property
    def blocking_query_count(self) -> int:
        return len(self._blocking)

    def end_idle_blocking_queries(self) -> None:
        """Completes the blocking queries that have waited for a while, so that their clients can try another node."""
        self._blocking.end_waits(STREAM_IDLE_S_MAX)

    def end_blocking_queries(self) -> None:
        """Completes all blocking queries immediately, for shutdown."""
        self._blocking.close()
        self._unsubscribe()

    def _on_catalogue_changes(self, changes: Sequence[CatalogueChange]) -> None:
        if any(change.kind is CatalogueChangeKind.RESET for change in changes):
            self.reading.answers.clear()

    # ---- routes

    def _add_routes(self, routes: Sequence[ConsulRoute], new_handler: Callable[[HttpRequest], object]) -> None:
        for route in routes:
            pattern = route.route.replace(" ", " /v1/").replace("*", "{name...}")
            _, _, path = pattern.partition(" ")
            permission = PUBLIC if path in PUBLIC_PATHS else ANY_CLIENT
            handler = self._route_handler(route, new_handler)
            self.add(pattern, route.name, handler, permission, find_names=route.find_names)

    def _route_handler(self, route: ConsulRoute, new_handler: Callable[[HttpRequest], object]) -> RouteHandler:
        may_block = route.route.startswith(_BLOCKING_ROUTES) and route.name != "Catalog.Datacenters"
        has_text_format = route.route.startswith("GET agent/health/")
        has_key = route in KV_ROUTES

        async def handle(request: HttpRequest, name: str = "") -> Response:
            http = request.http
            encoded_path, _, _ = http.target.partition("?")
            if has_key and "//" in encoded_path:
                return _redirect(http, _SLASHES.sub("/", encoded_path))
            try:
                is_text = has_text_format and http.headers.get("accept", "").startswith("text/plain")
                query = ConsulQuery(f"format=text&{http.query}" if is_text else http.query)
                if may_block and "index" in query:
                    request.is_long_poll = bool(query.get("index").strip("0"))  # Index 0 does not block.
                if route.required_name and not name:
                    raise HttpError(400, f"Missing {route.required_name}")
                if route.has_body:
                    response = await route.serve(new_handler(request), http, name, query)
                else:
                    response = await route.serve(new_handler(request), name, query)
            except (HttpError, RegistryError) as error:
                response = _error_response(request, error)
            if self._authenticator is not None:
                self._check_again(request)
            return _with_headers(response, _DENY if _is_restricted(request) else _ALLOW, _NO_SNIFF)

        return handle

    async def _serve_targets(self, request: HttpRequest) -> Response:
        response = await prometheus.PrometheusDiscovery(self._view(request))(request.http)
        if self._authenticator is not None:
            self._check_again(request)
        return _with_headers(response, _NO_SNIFF)

    def begin(self, http: Request) -> HttpRequest:
        return _ConsulRequest(self.unknown, http)

    def path_of(self, http: Request) -> str:
        # Consul routes by the decoded path, in which `%2F` separates segments too.
        return http.path.replace("%", "%25")

    async def serve_unrouted(self, request: HttpRequest, routes: Mapping[str, Route]) -> Response:
        if request.http.path in PUBLIC_PATHS:
            request.operation = self._public_unknown
        return await super().serve_unrouted(request, routes)

    async def serve_unknown(self, request: HttpRequest, routes: Mapping[str, Route]) -> Response:
        method = request.http.method
        path = request.http.path
        if path == prometheus.PATH:
            return Response(405, b"method not allowed\n", headers=(("allow", "GET, HEAD"), _NO_SNIFF))
        if path == "/v1/kv":  # A client would read 404 as an empty store.
            return _redirect(request.http, "/v1/kv/")
        if not path.startswith("/v1/"):
            message = "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n"
            return _with_headers(_error_response(request, HttpError(404, message)), _NO_SNIFF)
        policy = _DENY if _is_restricted(request) else _ALLOW
        headers = (policy, _NO_SNIFF)
        if not routes:
            return _with_headers(_error_response(request, unsupported_path_error(path)), *headers)
        error = HttpError(405, f"method {method} not allowed")
        response = Response(200, b"") if method == "OPTIONS" else _error_response(request, error)
        return _with_headers(response, ("allow", ",".join(("OPTIONS", *routes))), *headers)

    # ---- users

    async def authenticate(self, request: HttpRequest) -> None:
        assert self._authenticator is not None
        http = request.http
        # Writes are always checked, because only the cluster key may change the cluster's own services.
        if http.method == "GET" and not self._authenticator.access.is_required:
            return
        token = ConsulQuery(http.query).get("token") or http.headers.get("x-consul-token", "")
        authorization = f"Bearer {token}" if token else http.headers.get("authorization", "")
        await self._authenticator.identify(request, authorization, http.client_name)
        assert request.principal is not None
        policy = request.principal.policy
        if policy is None or not policy.granted_actions:
            raise request.deny(f"{request.operation.span_name} needs a grant")

    def _check_again(self, request: HttpRequest) -> None:
        """Raises AccessDenied if a read has lost its admission, as it can during a blocking query."""
        assert self._authenticator is not None
        if request.http.method != "GET" or request.operation.is_public:
            return
        if request.principal is None and self._authenticator.access.is_required:
            raise request.deny("authentication became required during the request")
        if request.principal is not None and request.principal.policy is None:
            raise request.deny("the credentials were revoked during the request")

    def _view(self, request: HttpRequest) -> ReadResponder:
        """Returns the responder for a client's view. All views share the response cache and the blocking queries."""
        if (principal := request.principal) is None:
            return self.reading
        if (view := self._views.get(principal)) is None:
            catalogue = visible_catalogue(self.reading.catalogue, principal)
            view = replace(self.reading, catalogue=catalogue, visibility=lambda: principal.policy)
            self._views.put(principal, view)
        return view

    def _registrar_of(self, request: HttpRequest) -> CatalogueRegistrar:
        is_checked = request.principal is not None and request.operation.is_write
        return authorized_registrar(self._registrar, request) if is_checked else self._registrar

    def render_error(self, request: HttpRequest, error: Exception) -> Response | None:
        if isinstance(error, InjectedError):
            policy = _DENY if _is_restricted(request) else _ALLOW
            return _with_headers(_error_response(request, error), policy, _NO_SNIFF)
        if not isinstance(error, AccessDenied):
            return super().render_error(request, error)
        if error.reason is DenialReason.THROTTLED:
            return _with_headers(_error_response(request, HttpError(429, str(error))), ("retry-after", "2"))
        message = "ACL not found" if error.reason is DenialReason.INVALID_CREDENTIALS else "Permission denied"
        return _with_headers(_error_response(request, HttpError(403, message)), _DENY)


async def _serve_index(_: HttpRequest) -> Response:
    return Response(200, b"Orrery registry: Consul's HTTP API is under /v1/\n", headers=(_NO_SNIFF,))


def _is_restricted(request: HttpRequest) -> bool:
    return request.principal is not None and not request.operation.is_public


def _redirect(http: Request, path: str) -> Response:
    """Redirects a request to `path`. As in Consul, the status is 301.

    With 308, Go's client would repeat a recursive deletion of `app//` as one of all keys under `app/`.
    """
    location = f"{path}?{http.query}" if http.query else path
    return Response(301, b"", headers=(("location", location), _NO_SNIFF))


def _with_headers(response: Response, *headers: tuple[str, str]) -> Response:
    return Response(response.status, response.body, response.content_type, (*response.headers, *headers))


def _error_response(request: HttpRequest, error: HttpError | RegistryError) -> Response:
    """Records an error, and returns its response. Unlike Orrery's other APIs, Consul adds no line break."""
    http_error = to_http_error(error) if isinstance(error, RegistryError) else error
    if isinstance(error, RegistryError) and http_error.status >= 500:
        _log.info("a write failed", extra={"path": request.http.path, "error": str(error)})
    request.set_error("", http_error.message.rstrip())
    return Response(http_error.status, http_error.message.encode())
