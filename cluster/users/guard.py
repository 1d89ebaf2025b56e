"""The authorization check of gRPC and HTTP ports. It denies by default.

A method without a declared permission is available only with the cluster key. The gRPC check wraps the entries of a
server's method table, so it also covers JSON transcoding and other in-process calls.
"""

import asyncio
from base64 import b64decode
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import aclosing
from typing import Any, cast

import grpc

from cluster.service.permissions import AUTHENTICATED, PUBLIC, Permission, Resource
from cluster.users.access import AccessControl, LoginFailed, Principal
from cluster.users.audit import DENIED
from cluster.users.logins import LoginThrottled, PasswordLogins
from cluster.users.passwords import CREDENTIAL_BYTES_MAX
from cluster.users.records import ALL
from cluster.users.tokens import SIGNED_PREFIX
from net.http import Handler, HttpError, PathTemplates, Request, Response
from net.rpc.grpc.server.context import CallContext, NetworkCall
from net.rpc.grpc.server.method import Behavior, Method
from net.rpc.in_process.context import InProcessContext

STANDARD_PERMISSIONS = {
    "Health/Check": PUBLIC,
    "Health/Watch": PUBLIC,
    "Health/List": AUTHENTICATED,
    "ServerReflection/ServerReflectionInfo": AUTHENTICATED,
}
EXPIRY_CHECK_S_MAX = 60.0
"""Maximum seconds between checks of a stream's token expiry, because the wall clock can jump."""
_CHALLENGE = (("www-authenticate", 'Basic realm="orrery", charset="UTF-8"'),)
_UNAUTHENTICATED, _DENIED = grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED


