"""Merges layers of different ages into one stream of columns, in bulk.

The merge proceeds in windows: key ranges for which every layer's entries are loaded. A window with entries from only
one layer passes through unchanged. Otherwise the entries go into one dict, oldest layer first so that the newest wins,
and its keys are sorted, which amounts to merging a few sorted runs. Python code runs once per window and layer. It runs
per key only for operands, expiring values and windows that are not plain.

Readers use the windows from `iter_merge_windows`. Background work (`merge_column_batches`) uses the chunks that its
sources yield: each window ends at the smallest of the current chunks' last keys.
"""

import enum
from bisect import bisect_right
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator, Sequence
from itertools import chain

from storage.engine import MergeOperator, combine_operands
from storage.lsm.columns import Entry, ExpiringValue, KeyEntryColumns, LsmLayer, MergeOperands
from storage.lsm.merge_windows import iter_merge_windows
from structures.range_set import RangeSet


class MergePurpose(enum.Enum):
    """The purpose of a merge (a read, or a new bottom or middle layer), which determines the entries to keep."""

    READ = "read"
    """A merge for a read, which keeps only live values and drops tombstones."""
    BOTTOM = "bottom"
    """The merge writes a new bottom layer, so it keeps only values and their expiry times."""
    MIDDLE = "middle"
    """A merge into a layer above older ones. It keeps values, expiry times, tombstones and merge operands."""


def apply_operands(operands: MergeOperands, older: Entry, operator: MergeOperator | None) -> Entry:
    """Applies merge operands to an older layer's entry for the same key, and returns the resulting entry.

    If the older value has an expiration time, the result keeps it.
    """
    if isinstance(older, bytes):
        return combine_operands(operator, [older, *operands.operands])
    if older is None:
        return combine_operands(operator, operands.operands)
    if isinstance(older, MergeOperands):
        return MergeOperands(older.operands + operands.operands)
    return ExpiringValue(combine_operands(operator, [older.value, *operands.operands]), older.expires_ms)


class ColumnMerger:
    """Merges the keys and entries of overlapping memtables and SSTables, which are given in columnar form."""

    __slots__ = ("_now_ms", "_operator", "_purpose")

    def __init__(self, purpose: MergePurpose, operator: MergeOperator | None, now_ms: int) -> None:
        """Creates a merger that treats values that expire at or before `now_ms` as deleted."""
        self._purpose = purpose
        self._operator = operator
        self._now_ms = now_ms

    def merge_columns(self, batches: Sequence[KeyEntryColumns]) -> KeyEntryColumns:
        """Merges `batches`, newest first, into one batch that may be empty. Raises NoMergeOperator."""
        if len(batches) == 1:
            (columns,) = batches
            return columns if columns.plain else self._resolve_entries(columns.keys, columns.entries)
        merged, plain = self._newest_entries(batches)
        keys = sorted(merged)
        entries = list(map(merged.__getitem__, keys))
        return KeyEntryColumns(keys, entries, True) if plain else self._resolve_entries(keys, entries)

    def merge_to_pairs(self, batches: Sequence[KeyEntryColumns], *, reverse: bool) -> Iterable[tuple[bytes, bytes]]:
        """Merges `batches` into key-value pairs for a reader, descending if `reverse`."""
        if len(batches) == 1:
            columns = self.merge_columns(batches)
            keys = columns.keys
            entries = columns.entries
            if reverse:
                keys = keys[::-1]
                entries = entries[::-1]
            return zip(keys, entries, strict=True)  # type: ignore[arg-type]  # only values are left
        merged, plain = self._newest_entries(batches)
        if not plain:
            columns = self._resolve_entries(list(merged), list(merged.values()))
            merged = dict(zip(columns.keys, columns.entries, strict=True))
        keys = sorted(merged, reverse=reverse)
        # Look values up lazily, because most scans end within a window.
        return zip(keys, map(merged.__getitem__, keys), strict=True)  # type: ignore[arg-type]

    def _newest_entries(self, batches: Sequence[KeyEntryColumns]) -> tuple[dict[bytes, Entry], bool]:
        """Returns each key's newest entry, with merge operands applied, and whether all are plain values."""
        merged: dict[bytes, Entry] = {}
        plain = True
        for columns in reversed(batches):
            entries = columns.entries
            if not columns.plain:
                plain = False
                if merged and MergeOperands in set(map(type, entries)):
                    entries = self._apply_operands(columns.keys, entries, merged)
            merged.update(zip(columns.keys, entries, strict=True))
        return merged, plain

    def _apply_operands(self, keys: list[bytes], entries: list[Entry], merged: dict[bytes, Entry]) -> list[Entry]:
        """Returns the entries with their operands applied to the older entries in `merged`."""
        return [
            apply_operands(entry, merged[key], self._operator)
            if isinstance(entry, MergeOperands) and key in merged
            else entry
            for key, entry in zip(keys, entries, strict=True)
        ]

    def _resolve_entries(self, keys: list[bytes], entries: list[Entry]) -> KeyEntryColumns:
        """Resolves or drops operands, expired values and tombstones according to the `MergePurpose`."""
        kinds = set(map(type, entries))
        if MergeOperands in kinds or ExpiringValue in kinds:
            entries = list(map(self._resolve_entry, entries))
            kinds = set(map(type, entries))
        if type(None) in kinds and self._purpose is not MergePurpose.MIDDLE:
            live_pairs = [(key, entry) for key, entry in zip(keys, entries, strict=True) if entry is not None]
            keys = [key for key, _ in live_pairs]
            entries = [entry for _, entry in live_pairs]
            kinds.discard(type(None))
        return KeyEntryColumns(keys, entries, kinds <= {bytes})

    def _resolve_entry(self, entry: Entry) -> Entry:
        if isinstance(entry, MergeOperands):
            if self._purpose is not MergePurpose.MIDDLE:
                return combine_operands(self._operator, entry.operands)
            # The operator is associative, so combine the operands to keep a key's size from growing with each write.
            if len(entry.operands) > 1:
                return MergeOperands([combine_operands(self._operator, entry.operands)])
            return entry
        if isinstance(entry, ExpiringValue):
            if entry.expires_ms <= self._now_ms:
                return None
            return entry.value if self._purpose is MergePurpose.READ else entry
        return entry


