import asyncio
from dataclasses import replace

import pytest

from cluster.replica import ReadTimeout
from cluster.replica.local import LocalReplica
from services.broker.api.acls import CLUSTER_OPERATIONS, OPERATIONS_NOT_REQUESTED, TOPIC_OPERATIONS
from services.broker.api.metadata import AUTO_CREATE_TOPICS_MAX, RESPONSES_PER_ITERATION_MAX, MetadataApi
from services.broker.config import BrokerSection
from services.broker.errors import ErrorCode
from services.broker.node import BrokerNode
from services.broker.topics.creation import create_topic
from services.broker.wire.codec import encode
from services.broker.wire.messages.cluster import (
    DescribeClusterRequest,
    DescribeTopicPartitionsRequest,
    MetadataRequest,
)
from tests.unit.services.broker.conftest import call

REQUEST_TOPIC = MetadataRequest.Topic


@pytest.fixture
def api(node: BrokerNode) -> MetadataApi:
    return MetadataApi(node, BrokerSection(default_partitions=2), "the-cluster")


@pytest.mark.parametrize(("listener", "host"), [("clients", "host-2"), ("inside", "10.0.0.2")])
async def test_broker_addresses_match_request_listener(api: MetadataApi, listener: str, host: str) -> None:
    response = await api.metadata(MetadataRequest(topics=[]), call(12, listener))
    assert [broker.node_id for broker in response.brokers] == [1, 2, 3]
    assert (response.brokers[1].host, response.brokers[1].port) == (host, 9092)
    assert (response.cluster_id, response.controller_id, response.topics) == ("the-cluster", 1, [])


async def test_unreachable_broker_is_omitted_unless_leader(api: MetadataApi, node: BrokerNode) -> None:
    await create_topic(node, "t", 1, {})
    node = replace(node, seems_gone=lambda name: name != "broker-1")
    replica = node.shards[1].replica
    assert isinstance(replica, LocalReplica)
    replica.set_leader(103)
    api = MetadataApi(node, BrokerSection(), "the-cluster")
    response = await api.metadata(MetadataRequest(), call(12))
    assert [broker.node_id for broker in response.brokers] == [1, 3]
    assert [broker.broker_id for broker in (await api.describe_cluster(DescribeClusterRequest(), call(1))).brokers] == [
        1,
        3,
    ]
    (partition,) = response.topics[0].partitions
    assert (partition.replica_nodes, partition.isr_nodes, partition.offline_replicas) == ([1, 2, 3], [1, 3], [2])


@pytest.mark.parametrize("replication_factor", [0, 1, 3])
async def test_a_partition_of_a_missing_shard_has_no_leader(api, node, replication_factor):
    await create_topic(node, "t", 2, {})
    topic = node.catalog.topics["t"]
    topic.shards[1] = len(node.shards)
    topic.replication_factor = replication_factor
    first, second = (await api.metadata(MetadataRequest(), call(12))).topics[0].partitions
    assert (first.error_code, second.error_code) == (ErrorCode.NONE, ErrorCode.LEADER_NOT_AVAILABLE)
    assert (second.partition_index, second.leader_id, list(second.replica_nodes)) == (1, -1, [])


async def test_partition_metadata_reports_shard_leader_replicas_and_isr(api: MetadataApi, node: BrokerNode) -> None:
    await create_topic(node, "t", 4, {})
    replica = node.shards[1].replica
    assert isinstance(replica, LocalReplica)
    replica.set_leader(103)
    replica.lagging_members = frozenset((102,))
    response = await api.metadata(MetadataRequest(topics=[REQUEST_TOPIC(name="t")]), call(12))
    partitions = response.topics[0].partitions
    assert [partition.partition_index for partition in partitions] == [0, 1, 2, 3]
    assert [partition.leader_id for partition in partitions] == [1, 3, 1, 1]
    assert [partition.replica_nodes for partition in partitions] == [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 2, 3]]
    assert [partition.isr_nodes for partition in partitions] == [[1, 2, 3], [3, 1], [3, 1, 2], [1, 2, 3]]
    assert [partition.offline_replicas for partition in partitions] == [[], [2], [], []]
    assert partitions[1].leader_epoch == node.shards[1].leadership.term


