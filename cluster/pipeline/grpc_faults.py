"""Injects faults into gRPC calls, including those that arrive as JSON.

A stream gets its fault when it starts, and the log entry of its start records it. The faults that follow the execution
act on its first response. `delay` does not apply a stream or a blocking call after its client has left.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Any, NamedTuple, cast

import grpc
import grpc.aio
from google.protobuf import descriptor_pool
from google.protobuf.message import Message

from cluster.pipeline.core import ClientRequest, FaultChooser, FaultSupport, Operation
from cluster.pipeline.faults.effects import (
    AFTER_EXECUTION,
    InjectedDrop,
    InjectedError,
    execute_late,
    intercept_request,
    intercept_response,
)
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.rule import (
    DELAY,
    DELAY_RESPONSE,
    DROP_REQUEST,
    DROP_RESPONSE,
    ERROR,
    ERROR_AFTER,
    FaultKind,
)
from cluster.pipeline.grpc_request import (
    GrpcRequest,
    describe_opening,
    finish_message,
    is_long_lived,
    report_message,
    write_responses,
)
from cluster.pipeline.outcomes import RECEIVED
from net.http.body import ConnectionDropped
from net.rpc.grpc.server.context import CallContext, NetworkCall
from net.rpc.in_process.context import InProcessContext

_MESSAGES = {
    "UNAVAILABLE": "the service is temporarily unavailable",
    "RESOURCE_EXHAUSTED": "the server is overloaded",
    "DEADLINE_EXCEEDED": "Deadline Exceeded",
}

_DECODED_BYTES_PER_BYTE = 8
"""The estimated memory of a request, which a call keeps both as it was received and decoded."""


class GrpcFaultSupport(FaultSupport):
    """The faults of a gRPC API. A service subclasses it for its own errors and hints."""

    streams_with_message_faults: tuple[str, ...] = ()
    """The operations whose servicers call `choose_for_message` for each request message."""
    polls: tuple[str, ...] = ()
    """The unary operations that, unless they get a fault on arrival, are offered to the rules again with a response."""

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        return frozenset() if operation.span_name.startswith("grpc.reflection.") else super().kinds(operation)

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        codes = tuple(_MESSAGES) if kind == ERROR else ("UNAVAILABLE", "DEADLINE_EXCEEDED")
        if kind == ERROR or operation.permission is None:
            return codes
        # A client error code tells the client that the request had no effect, which is false after the execution.
        return [code for code in codes if code not in operation.permission.client_error_codes]

    def has_resources(self, operation: Operation, kind: FaultKind) -> bool:
        permission = operation.permission
        if _streams_requests(operation) or permission is None:
            return False
        find_resource = permission.logged_resource or permission.resource
        return operation.name in self.polls or find_resource is not None

    def status(self, code: str) -> tuple[grpc.StatusCode, str]:
        """Returns the status and the message of one of the `error_codes`."""
        return grpc.StatusCode[code], _MESSAGES[code]

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        # A closed connection is UNAVAILABLE too, so `drop-request` looks like `error`, and `error-after` like
        # `drop-response`.
        if not request.operation.is_write:
            return kind == ERROR or (kind == DELAY_RESPONSE and request.outcome != RECEIVED)
        if request.outcome == RECEIVED:
            return kind in (ERROR, DROP_RESPONSE)
        return kind not in (DROP_REQUEST, ERROR_AFTER)

    def execute(self, request: GrpcRequest, fault: Fault, context: CallContext) -> Awaitable[object]:
        """Executes a unary call with a fault of the API's own, such as `stale`."""
        return _call_servicer(request.subject, context)


def _streams_requests(operation: Operation) -> bool:
    try:
        method = descriptor_pool.Default().FindMethodByName(operation.span_name.replace("/", "."))
    except KeyError:
        return False
    return bool(method.client_streaming)


class _Result(NamedTuple):
    """The result of a unary servicer. The context has its status and metadata."""

    response: object
    context: InProcessContext


async def execute_with_fault(
    injector: FaultChooser, request: GrpcRequest, message: object, context: CallContext
) -> object:
    """Executes an admitted call, with the fault that a rule gives it. It writes the responses of a stream itself.

    Raises AccessDenied if the call has lost its permission during a delay.
    """
    support = cast(GrpcFaultSupport, request.operation.protocol.fault_support)
    method = context.method
    if context.client_request is None:  # The call began while the pipeline was inactive.
        request.attach_to(context)
    request.subject = None if method.streams_requests else message
    is_stream_or_blocking = is_long_lived(method, request.operation.permission)
    if method.streams_responses:
        opening = describe_opening(request, request.subject, context)
        if (fault := await injector.choose(opening)) is not None:
            fault.is_applied = fault.kind not in (DROP_REQUEST, ERROR)
        opening.finish(RECEIVED)
    else:
        if is_stream_or_blocking:
            describe_opening(request, request.subject, context).finish(RECEIVED)
        fault = await injector.choose(request)
    try:
        if fault is not None:
            intercept_request(request, fault)
            if fault.kind == DELAY and is_stream_or_blocking:
                await fault.wait()  # Such a call ends with its client. Without one, it could wait forever.
                fault = None
        if method.streams_responses:
            await _execute_stream(request, fault, message, context)
            return None
        if fault is None and request.operation.name in support.polls:
            request.response = await _execute_poll(injector, request, message, context)
        else:
            request.response = await _execute_unary(support, request, fault, message, context)
    except InjectedError as error:
        await context.abort(*support.status(error.code))
    except InjectedDrop:
        if isinstance(context, NetworkCall):
            await context.drop_connection()
        await cast(InProcessContext, context).abort_with_error(ConnectionDropped())
    return request.response


