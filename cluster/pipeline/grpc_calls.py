"""Describes gRPC calls to the pipeline, including those that arrive as JSON.

The interceptor wraps the entries of a server's method table. While the pipeline is inactive, a server without users
runs no wrapper, and a server with users caches its decision for repeated unary calls. `GrpcSeries` counts all calls.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import unquote

import grpc

from cluster.pipeline.caller import AccessDenied, DenialReason
from cluster.pipeline.chain import Pipeline
from cluster.pipeline.operation import HEALTH, UNKNOWN, Operation, OperationCounts
from cluster.pipeline.outcomes import CANCELLED, DENIED, FAILED, OK, RECEIVED, REJECTED, Outcome
from cluster.pipeline.permissions import AUTHENTICATED, PUBLIC, Permission, Resource
from cluster.pipeline.request import ClientRequest
from cluster.users.tokens import SIGNED_PREFIX
from net.bearer import INTERNAL_CLIENT
from net.rpc.grpc.server.context import CallContext, NetworkCall
from net.rpc.grpc.server.method import Behavior, Method, MethodTable
from net.rpc.grpc.server.metrics import CallMetrics
from net.rpc.grpc_series import BUCKETS_S, GrpcSeries
from net.rpc.in_process.context import InProcessContext
from net.tracing import current_span
from runtime import Clock

if TYPE_CHECKING:
    from cluster.users.access import Principal

STANDARD_PERMISSIONS = {
    "Health/Check": PUBLIC,
    "Health/Watch": PUBLIC,
    "Health/List": AUTHENTICATED,
    "ServerReflection/ServerReflectionInfo": AUTHENTICATED,
}
EXPIRY_CHECK_S_MAX = 60.0
"""Maximum seconds between checks of a stream's token expiry, because the wall clock can jump."""
_Code = grpc.StatusCode
_OUTCOMES: dict[grpc.StatusCode, Outcome] = {
    _Code.OK: OK,
    _Code.CANCELLED: CANCELLED,
    _Code.UNAUTHENTICATED: DENIED,
    _Code.PERMISSION_DENIED: DENIED,
    _Code.UNKNOWN: FAILED,
    _Code.DEADLINE_EXCEEDED: FAILED,
    _Code.RESOURCE_EXHAUSTED: FAILED,
    _Code.INTERNAL: FAILED,
    _Code.UNAVAILABLE: FAILED,
    _Code.DATA_LOSS: FAILED,
}
_DENIAL_CODES = {DenialReason.THROTTLED: _Code.RESOURCE_EXHAUSTED, DenialReason.MISSING_GRANT: _Code.PERMISSION_DENIED}


def name_grpc_method(path: str) -> tuple[str, str]:
    """Returns the default protocol and operation names of the method `/package.Service/Method`."""
    return HEALTH if path.startswith("/grpc.health.") else "grpc", path.rpartition(".")[2]


class GrpcRequest(ClientRequest):
    """A gRPC call in the pipeline."""

    def __init__(self, operation: Operation, context: CallContext) -> None:
        super().__init__(operation, unquote(context.peer().removeprefix("ipv4:").removeprefix("ipv6:")))
        self._metadata = context.invocation_metadata() or ()
        if context.principal is not None:
            self.identify(context.principal)

    @property
    def claims_internal(self) -> bool:
        return any(key.endswith("user-agent") and INTERNAL_CLIENT in cast(str, value) for key, value in self._metadata)


