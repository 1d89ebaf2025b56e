"""Authorizes and runs the calls of the services' pages (`plugin.page_calls`)."""

import asyncio
import ssl
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, nullcontext

import msgspec

from cluster.deployment.catalog import import_service_module, services_with_module
from net.bearer import as_internal, with_token
from net.http import ClientLimits, HttpClient, HttpError, Request, Response, json_response
from orrery.console.access_control import AccessControl
from plugin.page_calls import Call, CallContext, Download
from plugin.service_api import ServiceApiClient
from runtime.real import EventLoopNet

CALLS_PATH = "/api/calls/"
CLIENT_LIMITS = ClientLimits(connect_s_max=1.0, reply_s_max=35.0)
"""The timeouts for the requests of pages, which include long polls and slow queries."""
CONCURRENT_READS_MAX = 4
"""The reading calls of one name that run at a time. Each call limits its own memory, and this limits the sum.

One limit for all names would let a slow service block the other pages. Changes are not limited, because one that
waits could run after its user has cancelled it.
"""
WAIT_S_MAX = 30.0
_MODULE = "operations.calls"


def _find_call(service: str, name: str) -> Call:
    calls: dict[str, Call] = {}
    if service in services_with_module(_MODULE):
        calls = import_service_module(service, _MODULE).CALLS
    if name not in calls:
        raise HttpError(404, "not found")
    return calls[name]


class PageCalls:
    """Runs each call with the credentials of the logged-in user, or else with the operator's `token`."""

    def __init__(self, access: AccessControl, token: str, tls: ssl.SSLContext | None) -> None:
        self._access = access
        self._token = token
        self._tls = tls
        self.operator_http = self._create_client(token)
        self._readers = defaultdict[str, asyncio.Semaphore](lambda: asyncio.Semaphore(CONCURRENT_READS_MAX))

    @asynccontextmanager
    async def _limit_reads(self, path: str) -> AsyncIterator[None]:
        readers = self._readers[path]
        try:
            async with asyncio.timeout(WAIT_S_MAX):
                await readers.acquire()
        except TimeoutError:
            raise HttpError(503, "the console is busy with other requests for this data; try again") from None
        try:
            yield
        finally:
            readers.release()

    def _create_client(self, token: str) -> HttpClient:
        return HttpClient(with_token(as_internal(EventLoopNet()), token), CLIENT_LIMITS, tls=self._tls)

    async def serve(self, request: Request, create_api: Callable[[str, HttpClient], ServiceApiClient]) -> Response:
        """Handles `POST /api/calls/SERVICE/NAME` for a client that has read access. Raises HttpError."""
        service, _, name = request.path.removeprefix(CALLS_PATH).partition("/")
        call = _find_call(service, name)
        access = self._access
        user = access.require_editor(request) if call.changes_data else access.find_user(request)
        if call.needs_key and not access.has_operator_key:
            raise HttpError(403, f"this data needs the secret key of {service}, which `orrery console` does not have")
        if call.needs_key and user is None:
            access.require_operator_key(request)
        # A single sign-on session has no grants, so its call has root's.
        is_reader = user is None and access.is_reader(request)
        if is_reader and not call.for_readers:
            raise HttpError(403, "this page requires a login with a user name and password, or the admin role")
        try:
            parameters = msgspec.json.decode(request.body, type=call.parameters)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise HttpError(400, f"invalid parameters: {error}") from None
        async with AsyncExitStack() as stack:
            if user is None:
                api = create_api(service, self.operator_http)
                is_operator = access.is_operator(request)
                context = CallContext(api, self._token, may_read_protected_data=is_operator, is_reader=is_reader)
            else:
                assert access.users is not None
                token, aws_credentials = access.users.delegate(user)
                http = self._create_client(token)
                stack.callback(http.close)
                api = create_api(service, http)
                context = CallContext(api, token, user.name, aws_credentials, may_read_protected_data=True)
            concurrency_limit = nullcontext() if call.changes_data else self._limit_reads(request.path)
            try:
                async with concurrency_limit:
                    result = await call.run(context, parameters)
            except OSError as error:
                raise HttpError(503, f"{service} did not respond: {str(error) or type(error).__name__}") from error
            if not isinstance(result, Download):
                return json_response(result)
            headers = [("content-disposition", "attachment")]
            body = _stream(result, stack.pop_all())  # The stream closes the user's client when the download ends.
            return Response(200, body, "application/octet-stream", headers, result.size)


async def _stream(download: Download, clients: AsyncExitStack) -> AsyncIterator[bytes]:
    async with clients, aclosing(download.chunks) as chunks:
        async for chunk in chunks:
            yield chunk
