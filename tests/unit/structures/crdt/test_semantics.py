"""The properties that distinguish the clocks and CRDTs from each other."""

from collections.abc import Callable
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from structures.crdt import GCounter, GSet, LWWRegister, Order, ORSet, PNCounter, SiblingSet, VectorClock
from structures.crdt.encoding import INTEGER_MAX
from tests.unit.structures.crdt.histories import REPLICAS, SPECIFICATIONS, STEPS, Step, execute

ORDERS = {
    (True, True): Order.EQUAL,
    (True, False): Order.BEFORE,
    (False, True): Order.AFTER,
    (False, False): Order.CONCURRENT,
}


@given(STEPS)
def test_vector_clocks_are_ordered_as_their_causal_histories(steps: list[Step]) -> None:
    clocks = next(each for each in SPECIFICATIONS if each.crdt is VectorClock)
    for (a, a_history), (b, b_history) in product(execute(clocks, steps)[-10:], repeat=2):
        assert a.compare(b) == ORDERS[a_history <= b_history, b_history <= a_history]
        assert (a < b, a >= b) == (a_history < b_history, a_history >= b_history)


def test_a_counter_of_zero_equals_an_absent_counter() -> None:
    assert {VectorClock({"a": 0, "b": 1})} == {VectorClock({"b": 1})}


@given(st.lists(st.tuples(st.sampled_from(REPLICAS), st.integers(0, 40), st.booleans()), max_size=25))
def test_a_write_replaces_exactly_the_siblings_that_its_client_read(steps: list[tuple[str, int, bool]]) -> None:
    """Clients write with contexts that are stale, empty or from another replica."""
    # A state, the writes that it has observed, and the writes that those have replaced.
    states: list[tuple[SiblingSet, set[bytes], set[bytes]]] = [(SiblingSet(), set(), set())]
    current = dict.fromkeys(REPLICAS, states[0])
    for number, (replica, index, is_write) in enumerate(steps):
        state, observed, replaced = current[replica]
        other, other_observed, other_replaced = states[index % len(states)]
        if is_write:
            value = bytes([number])
            state = state.put(replica, value, other.context)
            observed = observed | other_observed | {value}
            replaced = replaced | other_observed
        else:
            state = state.merge(other)
            observed = observed | other_observed
            replaced = replaced | other_replaced
        assert sorted(state.values) == sorted(observed - replaced)
        current[replica] = state, observed, replaced
        states.append(current[replica])


def test_two_clients_that_alternate_on_one_replica_create_two_siblings() -> None:
    state = SiblingSet()
    contexts = [VectorClock(), VectorClock()]
    for number in range(100):
        state = state.put("server", bytes([number]), contexts[number % 2])
        contexts[number % 2] = state.context
    assert state.values == [bytes([98]), bytes([99])]
    assert state.context == VectorClock({"server": 100})


def test_an_add_wins_against_a_concurrent_remove() -> None:
    shared = ORSet().add("a", "milk", "tea")
    merged = shared.remove("milk", "tea").merge(shared.add("b", "milk"))
    assert (list(merged), len(merged), "tea" in merged) == (["milk"], 1, False)


def test_an_or_set_keeps_no_tombstones() -> None:
    state = stale = ORSet().add("a", "first")
    for number in range(1000):
        state = state.add("a", str(number)).remove(str(number), "first")
    assert len(state.to_bytes()) == len(stale.remove("first").to_bytes())
    assert list(state.merge(stale)) == []


def test_a_write_from_a_slow_clock_replaces_the_value_that_it_observed() -> None:
    first = LWWRegister().set("b", b"first", 1000)
    assert first.merge(first.set("a", b"second", 5)).value == b"second"


def test_values_outside_the_stored_range_are_rejected() -> None:
    with pytest.raises(ValueError, match="negative"):
        GCounter().increment("a", 5).increment("a", -1)
    with pytest.raises(ValueError, match="between"):
        GCounter().increment("a", INTEGER_MAX).increment("a")
    with pytest.raises(ValueError, match="between"):
        LWWRegister(INTEGER_MAX).set("a", b"", 0)


@pytest.mark.parametrize(
    ("update", "arguments", "error"),
    [
        (GSet().add, ("\ud83d",), ValueError),
        (GSet().add, (1,), TypeError),
        (ORSet().add, ("a", b"x"), TypeError),
        (ORSet().add, ("\ud83d", "x"), ValueError),
        (GCounter().increment, ("a", 0.5), TypeError),
        (PNCounter().decrement, (1,), TypeError),
        (LWWRegister().set, ("a", b"x", 1.5), TypeError),
        (LWWRegister().set, ("a", "x", 1), TypeError),
        (SiblingSet().put, ("a", bytearray(b"x"), VectorClock()), TypeError),
    ],
)
def test_an_update_that_could_not_be_serialized_is_rejected(
    update: Callable[..., object], arguments: tuple[object, ...], error: type[Exception]
) -> None:
    with pytest.raises(error):
        update(*arguments)
