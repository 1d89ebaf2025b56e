import asyncio
import time

import pytest

from cluster.telemetry.metrics import LoopLagMonitor, process_registry


async def test_lag_buckets_distinguish_long_stalls() -> None:
    registry = process_registry()
    lag = LoopLagMonitor(registry)
    loop = asyncio.get_running_loop()
    for stood_s in (0.2, 3.0, 8.0, 20.0):
        lag.sample(loop, loop.time() - stood_s)
    lag.stop()
    name = "orrery_event_loop_lag_seconds_bucket"
    counts = [registry.get_sample_value(name, {"le": limit}) for limit in ("5.0", "10.0", "30.0")]
    assert counts == [2, 3, 4]


@pytest.mark.real_clock
async def test_a_blocked_loop_shows_as_lag() -> None:
    registry = process_registry()
    lag = LoopLagMonitor(registry)
    lag.start()
    try:
        async with asyncio.timeout(10):
            while registry.get_sample_value("orrery_event_loop_lag_seconds_sum", {}) in (None, 0.0):
                time.sleep(0.3)  # deliberately blocks the event loop
                await asyncio.sleep(0.3)
        assert (registry.get_sample_value("orrery_event_loop_lag_seconds_sum", {}) or 0) < 10
    finally:
        lag.stop()
    lag.stop()
