"""Injects faults into the requests of REST and AWS APIs."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import TypeAlias

from cluster.pipeline.core import FaultChooser, FaultSupport
from cluster.pipeline.faults.effects import (
    AFTER_EXECUTION,
    InjectedDrop,
    InjectedError,
    execute_late,
    intercept_request,
    intercept_response,
)
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.rule import DELAY, DELAY_KINDS
from cluster.pipeline.http_api import HttpRequest, ResponseDropped
from net.http import Response
from net.http.body import IncompleteBody
from net.http.outbound import close_body

Execute: TypeAlias = Callable[[], Awaitable[Response]]


class HttpFaultSupport(FaultSupport, ABC):
    """The faults of an `HttpApi`. `execute_with_fault` produces the network faults and the errors."""

    @abstractmethod
    def error(self, request: HttpRequest, fault: Fault) -> Exception:
        """Returns the error `fault.code`, as an exception that the API's `render_error` renders."""

    async def prepare(self, request: HttpRequest, fault: Fault) -> None:
        """Called before any fault. An API that streams request bodies must buffer the body here for `delay`."""

    async def execute(self, request: HttpRequest, fault: Fault, execute: Execute) -> Response:
        """Produces a fault of the API's own, such as `partial`. The handler can also read `request.fault` itself.

        A request that fails by itself has not had the fault, so the fault is withdrawn.
        """
        try:
            return await execute()
        except Exception:
            fault.withdraw()
            raise


async def execute_with_fault(
    injector: FaultChooser,
    request: HttpRequest,
    execute: Execute,
    subject: object = None,
    before_delay: Callable[[], None] | None = None,
) -> Response:
    """Executes a request that was admitted with `subject`, with its fault. Raises what `HttpApi.fail` handles.

    `before_delay` releases what other requests must not wait for.
    """
    support = request.operation.protocol.fault_support
    if not isinstance(support, HttpFaultSupport):
        return await execute()
    fault = await injector.choose(request)
    if fault is None:
        return await execute()
    await support.prepare(request, fault)
    if request.fault is None:  # It was withdrawn.
        return await execute()
    if before_delay is not None and fault.kind in DELAY_KINDS:
        before_delay()
    size = len(request.http.body) + request.decoded_bytes
    try:
        intercept_request(request, fault)
        if fault.kind in AFTER_EXECUTION:
            return await _execute_and_intercept(fault, execute, size)
    except InjectedError:
        raise support.error(request, fault) from None
    if fault.kind != DELAY:
        return await support.execute(request, fault, execute)
    response = await execute_late(request, fault, execute, size, subject)
    fault.is_applied = response.status < 400
    return response


async def _execute_and_intercept(fault: Fault, execute: Execute, size: int) -> Response:
    """Produces one of the faults in `AFTER_EXECUTION`, which also delay or replace an error."""
    result: Response | Exception
    try:
        result = await execute()
        fault.is_applied = result.status < 400
    except IncompleteBody:
        raise
    except Exception as error:  # noqa: BLE001 - it is raised again, or replaced
        result = error
    try:
        await intercept_response(fault, size)
    except BaseException as interruption:
        if isinstance(result, Response):
            await close_body(result.body)
        if isinstance(interruption, InjectedDrop):
            raise ResponseDropped(result) from None
        raise
    else:
        if isinstance(result, Exception):
            raise result
        return result
    finally:
        del result  # An error's traceback references this frame, and the cycle would keep the request's body.
