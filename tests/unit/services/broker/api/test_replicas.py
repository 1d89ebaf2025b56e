import pytest

from cluster.replica.local import LocalReplica
from services.broker.api.replicas import ReplicasApi
from services.broker.errors import ErrorCode
from services.broker.node import BrokerNode
from services.broker.shard.partitions import log_name
from services.broker.topics.creation import create_topic
from services.broker.wire.messages.cluster import (
    AlterPartitionReassignmentsRequest,
    DescribeLogDirsRequest,
    ElectLeadersRequest,
    ListPartitionReassignmentsRequest,
)
from services.broker.wire.messages.topics import ByTopic, TopicPartitions
from tests.unit.services.broker.conftest import call, no_pending_copies

PARTITIONS_OF = TopicPartitions


@pytest.fixture
async def api(node: BrokerNode) -> ReplicasApi:
    await create_topic(node, "t", 3, {})
    return ReplicasApi(node, "data/broker-1", no_pending_copies)


async def test_preferred_replica_is_elected(api: ReplicasApi, node: BrokerNode) -> None:
    response = await api.elect_leaders(ElectLeadersRequest(topic_partitions=None), call(2))
    (entry,) = response.replica_election_results
    assert [(each.partition_index, each.error_code) for each in entry.partitions] == [(1, 0), (2, 0)]
    assert [shard.leadership.leader for shard in node.shards] == [101, 102, 103]
    again = ElectLeadersRequest(topic_partitions=[PARTITIONS_OF("t", [1, 9]), PARTITIONS_OF("x", [0])])
    results = (await api.elect_leaders(again, call(2))).replica_election_results
    assert [each.error_code for result in results for each in result.partitions] == [
        ErrorCode.ELECTION_NOT_NEEDED,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    assert (await api.elect_leaders(ElectLeadersRequest(), call(2))).replica_election_results == []


async def test_failed_election_returns_error(
    api: ReplicasApi, node: BrokerNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    replica = node.shards[1].replica
    assert isinstance(replica, LocalReplica)
    monkeypatch.setattr(replica, "transfer_leadership", lambda member: None)
    request = ElectLeadersRequest(topic_partitions=[PARTITIONS_OF("t", [1])], timeout_ms=1)
    (entry,) = (await api.elect_leaders(request, call(2))).replica_election_results
    assert entry.partitions[0].error_code == ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE
    request.election_type = 1
    (entry,) = (await api.elect_leaders(request, call(2))).replica_election_results
    assert entry.partitions[0].error_code == ErrorCode.ELECTION_NOT_NEEDED


async def test_describe_log_dirs_reports_partition_sizes(api: ReplicasApi, node: BrokerNode) -> None:
    topic_id = node.catalog.topics["t"].id
    node.shards[1].partitions.get_or_create(topic_id, 1).log.append([b"x" * 99], 0, 0)
    (entry,) = (await api.describe_log_dirs(DescribeLogDirsRequest(topics=None), call(4))).results
    assert entry.log_dir == "data/broker-1"
    assert [each.partition_size for each in entry.topics[0].partitions] == [0, 99, 0]
    asked = DescribeLogDirsRequest(topics=[TopicPartitions("t", [1]), TopicPartitions("x")])
    (entry,) = (await api.describe_log_dirs(asked, call(4))).results
    assert [(topic.name, [each.partition_index for each in topic.partitions]) for topic in entry.topics] == [("t", [1])]


async def reassign(api: ReplicasApi, partitions: dict[int, list[int] | None], *, may_grow: bool = True) -> list[int]:
    """Requests a reassignment and returns the error code of each partition."""
    asked = [AlterPartitionReassignmentsRequest.Partition(*each) for each in partitions.items()]
    request = AlterPartitionReassignmentsRequest(allow_replication_factor_change=may_grow, topics=[ByTopic("t", asked)])
    (entry,) = (await api.reassign(request, call(1))).responses
    return [each.error_code for each in entry.partitions]


async def test_reassignment_is_validated_as_in_kafka(api: ReplicasApi, node: BrokerNode) -> None:
    topic = node.catalog.topics["t"]
    assert await reassign(api, {0: [3, 1], 2: [2]}) == [0, 0]
    assert topic.assignments == [[3, 1], [], [2]]
    refused = [[], [1, 1], [4]]
    assert [await reassign(api, {0: each}) for each in refused] == [[ErrorCode.INVALID_REPLICA_ASSIGNMENT]] * 3
    assert await reassign(api, {3: [1]}) == [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert await reassign(api, {0: [1, 2, 3], 2: [3]}, may_grow=False) == [ErrorCode.INVALID_REPLICATION_FACTOR, 0]
    assert await reassign(api, {0: None}) == [ErrorCode.NO_REASSIGNMENT_IN_PROGRESS]
    unknown = AlterPartitionReassignmentsRequest(
        topics=[ByTopic("x", [AlterPartitionReassignmentsRequest.Partition(0, [1])])]
    )
    assert (await api.reassign(unknown, call(0))).responses[0].partitions[0].error_code == 3


async def test_reassignment_is_listed_and_cancellable_while_copying(node: BrokerNode) -> None:
    await create_topic(node, "t", 3, {})
    topic = node.catalog.topics["t"]
    copying = dict[int, frozenset[str]]()

    async def who_copies() -> dict[int, frozenset[str]]:
        return copying

    api = ReplicasApi(node, "", who_copies)
    assert (await api.list_reassignments(ListPartitionReassignmentsRequest(), call(0))).topics == []
    for replicas in ([1, 2], [3, 1]):
        assert await reassign(api, {1: list(replicas)}) == [0]
    copying[3] = frozenset({log_name(topic.id, 1)})
    for asked, partitions in (
        (None, [1]),
        ([PARTITIONS_OF("t", [1, 2])], [1]),
        ([PARTITIONS_OF("t", [0])], []),
        ([PARTITIONS_OF("x", [1])], []),
    ):
        listed = (await api.list_reassignments(ListPartitionReassignmentsRequest(topics=asked), call(0))).topics
        assert [each.partition_index for entry in listed for each in entry.partitions] == partitions
    (entry,) = (await api.list_reassignments(ListPartitionReassignmentsRequest(), call(0))).topics
    assert (entry.partitions[0].replicas, entry.partitions[0].adding_replicas) == ([3, 1, 2], [3])
    assert entry.partitions[0].removing_replicas == [2]
    assert await reassign(api, {1: None}) == [0]
    assert topic.assignments[1] == [1, 2]
