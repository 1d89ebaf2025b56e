"""Tests the log that persists an in-memory state: appends, garbage collection and recovery."""

import random

import pytest

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest
from cluster.raft.driver import HostOptions
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from services.kv import commands
from services.kv.backend import state_log
from services.kv.backend.durable import OnDiskState
from services.kv.backend.engines import DIRECTORY, DurableKvState, EngineChoice, open_engine, open_state
from services.kv.backend.relocation import StateRelocation
from services.kv.backend.state import DamagedState
from services.kv.backend.state_log import LoggedState
from services.kv.mvcc import index_builder
from services.kv.mvcc.index_builder import IndexRows
from services.kv.state_machine import KvStateMachine
from tests.unit.cluster.replica.in_process import InProcessCluster

ENGINE_SEQUENCE: tuple[EngineChoice, ...] = (
    "auto",
    "lsm",
    "auto",
    "btree",
    "auto",
    "memory",
    "auto",
    "btree",
    "lsm",
    "memory",
)


class Member:
    """A state machine on a `LoggedState`, driven without Raft."""

    def __init__(self, runtime: Runtime, state: LoggedState) -> None:
        self.runtime = runtime
        self.state = state
        self.machine = KvStateMachine(backend=state)
        self.index = state.index

    @staticmethod
    async def boot(disk: SimDisk) -> "Member":
        runtime = Runtime(SystemClock(), SeededRandomness(random.Random(1)), disk, EventLoopNet())
        return Member(runtime, await LoggedState.open(runtime, "state/memory"))

    def apply(self, *applied: bytes) -> None:
        self.machine.apply([(self.index + position, command) for position, command in enumerate(applied, 1)])
        self.index += len(applied)
        self.state.record_applied(self.index, lambda: b"note")

    def put(self, key: bytes, value: bytes = b"v", lease: int = 0) -> None:
        self.apply(commands.encode(commands.PUT, PutRequest(key=key, value=value, lease=lease)))

    def delete(self, key: bytes) -> None:
        self.apply(commands.encode(commands.DELETE_RANGE, DeleteRangeRequest(key=key)))

    def compact(self) -> None:
        revision = self.machine.store.revision
        self.apply(commands.encode(commands.COMPACT, CompactionRequest(revision=revision)))
        while self.machine.store.reclaim_history(100):
            pass

    def content(self) -> bytes:
        return b"".join(self.machine.snapshot())


async def test_delete_compacted_before_persist_stays_deleted() -> None:
    disk = SimDisk(random.Random(1))
    member = await Member.boot(disk)
    member.put(b"a")
    await member.state.persist()
    member.delete(b"a")
    member.put(b"b")
    member.compact()
    assert member.machine.store.key_history(b"a") is None
    await member.state.persist()
    again = await Member.boot(disk)
    assert [key for key, _ in again.machine.store.live.items()] == [b"b"]
    assert again.content() == member.content()


async def test_persist_writes_only_changes_since_last_persist() -> None:
    disk = SimDisk(random.Random(1))
    member = await Member.boot(disk)
    for number in range(3000):
        member.put(b"%d" % number)
    await member.state.persist()
    held = member.state.wal.bytes_total
    member.put(b"one more")
    await member.state.persist()
    assert member.state.wal.bytes_total - held < 1000
    assert (await Member.boot(disk)).content() == member.content()


async def test_startup_does_not_resort_sorted_run(monkeypatch: pytest.MonkeyPatch) -> None:
    source = random.Random(1)
    disk = SimDisk(source)
    member = await Member.boot(disk)
    for _ in range(index_builder.RUN_ROWS):
        member.put(b"%x" % source.getrandbits(64))
    await member.state.persist()

    def refuse(_: IndexRows) -> None:
        raise AssertionError("sorted again")

    monkeypatch.setattr(IndexRows, "sorted_by_key", refuse)
    assert (await Member.boot(disk)).content() == member.content()


async def test_mostly_garbage_log_is_rewritten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_log, "GARBAGE_ROWS_MIN", 50)
    monkeypatch.setattr(state_log, "SEGMENT_BYTES", 4000)
    disk = SimDisk(random.Random(1))
    member = await Member.boot(disk)
    for turn in range(100):
        member.apply(commands.encode(commands.LEASE_GRANT, LeaseGrantRequest(ID=turn + 1, TTL=5)))
        for key in (b"a", b"b", b"c"):
            member.put(key, b"%d" % turn, lease=turn + 1)
        member.compact()
        await member.state.persist()
    assert member.state.wal.bytes_total < 20_000
    assert member.state.wal.statistics.segments_removed > 2
    assert (await Member.boot(disk)).content() == member.content()


