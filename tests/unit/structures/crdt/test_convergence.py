"""Each state-based CRDT is a join semilattice, converges under any delivery order, and agrees with its model.

Generating an example costs more than checking it, so each example is checked against all types.
"""

from functools import reduce

from hypothesis import given
from hypothesis import strategies as st

from tests.unit.structures.crdt.histories import STEPS, Step, execute_for_each_type, state_count


@given(steps=STEPS, data=st.data())
def test_merge_is_commutative_associative_and_idempotent(steps: list[Step], data: st.DataObject) -> None:
    indexes = [data.draw(st.integers(0, state_count(steps) - 1)) for _ in range(3)]
    for specification, states in execute_for_each_type(steps):
        a, b, c = (states[index][0] for index in indexes)
        assert a.merge(b) == b.merge(a)
        assert a.merge(b).merge(c) == a.merge(b.merge(c))
        assert a.merge(a) == a
        assert a.merge(specification.crdt()) == a


@given(steps=STEPS)
def test_every_state_agrees_with_the_model(steps: list[Step]) -> None:
    for specification, states in execute_for_each_type(steps):
        for state, history in states:
            assert specification.value(state) == specification.model(history)


@given(steps=STEPS, data=st.data())
def test_replicas_converge_under_any_delivery_order(steps: list[Step], data: st.DataObject) -> None:
    indexes = range(state_count(steps))
    orders = []
    for _ in range(2):
        duplicates = data.draw(st.lists(st.sampled_from(indexes), max_size=5))
        orders.append(data.draw(st.permutations([*indexes, *duplicates])))
    for specification, states in execute_for_each_type(steps):
        messages = [state.to_bytes() for state, _ in states]
        expected = specification.model(frozenset().union(*(history for _, history in states)))
        results = set()
        for order in orders:
            merged = reduce(specification.crdt.merge, (specification.crdt.from_bytes(messages[at]) for at in order))
            assert specification.value(merged) == expected
            results.add(merged.to_bytes())
        assert len(results) == 1
