"""A time-series store on an in-memory replica, with a clock that tests set."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import numpy as np
from prometheus_client import CollectorRegistry

from cluster.replica import LocalReplica
from cluster.replica.record_machine import RecordStateMachine, in_memory_state_machine
from cluster.replica.state import StateReplica
from services.telemetry.drops import DropCounters
from services.telemetry.series import Labels, Matcher
from services.telemetry.tsdb.config import TsdbSection
from services.telemetry.tsdb.labels import make_labels
from services.telemetry.tsdb.machine import TsdbMachine
from services.telemetry.tsdb.state import TsdbState
from services.telemetry.tsdb.store import TimeSeriesStore

NOW_MS = 1_800_000_000_000


def series(name: str, **labels: str) -> Labels:
    return make_labels([("__name__", name), *labels.items()])


class LocalStore(TimeSeriesStore):
    """A store whose maintenance runs only when a test calls it. It is its own clock."""

    def __init__(self, **settings: Any) -> None:
        self.now_ms = NOW_MS
        self.disk_error = ""
        self.machine = TsdbMachine(in_memory_state_machine(TsdbState))
        self.local = LocalReplica(self.machine)
        super().__init__(
            StateReplica(self.local, self.machine),
            TsdbSection(**settings),
            clock=self,
            retention_clock=self,
            reject_reason=lambda: self.disk_error,
            registry=CollectorRegistry(),
            drops=DropCounters(self, CollectorRegistry()),
        )

    def dropped(self) -> dict[tuple[str, str], int]:
        """Returns the number of dropped items by kind and reason."""
        return {key: entry.count for key, entry in self.drops.entries.items()}

    def wall_s(self) -> float:
        return self.now_ms / 1000

    monotonic_s = wall_s

    def restart(self) -> None:
        """Rebuilds the state from its records."""
        self.machine.state = TsdbState(self.state.engine)

    async def install_snapshot(self) -> None:
        """Replaces the state with its own snapshot."""
        await self.machine.restore(_snapshot(self.machine))

    async def maintain(self) -> None:
        """Does all maintenance that is due."""
        for _ in range(100):
            if not await self.maintenance.step():
                return
        raise AssertionError("the maintenance does not finish")

    async def read_bits(
        self, matchers: Sequence[Matcher] = (), start_ms: int = 0, end_ms: int = 1 << 62
    ) -> dict[Labels, list[tuple[int, int]]]:
        """Returns the times and value bits of the selected series."""
        found: dict[Labels, list[tuple[int, int]]] = {}
        async for block in self.select(matchers, start_ms, end_ms):
            samples = list(zip(block.times_ms.tolist(), block.values.view(np.int64).tolist(), strict=True))
            for labels, start, end in zip(block.labels, block.offsets[:-1], block.offsets[1:], strict=True):
                assert labels not in found
                found[labels] = samples[start:end]
        return found

    async def read(self, *matchers: Matcher) -> dict[Labels, list[float]]:
        """Returns the values of the selected series."""
        return {
            labels: np.array([bits for _, bits in samples]).view(np.float64).tolist()
            for labels, samples in (await self.read_bits(matchers)).items()
        }


async def _snapshot(machine: RecordStateMachine[TsdbState]) -> AsyncIterator[bytes]:
    for chunk in machine.snapshot():
        yield chunk


@asynccontextmanager
async def local_store(**settings: Any) -> AsyncIterator[LocalStore]:
    """Yields a store that accepts writes."""
    store = LocalStore(**settings)
    tasks = [asyncio.create_task(each.batcher.run()) for each in (store._writer, store._exemplars)]
    try:
        yield store
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
