"""Moves of replicas in the simulator. Each race passes, and fails if its safeguard is removed."""

import asyncio
from unittest.mock import AsyncMock, patch

import pytest

from cluster.deployment.catalog import SERVICES
from cluster.placement import controller, local_replicas
from cluster.placement.local_replicas import LocalReplicas
from cluster.raft.driver import RaftHost
from cluster.raft.driver.startup import MOVED_HERE
from cluster.replica import ReplicaError, range_shards
from cluster.replica.member_table import Placement
from cluster.replica.shard_router import ShardRouter
from cluster.replica.shards import ShardSet
from cluster.service.member_reconciler import MemberReconciler
from cluster.service.member_service import MemberTableReconciler
from cluster.service.placed import MARKER
from lab.sim.membership_changes import MembershipOperator
from lab.sim.placement import fast_moves
from runtime.sim import SimulationFailed, SwarmOptions, run
from tests.sim.cluster.placed_service import KEY, SHARD, SPEC, TABLE, PlacedCluster
from tests.sim.cluster.shard_service import Append, Read, Violation


@pytest.fixture(autouse=True)
def service(monkeypatch):
    monkeypatch.setitem(SERVICES, "lists", SPEC)


def simulate(scenario, *, is_scripted=True, nodes=6, **settings):
    async def main(world):
        cluster = PlacedCluster(world, nodes, **settings)
        with (
            fast_moves(),
            patch.object(controller, "plan_moves", cluster.plan if is_scripted else controller.plan_moves),
        ):
            await (cluster.start() if is_scripted else asyncio.sleep(0))
            await scenario(cluster)

    run(1, main, options=SwarmOptions())


async def stale_member_meets_a_returning_replica(cluster):
    cluster.isolate(SHARD, [3])
    cluster.isolate(TABLE, [3])
    await cluster.write(1)
    await cluster.move([2], 5)
    await cluster.until(lambda: not cluster.replica(2), "the deletion")
    await cluster.write(1)
    # Node 3 still takes 1, 2 and 3 for the voters, and can reach only node 2, which has forgotten everything.
    cluster.cut -= {(SHARD, 2, 3), (SHARD, 3, 2)}
    cluster.isolate(SHARD, [2, 3])
    await cluster.start_move([5], 2)
    await cluster.within(10, lambda: cluster.replica(3).leadership.is_self)
    if cluster.replica(3).leadership.is_self:
        raise Violation("a member without the acknowledged writes was elected")
    cluster.cut.clear()
    await cluster.audit(*range(1, 7))


async def write_through_a_replica_that_has_returned(cluster):
    await cluster.write(2)
    await cluster.move([2], 5)
    await cluster.until(lambda: not cluster.replica(2), "the deletion")
    await cluster.move([5], 2)
    await cluster.write(2)
    await cluster.audit(*range(1, 7))


async def voter_dies_while_the_target_cannot_catch_up(cluster):
    cluster.isolate(SHARD, [5])
    await cluster.start_move([2], 5)
    await asyncio.sleep(5)
    cluster.host(3).crash()
    await cluster.write(1)
    await cluster.audit(1, 4)


async def zone_is_lost_during_a_move_within_it(cluster):
    promoted = cluster.id(5)
    leader = cluster.replica(1)
    apply = leader.group.core.apply_configuration

    def cut_after_promotion(entry):
        if promoted in (configuration := apply(entry)).voters:
            cluster.isolate(SHARD, [2, 5])
        return configuration

    with patch.object(leader.group.core, "apply_configuration", cut_after_promotion):
        await cluster.start_move([2], 5)
        await cluster.until(lambda: cluster.cut, "the promotion")
    await cluster.write(1)
    await cluster.audit(1, 3)


async def member_restarts_with_an_old_table(cluster):
    cluster.isolate(TABLE, [3, 6])  # The quorum needs node 5, so its log has the move, but not the commit index.
    await cluster.start_move([2], 5)
    await cluster.until(lambda: cluster.replica(5), "the new replica")
    cluster.reconnect(TABLE)
    cluster.isolate(TABLE, [5])
    await cluster.until(lambda: not cluster.table().shards[SHARD].is_moving, "the move")
    cluster.host(5).crash()
    cluster.boot(cluster.host(5))
    await asyncio.sleep(5)
    assert cluster.id(5) not in cluster.service(5).table_view.table.shards[SHARD].holders
    await cluster.audit(1)


