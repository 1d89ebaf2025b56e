"""Seeded pick distributions and load of the power-of-two-choices balancer."""

import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from net.resilience.balancers import BalancerTarget, LeastRequest
from runtime.sim import SeededRandomness


def make_balancer(weights: list[int], seed: int = 1) -> tuple[LeastRequest[BalancerTarget], list[BalancerTarget]]:
    targets = [BalancerTarget(str(number), weight) for number, weight in enumerate(weights)]
    balancer: LeastRequest[BalancerTarget] = LeastRequest(SeededRandomness(random.Random(seed)))
    balancer.update(targets, targets)
    return balancer, targets


def pick(balancer: LeastRequest[BalancerTarget], tried: tuple[BalancerTarget, ...] = ()) -> BalancerTarget:
    target = balancer.pick(None, tried, 0)
    assert target is not None
    return target


@pytest.mark.parametrize("weights", [[1, 1, 1, 1], [1, 2, 3, 4], [9, 1]])
def test_idle_targets_are_picked_by_weight(weights: list[int]) -> None:
    balancer, targets = make_balancer(weights)
    counts = Counter(pick(balancer) for _ in range(20_000))
    for target in targets:
        assert counts[target] / 20_000 == pytest.approx(target.weight / sum(weights), abs=0.012)


@pytest.mark.parametrize("weights", [[1, 1, 1, 1, 1], [3, 1, 2, 2, 1]])
def test_two_choices_are_distinct(weights: list[int]) -> None:
    """An overloaded target could be picked only by comparing it with itself, which must never happen."""
    balancer, targets = make_balancer(weights)
    targets[0].in_flight = 1_000
    assert targets[0] not in {pick(balancer) for _ in range(5_000)}
    for target in targets[1:]:
        target.in_flight = 5_000
    counts = Counter(pick(balancer) for _ in range(5_000))
    if len(set(weights)) == 1:
        assert counts[targets[0]] / 5_000 == pytest.approx(2 / 5, abs=0.03)


def test_slow_targets_get_fewer_calls() -> None:
    """With two choices, a target that is ten times slower does not have ten times the calls in flight."""
    balancer, targets = make_balancer([1] * 10)
    source = random.Random(3)
    running: list[tuple[float, BalancerTarget]] = []
    fullest = 0
    for moment in range(4_000):
        for entry in [entry for entry in running if entry[0] <= moment]:
            running.remove(entry)
            entry[1].in_flight -= 1
        target = pick(balancer)
        target.in_flight += 1
        slow = target is targets[0]
        running.append((moment + source.expovariate(1 / (500 if slow else 50)), target))
        if moment > 1_000:
            fullest = max(fullest, targets[0].in_flight)
    # Random balancing would give it 0.1 calls per step for 500 steps each, or 50 in flight.
    assert fullest < 25


def test_load_is_scaled_by_weight() -> None:
    balancer, (light, heavy) = make_balancer([1, 3])
    light.in_flight = 2
    heavy.in_flight = 5
    assert {pick(balancer) for _ in range(200)} == {heavy}
    heavy.in_flight = 7
    assert {pick(balancer) for _ in range(200)} == {light}


@given(st.lists(st.integers(1, 5), max_size=6), st.sets(st.integers(0, 5)), st.integers(0, 9))
def test_tried_targets_are_never_picked(weights: list[int], tried: set[int], seed: int) -> None:
    balancer, targets = make_balancer(weights, seed)
    excluded = tuple(target for number, target in enumerate(targets) if number in tried)
    for _ in range(5):
        picked = balancer.pick(None, excluded, 0)
        assert (picked is None) == (len(excluded) == len(targets))
        assert picked not in excluded