def ranges_deleted_by_newer(range_deletes: Sequence[Sequence[tuple[bytes, bytes]]]) -> list[RangeSet | None]:
    """Returns, for each layer (newest first), the ranges that newer layers have deleted."""
    deleted: list[RangeSet | None] = []
    newer: list[tuple[bytes, bytes]] = []
    for ranges in range_deletes:
        deleted.append(RangeSet(newer) if newer else None)
        if ranges:
            newer = [*newer, *ranges]
    return deleted


def exclude_deleted_ranges(
    columns: KeyEntryColumns, deleted: RangeSet | None, start: int = 0, end: int | None = None
) -> list[KeyEntryColumns]:
    """Returns the slices of `columns`, within positions [start, end), whose keys are outside `deleted`."""
    if end is None:
        end = len(columns.keys)
    if start == end:
        return []
    keys = columns.keys
    entries = columns.entries
    if deleted is not None:
        slices = deleted.uncovered_slices(keys, start, end)
    elif start == 0 and end == len(keys):
        return [columns]
    else:
        slices = [(start, end)]
    return [KeyEntryColumns(keys[start:end], entries[start:end], columns.plain) for start, end in slices]


def merge_layers(
    layers: Sequence[LsmLayer],
    low: bytes | None,
    high: bytes | None,
    *,
    reverse: bool = False,
    operator: MergeOperator | None,
    now_ms: int,
) -> Iterator[Iterable[tuple[bytes, bytes]]]:
    """Yields the visible pairs of `layers` (newest first) with low <= key < high, one window at a time.

    Descends if `reverse`. Raises Corruption and NoMergeOperator. O(n log layers) in C for n keys.
    """
    merger = ColumnMerger(MergePurpose.READ, operator, now_ms)
    deleted = ranges_deleted_by_newer([layer.range_deletes for layer in layers])
    for start, end in iter_merge_windows(layers, low, high, reverse=reverse):
        batches = [layer.read(start, end) for layer in layers]
        if any(deleted):
            batches = list(chain.from_iterable(map(exclude_deleted_ranges, batches, deleted)))
        batches = [columns for columns in batches if columns.keys]
        if batches:
            yield merger.merge_to_pairs(batches, reverse=reverse)


class _MergeSource:
    """One input of a merge: a layer's stream of sorted chunks, and the current chunk."""

    __slots__ = ("columns", "deleted", "end", "start", "stream")

    def __init__(self, stream: AsyncIterator[KeyEntryColumns], deleted: RangeSet | None) -> None:
        self.stream = stream
        self.deleted = deleted
        self.columns = KeyEntryColumns([], [], True)
        self.start = 0
        self.end = 0
        """The end of the current chunk's unmerged entries, which are at positions [start, end)."""

    async def load_next_chunk(self) -> bool:
        """Loads the next non-empty chunk. Returns False at the end of the stream."""
        async for columns in self.stream:
            if columns.keys:
                self.columns = columns
                self.start = 0
                self.end = len(columns.keys)
                return True
        return False


async def merge_column_batches(
    sources: Sequence[AsyncIterator[KeyEntryColumns]],
    range_deletes: Sequence[Sequence[tuple[bytes, bytes]]],
    *,
    purpose: MergePurpose,
    operator: MergeOperator | None,
    now_ms: int,
) -> AsyncGenerator[KeyEntryColumns, None]:
    """Merges asynchronous sources, ordered newest first, for background work.

    `range_deletes` has each source's range deletions. Each yielded result takes one window of work: at most one chunk
    from each source.
    """
    merger = ColumnMerger(purpose, operator, now_ms)
    deleted_ranges = ranges_deleted_by_newer(range_deletes)
    live = [_MergeSource(stream, deleted) for stream, deleted in zip(sources, deleted_ranges, strict=True)]
    while True:
        unfinished = []
        for source in live:
            has_entries = source.start < source.end
            if not has_entries:
                has_entries = await source.load_next_chunk()
            if has_entries:
                unfinished.append(source)
        live = unfinished
        if not live:
            return
        bound = min([source.columns.keys[-1] for source in live])
        batches: list[KeyEntryColumns] = []
        for source in live:
            start = source.start
            source.start = bisect_right(source.columns.keys, bound, start)
            batches += exclude_deleted_ranges(source.columns, source.deleted, start, source.start)
        if batches:
            merged = merger.merge_columns(batches)
            if merged.keys:
                yield merged
