"""Routes requests by path, and converts errors to responses.

Paths, methods and messages are those of Consul 1.18. An unsupported Consul endpoint returns 501 and names the
alternative. It never returns 404, because a client takes 404 from `GET /v1/kv/x` to mean that the key does not exist.
"""

import logging
from collections.abc import Awaitable, Callable, Hashable, Sequence
from copy import copy
from dataclasses import dataclass, replace
from typing import TypeAlias

from net.draining import STREAM_IDLE_S_MAX
from net.http import HttpError, PathTemplates, Request, Response
from net.rpc.response_budget import ResponseBudget
from runtime import Clock, Randomness
from services.registry import interface
from services.registry.api.consul.agent import AgentHandler
from services.registry.api.consul.catalog import CatalogHandler
from services.registry.api.consul.health import HealthHandler
from services.registry.api.consul.query import ConsulQuery
from services.registry.api.consul.reads import NO_LEADER, WAITERS_MAX, BlockingQueries, ReadResponder
from services.registry.api.consul.status import StatusHandler
from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import Health
from services.registry.registrar import CatalogueRegistrar

_NO_ACL = ("/v1/acl/", "/v1/agent/token/")
_UNSUPPORTED_PATHS = {
    "/v1/kv/": "the kv service has keys and values, over etcd's API",
    "/v1/txn": "the kv service has transactions, over etcd's API",
    "/v1/session/": "the lock service has sessions and locks",
    "/v1/event/": "there are no events",
    "/v1/query": "there are no prepared queries",
    "/v1/coordinate/": "there are no network coordinates",
    "/v1/connect/": "there is no service mesh",
    "/v1/health/connect/": "there is no service mesh",
    "/v1/health/ingress/": "there is no service mesh",
    "/v1/catalog/connect/": "there is no service mesh",
    "/v1/catalog/gateway-services/": "there is no service mesh",
    "/v1/config": "there are no config entries",
    "/v1/discovery-chain/": "there is no service mesh",
    "/v1/exported-services": "there is one cluster",
    "/v1/imported-services": "there is one cluster",
    "/v1/peering": "there is one cluster",
    "/v1/internal/": "it is internal to Consul",
    "/v1/operator/": "`orrery status` shows the cluster's state",
    "/v1/snapshot": "the kv service keeps the state",
    "/v1/agent/connect/": "there is no service mesh",
    "/v1/agent/join/": "the configuration names the members",
    "/v1/agent/leave": "`orrery stop` stops a process",
    "/v1/agent/force-leave/": "/v1/catalog/deregister removes a node",
    "/v1/agent/reload": "a process reads its configuration when it starts",
    "/v1/agent/monitor": "`orrery logs` shows them",
    "/v1/agent/metrics": "the admin port of each process has /metrics",
    "/v1/agent/host": "the admin port of each process has /info",
    "/v1/agent/version": "the admin port of each process has /info",
}
"""Unsupported Consul paths, each with the reason or the alternative."""

_log = logging.getLogger(__name__)

_ReadHandler: TypeAlias = Callable[[str, ConsulQuery], Awaitable[Response]]
"""A handler of a Consul read request. It takes the URL path after the route's prefix, and the query."""
_WriteHandler: TypeAlias = Callable[[Request, str, ConsulQuery], Awaitable[Response]]
"""A handler of a Consul write request. It takes the request, the path after the prefix, and the query."""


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


@dataclass(frozen=True, slots=True)
class _Route:
    read: _ReadHandler | None = None
    write: _WriteHandler | None = None
    missing: str = ""
    """The name of the required path parameter, for the error if it is missing. Empty if none is required."""


