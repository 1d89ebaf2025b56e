"""Authenticates and admits gRPC calls, and ends long-lived ones when their permission is revoked.

While the pipeline is inactive, a server without users runs no wrapper, and a server with users caches its decision for
repeated unary calls.
"""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

import grpc

from cluster.pipeline.caller import AccessDenied, DenialReason
from cluster.pipeline.core import FaultChooser, Operation, Pipeline
from cluster.pipeline.grpc_faults import GrpcFaultSupport, execute_with_fault
from cluster.pipeline.grpc_request import GrpcRequest, describe_opening, is_long_lived, write_responses
from cluster.pipeline.outcomes import RECEIVED
from cluster.pipeline.permissions import Permission, Resource
from cluster.users.audit import CURRENT_DENIAL_HANDLER
from cluster.users.tokens import SIGNED_PREFIX
from net.rpc.grpc.server.context import CallContext, NetworkCall
from net.rpc.grpc.server.method import Behavior, Method
from net.rpc.in_process.context import InProcessContext
from net.tracing import current_span

if TYPE_CHECKING:
    from cluster.users.access import Principal

EXPIRY_CHECK_S_MAX = 60.0
"""Maximum seconds between checks of a stream's token expiry, because the wall clock can jump."""
_Code = grpc.StatusCode
_DENIAL_CODES = {DenialReason.THROTTLED: _Code.RESOURCE_EXHAUSTED, DenialReason.MISSING_GRANT: _Code.PERMISSION_DENIED}


class GrpcAdmission:
    """The wrappers that run before the servicers of one process."""

    def __init__(self, pipeline: Pipeline, operation_of: Callable[[str], Operation]) -> None:
        self._pipeline = pipeline
        self._operation_of = operation_of
        self.denial_statuses: dict[DenialReason, tuple[grpc.StatusCode, str]] = {}
        """The status codes and messages of a protocol that does not use the defaults."""

    def behavior_of(self, method: Method) -> Behavior:
        """Returns the function that a method's calls run until `Pipeline.is_active` changes."""
        operation = self._operation_of(method.path)
        is_active = self._pipeline.is_active
        permission = operation.permission
        if self._pipeline.authenticator is None or operation.is_public:
            return self._admit_and_start if is_active else method.servicer
        if method.streams_requests and permission is not None and permission.actions and not permission.is_partial:
            assert permission.resource is None, "a stream has no single resource"
        if is_active or is_long_lived(method, permission):
            return self._admit_and_start
        return self._with_cached_admission(method, permission)

    def _with_cached_admission(self, method: Method, permission: Permission | None) -> Behavior:
        """Returns a behavior that reuses the decision for equal headers on a connection, until the users change."""
        assert self._pipeline.authenticator is not None
        access = self._pipeline.authenticator.access
        servicer = method.servicer
        admit_and_start = self._admit_and_start
        resource_of = cast(Callable[[object], Resource], permission and permission.resource)

        def start(message: object, context: Any) -> object:
            head = context.head
            # A call that began while the pipeline was active has a request, which must be identified and admitted.
            if head is not None and head.admission is not None and context.client_request is None:
                epoch, principal, check = head.admission
                is_current = epoch == access.epoch
                if is_current and principal.expires_s:
                    is_current = access.clock.wall_s() < principal.expires_s
                if is_current and (check is None or check(resource_of(message))):
                    context.principal = principal
                    return servicer(message, context)
            return admit_and_start(message, context)

        return start

    def _admit_and_start(self, message: object, context: Any) -> object:
        request = context.client_request or GrpcRequest(self._operation_of(context.method.path), context)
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
        return self._start(request, message, context)

    async def _log_in_and_start(self, request: GrpcRequest, message: object, context: CallContext) -> object:
        assert self._pipeline.authenticator is not None
        try:
            if not context.method.streams_requests:
                request.describe(message)
            await self._pipeline.authenticator.identify(request, *_credentials_of(context))
            self._admit(request, message, context)
        except AccessDenied as error:
            await context.abort(*self._status_of(error))
        result: Any = self._start(request, message, context)
        if context.method.streams_responses:
            await write_responses(result, context)
            return None
        if hasattr(result, "__await__"):
            return await result
        return result

    def _start(self, request: GrpcRequest, message: object, context: CallContext) -> object:
        method = context.method
        operation = request.operation
        if self._pipeline.is_active:
            injector = self._pipeline.fault_injector
            support = operation.protocol.fault_support
            if injector is not None and isinstance(support, GrpcFaultSupport) and not request.is_internal:
                return self._execute_with_fault(injector, request, message, context)
            if is_long_lived(method, operation.permission):
                subject = None if method.streams_requests else message
                describe_opening(request, subject, context).finish(RECEIVED)
        return method.servicer(message, context)

    async def _execute_with_fault(
        self, injector: FaultChooser, request: GrpcRequest, message: object, context: CallContext
    ) -> object:
        try:
            return await execute_with_fault(injector, request, message, context)
        except AccessDenied as error:
            return await context.abort(*self._status_of(error))

    def _admit(self, request: GrpcRequest, message: object, context: CallContext) -> None:
        method = context.method
        permission = request.operation.permission
        principal = request.principal
        subject = None if method.streams_requests else message
        request.admit(subject)
        context.principal = principal
        if principal is None:
            return
        if context.client_request is None and method.streams_requests:
            request.attach_to(context)  # The audit log needs it for the denials of later messages.
        if context.client_request is not None and not principal.holds_cluster_key:
            CURRENT_DENIAL_HANDLER.set(request.record_denial_of)
        if is_long_lived(method, permission):
            self._end_when_revoked(request, subject, context)
        elif context.head is not None:
            # `_with_cached_admission` reuses this decision for later calls with the same headers.
            context.head.admission = principal.access.epoch, principal, _resource_check(principal, permission)

    def _status_of(self, error: AccessDenied) -> tuple[grpc.StatusCode, str]:
        default = _DENIAL_CODES.get(error.reason, _Code.UNAUTHENTICATED), str(error)
        return self.denial_statuses.get(error.reason, default)

    def _end_when_revoked(self, request: GrpcRequest, subject: object, context: CallContext) -> None:
        from cluster.pipeline.authorization import Authorization, permits  # Most clusters have no users.

        task = asyncio.current_task()
        principal = request.principal
        assert principal is not None

        def check_again() -> None:
            if permits(principal, request.operation.permission, subject):
                return
            if context.client_request is None:  # The call began while the pipeline was inactive.
                request.attach_to(context)
            if subject is not None:
                request.describe(subject)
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
        if principal.expires_s:
            authorization, _ = _credentials_of(context)
            if not authorization.startswith(SIGNED_PREFIX):
                _call_at_expiry(principal, context, check_again)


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
    if policy is None:  # The credentials were revoked or have expired.
        return lambda _: False
    return policy.compile_check(permission.actions, permission.kind)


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
