"""Tests of state exchanges: the state transferred, its cost, and reconnection to failed members and seeds."""

import random

import pytest

from cluster.membership.core import MemberAddress, Status, StreamPurpose, SwimConfig
from cluster.membership.core.types import Update
from cluster.membership.core.wire import DigestOffer, DigestsEqual, Gossip, MemberListState, Ping, decode
from runtime.sim import SeededRandomness
from tests.unit.cluster.membership.core.testing.cluster import Cluster
from tests.unit.cluster.membership.core.testing.single import SingleCore, address_of, alive


def test_equal_digests_skip_state_transfer() -> None:
    one = SingleCore().add_peers("a", "b")
    other = SingleCore().add_peers("a", "b")
    offer = DigestOffer("you", other.swim.digest)
    assert one.exchange(offer) == (DigestsEqual("me"), [])
    assert one.swim.counters.syncs_equal == 1
    assert one.exchange(DigestsEqual("you")) is None
    assert one.swim.exchange_count == 2


def test_different_digests_exchange_missing_state() -> None:
    one = SingleCore().add_peers("a", "b")
    other = SingleCore(name="you", instance=5).add_peers("b", "c")
    answer = one.exchange(DigestOffer("you", other.swim.digest))
    assert answer is not None
    state, updates = answer
    assert state == MemberListState("me", reply_wanted=True)
    assert {update.name for update in updates} == {"me", "a", "b"}
    answer = other.exchange(state, *updates)
    assert answer is not None
    state, updates = answer
    assert state == MemberListState("you", reply_wanted=False)
    assert {update.name for update in updates} == {"you", "c"}, "the first member has already gossiped the rest"
    assert one.exchange(state, *updates) is None
    assert one.swim.digest == other.swim.digest
    assert {member.name for member in one.swim.members()} == {"me", "you", "a", "b", "c"}


def test_joiner_sends_state_without_regossiping_response() -> None:
    single = SingleCore()
    seeds = [MemberAddress("10.0.0.1", 1), MemberAddress("10.0.0.2", 2), single.swim.own.details.address]
    single.swim.join(seeds)
    single.tick(0)
    single.take_datagrams()
    assert [(call.target, call.purpose) for call in single.streams] == [
        (seed, StreamPurpose.SYNC) for seed in seeds[:2]
    ]
    message, updates = decode(single.streams[0].data)
    assert message == MemberListState("me", reply_wanted=True)
    assert [update.name for update in updates] == ["me"]
    single.exchange(MemberListState("a", reply_wanted=False), alive("a"), alive("b"), alive("c"))
    assert single.swim.live_count == 4
    assert single.swim.queued_broadcast_count == 1, "of itself"


def test_new_member_is_gossiped() -> None:
    single = SingleCore(answered=True).add_peers("a", "b")
    single.tick(100)
    before = single.swim.queued_broadcast_count
    single.exchange(MemberListState("new", reply_wanted=True), alive("new"))
    assert single.swim.queued_broadcast_count == before + 1


def test_seeds_are_bounded() -> None:
    single = SingleCore(SwimConfig(seeds_max=2))
    single.swim.join([MemberAddress("10.0.0.1", port) for port in range(1, 9)])
    single.tick(0)
    single.take_datagrams()
    assert len(single.streams) == 2


def take_sync_targets(single: SingleCore) -> list[MemberAddress]:
    found = [call.target for call in single.streams if isinstance(decode(call.data)[0], DigestOffer)]
    single.streams.clear()
    return found


def test_sync_interval_grows_with_cluster_size() -> None:
    counts = []
    for members in (3, 200):
        single = SingleCore(SwimConfig(sync_ticks=50, reconnect_ticks=10_000), answered=True)
        single.add_peers(*(f"m{number}" for number in range(members)))
        single.tick(600)
        counts.append(len(take_sync_targets(single)))
    assert counts == [12, 3]


def test_a_new_member_starts_with_short_sync_intervals() -> None:
    single = SingleCore(SwimConfig(sync_ticks=50, first_sync_ticks=5, reconnect_ticks=10_000), answered=True)
    single.add_peers("a", "b")
    ticks = []
    for tick in range(1, 200):
        single.tick(1)
        ticks += [tick] * len(take_sync_targets(single))
    assert ticks == [5, 15, 35, 75, 125, 175]


def test_reconnects_to_failed_member_until_reaped() -> None:
    config = SwimConfig(sync_ticks=100_000, reconnect_ticks=10, reap_ticks=200)
    single = SingleCore(config, random=lambda low, high: 0).add_peers("a")
    single.tick(20)
    assert take_sync_targets(single) in ([], [address_of("a")])
    single.receive(Update("a", Status.FAILED, 1, None, "x"), message=Gossip("x"))
    single.tick(100)
    assert take_sync_targets(single) == [address_of("a")] * 10
    single.tick(150)
    take_sync_targets(single)
    assert single.status("a") is None
    single.tick(100)
    assert take_sync_targets(single) == []


def test_does_not_reconnect_to_departed_member() -> None:
    config = SwimConfig(sync_ticks=100_000, reconnect_ticks=10)
    single = SingleCore(config, random=lambda low, high: 0).add_peers("a")
    single.tick(5)
    take_sync_targets(single)
    single.receive(Update("a", Status.LEFT, 1), message=Gossip("x"))
    single.tick(100)
    assert take_sync_targets(single) == []


def test_reconnects_to_seeds_that_are_not_members() -> None:
    config = SwimConfig(sync_ticks=100_000, reconnect_ticks=10)
    single = SingleCore(config, random=lambda low, high: 0)
    single.swim.set_seeds([address_of("a")])
    single.tick(50)
    assert take_sync_targets(single) == [address_of("a")] * 5
    single.add_peers("a")
    single.tick(5)
    take_sync_targets(single)
    single.tick(50)
    assert address_of("a") not in take_sync_targets(single)


@pytest.mark.slow
def test_cluster_makes_about_one_reconnect_per_interval() -> None:
    cluster = Cluster(SeededRandomness(random.Random(1)))
    config = SwimConfig(sync_ticks=100_000, reconnect_ticks=20)
    for number in range(50):
        cluster.add(f"m{number}", config)
    cluster.introduce_all()
    cluster.stop("m7")
    assert cluster.run(400, cluster.has_converged)
    before = sum(node.streams for node in cluster.nodes.values())
    cluster.run(2_000)
    attempts = sum(node.streams for node in cluster.nodes.values()) - before
    assert 50 < attempts < 200, "a hundred times, by about one of them"


def test_stream_ping_is_answered_only_by_target() -> None:
    single = SingleCore()
    answer = single.exchange(Ping(7, "a", "me"))
    assert answer is not None
    assert single.exchange(Ping(7, "a", "you")) is None
    assert single.exchange(Gossip("a")) is None