async def test_leaderless_partition_returns_leader_not_available(api: MetadataApi, node: BrokerNode) -> None:
    await create_topic(node, "t", 1, {})
    replica = node.shards[0].replica
    assert isinstance(replica, LocalReplica)
    replica.set_leader(0)
    (partition,) = (await api.metadata(MetadataRequest(), call(12))).topics[0].partitions
    assert (partition.error_code, partition.leader_id) == (ErrorCode.LEADER_NOT_AVAILABLE, -1)


async def test_null_and_empty_topic_lists_by_version(api: MetadataApi, node: BrokerNode) -> None:
    await create_topic(node, "a", 1, {})
    await create_topic(node, "b", 1, {})
    # Version 0 has no null array, so an empty list means all topics.
    for version, asked, names in ((0, [], ["a", "b"]), (1, [], []), (1, None, ["a", "b"]), (12, None, ["a", "b"])):
        response = await api.metadata(MetadataRequest(topics=asked), call(version))
        assert [topic.name for topic in response.topics] == names


async def test_topics_are_found_by_id(api: MetadataApi, node: BrokerNode) -> None:
    await create_topic(node, "t", 1, {})
    topic_id = node.catalog.topics["t"].id
    asked = [REQUEST_TOPIC(topic_id=topic_id), REQUEST_TOPIC(topic_id=b"x" * 16)]
    found, missing = (await api.metadata(MetadataRequest(topics=asked), call(12))).topics
    assert (found.name, found.topic_id, found.error_code) == ("t", topic_id, 0)
    assert (missing.name, missing.topic_id, missing.error_code) == (None, b"x" * 16, ErrorCode.UNKNOWN_TOPIC_ID)


