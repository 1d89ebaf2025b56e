"""A workload for nodes that serve without a majority, and the invariants that must hold after the merge.

Acknowledged increments add up, and the last write to a key wins. Set members are neither lost nor resurrected. Each job
is popped once and a lock has one holder, because both operations require a majority.
"""

import random
from collections import defaultdict
from collections.abc import Callable

from lab.checkers.history import HistoryRecorder
from lab.sim.scenario_config import InvariantViolation
from services.cache.simulation.workload import AnyClient, CacheWorkload

REGISTERS = 2
PERIOD_S = 4.0
"""Seconds after which the workload switches to new register keys, so each partition has final writes."""


class PartitionMergeWorkload(CacheWorkload):
    """A workload whose clients switch to another node when a command is rejected."""

    def __init__(self, recorder: HistoryRecorder, source: random.Random, now_s: Callable[[], float]) -> None:
        """Creates the workload. `now_s` returns the simulator's global time, which all clocks follow."""
        super().__init__(recorder, source)
        self._now_s = now_s
        self._written: dict[int, dict[int, tuple[float, float]]] = defaultdict(dict)
        """The start and acknowledgment times of each SET, by register and value; infinity if unacknowledged."""

    async def run_random_operation(self, client: AnyClient, who: str) -> None:
        work = (
            self._increment,
            self._push_job,
            self._pop_job,
            self._write_register,
            self._write_register,
            self._add_member,
            self._remove_member,
            self._lock_and_unlock,
        )
        await self._source.choice(work)(client, who)

    async def _write_register(self, client: AnyClient, _: str) -> None:
        value = next(self._numbers)
        began_s = self._now_s()
        register = int(began_s / PERIOD_S) * REGISTERS + self._source.randrange(REGISTERS)
        self._written[register][value] = began_s, float("inf")
        await self._execute_or_raise(client, "SET", f"register-{register}", value)
        self._written[register][value] = began_s, self._now_s()

    async def audit(self, client: AnyClient) -> str:
        for register, written in self._written.items():
            value = await client.execute(("GET", f"register-{register}"))
            acknowledged_s = written[int(value)][1] if isinstance(value, bytes) else 0.0
            later = [other for other, (began_s, end_s) in written.items() if acknowledged_s < began_s <= end_s < 1e9]
            if later:
                raise InvariantViolation(
                    "registers", f"the final value is {value!r}, although {later[:5]} were written after it"
                )
        return await self.audit_partition_invariants(client)
