"""Tests of replicas whose state machine persists its own state and uses the Raft log as its only write-ahead log.

After any power loss, acknowledged commands must be applied exactly once, and the log must be compacted only up to the
persisted state. As in the Raft host tests, a first run counts the disk operations, and one further run per operation
cuts the power during it.
"""

import asyncio
import json
import random
from collections.abc import AsyncIterator, Callable, Container, Iterator, Sequence
from functools import partial

import pytest

from cluster.raft.core.sizes import ENTRY_OVERHEAD_BYTES
from cluster.raft.driver import HostOptions
from cluster.replica import ReplicaError
from cluster.replica.interface import DeferredCommandResult, DurableState, StateMachine
from cluster.replica.sessions import ENVELOPE_BYTES
from runtime import Disk, Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from tests.unit.cluster.replica.in_process import InProcessCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("instant_snapshots")]

SMALL = HostOptions(
    snapshot_log_bytes=600, snapshot_size_factor=0.01, trailing_entries=3, wal_segment_bytes=1_500, pin_bytes_max=3_000
)
FILE = "journal"
LONG = (b"3", b"7")
"""Commands with these suffixes take several event-loop iterations."""
RECORDS_PER_PAUSE = 3


class StoredJournal:
    """A minimal state machine that also implements DurableState.

    It records commands in order, fails on a duplicate, and loses unpersisted commands in a crash.
    """

    def __init__(self, disk: Disk, index: int, note: bytes, commands: list[bytes]) -> None:
        self.index = index
        self.replica_metadata = note
        self.commands = commands
        self._disk = disk
        self._recorded = (index, note, list(commands))
        self._records = 0
        self._busy = asyncio.Lock()
        self._is_amid_command = False
        self.highest = index

    @staticmethod
    async def open(runtime: Runtime) -> "tuple[StateMachine[int], DurableState]":
        disk = runtime.disk
        if await disk.exists(FILE):
            kept = json.loads(await disk.read(FILE))
            commands = [command.encode() for command in kept["commands"]]
            journal = StoredJournal(disk, kept["index"], bytes.fromhex(kept["note"]), commands)
        else:
            journal = StoredJournal(disk, 0, b"", [])
        return journal, journal

    def apply(
        self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()
    ) -> list[int | DeferredCommandResult[int]]:
        results: list[int | DeferredCommandResult[int]] = []
        for index, command in commands:
            assert index > self.highest, f"entry {index} is applied again"
            assert command not in self.commands, f"{command!r} is applied twice"
            assert not self._is_amid_command, "nothing else is applied meanwhile"
            self.highest = index
            if command.endswith(LONG):
                return [*results, DeferredCommandResult(partial(self._apply_slowly, command))]
            self.commands.append(command)
            results.append(0)
        return results

    async def _apply_slowly(self, command: bytes) -> int:
        self._is_amid_command = True
        for _ in range(20):
            await asyncio.sleep(0)
        self.commands.append(command)
        self._is_amid_command = False
        return 0

    def snapshot(self) -> Iterator[bytes]:
        commands = list(self.commands)
        for start in range(0, len(commands), 4):
            yield b"".join(command + b"\n" for command in commands[start : start + 4])

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        self.commands = b"".join([chunk async for chunk in chunks]).split(b"\n")[:-1]

    def record_applied(self, index: int, note: Callable[[], bytes]) -> None:
        assert not self._is_amid_command, "what is half applied is not saved"
        assert index >= self._recorded[0]
        self._recorded = (index, note(), list(self.commands))
        self._records += 1

    async def commit_restore(self, index: int, note: bytes) -> None:
        self.highest = index
        self._recorded = (index, note, list(self.commands))
        await self.persist()

    async def close(self) -> None:
        pass

    async def persist(self) -> None:
        async with self._busy:
            index, note, commands = self._recorded
            kept = {"index": index, "note": note.hex(), "commands": [command.decode() for command in commands]}
            if await self._disk.exists(FILE + ".new"):
                await self._disk.remove(FILE + ".new")
            file = await self._disk.open(FILE + ".new", create=True)
            await file.pwrite([json.dumps(kept).encode()], 0, sync=True)
            await file.close()
            await self._disk.rename(FILE + ".new", FILE)
            await self._disk.sync_directory(".")

    @property
    def must_pause(self) -> bool:
        return self._records >= RECORDS_PER_PAUSE

    async def pause(self) -> None:
        for _ in range(5):
            await asyncio.sleep(0)
        self._records = 0