async def test_auto_creation_requires_client_and_broker_opt_in(api: MetadataApi, node: BrokerNode) -> None:
    def errors(names: list[str], *, wanted: bool) -> MetadataRequest:
        return MetadataRequest(topics=[REQUEST_TOPIC(name=name) for name in names], allow_auto_topic_creation=wanted)

    response = await api.metadata(errors(["new"], wanted=False), call(12))
    assert response.topics[0].error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    refusing = MetadataApi(node, BrokerSection(auto_create_topics=False), "")
    response = await refusing.metadata(errors(["new"], wanted=True), call(12))
    assert response.topics[0].error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    response = await api.metadata(errors(["new", "no/name", "__consumer_offsets"], wanted=True), call(12))
    assert [topic.error_code for topic in response.topics] == [
        0,
        ErrorCode.INVALID_TOPIC_EXCEPTION,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    assert len(response.topics[0].partitions) == 2
    assert list(node.catalog.topics) == ["new"]


async def test_duplicate_topics_are_returned_once(api: MetadataApi, node: BrokerNode) -> None:
    await create_topic(node, "t", 50, {})
    topic_id = node.catalog.topics["t"].id
    for asked in (REQUEST_TOPIC(name="t"), REQUEST_TOPIC(topic_id=topic_id)):
        assert len((await api.metadata(MetadataRequest(topics=[asked] * 2000), call(12))).topics) == 1


async def test_auto_created_topics_per_request_are_limited(api: MetadataApi, node: BrokerNode) -> None:
    request = MetadataRequest(topics=[REQUEST_TOPIC(name=f"t{number}") for number in range(AUTO_CREATE_TOPICS_MAX + 5)])
    errors = [topic.error_code for topic in (await api.metadata(request, call(12))).topics]
    assert errors == [0] * AUTO_CREATE_TOPICS_MAX + [ErrorCode.LEADER_NOT_AVAILABLE] * 5
    assert len(node.catalog.topics) == AUTO_CREATE_TOPICS_MAX
    assert not any(topic.error_code for topic in (await api.metadata(request, call(12))).topics)


async def test_authorized_operations_are_returned_on_request(api: MetadataApi, node: BrokerNode) -> None:
    await create_topic(node, "t", 1, {})
    response = await api.metadata(MetadataRequest(), call(8))
    assert (response.cluster_authorized_operations, response.topics[0].topic_authorized_operations) == (
        OPERATIONS_NOT_REQUESTED,
        OPERATIONS_NOT_REQUESTED,
    )
    asked = MetadataRequest(include_cluster_authorized_operations=True, include_topic_authorized_operations=True)
    response = await api.metadata(asked, call(8))
    assert response.cluster_authorized_operations == CLUSTER_OPERATIONS
    assert response.topics[0].topic_authorized_operations == TOPIC_OPERATIONS


async def test_read_barrier_timeout_falls_back_to_stale_catalog(
    api: MetadataApi, node: BrokerNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    await create_topic(node, "t", 1, {})
    replica = node.catalog_shard.replica
    assert isinstance(replica, LocalReplica)
    await api.metadata(MetadataRequest(), call(12))
    assert replica.read_barriers == 1

    async def late(*, timeout_s: float) -> None:
        raise ReadTimeout("late")

    monkeypatch.setattr(replica, "read_barrier", late)
    assert [topic.name for topic in (await api.metadata(MetadataRequest(), call(12))).topics] == ["t"]


async def test_describe_cluster(api: MetadataApi) -> None:
    response = await api.describe_cluster(DescribeClusterRequest(include_cluster_authorized_operations=True), call(1))
    assert (response.cluster_id, response.controller_id, len(response.brokers)) == ("the-cluster", 1, 3)
    assert response.cluster_authorized_operations == CLUSTER_OPERATIONS
    response = await api.describe_cluster(DescribeClusterRequest(endpoint_type=2), call(1))
    assert response.error_code == ErrorCode.MISMATCHED_ENDPOINT_TYPE


async def test_describe_partitions_paginates(api: MetadataApi, node: BrokerNode) -> None:
    for name, partitions in (("b", 3), ("a", 2), ("c", 1)):
        await create_topic(node, name, partitions, {})
    request = DescribeTopicPartitionsRequest(response_partition_limit=2)
    pages = []
    while True:
        response = await api.describe_partitions(request, call(0))
        pages.append([(topic.name, each.partition_index) for topic in response.topics for each in topic.partitions])
        if response.next_cursor is None:
            break
        request.cursor = response.next_cursor
    assert pages == [[("a", 0), ("a", 1)], [("b", 0), ("b", 1)], [("b", 2), ("c", 0)]]
    request = DescribeTopicPartitionsRequest(topics=[DescribeTopicPartitionsRequest.Topic(name="x")])
    assert (await api.describe_partitions(request, call(0))).topics[0].error_code == 3


@pytest.mark.parametrize("version", [1, 12])
async def test_partitions_are_encoded_once_until_they_change(api, node, version):
    async def partitions():
        response = await api.metadata(MetadataRequest(), call(version))
        (topic,) = response.topics
        reused = topic.partitions
        encoded = b"".join(encode(response, version))
        topic.partitions = list(reused)
        assert encoded == b"".join(encode(response, version))
        return reused

    await create_topic(node, "t", 300, {})
    assert await partitions() is await partitions()
    topic = node.catalog.topics["t"]
    node.shards[topic.shards[0]].replica.set_leader(103)
    assert (await partitions())[0].leader_id == 3
    topic.assignments.append([3])
    assert (await partitions())[0].replica_nodes == [3]
    topic.shards.append(0)
    assert len(await partitions()) == 301


async def test_a_burst_of_requests_does_not_hold_up_the_event_loop(api):
    requests = [asyncio.create_task(api.metadata(MetadataRequest(), call(12))) for _ in range(100)]
    served = 0
    while served < len(requests):
        await asyncio.sleep(0)
        previous = served
        served = sum(request.done() for request in requests)
        assert served - previous <= RESPONSES_PER_ITERATION_MAX