async def deposed_leader_reports_a_reverted_move(cluster):
    with patch.object(cluster.replica(1).group.core, "tick", lambda **_: None):  # It never notices the partition.
        cluster.isolate(SHARD, [1])
        cluster.isolate(TABLE, [1])
        await cluster.move([3], 6)
        # Only the deposed leader has a report, and its configuration is the one that the reverse move leads to.
        cluster.isolate(SHARD, [2])
        await cluster.until(lambda: not any(cluster.replica(each).leadership.is_self for each in (2, 6)), "no leader")
        await cluster.start_move([6], 3)
        cluster.reconnect(TABLE)
        await asyncio.sleep(5)
    if not cluster.replica(6):
        raise Violation("a voter has deleted its replica")
    cluster.cut.clear()
    await cluster.write(4)
    await cluster.audit(*range(1, 7))


async def member_misses_a_split_and_leaves_both_shards(cluster):
    cluster.isolate(SHARD, [3])
    cluster.isolate(TABLE, [3])
    assert await cluster.call(cluster.host(1), lambda: cluster.service(1).lists.try_split(b"g"))
    await cluster.until(lambda: len(cluster.table().shards) == 2, "the child's placement")
    (child,) = cluster.table().shards.keys() - {SHARD}
    cluster.isolate(child, [6])
    await cluster.start_move([3], 6, child)
    await cluster.move([3], 6)
    cluster.host(2).crash()
    cluster.reconnect(TABLE)
    await cluster.until(lambda: not cluster.replica(3), "the deletion")
    await asyncio.sleep(10)  # The child elects a leader.
    await cluster.write(1, b"z")  # The child's quorum needs node 3.
    cluster.reconnect(child)
    cluster.boot(cluster.host(2))
    await cluster.until(lambda: not cluster.replica(3, child), "the child's deletion")


async def holder_dies_before_it_replies(cluster):
    await cluster.write(4)
    machine = cluster.service(1).lists.by_group[SHARD].machine
    apply = machine.apply

    def apply_and_disconnect(*arguments):
        cluster.world.net.cut("lists-1", "lists-4")
        return apply(*arguments)

    with patch.object(machine, "apply", apply_and_disconnect):
        outcome = await cluster.run(4, lambda lists: lists.propose(KEY, Append(KEY, 2)))
    cluster.written.append(2)
    await cluster.audit(4)
    assert isinstance(outcome, ReplicaError)
    assert not outcome.definite


async def _unconfirmed_epoch(local, shard):
    placement = local._view.table.shards.get(shard.group)
    return placement.epoch if placement and placement.is_moving and local_replicas._has_voters(shard, placement) else 0


SAFEGUARDS = {
    "recover before voting": (
        stale_member_meets_a_returning_replica,
        lambda: patch.object(range_shards, "MOVED_HERE", MOVED_HERE._replace(is_first_log=True)),
    ),
    "new incarnation": (
        write_through_a_replica_that_has_returned,
        lambda: patch.object(RaftHost, "begin_incarnation", AsyncMock()),
    ),
    "add before removing": (
        voter_dies_while_the_target_cannot_catch_up,
        lambda: patch.object(MemberTableReconciler, "can_remove", MemberReconciler.can_remove),
    ),
    "delete after the move": (
        voter_dies_while_the_target_cannot_catch_up,
        lambda: patch.object(Placement, "holders", property(lambda placement: placement.voters)),
    ),
    "joint consensus": (
        zone_is_lost_during_a_move_within_it,
        lambda: patch.object(MemberTableReconciler, "replaced_voters", MemberReconciler.replaced_voters),
    ),
    "read the table before deleting": (
        member_restarts_with_an_old_table,
        lambda: patch.object(LocalReplicas, "_try_refresh", AsyncMock(return_value=True)),
    ),
    "confirm a completed move": (
        deposed_leader_reports_a_reverted_move,
        lambda: patch.object(LocalReplicas, "_completed_epoch", _unconfirmed_epoch),
    ),
    "open children before deleting": (
        member_misses_a_split_and_leaves_both_shards,
        lambda: patch.object(range_shards.RangeShards, "delete_replica", ShardSet.delete_replica),
    ),
    "propose once": (
        holder_dies_before_it_replies,
        lambda: patch.object(ShardRouter, "_may_repeat", staticmethod(lambda _: True)),
    ),
}


