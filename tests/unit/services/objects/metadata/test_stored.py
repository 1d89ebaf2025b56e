"""Tests a metadata shard on a disk with random power failures.

An in-memory shard provides the reference state after each command of a random log. The member applies batches, persists
its state and restores snapshots until the power fails. It must recover one of the reference states, no older than its
last durable state, and reach the same final state.
"""

import random
from collections.abc import AsyncIterator
from functools import partial

import pytest

from cluster.replica.commands import encode
from cluster.replica.record_disk import RecordDisk
from cluster.replica.record_machine import RecordStateMachine, in_memory_state_machine
from cluster.replica.record_state import METADATA_KEY
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from services.objects.metadata.buckets import CreateBucket
from services.objects.metadata.interface import ShardState
from services.objects.records import Versioning
from storage.lsm.options import LsmOptions
from storage.lsm.table_reader import BlockCache
from tests.unit.services.objects.metadata.model import ModelBucket
from tests.unit.services.objects.metadata.test_against_model import KEYS, command_of

pytestmark = pytest.mark.slow

COMMANDS = 150
CHANGE_KINDS = ["put", "put", "put", "delete", "delete version", "enable", "suspend"]
OPTIONS = LsmOptions(memtable_bytes_max=3_000, table_bytes_max=2_000, level1_bytes=5_000)
State = list[tuple[bytes, bytes]]


def state_of(machine: RecordStateMachine[ShardState]) -> State:
    return list(machine.state.engine.scan(None, METADATA_KEY))


def replica_metadata(index: int) -> bytes:
    return b"note %d" % index


async def chunks_of(machine: RecordStateMachine[ShardState]) -> AsyncIterator[bytes]:
    for chunk in machine.snapshot():
        yield chunk


class CrashScenario:
    def __init__(self, seed: int) -> None:
        self.source = random.Random(seed)
        self.disk = SimDisk(self.source)
        model = ModelBucket(Versioning.NEVER)
        self.log = [encode(CreateBucket(bucket="b", owner="ann", created_ms=1))]
        while len(self.log) < COMMANDS:
            change = (self.source.choice(CHANGE_KINDS), self.source.choice(KEYS), self.source.randrange(6))
            self.log.append(encode(command_of(change, model, len(self.log) + 1)[0]))
        reference = in_memory_state_machine(ShardState)
        self.states = [state_of(reference)]
        for index, command in enumerate(self.log, 1):
            reference.apply([(index, command)])
            self.states.append(state_of(reference))
        self.durable_index = 0
        self.crashes = self.restores = self.repeated = 0

    async def run(self) -> None:
        applied = 0
        while applied < COMMANDS:
            member = None
            try:
                member = await self._open()
                applied = member.index
                assert applied >= self.durable_index
                assert member.replica_metadata == (replica_metadata(applied) if applied else b"")
                index = member.machine.state.index
                assert index >= applied
                self.repeated += index > applied
                assert state_of(member.machine) == self.states[index]
                self.disk.power_lost_at = self.disk.operations + int(self.source.expovariate(1 / 60)) + 1
                applied = await self._run_until_crash(member, applied)
                self.disk.power_lost_at = None
                assert state_of(member.machine) == self.states[COMMANDS]
                await member.close()
            except OSError:
                assert self.disk.power_lost
                applied = 0
                self.crashes += 1
                if member is not None:
                    try:
                        await member.close()
                    except OSError:
                        pass
                self.disk.crash()

    async def _open(self) -> RecordDisk[ShardState]:
        runtime = Runtime(SystemClock(), SeededRandomness(self.source), self.disk, EventLoopNet())
        return await RecordDisk.open(
            runtime, "shard", ShardState, OPTIONS, BlockCache(1 << 20), keep=True, replaceable=False
        )

    async def _run_until_crash(self, member: RecordDisk[ShardState], applied: int) -> int:
        while applied < COMMANDS:
            match self.source.randrange(10):
                case 0:
                    await member.persist()
                    self.durable_index = applied
                case 1 if applied < COMMANDS - 5:
                    target = min(COMMANDS, applied + self.source.randrange(1, 20))
                    if target < member.machine.state.index:
                        continue
                    other = in_memory_state_machine(ShardState)
                    other.apply([(index, self.log[index - 1]) for index in range(1, target + 1)])
                    await member.machine.restore(chunks_of(other))
                    await member.commit_restore(target, replica_metadata(target))
                    self.restores += 1
                    applied = self.durable_index = target
                case 2:
                    await member.pause()
                case _:
                    turn = min(COMMANDS - applied, self.source.randrange(1, 8))
                    member.machine.apply(
                        [(index, self.log[index - 1]) for index in range(applied + 1, applied + turn + 1)]
                    )
                    applied += turn
                    member.record_applied(applied, partial(replica_metadata, applied))
        return applied


async def test_shard_recovers_from_power_loss_at_any_point() -> None:
    scenarios = [CrashScenario(seed) for seed in range(25)]
    for scenario in scenarios:
        await scenario.run()
    assert sum(scenario.crashes for scenario in scenarios) > 25
    assert sum(scenario.restores for scenario in scenarios) > 25
    assert any(scenario.repeated for scenario in scenarios), "no state was ahead of its note"
