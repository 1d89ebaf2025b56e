"""A queue of checks whose state may have to be written, and the tasks that write it.

The queue holds keys, not states, and the task that takes a key reads the current state. Outdated states are therefore
never written, and a check that changes ten times while kv is unavailable is written once.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass
from enum import Enum

from runtime.tasks import TaskScope

CONFLICT_RETRY_S = 0.05
"""Seconds to wait before a retry after a write conflict, so that the replica receives the other write."""


class WriteOutcome(Enum):
    """The outcome of writing a health check update to kv."""

    DONE = "done"
    AGAIN = "again"
    """A concurrent update won. The check is retried soon."""
    AWAY = "away"
    """The kv service is unavailable, so the writes of all check results back off."""


@dataclass(eq=False)
class CheckOutbox:
    """A queue of check state writes. It runs at most `writes_max` at once, and never two for one check."""

    settle: Callable[[str], Awaitable[WriteOutcome]]
    may_write: Callable[[], bool]
    _: KW_ONLY
    writes_max: int
    retry_s: float
    retry_s_max: float

    def __post_init__(self) -> None:
        self._pause_s = self.retry_s
        self._waiting: dict[str, None] = {}
        self._requeued_during_write: dict[str, None] = {}
        self._under_way: dict[str, None] = {}
        self._away = False
        self._wake = asyncio.Event()

    def __len__(self) -> int:
        return len(self._waiting) + len(self._requeued_during_write)

    @property
    def is_idle(self) -> bool:
        """Whether no write is queued or in progress."""
        return not self._waiting and not self._under_way

    def enqueue(self, key: str) -> None:
        if key in self._under_way:
            self._requeued_during_write[key] = None
        else:
            self._waiting[key] = None
            self._wake.set()

    async def run(self) -> None:
        async with TaskScope("outbox") as scope:
            while True:
                await self._wake.wait()
                self._wake.clear()
                if not self._waiting:
                    continue
                if self._away:
                    self._away = False
                    await asyncio.sleep(self._pause_s)
                    self._pause_s = min(2 * self._pause_s, self.retry_s_max)
                    self._wake.set()
                    continue
                if not self.may_write():  # A local check that puts no load on kv.
                    await asyncio.sleep(self.retry_s)
                    self._wake.set()
                    continue
                while self._waiting and len(self._under_way) < self.writes_max:
                    key = next(iter(self._waiting))
                    del self._waiting[key]
                    self._under_way[key] = None
                    scope.spawn(self._write_check_state(key), name="write")

    async def _write_check_state(self, key: str) -> None:
        outcome = WriteOutcome.AWAY
        try:
            outcome = await self.settle(key)
        finally:
            del self._under_way[key]
            if self._requeued_during_write.pop(key, 1) is None or outcome is WriteOutcome.AWAY:
                self._waiting[key] = None
            elif outcome is WriteOutcome.AGAIN:
                asyncio.get_running_loop().call_later(CONFLICT_RETRY_S, self.enqueue, key)
            if outcome is WriteOutcome.AWAY:
                self._away = True
            else:
                self._pause_s = self.retry_s
            self._wake.set()
