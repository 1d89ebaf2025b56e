"""The console's HTTP handler."""

import asyncio
import html
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from pathlib import Path
from urllib.parse import parse_qsl, unquote

import msgspec

from cluster.deployment.catalog import import_service_module, services_with_module
from cluster.pipeline import Pipeline
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.rest import Parameters, RestDispatcher, Route, RouteHandler
from net.http import Handler, HttpClient, HttpError, HttpLimits, Request, Response, json_response
from orrery.console.access_control import FRAME_HEADERS, HEADERS, AccessControl, cookie_header
from orrery.console.actions import ActionOutcome, ActionRunner
from orrery.console.calls import CALLS_PATH, PageCalls
from orrery.console.clusters import LocalCluster
from orrery.console.fault_rules import FaultRules
from orrery.console.login import PERMISSIONS
from orrery.console.logs import follow_log
from orrery.console.observer import ClusterObserver
from orrery.console.pages import page_titles, pages_by_service
from orrery.console.request_log import RequestStreams
from orrery.snapshots.store import list_snapshots
from orrery.snapshots.subcommand import Action, check_name, run_action
from plugin.errors import OperatorError
from plugin.service_api import ServiceApiClient
from plugin.views import View, ViewQuery
from runtime.decode_errors import DECODE_ERRORS
from runtime.real import SystemClock

LIMITS = HttpLimits(body_bytes_max=12 << 20, buffered_bytes_max=64 << 20, connections_max=128)
"""A call can carry 8 MiB in Base64."""
ACTION_BYTES_MAX = 64 * 1024
_PAGE = Path(__file__).with_name("page")
_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
_FILES = {f"/{file.name}": file for file in _PAGE.iterdir() if file.suffix in _TYPES}
_VIEWS = "/api/views/"
_LOGS = "/api/logs/"
_REQUESTS = "/api/requests"
_FAULT_RULES = "/api/fault-rules"
_SNAPSHOTS = "/api/snapshots"
_SERVICE_APIS = "/api/services/"
_SERVICE_FILES = "/pages/"