class ConsulHandler:
    """Handles HTTP requests whose path starts with `/v1/`."""

    def __init__(
        self,
        catalogue: MemoryCatalogue,
        registrar: CatalogueRegistrar,
        clock: Clock,
        random: Randomness,
        settings: ConsulSettings,
        flips_held_back: Callable[[], int] = lambda: 0,
        budget: ResponseBudget | None = None,
    ) -> None:
        """Creates the handler. `flips_held_back` returns the number of failing checks that self-preservation keeps from
        becoming critical; responses report it in a header. `budget` is the HTTP server's memory budget for responses.
        """
        self._blocking = BlockingQueries(catalogue, random, settings.waiters_max)
        self._clock, self._settings, self._default_policy = clock, settings, "allow"
        self._unsubscribe = catalogue.subscribe(self._on_catalogue_changes)
        budget = budget or ResponseBudget()
        self._bind(ReadResponder(catalogue, self._blocking, settings.datacenter, flips_held_back, budget), registrar)

    def restricted(
        self, catalogue: MemoryCatalogue, registrar: CatalogueRegistrar, visibility: Callable[[], Hashable]
    ) -> "ConsulHandler":
        """Returns a handler for one client's view. It shares this handler's response cache and blocking queries."""
        handler = copy(self)
        handler._default_policy = "deny"
        handler._bind(replace(self.reading, catalogue=catalogue, visibility=visibility), registrar)
        return handler

    def _bind(self, reading: ReadResponder, registrar: CatalogueRegistrar) -> None:
        clock, settings = self._clock, self._settings
        self.reading = reading
        self._agent = AgentHandler(reading, registrar, clock)
        self._catalog = CatalogHandler(reading, registrar, clock)
        status = StatusHandler(
            reading,
            node=registrar.shared_node,
            address=settings.address,
            version=settings.version,
            service=settings.service,
        )
        self._routes = self._make_routes(status, HealthHandler(reading))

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

    def _on_catalogue_changes(self, changes: Sequence[interface.CatalogueChange]) -> None:
        if any(change.kind is interface.CatalogueChangeKind.RESET for change in changes):
            self.reading.answers.clear()

    def _make_routes(self, status: StatusHandler, health: HealthHandler) -> PathTemplates[_Route]:
        """Returns the HTTP routes. As in Consul, a name in a path takes the rest of it, including slashes."""
        agent, catalog = self._agent, self._catalog
        routes: PathTemplates[_Route] = PathTemplates()
        for method, template, route in (
            ("GET", "/v1/agent/self", _Route(status.get_agent_self)),
            ("GET", "/v1/agent/members", _Route(status.list_members)),
            ("GET", "/v1/agent/services", _Route(agent.list_services)),
            ("GET", "/v1/agent/checks", _Route(agent.list_checks)),
            ("PUT", "/v1/agent/maintenance", _Route(agent.set_node_maintenance)),
            ("PUT", "/v1/agent/service/register", _Route(write=_ignore_path_parameter(agent.register))),
            ("PUT", "/v1/agent/check/register", _Route(write=_ignore_path_parameter(agent.register_check))),
            ("PUT", "/v1/catalog/register", _Route(write=_ignore_path_parameter(catalog.register))),
            ("PUT", "/v1/catalog/deregister", _Route(write=_ignore_path_parameter(catalog.deregister))),
            ("GET", "/v1/catalog/datacenters", _Route(catalog.list_datacenters)),
            ("GET", "/v1/catalog/nodes", _Route(catalog.list_nodes)),
            ("GET", "/v1/catalog/services", _Route(catalog.list_services)),
            ("GET", "/v1/status/leader", _Route(status.get_leader)),
            ("GET", "/v1/status/peers", _Route(status.list_peers)),
            ("PUT", "/v1/agent/service/deregister/{name...}", _Route(agent.deregister)),
            (
                "PUT",
                "/v1/agent/service/maintenance/{name...}",
                _Route(agent.set_service_maintenance, missing="service ID"),
            ),
            ("GET", "/v1/agent/service/{name...}", _Route(agent.get_service)),
            ("GET", "/v1/agent/health/service/id/{name...}", _Route(agent.health_by_id, missing="serviceID")),
            ("GET", "/v1/agent/health/service/name/{name...}", _Route(agent.health_by_name, missing="service Name")),
            ("PUT", "/v1/agent/check/deregister/{name...}", _Route(agent.deregister_check)),
            ("PUT", "/v1/agent/check/pass/{name...}", _Route(agent.ttl_update_handler(Health.PASSING))),
            ("PUT", "/v1/agent/check/warn/{name...}", _Route(agent.ttl_update_handler(Health.WARNING))),
            ("PUT", "/v1/agent/check/fail/{name...}", _Route(agent.ttl_update_handler(Health.CRITICAL))),
            ("PUT", "/v1/agent/check/update/{name...}", _Route(write=agent.update_check)),
            ("GET", "/v1/catalog/service/{name...}", _Route(catalog.list_service_instances, missing="service name")),
            ("GET", "/v1/catalog/node/{name...}", _Route(catalog.get_node, missing="node name")),
            ("GET", "/v1/catalog/node-services/{name...}", _Route(catalog.list_node_services, missing="node name")),
            ("GET", "/v1/health/service/{name...}", _Route(health.list_service_health, missing="service name")),
            ("GET", "/v1/health/checks/{name...}", _Route(health.list_service_checks, missing="service name")),
            ("GET", "/v1/health/node/{name...}", _Route(health.list_node_checks, missing="node name")),
            ("GET", "/v1/health/state/{name...}", _Route(health.list_checks_in_state, missing="check state")),
        ):
            routes.add(method, template, route)
        return routes

    async def __call__(self, request: Request) -> Response:
        try:
            response = await self._dispatch(request)
        except HttpError as refused:
            response = Response(refused.status, refused.message.encode())
        except interface.RegistryError as error:
            http_error = to_http_error(error)
            response = Response(http_error.status, http_error.message.encode())
            if response.status >= 500:
                _log.info("a write failed", extra={"path": request.path, "error": str(error)})
        headers = (*response.headers, ("x-consul-default-acl-policy", self._default_policy))
        return Response(response.status, response.body, response.content_type, headers)

    async def _dispatch(self, request: Request) -> Response:
        path = request.path
        # Consul routes by the decoded path, in which `%2F` separates segments too.
        found = self._routes.match(path.replace("%", "%25"))
        if found is None:
            raise _unsupported_path_error(path)
        methods, parameters = found
        route, rest = methods.get(request.method), parameters.get("name", "")
        if route is None:
            allow = ",".join(("OPTIONS", *methods))
            if request.method == "OPTIONS":
                return Response(200, b"", headers=(("allow", allow),))
            return Response(405, f"method {request.method} not allowed".encode(), headers=(("allow", allow),))
        accept = request.headers.get("accept") or ""
        is_text = accept.startswith("text/plain") and path.startswith("/v1/agent/health/")
        query = ConsulQuery(f"format=text&{request.query}" if is_text else request.query)
        if route.missing and not rest:
            raise HttpError(400, f"Missing {route.missing}")
        if route.write is not None:
            return await route.write(request, rest, query)
        assert route.read is not None
        return await route.read(rest, query)


