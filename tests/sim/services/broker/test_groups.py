"""Group members keep their generation and committed offsets when the coordinator is killed or paused.

Two consumers run the group protocol against three complete brokers.
"""

import asyncio

import pytest

from lab.sim.cluster import SimCluster
from runtime import Runtime
from runtime.sim import World, run
from services.broker.errors import ErrorCode
from services.broker.wire.client import BrokerConnection
from services.broker.wire.codec import KafkaRequest, MessageT
from services.broker.wire.messages.cluster import MetadataRequest
from services.broker.wire.messages.groups import (
    FindCoordinatorRequest,
    HeartbeatRequest,
    JoinGroupRequest,
    OffsetCommitRequest,
    OffsetFetchRequest,
    SyncGroupRequest,
)
from services.broker.wire.messages.topics import ByTopic, TopicPartitions

SESSION_MS = 10_000


class Consumer:
    """A group member that commits offsets for its own partition, and reads back each commit."""

    def __init__(self, partition: int, brokers: list[str]) -> None:
        self.partition = partition
        self.brokers = brokers
        self.generations: list[int] = []
        self.coordinator = ""
        self.heartbeats = 0
        self.commits = 0
        self.member_id = ""
        self.runtime: Runtime | None = None
        self._connection: BrokerConnection | None = None

    async def run(self, runtime: Runtime) -> None:
        self.runtime = runtime
        while True:
            joined = await self.call_coordinator(self._join())
            self.member_id = "" if joined.error_code == ErrorCode.UNKNOWN_MEMBER_ID else joined.member_id
            if joined.error_code:
                continue
            sync = SyncGroupRequest("g", joined.generation_id, self.member_id)
            sync.assignments = [SyncGroupRequest.Assignment(each.member_id, b"x") for each in joined.members]
            if (await self.call_coordinator(sync)).error_code:
                continue
            self.generations.append(joined.generation_id)
            heartbeat = HeartbeatRequest("g", joined.generation_id, self.member_id)
            while not (await self.call_coordinator(heartbeat)).error_code:
                self.heartbeats += 1
                await self._commit(joined.generation_id)
                await asyncio.sleep(1)

    async def _commit(self, generation: int) -> None:
        topic = ByTopic("t", [OffsetCommitRequest.Partition(self.partition, self.heartbeats)])
        request = OffsetCommitRequest("g", generation, self.member_id, topics=[topic])
        response = await self.call_coordinator(request)
        if response.topics[0].partitions[0].error_code == 0:
            asked = OffsetFetchRequest.Group("g", topics=[TopicPartitions("t", [self.partition])])
            (found,) = (await self.call_coordinator(OffsetFetchRequest(groups=[asked]))).groups
            assert found.topics[0].partitions[0].committed_offset == self.heartbeats
            self.commits += 1

    def _join(self) -> JoinGroupRequest:
        protocols = [JoinGroupRequest.Protocol("range", b"")]
        return JoinGroupRequest("g", SESSION_MS, SESSION_MS, self.member_id, None, "consumer", protocols)

    async def call_coordinator(self, request: KafkaRequest[MessageT]) -> MessageT:
        """Sends a request to the current coordinator, retrying until it responds."""
        while True:
            try:
                async with asyncio.timeout(3):
                    if self._connection is None:
                        await self._connect()
                    assert self._connection is not None
                    response = await self._connection.call(request)
                error = getattr(response, "error_code", 0)
                if error not in (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS):
                    return response
            except (OSError, TimeoutError):
                pass
            if self._connection is not None:
                self._connection.close()
                self._connection = None
            await asyncio.sleep(0.2)

    async def _connect(self) -> None:
        assert self.runtime is not None
        self.brokers.append(self.brokers.pop(0))
        asked = await BrokerConnection.open(self.runtime.net, self.brokers[0])
        (found,) = (await asked.call(FindCoordinatorRequest(coordinator_keys=["g"]))).coordinators
        await asked.call(MetadataRequest(topics=[MetadataRequest.Topic(name="t")]))
        asked.close()
        if found.error_code:
            raise ConnectionError("no coordinator")
        self.coordinator = f"{found.host}:{found.port}"
        self._connection = await BrokerConnection.open(self.runtime.net, self.coordinator)


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("fault", ["crash", "pause"])
def test_group_survives_coordinator_failover(fault: str, seed: int) -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"broker": 3}, ("a", "b"), {"broker": {"broker.default_partitions": 2}})
        cluster.boot_all()
        brokers = [cluster.address(name) for name in cluster.nodes]
        consumers = [Consumer(partition, list(brokers)) for partition in range(2)]
        for name, consumer in zip("ab", consumers, strict=True):
            world.host(name).boot(consumer.run)
        async with asyncio.timeout(120):
            while not all(each.commits > 5 for each in consumers):
                await asyncio.sleep(1)
            await asyncio.sleep(5)
            before = [list(each.generations) for each in consumers]
            commits = [each.commits for each in consumers]
            (name,) = (name for name in cluster.nodes if cluster.address(name) == consumers[0].coordinator)
            getattr(world.host(name), fault)()
            await asyncio.sleep(3 * SESSION_MS / 1000)
            if fault == "pause":
                world.host(name).resume()
                await asyncio.sleep(SESSION_MS / 1000)
            assert [each.generations for each in consumers] == before
            assert all(each.commits > count + 10 for each, count in zip(consumers, commits, strict=True))
            assert cluster.address(name) != consumers[0].coordinator

    run(seed, scenario)
