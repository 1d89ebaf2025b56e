"""Tests that replaying a long log at startup reports progress and does not block the event loop."""

import asyncio
import random
from collections.abc import AsyncIterator, Container, Iterator, Sequence
from itertools import pairwise

import pytest

from cluster.raft.core.types import Configuration, EntryKind, HardState, LogEntry, SnapshotMeta
from cluster.raft.driver import HostOptions
from cluster.raft.driver.group import APPLY_ENTRIES_MAX
from cluster.raft.driver.records import CheckpointRecord, encode_checkpoint, encode_entries
from cluster.raft.driver.startup import RECORDS_PER_STEP
from cluster.replica.host import ReplicaHost
from cluster.replica.sessions import ENVELOPE, ENVELOPE_VERSION
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from storage.wal import Payload, Wal
from tests.unit.cluster.raft.driver.memory_network import InMemoryNetwork

ENTRIES = 100_000
ENTRIES_PER_RECORD = 10


class Counter:
    def __init__(self) -> None:
        self.applied = 0

    def apply(self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()) -> list[None]:
        self.applied += len(commands)
        return [None] * len(commands)

    def snapshot(self) -> Iterator[bytes]:
        yield b"%d" % self.applied

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        self.applied = int(b"".join([chunk async for chunk in chunks]))


class WorkClock(SystemClock):
    """A clock that advances only when commands are applied."""

    def __init__(self) -> None:
        self.now_s = 0.0

    def monotonic_s(self) -> float:
        return self.now_s


class SlowCounter(Counter):
    """A state machine that takes 50 µs per 128 bytes of a command, like a put."""

    def __init__(self, clock: WorkClock) -> None:
        super().__init__()
        self.clock = clock

    def apply(self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()) -> list[None]:
        self.clock.now_s += sum(len(command) for _, command in commands) / 128 * 50e-6
        return super().apply(commands, asked)


async def write_log(runtime: Runtime, entries_count: int = ENTRIES, command: bytes = b"") -> None:
    wal, recovered = await Wal.open(runtime.disk, "raft/wal", random=runtime.random, clock=runtime.clock)
    await recovered.drain()
    first = SnapshotMeta(0, 0, Configuration(voters=frozenset({1})))
    records: list[Payload] = [encode_checkpoint(CheckpointRecord(1, HardState(1, 1, entries_count), 0, 0, first, True))]
    for start in range(1, entries_count + 1, ENTRIES_PER_RECORD):
        entries = [
            LogEntry(index, 1, EntryKind.COMMAND, ENVELOPE.pack(ENVELOPE_VERSION, 1, 1, index, index) + command)
            for index in range(start, start + ENTRIES_PER_RECORD)
        ]
        records += [record for _, _, record in encode_entries(1, entries)]
    await wal.append(records)
    await wal.close()


@pytest.mark.slow
async def test_log_replay_yields_to_event_loop() -> None:
    source = random.Random(1)
    runtime = Runtime(SystemClock(), SeededRandomness(source), SimDisk(source), EventLoopNet())
    await write_log(runtime)
    machine = Counter()
    turns = 0
    seen = [0]

    async def watch() -> None:
        nonlocal turns
        while True:
            turns += 1
            seen.append(machine.applied)
            await asyncio.sleep(0)

    watching = asyncio.create_task(watch())
    read: list[tuple[int, int]] = []
    host = await ReplicaHost.open(
        runtime,
        "raft",
        member_id=1,
        voters=[1],
        transport=InMemoryNetwork().transport(1),
        options=HostOptions(tick_s=None),
        progress=lambda done, total: read.append((done, total)),
    )
    assert turns >= ENTRIES // ENTRIES_PER_RECORD // RECORDS_PER_STEP
    assert read == sorted(read)
    assert 0 < read[-1][0] <= read[-1][1]
    replica = await host.open_replica(1, machine)
    assert replica.replay_progress == (0, ENTRIES)
    running = asyncio.create_task(host.run())
    told = set()
    while machine.applied < ENTRIES:
        assert not running.done()
        told.add(replica.replay_progress)
        await asyncio.sleep(0)
    assert replica.replay_progress == (ENTRIES, ENTRIES)
    assert len(told) > 100
    assert max(after - before for before, after in pairwise(seen)) <= APPLY_ENTRIES_MAX
    watching.cancel()
    await host.stop(hand_over_s=0)
    await running


async def test_replay_of_large_entries_yields_by_elapsed_time() -> None:
    source = random.Random(1)
    clock = WorkClock()
    runtime = Runtime(clock, SeededRandomness(source), SimDisk(source), EventLoopNet())
    await write_log(runtime, 1000, command=bytes(128 * 100))
    host = await ReplicaHost.open(
        runtime,
        "raft",
        member_id=1,
        voters=[1],
        transport=InMemoryNetwork().transport(1),
        options=HostOptions(tick_s=None),
    )
    machine = SlowCounter(clock)
    await host.open_replica(1, machine)
    running = asyncio.create_task(host.run())
    seen_s = [0.0]
    while machine.applied < 1000:
        assert not running.done()
        seen_s.append(clock.now_s)
        await asyncio.sleep(0)
    assert max(after - before for before, after in pairwise(seen_s)) <= 0.02
    await host.stop(hand_over_s=0)
    await running
