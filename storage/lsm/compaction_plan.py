"""Chooses the next compaction and the write delay, without I/O.

Level 0 holds flushed runs, which may overlap. Each deeper level is a single run, `level_growth` times the size of the
previous level. The level that most exceeds its target is compacted into the next (O'Neil et al., "The Log-Structured
Merge-Tree", 1996). The table with the least overlap is chosen, as in RocksDB's kMinOverlappingRatio.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import inf

from storage.lsm.catalog import TableMeta, group_into_runs
from storage.lsm.options import LsmOptions

DELETIONS_SHARE = 2
"""The entries per tombstone at or below which a table is compacted when no other compaction is due."""
SCANNED_RUN_BYTES = 1000
"""The cost of one extra sorted run in a scan (about 15 microseconds), expressed as bytes of compaction."""
SLOWDOWN_FACTOR_MAX = 10.0
"""Ratio of the write delay just before a write stop to the delay at the start of the slowdown."""


@dataclass(frozen=True, slots=True)
class CompactionPlan:
    """The inputs and the output of a compaction."""

    inputs: tuple[TableMeta, ...]
    level: int
    """The output level, 1 or deeper."""
    move: bool
    """True for a trivial move: the inputs only change level, and nothing is read or written."""
    bottom: bool
    """True if no older table overlaps the inputs, so tombstones can be dropped."""


@dataclass(frozen=True, slots=True)
class CompactionBacklog:
    """The amount of pending compaction work, which determines write stalls."""

    level0_runs: int
    pending_bytes: int
    """Bytes in excess of the levels' target sizes."""


def pick_compaction(
    tables: Iterable[TableMeta], options: LsmOptions, *, runs_merged: int = 0, is_quiet: bool = False
) -> CompactionPlan | None:
    """Returns the most urgent compaction, or None if none is due.

    O(n log n) for n tables. `runs_merged` counts the runs beyond the first that each scan read since the last
    compaction. `is_quiet` means the engine is idle.
    """
    levels = _group_by_level(tables, options.levels)
    plan = _pick_leveled(levels, options) or _pick_read_triggered(levels, options, runs_merged)
    if plan is None and is_quiet:
        return _pick_when_idle(levels, options)
    return plan


def pick_full_compaction(tables: Sequence[TableMeta], options: LsmOptions) -> CompactionPlan | None:
    """Returns a plan that compacts all tables into one sorted run, or None if there are no tables."""
    if not tables:
        return None
    deepest = max(meta.level for meta in tables)
    return CompactionPlan(tuple(tables), max(1, deepest), move=False, bottom=True)


def compute_backlog(tables: Iterable[TableMeta], options: LsmOptions) -> CompactionBacklog:
    """Returns the compaction backlog, which controls write stalls."""
    levels = _group_by_level(tables, options.levels)
    runs = len({meta.run for meta in levels[0]})
    pending = sum(meta.size_bytes for meta in levels[0]) if runs >= options.level0_tables_compact else 0
    excess_bytes = pending  # The bytes that the previous level must move into the next one.
    for level in range(1, options.levels - 1):
        level_bytes = excess_bytes + _total_size(levels[level])
        excess_bytes = max(0, level_bytes - level_target_bytes(level, options))
        pending += excess_bytes
    return CompactionBacklog(runs, pending)


def compute_write_delay_ms(frozen_memtables: int, pressure: CompactionBacklog, options: LsmOptions) -> float:
    """Returns the write delay for the flush and compaction backlog. Infinity means a write stop."""
    if frozen_memtables > options.frozen_memtables_max:
        return inf
    delay = 0.0
    for value, slow, stop in (
        (pressure.level0_runs, options.level0_tables_slow, options.level0_tables_stop),
        (pressure.pending_bytes, options.pending_compaction_bytes_slow, options.pending_compaction_bytes_stop),
    ):
        if value >= stop:
            return inf
        if value >= slow:
            share = (value - slow) / (stop - slow)
            delay = max(delay, options.slowdown_ms * (1 + share * (SLOWDOWN_FACTOR_MAX - 1)))
    return delay


def level_target_bytes(level: int, options: LsmOptions) -> int:
    """Returns the target size in bytes of a level, 1 or deeper."""
    return options.level1_bytes * int(options.level_growth ** (level - 1))


def _group_by_level(tables: Iterable[TableMeta], count: int) -> list[list[TableMeta]]:
    levels: list[list[TableMeta]] = [[] for _ in range(count)]
    for meta in tables:
        # Data written with a higher level count stays in its level and is not compacted further.
        while meta.level >= len(levels):
            levels.append([])
        levels[meta.level].append(meta)
    for level in levels[1:]:
        level.sort(key=lambda meta: meta.low)
    return levels


def _total_size(tables: Iterable[TableMeta]) -> int:
    return sum(meta.size_bytes for meta in tables)