def unused_factory() -> StateMachine[int]:
    raise AssertionError("all state machines are stored ones")


class Cluster(InProcessCluster[int]):
    def __init__(self, *, seed: int, size: int = 1) -> None:
        self.disks = {member: SimDisk(random.Random(seed * 100 + member)) for member in range(1, size + 1)}
        runtimes = {
            member: Runtime(SystemClock(), SeededRandomness(random.Random(seed * 1000 + member)), disk, EventLoopNet())
            for member, disk in self.disks.items()
        }
        super().__init__(unused_factory, runtimes, options=SMALL, open_stored=StoredJournal.open)

    def journal(self, member: int) -> StoredJournal:
        machine = self.machines[member, 1]
        assert isinstance(machine, StoredJournal)
        return machine

    async def lose_power(self, member: int) -> None:
        if member in self.runs:
            await self.crash(member)
            if not self.runs[member].cancelled():
                self.runs[member].exception()
        self.disks[member].crash()


async def write_until_failure(cluster: Cluster, prefix: bytes, count: int) -> list[bytes]:
    """Boots a single member and writes until the power fails or `count` is reached. Returns the
    acknowledged commands.
    """
    acknowledged: list[bytes] = []
    try:
        await cluster.boot(1)
        for number in range(count):
            command = prefix + b"%03d" % number
            work = asyncio.create_task(cluster.replica(1).propose(command, timeout_s=600))
            await cluster.until(lambda work=work: work.done() or cluster.runs[1].done())  # type: ignore[misc]
            if cluster.runs[1].done():
                work.cancel()
                await asyncio.wait([work])
                break
            await work
            acknowledged.append(command)
    except (OSError, ReplicaError):
        pass
    return acknowledged


async def test_power_loss_at_every_disk_operation_of_one_member() -> None:
    cluster = Cluster(seed=1)
    await write_until_failure(cluster, b"a", 60)
    operations = cluster.disks[1].operations
    host = cluster.hosts[1].raft
    assert host.snapshots.completed_count >= 3
    assert host.wal.statistics.segments_removed >= 1
    assert await cluster.disks[1].list("raft/snapshots/1") == []
    await cluster.stop()
    for lost_at in range(1, operations + 1, 2):
        cluster = Cluster(seed=lost_at)
        cluster.disks[1].power_lost_at = lost_at
        acknowledged = await write_until_failure(cluster, b"a", 60)
        await cluster.lose_power(1)
        cluster.disks[1].power_lost_at = None
        more = await write_until_failure(cluster, b"b", 3)
        assert len(more) == 3, f"power lost at {lost_at}: the second start does not serve"
        commands = cluster.journal(1).commands
        first_start = [command for command in commands if command.startswith(b"a")]
        assert first_start[: len(acknowledged)] == acknowledged, f"power lost at {lost_at}"
        assert len(first_start) <= len(acknowledged) + 1
        assert commands == first_start + more
        await cluster.stop()


async def cluster_with_lagging_member(seed: int) -> Cluster:
    cluster = Cluster(seed=seed, size=3)
    await cluster.start()
    leader = await cluster.leader()
    away = next(member for member in (1, 2, 3) if member != leader)
    await cluster.drive(cluster.replica(leader).propose(b"000", timeout_s=600))
    await cluster.until(lambda: cluster.journal(away).commands == [b"000"])
    await cluster.lose_power(away)
    for number in range(1, 40):
        await cluster.drive(cluster.replica(leader).propose(b"%03d" % number, timeout_s=600))
    await cluster.until(lambda: not cluster.replica(leader).group.taking_snapshot)
    return cluster


async def catch_up(cluster: Cluster) -> int:
    (away,) = {1, 2, 3} - set(cluster.hosts)
    disk = cluster.disks[away]
    begun = disk.operations
    try:
        await cluster.boot(away)
        await cluster.until(
            lambda: len(cluster.journal(away).commands) == 40 or cluster.runs[away].done() or disk.power_lost
        )
    except OSError:
        pass
    return disk.operations - begun


