"""Retries of the leader's deliveries, at a limited total rate."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import count
from typing import TypeVar

from cluster.replica import ReplicaError
from net.resilience.retries import Backoff
from runtime import Randomness

T = TypeVar("T")

BACKOFF = Backoff(base_delay_s=0.1, delay_s_max=2.0)
RETRYING_TASKS_MAX = 250
"""Beyond this number of tasks that wait to retry, their delays grow, which limits the total rate of retries."""
REPORT_AFTER = 5
REPORT_INTERVAL = 100
"""The number of consecutive failures before the first report, and between reports."""

_log = logging.getLogger(__name__)


def is_reported(failures: int) -> bool:
    """Returns whether the failure that follows this many consecutive ones is reported."""
    return failures % REPORT_INTERVAL == REPORT_AFTER


class Retries:
    """The waits of all deliveries of one term."""

    def __init__(self, random: Randomness) -> None:
        self._random = random
        self._waiting_tasks = 0

    async def persist(self, operation: Callable[[], Awaitable[T]]) -> T:
        """Repeats an operation on the service's own Raft groups until it succeeds."""
        for failures in count():
            try:
                return await operation()
            except ReplicaError as error:
                if is_reported(failures):
                    _log.warning("SNS deliveries are delayed", extra={"reason": str(error)})
            await self.back_off(failures)
        raise AssertionError("unreachable")

    async def back_off(self, failures: int) -> None:
        await self.wait(BACKOFF.delay_s(min(failures, 10), self._random))

    async def wait(self, delay_s: float) -> None:
        self._waiting_tasks += 1
        try:
            await asyncio.sleep(delay_s * max(1, self._waiting_tasks / RETRYING_TASKS_MAX))
        finally:
            self._waiting_tasks -= 1
