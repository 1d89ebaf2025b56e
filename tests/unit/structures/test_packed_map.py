"""Tests of the packed map against a dict and `sorted()`."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from structures import packed_map
from structures.packed_map import PackedMap

pytestmark = pytest.mark.slow

# Few distinct bytes, so that keys collide and match byte sequences that span adjacent entries.
KEYS = st.lists(st.sampled_from([0, 1, 128, 255]), min_size=4, max_size=4).map(bytes)
VALUES = st.binary(min_size=2, max_size=2)


class PackedMapMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.map = PackedMap(4, 2)
        self.model: dict[bytes, bytes] = {}

    @rule(items=st.dictionaries(KEYS, VALUES, max_size=40))
    def put(self, items: dict[bytes, bytes]) -> None:
        for key, value in items.items():
            self.map.put(key, value)
        self.model |= items

    @rule(keys=st.lists(KEYS, max_size=40))
    def pop(self, keys: list[bytes]) -> None:
        for key in keys:
            assert self.map.pop(key) == self.model.pop(key, None)

    @rule(runs=st.integers(1, 5))
    def load(self, runs: int) -> None:
        loaded = PackedMap(4, 2)
        entries = list(self.map.entries_after())
        assert max(loaded.bulk_load([b"".join(entries[first::runs]) for first in range(runs)])) == len(entries)
        self.map = loaded

    @rule(key=KEYS)
    def get(self, key: bytes) -> None:
        assert self.map.get(key) == self.model.get(key)

    @rule(after=KEYS)
    def walk(self, after: bytes) -> None:
        assert list(self.map.entries_after(after)) == [k + v for k, v in sorted(self.model.items()) if k > after]

    @invariant()
    def matches_model(self) -> None:
        assert len(self.map) == len(self.model)
        assert list(self.map.entries_after()) == [key + value for key, value in sorted(self.model.items())]


def test_against_a_dict_with_small_leaves() -> None:
    sizes = packed_map.LEAF_ENTRIES_MAX, packed_map.LOADED_LEAF_ENTRIES, packed_map.LOAD_STEP_ENTRIES
    packed_map.LEAF_ENTRIES_MAX = 8
    packed_map.LOADED_LEAF_ENTRIES = 6
    packed_map.LOAD_STEP_ENTRIES = 4
    try:
        PackedMapMachine.TestCase.settings = settings(max_examples=100, stateful_step_count=20, deadline=None)
        PackedMapMachine.TestCase().runTest()
    finally:
        packed_map.LEAF_ENTRIES_MAX, packed_map.LOADED_LEAF_ENTRIES, packed_map.LOAD_STEP_ENTRIES = sizes


def test_load_deduplicates_keys() -> None:
    loaded = PackedMap(4, 2)
    list(loaded.bulk_load([b"aaaa01bbbb02", b"aaaa03"]))
    assert len(loaded) == 2
    assert loaded.get(b"aaaa") in (b"01", b"03")
