import random
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from net.resilience.balancers import POINTS_PER_RING_MAX, BalancerTarget, RingHash, _points_per_weight
from runtime.sim import SeededRandomness

KEYS = [b"key-%d" % number for number in range(1_000)]


def make_balancer(count: int, load_max: float | None = None) -> tuple[RingHash[BalancerTarget], list[BalancerTarget]]:
    targets = [BalancerTarget(f"10.0.0.{number}:80") for number in range(count)]
    balancer: RingHash[BalancerTarget] = RingHash(SeededRandomness(random.Random(1)), load_max)
    set_usable(balancer, targets, targets)
    return balancer, targets


def set_usable(balancer: RingHash[BalancerTarget], targets: list[BalancerTarget], usable: list[BalancerTarget]) -> None:
    for target in targets:
        target.is_usable = target in usable
    balancer.update(targets, usable)


def key_assignments(balancer: RingHash[BalancerTarget]) -> dict[bytes, str]:
    found: dict[bytes, str] = {}
    for key in KEYS:
        target = balancer.pick(key, (), 0)
        assert target is not None
        found[key] = target.address
    return found


def test_key_assignment_is_deterministic_across_processes() -> None:
    one = make_balancer(5)[0]
    other = RingHash[BalancerTarget](SeededRandomness(random.Random(2)))
    shuffled = [BalancerTarget(f"10.0.0.{number}:80") for number in (3, 1, 4, 0, 2)]
    set_usable(other, shuffled, shuffled)
    assert key_assignments(one) == key_assignments(one) == key_assignments(other)
    assert len(set(key_assignments(one).values())) == 5


@given(st.sets(st.integers(0, 5), min_size=1, max_size=5))
@settings(deadline=None, max_examples=30)
def test_only_keys_of_unusable_targets_move(out: set[int]) -> None:
    balancer, targets = make_balancer(6)
    before = key_assignments(balancer)
    gone = {targets[number].address for number in out}
    set_usable(balancer, targets, [target for target in targets if target.address not in gone])
    during = key_assignments(balancer)
    assert all(during[key] == home for key, home in before.items() if home not in gone)
    assert not gone & set(during.values())
    set_usable(balancer, targets, targets)
    assert key_assignments(balancer) == before


def test_removing_and_restoring_targets_preserves_assignments() -> None:
    balancer, targets = make_balancer(40)
    before = key_assignments(balancer)
    for left in (39, 20):
        set_usable(balancer, targets[:left], targets[:left])
        kept = {target.address for target in targets[:left]}
        now = key_assignments(balancer)
        assert all(now[key] == home for key, home in before.items() if home in kept)
    set_usable(balancer, targets, targets)
    assert key_assignments(balancer) == before


def test_tried_target_is_skipped() -> None:
    balancer, targets = make_balancer(3)
    for key in KEYS[:50]:
        first = balancer.pick(key, (), 0)
        assert first is not None
        second = balancer.pick(key, (first,), 0)
        assert second is not None
        assert second is not first
        assert balancer.pick(key, tuple(targets), 0) is None


def test_keyless_calls_are_spread() -> None:
    balancer, targets = make_balancer(4)
    counts = Counter(balancer.pick(None, (), 0) for _ in range(4_000))
    assert min(counts[target] for target in targets) > 600


def test_key_share_follows_weight() -> None:
    balancer, targets = make_balancer(4)
    targets[0].weight = targets[0].base_weight = 3
    set_usable(balancer, targets, targets)
    share = Counter(key_assignments(balancer).values())[targets[0].address] / len(KEYS)
    assert share == pytest.approx(0.5, abs=0.1)
    targets[0].weight = targets[0].base_weight = 60_000
    set_usable(balancer, targets, targets)
    assert Counter(key_assignments(balancer).values())[targets[0].address] / len(KEYS) < 0.95


def test_slow_start_target_keeps_keys_and_spills_excess() -> None:
    balancer, targets = make_balancer(4, load_max=1.25)
    before = key_assignments(balancer)
    for other in targets[1:]:
        other.weight = 10
    set_usable(balancer, targets, targets)
    assert key_assignments(balancer) == before
    new = targets[0]
    key = next(key for key, home in before.items() if home == new.address)
    for in_flight in range(100):
        target = balancer.pick(key, (), in_flight)
        assert target is not None
        target.in_flight += 1
    assert 0 < new.in_flight < 10


def test_a_bound_on_the_load_holds_for_one_hot_key() -> None:
    balancer, targets = make_balancer(10, load_max=1.25)
    for in_flight in range(200):
        target = balancer.pick(b"hot", (), in_flight)
        assert target is not None
        target.in_flight += 1
        assert target.in_flight <= 1.25 * (in_flight + 1) / 10 + 1
    assert max(target.in_flight for target in targets) <= 25
    # When the calls finish, the key returns to its own target.
    for target in targets:
        target.in_flight = 0
    assert balancer.pick(b"hot", (), 0) is unbounded_target(b"hot", targets)


def unbounded_target(key: bytes, targets: list[BalancerTarget]) -> BalancerTarget | None:
    plain: RingHash[BalancerTarget] = RingHash(SeededRandomness(random.Random(1)))
    set_usable(plain, targets, targets)
    return plain.pick(key, (), 0)


def test_invalid_load_bound_and_empty_target_set() -> None:
    with pytest.raises(ValueError, match="load_max"):
        RingHash(SeededRandomness(random.Random(1)), 1.0)
    balancer, targets = make_balancer(2)
    set_usable(balancer, targets, [])
    assert balancer.pick(b"a", (), 0) is None
    set_usable(balancer, [], [])
    assert balancer.pick(b"a", (), 0) is None


def test_large_ring_has_fewer_points_per_target() -> None:
    assert _points_per_weight(100) == _points_per_weight(400) == 160
    assert _points_per_weight(4_096) * 4_096 <= POINTS_PER_RING_MAX
