"""The dispatcher of every REST API: it routes by method and path, authenticates, and admits each request.

    api = RestDispatcher(process.pipeline.protocol("seats"))
    api.add("GET /plans/{name}", "GetPlan", get_plan, READ.on("name"))      # calls get_plan(request, name=...)

An API with its own conventions overrides the methods for paths, credentials, unknown routes and errors.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import lru_cache, partial
from typing import Any, ClassVar, NamedTuple, TypeAlias

from cluster.pipeline.core import UNKNOWN, ClientProtocol, Operation
from cluster.pipeline.faults.http import execute_with_fault
from cluster.pipeline.http_api import HttpApi, HttpRequest
from cluster.pipeline.permissions import Permission
from net.http import Handler, HttpError, PathTemplates, Request, Response

CACHED_PATHS_MAX = 256
CACHED_PATH_CHARACTERS_MAX = 256
_SAFE_METHODS = ("GET", "HEAD", "OPTIONS")

RouteHandler: TypeAlias = Callable[..., Awaitable[Any]]
"""A handler of one route. By default it takes the `HttpRequest` and the path parameters, and returns a `Response`."""
Parameters: TypeAlias = Mapping[str, str]
NameFinder: TypeAlias = Callable[[Request, Parameters], Iterable[str]]
"""Returns the resources in a request's path and body. It runs before authentication, so its work must be bounded."""


class Route(NamedTuple):
    """The target of a method and a path template."""

    operation: Operation
    handler: RouteHandler
    find_names: NameFinder | None = None