async def test_state_migrates_between_engines_and_auto_keeps_current() -> None:
    disk = SimDisk(random.Random(1))
    member = await Member.boot(disk)
    member.put(b"a")
    member.put(b"b")
    await member.state.persist()
    await member.state.close()
    present: type[DurableKvState] = LoggedState
    for engine in ENGINE_SEQUENCE:
        moved = await open_state(engine, member.runtime, keep=True, replaceable=False)
        present = {"auto": present, "memory": LoggedState}.get(engine, OnDiskState)
        assert type(moved) is present
        assert (moved.index, moved.replica_metadata) == (2, b"note"), engine
        assert b"".join(KvStateMachine(backend=moved).snapshot()) == member.content()
        await moved.close()
        assert bool(await disk.list("state/memory")) is (present is LoggedState)


async def test_compaction_during_relocation_applies_to_both_engines() -> None:
    member = await Member.boot(SimDisk(random.Random(1)))
    member.put(b"a")
    member.put(b"b")
    move = StateRelocation(
        member.machine,
        member.state,
        await open_engine("lsm", member.runtime, DIRECTORY, keep=False),
        member.runtime.disk,
    )
    await move.copy_records()
    member.delete(b"a")
    member.put(b"b", b"new")
    member.compact()
    store = member.machine.store
    content = member.content()
    records = [*store.engine.scan()]
    target = move.switch_to_target()
    assert [*store.engine.scan()] == records
    assert member.content() == content
    await move.clean_up()
    await target.close()


async def test_leftover_log_after_interrupted_migration_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_log, "SEGMENT_BYTES", 4096)
    disk = SimDisk(random.Random(1))
    member = await Member.boot(disk)
    for number in range(20):
        member.put(b"%d" % number, b"v" * 1000)
        await member.state.persist()
    await member.state.close()
    names = sorted(await disk.list("state/memory"))
    assert len(names) > 2
    remove = disk.remove

    async def remove_but_the_first(path: str) -> None:
        if path == f"state/memory/{names[0]}":
            raise OSError("the power is gone")
        await remove(path)

    monkeypatch.setattr(disk, "remove", remove_but_the_first)
    with pytest.raises(OSError, match="power"):
        await open_state("lsm", member.runtime, keep=True, replaceable=False)
    monkeypatch.undo()
    moved = await open_state("auto", member.runtime, keep=True, replaceable=False)
    assert (type(moved), moved.index) == (OnDiskState, 20)
    assert b"".join(KvStateMachine(backend=moved).snapshot()) == member.content()
    assert not await disk.list("state/memory")


async def test_a_new_state_begins_in_memory() -> None:
    runtime = Runtime(SystemClock(), SeededRandomness(random.Random(1)), SimDisk(random.Random(1)), EventLoopNet())
    assert type(await open_state("auto", runtime, keep=False, replaceable=False)) is LoggedState


async def test_corrupt_log_raises_unless_state_is_replaceable() -> None:
    disk = SimDisk(random.Random(1))
    member = await Member.boot(disk)
    member.put(b"a")
    await member.state.persist()
    await member.state.wal.append([b"\xc1"])
    with pytest.raises(DamagedState):
        await open_state("memory", member.runtime, keep=True, replaceable=False)
    fresh = await open_state("memory", member.runtime, keep=True, replaceable=True)
    assert fresh.index == 0


@pytest.mark.usefixtures("instant_snapshots")
async def test_data_directory_from_earlier_release_is_readable() -> None:
    source = random.Random(1)
    disk = SimDisk(source)
    runtimes = {1: Runtime(SystemClock(), SeededRandomness(source), disk, EventLoopNet())}
    options = HostOptions(snapshot_log_bytes=1000, snapshot_size_factor=0.01, trailing_entries=3)
    before = InProcessCluster(KvStateMachine, runtimes, options=options)
    await before.start()
    for number in range(50):
        put = commands.encode(commands.PUT, PutRequest(key=b"%d" % number, value=b"v"))
        await before.drive(before.replica(1).propose(put, timeout_s=600))
    await before.until(lambda: not before.replica(1).group.taking_snapshot)
    assert before.replica(1).group.snapshot.index > 10
    expected = b"".join(before.machines[1, 1].snapshot())
    await before.stop()

    async def open_logged(runtime: Runtime) -> tuple[KvStateMachine, LoggedState]:
        state = await LoggedState.open(runtime, "state/memory")
        return KvStateMachine(backend=state), state

    # The second start reads what the first start wrote.
    for _ in range(2):
        disk.crash()
        after = InProcessCluster(KvStateMachine, runtimes, options=options, open_stored=open_logged)
        await after.start()
        await after.drive(after.replica(1).read_barrier(timeout_s=600))
        assert b"".join(after.machines[1, 1].snapshot()) == expected
        await after.stop()


async def test_removal_succeeds_after_a_crash_left_the_temporary_file_of_its_marker() -> None:
    disk = SimDisk(random.Random(1))
    await Member.boot(disk)
    file = await disk.open(f"state/memory/{state_log.REMOVAL_MARKER_FILE}.new", create=True)
    await file.close()
    await state_log.remove_state_log(disk, "state/memory")
    assert not await state_log.state_log_exists(disk, "state/memory")