@pytest.mark.parametrize("race", dict.fromkeys(race for race, _ in SAFEGUARDS.values()))
def test_a_race_with_a_move_is_harmless(race):
    simulate(race)


@pytest.mark.rotating
@pytest.mark.parametrize("safeguard", SAFEGUARDS)
def test_removing_a_safeguard_is_detected(safeguard):
    race, remove = SAFEGUARDS[safeguard]
    with remove(), pytest.raises(SimulationFailed) as failure:
        simulate(race)
    assert isinstance(failure.value.__cause__, Violation)


def test_a_request_for_a_shard_that_has_split_reaches_the_child():
    async def scenario(cluster):
        await cluster.write(6)
        cluster.isolate(TABLE, [6])  # It learns of the split only from the parent.
        assert await cluster.call(cluster.host(1), lambda: cluster.service(1).lists.try_split(b"g"))
        await cluster.until(lambda: len(cluster.table().shards) == 2, "the child's placement")
        await cluster.write(6)
        await cluster.audit(6, 5, 1)

    simulate(scenario)


async def write_until_probed(cluster, node):
    """Writes once to learn the shard's leader, and once to probe it."""
    await cluster.write(node)
    await cluster.write(node)


def append_all(values, key=KEY, **options):
    """Returns a request that appends values concurrently, and returns each one's result or error."""
    return lambda lists: asyncio.gather(
        *(lists.propose(key, Append(key, value), **options) for value in values), return_exceptions=True
    )


def test_concurrent_commands_share_one_rpc():
    sizes = []
    serve_batch = ShardRouter._serve_batch
    serve_batch = ShardRouter._serve_batch

    async def record_batch(router, calls, context):
        sizes.append(len(calls))
        async for replies in serve_batch(router, calls, context):
            yield replies

    async def scenario(cluster):
        await write_until_probed(cluster, 6)
        indexes = await cluster.run(6, append_all(range(3, 13)))
        cluster.written += [value for _, value in sorted(zip(indexes, range(3, 13), strict=True))]
        await cluster.audit(6, 1)

    with patch.object(ShardRouter, "_serve_batch", record_batch):
        simulate(scenario)
    assert sizes == [10]


def test_a_shard_without_a_quorum_does_not_delay_the_other_commands_of_an_rpc():
    async def write_to_both(lists):
        blocked = asyncio.create_task(lists.propose(b"a", Append(b"a", 1)))
        await asyncio.create_task(lists.propose(KEY, Append(KEY, 4)))
        assert not blocked.done()
        blocked.cancel()

    async def scenario(cluster):
        await cluster.write(6)
        assert await cluster.call(cluster.host(1), lambda: cluster.service(1).lists.try_split(b"g"))
        await cluster.until(lambda: len(cluster.table().shards) == 2, "the child's placement")
        await write_until_probed(cluster, 6)
        cluster.isolate(SHARD, [1])
        await cluster.run(6, write_to_both)

    simulate(scenario)


def test_the_commands_of_a_lost_batch_have_unknown_outcomes_and_are_not_repeated():
    async def scenario(cluster):
        await write_until_probed(cluster, 4)
        machine = cluster.service(1).lists.by_group[SHARD].machine
        apply = machine.apply

        def apply_and_disconnect(*arguments):
            cluster.world.net.cut("lists-1", "lists-4")
            return apply(*arguments)

        with patch.object(machine, "apply", apply_and_disconnect):
            errors = await cluster.run(4, append_all([3, 4]))
        assert [error.definite for error in errors] == [False, False]
        cluster.written += [3, 4]
        await cluster.audit(4)

    simulate(scenario)


