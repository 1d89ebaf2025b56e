"""The in-memory core of the engine, which implements all its synchronous calls.

Writes go to the active memtable, a dict. A snapshot freezes that memtable and references the older layers, so its cost
does not grow with the data. When the snapshot is closed, the memtable becomes writable again. Written bytes are
counted, and every STEP_BYTES `_maintain_memtable` sorts the new keys, freezes a full memtable, and makes the writer's
next `throttle` yield to the event loop.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain

from runtime import Clock
from storage.engine import Merge, MergeOperator, NoMergeOperator, PinnedSnapshot, Snapshot, WriteBatch
from storage.lsm.columns import NOT_FOUND, ExpiringValue, LsmLayer, MergeOperands, entry_size
from storage.lsm.lookup import find_in_layers, visible_value
from storage.lsm.memtable import (
    MEMTABLE_ENTRY_BYTES,
    MEMTABLE_KEYS_MAX,
    RANGE_DELETE_BYTES,
    Memtable,
    Mutation,
    estimate_memtable_bytes,
)
from storage.lsm.merge_windows import iter_merge_windows
from storage.lsm.options import LsmOptions
from storage.lsm.statistics import Counters
from storage.lsm.version import ReadView, Version, scan_pinned_version
from structures.generation_cache import GenerationCache
from structures.sorted_chunks import CHUNK_KEYS

STEP_BYTES = 2 << 20
"""Bytes written between two maintenance checks of the memtable."""
RUNS_MERGED_STEP = 1000
"""The number of extra sorted runs (all but one per scan) that scans merge between two compaction checks."""
FROZEN_LAYERS_MAX = 8
"""The maximum number of memtables frozen by snapshots. Above it, they are flushed together."""
RECOUNT_KEYS_MAX = 1 << 16
"""The maximum key count at which a full memtable's size, which overwrites inflate, is recomputed exactly."""


