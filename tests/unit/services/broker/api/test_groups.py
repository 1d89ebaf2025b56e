"""Tests consumer requests to the group coordinator, encoded in each protocol version."""

import asyncio
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from services.broker.api.group_offsets import METADATA_BYTES_MAX
from services.broker.api.route import RequestContext
from services.broker.catalog import CreateTopic, DeleteTopic
from services.broker.errors import ErrorCode
from services.broker.groups.coordinator import EXPIRY_INTERVAL_S
from services.broker.groups.group import GroupState
from services.broker.groups.offsets import BeginTxnOffsets, CommitOffsets, DeleteOffsets, EndTxnOffsets
from services.broker.groups.records import Offset, StoreGeneration, TopicOffsets
from services.broker.groups.stalls import find_stalled_partitions
from services.broker.node import BrokerNode
from services.broker.wire.codec import KafkaRequest
from services.broker.wire.messages.groups import (
    DeleteGroupsRequest,
    DescribeGroupsRequest,
    FindCoordinatorRequest,
    HeartbeatRequest,
    JoinGroupRequest,
    LeaveGroupRequest,
    ListGroupsRequest,
    OffsetCommitRequest,
    OffsetDeleteRequest,
    OffsetFetchRequest,
    SyncGroupRequest,
)
from services.broker.wire.messages.topics import ByTopic, TopicPartitions
from services.broker.wire.messages.transactions import TxnOffsetCommitRequest
from tests.unit.services.broker.groups.local_coordinator import (
    ASSIGNMENT,
    SETTINGS,
    SUBSCRIPTION,
    running_coordinator,
    until_loaded,
)
from tests.unit.services.broker.local_broker import SHARDS, run_simulated

EARLIEST_STABLE = 7
"""The first version of OffsetFetch that can demand stable offsets."""


@pytest.mark.parametrize("version", range(10))
def test_a_member_joins_commits_and_leaves(version: int) -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            member = await served.join_and_sync(version)
            assert [bytes(each.metadata) for each in member.members] == [SUBSCRIPTION]
            heartbeat = HeartbeatRequest("g", member.generation_id, member.member_id)
            for each in range(5):
                assert (await served.send(heartbeat, each)).error_code == 0
            assert await served.commit(7, member, max(version, 1)) == 0
            assert await served.fetch_offset(version) == (7, 0)
            leaving = LeaveGroupRequest("g", member.member_id, [LeaveGroupRequest.Member(member.member_id)])
            left = await served.send(leaving, min(version, 5))
            assert left.error_code == 0
            assert await served.commit(8, member) == ErrorCode.UNKNOWN_MEMBER_ID
            assert await served.fetch_offset(version) == (7, 0)

    run_simulated(main)


def test_commit_to_nonempty_group_requires_current_member() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            assert await served.commit(1) == 0
            member = await served.join_and_sync()
            assert await served.commit(2) == ErrorCode.UNKNOWN_MEMBER_ID
            member.generation_id += 1
            assert await served.commit(2, member) == ErrorCode.ILLEGAL_GENERATION
            assert await served.fetch_offset() == (1, 0)

    run_simulated(main)


def test_commit_rejects_unknown_partition_and_oversized_metadata() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            partition = OffsetCommitRequest.Partition
            long = "x" * (METADATA_BYTES_MAX + 1)
            partitions = [partition(0, 1), partition(SHARDS, 1), partition(1, 1, committed_metadata=long)]
            response = await served.send(OffsetCommitRequest("g", topics=[ByTopic("t", partitions)]))
            assert [each.error_code for each in response.topics[0].partitions] == [
                ErrorCode.NONE,
                ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
                ErrorCode.OFFSET_METADATA_TOO_LARGE,
            ]
            assert await served.commit(1, topic="u") == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    run_simulated(main)


def test_a_repeated_partition_is_fetched_once() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            await served.commit(3)
            group = OffsetFetchRequest.Group("g", topics=[TopicPartitions("t", [0, 1, 0])] * 2)
            (topic,) = (await served.send(OffsetFetchRequest(groups=[group]))).groups[0].topics
            assert [each.committed_offset for each in topic.partitions] == [3, -1]

    run_simulated(main)