def test_a_command_with_siblings_is_applied_once_through_any_node_and_without_the_leader():
    async def scenario(cluster):
        for node in (1, 2, 6):
            await cluster.run(node, append_all([node], has_siblings=True))
        cluster.world.net.cut("lists-1", "lists-3")
        cluster.isolate(SHARD, [1])
        await cluster.run(3, append_all([3], has_siblings=True))
        cluster.written += [1, 2, 6, 3]
        await cluster.audit(2, 3)

    simulate(scenario)


def test_an_eventual_read_needs_no_replica():
    async def scenario(cluster):
        await cluster.write(1)
        await asyncio.sleep(1)
        assert await cluster.run(6, lambda lists: lists.query(KEY, Read(KEY), fresh=False)) == [1]

    simulate(scenario)


def test_three_members_have_no_placement():
    async def scenario(cluster):
        cluster.boot_all()
        await asyncio.sleep(10)
        await cluster.write(1)
        assert not cluster.replica(1, TABLE).members.encode()
        assert "placement" not in cluster.service(1).info_sections()

    simulate(scenario, is_scripted=False, nodes=3)


def test_growing_losing_a_node_and_shrinking_keep_three_replicas():
    async def scenario(cluster):
        cluster.boot_all()
        await asyncio.sleep(5)
        await cluster.write(1)
        await cluster.moves.grow()
        await cluster.moves.settle()
        dead = cluster.voters()[0]
        cluster.host(dead).crash()
        await cluster.until(
            lambda: dead not in cluster.voters() and not cluster.table().shards[SHARD].is_moving, "repair"
        )
        await cluster.write(cluster.voters()[0])
        cluster.heal()
        await cluster.moves.settle()
        await cluster.moves.shrink()
        await cluster.moves.settle()
        await cluster.audit(*cluster.voters())
        [summary] = [each.placement.summary for each in cluster.services.values() if each.placement.summary]
        assert [(len(shard.nodes), shard.missing) for shard in summary.shards] == [(3, 0)]

    simulate(scenario, is_scripted=False, nodes=3)


def test_a_shard_without_a_leader_has_missing_replicas_although_its_nodes_respond():
    async def scenario(cluster):
        def missing():
            return cluster.service(4).placement.summary.shards[0].missing

        for node in (1, 2):
            cluster.isolate(SHARD, [node])
        await asyncio.sleep(controller.ELECTION_S + 10)
        assert missing() == 2
        cluster.reconnect(SHARD)
        await cluster.until(lambda: missing() == 0, "an election")

    simulate(scenario)


def test_a_member_that_no_other_can_replace_keeps_its_replica_until_it_has_left():
    async def scenario(cluster):
        cluster.boot_all()
        await asyncio.sleep(5)
        for node in (1, 2, 3):
            await cluster.write(4)
            await cluster.elect(node)
            async with asyncio.timeout(30):
                await MembershipOperator(cluster, "lists").remove(f"lists-{node}")
            cluster.remove_member(f"lists-{node}")
        await cluster.audit(4)

    simulate(scenario, is_scripted=False, nodes=4, replicas=4)


@pytest.mark.parametrize(("is_old", "setting", "replicas"), [(False, 0, 3), (True, 0, 5), (True, 3, 3), (False, 4, 4)])
def test_only_the_setting_reduces_the_replicas_of_an_older_cluster(is_old, setting, replicas):
    async def scenario(cluster):
        with (
            patch("cluster.service.placed.MARKER", "other" if is_old else MARKER),
            patch.object(controller.PlacementController, "enable", AsyncMock()),
        ):
            cluster.boot_all()
            await asyncio.sleep(5)
            for host in cluster.members:
                host.kill()
        cluster.heal()
        await asyncio.sleep(15)
        assert sum(bool(cluster.replica(node)) for node in range(1, 6)) == replicas
        cluster.add_member("lists-6", await MembershipOperator(cluster, "lists").add("lists-6"))
        await asyncio.sleep(10)
        assert sum(bool(cluster.replica(node)) for node in range(1, 7)) == replicas

    simulate(scenario, is_scripted=False, nodes=5, replicas=setting)
