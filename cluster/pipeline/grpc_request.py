"""The description of a gRPC call."""

from copy import copy
from typing import Any, cast
from urllib.parse import unquote

import grpc

from cluster.pipeline.caller import Caller
from cluster.pipeline.core import ClientRequest, Operation
from cluster.pipeline.outcomes import CANCELLED, DENIED, FAILED, OK, RECEIVED, REJECTED, Outcome
from net.bearer import INTERNAL_CLIENT
from net.rpc.grpc.server.context import CallContext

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


def outcome_of_grpc_status(code: grpc.StatusCode) -> Outcome:
    """Returns the outcome that a gRPC status implies."""
    return _OUTCOMES.get(code, REJECTED)


class GrpcRequest(ClientRequest):
    """A gRPC call in the pipeline."""

    has_open_request_stream = False
    """Whether the call was admitted and streams requests, so that a denial concerns one of its messages."""
    _has_ended = False

    def __init__(self, operation: Operation, context: CallContext) -> None:
        super().__init__(operation, unquote(context.peer().removeprefix("ipv4:").removeprefix("ipv6:")))
        self._metadata = context.invocation_metadata() or ()
        if context.principal is not None:
            self.identify(context.principal)

    @property
    def claims_internal(self) -> bool:
        return any(key.endswith("user-agent") and INTERNAL_CLIENT in cast(str, value) for key, value in self._metadata)

    def record_denial_of(self, principal: object, detail: str) -> bool:
        """Records a denial by `Principal.authorize` and returns True, if it concerns this call in progress."""
        if principal is not self.principal or self._has_ended:
            return False
        self.deny(detail)
        return True

    def _record_denial(self, detail: str) -> None:
        if not self.has_open_request_stream:
            super()._record_denial(detail)
            return
        # The stream may stay open after a denied message, so the message gets its own entry.
        message = copy(self)
        message.has_open_request_stream = False
        message.started_s = self.operation.pipeline.now_s()
        message.span = None
        message.deny(detail)
        message.finish(DENIED)

    def finish_call(self, context: CallContext) -> None:
        """Finishes the request with the status of its call, which has ended."""
        self._has_ended = True
        code = cast("_Code | None", context.code()) or _Code.OK
        if code is _Code.OK and context.cancelled():
            code = _Code.CANCELLED
        if code is not _Code.OK:
            self.set_error(code.name, context.details() or "")
        self.finish(outcome_of_grpc_status(code))


def report_message(operation: Operation, context: CallContext, message: object) -> None:
    """Reports a message on a request stream if it names resources, as a new watch does."""
    request = GrpcRequest(operation, context)
    request.describe(message)
    if request.resources:
        request.finish(RECEIVED)


def caller_of_call(context: Any) -> Caller:
    """Returns the client of a call, for a servicer that checks resources itself."""
    principal, request = getattr(context, "principal", None), getattr(context, "client_request", None)
    if request is not None and request.principal is principal:
        return cast("Caller", request)
    return Caller(principal, "" if principal is None else context.peer())
