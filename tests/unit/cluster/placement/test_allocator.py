"""The allocator, on simulated nodes whose moves complete at once."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from cluster.placement.allocator import Health, Move, NodeState, ShardState, choose_split_size, plan_moves

MIB = 1 << 20


def zoned(count, zones=3):
    return [NodeState(number, f"zone-{number % zones}" if zones else "") for number in range(1, count + 1)]


def converge(nodes, shards, replicas=3):
    """Applies plans until one is empty. Returns the shards and all moves."""
    by_group = {shard.group: shard for shard in shards}
    moves = []
    while plan := plan_moves(nodes, list(by_group.values()), replicas).moves:
        targets = [move.target for move in plan if move.target]
        assert len(set(targets)) == len(targets)
        for move in plan:
            voters = {*by_group[move.group].voters, move.target} - {0, *move.sources}
            by_group[move.group] = replace(by_group[move.group], voters=tuple(sorted(voters)))
        moves += plan
        assert len(moves) <= 10 * len(shards), "the allocator oscillates"
    return list(by_group.values()), moves


def loads(nodes, shards):
    found = Counter()
    for shard in shards:
        found.update(dict.fromkeys(shard.voters, shard.size_bytes))
    return [found[node.id] for node in nodes]


@pytest.mark.slow
@pytest.mark.parametrize("zones", [0, pytest.param(4, marks=pytest.mark.rotating)])
def test_ten_thousand_shards_on_two_hundred_nodes_are_balanced_without_oscillation(zones):
    random = Random(zones)
    nodes = zoned(200, zones)
    # The cluster has just doubled, and its first replicas ignored the zones.
    shards = [
        ShardState(group, tuple(random.sample(range(1, 101), 3)), random.randint(1, 128) * MIB)
        for group in range(10_000)
    ]
    shards, moves = converge(nodes, shards)
    stored = loads(nodes, shards)
    mean = sum(stored) / len(stored)
    assert 0.9 * mean < min(stored) <= max(stored) < 1.1 * mean
    assert not zones or all(len({voter % zones for voter in shard.voters}) == 3 for shard in shards)
    assert len(moves) < 3 * len(shards) * 0.75  # At least half of the replicas must move.
    noisy = [replace(shard, size_bytes=int(shard.size_bytes * random.uniform(0.9, 1.1))) for shard in shards]
    noisy, moves = converge(nodes, noisy)
    assert len(moves) < len(nodes)
    restored = [replace(new, size_bytes=old.size_bytes) for old, new in zip(shards, noisy, strict=True)]
    returns = {(move.group, move.sources[0]) for move in moves}
    assert not returns & {(move.group, move.target) for move in converge(nodes, restored)[1]}


@pytest.mark.parametrize("count", [4, 6, 8])
def test_six_nodes_each_get_half_of_equal_shards(count):
    nodes = zoned(6)
    shards, _ = converge(nodes, [ShardState(group, (1, 2, 3), 10 * MIB) for group in range(count)])
    assert loads(nodes, shards) == [5 * MIB * count] * 6


def test_zones_come_before_size():
    nodes = [NodeState(1, "a"), NodeState(2, "b"), *(NodeState(number, "c") for number in (3, 4, 5))]
    shards, _ = converge(nodes, [ShardState(group, (3, 4, 5), MIB) for group in range(6)])
    assert loads(nodes, shards) == [6 * MIB, 6 * MIB, 2 * MIB, 2 * MIB, 2 * MIB]


def test_a_cluster_that_starts_with_all_replicas_drops_the_surplus_in_one_step():
    nodes = zoned(6)
    shards, moves = converge(nodes, [ShardState(group, (1, 2, 3, 4, 5, 6)) for group in range(4)])
    assert [move.target for move in moves] == [0] * 4
    assert Counter(voter for shard in shards for voter in shard.voters) == dict.fromkeys(range(1, 7), 2)


def with_node(nodes, number, **changes):
    return [replace(node, **changes) if node.id == number else node for node in nodes]


def test_only_a_dead_node_loses_its_replicas():
    shards = [ShardState(1, (1, 2, 3))]
    assert not plan_moves(with_node(zoned(6), 2, health=Health.STALLED), shards, 3).moves
    plan = plan_moves(with_node(zoned(6), 2, health=Health.DEAD), shards, 3)
    assert plan.moves == [Move(1, 5, (2,), "the node is dead")]


@pytest.mark.parametrize("problem", [{"health": Health.STALLED}, {"is_full": True}])
def test_a_move_that_cannot_finish_gets_another_target(problem):
    shards = [ShardState(1, (1, 3, 5), joining=5, is_moving=True)]
    assert not plan_moves(with_node(zoned(6), 5, health=Health.DOWN), shards, 3).moves
    [move] = plan_moves(with_node(zoned(6), 5, **problem), shards, 3).moves
    assert (move.target, move.sources) == (2, (5,))


@pytest.mark.parametrize(
    ("target", "shard", "reason"),
    [
        ({"is_full": True}, {}, "no other running node with free space"),
        ({"health": Health.DOWN}, {}, "no other running node with free space"),
        ({"is_throttled": True}, {}, "busy with other moves"),
        ({}, {"obsolete_copies": [4]}, "busy with other moves"),
        ({}, {"has_leader": False}, "the shard has no leader"),
    ],
)
def test_a_declined_move_has_a_reason(target, shard, reason):
    nodes = with_node(with_node(zoned(4), 1, is_draining=True), 4, **target)
    plan = plan_moves(nodes, [ShardState(7, (1, 2, 3), **shard)], 3)
    assert not plan.moves
    assert reason in plan.declined[7]


@pytest.mark.parametrize("change", [{"is_lagging": True}, {"is_splitting": True}, {"is_moving": True}])
def test_a_shard_that_is_not_steady_is_not_moved_for_balance(change):
    shards = [ShardState(group, (1, 2, 3), MIB) for group in range(4)]
    assert plan_moves(zoned(4), shards, 3).moves
    assert not plan_moves(zoned(4), [replace(shard, **change) for shard in shards], 3).moves


def test_more_replicas_are_added_up_to_the_number_of_nodes():
    shards, _ = converge(zoned(4), [ShardState(1, (1, 2, 3))], replicas=5)
    assert shards[0].voters == (1, 2, 3, 4)


def test_a_move_that_waits_for_a_full_disk_does_not_delay_the_repair_of_another_shard():
    nodes = [*map(NodeState, (1, 2, 3)), NodeState(4, is_full=True), NodeState(5, health=Health.DEAD)]
    shards = [ShardState(1, (1, 3, 4), joining=3, is_moving=True), ShardState(2, (1, 2, 5))]
    shards.insert(1, ShardState(3, (1, 4, 5)))
    shards.append(ShardState(4, (2, 4, 5)))
    assert [(move.group, move.target) for move in plan_moves(nodes, shards, 3).moves] == [(3, 2), (2, 3), (4, 1)]


def split_and_converge(nodes, shards, unsplittable=()):
    """Moves and splits shards until neither changes anything. A split leaves 48% in the parent."""
    split_bytes = 0
    while True:
        shards, moves = converge(nodes, shards)
        previous_bytes = 0 if moves else split_bytes
        split_bytes = choose_split_size(nodes, shards, 3, previous_bytes)
        large = [each for each in shards if 0 < split_bytes < each.size_bytes and each.group not in unsplittable]
        if not large and split_bytes in (0, previous_bytes):
            return shards
        for shard in large:
            kept_bytes = int(0.48 * shard.size_bytes)
            shards[shards.index(shard)] = replace(shard, size_bytes=kept_bytes)
            shards.append(ShardState(len(shards), shard.voters, shard.size_bytes - kept_bytes))


@pytest.mark.parametrize(("count", "shards_expected"), [(3, 1), (4, 4), (5, 8), (6, 2), (9, 16), (12, 4)])
def test_a_shard_splits_only_as_often_as_the_balance_requires(count, shards_expected):
    nodes = zoned(count, zones=0)
    shards = split_and_converge(nodes, [ShardState(0, (1, 2, 3), 100 * MIB)])
    assert len(shards) <= shards_expected
    assert max(loads(nodes, shards)) <= 1.15 * 300 * MIB / count


def test_a_shard_that_cannot_split_does_not_keep_the_others_from_splitting():
    nodes = zoned(9, zones=0)
    shards = [ShardState(0, (1, 2, 3), 100 * MIB), ShardState(1, (4, 5, 6), 70 * MIB)]
    assert min(loads(nodes, split_and_converge(nodes, shards, unsplittable={0}))) > 30 * MIB


def test_splits_end_if_the_zones_prevent_a_balance():
    nodes = [NodeState(1, "a"), NodeState(2, "b"), *(NodeState(number, "c") for number in (3, 4, 5, 6))]
    assert len(split_and_converge(nodes, [ShardState(0, (1, 2, 3), 100 * MIB)])) == 8


@pytest.mark.parametrize("change", [{"is_lagging": True}, {"is_moving": True}, {"obsolete_copies": [4]}])
def test_no_shard_splits_while_a_move_may_become_possible(change):
    shard = ShardState(0, (1, 2, 3), 100 * MIB)
    assert choose_split_size(zoned(6), [shard], 3, 0)
    assert not choose_split_size(zoned(6), [replace(shard, **change)], 3, 0)
    assert not choose_split_size(with_node(zoned(6), 4, is_throttled=True), [shard], 3, 0)
