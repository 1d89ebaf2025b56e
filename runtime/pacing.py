"""Time slicing for long computations on the event loop."""

import asyncio
from contextlib import nullcontext

SLICE_US = 5000


class CooperativeYielder:
    """Yields to the event loop after about `SLICE_US` of work. It uses estimates rather than a clock, so that a
    simulation is deterministic.
    """

    def __init__(self, turns: asyncio.Lock | None = None) -> None:
        """Computations that share `turns` run one slice at a time. Otherwise an iteration of the loop runs them all."""
        self._spent_us = 0
        self._turns = turns or nullcontext()

    def should_yield(self, cost_us: int) -> bool:
        """Adds `cost_us` microseconds of estimated work, and returns True after each SLICE_US."""
        self._spent_us += cost_us
        if self._spent_us < SLICE_US:
            return False
        self._spent_us = 0
        return True

    async def record_work(self, cost_us: int) -> None:
        """Adds `cost_us` microseconds of estimated work, and yields to the event loop after each SLICE_US."""
        if self.should_yield(cost_us):
            await self.wait_for_turn()

    async def wait_for_turn(self) -> None:
        """Yields to the event loop. Call it before the first slice if many computations can start at once."""
        async with self._turns:
            await asyncio.sleep(0)