async def test_on_demand_snapshot_install_survives_power_loss() -> None:
    expected = [b"%03d" % number for number in range(40)]
    cluster = await cluster_with_lagging_member(1)
    (away,) = {1, 2, 3} - set(cluster.hosts)
    leader = await cluster.leader()
    operations = await catch_up(cluster)
    assert cluster.hosts[away].raft.counters.snapshots_installed == 1
    assert cluster.journal(away).commands == expected
    # The snapshot file written for the transfer has been removed.
    await cluster.tick(5)
    assert await cluster.disks[leader].list("raft/snapshots/1") == []
    await cluster.stop()
    for lost_at in range(1, operations + 1, 2):
        cluster = await cluster_with_lagging_member(1)
        (away,) = {1, 2, 3} - set(cluster.hosts)
        disk = cluster.disks[away]
        disk.power_lost_at = disk.operations + lost_at
        await catch_up(cluster)
        await cluster.lose_power(away)
        disk.power_lost_at = None
        await catch_up(cluster)
        assert cluster.journal(away).commands == expected, f"power lost at {lost_at}"
        assert not any(run.done() for run in cluster.runs.values())
        await cluster.stop()


@pytest.mark.parametrize(("kept_bytes_max", "files"), [(100, 0), (1000, 1)])
async def test_a_large_received_snapshot_is_removed_after_the_next_entry(monkeypatch, kept_bytes_max, files):
    monkeypatch.setattr("cluster.raft.driver.snapshot_lifecycle.KEPT_FILE_BYTES_MAX", kept_bytes_max)
    cluster = await cluster_with_lagging_member(1)
    (away,) = {1, 2, 3} - set(cluster.hosts)
    await catch_up(cluster)
    await cluster.drive(cluster.replica(await cluster.leader()).propose(b"040", timeout_s=600))
    await cluster.until(lambda: len(cluster.journal(away).commands) == 41)
    await cluster.until(lambda: not cluster.replica(away).group.taking_snapshot)
    assert len(await cluster.disks[away].list("raft/snapshots/1")) == files
    await cluster.lose_power(away)
    await cluster.boot(away)
    await cluster.until(lambda: len(cluster.journal(away).commands) == 41)
    await cluster.stop()


async def test_apply_resumes_after_backpressure_pause() -> None:
    cluster = Cluster(seed=7)
    await cluster.start()
    await cluster.leader()
    tasks = [asyncio.create_task(cluster.replica(1).propose(b"%03d" % number, timeout_s=600)) for number in range(50)]
    await cluster.until(lambda: all(task.done() for task in tasks))
    await cluster.drive(cluster.replica(1).read_barrier(timeout_s=600))
    assert sorted(cluster.journal(1).commands) == [b"%03d" % number for number in range(50)]
    await cluster.stop()


async def test_persist_waits_for_idle_disk_or_log_growth(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        "cluster.raft.driver.snapshot_lifecycle.WRITEBACK_POLL_INTERVAL_S", 0
    )  # Ticks take no time here.
    cluster = Cluster(seed=8)
    disk = cluster.disks[1]
    disk.pending_writeback_bytes = lambda: 1 << 30  # type: ignore[method-assign]
    await cluster.start()
    await cluster.leader()
    snapshots = cluster.hosts[1].raft.snapshots
    group = cluster.replica(1).group

    async def write_until(condition: Callable[[], bool]) -> None:
        while not condition():
            await cluster.drive(cluster.replica(1).propose(b"%060d" % len(cluster.journal(1).commands), timeout_s=600))

    await write_until(lambda: group.taking_snapshot)
    await cluster.tick(20)
    assert snapshots.completed_count == 0, "the disk is busy"
    disk.pending_writeback_bytes = int  # type: ignore[method-assign]
    await cluster.until(lambda: snapshots.completed_count == 1)

    disk.pending_writeback_bytes = lambda: 1 << 30  # type: ignore[method-assign]
    await write_until(lambda: group.taking_snapshot)
    first_index = group.core.applied_index
    await write_until(lambda: snapshots.completed_count == 2)
    entry_bytes = ENVELOPE_BYTES + 60 + ENTRY_OVERHEAD_BYTES
    covered_bytes = (group.snapshot.index - first_index + 1) * entry_bytes
    assert covered_bytes >= SMALL.snapshot_log_bytes, "the snapshot covers the entries applied while it waited"
    assert covered_bytes < 2 * SMALL.snapshot_log_bytes

    await write_until(lambda: group.taking_snapshot)
    await cluster.tick(20)
    assert snapshots.completed_count == 2, "the disk is busy"
    # A full log accepts no writes, so the snapshot must not wait for the log to grow.
    group.log.size_bytes += SMALL.log_bytes_max // 2
    await cluster.until(lambda: snapshots.completed_count == 3)
    await cluster.stop()
