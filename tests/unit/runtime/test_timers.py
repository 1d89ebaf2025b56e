"""Tests that aligned timers expire together, and no less often than their intervals require."""

import asyncio

from runtime.timers import EARLY_S_MAX, aligned_delay_s, coalesced_delay_s
from tests.unit.net.rpc.virtual_loop import run_virtually


def test_timers_with_different_start_times_share_wakeups() -> None:
    async def poll(start_s: float, interval_s: float) -> set[float]:
        await asyncio.sleep(start_s)
        times_s = set()
        for _ in range(round(4 / interval_s)):
            delay_s = aligned_delay_s(interval_s)
            assert EARLY_S_MAX / 2 < delay_s <= interval_s + EARLY_S_MAX
            await asyncio.sleep(delay_s - EARLY_S_MAX / 2)  # An early expiry must not repeat the period.
            times_s.add(round(asyncio.get_running_loop().time(), 4))
        return times_s

    async def main() -> None:
        fast, slow = await asyncio.gather(poll(0.01, 0.25), poll(0.137, 1.0))
        assert (len(fast), len(slow)) == (16, 4)
        assert slow <= fast

    run_virtually(main())


def test_long_delays_end_with_the_aligned_timers_and_short_ones_are_unchanged() -> None:
    async def main() -> None:
        for _ in range(10):
            await asyncio.sleep(0.137)
            assert coalesced_delay_s(0.3) == 0.3
            delay_s = coalesced_delay_s(7.5)
            assert 6.5 < delay_s <= 7.5 + EARLY_S_MAX
            assert round(delay_s - aligned_delay_s(1.0), 6) % 1 == 0

    run_virtually(main())