def _pick_leveled(levels: list[list[TableMeta]], options: LsmOptions) -> CompactionPlan | None:
    # A level with a score of 1 or more has reached its target.
    level0_runs = len({meta.run for meta in levels[0]})
    scores = [level0_runs / options.level0_tables_compact]
    for level in range(1, options.levels - 1):
        target_bytes = level_target_bytes(level, options)
        scores.append(_total_size(levels[level]) / target_bytes)
    level = max(range(len(scores)), key=scores.__getitem__)
    if scores[level] < 1:
        return _pick_tombstone_heavy(levels, options)
    if level == 0:
        return _plan_compaction_into_level(_oldest_level0_tables(levels, options), levels, 1)
    source = _least_overlapping_table(levels[level], levels[level + 1])
    return _plan_compaction_into_level([source], levels, level + 1)


def _pick_tombstone_heavy(levels: list[list[TableMeta]], options: LsmOptions) -> CompactionPlan | None:
    """Picks a table that consists mostly of tombstones, to reclaim the space of the data that they delete."""
    for level in range(1, options.levels - 1):
        for meta in levels[level]:
            tombstones = meta.deletions + meta.range_deletes
            is_mostly_tombstones = tombstones * DELETIONS_SHARE >= max(1, meta.entries)
            if not is_mostly_tombstones:
                continue
            if any(_overlapping_tables(deeper, meta.low, meta.high) for deeper in levels[level + 1 :]):
                return _plan_compaction_into_level([meta], levels, level + 1)
    return None


def _oldest_level0_tables(levels: list[list[TableMeta]], options: LsmOptions) -> list[TableMeta]:
    """Returns the tables of the oldest level 0 runs, up to the size limit of one compaction."""
    taken: list[TableMeta] = []
    for run in reversed(group_into_runs(levels[0])):
        if taken and _total_size(taken) + _total_size(run) > options.compaction_bytes_max:
            break
        taken += run
    return taken


def _pick_read_triggered(levels: list[list[TableMeta]], options: LsmOptions, runs_merged: int) -> CompactionPlan | None:
    """Compacts level 0 once its runs have cost scans as much as merging them would.

    As in the ski rental problem, the total cost of reading and merging is then at most twice the optimum for any future
    workload. LevelDB counts seeks for the same purpose.
    """
    if not levels[0] or not runs_merged:
        return None
    plan = _plan_compaction_into_level(_oldest_level0_tables(levels, options), levels, 1)
    return plan if runs_merged * SCANNED_RUN_BYTES >= _total_size(plan.inputs) else None


def _pick_when_idle(levels: list[list[TableMeta]], options: LsmOptions) -> CompactionPlan | None:
    """Returns a plan that compacts level 0 of an idle engine, because every run adds the same cost to a scan.

    Returns None if the plan would rewrite more of level 1 than it moves, so data written in bursts is rewritten only
    when its size doubles.
    """
    if not levels[0]:
        return None
    sources = _oldest_level0_tables(levels, options)
    plan = _plan_compaction_into_level(sources, levels, 1)
    if len(plan.inputs) > 1 and _total_size(plan.inputs) <= 2 * _total_size(sources):
        return plan
    return None


def _least_overlapping_table(sources: list[TableMeta], targets: list[TableMeta]) -> TableMeta:
    """Returns the table with the lowest ratio of overlapping bytes in the next level to its own size."""

    def overlap_ratio(meta: TableMeta) -> tuple[float, int]:
        overlap_bytes = _total_size(_overlapping_tables(targets, meta.low, meta.high))
        # Favor tables with tombstones, because they free space in deeper levels.
        weight = meta.size_bytes * (1 + meta.deletions / max(1, meta.entries))
        return overlap_bytes / max(1.0, weight), meta.number

    return min(sources, key=overlap_ratio)


def _plan_compaction_into_level(sources: list[TableMeta], levels: list[list[TableMeta]], level: int) -> CompactionPlan:
    low = min(meta.low for meta in sources)
    high = max(meta.high for meta in sources)
    targets = _overlapping_tables(levels[level], low, high)
    inputs = sources + targets
    low = min(meta.low for meta in inputs)
    high = max(meta.high for meta in inputs)
    bottom = not any(_overlapping_tables(deeper, low, high) for deeper in levels[level + 1 :])
    sources = sorted(sources, key=lambda meta: meta.low)
    disjoint = all(left.high <= right.low for left, right in pairwise(sources))
    has_droppable_tombstones = bottom and any(meta.deletions or meta.range_deletes for meta in sources)
    is_trivial_move = not targets and disjoint and not has_droppable_tombstones
    return CompactionPlan(tuple(inputs), level, move=is_trivial_move, bottom=bottom)


def _overlapping_tables(run: list[TableMeta], low: bytes, high: bytes) -> list[TableMeta]:
    """Returns the tables of a sorted run that overlap [low, high)."""
    start = bisect_right(run, low, key=lambda meta: meta.high)
    end = bisect_left(run, high, key=lambda meta: meta.low)
    return run[start:end]
