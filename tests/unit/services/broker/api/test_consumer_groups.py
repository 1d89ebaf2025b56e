"""The protocol of KIP-848 and its migration, through the wire encoding and in virtual time."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from services.broker.catalog import AddPartitions, CreateTopic, DeleteTopic
from services.broker.errors import ErrorCode
from services.broker.groups.consumer_protocol import assigned_partitions
from services.broker.groups.offsets import BeginTxnOffsets, CommitOffsets
from services.broker.groups.records import Offset, TopicOffsets
from services.broker.wire.messages import groups
from services.broker.wire.messages.topics import ByTopic, TopicPartitions
from services.broker.wire.messages.transactions import TxnOffsetCommitRequest
from tests.unit.services.broker.groups.local_coordinator import SUBSCRIPTION, LocalCoordinator, running_coordinator
from tests.unit.services.broker.groups.modern_members import (
    TOPIC_ID,
    Member,
    cooperative_subscription,
    fail_over,
    joining,
)
from tests.unit.services.broker.local_broker import SHARDS, run_simulated

ALL = set(range(4))


def with_coordinator(test: Callable[[LocalCoordinator], Awaitable[None]]) -> Callable[[], None]:
    """Runs a test with a topic `t` of four partitions."""

    async def main() -> None:
        async with running_coordinator() as served:
            await served.node.catalog_shard.propose(AddPartitions("t", len(ALL), SHARDS))
            await test(served)

    return lambda: run_simulated(main)


async def settle(*members: Member) -> None:
    for _ in range(3):
        for member in members:
            await member.beat()


async def describe(served: LocalCoordinator) -> groups.ConsumerGroupDescribeResponse.Group:
    return (await served.send(groups.ConsumerGroupDescribeRequest(["g"]))).groups[0]


async def listed(served: LocalCoordinator, *types: str) -> list[tuple[str, str]]:
    response = await served.send(groups.ListGroupsRequest(types_filter=list(types)))
    return [(group.group_type, group.group_state) for group in response.groups]


@with_coordinator
async def test_a_partition_moves_only_after_its_revocation_even_across_failovers(served: LocalCoordinator) -> None:
    first, second = Member(served, "a"), Member(served, "b")
    assert await first.beat() == ALL
    assert await second.beat() == set()
    fail_over(served)
    assert (await first.beat(), first.epoch) == ({0, 1}, 1)
    fail_over(served)
    assert await second.beat() == set()
    assert (await describe(served)).group_state == "Reconciling"
    assert (await first.beat(), first.epoch) == ({0, 1}, 2)
    fail_over(served)
    assert (await second.beat(), second.epoch) == ({2, 3}, 2)
    assert await listed(served, "consumer") == [("Consumer", "Stable")]
    assert await listed(served, "classic") == []


@with_coordinator
async def test_only_the_epoch_of_a_lost_response_is_accepted(served: LocalCoordinator) -> None:
    first, second = Member(served, "a"), Member(served, "b")
    await settle(first, second)
    await second.send(-1)
    await first.send(first.epoch)  # The response is lost.
    assert await first.beat() == ALL
    for epoch in (first.epoch + 1, first.epoch - 2):
        assert (await first.send(epoch)).error_code == ErrorCode.FENCED_MEMBER_EPOCH
    assert (await second.send(second.epoch)).error_code == ErrorCode.UNKNOWN_MEMBER_ID


@with_coordinator
async def test_a_member_that_misses_responses_still_revokes_its_partitions(served: LocalCoordinator) -> None:
    first, second, third = Member(served, "a"), Member(served, "b"), Member(served, "c")
    await settle(first)
    await second.beat()
    await first.send(first.epoch)  # It misses a revocation.
    await settle(first, second)
    assert (first.owned, second.owned) == ({0, 1}, {2, 3})
    await second.send(-1)
    await first.send(first.epoch)  # It misses the partitions that it must then revoke.
    await settle(third, first)
    await settle(third, first)
    assert (first.owned, third.owned) == ({0, 1}, {2, 3})


@with_coordinator
async def test_members_that_do_not_revoke_or_send_no_heartbeat_are_removed(served: LocalCoordinator) -> None:
    stuck, waiting = Member(served, "a"), Member(served, "b")
    await settle(stuck)
    await waiting.beat()
    await stuck.send(stuck.epoch)
    await asyncio.sleep(4.9)
    assert await waiting.beat() == set()
    await asyncio.sleep(0.2)
    assert await waiting.beat() == ALL
    assert (await served.send(groups.DeleteGroupsRequest(["g"]))).results[0].error_code == ErrorCode.NON_EMPTY_GROUP
    await asyncio.sleep(46)
    assert await listed(served) == [("Consumer", "Empty")]
    rebalances = served.node.shard_for_key("g").groups.groups["g"].rebalances
    assert rebalances[-2].reasons[-1] == "a (10.0.0.7) did not revoke its partitions within 5000 ms"
    assert rebalances[-1].reasons == ["b (10.0.0.7) sent no heartbeat for 45000 ms"]
    assert not (await served.send(groups.DeleteGroupsRequest(["g"]))).results[0].error_code
    assert (await describe(served)).error_code == ErrorCode.GROUP_ID_NOT_FOUND


@with_coordinator
async def test_a_restarted_static_member_gets_its_partitions_without_a_rebalance(served: LocalCoordinator) -> None:
    old, other = Member(served, "a", instance_id="i"), Member(served, "b")
    await settle(old, other)
    new = Member(served, "c", instance_id="i")
    assert (await new.send(0)).error_code == ErrorCode.UNRELEASED_INSTANCE_ID
    assert (await old.send(-2)).member_epoch == -2
    assert await other.beat() == ALL - old.owned
    assert (await new.beat(), new.epoch) == (old.owned, old.epoch)
    assert (await old.send(old.epoch)).error_code == ErrorCode.FENCED_INSTANCE_ID
    await served.send(groups.LeaveGroupRequest("g", members=[groups.LeaveGroupRequest.Member("", "i")]))
    assert await other.beat() == ALL


@with_coordinator
async def test_assignments_follow_the_topics_that_match_an_expression(served: LocalCoordinator) -> None:
    member = Member(served, "a", subscribed_topic_names=[], subscribed_topic_regex="t.*")
    assert await member.beat() == ALL
    fail_over(served)
    assert (await member.beat(), member.epoch) == (ALL, 1)
    await served.node.catalog_shard.propose(CreateTopic(b"u" * 16, "t2", 1, SHARDS, {}))
    await served.node.catalog_shard.propose(AddPartitions("t", 5, SHARDS))
    assert (await member.beat(), len(member.topics)) == ({*ALL, 4}, 2)
    deleted = await served.send(groups.OffsetDeleteRequest("g", [TopicPartitions("t2", [0])]))
    assert deleted.topics[0].partitions[0].error_code == ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
    await served.node.catalog_shard.propose(DeleteTopic("t", TOPIC_ID))
    await settle(member)
    (described,) = (await describe(served)).members
    assert described.assignment.topic_partitions == [groups.DescribedAssignment.Topic(b"u" * 16, "t2", [0])]


@with_coordinator
async def test_an_old_epoch_may_commit_only_the_partitions_that_the_member_kept(served: LocalCoordinator) -> None:
    first, second = Member(served, "a"), Member(served, "b")
    await settle(first, second)
    assert await first.commit(0, 1) == ErrorCode.NONE
    assert await first.commit(3, 1) == ErrorCode.STALE_MEMBER_EPOCH
    assert await first.commit(0, 3) == ErrorCode.STALE_MEMBER_EPOCH
    assert await served.commit(1) == ErrorCode.UNKNOWN_MEMBER_ID
    shard = served.node.shard_for_key("g")
    # A previous coordinator's proposal is checked again when it is applied.
    late = CommitOffsets("g", 1, {"t": TopicOffsets(TOPIC_ID, {3: Offset(1, -1, "", 0)})}, member_id="a")
    assert await shard.propose(late) == ErrorCode.STALE_MEMBER_EPOCH
    await shard.propose(BeginTxnOffsets(7, 0, 1, "g"))
    for partition, error in ((0, ErrorCode.NONE), (3, ErrorCode.ILLEGAL_GENERATION)):
        topics = [ByTopic("t", [TxnOffsetCommitRequest.Partition(partition, 1)])]
        response = await served.send(TxnOffsetCommitRequest("tx", "g", 7, 0, 1, "a", topics=topics))
        assert response.topics[0].partitions[0].error_code == error
    fetches = (
        ("a", 2, 0),
        (None, -1, 0),
        ("a", 1, ErrorCode.STALE_MEMBER_EPOCH),
        ("x", 2, ErrorCode.UNKNOWN_MEMBER_ID),
    )
    for member_id, epoch, code in fetches:
        request = groups.OffsetFetchRequest(groups=[groups.OffsetFetchRequest.Group("g", member_id, epoch)])
        assert (await served.send(request)).groups[0].error_code == code


@with_coordinator
async def test_a_deleted_topics_offsets_are_not_committed_for_its_successor(served: LocalCoordinator) -> None:
    member = Member(served, "a")
    await settle(member)
    await served.node.catalog_shard.propose(DeleteTopic("t", TOPIC_ID))
    await served.node.catalog_shard.propose(CreateTopic(b"u" * 16, "t", 1, SHARDS, {}))
    await member.send(member.epoch)  # It commits during the revocation.
    offsets = served.node.shard_for_key("g").groups.groups["g"].offsets
    assert await member.commit(0, member.epoch) == ErrorCode.NONE
    assert offsets == {}
    await settle(member)
    assert await member.commit(0, member.epoch) == ErrorCode.NONE
    assert offsets["t"].id == b"u" * 16


@with_coordinator
async def test_a_running_group_changes_its_protocol_in_both_directions(served: LocalCoordinator) -> None:
    classic = await served.join_and_sync()  # It owns the partitions 0 and 1.
    modern = Member(served, "a", server_assignor="range")
    assert await modern.beat() == set()
    fail_over(served)
    assert sorted(member.member_type for member in (await describe(served)).members) == [0, 1]
    heartbeat = groups.HeartbeatRequest("g", classic.generation_id, classic.member_id)
    assert (await served.send(heartbeat)).error_code == ErrorCode.REBALANCE_IN_PROGRESS
    assert await served.commit(5, classic) == ErrorCode.NONE

    async def rejoin() -> object:
        joined = await served.join(member_id=classic.member_id)
        heartbeat.generation_id = joined.generation_id
        synced = await served.send(groups.SyncGroupRequest("g", joined.generation_id, joined.member_id))
        return assigned_partitions(synced.assignment)

    assert await rejoin() == {"t": [2, 3]}
    assert await modern.beat() == {0, 1}
    assert not (await served.send(heartbeat)).error_code
    await modern.send(-1)
    await rejoin()
    fail_over(served)
    assert (await served.send(heartbeat)).error_code == ErrorCode.REBALANCE_IN_PROGRESS
    assert await listed(served) == [("Classic", "PreparingRebalance")]
    assert (await served.join(member_id=classic.member_id)).leader == classic.member_id
    assert await served.fetch_offset() == (5, 0)


@with_coordinator
async def test_a_cooperative_member_keeps_its_partitions_until_it_has_revoked_them(served: LocalCoordinator) -> None:
    async def join(member_id: str, owned: list[int]) -> tuple[str, list[int]]:
        protocols = [groups.JoinGroupRequest.Protocol("cooperative-sticky", cooperative_subscription(owned))]
        joined = await served.send(groups.JoinGroupRequest("g", 10_000, 10_000, member_id, "i", "consumer", protocols))
        synced = await served.send(groups.SyncGroupRequest("g", joined.generation_id, joined.member_id))
        return joined.member_id, (assigned_partitions(synced.assignment) or {}).get("t", [])

    first, second = Member(served, "a", server_assignor="range"), Member(served, "b")
    await first.beat()
    member_id, _ = await join("", [])
    await settle(first)
    _, owned = await join(member_id, [])
    await settle(second, first)
    _, kept = await join(member_id, owned)
    await settle(second, first)
    assert (len(owned), len(kept), second.owned) == (2, 1, set())
    await join(member_id, kept)
    assert await second.beat() == set(owned) - set(kept)


@with_coordinator
async def test_a_classic_member_does_not_inherit_its_instances_expression(served: LocalCoordinator) -> None:
    await served.node.catalog_shard.propose(CreateTopic(b"u" * 16, "t2", 1, SHARDS, {}))
    static = Member(served, "a", instance_id="i", subscribed_topic_names=[], subscribed_topic_regex="t.*")
    await settle(static, Member(served, "b", subscribed_topic_names=["other"]))
    assert len(static.topics) == 2
    await static.send(-2)
    protocols = [groups.JoinGroupRequest.Protocol("range", SUBSCRIPTION)]
    joined = await served.send(groups.JoinGroupRequest("g", 10_000, 10_000, "", "i", "consumer", protocols))
    synced = await served.send(groups.SyncGroupRequest("g", joined.generation_id, joined.member_id))
    assert assigned_partitions(synced.assignment) == {"t": sorted(ALL)}


@with_coordinator
async def test_an_empty_group_takes_either_protocol_and_other_types_are_not_converted(served: LocalCoordinator) -> None:
    member = Member(served, "a")
    await member.beat()
    await member.send(-1)
    protocols = [groups.JoinGroupRequest.Protocol("default", b"")]
    joined = await served.send(groups.JoinGroupRequest("g", 10_000, 10_000, "", "i", "connect", protocols))
    assert joined.generation_id > member.epoch
    assert (await member.send(0)).error_code == ErrorCode.GROUP_ID_NOT_FOUND
    assert await listed(served) == [("Classic", "CompletingRebalance")]


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"group_id": " "}, ErrorCode.INVALID_REQUEST),
        ({"member_id": ""}, ErrorCode.INVALID_REQUEST),
        ({"instance_id": "i" * 257}, ErrorCode.INVALID_REQUEST),
        ({"member_epoch": -2}, ErrorCode.INVALID_REQUEST),
        ({"member_epoch": -3}, ErrorCode.INVALID_REQUEST),
        ({"member_epoch": 1}, ErrorCode.UNKNOWN_MEMBER_ID),
        ({"rebalance_timeout_ms": -1}, ErrorCode.INVALID_REQUEST),
        ({"topic_partitions": None}, ErrorCode.INVALID_REQUEST),
        ({"subscribed_topic_names": None}, ErrorCode.INVALID_REQUEST),
        ({"subscribed_topic_names": ["t" * (5 << 20)]}, ErrorCode.GROUP_MAX_SIZE_REACHED),
        ({"subscribed_topic_regex": "["}, ErrorCode.INVALID_REGULAR_EXPRESSION),
        ({"server_assignor": "sticky"}, ErrorCode.UNSUPPORTED_ASSIGNOR),
    ],
)
def test_an_invalid_heartbeat_creates_no_group(fields: dict[str, Any], error: ErrorCode) -> None:
    @with_coordinator
    async def check(served: LocalCoordinator) -> None:
        response = await served.send(joining(**{"member_id": "a"} | fields))
        assert response.error_code == error
        assert response.error_message
        assert await listed(served) == []

    check()


@with_coordinator
async def test_a_large_group_has_kafkas_heartbeat_interval(served: LocalCoordinator) -> None:
    intervals_ms = [(await served.send(joining(f"m{number}"))).heartbeat_interval_ms for number in range(30)]
    assert intervals_ms[:4] == [1000] * 4
    assert intervals_ms[19:] == [5000] * 11