class RestDispatcher(HttpApi[HttpRequest]):
    """A REST API. A GET route also serves HEAD, unless the path has a route for HEAD."""

    serves_head_as_get: ClassVar[bool] = True

    def __init__(self, protocol: ClientProtocol, unknown_permission: Permission | None = None) -> None:
        """Creates an API without routes. `unknown_permission` is needed to learn that a path does not exist."""
        self.protocol = protocol
        self.unknown = protocol.operation(UNKNOWN, unknown_permission, is_write=False)
        self._authenticator = protocol.pipeline.authenticator
        self._routes: PathTemplates[Route] = PathTemplates()
        self._match_cached = lru_cache(CACHED_PATHS_MAX)(self.match_uncached)

    def add(
        self,
        route: str,
        name: str,
        handler: RouteHandler,
        permission: Permission | None = None,
        *,
        is_write: bool | None = None,
        protocol: ClientProtocol | None = None,
        find_names: NameFinder | None = None,
    ) -> Operation:
        """Adds the operation `name` at a route such as `GET /plans/{name}`. Raises ValueError for a conflict.

        The default permission is the one that the service declares for the route; without any, the route needs the
        cluster key. By default, every method but GET, HEAD and OPTIONS is a write. `find_names` is called only while
        the pipeline is active, for resources that the permission does not name.
        """
        method, _, template = route.partition(" ")
        protocol = protocol or self.protocol
        if is_write is None:
            is_write = method not in _SAFE_METHODS
        operation = protocol.operation(
            name,
            permission or protocol.pipeline.permissions.get(route),
            is_write=is_write,
            span_name=route,
            route=template,
        )
        self._routes.add(method, template, Route(operation, handler, find_names))
        self._match_cached.cache_clear()
        return operation

    def begin(self, http: Request) -> HttpRequest:
        return HttpRequest(self.unknown, http)

    def describe_rejected(self, http: Request) -> HttpRequest:
        request = self.begin(http)
        routes, parameters = self.match(self.path_of(http))
        route = routes.get(http.method)
        if route is None and http.method == "HEAD" and self.serves_head_as_get:
            route = routes.get("GET")
        if route is not None:
            request.operation = route.operation
            if route.operation.pipeline.is_active:
                self.describe(request, route, parameters)
        return request

    async def serve(self, request: HttpRequest) -> Response:
        routes, parameters = self.match(self.path_of(request.http))
        method = request.http.method
        route = routes.get(method)
        if route is None and method == "HEAD" and self.serves_head_as_get:
            route = routes.get("GET")
        if route is None:
            return await self.serve_unrouted(request, routes)
        request.operation = operation = route.operation
        if operation.pipeline.is_active:
            self.describe(request, route, parameters)
        if self._authenticator is not None and not operation.is_public:
            await self.authenticate(request)
        request.admit(parameters)
        if (injector := operation.pipeline.fault_injector) is not None:
            execute = partial(self.invoke, request, route.handler, parameters)
            return await execute_with_fault(injector, request, execute, parameters)
        return await self.invoke(request, route.handler, parameters)

    async def serve_unrouted(self, request: HttpRequest, routes: Mapping[str, Route]) -> Response:
        """Admits a request without a route, and passes it to `serve_unknown`."""
        if self.protocol.pipeline.is_active:
            request.describe_unknown()
        await self.admit(request, {})
        return await self.serve_unknown(request, routes)

    def describe(self, request: HttpRequest, route: Route, parameters: Parameters) -> None:
        """Records a request's resources, so that they are also known if its login fails."""
        request.describe(parameters)
        if route.find_names is not None:
            request.find_resources(route.find_names, request.http, parameters)

    def match(self, path: str) -> tuple[Mapping[str, Route], Parameters]:
        """Returns the routes of a percent-encoded path by method, and its parameters. Requests may share both."""
        return self._match_cached(path) if len(path) <= CACHED_PATH_CHARACTERS_MAX else self.match_uncached(path)

    def match_uncached(self, path: str) -> tuple[Mapping[str, Route], Parameters]:
        """Computes the result of `match`, which must depend only on the path."""
        return self._routes.match(path) or ({}, {})

    async def admit(self, request: HttpRequest, parameters: Parameters) -> None:
        """Authenticates and admits a request for its current operation. Raises AccessDenied."""
        if self._authenticator is not None and not request.operation.is_public:
            await self.authenticate(request)
        request.admit(parameters)

    def path_of(self, http: Request) -> str:
        """Returns the percent-encoded path by which a request is routed."""
        return http.target.partition("?")[0]

    async def authenticate(self, request: HttpRequest) -> None:
        """Identifies the client in a cluster with users, by its Authorization header or certificate."""
        assert self._authenticator is not None
        http = request.http
        await self._authenticator.identify(request, http.headers.get("authorization", ""), http.client_name)

    def invoke(self, request: HttpRequest, handler: RouteHandler, parameters: Parameters) -> Awaitable[Response]:
        """Calls the handler of an admitted request."""
        return handler(request, **parameters)

    async def serve_unknown(self, request: HttpRequest, routes: Mapping[str, Route]) -> Response:
        """Responds to a request without a route. `routes` has the routes of its path for other methods."""
        if not routes:
            raise HttpError(404, "no such path; there are: " + ", ".join(sorted(self._routes.templates)))
        allowed = sorted({*routes, "HEAD"} if "GET" in routes else routes)
        raise HttpError(405, "method not allowed", (("allow", ", ".join(allowed)),))


def plain_route(handler: Callable[..., Awaitable[Response]]) -> RouteHandler:
    """Returns a route handler for a function that takes the `net.http` request and the path parameters."""
    return lambda request, **parameters: handler(request.http, **parameters)


class ProtectedHandler(RestDispatcher):
    """Puts the pipeline in front of a plain `net.http` handler, with the routes of the service's permissions."""

    def __init__(self, protocol: ClientProtocol, handler: Handler) -> None:
        super().__init__(protocol)
        self._handler = handler
        for route in protocol.pipeline.permissions:
            is_http_route = " " in route  # For example `GET /plans`, as opposed to `Service/Method`.
            if is_http_route:
                self.add(route, route.replace(" ", ""), self._call_handler)

    async def _call_handler(self, request: HttpRequest, /, **_: str) -> Response:
        # Some handlers treat an encoded slash as a separator, so the client needs that route's permission too.
        path = self.path_of(request.http)
        method = request.http.method
        decoded = path.replace("%2F", "/").replace("%2f", "/")
        if decoded != path:
            routes, parameters = self.match(decoded)
            if routes:
                route = routes.get("GET" if method == "HEAD" else method)
                request.operation = self.unknown if route is None else route.operation
                await self.admit(request, parameters)
        return await self._handler(request.http)

    async def serve_unknown(self, request: HttpRequest, routes: Mapping[str, Route]) -> Response:
        return await self._call_handler(request)
