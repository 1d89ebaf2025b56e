"""Tests that compaction plans keep newer data above older data, and that compaction terminates."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.lsm.catalog import TableMeta, group_into_runs
from storage.lsm.compaction_plan import CompactionPlan, compute_backlog, pick_compaction, pick_full_compaction
from storage.lsm.options import LsmOptions

OPTIONS = LsmOptions(level0_tables_compact=3, level1_bytes=100, level_growth=3, levels=4, table_bytes_max=40)


def table(
    number: int, low: int, high: int, *, level: int = 0, run: int | None = None, size: int = 10, deletions: int = 0
) -> TableMeta:
    return TableMeta(
        number=number,
        table_id=number,
        level=level,
        run=(number if level == 0 else 0) if run is None else run,
        size_bytes=size,
        entries=max(1, size),
        low=b"%03d" % low,
        high=b"%03d" % high,
        range_deletes=0,
        deletions=deletions,
        expiring=False,
        created_ms=0,
    )


def numbers(plan: CompactionPlan | None) -> list[int]:
    assert plan is not None
    return sorted(meta.number for meta in plan.inputs)


def test_full_level_0_compacts_with_overlapping_tables() -> None:
    tables = [table(1, 10, 20), table(2, 15, 30), table(3, 40, 50), table(4, 0, 12, level=1), table(5, 60, 70, level=1)]
    plan = pick_compaction(tables, OPTIONS)
    assert numbers(plan) == [1, 2, 3, 4]
    assert plan is not None
    assert (plan.level, plan.move, plan.bottom) == (1, False, True)


def test_non_overlapping_tables_are_trivially_moved() -> None:
    plan = pick_compaction([table(1, 10, 20), table(2, 20, 30), table(3, 40, 50)], OPTIONS)
    assert plan is not None
    assert plan.move
    plan = pick_compaction([table(1, 10, 20), table(2, 19, 30), table(3, 40, 50)], OPTIONS)
    assert plan is not None
    assert not plan.move


def test_tombstones_are_dropped_at_bottom_level() -> None:
    plan = pick_compaction([table(1, 10, 20, deletions=1), table(2, 20, 30), table(3, 40, 50)], OPTIONS)
    assert plan is not None
    assert plan.bottom
    assert not plan.move


def test_older_lower_tables_preserve_tombstones() -> None:
    tables = [table(1, 10, 20), table(2, 10, 30), table(3, 40, 50), table(9, 25, 26, level=3)]
    plan = pick_compaction(tables, OPTIONS)
    assert plan is not None
    assert not plan.bottom


def test_oversized_level_picks_least_overlapping_table() -> None:
    level1 = [table(number, number * 10, number * 10 + 9, level=1, size=40) for number in range(1, 5)]
    level2 = [table(number + 10, number * 10, number * 10 + 9, level=2, size=40) for number in (1, 2, 4)]
    plan = pick_compaction(level1 + level2, OPTIONS)
    assert numbers(plan) == [3]
    assert plan is not None
    assert (plan.level, plan.move) == (2, True)


def test_tombstone_heavy_table_triggers_compaction() -> None:
    above = table(1, 10, 20, level=1, deletions=6)
    beneath = table(2, 10, 20, level=3)
    assert numbers(pick_compaction([above, beneath], OPTIONS)) == [1]
    assert pick_compaction([table(1, 10, 20, level=1, deletions=4), beneath], OPTIONS) is None
    assert pick_compaction([above, table(2, 30, 40, level=3)], OPTIONS) is None


def test_frequent_scans_trigger_compaction() -> None:
    tables = [table(1, 10, 20, size=3000), table(2, 15, 30, size=3000), table(4, 0, 12, level=1, size=4000)]
    options = LsmOptions()
    assert pick_compaction(tables, options, runs_merged=9) is None
    plan = pick_compaction(tables, options, runs_merged=10)
    assert numbers(plan) == [1, 2, 4]
    assert pick_compaction(tables[2:], options, runs_merged=1000) is None


def test_idle_engine_compacts_level_0_when_cheap() -> None:
    first = table(1, 10, 20, size=3000)
    second = table(2, 15, 30, size=3000)
    options = LsmOptions()
    assert pick_compaction([first, second], options) is None
    assert numbers(pick_compaction([first, second], options, is_quiet=True)) == [1, 2]
    assert pick_compaction([first], options, is_quiet=True) is None
    assert numbers(pick_compaction([first, table(4, 0, 12, level=1, size=3000)], options, is_quiet=True)) == [1, 4]
    assert pick_compaction([first, table(4, 0, 12, level=1, size=3001)], options, is_quiet=True) is None


def test_full_compaction_produces_one_run() -> None:
    assert pick_full_compaction([], OPTIONS) is None
    plan = pick_full_compaction([table(1, 0, 9), table(2, 0, 9, level=2)], OPTIONS)
    assert plan is not None
    assert (plan.level, plan.bottom) == (2, True)


def test_pressure_grows_with_pending_compaction() -> None:
    assert compute_backlog([], OPTIONS).pending_bytes == 0
    few = compute_backlog([table(1, 0, 9, level=1, size=150)], OPTIONS)
    assert (few.level0_runs, few.pending_bytes) == (0, 50)
    many = compute_backlog([table(number, 0, 9, size=50) for number in range(1, 6)], OPTIONS)
    assert many.level0_runs == 5
    assert many.pending_bytes > 250


@given(st.integers(0, 10_000))
def test_plans_preserve_version_order_and_terminate(seed: int) -> None:
    """Applies plans to tables of (key, age) pairs, as the engine does. The newest version of each key must remain
    visible.
    """
    source = random.Random(seed)
    content: dict[int, dict[int, int]] = {}
    tables: list[TableMeta] = []
    number = 0
    newest: dict[int, int] = {}
    for age in range(1, 25):
        keys = sorted(source.sample(range(60), source.randrange(1, 20)))
        number += 1
        content[number] = dict.fromkeys(keys, age)
        newest |= content[number]
        tables.append(table(number, keys[0], keys[-1] + 1, size=len(keys)))
        for _ in range(100):
            plan = pick_compaction(tables, OPTIONS)
            if plan is None:
                break
            gone = {meta.number for meta in plan.inputs}
            tables = [meta for meta in tables if meta.number not in gone]
            if plan.move:
                tables += [meta.with_level(plan.level, 0) for meta in plan.inputs]
            else:
                merged: dict[int, int] = {}
                for run in reversed(group_into_runs(list(plan.inputs))):
                    for meta in run:
                        merged |= content[meta.number]
                ordered = sorted(merged)
                for start in range(0, len(ordered), 15):
                    part = ordered[start : start + 15]
                    number += 1
                    content[number] = {key: merged[key] for key in part}
                    tables.append(table(number, part[0], part[-1] + 1, level=plan.level, run=0, size=len(part)))
        else:
            pytest.fail("it never ends")
        seen: dict[int, int] = {}
        for run in reversed(group_into_runs(tables)):
            for meta in run:
                seen |= content[meta.number]
        assert seen == newest
