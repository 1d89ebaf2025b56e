"""Tests that the shared log's queue completes appends in order, whether they are written inline or asynchronously."""

import asyncio
import random
from typing import cast

from cluster.raft.core.types import HardState, Ready
from cluster.raft.driver.group import RaftGroup
from cluster.raft.driver.log_queue import WalWriteQueue
from runtime.real import SystemClock
from runtime.sim import SeededRandomness, SimDisk
from storage.wal import Wal


class StubGroup:
    """A stub group with only the fields that the queue uses for Readys that contain only a hard state."""

    def __init__(self) -> None:
        self.group_id = 1
        self.hard_state = HardState(1, 0, 0)
        self.hard_state_unsaved = False
        self.writes_in_flight = 0


class Fixture:
    def __init__(self, wal: Wal) -> None:
        self.wal = wal
        self.stub = StubGroup()
        self.failures: list[BaseException] = []
        self.woken = 0
        self.queue = WalWriteQueue(wal, self._wake, self.failures.append)

    def _wake(self) -> None:
        self.woken += 1

    def add(self, number: int) -> None:
        self.stub.hard_state_unsaved = True
        self.queue.enqueue_ready(cast(RaftGroup, self.stub), Ready(number, must_sync=True))

    def finished(self) -> list[int]:
        return [written.ready.number for written in self.queue.take_completed_writes() if written.ready is not None]


async def fixture(disk: SimDisk) -> Fixture:
    wal, recovered = await Wal.open(disk, "wal", random=SeededRandomness(random.Random(1)), clock=SystemClock())
    assert [lsn async for lsn, _ in recovered] == []
    return Fixture(wal)


async def test_inline_append_completes_immediately() -> None:
    disk = SimDisk(random.Random(1))
    made = await fixture(disk)
    made.wal.sync_policy.is_inline = True
    made.add(1)
    made.add(2)
    syncs = disk.syncs
    assert made.queue.append(on_the_spot=True)
    assert disk.syncs == syncs + 1
    assert not made.queue.has_queued_records
    assert made.finished() == [1, 2]
    assert made.stub.writes_in_flight == 0
    assert not made.queue.append(on_the_spot=True), "there is nothing to append"
    await made.wal.close()


async def test_append_is_asynchronous_when_inline_is_disallowed() -> None:
    made = await fixture(SimDisk(random.Random(1)))
    made.wal.sync_policy.is_inline = True
    made.add(1)
    assert not made.queue.append(on_the_spot=False)
    assert made.finished() == []
    await made.queue.wait_durable()
    assert made.finished() == [1]
    assert made.woken == 1
    await made.wal.close()


async def test_inline_and_asynchronous_appends_complete_in_order() -> None:
    made = await fixture(SimDisk(random.Random(1)))
    source = random.Random(2)
    number = 0
    finished = []
    for _ in range(300):
        for _ in range(source.randrange(3)):
            number += 1
            made.add(number)
        made.wal.sync_policy.is_inline = True
        made.queue.append(on_the_spot=source.random() < 0.7)
        for _ in range(source.randrange(4)):
            await asyncio.sleep(0)
        finished += made.finished()
    await made.queue.wait_durable()
    await asyncio.sleep(0)
    finished += made.finished()
    assert finished == list(range(1, number + 1))
    assert not made.failures
    await made.wal.close()


async def test_inline_append_failure_is_raised() -> None:
    disk = SimDisk(random.Random(1))
    made = await fixture(disk)
    made.wal.sync_policy.is_inline = True
    made.add(1)
    disk.fail_syncs = 1
    try:
        made.queue.append(on_the_spot=True)
    except OSError:
        assert made.finished() == []
    else:
        raise AssertionError("the failure was swallowed")
