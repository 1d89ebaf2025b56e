"""Injects faults into the requests of REST and AWS APIs."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeAlias

from cluster.pipeline.core import FaultChooser, FaultSupport
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.rule import DELAY, DELAY_RESPONSE, DROP_REQUEST, DROP_RESPONSE, ERROR, ERROR_AFTER
from cluster.pipeline.http_api import HttpRequest, ResponseDropped
from net.http import Response
from net.http.body import ConnectionDropped, IncompleteBody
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
    if before_delay is not None and fault.kind in (DELAY, DELAY_RESPONSE):
        before_delay()
    if fault.kind == DROP_REQUEST:
        raise ConnectionDropped
    if fault.kind == ERROR:
        raise support.error(request, fault)
    size = len(request.http.body) + request.decoded_bytes
    if fault.kind == DELAY:
        response = await fault.run_late(partial(_admit_and_execute, request, subject, execute), size)
        fault.is_applied = response.status < 400
        return response
    if fault.kind not in (DROP_RESPONSE, ERROR_AFTER, DELAY_RESPONSE):
        return await support.execute(request, fault, execute)
    # The remaining faults execute the request, and then delay or replace its result.
    result: Response | Exception
    try:
        result = await execute()
        fault.is_applied = result.status < 400
    except IncompleteBody:
        raise
    except Exception as error:  # noqa: BLE001 - it is raised again, or replaced
        result = error
    try:
        if fault.kind == DELAY_RESPONSE:
            await _wait_or_discard(fault, result, size)
            if isinstance(result, Exception):
                raise result
            return result
        await _discard(result)
        if fault.kind == DROP_RESPONSE:
            raise ResponseDropped(result)
        raise support.error(request, fault)
    finally:
        del result  # An error's traceback references this frame, and the cycle would keep the request's body.


async def _admit_and_execute(request: HttpRequest, subject: object, execute: Execute) -> Response:
    request.admit_again(subject)
    return await execute()


async def _wait_or_discard(fault: Fault, result: Response | Exception, size: int) -> None:
    try:
        await fault.withhold(size)
    except BaseException:
        await _discard(result)
        raise


async def _discard(result: Response | Exception) -> None:
    if isinstance(result, Response):
        await close_body(result.body)
