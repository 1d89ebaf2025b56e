"""Delays the response to a write until its messages have been delivered, for `dev.immediate_delivery`."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

WAIT_MS_MAX = 5000
"""The longest wait. It is shorter than the timeouts with which other services publish to SNS."""
FIRST_POLL_S = 0.002
POLL_S_MAX = 0.1


async def wait_for_deliveries(oldest_times_ms: Callable[[], Awaitable[Iterable[int]]], now_ms: int) -> None:
    """Waits until no target has a pending message that was created by `now_ms`, or for WAIT_MS_MAX.

    `oldest_times_ms` returns the creation time of each target's oldest pending message. A target that is already more
    than WAIT_MS_MAX behind is ignored, so that a deleted or full queue does not slow down every write.
    """
    poll_s = FIRST_POLL_S
    with suppress(TimeoutError):
        async with asyncio.timeout(WAIT_MS_MAX / 1000):
            while any(now_ms - WAIT_MS_MAX < each <= now_ms for each in await oldest_times_ms()):
                await asyncio.sleep(poll_s)
                poll_s = min(1.25 * poll_s, POLL_S_MAX)
