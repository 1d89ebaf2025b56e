"""Tests tall skip lists against a sorted list. `test_ranked_keys.py` has the test that both sets share."""

from bisect import bisect_left, insort
from random import Random

import pytest

from structures.skip_list import SkipList


@pytest.mark.parametrize("scale", [0.0, 0.4, 1.0])
def test_ranks_match_a_sorted_list_for_any_node_heights(scale: float) -> None:
    source = Random(1)
    keys = SkipList([], lambda: source.random() * scale)
    model: list[bytes] = []
    for step in range(2000):
        key = source.randbytes(source.randrange(3))
        start = source.randrange(len(model) + 3)
        if step % 50 == 0:
            keys.remove_by_rank(start, start + 9)
            del model[start : start + 9]
        elif key in model:
            with pytest.raises(ValueError, match="already present"):
                keys.add(key)
            keys.remove(key)
            model.remove(key)
        else:
            with pytest.raises(KeyError):
                keys.remove(key)
            keys.add(key)
            insort(model, key)
        assert (len(keys), keys.rank(key)) == (len(model), bisect_left(model, key))
        assert keys.slice_by_rank(start, start + 5) == model[start : start + 5]