def _ignore_path_parameter(handler: Callable[[Request, ConsulQuery], Awaitable[Response]]) -> _WriteHandler:
    return lambda request, _, query: handler(request, query)


def _unsupported_path_error(path: str) -> HttpError:
    if path.startswith(_NO_ACL):
        return HttpError(401, "ACL support disabled")
    for prefix, instead in _UNSUPPORTED_PATHS.items():
        if path.startswith(prefix) or path == prefix.rstrip("/"):
            return HttpError(501, f"{path} of Consul's API is not served by Orrery's registry: {instead}")
    return HttpError(404, "Invalid URL path: not a recognized HTTP API endpoint\n")


def to_http_error(error: interface.RegistryError) -> HttpError:
    """Converts a registry error to an HTTP error.

    Consul responds with 500 when it has no leader. A write with an unknown outcome gets a different message, because
    Consul's would imply that the write did not happen.
    """
    match error:
        case interface.InvalidRequest() | interface.AlreadyExists() | interface.NotTtlCheck():
            return HttpError(400, str(error))
        case interface.PermissionDenied():
            return HttpError(403, str(error))
        case interface.NotFound():
            return HttpError(404, str(error))
        case interface.StoreUnavailable(definite=True):
            return HttpError(500, NO_LEADER)
        case interface.StoreUnavailable():
            return HttpError(500, f"rpc error: the write may or may not have happened: {error}")
        case _:
            return HttpError(500, str(error))