class GrpcInterceptor:
    """Connects the gRPC servers of one process to its pipeline."""

    def __init__(
        self, pipeline: Pipeline, clock: Clock, name_method: Callable[[str], tuple[str, str]] = name_grpc_method
    ) -> None:
        self._pipeline = pipeline
        self._name_method = name_method
        self._permissions = {**STANDARD_PERMISSIONS, **pipeline.permissions}
        self._operations: dict[str, Operation] = {}
        self._servers: list[MethodTable] = []
        self.series = GrpcSeries(on_new_method=self.operation_of)
        self.metrics = CallMetrics(self.series, clock)
        self.denial_statuses: dict[DenialReason, tuple[grpc.StatusCode, str]] = {}
        """The status codes and messages of a protocol that does not use the defaults."""
        pipeline.activity_observers.append(self._on_activity_change)
        self._on_activity_change()

    def attach(self, server: MethodTable) -> None:
        """Intercepts the calls of a server, which must report them to `metrics`."""
        self._servers.append(server)
        server.set_interceptor(self._intercept)

    def _on_activity_change(self) -> None:
        self.metrics.on_start = self._begin if self._pipeline.is_active else None
        for server in self._servers:
            server.set_interceptor(self._intercept)

    def permission_of(self, path: str) -> Permission | None:
        """Returns the permission declared for the method `/package.Service/Method`, or None."""
        return self._permissions.get(path.rpartition(".")[2])

    def operation_of(self, path: str) -> Operation:
        """Returns the operation of a method that a server has. The empty path stands for all others."""
        if (operation := self._operations.get(path)) is None:
            protocol_name, name = self._name_method(path) if path else ("grpc", UNKNOWN)
            protocol = self._pipeline.protocol(protocol_name)
            protocol.own_counts = self._counts_of(protocol_name)
            operation = self._operations[path] = protocol.operation(
                name,
                self.permission_of(path),
                is_write=None if path else False,
                span_name=path.removeprefix("/"),
                has_own_counts=bool(path),
            )
        return operation

    def _counts_of(self, protocol: str) -> Callable[[], Iterator[OperationCounts]]:
        def counts() -> Iterator[OperationCounts]:
            for path, operation in self._operations.items():
                if operation.protocol.name == protocol and (series := self.series.get(path)) is not None:
                    failures = [(_OUTCOMES.get(code, REJECTED), code.name, n) for code, n in series.failed.items()]
                    waits = series.labels[0] != "unary" or (operation.permission and operation.permission.is_blocking)
                    results = [(OK, "", series.succeeded), *failures]
                    buckets = () if waits else series.buckets
                    yield OperationCounts(operation.name, results, BUCKETS_S, buckets, series.seconds)

        return counts

    # ---- while the pipeline is active

    def _begin(self, context: CallContext) -> None:
        context.client_request = GrpcRequest(self.operation_of(context.method.path), context)
        context.add_done_callback(_finish)

    def _report_received(self, context: CallContext, message: object) -> None:
        """Reports the start of a stream, or a message on it that names resources, such as a new watch."""
        request = GrpcRequest(self.operation_of(context.method.path), context)
        if message is not None:
            request.describe(message)
        if request.resources or not (message is not None and context.method.streams_requests):
            request.finish(RECEIVED)

    # ---- admission

    def _intercept(self, method: Method) -> None:
        operation, is_active = self.operation_of(method.path), self._pipeline.is_active
        permission = operation.permission
        names_resources = permission is not None and permission.resource is not None
        if method.streams_requests and permission is not None and permission.actions and not permission.is_partial:
            assert not names_resources, "a stream has no single resource"
        method.on_message = self._report_received if is_active and names_resources else None
        needs_login = self._pipeline.authenticator is not None and not operation.is_public
        if not (needs_login or is_active):
            method.behavior = method.servicer
        elif is_active or _is_long_lived(method, permission):
            method.behavior = self._admit_and_start
        else:
            method.behavior = self._with_cached_admission(method, permission)

    def _with_cached_admission(self, method: Method, permission: Permission | None) -> Behavior:
        """Returns a behavior that reuses the decision for equal headers on a connection, until the users change."""
        assert self._pipeline.authenticator is not None
        access, servicer, admit_and_start = self._pipeline.authenticator.access, method.servicer, self._admit_and_start
        resource_of = cast(Callable[[object], Resource], permission and permission.resource)

        def start(message: object, context: Any) -> object:
            head = context.head
            if head is not None and head.admission is not None:
                epoch, principal, check = head.admission
                if (
                    epoch == access.epoch
                    and (not principal.expires_s or principal.expires_s > access.clock.wall_s())
                    and (check is None or check(resource_of(message)))
                ):
                    context.principal = principal
                    return servicer(message, context)
            return admit_and_start(message, context)

        return start

    def _admit_and_start(self, message: object, context: Any) -> object:
        request = context.client_request or GrpcRequest(self.operation_of(context.method.path), context)
        request.span = current_span()
        authenticator = self._pipeline.authenticator
        if authenticator is not None and not request.operation.is_public:
            principal = authenticator.find(*_credentials_of(context), request.connection)
            if principal is None:
                return self._log_in_and_start(request, message, context)
            request.identify(principal)
        try:
            self._admit(request, message, context)
        except AccessDenied as error:
            return context.abort(*self._status_of(error))
        return context.method.servicer(message, context)

    async def _log_in_and_start(self, request: ClientRequest, message: object, context: CallContext) -> object:
        assert self._pipeline.authenticator is not None
        try:
            if not context.method.streams_requests:
                request.describe(message)
            await self._pipeline.authenticator.identify(request, *_credentials_of(context))
            self._admit(request, message, context)
        except AccessDenied as error:
            await context.abort(*self._status_of(error))
        result: Any = context.method.servicer(message, context)
        if hasattr(result, "__await__"):
            return await result
        if not context.method.streams_responses:
            return result
        await _write_responses(result, context)
        return None

    def _admit(self, request: ClientRequest, message: object, context: CallContext) -> None:
        method, permission, principal = context.method, request.operation.permission, request.principal
        subject = None if method.streams_requests else message
        request.admit(subject)
        context.principal = principal
        if not _is_long_lived(method, permission):
            if principal is not None and context.head is not None:
                context.head.admission = principal.access.epoch, principal, _resource_check(principal, permission)
            return
        if principal is not None:
            self._end_when_revoked(request, subject, context)
        if self._pipeline.is_active:
            self._report_received(context, subject)

    def _status_of(self, error: AccessDenied) -> tuple[grpc.StatusCode, str]:
        default = _DENIAL_CODES.get(error.reason, _Code.UNAUTHENTICATED), str(error)
        return self.denial_statuses.get(error.reason, default)

    def _end_when_revoked(self, request: ClientRequest, subject: object, context: CallContext) -> None:
        from cluster.pipeline.authorization import Authorization  # Imported lazily: most clusters have no users.

        task, principal = asyncio.current_task(), request.principal
        assert principal is not None

        def check_again() -> None:
            try:
                Authorization().on_admission(request, subject)
            except AccessDenied as error:
                if isinstance(context, NetworkCall):
                    context.terminate(*self._status_of(error))
                elif isinstance(context, InProcessContext) and task is not None:
                    context.terminate(*self._status_of(error), task)

        unsubscribe = principal.access.subscribe(check_again)
        context.add_done_callback(lambda _: unsubscribe())
        # etcd's clients do not reopen a watch whose login token has expired, so the expiry alone must not end it.
        if principal.expires_s and not _credentials_of(context)[0].startswith(SIGNED_PREFIX):
            _call_at_expiry(principal, context, check_again)


