"""Tests of the id set against a plain set, and of its memory use."""

from hypothesis import given
from hypothesis import strategies as st

from structures.id_set import REBUILD_AT_ENTRIES, IdSet

STEP = st.tuples(st.sampled_from(["add", "range", "discard"]), st.integers(0, 300), st.integers(0, 200))


@given(st.lists(STEP, max_size=60))
def test_against_a_set(steps: list[tuple[str, int, int]]) -> None:
    ids = IdSet()
    model = set[int]()
    for action, number, length in steps:
        if action == "add":
            ids.add(number)
            model.add(number)
        elif action == "range":
            ids.add(number, number + length)
            model.update(range(number, number + length))
        else:
            assert ids.discard(number) == (number in model)
            model.discard(number)
        assert ids.smallest() == min(model, default=None)
        assert list(ids) == sorted(model)
        assert len(ids) == len(model)
        assert all((each in ids) == (each in model) for each in range(0, 520, 7))
    assert list(IdSet(dict(ids.words))) == sorted(model)


def test_repeated_add_and_discard_do_not_grow_heap() -> None:
    ids = IdSet()
    ids.add(0)
    for _ in range(1000):
        ids.add(1000)
        ids.discard(1000)
    assert len(ids._heap) <= REBUILD_AT_ENTRIES + 1