class Guard:
    """Checks the requests of one service against its declared permissions."""

    def __init__(self, access: AccessControl, logins: PasswordLogins, permissions: Mapping[str, Permission]) -> None:
        self._access = access
        self._logins = logins
        self._permissions = {**STANDARD_PERMISSIONS, **permissions}
        self.missing_error = _UNAUTHENTICATED, "credentials are required"
        """The status for a client without credentials. A protocol may replace this and the next two."""
        self.invalid_error = _UNAUTHENTICATED, "authentication failed"
        self.denied_error = _DENIED, "permission denied"

    def permission_of(self, path: str) -> Permission | None:
        """Returns the permission declared for the gRPC method `/package.Service/Method`, or None."""
        return self._permissions.get(path.rpartition(".")[2])

    async def authenticate(self, authorization: str, peer: str) -> Principal:
        """Returns the client for the value of an Authorization header, which may be empty. Raises LoginFailed."""
        if (principal := self._authenticate_now(authorization, peer)) is not None:
            return principal
        if (basic := parse_basic(authorization)) is None:
            raise self._access.failure("", peer, "token")
        return await self._logins.login(*basic, peer)

    async def authenticate_request(self, request: Request) -> Principal:
        """Returns the client of an HTTP request by its Authorization header or certificate. Raises LoginFailed."""
        authorization = request.headers.get("authorization", "")
        owner = None if authorization or not request.client_name else self._access.find_certificate(request.client_name)
        return owner or await self.authenticate(authorization, request.peer)

    def _authenticate_now(self, authorization: str, peer: str) -> Principal | None:
        """Returns the client if its credentials are valid and need no password hashing, or None."""
        access = self._access
        if not authorization:
            return access.anonymous
        scheme, _, rest = authorization.partition(" ")
        if not access.is_required:
            # Even an open service reserves some operations for the cluster key.
            principal = access.find_token(rest or scheme)
            return principal if principal is not None and principal.holds_cluster_key else access.anonymous
        if not rest or scheme.lower() == "bearer":
            return access.find_token(rest or scheme)
        basic = parse_basic(authorization)
        return None if basic is None else self._logins.find_cached(*basic, peer)

    def _permits(self, principal: Principal, permission: Permission | None, request: object) -> bool:
        if permission is None:
            return not self._access.is_required or (principal.holds_cluster_key and principal.policy is not None)
        policy = principal.policy
        if policy is None:
            return False
        if not permission.actions:
            return principal is not self._access.anonymous or not self._access.is_required
        if permission.is_partial:
            return not policy.granted_actions.isdisjoint((ALL, *permission.actions))
        resource = permission.resource(request) if permission.resource is not None else None
        for action in permission.actions:  # noqa: SIM110 - faster than a generator
            if not policy.allows(action, resource, permission.kind):
                return False
        return True

    def _denial(self, principal: Principal, peer: str, operation: str) -> tuple[grpc.StatusCode, str]:
        self._access.audit.record(DENIED, principal.name, peer, operation)
        if principal is self._access.anonymous:
            return self.missing_error
        return self.invalid_error if principal.policy is None else self.denied_error

    def protect_method(self, method: Method) -> Behavior:
        """Returns the behavior of a gRPC method with the check in front. The servicer finds `context.principal`."""
        permission, inner = self.permission_of(method.path), method.behavior
        if permission is PUBLIC:
            return inner
        assert not (method.streams_requests and permission and permission.resource), "a stream has no single resource"
        is_long_lived = method.streams_requests or method.streams_responses or (permission and permission.is_blocking)
        access, resource_of = self._access, cast(Callable[[object], Resource], permission and permission.resource)

        def start(principal: Principal, request: object, context: CallContext) -> Any:
            context.principal = principal
            if is_long_lived:
                self._end_when_revoked(principal, permission, request, context)
            return inner(request, context)

        async def login_and_start(authorization: str, request: object, context: CallContext) -> object:
            try:
                principal = self._certificate_owner(authorization, context) or await self.authenticate(
                    authorization, context.peer()
                )
            except LoginThrottled as error:
                await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, str(error))
            except LoginFailed:
                await context.abort(*self.invalid_error)
            if not self._permits(principal, permission, request):
                await context.abort(*self._denial(principal, context.peer(), method.path))
            result = start(principal, request, context)
            if hasattr(result, "__await__"):
                return await result
            if not method.streams_responses:
                return result
            await _write_responses(result, context)
            return None

        def check_and_start(request: object, context: Any) -> object:
            authorization = _authorization_of(context)
            principal = self._certificate_owner(authorization, context) or self._authenticate_now(
                authorization, context.peer()
            )
            if principal is None or not self._permits(principal, permission, request):
                return login_and_start(authorization, request, context)
            if not is_long_lived and (head := context.head) is not None:
                head.admission = access.epoch, principal, _resource_check(principal, permission)
            return start(principal, request, context)

        def start_unary(request: object, context: Any) -> object:
            """Reuses the decision for the same headers on the same connection, until the users change."""
            head = context.head
            if head is not None and head.admission is not None:
                epoch, principal, check = head.admission
                if (
                    epoch == access.epoch
                    and (not principal.expires_s or principal.expires_s > access.clock.wall_s())
                    and (check is None or check(resource_of(request)))
                ):
                    context.principal = principal
                    return inner(request, context)
            return check_and_start(request, context)

        return check_and_start if is_long_lived else start_unary

    def _certificate_owner(self, authorization: str, context: CallContext) -> Principal | None:
        for name in () if authorization else context.auth_context().get("x509_common_name", ()):
            return self._access.find_certificate(name.decode())
        return None

    def _end_when_revoked(
        self, principal: Principal, permission: Permission | None, request: object, context: CallContext
    ) -> None:
        task = asyncio.current_task()

        def check_again() -> None:
            if self._permits(principal, permission, request):
                return
            status = self._denial(principal, context.peer(), context.method.path)
            if isinstance(context, NetworkCall):
                context.terminate(*status)
            elif isinstance(context, InProcessContext) and task is not None:
                context.terminate(*status, task)

        unsubscribe = self._access.subscribe(check_again)
        context.add_done_callback(lambda _: unsubscribe())
        # etcd's clients do not reopen a watch whose login token has expired, so the expiry alone must not end it.
        if principal.expires_s and not _authorization_of(context).startswith(SIGNED_PREFIX):
            self._call_at_expiry(principal, context, check_again)

    def _call_at_expiry(self, principal: Principal, context: CallContext, callback: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()
        timer: asyncio.Handle

        def check_time() -> None:
            nonlocal timer
            remaining_s = principal.expires_s - self._access.clock.wall_s()
            if remaining_s > 0:
                timer = loop.call_later(min(remaining_s + 0.001, EXPIRY_CHECK_S_MAX), check_time)
            else:
                callback()

        timer = loop.call_soon(check_time)
        context.add_done_callback(lambda _: timer.cancel())

    def protect_http(self, handler: Handler, permissions: Mapping[str, Permission] | None = None) -> Handler:
        """Returns `handler` with the check in front. `permissions` replaces those of the service."""
        routes: PathTemplates[Permission] = PathTemplates()
        for route, permission in (self._permissions if permissions is None else permissions).items():
            method, is_http, template = route.partition(" ")
            if is_http:
                routes.add(method, template, permission)

        async def check(request: Request, methods: Mapping[str, Permission], parameters: Mapping[str, str]) -> None:
            permission = methods.get("GET" if request.method == "HEAD" else request.method)
            if permission is PUBLIC:
                return
            try:
                principal = await self.authenticate_request(request)
            except LoginThrottled as error:
                raise HttpError(429, str(error), (("retry-after", "2"),)) from None
            except LoginFailed:
                raise HttpError(401, self.invalid_error[1], _CHALLENGE) from None
            if not self._permits(principal, permission, parameters):
                code, message = self._denial(principal, request.peer, f"{request.method} {request.path}")
                raise HttpError(403, message) if code is _DENIED else HttpError(401, message, _CHALLENGE)

        async def protected(request: Request) -> Response:
            path = request.target.partition("?")[0]
            await check(request, *(routes.match(path) or ({}, {})))
            # Some handlers treat an encoded slash as a separator, so the client needs that route's permission too.
            if "%" in path and (found := routes.match(path.replace("%2F", "/").replace("%2f", "/"))):
                await check(request, *found)
            return await handler(request)

        return protected


def _resource_check(principal: Principal, permission: Permission | None) -> Callable[[Resource], bool] | None:
    """Returns the check for an admitted client's further requests, or None if their content does not matter."""
    if permission is None or permission.resource is None or permission.is_partial:
        return None
    policy = principal.policy
    return policy.compile_check(permission.actions, permission.kind) if policy is not None else lambda _: False


def _authorization_of(context: CallContext) -> str:
    for key, value in context.invocation_metadata() or ():
        if key in ("authorization", "token"):  # etcd's clients send `token`.
            return cast(str, value)
    return ""


async def _write_responses(responses: Any, context: CallContext) -> None:
    if not isinstance(responses, AsyncIterator):
        for response in responses:
            await context.write(response)
        return
    async with aclosing(cast(Any, responses)):
        async for response in responses:
            await context.write(response)


def parse_basic(authorization: str) -> tuple[str, bytes] | None:
    """Returns the name and password of Basic credentials, or None if the header is anything else."""
    if authorization[:6].lower() != "basic " or len(authorization) > CREDENTIAL_BYTES_MAX:
        return None
    try:
        name, _, password = b64decode(authorization[6:].strip(), validate=True).partition(b":")
        return name.decode(), password
    except ValueError:
        return None