class _SnapshotChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The arguments of `orrery snapshot`."""

    action: Action
    name: str


class Console(RestDispatcher):
    """The console's HTTP API. It checks access itself, because its clients are browsers with keys and sessions."""

    def __init__(self, cluster: LocalCluster, access: AccessControl, http: HttpClient, calls: PageCalls) -> None:
        """Creates the console. `http` fetches the services' views."""
        super().__init__(Pipeline(SystemClock()).protocol("console"))
        self._cluster = cluster
        self._access = access
        self.observer = ClusterObserver(cluster)
        self._actions = ActionRunner(cluster.directory)
        self._fault_rules = FaultRules(cluster.directory)
        self._requests = RequestStreams(cluster.directory)
        self._http = http
        self._calls = calls
        self._add_routes()

    def _add_routes(self) -> None:
        routes: dict[str, Handler] = {
            "GET /{path...}": self._serve_file,
            "POST /api/actions": self._as_action(lambda request: self._actions.run(request.body)),
            f"POST {_FAULT_RULES}": self._as_action(lambda request: self._fault_rules.add(request.body)),
            f"DELETE {_FAULT_RULES}/{{id}}": self._as_action(self._remove_fault_rule),
            "GET /api/picture": self._for_readers(self._serve_snapshot),
            "GET /api/pictures": self._for_readers(self._serve_snapshots),
            f"GET {_FAULT_RULES}": self._for_readers(self._list_fault_rules),
            "GET /api/fault-kinds": self._for_readers(self._list_fault_kinds),
            f"GET {_REQUESTS}": self._for_readers(self._serve_requests),
            f"GET {_SNAPSHOTS}": self._for_readers(self._list_saved_snapshots),
            f"POST {_SNAPSHOTS}": self._change_saved_snapshot,
            "GET /api/permissions": self._for_readers(self._serve_permissions),
            "GET /api/service-names": self._for_readers(self._list_services),
            "GET /api/pages": self._for_readers(self._list_pages),
            f"POST {CALLS_PATH}{{call...}}": self._for_readers(self._run_call),
            f"GET {_LOGS}{{node...}}": self._for_readers(self._serve_log),
            f"GET {_VIEWS}{{view...}}": self._for_readers(self._serve_view),
            f"GET {_SERVICE_APIS}{{path...}}": self._for_readers(self._forward_page_request),
        }
        if (users := self._access.users) is not None:
            routes |= {"POST /api/login": users.log_in, "POST /api/logout": users.log_out}
        for route, handler in routes.items():
            _, _, path = route.partition(" ")
            self.add(route, path, handler)

    async def __call__(self, http: Request) -> Response:
        response = await super().__call__(http)
        headers = FRAME_HEADERS if http.path == "/frame.html" else HEADERS
        return msgspec.structs.replace(response, headers=(*response.headers, *headers))

    async def serve(self, request: HttpRequest) -> Response:
        http = request.http
        users = self._access.users
        party = self._access.relying_party
        self._access.require_same_origin(http)
        if users is not None:
            await users.wait_until_loaded(http)
        if party is not None and http.path in party.paths:
            if (http.method, http.path) == ("POST", party.logout_path):
                self._access.end_session(http)
            status, text, headers = await party.handle(http.method, http.path, http.query, cookie_header(http))
            self._access.begin_session(headers)
            extra_headers = [header for header in headers if header not in HEADERS]
            return Response(status, f"{text}\n".encode(), headers=extra_headers)
        response = await super().serve(request)
        body = response.body
        if isinstance(body, bytes):
            return response
        # A streamed response can outlive its authorization, so access is checked again for each chunk.
        has_session = self._access.find_session(http) is not None
        is_allowed = partial(self._is_still_allowed, http, has_session=has_session)
        return msgspec.structs.replace(response, body=_stream_while(is_allowed, body))

    def invoke(self, request: HttpRequest, handler: RouteHandler, parameters: Parameters) -> Awaitable[Response]:
        return handler(request.http)

    async def serve_unknown(self, request: HttpRequest, routes: Mapping[str, Route]) -> Response:
        self._access.require_read_access(request.http)
        raise HttpError(404, "not found")

    def render_error(self, request: HttpRequest, error: Exception) -> Response | None:
        if isinstance(error, OperatorError):
            error = HttpError(503, str(error))
        return super().render_error(request, error)

    def _for_readers(self, handler: Handler) -> Handler:
        def check_and_handle(request: Request) -> Awaitable[Response]:
            self._access.require_read_access(request)
            return handler(request)

        return check_and_handle

    def _is_still_allowed(self, request: Request, *, has_session: bool) -> bool:
        if has_session and self._access.find_session(request) is None:
            return False
        try:
            self._access.require_read_access(request)
            if request.path.startswith((_LOGS, _REQUESTS)):
                self._require_log_access(request)
        except HttpError:
            return False
        return True

    def _require_log_access(self, request: Request) -> None:
        self._access.require_operator_key(request)
        self._require_cluster_admin(request)  # Nodes of several services can share one log.

    def _require_cluster_admin(self, request: Request) -> None:
        if self._access.find_user(request) is not None:
            self._access.require_grant(request, "admin", *self._cluster.directory.require_state().services)

    async def _serve_file(self, request: Request) -> Response:
        file = _find_file(request.path)
        if file is not None and file.suffix in _TYPES:
            content = file.read_bytes()
            if file.suffix == ".html":
                content = content.replace(b"<body>", self._body_tag(request).encode())
            return Response(200, content, content_type=f"{_TYPES[file.suffix]}; charset=utf-8")
        optional_stylesheets = {f"{_SERVICE_FILES}{service}/style.css" for service in pages_by_service()}
        if request.path in optional_stylesheets:
            return Response(200, content_type="text/css")
        if request.path == "/readyz":
            return Response(200, b"ready\n")
        self._access.require_read_access(request)
        raise HttpError(404, "not found")

    def _as_action(self, run: Callable[[Request], Awaitable[ActionOutcome]]) -> Handler:
        """Returns a handler that requires the permission to inject faults."""

        async def check_and_run(request: Request) -> Response:
            self._access.require_operator_key(request, "write")
            self._require_cluster_admin(request)
            if len(request.body) > ACTION_BYTES_MAX:
                raise HttpError(413, f"an action can have at most {ACTION_BYTES_MAX} bytes")
            outcome = await run(request)
            self.observer.poll_now()
            return json_response(outcome)

        return check_and_run

    def _remove_fault_rule(self, request: Request) -> Awaitable[ActionOutcome]:
        return self._fault_rules.remove(request.path.removeprefix(f"{_FAULT_RULES}/"))

    async def _run_call(self, request: Request) -> Response:
        return await self._calls.serve(request, self._service_api_client)

    async def _serve_snapshot(self, _: Request) -> Response:
        return json_response(await self.observer.next_snapshot())

    async def _serve_snapshots(self, _: Request) -> Response:
        return Response(200, self._stream_snapshots(), content_type="text/event-stream")

    async def _list_fault_rules(self, request: Request) -> Response:
        self._require_log_access(request)
        return json_response(await self._fault_rules.read())

    async def _list_fault_kinds(self, request: Request) -> Response:
        self._require_log_access(request)
        return json_response(await self._fault_rules.operations())

    async def _serve_requests(self, request: Request) -> Response:
        self._require_log_access(request)
        batches = self._requests.follow(request.query)
        first = await anext(batches)
        return Response(200, _event_stream("requests", first, batches), content_type="text/event-stream")

    async def _list_saved_snapshots(self, request: Request) -> Response:
        self._require_log_access(request)
        return json_response(list_snapshots(self._cluster.directory))

    async def _change_saved_snapshot(self, request: Request) -> Response:
        user = self._access.require_editor(request)
        if user is not None and not user.holds_cluster_key:
            raise HttpError(403, "snapshots include the users: log in as root, with ORRERY_TOKEN as the password")
        try:
            change = msgspec.json.decode(request.body, type=_SnapshotChange)
        except DECODE_ERRORS as error:
            raise HttpError(400, str(error)) from error
        check_name(self._cluster.directory, change.action, change.name)
        response = await asyncio.to_thread(run_action, self._cluster.directory, change.action, change.name)
        self.observer.poll_now()
        return response

    async def _serve_permissions(self, request: Request) -> Response:
        return json_response({"can_change_data": self._access.is_editor(request)})

    async def _list_services(self, _: Request) -> Response:
        services = dict.fromkeys(node.service.name for node in self._cluster.known_nodes())
        return json_response(list(services))

    async def _list_pages(self, request: Request) -> Response:
        return json_response(page_titles(self._access, request))

    async def _serve_log(self, request: Request) -> Response:
        self._require_log_access(request)
        level = dict(parse_qsl(request.query)).get("level", "info")
        lines = follow_log(self._cluster.directory, unquote(request.path.removeprefix(_LOGS)), level)
        first = await anext(lines)
        return Response(200, _event_stream("lines", first, lines), content_type="text/event-stream")

    def _body_tag(self, request: Request) -> str:
        """Returns the page's body tag, whose attributes describe the console's mode and the user's session."""
        attributes = {} if self._access.has_operator_key else {"class": "shows"}
        if (party := self._access.relying_party) is not None:
            attributes |= {"data-login": party.login_path, "data-logout": party.logout_path}
            attributes["data-logout-redirect"] = party.options.logout_redirect_url
        if (session := self._access.find_session(request)) is not None:
            user = session.claims.get("name") or session.claims.get("email") or session.subject
            attributes |= {"data-user": str(user), "data-roles": " ".join(session.roles)}
        if (users := self._access.users) is not None:
            attributes["data-passwords"] = "true"
            if (principal := self._access.find_user(request)) is not None:
                roles = " ".join(permission for permission in PERMISSIONS if users.allows(principal, permission))
                attributes |= {"data-user": principal.name, "data-roles": roles}
            elif session is not None and self._access.is_reader(request):
                attributes["data-reader"] = "true"
        formatted = "".join(f' {name}="{html.escape(value)}"' for name, value in attributes.items())
        return f"<body{formatted}>"

    async def _forward_page_request(self, request: Request) -> Response:
        service, _, path = request.path.removeprefix(_SERVICE_APIS).partition("/")
        pages = pages_by_service().get(service)
        self._access.require_grant(request, "read", service, kind=pages.kind if pages else "")
        if pages is None or pages.api_paths is None or not pages.api_paths.fullmatch(f"/{path}"):
            raise HttpError(404, "not found")
        api = self._service_api_client(service, self._calls.operator_http)
        api.port = pages.port
        query = request.query.partition("#")[0] + pages.added_query  # The client would drop a fragment.
        return await api.relay(f"/{path}?{query}")

    def _service_api_client(self, service: str, http: HttpClient) -> ServiceApiClient:
        """Returns an API client that prefers the nodes with the fewest faults; an isolated node has stale data."""
        api = self._cluster.service_api(service, http)
        api.rank = self.observer.fault_count
        return api

    async def _serve_view(self, request: Request) -> Response:
        """Lists a service's data tables for the path `SERVICE`, or one table's rows for `SERVICE/NUMBER`."""
        service, _, number = request.path.removeprefix(_VIEWS).partition("/")
        has_views = service in services_with_module("operations.views")
        views: Sequence[View] = import_service_module(service, "operations.views").VIEWS if has_views else ()
        api = self._service_api_client(service, self._http)
        if not self._access.has_operator_key:
            views = [view for view in views if not view.needs_key]
        if not number:
            fields = ("title", "heads", "none", "has_details", "filter_label")
            return json_response([{name: getattr(view, name) for name in fields} for view in views])
        valid_numbers = [str(index) for index in range(len(views))]
        if number not in valid_numbers:
            raise HttpError(404, f"{service} has no list {number}")
        view = views[int(number)]
        if view.needs_key:
            self._access.require_operator_key(request)
        self._access.require_grant(request, "read", service)
        if view.needs_key or view.reads_admin_port:
            self._access.require_grant(request, "admin", service)
        try:
            query = msgspec.convert(dict(parse_qsl(request.query)), ViewQuery)
            return json_response(await view.read(api, query))
        except ValueError as error:
            raise HttpError(400, str(error)) from error

    async def _stream_snapshots(self) -> AsyncIterator[bytes]:
        """Yields server-sent events of one JSON line each: the history of plots and events, then a stream
        of snapshots.
        """
        moments, changes = self.observer.load_history()
        yield _encode_event("moments", moments)
        yield _encode_event("changes", changes)
        while True:
            try:
                yield _encode_event("picture", await self.observer.next_snapshot())
            except OperatorError:
                return  # The cluster was wiped.


def _find_file(path: str) -> Path | None:
    if not path.startswith(_SERVICE_FILES):
        return _FILES.get("/index.html" if path == "/" else path)
    service, _, name = path.removeprefix(_SERVICE_FILES).partition("/")
    pages = pages_by_service().get(service)
    return None if pages is None else pages.find_file(name)


async def _event_stream(name: str, first: object, rest: AsyncGenerator[object, None]) -> AsyncIterator[bytes]:
    async with aclosing(rest):
        yield _encode_event(name, first)
        async for value in rest:
            yield _encode_event(name, value)


async def _stream_while(
    is_allowed: Callable[[], bool], chunks: AsyncIterator[bytes | memoryview]
) -> AsyncIterator[bytes | memoryview]:
    """Yields the chunks of a response until its authorization expires or is revoked.

    It then aborts the connection, because a normal end would make a partial download look complete.
    """
    try:
        async for chunk in chunks:
            if not is_allowed():
                raise ConnectionAbortedError("the authorization has ended")
            yield chunk
    finally:
        if isinstance(chunks, AsyncGenerator):
            await chunks.aclose()


def _encode_event(name: str, value: object) -> bytes:
    return b"event: %s\ndata: %s\n\n" % (name.encode(), msgspec.json.encode(value))
