"""Tests that the lightweight network injects the configured faults and reproduces the SWIM and Lifeguard results."""

import random

import pytest

from cluster.membership.core import EventKind, SwimConfig, SwimExtensions
from runtime.sim import SeededRandomness
from tests.unit.cluster.membership.core.testing.cluster import Cluster, NetworkConditions

pytestmark = pytest.mark.slow


def make_cluster(
    members: int, weather: NetworkConditions | None = None, config: SwimConfig | None = None, seed: int = 1
) -> Cluster:
    cluster = Cluster(SeededRandomness(random.Random(seed)), weather)
    for number in range(members):
        cluster.add(f"m{number}", config or SwimConfig())
    cluster.introduce_all()
    return cluster


def test_idle_member_sends_two_datagrams_per_interval() -> None:
    cluster = make_cluster(30)
    assert cluster.has_converged()
    cluster.run(600)
    assert sum(node.sent for node in cluster.nodes.values()) / 30 / 60 == pytest.approx(2.0, abs=0.05)
    assert cluster.events == []


def test_failure_detection_and_dissemination_times_match_paper() -> None:
    # SWIM, section 3.1: the first probe takes 1 / (1 - 1/e) = 1.58 intervals on average, plus one to time out.
    delays = []
    spreads = []
    for seed in range(20):
        cluster = make_cluster(20, seed=seed)
        cluster.run(30 + seed)
        start = cluster.now
        cluster.stop("m3")
        assert cluster.run(600, cluster.has_converged)
        suspected = [item.tick for item in cluster.events if item.kind is EventKind.SUSPECT]
        failed = [item.tick for item in cluster.events if item.kind is EventKind.FAILED]
        assert len(failed) == 19
        delays.append(min(suspected) - start)
        spreads.append(max(failed) - min(failed))
    assert 10 <= sum(delays) / 20 <= 30
    assert max(spreads) < 20


def test_unreliable_network_causes_no_false_failures() -> None:
    cluster = make_cluster(30, NetworkConditions(loss=0.05, double=0.05, late=0.02))
    cluster.run(2_000)
    assert not [item for item in cluster.events if item.kind is EventKind.FAILED]


def test_indirect_probes_bypass_one_way_partition() -> None:
    cluster = make_cluster(10)
    cluster.cuts.add(("m1", "m2"))
    cluster.run(1_000)
    assert not [item for item in cluster.events if item.kind is EventKind.FAILED]
    assert cluster.nodes["m1"].swim.counters.probes_indirect > 0


def test_slow_member_delays_messages_but_keeps_ticking() -> None:
    cluster = make_cluster(5)
    cluster.set_slow("m1", slow=True)
    sent = cluster.nodes["m2"].received
    now = cluster.nodes["m1"].swim.now
    cluster.run(5)
    assert cluster.nodes["m1"].swim.now == now + 5
    assert cluster.nodes["m1"].received == 0
    cluster.run(20)
    cluster.set_slow("m1", slow=False)
    assert cluster.nodes["m1"].received > 0
    assert cluster.nodes["m2"].received >= sent


def test_lifeguard_reduces_false_failures_from_slow_members() -> None:
    wrong = {}
    for name, mechanisms in (("without", SwimExtensions.without_lifeguard()), ("with", SwimExtensions())):
        cluster = make_cluster(30, config=SwimConfig(mechanisms=mechanisms))
        for _ in range(12):
            for patient in ("m1", "m2"):
                cluster.set_slow(patient, slow=True)
            cluster.run(100)
            for patient in ("m1", "m2"):
                cluster.set_slow(patient, slow=False)
            cluster.run(5)
        wrong[name] = sum(item.kind is EventKind.FAILED and item.subject not in ("m1", "m2") for item in cluster.events)
    assert wrong["with"] * 5 < wrong["without"]


def test_restarted_member_rejoins_as_new_instance() -> None:
    cluster = make_cluster(5)
    before = cluster.nodes["m0"].swim.member("m3")
    assert before is not None
    instance = before.details.instance
    cluster.restart("m3", SwimConfig(), ["m0"], metadata=b"again")
    assert cluster.run(200, cluster.has_converged)
    after = cluster.nodes["m1"].swim.member("m3")
    assert after is not None
    assert after.details.instance > instance
    assert after.details.metadata == b"again"
    assert not [item for item in cluster.events if item.kind is EventKind.FAILED]
