"""An in-process broker with a simulated disk and clock, whose shard replicas run without consensus."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import cast

import google_crc32c

from cluster.replica.local import LocalReplica
from runtime.real import SystemRandomness
from runtime.sim import SimDisk, SimLoop
from runtime.tasks import TaskScope
from services.broker.catalog import Catalog, CreateTopic
from services.broker.node import BrokerNode
from services.broker.shard.framing import RecordBatchFraming
from services.broker.shard.machine import ShardMachine, ShardSectionId, StructStateSection
from services.broker.shard.partitions import AppendResult, Partition, Partitions, encode_append_command
from services.broker.shard.shard import DataShard, Shard, ShardState
from services.broker.transactions.coordinator import TransactionCoordinator
from services.broker.transactions.records import ProducerEpoch
from services.broker.wire.batch import CRC_START, HEADER, LENGTH_OFFSET, MAGIC, TRANSACTIONAL
from storage.log import LogStore

SHARDS = 3
START_S = 1_700_000_000


def run_simulated(main: Callable[[], Awaitable[None]]) -> None:
    """Runs a test in virtual time."""
    loop = SimLoop(random.Random(1))
    try:
        loop.run_until_complete(main())
    finally:
        loop.close()


class LoopClock:
    """A clock based on the event loop's time."""

    def wall_s(self) -> float:
        return START_S + self.monotonic_s()

    def monotonic_s(self) -> float:
        return asyncio.get_running_loop().time()


@dataclass
class Crash:
    """A simulated crash at one proposal, whose proposer then blocks forever."""

    at: int = -1
    """Zero-based index of the proposal, counted across all shards."""
    applied: bool = False
    """Whether the proposal is applied before the crash."""
    proposals: int = 0
    happened: asyncio.Event = field(default_factory=asyncio.Event)


class CrashingReplica(LocalReplica[object]):
    """A replica whose proposers may crash."""

    def __init__(self, machine: ShardMachine, crash: Crash) -> None:
        super().__init__(machine)
        self._crash = crash

    async def propose(self, command: bytes, *, timeout_s: float) -> object:
        crash = self._crash
        crashes = crash.proposals == crash.at
        crash.proposals += 1
        if crashes and not crash.applied:
            await self._crash_and_block()
        result = await super().propose(command, timeout_s=timeout_s)
        if crashes:
            await self._crash_and_block()
        return result

    async def _crash_and_block(self) -> None:
        self._crash.happened.set()
        await asyncio.Event().wait()


@dataclass
class LocalBroker:
    """A running broker node and its crash injector."""

    node: BrokerNode
    crash: Crash

    @staticmethod
    @asynccontextmanager
    async def running() -> AsyncIterator["LocalBroker"]:
        """Starts a broker with one topic, `t`, that has a partition in each shard."""
        disk = SimDisk(random.Random(1))
        crash = Crash()
        catalog = Catalog()
        catalog_shard = Shard(-1, LocalReplica(ShardMachine({ShardSectionId.CATALOG: StructStateSection(catalog)})))
        shards = []
        for number in range(SHARDS):
            state = ShardState(Partitions(await LogStore.open(disk, f"logs-{number}", RecordBatchFraming(), {}), []))
            shards.append(DataShard(number, CrashingReplica(ShardMachine(state.sections()), crash), state))
        node = BrokerNode(
            1, catalog, catalog_shard, shards, lambda: {1: 1}, LoopClock(), SystemRandomness(), LoopClock()
        )
        await catalog_shard.propose(CreateTopic(b"t" * 16, "t", SHARDS, SHARDS, {}))
        async with TaskScope("test") as scope:
            for shard in shards:
                scope.spawn(shard.watch_leadership(), name=f"leadership-{shard.number}")
            while not all(shard.is_active_leader for shard in shards):
                await asyncio.sleep(0)
            yield LocalBroker(node, crash)
            scope.cancel()

    def partition(self, number: int) -> Partition:
        return self.node.shards[number].partitions.get_or_create(b"t" * 16, number)

    async def write(
        self, number: int, producer: ProducerEpoch, sequence: int, attributes: int = TRANSACTIONAL
    ) -> AppendResult:
        """Appends a batch of one record."""
        shard = self.node.shards[number]
        fields = attributes, 0, 0, 0, *producer, sequence, 1
        checked = HEADER.pack(0, 0, 0, 0, 0, *fields)[CRC_START:] + b"record"
        length = HEADER.size + 6 - LENGTH_OFFSET
        batch = HEADER.pack(0, length, 0, MAGIC, google_crc32c.value(checked), *fields) + b"record"
        command = encode_append_command(
            [((b"t" * 16, number), memoryview(batch))], shard.leadership.term, self.node.now_ms()
        )
        return cast("list[AppendResult]", await shard.propose_encoded(command))[0]


@asynccontextmanager
async def running_transaction_coordinator(broker: LocalBroker) -> AsyncIterator[TransactionCoordinator]:
    """Yields a running transaction coordinator."""
    coordinator = TransactionCoordinator(broker.node)
    async with TaskScope("test") as scope:
        scope.spawn(coordinator.run(), name="coordinator")
        await asyncio.sleep(0)
        yield coordinator
        scope.cancel()