def test_fetch_all_offsets_of_several_groups() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            await served.commit(3)
            groups = [OffsetFetchRequest.Group(name, topics=None) for name in ("g", "unknown")]
            response = await served.send(OffsetFetchRequest(groups=groups))
            known, unknown = response.groups
            (found,) = known.topics[0].partitions
            assert (found.committed_offset, found.committed_leader_epoch, found.metadata) == (3, 5, "note")
            assert (unknown.topics, unknown.error_code) == ([], 0)

    run_simulated(main)


def test_offsets_of_a_transaction_are_unstable_until_it_ends() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            await served.commit(1)
            request = TxnOffsetCommitRequest(
                "x", "g", 9, 0, topics=[ByTopic("t", [TxnOffsetCommitRequest.Partition(0, 2)])]
            )

            async def commit() -> int:
                return (await served.send(request)).topics[0].partitions[0].error_code

            assert await commit() == ErrorCode.INVALID_TXN_STATE
            await served.node.shard_for_key("g").propose(BeginTxnOffsets(9, 0, 1, "g"))
            assert await commit() == 0
            assert await served.fetch_offset(EARLIEST_STABLE, stable=True) == (-1, ErrorCode.UNSTABLE_OFFSET_COMMIT)
            assert await served.fetch_offset() == (1, 0)
            await served.node.shard_for_key("g").propose(EndTxnOffsets(9, 0, 1, committed=True))
            assert await served.fetch_offset(stable=True) == (2, 0)

    run_simulated(main)


async def recreate_topic(node: BrokerNode) -> None:
    await node.catalog_shard.propose(DeleteTopic("t", node.catalog.topics["t"].id))
    await node.catalog_shard.propose(CreateTopic(b"n" * 16, "t", 1, SHARDS, {}))


def test_transaction_on_a_deleted_topic_keeps_the_offsets_of_the_new_topic() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            shard = served.node.shard_for_key("g")
            await shard.propose(BeginTxnOffsets(9, 0, 1, "g"))
            topics = [ByTopic("t", [TxnOffsetCommitRequest.Partition(0, 2)])]
            response = await served.send(TxnOffsetCommitRequest("x", "g", 9, 0, topics=topics))
            assert response.topics[0].partitions[0].error_code == 0
            await recreate_topic(served.node)
            assert await served.commit(7) == 0
            await shard.propose(EndTxnOffsets(9, 0, 1, committed=True))
            assert await served.fetch_offset() == (7, 0)

    run_simulated(main)


