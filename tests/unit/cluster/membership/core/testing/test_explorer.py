"""Tests that the views converge to exactly the running members after any faults.

`Explorer` injects random faults and heals them, and the views must then converge within a bounded time. As a control,
the checker must fail when refutation is disabled.
"""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.membership.core import SwimConfig, SwimExtensions
from runtime.sim import SeededRandomness
from tests.unit.cluster.membership.core.testing.explorer import ConvergenceError, Explorer, SwimFaults

pytestmark = pytest.mark.slow

SETTLE_TICKS_MAX = 1_000
"""Allows for the longest suspicion timeout plus a few reconnects and state exchanges."""


def explore(seed: int, config: SwimConfig, *, faults: SwimFaults | None = None) -> tuple[float, int]:
    randomness = SeededRandomness(random.Random(seed))
    explorer = Explorer(randomness, config, randomness.integer(2, 9), faults=faults)
    explorer.run(60)
    took = explorer.heal_and_converge(SETTLE_TICKS_MAX)
    return took, sum(node.sent_bytes for node in explorer.cluster.nodes.values())


CONFIG = SwimConfig(sync_ticks=100, reconnect_ticks=30)


@settings(max_examples=40, deadline=None)
@given(st.integers(0, 2**32))
def test_views_converge_after_random_faults(seed: int) -> None:
    explore(seed, CONFIG)


@pytest.mark.parametrize("mechanisms", [SwimExtensions.swim(), SwimExtensions.without_lifeguard()])
def test_views_converge_without_optional_mechanisms(mechanisms: SwimExtensions) -> None:
    config = SwimConfig(sync_ticks=100, reconnect_ticks=30, mechanisms=mechanisms)
    for seed in range(10):
        explore(seed, config)


def test_views_diverge_without_refutation() -> None:
    config = SwimConfig(sync_ticks=100, reconnect_ticks=30, mechanisms=SwimExtensions(refutation=False))
    found = 0
    for seed in range(10):
        try:
            explore(seed, config)
        except ConvergenceError:
            found += 1
    assert found > 3


def test_views_converge_after_long_partition() -> None:
    randomness = SeededRandomness(random.Random(1))
    explorer = Explorer(randomness, CONFIG, 8)
    cluster = explorer.cluster
    assert cluster.run(300, cluster.has_converged)
    sides = [f"m{number}" for number in range(4)], [f"m{number}" for number in range(4, 8)]
    cluster.partition(*sides)
    cluster.run(400)
    assert all(node.swim.live_count == 4 for node in cluster.nodes.values())
    assert explorer.heal_and_converge(SETTLE_TICKS_MAX) < 300


def test_same_seed_reproduces_run() -> None:
    assert [explore(seed, CONFIG) for seed in range(5)] == [explore(seed, CONFIG) for seed in range(5)]