def _is_long_lived(method: Method, permission: Permission | None) -> bool:
    return method.streams_requests or method.streams_responses or (permission is not None and permission.is_blocking)


def _finish(context: CallContext) -> None:
    request: ClientRequest = context.client_request
    code = _Code.CANCELLED if context.cancelled() else cast("_Code | None", context.code()) or _Code.OK
    if code is not _Code.OK:
        request.set_error(code.name, context.details() or "")
    request.finish(_OUTCOMES.get(code, REJECTED))


def _call_at_expiry(principal: "Principal", context: CallContext, callback: Callable[[], None]) -> None:
    loop = asyncio.get_running_loop()
    timer: asyncio.Handle

    def check_time() -> None:
        nonlocal timer
        remaining_s = principal.expires_s - principal.access.clock.wall_s()
        if remaining_s > 0:
            timer = loop.call_later(min(remaining_s + 0.001, EXPIRY_CHECK_S_MAX), check_time)
        else:
            callback()

    timer = loop.call_soon(check_time)
    context.add_done_callback(lambda _: timer.cancel())


def _resource_check(principal: "Principal", permission: Permission | None) -> Callable[[Resource], bool] | None:
    """Returns the check for an admitted client's further requests, or None if their content does not matter."""
    if permission is None or permission.resource is None or permission.is_partial or not permission.actions:
        return None
    policy = principal.policy
    return policy.compile_check(permission.actions, permission.kind) if policy is not None else lambda _: False


def _credentials_of(context: CallContext) -> tuple[str, str]:
    """Returns a call's Authorization value and the common name of its certificate. Either may be empty."""
    for key, value in context.invocation_metadata() or ():
        if key in ("authorization", "token"):  # etcd's clients send `token`.
            if value:
                return cast(str, value), ""
            break
    for name in context.auth_context().get("x509_common_name", ()):
        return "", name.decode()
    return "", ""


async def _write_responses(responses: Any, context: CallContext) -> None:
    if not isinstance(responses, AsyncIterator):
        for response in responses:
            await context.write(response)
        return
    async with aclosing(cast(Any, responses)):
        async for response in responses:
            await context.write(response)
