"""The fault of one request, and the timers of delayed requests."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from cluster.pipeline.faults.rule import FaultKind, Rule
from cluster.pipeline.names import format_resource
from cluster.pipeline.permissions import Resource
from runtime.tasks import wait_for_event

LATE_REQUESTS_MAX = 256
LATE_BYTES_MAX = 256 << 20
"""The number and size of requests held back for `delay` at which a process gives further requests no delay."""
WITHHELD_BYTES_MIN = 32 << 10
"""The size that a request counts as at least while its response is delayed."""
RELEASED_S_MAX = 1.0

_log = logging.getLogger(__name__)

T = TypeVar("T")


class Delays:
    """The delays that are in progress in one process."""

    def __init__(self) -> None:
        self.released = asyncio.Event()
        """Set when the delays of the faults that exist so far must end."""
        self._tasks: dict[asyncio.Task[Any], int] = {}
        """The size in bytes of each late request."""
        self.withheld_bytes = 0
        """The size of the requests whose responses are being delayed."""

    @property
    def is_full(self) -> bool:
        return len(self._tasks) >= LATE_REQUESTS_MAX or sum(self._tasks.values()) >= LATE_BYTES_MAX

    def start(self, late_request: Coroutine[Any, Any, T], size: int) -> "asyncio.Task[T]":
        task = asyncio.get_running_loop().create_task(late_request, name="delayed request")
        self._tasks[task] = size
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: "asyncio.Task[Any]") -> None:
        del self._tasks[task]
        if not task.cancelled() and (error := task.exception()) is not None:
            _log.debug("a delayed request failed", exc_info=error)  # Its client may have left.

    def release(self) -> None:
        """Ends the current delays early."""
        self.released.set()
        self.released = asyncio.Event()

    async def wait_for_released(self) -> None:
        """Waits until the requests that were held back have been executed, but not for one that blocks."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=RELEASED_S_MAX)

    async def close(self) -> None:
        """Discards the requests that are still held back."""
        self.release()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


class Fault:
    """The fault that a request gets. The protocol produces its effect."""

    def __init__(
        self,
        rule: Rule,
        code: str,
        protocol: str,
        operation: str,
        delays: Delays,
        on_withdrawal: Callable[["Fault"], None],
    ) -> None:
        self.kind: FaultKind = rule.base_kind
        """The fault that the protocol must produce. It is never a derived one."""
        self.code = code
        """For `error` and `error-after`, one of the names that `FaultSupport.error_codes` returns."""
        self.delay_s = rule.wait_s
        self.kill_client: Callable[[], bool] | None = None
        """For `kill-client-after`, the call that replaces the delay. It returns False if the client has exited."""
        self.is_applied = False
        """Set by the protocol if the request takes effect although its outcome is not `ok` or `partial`."""
        self._rule = rule
        self._protocol = protocol
        self._operation = operation
        self._delays = delays
        self._released = delays.released
        self._on_withdrawal = on_withdrawal

    def __str__(self) -> str:
        rule = self._rule
        value = f"{rule.delay_s:g}s" if rule.delay_s else self.code
        return f"{rule.kind}={value}" if value else rule.kind

    @property
    def is_cleared(self) -> bool:
        """Whether all rules have been cleared since the request got this fault."""
        return self._released.is_set()

    def selects(self, resource: Resource) -> bool:
        """Returns whether the rule matches one resource of the request, so that a fault can affect part of a batch."""
        return self._rule.pattern.matches(self._protocol, self._operation, (format_resource(resource),))

    async def wait(self) -> None:
        """Waits for the rule's delay, or until all rules are cleared. For `kill-client-after`, kills the client."""
        if self.kill_client is None:
            await wait_for_event(self._released, self.delay_s)
            return
        if self.is_cleared:
            self.withdraw()
            return
        was_killed = self.kill_client()
        if not was_killed:
            self.withdraw()

    async def withhold(self, size: int) -> None:
        """Delays the response to a request that holds `size` bytes, unless such requests already hold too many."""
        if self._delays.withheld_bytes >= LATE_BYTES_MAX:
            self.withdraw()
            return
        size = max(size, WITHHELD_BYTES_MIN)
        self._delays.withheld_bytes += size
        try:
            await self.wait()
        finally:
            self._delays.withheld_bytes -= size

    def run_late(self, execute: Callable[[], Awaitable[T]], size: int = 0) -> "asyncio.Future[T]":
        """Calls `execute` after the rule's delay, and returns its result. Cancelling the result does not prevent it.

        `execute` must authorize the request again, usually with `ClientRequest.admit_again`.
        `size` is the number of bytes that the request holds, unless the protocol limits them itself.
        """
        self.is_applied = True

        async def wait_and_execute() -> T:
            await self.wait()
            try:
                return await execute()
            except Exception:
                self.is_applied = False
                raise

        return asyncio.shield(self._delays.start(wait_and_execute(), size))

    def withdraw(self) -> None:
        """Reports that the fault turned out to have no effect, such as `partial` on an empty result. It is no hit."""
        self._on_withdrawal(self)