def report_message_without_fault(operation: Operation, context: CallContext, message: object) -> None:
    """Reports a message on a request stream, unless `choose_for_message` will report it with its fault."""
    injects_faults = operation.pipeline.fault_injector is not None
    support = operation.protocol.fault_support if injects_faults else None
    has_message_faults = isinstance(support, GrpcFaultSupport) and operation.name in support.streams_with_message_faults
    if not has_message_faults:
        report_message(operation, context, message)


async def choose_for_message(context: Any, message: object) -> Fault | None:
    """Returns the fault of a stream's message. The servicer must not wait between reading the message and this call."""
    method = getattr(context, "method", None)
    operation: Operation | None = getattr(method, "operation", None)
    if operation is None:
        return None
    injector = operation.pipeline.fault_injector
    if injector is None:
        return None
    request = GrpcRequest(operation, context)
    request.subject = message
    request.describe(message)
    if not request.resources:
        return None
    fault = await injector.choose(request)
    finish_message(request, context)
    return fault


async def _execute_unary(
    support: GrpcFaultSupport, request: GrpcRequest, fault: Fault | None, message: object, context: CallContext
) -> object:
    if fault is None:
        return await _call_servicer(message, context)
    if fault.kind == DELAY:
        size = _request_size(message, context)
        result = await execute_late(request, fault, partial(_call_detached, message, context, None), size, message)
        return await _respond(result, context)
    if fault.kind not in AFTER_EXECUTION:
        return await support.execute(request, fault, context)
    result = await _call_detached(message, context, context.time_remaining())
    return await _withhold(request, fault, result, context)


def _encoded_size(message: object) -> int:
    return message.ByteSize() if isinstance(message, Message) else 0


def _request_size(message: object, context: CallContext) -> int:
    """Estimates a request's memory. What was received can exceed the message, because a field can be overwritten."""
    return _DECODED_BYTES_PER_BYTE * (context.request_bytes or _encoded_size(message))


async def _execute_poll(injector: FaultChooser, request: GrpcRequest, message: object, context: CallContext) -> object:
    result = await _call_detached(message, context, context.time_remaining())
    request.response = result.response
    if result.response is None:
        return await _respond(result, context)
    fault = await injector.choose(request)
    if fault is None:
        return await _respond(result, context)
    return await _withhold(request, fault, result, context)


async def _withhold(request: GrpcRequest, fault: Fault, result: _Result, context: CallContext) -> object:
    """Produces one of the faults in `AFTER_EXECUTION`."""
    request.response = result.response
    fault.is_applied = not result.context.has_failed
    if fault.kind == DROP_RESPONSE:
        code = result.context.code() if result.context.has_failed else grpc.StatusCode.OK
        request.dropped_status = code, result.context.details() or ""
    await intercept_response(fault, _request_size(request.subject, context) + _encoded_size(result.response))
    return await _respond(result, context)


async def _execute_stream(request: GrpcRequest, fault: Fault | None, message: object, context: CallContext) -> None:
    async def before_first_response(response: object) -> None:
        nonlocal fault
        request.response = response
        pending, fault = fault, None
        if pending is not None:
            await intercept_response(pending, _request_size(message, context) + _encoded_size(response))

    try:
        await write_responses(context.method.servicer(message, context), context, before_first_response)
    finally:
        if fault is not None:  # No response was intercepted, so the fault had no effect.
            fault.withdraw()


async def _call_servicer(message: object, context: CallContext) -> object:
    result: Any = context.method.servicer(message, context)
    return await result if hasattr(result, "__await__") else result


async def _call_detached(message: object, context: CallContext, remaining_s: float | None) -> _Result:
    """Calls a unary servicer with a context of its own, through which it can send nothing to the client."""
    deadline_s = None if remaining_s is None else asyncio.get_running_loop().time() + remaining_s
    detached = InProcessContext(
        context.method.path,
        cast(Any, context.invocation_metadata() or ()),
        message,
        peer=context.peer(),
        deadline_s=deadline_s,
    )
    detached.method = context.method
    detached.principal = context.principal
    detached.client_request = context.client_request
    detached.request_bytes = context.request_bytes
    common_names = context.auth_context().get("x509_common_name", ())
    detached.client_name = next(iter(common_names), b"").decode()
    try:
        return _Result(await _call_servicer(message, detached), detached)
    except grpc.aio.AbortError:
        return _Result(None, detached)
    except asyncio.CancelledError:
        detached.finish(cancelled=True)
        raise
    finally:
        detached.finish()


async def _respond(result: _Result, context: CallContext) -> object:
    detached = result.context
    if detached.initial_metadata is not None:
        await context.send_initial_metadata(detached.initial_metadata)
    context.set_trailing_metadata(detached.trailing_metadata())
    if detached.has_failed:
        await context.abort(detached.code(), detached.details() or "")
    return result.response
