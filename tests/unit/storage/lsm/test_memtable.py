"""Tests of the memtable against a dict, and of merging two memtables."""

import random

from hypothesis import given
from hypothesis import strategies as st

from storage.lsm.columns import NOT_FOUND, MergeOperands
from storage.lsm.memtable import Memtable
from storage.merge_operators import AppendOperator
from tests.unit.storage.lsm.table_files import columns_of

KEYS = st.binary(min_size=1, max_size=1)
ACTIONS = st.lists(st.tuples(st.sampled_from("pppdr"), KEYS, KEYS), max_size=60)


def apply(memtable: Memtable, actions: list[tuple[str, bytes, bytes]]) -> None:
    for action, key, other in actions:
        if action == "p":
            memtable.entries[key] = other
        elif action == "d":
            memtable.plain = False
            memtable.entries[key] = None
        else:
            memtable.delete_range(key, other)


def visible_content(memtable: Memtable, older: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Returns the content that is visible with the memtable layered over `older`."""
    seen = {key: value for key, value in older.items() if not memtable.is_range_deleted(key)}
    for columns in columns_of(memtable, None, None):
        for key, entry in zip(columns.keys, columns.entries, strict=True):
            if isinstance(entry, bytes):
                seen[key] = entry
            else:
                seen.pop(key, None)
    return seen


def model_of(actions: list[tuple[str, bytes, bytes]], content: dict[bytes, bytes]) -> dict[bytes, bytes]:
    content = dict(content)
    for action, key, other in actions:
        if action == "p":
            content[key] = other
        elif action == "d":
            content.pop(key, None)
        else:
            content = {each: value for each, value in content.items() if not key <= each < other}
    return content


OLDER = {bytes([number]): b"older" for number in range(256)}


@given(ACTIONS)
def test_deletions_hide_older_values(actions: list[tuple[str, bytes, bytes]]) -> None:
    memtable = Memtable()
    apply(memtable, actions)
    assert visible_content(memtable, OLDER) == model_of(actions, OLDER)
    assert all(memtable.find(key) is NOT_FOUND or key in memtable.entries for key in OLDER)
    assert memtable.is_empty == (not memtable.entries and not memtable.range_deletes)


@given(ACTIONS, ACTIONS)
def test_absorbing_newer_memtable_equals_applying_its_writes(
    first: list[tuple[str, bytes, bytes]], second: list[tuple[str, bytes, bytes]]
) -> None:
    older = Memtable()
    newer = Memtable()
    apply(older, first)
    apply(newer, second)
    older.sort_new_keys()
    older.merge_newer_memtable(newer, None)
    assert visible_content(older, OLDER) == model_of(second, model_of(first, OLDER))


def test_absorbed_operands_merge_with_existing_entries() -> None:
    older = Memtable()
    newer = Memtable()
    older.entries.update({b"value": b"1", b"gone": None, b"operands": MergeOperands([b"1"])})
    for key in (b"value", b"gone", b"operands", b"new"):
        newer.entries[key] = MergeOperands([b"2", b"3"])
    newer.plain = older.plain = False
    older.merge_newer_memtable(newer, AppendOperator())
    assert older.entries[b"value"] == b"123"
    assert older.entries[b"gone"] == b"23"
    for key, operands in ((b"operands", [b"1", b"2", b"3"]), (b"new", [b"2", b"3"])):
        entry = older.entries[key]
        assert isinstance(entry, MergeOperands)
        assert entry.operands == operands


def test_scans_are_ordered_in_both_directions() -> None:
    source = random.Random(4)
    memtable = Memtable()
    keys = [source.randbytes(8) for _ in range(30_000)]
    for start in range(0, len(keys), 10_000):
        memtable.entries.update((key, key) for key in keys[start : start + 10_000])
        memtable.sort_new_keys()
    low, high = sorted(keys[:2])
    forward = [key for columns in columns_of(memtable, low, high) for key in columns.keys]
    backward = [key for columns in columns_of(memtable, low, high, reverse=True) for key in reversed(columns.keys)]
    assert forward == backward[::-1] == sorted(key for key in keys if low <= key < high)