def test_cleanup_after_a_deleted_topic_keeps_the_offsets_of_the_new_topic(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            shard = served.node.shard_for_key("g")

            async def commit_then_propose(command: DeleteOffsets) -> bool:
                """Applies a commit that was still being replicated when the cleanup read the group."""
                monkeypatch.undo()
                offsets = {0: Offset(7, -1, "", served.node.now_ms() - 5, 0)}
                await shard.propose(CommitOffsets("g", -1, {"t": TopicOffsets(b"n" * 16, offsets)}))
                return await shard.propose(command)

            await served.commit(1)
            await recreate_topic(served.node)
            monkeypatch.setattr(shard, "propose", commit_then_propose)
            await asyncio.sleep(EXPIRY_INTERVAL_S + 1)
            assert await served.fetch_offset() == (7, 0)

    run_simulated(main)


@pytest.mark.parametrize("version", range(7))
def test_the_coordinator_is_found(version: int) -> None:
    async def main() -> None:
        async with running_coordinator() as served:

            async def find(key_type: int) -> tuple[int, int, str, int]:
                request = FindCoordinatorRequest("g", key_type, ["g"])
                response = await served.send(request, version)
                found = response.coordinators[0] if version >= 4 else response
                return found.error_code, found.node_id, found.host, found.port

            assert await find(0) == (0, 1, "host", 9092)
            if version >= 1:
                assert await find(1) == (0, 1, "host", 9092)
                assert await find(9) == (ErrorCode.INVALID_REQUEST, -1, "", -1)
            served.replica.set_leader(0)
            assert await find(0) == (ErrorCode.COORDINATOR_NOT_AVAILABLE, -1, "", -1)

    run_simulated(main)


def test_groups_are_described_and_listed() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            await served.join_and_sync()
            described = await served.send(DescribeGroupsRequest(["g", "none"]))
            group, none = described.groups
            (member,) = group.members
            assert (group.group_state, group.protocol_data) == (GroupState.STABLE, "range")
            assert (member.client_id, member.client_host) == ("client", "10.0.0.7")
            assert bytes(member.member_assignment) == ASSIGNMENT
            assert none.group_state == GroupState.DEAD

            async def names(states: list[str], types: list[str]) -> list[str]:
                response = await served.send(ListGroupsRequest(states, types))
                return [each.group_id for each in response.groups]

            assert await names([], []) == ["g"]
            assert await names(["stable"], ["classic"]) == ["g"]
            assert await names(["Empty"], []) == []
            assert await names([], ["consumer"]) == []

    run_simulated(main)


def test_only_unused_groups_and_offsets_can_be_deleted() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            member = await served.join_and_sync()
            await served.commit(1, member)

            async def delete_group() -> int:
                return (await served.send(DeleteGroupsRequest(["g"]))).results[0].error_code

            async def delete_offset() -> int:
                topic = ByTopic("t", [0])
                response = await served.send(OffsetDeleteRequest("g", [topic]))
                return response.error_code or response.topics[0].partitions[0].error_code

            assert await delete_group() == ErrorCode.NON_EMPTY_GROUP
            assert await delete_offset() == ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
            await asyncio.sleep(11)
            assert await delete_offset() == 0
            assert await served.fetch_offset() == (-1, 0)
            assert await delete_group() == ErrorCode.GROUP_ID_NOT_FOUND

    run_simulated(main)


def test_a_group_can_be_deleted_as_soon_as_its_last_member_has_left() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            member = await served.join_and_sync()
            leaving = LeaveGroupRequest("g", members=[LeaveGroupRequest.Member(member.member_id)])
            assert (await served.send(leaving)).error_code == 0
            deleted = await served.send(DeleteGroupsRequest(["g"]))
            assert deleted.results[0].error_code == 0

    run_simulated(main)


def test_coordinator_failover_needs_no_rebalance() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            member = await served.join_and_sync()
            heartbeat = HeartbeatRequest("g", member.generation_id, member.member_id)
            served.replica.set_leader(99)
            refused = await served.send(heartbeat)
            assert refused.error_code == ErrorCode.NOT_COORDINATOR
            # During this time, the other coordinator would receive the member's heartbeats.
            await asyncio.sleep(60)
            served.replica.set_leader(served.replica.member_id)
            assert (await served.send(heartbeat)).error_code == 0, "while it takes over"
            await until_loaded(served)
            await asyncio.sleep(9)
            assert (await served.send(heartbeat)).error_code == 0
            await asyncio.sleep(11)
            assert (await served.send(heartbeat)).error_code == ErrorCode.UNKNOWN_MEMBER_ID

    run_simulated(main)


def test_pending_join_fails_with_not_coordinator_after_failover() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            await served.join_and_sync()
            waiting = asyncio.create_task(served.join())
            await asyncio.sleep(1)
            served.replica.set_leader(99)
            assert (await waiting).error_code == ErrorCode.NOT_COORDINATOR

    run_simulated(main)


def test_generation_stored_late_by_previous_coordinator_is_adopted() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            member = await served.join_and_sync()
            shard = served.node.shard_for_key("g")
            (record,) = shard.groups.groups.values()
            late = replace(record.generation, number=2, members=[replace(record.generation.members[0], id="late")])
            await shard.propose(StoreGeneration("g", record.revision, late, 0, ["late"], 0))
            heartbeat = HeartbeatRequest("g", 2, "late")
            assert (await served.send(heartbeat)).error_code == 0
            assert await served.commit(1, member) == ErrorCode.UNKNOWN_MEMBER_ID
            await asyncio.sleep(11)
            assert (await served.send(heartbeat)).error_code == ErrorCode.UNKNOWN_MEMBER_ID

    run_simulated(main)


def test_cancelled_join_does_not_block_rebalance() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            member = await served.join_and_sync()
            gone = asyncio.create_task(served.join())
            await asyncio.sleep(1)
            gone.cancel()
            with pytest.raises(asyncio.CancelledError):
                await gone
            rejoined = await served.join(member_id=member.member_id)
            assert [each.member_id for each in rejoined.members] == [member.member_id]

    run_simulated(main)


def test_group_view_shows_rebalance_reasons_and_stalled_partitions() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            member = await served.join_and_sync(reason="a new version")
            await served.commit(5, member)
            view = served.coordinator.describe_group("g")
            assert view is not None
            (rebalance,) = view.record.rebalances
            assert rebalance.reasons == [f"{member.member_id} (10.0.0.7) joined: a new version"]
            (known,) = view.group.members
            seen_ms = served.node.now_ms()
            assert find_stalled_partitions(view, {("t", 0): 5}, seen_ms) == []
            (stalled,) = find_stalled_partitions(view, {("t", 0): 6, ("t", 1): 6}, seen_ms)
            assert (stalled.member, stalled.partition, stalled.offset) == (known, 0, 5)
            assert find_stalled_partitions(view, {("t", 0): 6}, seen_ms - 60_000) == []
            assert served.coordinator.describe_group("none") is None

    run_simulated(main)


def test_new_leader_does_not_return_an_incomplete_list_of_groups() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            replica = served.node.shard_for_key("g").replica
            replica.set_leader(replica.leadership.leader)
            assert (await served.send(ListGroupsRequest())).error_code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
            await until_loaded(served)
            assert (await served.send(ListGroupsRequest())).error_code == ErrorCode.NONE

    run_simulated(main)


def test_old_offsets_of_empty_groups_expire() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            await served.commit(1)
            await asyncio.sleep(SETTINGS.retention_ms / 1000 - 1)
            assert await served.fetch_offset() == (1, 0)
            await asyncio.sleep(EXPIRY_INTERVAL_S + 1)
            assert await served.fetch_offset() == (-1, 0)
            assert (await served.send(ListGroupsRequest())).groups == []
            await served.commit(1, version=2, retention_ms=1000)
            await asyncio.sleep(EXPIRY_INTERVAL_S + 1)
            assert await served.fetch_offset() == (-1, 0)

    run_simulated(main)


def test_offsets_of_deleted_topic_are_removed() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            await served.commit(1)
            await served.node.catalog_shard.propose(DeleteTopic("t", b"t" * 16))
            assert await served.fetch_offset() == (-1, 0)
            await asyncio.sleep(EXPIRY_INTERVAL_S + 1)
            assert not served.node.shard_for_key("g").groups.groups

    run_simulated(main)


@pytest.mark.parametrize("request_class", [JoinGroupRequest, SyncGroupRequest, HeartbeatRequest, LeaveGroupRequest])
def test_empty_or_oversized_group_id_is_rejected(request_class: type[KafkaRequest[Any]]) -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            response = await served.routes[request_class].handler(
                request_class(), RequestContext(3, "c", "host", "clients")
            )
            assert getattr(response, "error_code") == ErrorCode.INVALID_GROUP_ID  # noqa: B009
            response = await served.routes[request_class].handler(
                request_class(group_id="g" * 10_000), RequestContext(3, "c", "host", "clients")
            )
            assert getattr(response, "error_code") == ErrorCode.INVALID_GROUP_ID  # noqa: B009

    run_simulated(main)


@given(metadata=st.binary(max_size=50), assignment=st.binary(max_size=50))
def test_group_accepts_arbitrary_metadata_and_assignments(metadata: bytes, assignment: bytes) -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            request = JoinGroupRequest("g", 10_000, -1, protocol_type="consumer")
            request.protocols = [JoinGroupRequest.Protocol("range", metadata)]
            joined = await served.send(request, 3)
            sync = SyncGroupRequest("g", joined.generation_id, joined.member_id)
            sync.assignments = [SyncGroupRequest.Assignment(joined.member_id, assignment)]
            synced = await served.send(sync, 3)
            assert bytes(synced.assignment) == assignment
            assert served.coordinator.describe_group("g") is not None
            deleted = await served.send(OffsetDeleteRequest("g", [ByTopic("t")]))
            assert deleted.error_code in (0, ErrorCode.NON_EMPTY_GROUP)

    run_simulated(main)
