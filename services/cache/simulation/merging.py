"""What clients do who are also served by nodes without a majority, and what must hold once all is merged.

Acknowledged increments add up. The latest value of a key stands. Members of a set are neither lost nor return. Each job
is taken once, and a lock has one holder, since nobody takes either without a majority.
"""

import random
from collections import defaultdict
from collections.abc import Callable

from lab.checkers.history import Recorder
from lab.sim.setting import Contradiction
from services.cache.simulation.workload import AnyClient, CacheWorkload

REGISTERS = 2
PERIOD_S = 4.0
"""Then other keys are written, so that each cut has its last writes."""


class MergingWorkload(CacheWorkload):
    """The clients look for another node when one refuses them."""

    def __init__(self, recorder: Recorder, source: random.Random, now_s: Callable[[], float]) -> None:
        """`now_s` tells the time of the world, by which all clocks go."""
        super().__init__(recorder, source)
        self._now_s = now_s
        self._written: dict[int, dict[int, tuple[float, float]]] = defaultdict(dict)
        """By registers and values, when the SET began and when it was acknowledged; never, if nobody knows."""

    async def operate(self, client: AnyClient, who: str) -> None:
        work = (self._count, self._offer, self._take, self._write, self._write, self._add, self._remove, self._lock)
        await self._source.choice(work)(client, who)

    async def _write(self, client: AnyClient, _: str) -> None:
        value, began_s = next(self._numbers), self._now_s()
        place = int(began_s / PERIOD_S) * REGISTERS + self._source.randrange(REGISTERS)
        self._written[place][value] = began_s, float("inf")
        await self._asked(client, "SET", f"register-{place}", value)
        self._written[place][value] = began_s, self._now_s()

    async def audit(self, client: AnyClient) -> str:
        for place, written in self._written.items():
            value = await client.ask(("GET", f"register-{place}"))
            acknowledged_s = written[int(value)][1] if isinstance(value, bytes) else 0.0
            later = [other for other, (began_s, end_s) in written.items() if acknowledged_s < began_s <= end_s < 1e9]
            if later:
                raise Contradiction("registers", f"{value!r} stands, though {later[:5]} were written after it")
        return await self.audit_mergeable(client)
