"""Sorted runs of SSTables, and point lookups across those runs."""

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from typing import TypeAlias

from xxhash import xxh3_64_intdigest

from storage.engine import MergeOperator, combine_operands
from storage.lsm.block import Block
from storage.lsm.columns import NOT_FOUND, Entry, ExpiringValue, KeyEntryColumns, LsmLayer, MergeOperands, NotFound
from storage.lsm.merge import apply_operands
from storage.lsm.statistics import Counters
from storage.lsm.table_reader import TableReader
from structures.blocked_bloom import MASK_SHIFT, MASKS, bloom_masks
from structures.range_set import RangeSet, ranges_contain


class SortedRun:
    """A `LsmLayer` of non-overlapping tables of the same age. It does not own the tables."""

    __slots__ = ("_finds", "_largest", "_smallest", "range_deletes", "tables", "tables_with_keys")

    def __init__(self, tables: Sequence[TableReader]) -> None:
        """Creates a sorted run from `tables`, which must be in key order. Raises ValueError if they overlap."""
        self.tables = tuple(tables)
        self.tables_with_keys = [table for table in tables if table.properties.count]
        """The tables that have keys, not just range deletions."""
        self._smallest = [table.properties.smallest for table in self.tables_with_keys]
        self._largest = [table.properties.largest for table in self.tables_with_keys]
        for smallest, largest in zip(self._smallest[1:], self._largest, strict=False):
            if smallest <= largest:
                raise ValueError(f"tables of one run overlap at {smallest!r}")
        self._finds = [table.find for table in self.tables_with_keys]
        self.range_deletes: list[tuple[bytes, bytes]] = RangeSet(
            pair for table in tables for pair in table.range_deletes
        ).ranges()
        """The range deletes of all tables, ascending and disjoint."""

    def find(self, key: bytes) -> Entry | NotFound:
        """Returns the entry of a key, or NOT_FOUND. Raises Corruption. O(log tables) plus one table lookup."""
        position = bisect_left(self._largest, key)
        return NOT_FOUND if position == len(self._finds) else self._finds[position](key)

    def boundary_keys(self, low: bytes | None, high: bytes | None, count: int, *, reverse: bool = False) -> list[bytes]:
        boundaries: list[bytes] = []
        tables = self._tables_in_range(low, high)
        in_order = reversed(tables) if reverse else tables
        for table in in_order:
            boundaries += table.boundary_keys(low, high, count - len(boundaries), reverse=reverse)
            if len(boundaries) == count:
                break
        return boundaries

    def read(self, low: bytes | None, high: bytes | None) -> KeyEntryColumns:
        tables = self._tables_in_range(low, high)
        if len(tables) == 1:
            return tables[0].read(low, high)
        whole = KeyEntryColumns([], [], True)
        for table in tables:
            columns = table.read(low, high)
            whole.keys += columns.keys
            whole.entries += columns.entries
            whole.plain = whole.plain and columns.plain
        return whole

    def _tables_in_range(self, low: bytes | None, high: bytes | None) -> list[TableReader]:
        first = 0 if low is None else bisect_left(self._largest, low)
        end = len(self._smallest) if high is None else bisect_left(self._smallest, high)
        return self.tables_with_keys[first:end]


def find_in_layers(layers: Sequence[LsmLayer], key: bytes, operator: MergeOperator | None) -> Entry | NotFound:
    """Looks a key up in `layers`, newest first. Returns NOT_FOUND if no layer has an entry for it.

    Returns operands unresolved if there is no older entry. Raises Corruption and NoMergeOperator. O(layers).
    """
    for position, layer in enumerate(layers):
        entry = layer.find(key)
        if entry is not NOT_FOUND:
            if isinstance(entry, MergeOperands):
                return _merge_with_older(layers, position, key, entry, operator)
            return entry
        if layer.range_deletes and ranges_contain(layer.range_deletes, key):
            return None
    return NOT_FOUND


