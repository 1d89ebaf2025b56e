"""Runs the turns of indexes one after another, and moves a long turn to the background."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeAlias

from runtime.tasks import TaskScope
from services.search.engine.interface import WRITE_THREADS

TURN_S = 0.5
"""The time for which other indexes wait for a turn."""
BACKGROUND_TURNS_MAX = WRITE_THREADS - 1

Turn: TypeAlias = Callable[[bool], Awaitable[None]]
"""The work of one index in a pass. The argument is True if it must be short, because the background is full."""


class TurnScheduler:
    """Uses one task for a whole pass unless a turn is long, because concurrent threads compete for the GIL."""

    def __init__(self, now_s: Callable[[], float], wake: asyncio.Event) -> None:
        """Creates a scheduler that sets `wake` when a background turn ends."""
        self.running: set[int] = set()
        """The IDs of the indexes whose turns are running."""
        self._now_s = now_s
        self._wake = wake
        self._started_s = 0.0

    async def run_pass(self, scope: TaskScope, turns: Iterable[tuple[int, Turn]]) -> None:
        """Returns when each turn has ended or runs in the background of `scope`. No index may be in `running`."""
        queue = deque(turns)
        while queue:
            self._started_s = self._now_s()
            worker = scope.spawn(self._run_turns(queue), name="index turns")
            while not worker.done():
                remaining_s = self._started_s + TURN_S - self._now_s()
                if remaining_s <= 0 and 0 < len(self.running) <= BACKGROUND_TURNS_MAX:
                    worker.add_done_callback(lambda _: self._wake.set())
                    break
                await asyncio.wait([worker], timeout=max(remaining_s, TURN_S / 10))
            remaining = queue.copy()
            queue.clear()  # The worker ends after its current turn.
            queue = remaining

    async def _run_turns(self, queue: deque[tuple[int, Turn]]) -> None:
        while queue:
            index_id, turn = queue.popleft()
            self._started_s = self._now_s()
            self.running.add(index_id)
            try:
                await turn(len(self.running) > BACKGROUND_TURNS_MAX)
            finally:
                self.running.remove(index_id)
