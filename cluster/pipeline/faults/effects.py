"""The effects of the generic faults, which are the same in all protocols.

| effect | on the request | on the response |
|---|---|---|
| raises InjectedDrop | `drop-request` | `drop-response` |
| raises InjectedError | `error` | `error-after` |
| waits | `delay` | `delay-response` |

`inject` produces all six, and a protocol with streams, polls or callbacks calls the steps itself. The protocol closes
its connection for InjectedDrop, and encodes InjectedError.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TypeVar

from cluster.pipeline.core import ClientRequest
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.rule import DELAY, DELAY_RESPONSE, DROP_REQUEST, DROP_RESPONSE, ERROR, ERROR_AFTER
from cluster.pipeline.outcomes import CANCELLED
from net.http.body import ConnectionDropped
from net.relay import Backlog

AFTER_EXECUTION = (DROP_RESPONSE, ERROR_AFTER, DELAY_RESPONSE)

ResultT = TypeVar("ResultT")


class InjectedDrop(ConnectionDropped):
    """The connection must close without a response."""


class InjectedError(Exception):
    """The client must get the error `code`, which is one of `FaultSupport.error_codes`."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


async def inject(
    request: ClientRequest,
    fault: Fault,
    execute: Callable[[], Awaitable[ResultT]],
    record: Callable[[ResultT], bool],
    size_bytes: int,
    subject: object = None,
) -> ResultT:
    """Executes an admitted request with a generic fault. Raises InjectedDrop, InjectedError or AccessDenied.

    `record` stores the real result in the request, and returns whether it is a success. `size_bytes` is the memory that
    the request holds during a delay, and `subject` is the argument with which it was admitted.
    """
    intercept_request(request, fault)
    if fault.kind == DELAY:
        result = await execute_late(request, fault, execute, size_bytes, subject)
    else:
        result = await execute()
    fault.is_applied = record(result)
    await intercept_response(fault, size_bytes)
    return result


def intercept_request(request: ClientRequest, fault: Fault) -> None:
    """Produces `drop-request` and `error`, before the execution."""
    if fault.kind == DROP_REQUEST:
        request.outcome = CANCELLED
        raise InjectedDrop
    if fault.kind == ERROR:
        raise InjectedError(fault.code)


async def execute_late(
    request: ClientRequest,
    fault: Fault,
    execute: Callable[[], Awaitable[ResultT]],
    size_bytes: int,
    subject: object = None,
) -> ResultT:
    """Produces `delay` for a request that was admitted with `subject`. Raises AccessDenied if a grant was revoked."""

    async def admit_and_execute() -> ResultT:
        request.admit_again(subject)
        return await execute()

    return await fault.run_late(admit_and_execute, size_bytes)


async def intercept_response(fault: Fault, size_bytes: int) -> None:
    """Produces the faults in `AFTER_EXECUTION`. If it returns, the protocol sends the response."""
    lose_response(fault)
    if fault.kind == DELAY_RESPONSE:
        await fault.withhold(size_bytes)


def lose_response(fault: Fault) -> None:
    """Produces `drop-response` and `error-after`."""
    if fault.kind == DROP_RESPONSE:
        raise InjectedDrop
    if fault.kind == ERROR_AFTER:
        raise InjectedError(fault.code)


class ResponseBacklog(Backlog):
    """The output of a protocol that cannot wait in `intercept_response`, because it sends from callbacks."""

    def __init__(self, pause: Callable[[], None], resume: Callable[[], None], abort: Callable[[], None]) -> None:
        super().__init__(pause, resume, abort)
        self.delays: deque[asyncio.Task[None]] = deque()
        """The timers of the held responses. They run concurrently, so the delays of a pipeline do not add up."""
        self._last_delayed: Fault | None = None

    def intercept(self, fault: Fault) -> None:
        """Produces the faults in `AFTER_EXECUTION` before each part of a response. Only the first starts a delay."""
        lose_response(fault)
        if fault.kind == DELAY_RESPONSE and fault is not self._last_delayed:
            self._last_delayed = fault
            self.delays.append(asyncio.create_task(fault.wait(), name="delayed response"))
            self.add(self._wait_for_oldest_delay)

    async def _wait_for_oldest_delay(self) -> None:
        await self.delays[0]
        self.delays.popleft()

    def send(self, write: Callable[[], None], size_bytes: int = 0) -> None:
        """Calls `write` at once, or after the responses that are held."""
        if self.is_busy:
            self.add(write, size_bytes)
        else:
            write()

    def cancel(self) -> None:
        super().cancel()
        for delay in self.delays:
            delay.cancel()