def _merge_with_older(
    layers: Sequence[LsmLayer], position: int, key: bytes, operands: MergeOperands, operator: MergeOperator | None
) -> Entry:
    """Applies the operands from `layers[position]` to the key's entry in older layers."""
    ranges = layers[position].range_deletes
    if ranges and ranges_contain(ranges, key):
        return apply_operands(operands, None, operator)
    older = find_in_layers(layers[position + 1 :], key, operator)
    return operands if older is NOT_FOUND else apply_operands(operands, older, operator)


def visible_value(entry: Entry | NotFound, operator: MergeOperator | None, now_ms: int) -> bytes | None:
    """Returns the value that a reader sees for a key's combined `entry`. Raises NoMergeOperator."""
    if isinstance(entry, bytes):
        return entry
    if entry is None or entry is NOT_FOUND:
        return None
    if isinstance(entry, ExpiringValue):
        return None if entry.expires_ms <= now_ms else entry.value
    return combine_operands(operator, entry.operands)


_TableLookupState: TypeAlias = "tuple[array[int], int, list[bytes], list[Block | None], TableReader]"
"""A table's lookup state: filter words, their count, index separators, cached blocks and the table itself."""


class RunLookup:
    """A faster `find_in_layers` for a fixed set of runs, which hashes the key once for all of them.

    It must be rebuilt whenever the runs change. The per-run work is inlined in one loop, because a function call costs
    as much as a filter probe.
    """

    __slots__ = ("_counters", "_masks", "_operator", "_ranged", "_run_states", "_runs")

    def __init__(self, runs: Sequence[SortedRun], operator: MergeOperator | None, counters: Counters) -> None:
        """Prepares key lookups in `runs`, which are ordered newest first. Lookups are counted in `counters`."""
        self._counters = counters
        self._runs = runs
        self._operator = operator
        # An empty engine has no filter to test, so it starts without computing the masks.
        self._masks = bloom_masks() if runs else [0] * MASKS
        self._ranged = any(run.range_deletes for run in runs)
        self._run_states: list[tuple[list[bytes] | None, list[_TableLookupState]]] = []
        """The tables' largest keys (None if there is one table) and lookup states, for each run that has keys."""
        for run in runs:
            tables = run.tables_with_keys
            if not tables:
                continue
            # With a single table there is nothing to choose: its filter and index reject absent keys.
            largest = [table.properties.largest for table in tables] if len(tables) > 1 else None
            states: list[_TableLookupState] = [
                (table.filter_words, len(table.filter_words), table.separators, table.shelf.items, table)
                for table in tables
            ]
            self._run_states.append((largest, states))

    def find(self, key: bytes) -> Entry | NotFound:
        """Returns the entry of a key, or NOT_FOUND. Raises Corruption and NoMergeOperator. O(runs)."""
        if self._ranged:
            return find_in_layers(self._runs, key, self._operator)
        key_hash = xxh3_64_intdigest(key)
        mask = self._masks[key_hash >> MASK_SHIFT]
        counters = self._counters
        rejected = 0
        for largest, states in self._run_states:
            position = 0
            if largest is not None:
                position = bisect_left(largest, key)
                if position == len(largest):
                    continue
            words, word_count, separators, blocks, table = states[position]
            if words[key_hash % word_count] & mask != mask:
                rejected += 1
                continue
            position = bisect_left(separators, key)
            if position == len(separators):
                counters.filter_false_positives += 1
                continue
            block = blocks[position]
            if block is None:
                block = table.load_block(position)
            else:
                block.used = True
                counters.block_cache_hits += 1
            try:
                entry = block.find(key)
            except ValueError as error:
                raise table.corruption_error(position, error) from error
            if entry is not NOT_FOUND:
                counters.filter_rejects += rejected
                # Operands are rare, so repeat the lookup on the slow path, which merges older entries.
                return find_in_layers(self._runs, key, self._operator) if type(entry) is MergeOperands else entry
            counters.filter_false_positives += 1
        counters.filter_rejects += rejected
        return NOT_FOUND
