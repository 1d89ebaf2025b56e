"""Compares a durable state under random power failures with an in-memory reference.

A log of random commands is applied in batches to a state machine on each backend over a SimDisk. A seed decides when to
flush, pause, restore a snapshot and crash. After each crash, the recovered state must be at a batch boundary no older
than the last flush, and byte-identical to the reference at that index. Applying the rest of the log must produce the
same final state.
"""

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

import pytest

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    LeaseCheckpoint as CheckpointItem,
)
from cluster.pb.orrery.kv.v1.command_pb2 import LeaseCheckpoint, LessorEpoch, MemberAttributes
from cluster.replica.engine_directory import EngineDirectory
from runtime import Clock, Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from services.kv import commands
from services.kv.backend import stored_index
from services.kv.backend.durable import OnDiskState
from services.kv.backend.engines import DIRECTORY, DurableKvState, open_engine, open_state
from services.kv.backend.relocation import StateRelocation
from services.kv.backend.state_log import LoggedState
from services.kv.mvcc.revision_hash import hash_records
from services.kv.state_machine import KvStateMachine
from storage.btree import BTreeEngine
from storage.engine import DurableEngine
from storage.lsm import LsmEngine, LsmOptions

pytestmark = pytest.mark.slow

COMMANDS = 120
KEYS = [b"a", b"b", b"c", b"d", b"e"]
Open = Callable[[SimDisk, random.Random], Awaitable[DurableKvState]]


def runtime_of(disk: SimDisk, source: random.Random) -> Runtime:
    return Runtime(SystemClock(), SeededRandomness(source), disk, EventLoopNet())


async def auto(disk: SimDisk, source: random.Random) -> DurableKvState:
    return await open_state("auto", runtime_of(disk, source), keep=True, replaceable=False)


async def logged(disk: SimDisk, source: random.Random) -> DurableKvState:
    return await LoggedState.open(runtime_of(disk, source), DIRECTORY)


async def lsm(disk: SimDisk, source: random.Random) -> DurableKvState:
    clock: Clock = SystemClock()
    options = LsmOptions(memtable_bytes_max=1_500, level1_bytes=4_000, table_bytes_max=2_000, block_bytes=512)

    async def open_engine(path: str) -> DurableEngine:
        return await LsmEngine.open(disk, path, clock=clock, random=SeededRandomness(source), options=options)

    return await in_engine(disk, open_engine)


async def btree(disk: SimDisk, source: random.Random) -> DurableKvState:
    async def open_engine(path: str) -> DurableEngine:
        return await BTreeEngine.open(disk, path, changed_bytes_max=4_000)

    return await in_engine(disk, open_engine)


async def in_engine(disk: SimDisk, open_engine: Callable[[str], Awaitable[DurableEngine]]) -> DurableKvState:
    return await OnDiskState.open(await EngineDirectory.open(disk, DIRECTORY, open_engine), SystemClock())


def command(source: random.Random) -> bytes:
    key = source.choice(KEYS)
    lease = source.randrange(3)
    match source.randrange(16):
        case 0 | 1:
            return commands.encode(commands.DELETE_RANGE, DeleteRangeRequest(key=key, range_end=source.choice(KEYS)))
        case 2 | 3:
            keys = sorted(source.sample(KEYS, 3))
            puts = [RequestOp(request_put=PutRequest(key=each, value=b"t")) for each in keys]
            return commands.encode(commands.TXN, TxnRequest(success=puts))
        case 4:
            return commands.encode(commands.COMPACT, CompactionRequest(revision=source.randrange(1, 2 * COMMANDS)))
        case 5 | 6:
            return commands.encode(commands.LEASE_GRANT, LeaseGrantRequest(ID=source.randrange(1, 3), TTL=5))
        case 7:
            return commands.encode(commands.LEASE_REVOKE, LeaseRevokeRequest(ID=source.randrange(1, 3)))
        case 8:
            checkpoint = CheckpointItem(ID=source.randrange(1, 3), remaining_TTL=source.randrange(5))
            return commands.encode(
                commands.LEASE_CHECKPOINT, LeaseCheckpoint(epoch=source.randrange(2), checkpoints=[checkpoint])
            )
        case 9:
            return commands.encode(commands.LESSOR_EPOCH, LessorEpoch(epoch=source.randrange(1, 4)))
        case 10:
            number = source.randrange(1, 4)
            told = MemberAttributes(id=number, name=f"n{source.randrange(9)}")
            return commands.encode(commands.MEMBER_ATTRIBUTES, told)
        case _:
            value = source.randbytes(source.randrange(120))
            return commands.encode(commands.PUT, PutRequest(key=key, value=value, lease=lease))


def state(machine: KvStateMachine) -> bytes:
    return b"".join(machine.snapshot())


def replica_metadata(index: int) -> bytes:
    return b"note %d" % index


