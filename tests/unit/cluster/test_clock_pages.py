"""The clock API's limit on its wait."""

import asyncio

import pytest

from cluster.clock import pages
from cluster.clock.config import ClockSection
from net.http import HttpError
from runtime.clock_offset import ClockOffset, Stage
from runtime.real import SystemClock
from tests.unit.services.broker.local_broker import run_simulated


def test_a_slow_advance_continues_after_its_response():
    async def main():
        offset = ClockOffset(is_adjustable=True)
        has_finished = asyncio.Event()

        async def finish():
            has_finished.set()

        offset.on_advance(Stage.EXPIRY, lambda: asyncio.sleep(2 * pages.ADVANCE_S_MAX))
        offset.on_advance(Stage.FAN_OUT, finish)
        api = pages.ClockPages(offset, SystemClock(), ClockSection(), [b"key"], accepts_faults=True)
        with pytest.raises(HttpError, match="the clock was advanced"):
            await api._advance(60)
        await asyncio.sleep(2 * pages.ADVANCE_S_MAX)
        assert has_finished.is_set()

    run_simulated(main)
