"""Tests of the packed dict against a plain dict."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from structures.packed_dict import PackedDict

_WORDS = st.binary(max_size=3) | st.integers(0, 400).map(lambda number: b"field:%d" % number)
_VALUES = st.binary(max_size=4) | st.integers(0, 3000).map(lambda length: b"\xff" * length)


@given(st.lists(st.tuples(st.sampled_from(["put", "put", "add", "pop", "rebuild"]), _WORDS, _VALUES), max_size=300))
def test_against_a_dict(steps: list[tuple[str, bytes, bytes]]) -> None:
    packed = PackedDict()
    model = dict[bytes, bytes]()
    for step, key, value in steps:
        assert packed.get(key) == model.get(key)
        if step == "rebuild":
            packed = PackedDict.from_columns(*packed.members_and_values())
        elif step == "pop":
            assert packed.pop(key) == model.pop(key, None)
        else:
            assert packed.put(key, value, replace=step == "put") == model.get(key)
            model[key] = value if step == "put" else model.get(key, value)
        assert (key in packed) == (key in model)
    assert dict(zip(*packed.members_and_values(), strict=True)) == model
    assert len(packed) == len(model)
    assert packed.copy() == packed


@given(st.integers(0, 1 << 32), st.integers(1, 3000), st.integers(1, 200))
def test_scan_returns_every_stable_key(seed: int, keys: int, count: int) -> None:
    lots = random.Random(seed)
    packed = PackedDict()
    stay = [b"stay:%d" % number for number in range(keys)]
    for key in stay:
        packed.put(key, b"")
    goes = [b"goes:%d" % number for number in range(2 * keys)]
    cursor = 0
    met = set[bytes]()
    growing = lots.random() < 0.5
    if not growing:
        for key in goes:
            packed.put(key, b"")
    while True:
        cursor, found, _ = packed.scan(cursor, count)
        met.update(found)
        if not cursor:
            break
        for key in lots.sample(goes, min(len(goes), count)):
            packed.put(key, b"") if growing else packed.pop(key)
    assert met.issuperset(stay)


@pytest.mark.slow
def test_random_choice_is_uniform() -> None:
    lots = random.Random(1)
    packed = PackedDict()
    for number in range(1000):
        packed.put(b"%d" % number, b"v" * (number % 50))
    drawn = dict.fromkeys(packed.keys(), 0)
    for _ in range(50_000):
        drawn[packed.random_item(lots.randrange)[0]] += 1
    # A chi-squared statistic with 999 degrees of freedom exceeds 1,200 once in 100,000 seeds.
    assert sum((times - 50) ** 2 / 50 for times in drawn.values()) < 1200


def test_deletions_shrink_to_one_bucket() -> None:
    packed = PackedDict()
    for number in range(5000):
        packed.put(b"%d" % number, b"value")
    for number in range(4990):
        packed.pop(b"%d" % number)
    assert packed.scan(0, 1)[0] == 0
    assert sorted(packed.keys()) == [b"%d" % number for number in range(4990, 5000)]


def test_update_matches_repeated_put() -> None:
    source = random.Random(1)
    packed = PackedDict()
    model = dict[bytes, bytes]()
    for _ in range(300):
        keys = [b"key:%d" % source.randrange(2000) for _ in range(source.randrange(1, 20))]
        values = [b"v" * source.randrange(30) for _ in keys]
        if source.random() < 0.1:
            keys[0] = b"\xfe"
            values[-1] = b"\xff"
        packed.update(keys, values)
        model.update(zip(keys, values, strict=True))
    packed.update([b"a", b"b", b"c"], [b"v" * 2000] * 3)
    packed.update([b"a", b"b", b"c"], [b"v"] * 3)
    model.update(dict.fromkeys([b"a", b"b", b"c"], b"v"))
    assert {key: packed.get(key) for key in model} == model
    assert len(packed) == len(model)