class Member:
    """One incarnation of a member, from start to crash."""

    def __init__(self, durable: DurableKvState) -> None:
        self.durable = durable
        self.machine = KvStateMachine(backend=durable)
        self.move: StateRelocation | None = None

    async def close(self) -> None:
        if self.move is not None:
            await self.move.clean_up()
        await self.durable.close()


async def chunks_of(data: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(data), 700):
        yield data[start : start + 700]


class CrashScenario:
    """A command log, the reference state at each index, and a member that applies the log across crashes."""

    def __init__(self, seed: int, open_state: Open) -> None:
        self.source = random.Random(seed)
        self.disk = SimDisk(self.source)
        self.open_state = open_state
        self.log = [command(self.source) for _ in range(COMMANDS)]
        reference = KvStateMachine()
        self.states = [state(reference)]
        for index, data in enumerate(self.log, 1):
            reference.apply([(index, data)])
            self.states.append(state(reference))
        self.hashes = list(hash_records(reference.store, 0))
        self.durable_index = 0
        self.crashes = self.restores = 0

    async def run(self) -> None:
        applied = 0
        while applied < COMMANDS:
            member = None
            try:
                member = Member(await self.open_state(self.disk, self.source))
                applied = member.durable.index
                assert applied >= self.durable_index
                assert member.durable.replica_metadata == (replica_metadata(applied) if applied else b"")
                assert state(member.machine) == self.states[applied]
                # The power fails at a random operation, which may never be reached.
                self.disk.power_lost_at = self.disk.operations + int(self.source.expovariate(1 / 40)) + 1
                applied = await self._run_until_crash(member, applied)
                self.disk.power_lost_at = None
                assert state(member.machine) == self.states[COMMANDS]
                assert list(hash_records(member.machine.store, 0)) == self.hashes
                await member.close()
            except OSError:
                # Engines raise different errors for a power failure.
                assert self.disk.power_lost
                applied = 0
                self.crashes += 1
                if member is not None:
                    # Stop its tasks, as a crash would. Their remaining writes fail and never reach the disk.
                    await _close_crashed(member)
                self.disk.crash()

    async def _run_until_crash(self, member: Member, applied: int) -> int:
        while applied < COMMANDS:
            match self.source.randrange(12):
                case 0 | 1:
                    await self.persist(member, applied)
                    self.durable_index = applied
                case 2 if applied < COMMANDS - 5:
                    target = min(COMMANDS, applied + self.source.randrange(1, 20))
                    await member.machine.restore(chunks_of(self.states[target]))
                    await member.durable.commit_restore(target, replica_metadata(target))
                    self.restores += 1
                    applied = self.durable_index = target
                case 3:
                    await member.durable.pause()
                case 4:
                    member.machine.store.reclaim_history(self.source.randrange(1, 20))
                case _:
                    turn = min(COMMANDS - applied, self.source.randrange(1, 6))
                    entries = [(index, self.log[index - 1]) for index in range(applied + 1, applied + turn + 1)]
                    member.machine.apply(entries)
                    applied += turn
                    member.durable.record_applied(applied, partial(replica_metadata, applied))
        return applied

    async def persist(self, member: Member, applied: int) -> None:
        await member.durable.persist()


class RelocationScenario(CrashScenario):
    """A `CrashScenario` in which an in-memory state is copied to an engine, which takes over at the next flush."""

    moves = 0

    async def persist(self, member: Member, applied: int) -> None:
        if member.move is not None:
            member.durable = member.move.switch_to_target()
            member.durable.record_applied(applied, partial(replica_metadata, applied))
        await super().persist(member, applied)
        if member.move is not None:
            await member.move.clean_up()
            member.move = None
            self.moves += 1
        elif isinstance(member.durable, LoggedState):
            target = await open_engine("lsm", runtime_of(self.disk, self.source), DIRECTORY, keep=False)
            member.move = StateRelocation(member.machine, member.durable, target, self.disk)
            await member.move.copy_records()


async def _close_crashed(member: Member) -> None:
    try:
        await member.close()
    except OSError:
        pass


@pytest.mark.parametrize("open_state", [logged, lsm, btree])
async def test_crash_recovers_to_batch_boundary(open_state: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    # Make disk engines store their index often, so that startup resumes from a stored index.
    monkeypatch.setattr(stored_index, "RECORDS_MIN", 8)
    crashes = restores = 0
    for seed in range(40):
        scenario = CrashScenario(seed, open_state)
        try:
            await scenario.run()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
        crashes += scenario.crashes
        restores += scenario.restores
    # Check that the seeds exercised enough crashes and restores.
    assert crashes > 20
    assert restores > 20


async def test_crash_during_relocation_recovers_to_batch_boundary() -> None:
    moves = crashes = 0
    for seed in range(30):
        scenario = RelocationScenario(seed, auto)
        try:
            await scenario.run()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
        moves += scenario.moves
        crashes += scenario.crashes
    assert min(moves, crashes) > 10, (moves, crashes)