class EngineCore:
    """The base class of `LsmEngine`, with the parts of the engine that perform no I/O themselves."""

    _flush_wanted: Callable[[], None]
    _compaction_wanted: Callable[[], None]
    """A callback that requests a compaction when scans have had to merge many sorted runs."""

    def __init__(
        self, version: Version, *, clock: Clock, operator: MergeOperator | None, options: LsmOptions, counters: Counters
    ) -> None:
        self._counters = counters
        self.operator = operator
        self._clock = clock
        self._options = options
        self.failure: OSError | None = None
        """The I/O error that stopped the engine and that all later writes raise, or None."""
        self._turn_due = False
        """Whether the writer's next `throttle` must yield to the event loop."""
        self._frozen: tuple[Memtable, ...] = ()
        self._version = version
        self._older = ReadView((), version, operator)
        """The layers beneath the active memtable: the frozen memtables and the tables."""
        self._find_in_tables = version.find
        self._rows = GenerationCache(options.row_cache_bytes)
        """The row cache, which holds values from the tables."""
        self._expiring = self._older.expiring
        """Whether any layer may contain an entry that has an expiration time."""
        self._active = Memtable()
        self._entries = self._active.entries
        self._step_bytes = max(1, min(STEP_BYTES, options.memtable_bytes_max // 4))
        self._bytes_until_check = self._step_bytes
        """The bytes to write before the next `_maintain_memtable`. After a failure it is negative, so writes raise."""
        self._runs_merged_threshold = RUNS_MERGED_STEP

    # Reading

    def get(self, key: bytes) -> bytes | None:
        entry = self._entries.get(key, NOT_FOUND)
        if entry is NOT_FOUND:
            older = self._older
            if self._active.ranged or older.ranged:
                entry = find_in_layers(self._layers(), key, self.operator)
            else:
                for entries in older.dicts:
                    entry = entries.get(key, NOT_FOUND)
                    if entry is not NOT_FOUND:
                        break
                else:
                    # Not in any memtable: check the row cache, then the tables.
                    rows = self._rows
                    value = rows.young.get(key)
                    if value is not None:
                        return value
                    entry = rows.get(key)
                    if entry is None:
                        self._counters.table_gets += 1
                        entry = self._find_in_tables(key)
                        if type(entry) is bytes:
                            rows.put(key, entry)
        if type(entry) is bytes:
            return entry
        if entry is None or entry is NOT_FOUND:
            return None
        if isinstance(entry, MergeOperands):
            entry = find_in_layers(self._layers(), key, self.operator)
        return visible_value(entry, self.operator, self.now_ms())

    def _layers(self) -> tuple[LsmLayer, ...]:
        return (self._active, *self._older.layers)

    def scan(
        self, low: bytes | None = None, high: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return self._scan_view(self._active, self._older, low, high, reverse=reverse)

    def scan_page(self, low: bytes, high: bytes) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        windows = iter_merge_windows(self._layers(), low, high)
        _, end = next(windows, (low, high))
        resume_key = None if end == high else end
        return list(self.scan(low, end)), resume_key

    def _scan_view(
        self,
        active: Memtable | None,
        view: ReadView,
        low: bytes | None = None,
        high: bytes | None = None,
        *,
        reverse: bool = False,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields the key-value pairs of `view` and memtable `active`. Pins the SSTables until exhausted or freed."""
        if len(view.version.layers) > 1:
            counters = self._counters
            counters.runs_merged += len(view.version.layers) - 1
            if counters.runs_merged >= self._runs_merged_threshold:
                self._runs_merged_threshold = counters.runs_merged + RUNS_MERGED_STEP
                self._compaction_wanted()
        layers = view.layers if active is None or active.is_empty else (active, *view.layers)
        batches = scan_pinned_version(
            layers, view.version, low, high, reverse=reverse, operator=self.operator, now_ms=self.now_ms()
        )
        # Start the generator now: its first step acquires the tables, after which it always releases them.
        empty_batch = next(batches)
        return chain.from_iterable(chain((empty_batch,), batches))

    def snapshot(self) -> Snapshot:
        """Returns a snapshot of the current contents. O(layers)."""
        self._freeze_memtable()
        view = self._older
        for memtable in view.memtables:
            memtable.pins += 1
        view.version.acquire_reference()

        def get(key: bytes) -> bytes | None:
            return visible_value(view.find(key), self.operator, self.now_ms())

        return PinnedSnapshot(get, partial(self._scan_view, None, view), partial(self._unpin, view))

    def _unpin(self, view: ReadView) -> None:
        for memtable in view.memtables:
            memtable.pins -= 1
        view.version.release()
        self._unfreeze_memtables()

    @property
    def size_bytes(self) -> int:
        """The size of the tables on disk plus the memtables in memory."""
        tables = sum(meta.size_bytes for meta in self._version.table_metas)
        return tables + self._frozen_bytes + self._active_bytes

    def used_bytes(self, pairs: int) -> int:
        """Estimates the stored bytes of `pairs` key-value pairs, assuming equal sizes. O(memtable keys)."""
        values = sum(meta.entries - meta.deletions for meta in self._version.table_metas)
        for memtable in (self._active, *self._frozen):
            entries = memtable.entries
            tombstones = 0 if memtable.plain else list(entries.values()).count(None)
            values += len(entries) - tombstones
        return self.size_bytes * min(pairs, values) // max(values, 1)

    def now_ms(self) -> int:
        return int(self._clock.wall_s() * 1000)

    # Writing

    def put(self, key: bytes, value: bytes) -> None:
        """Sets the value of `key`. Raises OSError if background work has failed."""
        self._bytes_until_check -= len(key) + len(value) + MEMTABLE_ENTRY_BYTES
        if self._bytes_until_check < 0:
            self._maintain_memtable()
        self._entries[key] = value

    def delete(self, key: bytes) -> None:
        self._count_written_bytes(len(key) + MEMTABLE_ENTRY_BYTES)
        self._active.plain = False
        self._entries[key] = None

    def write(self, batch: WriteBatch) -> None:
        """Applies a batch atomically. Raises NoMergeOperator.

        O(operations), in C for plain batches. A range deletion is O(k) for the k memtable keys in its range.
        """
        operations = batch.operations
        if not batch.plain:
            self._write_slow_path(operations)
            return
        try:
            # Fast path: a deletion (None) has no length and raises TypeError.
            size = sum([len(key) + len(value) for key, value in operations])  # type: ignore[misc,arg-type]
            plain = True
        except TypeError:
            size = sum([len(key) + (0 if value is None else len(value)) for key, value in operations])  # type: ignore[misc,arg-type]
            plain = False
        self._bytes_until_check -= size + MEMTABLE_ENTRY_BYTES * len(operations)
        if self._bytes_until_check < 0:
            self._maintain_memtable()
        if not plain:
            self._active.plain = False
        self._entries.update(operations)  # type: ignore[arg-type]  # a plain batch holds values and deletions only

    def _write_slow_path(self, operations: Sequence[tuple[bytes, Mutation]]) -> None:
        """Applies operations of any kind. Every step that can fail runs before anything is applied."""
        merges = [key for key, operation in operations if type(operation) is Merge]
        if merges and self.operator is None:
            raise NoMergeOperator
        # This may switch memtables, so it must precede the lookups in older layers.
        self._count_written_bytes(estimate_memtable_bytes(operations))
        self._active.apply(
            operations,
            self.operator,
            expiring_beneath=self._find_older_expiring_values(merges) if self._expiring else {},
            nothing_beneath=not self._older.layers,
            now_ms=self.now_ms(),
        )
        self._expiring = self._expiring or self._active.expiring

    def _find_older_expiring_values(self, keys: list[bytes]) -> dict[bytes, ExpiringValue]:
        """Returns the expiring values that older layers have for these keys. Raises Corruption."""
        expiring: dict[bytes, ExpiringValue] = {}
        for key in keys:
            entry = self._older.find(key)
            if isinstance(entry, ExpiringValue):
                expiring[key] = entry
        return expiring

    # Memtables

    def _count_written_bytes(self, size: int) -> None:
        self._bytes_until_check -= size
        if self._bytes_until_check < 0:
            self._maintain_memtable()

    def _maintain_memtable(self) -> None:
        """Sorts new keys and freezes the memtable if it is full. Called before the write that exceeds STEP_BYTES."""
        self.raise_if_failed()
        self._turn_due = True
        active = self._active
        active.bytes_taken += self._step_bytes - self._bytes_until_check
        self._bytes_until_check = self._step_bytes
        if active.unsorted_key_count >= CHUNK_KEYS:
            active.sort_new_keys()
        count = len(active.entries)
        if active.bytes_taken >= self._options.memtable_bytes_max or count >= MEMTABLE_KEYS_MAX:
            # Overwrites inflate `bytes_taken`, so the memtable may be much smaller than it appears.
            if count <= RECOUNT_KEYS_MAX:
                exact_bytes = self._recompute_size(active)
                if exact_bytes < self._options.memtable_bytes_max // 2:
                    return
            self._freeze_memtable()

    def _recompute_size(self, memtable: Memtable) -> int:
        entries_bytes = sum(
            len(key) + entry_size(entry) + MEMTABLE_ENTRY_BYTES for key, entry in memtable.entries.items()
        )
        memtable.bytes_taken = entries_bytes + RANGE_DELETE_BYTES * len(memtable.range_deletes)
        return memtable.bytes_taken

    @property
    def _active_bytes(self) -> int:
        return self._active.bytes_taken + max(0, self._step_bytes - self._bytes_until_check)

    @property
    def _frozen_bytes(self) -> int:
        return sum(memtable.bytes_taken for memtable in self._frozen)

    def _freeze_memtable(self) -> None:
        """Freezes the active memtable and starts a new one. Has no effect if it is empty."""
        active = self._active
        if active.is_empty:
            return
        active.bytes_taken = self._active_bytes
        self._frozen = (active, *self._frozen)
        self._set_active_memtable(Memtable())
        self._rebuild_view()
        if len(self._frozen) > FROZEN_LAYERS_MAX or self._frozen_bytes >= self._options.memtable_bytes_max:
            self._flush_wanted()

    def _unfreeze_memtables(self) -> None:
        """Makes a memtable that was frozen only for snapshots writable again, once those snapshots are closed."""
        changed = False
        while self._frozen:
            newest = self._frozen[0]
            if newest.pins or newest.sealed:
                break
            if newest.bytes_taken + self._active_bytes >= self._options.memtable_bytes_max:
                break
            active = self._active
            active.bytes_taken = self._active_bytes
            if not active.is_empty:
                newest.merge_newer_memtable(active, self.operator)
            self._frozen = self._frozen[1:]
            self._set_active_memtable(newest)
            changed = True
        if changed:
            self._rebuild_view()

    def _set_active_memtable(self, memtable: Memtable) -> None:
        self._active = memtable
        self._entries = memtable.entries
        if self.failure is None:
            self._bytes_until_check = self._step_bytes

    def _rebuild_view(self) -> None:
        self._older = ReadView(self._frozen, self._version, self.operator)
        self._expiring = self._older.expiring or self._active.expiring

    # Called by background tasks

    def frozen_memtables(self) -> tuple[Memtable, ...]:
        """Returns the frozen memtables, newest first."""
        return self._frozen

    def on_flushed(self, memtables: Sequence[Memtable], version: Version) -> None:
        """Drops the frozen `memtables` after a flush. `version` is the table set that now holds their contents."""
        self._frozen = self._frozen[: len(self._frozen) - len(memtables)]
        for memtable in reversed(memtables):
            if memtable.ranged:
                self._rows.clear()
            else:
                self._rows.evict(memtable.entries.keys())
            entries = memtable.entries
            if len(entries) <= RECOUNT_KEYS_MAX:
                # Recent writes are read most, so cache them. A larger memtable would block the loop for too long.
                values = ((key, entry) for key, entry in entries.items() if type(entry) is bytes)
                self._rows.put_all(values, memtable.bytes_taken)
        self.install_version(version)

    def set_failure(self, failure: OSError) -> None:
        self.failure = failure
        self._bytes_until_check = -1

    def raise_if_failed(self) -> None:
        if self.failure is not None:
            raise self.failure

    def install_version(self, version: Version) -> None:
        old, self._version = self._version, version
        self._find_in_tables = version.find
        self._rebuild_view()
        old.release()
