"""Tests the topic and group gRPC services against a broker without consensus."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import TYPE_CHECKING
from unittest.mock import AsyncMock, Mock

import grpc.aio
import pytest
from grpc import StatusCode

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import (
    GroupsStub,
    TopicsStub,
    add_GroupsServicer_to_server,
    add_TopicsServicer_to_server,
)
from net.rpc.factories import create_channel, create_server, listen
from runtime.real import EventLoopNet, SystemRandomness
from services.broker.api.grpc.groups import GroupServicer
from services.broker.api.grpc.topics import TopicServicer
from services.broker.catalog import ConfigureTopic
from services.broker.groups.coordinator import GroupCoordinator
from services.broker.groups.group import GroupSettings
from services.broker.groups.offsets import CommitOffsets
from services.broker.groups.records import Offset, TopicOffsets
from services.broker.shard.partitions import EndTransaction, OpenTransaction
from services.broker.transactions.records import ProducerEpoch
from storage.log import Log
from tests.unit.free_ports import free_port
from tests.unit.services.broker.api.grpc.test_grants import READ, context_of
from tests.unit.services.broker.groups.local_coordinator import running_coordinator
from tests.unit.services.broker.local_broker import LocalBroker

if TYPE_CHECKING:
    from cluster.pb.orrery.broker.v1.broker_pb2_grpc import GroupsAsyncStub, TopicsAsyncStub


@pytest.fixture
async def broker() -> AsyncIterator[LocalBroker]:
    async with LocalBroker.running() as broker:
        yield broker


@pytest.fixture
async def channel(broker: LocalBroker) -> AsyncIterator[grpc.aio.Channel]:
    address = f"127.0.0.1:{free_port()}"
    net = EventLoopNet()
    server = create_server(net=net)
    add_TopicsServicer_to_server(TopicServicer(broker.node, default_partitions=2), server)
    coordinator = GroupCoordinator(broker.node, GroupSettings())
    add_GroupsServicer_to_server(GroupServicer(broker.node, coordinator), server)
    await listen(server, address)
    await server.start()
    channel = create_channel(address, net=net, random=SystemRandomness())
    yield channel
    await channel.close()
    await server.stop(0)


@pytest.fixture
def topics(channel: grpc.aio.Channel) -> "TopicsAsyncStub":
    stub: TopicsAsyncStub = TopicsStub(channel)
    return stub


async def produce(topics: "TopicsAsyncStub", *requests: pb.ProduceRequest) -> list[tuple[int, int]]:
    call = topics.Produce(iter(requests))
    return [(response.partition, response.offset) async for response in call]


async def test_full_disk_rejects_produce(broker: LocalBroker) -> None:
    topics = TopicServicer(replace(broker.node, disk_full_reason=lambda: "the disk is full"), default_partitions=1)
    context = AsyncMock(abort=AsyncMock(side_effect=RuntimeError), principal=None, client_request=None)

    async def requests() -> AsyncIterator[pb.ProduceRequest]:
        yield pb.ProduceRequest(topic="t", value=b"a")

    with pytest.raises(RuntimeError):
        await anext(topics.Produce(requests(), context))
    context.abort.assert_awaited_once_with(grpc.StatusCode.RESOURCE_EXHAUSTED, "the disk is full")


async def test_produce_requires_a_grant_on_the_topic(broker: LocalBroker) -> None:
    topics = TopicServicer(broker.node, default_partitions=1)
    principal = Mock(allows=Mock(return_value=False))
    context = AsyncMock(
        abort=AsyncMock(side_effect=RuntimeError), principal=principal, client_request=None, peer=lambda: "h:1"
    )

    async def requests() -> AsyncIterator[pb.ProduceRequest]:
        yield pb.ProduceRequest(topic="t", value=b"a")

    with pytest.raises(RuntimeError):
        await anext(topics.Produce(requests(), context))
    principal.allows.assert_called_once_with("write", "t", "topic")
    principal.audit_denial.assert_called_once_with("write topic 't'", "h:1")
    context.abort.assert_awaited_once_with(StatusCode.PERMISSION_DENIED, "permission denied")


async def test_create_list_and_delete_topic(topics: "TopicsAsyncStub") -> None:
    made = await topics.Create(pb.CreateTopicRequest(topic="new", configs={"retention.ms": "1000"}))
    assert (len(made.partitions), dict(made.configs)) == (2, {"retention.ms": "1000"})
    assert [topic.name for topic in (await topics.List(pb.ListTopicsRequest())).topics] == ["new", "t"]
    await topics.Delete(pb.TopicRequest(topic="new"))
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await topics.Describe(pb.TopicRequest(topic="new"))
    assert refused.value.code() is StatusCode.NOT_FOUND


async def test_records_are_read_as_they_were_written(topics: "TopicsAsyncStub") -> None:
    headers = [pb.Header(name="h", value=b"1")]
    first = pb.ProduceRequest(topic="t", partition=1, key=b"k", value=b"v", headers=headers, timestamp_ms=5000)
    written = await produce(topics, first, pb.ProduceRequest(topic="t", partition=1, timestamp_ms=7000))
    assert written == [(1, 0), (1, 1)]
    # Records with the same key go to the same partition.
    keyed = await produce(topics, *[pb.ProduceRequest(topic="t", key=b"user", value=b"x")] * 3)
    assert len({partition for partition, _ in keyed}) == 1
    call = topics.Consume(pb.ConsumeRequest(topic="t", partitions=[1], offset=0, until_end=True))
    one, two, *_ = [response async for response in call]
    assert (one.key, one.value, list(one.headers), one.timestamp_ms) == (b"k", b"v", headers, 5000)
    assert not two.HasField("value")
    call = topics.Consume(pb.ConsumeRequest(topic="t", partitions=[1], timestamp_ms=6000, until_end=True))
    assert (await anext(aiter(call))).offset == 1


async def test_consumer_streams_new_records(topics: "TopicsAsyncStub") -> None:
    call = topics.Consume(pb.ConsumeRequest(topic="t", offset=0))
    responses = aiter(call)
    for number in range(3):
        await produce(topics, pb.ProduceRequest(topic="t", value=b"%d" % number))
        async with asyncio.timeout(5):
            assert (await anext(responses)).value == b"%d" % number
    await topics.Delete(pb.TopicRequest(topic="t"))
    call.cancel()


async def test_aborted_transactions_are_not_seen(broker: LocalBroker, topics: "TopicsAsyncStub") -> None:
    keys = [(b"t" * 16, 0)]
    now_ms = broker.node.now_ms()
    await broker.node.shards[0].propose(OpenTransaction(7, 0, 1, keys, now_ms))
    await broker.write(0, ProducerEpoch(7, 0), 0)
    await produce(topics, pb.ProduceRequest(topic="t", partition=0, value=b"x"))
    consume = pb.ConsumeRequest(topic="t", partitions=[0], offset=0, until_end=True)
    assert [response async for response in topics.Consume(consume)] == []
    await broker.node.shards[0].propose(EndTransaction(7, 0, 1, False, keys, 0, now_ms))
    # The aborted batch is not decodable, so it must be skipped unread.
    assert [response.value async for response in topics.Consume(consume)] == [b"x"]


async def test_undecodable_batch_error_gives_resume_offset(broker: LocalBroker, topics: "TopicsAsyncStub") -> None:
    # Simulates a batch accepted by an earlier release that did not validate records.
    await broker.write(0, ProducerEpoch(-1, -1), -1, attributes=0)
    await produce(topics, pb.ProduceRequest(topic="t", partition=0, value=b"x"))
    with pytest.raises(grpc.aio.AioRpcError, match=r"offsets 0 to 0 of partition 0.*resume from 1") as refused:
        await anext(aiter(topics.Consume(pb.ConsumeRequest(topic="t", partitions=[0], offset=0))))
    assert refused.value.code() is StatusCode.DATA_LOSS
    consume = pb.ConsumeRequest(topic="t", partitions=[0], offset=1, until_end=True)
    assert [response.value async for response in topics.Consume(consume)] == [b"x"]


async def test_corrupt_records_are_never_returned(
    broker: LocalBroker, topics: "TopicsAsyncStub", monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(3):
        await produce(topics, pb.ProduceRequest(topic="t", partition=0, value=b"good"))
    log = broker.partition(0).log
    looked_at = []

    async def read(self: Log, offset: int, bytes_max: int, before: int) -> list[bytes]:
        """Simulates a bit flip in memory, where the log does not verify batches."""
        looked_at.append(offset)
        batches = [b"".join(await whole(log, each, 1, each + 1)) for each in range(offset, before)]
        return [batch if number != 1 else batch.replace(b"good", b"gooD") for number, batch in enumerate(batches)]

    whole = Log.read
    monkeypatch.setattr(Log, "read", read)
    responses = aiter(topics.Consume(pb.ConsumeRequest(topic="t", partitions=[0], offset=0, until_end=True)))
    assert (await anext(responses)).value == b"good"
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await anext(responses)
    assert (refused.value.code(), looked_at) == (StatusCode.UNAVAILABLE, [0])


async def test_compacted_topic_rejects_record_without_key(broker: LocalBroker, topics: "TopicsAsyncStub") -> None:
    await broker.node.catalog_shard.propose(ConfigureTopic("t", {}, {"cleanup.policy": "compact"}))
    await produce(topics, pb.ProduceRequest(topic="t", key=b"k", value=b"x"))
    with pytest.raises(grpc.aio.AioRpcError, match="must have a key") as refused:
        await produce(topics, pb.ProduceRequest(topic="t", value=b"x"))
    assert refused.value.code() is StatusCode.INVALID_ARGUMENT


async def test_produce_to_unknown_topic_or_partition_fails(topics: "TopicsAsyncStub") -> None:
    for request in (pb.ProduceRequest(topic="none"), pb.ProduceRequest(topic="t", partition=9)):
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await produce(topics, request)
        assert refused.value.code() is StatusCode.NOT_FOUND


async def test_describe_group_reports_lag(
    broker: LocalBroker, channel: grpc.aio.Channel, topics: "TopicsAsyncStub"
) -> None:
    await produce(topics, *[pb.ProduceRequest(topic="t", partition=0, value=b"x")] * 5)
    offsets = {"t": TopicOffsets(b"t" * 16, {0: Offset(2, -1, "", 1000, 1000)})}
    await broker.node.shard_for_key("g").propose(CommitOffsets("g", -1, offsets))
    groups: GroupsAsyncStub = GroupsStub(channel)
    assert list((await groups.List(pb.ListGroupsRequest())).groups) == ["g"]
    group = await groups.Describe(pb.GroupRequest(group="g"))
    lags = [(each.topic, each.partition, each.offset, each.lag) for each in group.offsets]
    assert lags == [("t", 0, 2, 3), ("t", 1, -1, 0), ("t", 2, -1, 0)]
    assert group.state == "Empty"


async def test_lag_includes_partitions_without_a_committed_offset() -> None:
    async with running_coordinator() as served:
        member = await served.join_and_sync()
        for number in (0, 0, 0, 1, 1, 2):
            await served.broker.write(number, ProducerEpoch(-1, -1), -1, attributes=0)
        assert await served.commit(2, member) == 0
        servicer = GroupServicer(served.node, served.coordinator)
        request = pb.GroupRequest(group="g")
        group = await servicer.Describe(request, context_of(READ))
        lags = [(each.partition, each.offset, each.lag) for each in group.offsets]
        assert lags == [(0, 2, 1), (1, -1, 2), (2, -1, 1)]
        assert not (await servicer.Describe(request, context_of(READ.for_name(b"g")))).offsets


async def test_produce_rejects_too_many_headers(topics: "TopicsAsyncStub") -> None:
    with pytest.raises(grpc.aio.AioRpcError) as rejected:
        await produce(topics, pb.ProduceRequest(topic="t", headers=[{}] * 100_001))
    assert rejected.value.code() is StatusCode.INVALID_ARGUMENT
    assert "100001 headers" in rejected.value.details()
