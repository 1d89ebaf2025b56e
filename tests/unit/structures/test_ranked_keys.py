"""Tests of ranked keys and the skip list against a sorted list."""

from bisect import bisect_left, insort
from random import Random
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from structures import ranked_keys
from structures.ranked_keys import RankedKeys
from structures.skip_list import SkipList

_STEPS = st.lists(
    st.tuples(
        st.sampled_from(["toggle", "toggle", "toggle", "rank", "between", "cut"]),
        st.integers(0, 99),
        st.integers(0, 40),
    ),
    max_size=200,
)


@pytest.mark.parametrize("kind", [RankedKeys, SkipList])
@given(st.sets(st.integers(0, 99)), _STEPS)
def test_against_a_sorted_list(kind: type, begin: set[int], steps: list[tuple[str, int, int]]) -> None:
    with patch.object(ranked_keys, "BLOCK_KEYS_MAX", 6):
        model = sorted(b"%02d" % number for number in begin)
        keys = SkipList(model, Random(1).random) if kind is SkipList else RankedKeys(model.copy())
        for step, number, length in steps:
            key = b"%02d" % number
            stop = min(number + length, len(model))
            if step == "rank":
                assert keys.rank(key) == bisect_left(model, key)
            elif step == "between":
                assert keys.slice_by_rank(number, stop) == model[number:stop]
            elif step == "cut":
                keys.remove_by_rank(number, stop)
                del model[number:stop]
            elif key in model:
                keys.remove(key)
                model.remove(key)
            else:
                keys.add(key)
                insort(model, key)
        assert len(keys) == len(model)
        assert keys.copy().slice_by_rank(0, len(model)) == model
