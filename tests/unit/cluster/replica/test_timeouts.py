"""Tests, in virtual time, that timeouts with a shared timer expire once, never early, and at most one scan late."""

import asyncio
import weakref

import pytest

from cluster.replica.timeouts import SCAN_INTERVAL_S_MIN, Timeouts
from tests.unit.net.rpc.virtual_loop import run_virtually


def test_each_key_expires_at_its_deadline_unless_it_is_discarded() -> None:
    timeouts_s = {"long": 30.0, "discarded": 1.0, "short": 2.0, "close": 2.001}
    expired_s: dict[str, float] = {}

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        timeouts: Timeouts[str] = Timeouts(lambda key, _: expired_s.update({key: loop.time()}))
        for key, timeout_s in timeouts_s.items():
            timeouts.add(key, timeout_s)
        timeouts.discard("discarded")
        await asyncio.sleep(100)

    run_virtually(scenario())
    assert list(expired_s) == ["short", "close", "long"]
    for key, time_s in expired_s.items():
        assert timeouts_s[key] <= time_s <= timeouts_s[key] + SCAN_INTERVAL_S_MIN


def test_callback_can_extend_a_timeout() -> None:
    expired_s: list[float] = []

    async def scenario() -> None:
        def extend_once(key: str, timeout_s: float) -> None:
            if not expired_s:
                timeouts.add(key, timeout_s)
            expired_s.append(asyncio.get_running_loop().time())

        timeouts = Timeouts(extend_once)
        timeouts.add("key", 5)
        await asyncio.sleep(100)

    run_virtually(scenario())
    assert expired_s == pytest.approx([5, 10])


async def test_cancelled_timer_does_not_keep_the_callback_in_memory() -> None:
    def on_timeout(key: str, timeout_s: float) -> None:
        pass

    reference = weakref.ref(on_timeout)
    timeouts = Timeouts(on_timeout)
    timeouts.add("key", 100)
    timeouts.cancel_timer()
    del timeouts, on_timeout
    assert reference() is None
