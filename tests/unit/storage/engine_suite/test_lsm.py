"""The shared engine suite on the LSM engine."""

import asyncio
import random
from typing import ClassVar

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule

from runtime.failpoints import arm, disarm_all, registered_names
from runtime.sim import PowerLost, SeededRandomness
from storage.engine import DurableEngine
from storage.lsm import LsmEngine, LsmOptions
from storage.merge_operators import AppendOperator
from tests.unit.storage.engine_suite.durable import WRITES_BETWEEN_CRASHES_MIN, DurableEngineMachine, PendingCall
from tests.unit.storage.engine_suite.machine import CHANGES, Change

SMALL = LsmOptions(
    memtable_bytes_max=20_000,
    level0_tables_compact=2,
    level0_tables_slow=4,
    level0_tables_stop=6,
    level1_bytes=30_000,
    level_growth=2,
    table_bytes_max=10_000,
    block_cache_bytes=5_000,
    row_cache_bytes=2_000,
    block_bytes=1_000,
    manifest_segment_bytes=2_000,
)
"""Limits small enough that fifty steps trigger flushes, compactions through all levels, stalls and
manifest rollovers.
"""
CHECKPOINTS_MAX = 4
SETTINGS = settings(max_examples=40, stateful_step_count=50, deadline=None, derandomize=True)


class FrozenClock:
    def wall_s(self) -> float:
        return 0.0

    def monotonic_s(self) -> float:
        return 0.0


class LsmMachine(DurableEngineMachine):
    options: ClassVar[LsmOptions] = SMALL
    checkpoints = 0

    async def open(self, path: str) -> DurableEngine:
        return await LsmEngine.open(
            self.disk,
            path,
            clock=FrozenClock(),
            random=SeededRandomness(random.Random(7)),
            options=self.options,
            operator=AppendOperator(),
        )

    @precondition(lambda self: self.checkpoints < CHECKPOINTS_MAX)
    @rule()
    def begin_checkpoint(self) -> None:
        """Starts a checkpoint, which must contain the state at the time of the request."""
        self.checkpoints += 1
        path = f"copies/{self.checkpoints}"
        content = self.content

        async def begin() -> asyncio.Task[None]:
            task = asyncio.get_running_loop().create_task(self.lsm.checkpoint(path))
            # The checkpoint is requested only when its task first runs.
            await asyncio.sleep(0)
            return task

        async def read() -> dict[bytes, bytes]:
            copy = await self.open(path)
            try:
                return dict(copy.scan())
            finally:
                await copy.close()

        def look() -> None:
            assert self.run(read()) == content

        self.pending_calls.append(PendingCall(self.run(begin()), 0, look))

    @rule()
    def compact(self) -> None:
        number = self.first + len(self.states) - 1
        self.run(self.lsm.compact())
        self.mark_durable(number)

    @precondition(lambda self: self.calm >= WRITES_BETWEEN_CRASHES_MIN)
    @rule(
        site=st.sampled_from([site for site in registered_names() if site.startswith("lsm.")]),
        skip=st.integers(0, 2),
        what=st.sampled_from(["flush", "compact", "checkpoint"]),
        changes=st.lists(CHANGES, min_size=1, max_size=4),
    )
    def crash_at(self, site: str, skip: int, what: str, changes: list[Change]) -> None:
        """Cuts the power at a failpoint in a flush, a compaction or a manifest switch."""

        def lose() -> None:
            self.disk.power_lost = True
            raise PowerLost

        self.crashes += 1
        for change in changes:
            self.write_one(change)
        number = self.first + len(self.states) - 1
        arm(site, lose, skip=skip)
        try:
            if what == "flush":
                self.run(self.lsm.flush())
            elif what == "compact":
                self.run(self.lsm.compact())
            else:
                self.run(self.lsm.checkpoint(f"copies/at-{self.crashes}"))
        except OSError as error:
            if not self.disk.power_lost:
                raise AssertionError("only a power loss may break it") from error
        else:
            if what != "checkpoint":
                self.mark_durable(number)
        finally:
            disarm_all()
        self.lose_power([])

    @property
    def lsm(self) -> LsmEngine:
        assert isinstance(self.engine, LsmEngine)
        return self.engine


TestLeveled = LsmMachine.TestCase
TestLeveled.settings = SETTINGS
