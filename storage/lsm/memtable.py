"""Memtables: the layer that receives writes, and the frozen ones that wait to be flushed.

A memtable is one dict, so a put is one store and a plain batch is one `dict.update`. This keeps writes fast in Python,
whereas a skip list needs a Python call per step. A dict preserves insertion order and keys are never removed (a
deletion is a tombstone), so the keys added since the last sort are at its end. They are sorted incrementally into
chunks of a few thousand, which a scan or flush merges.
"""

from collections.abc import AsyncGenerator, Mapping, Sequence
from itertools import islice

from storage.engine import DeleteRange, Merge, MergeOperator, Operation, combine_operands
from storage.lsm.columns import NOT_FOUND, Entry, ExpiringValue, KeyEntryColumns, MergeOperands, NotFound, entry_size
from storage.lsm.merge import apply_operands
from storage.lsm.merge_windows import iter_merge_windows
from structures.range_set import RangeSet, ranges_contain
from structures.sorted_chunks import SortedChunks

MEMTABLE_ENTRY_BYTES = 150
"""Approximate memory overhead per entry: two `bytes` headers (66), a dict slot and a pointer."""
RANGE_DELETE_BYTES = 200
"""Memory overhead charged per range deletion, in addition to its two keys."""
MEMTABLE_KEYS_MAX = 600_000
"""Key count at which a memtable is frozen regardless of size, because the next dict resize would stall for 50 ms."""
OPERANDS_MAX = 64
"""The number of merge operands per key above which the memtable combines them into one."""
Mutation = Operation | ExpiringValue


class Memtable:
    """The in-memory write buffer of the LSM tree. It is writable until it is frozen."""

    __slots__ = (
        "_ranges",
        "_sorted_count",
        "_sorted_keys",
        "bytes_taken",
        "entries",
        "expiring",
        "pins",
        "plain",
        "range_deletes",
        "ranged",
        "sealed",
    )

    def __init__(self) -> None:
        self.entries: dict[bytes, Entry] = {}
        """The entries by key. The engine writes to this dict directly."""
        self.plain = True
        """Whether the memtable has only ordinary values: no tombstones, merge operands or expiring values."""
        self.expiring = False
        """Whether any entry has an expiry time."""
        self.pins = 0
        """Number of snapshots that include this memtable, which must not change while there are any."""
        self.bytes_taken = 0
        """The approximate memory size in bytes, which the engine updates periodically."""
        self.ranged = False
        """Whether the memtable has range deletions."""
        self.sealed = False
        """True once it is scheduled for a flush, after which it is never written again."""
        self.range_deletes: list[tuple[bytes, bytes]] = []
        """The key ranges that this memtable deletes from all older memtables and SSTables."""
        self._ranges = RangeSet()
        self._sorted_keys = SortedChunks()
        self._sorted_count = 0

    @property
    def is_empty(self) -> bool:
        return not self.entries and not self.ranged

    def is_range_deleted(self, key: bytes) -> bool:
        return self.ranged and ranges_contain(self.range_deletes, key)

    def find(self, key: bytes) -> Entry | NotFound:
        return self.entries.get(key, NOT_FOUND)

    def boundary_keys(self, low: bytes | None, high: bytes | None, count: int, *, reverse: bool = False) -> list[bytes]:
        self.sort_new_keys()
        # The smallest key after `key` is `key + b"\0"`.
        last_key = None if high is None else high.removesuffix(b"\0")
        return self._sorted_keys.boundary_keys(low, last_key, count, reverse=reverse)

    def read(self, low: bytes | None, high: bytes | None) -> KeyEntryColumns:
        self.sort_new_keys()
        keys = self._sorted_keys.keys_in_range(low, high)
        return KeyEntryColumns(keys, list(map(self.entries.__getitem__, keys)), self.plain)

    async def iter_chunks(self) -> AsyncGenerator[KeyEntryColumns, None]:
        """Yields all entries for background work, a few thousand keys at a time."""
        self.sort_new_keys()
        for keys in self._sorted_keys.iter_batches():
            yield KeyEntryColumns(keys, list(map(self.entries.__getitem__, keys)), self.plain)

    def sort_new_keys(self) -> None:
        """Sorts the keys added since the last call. O(m log CHUNK_KEYS) for m new keys."""
        if count := self.unsorted_key_count:
            new_keys = list(islice(reversed(self.entries), count))
            self._sorted_keys.add(new_keys)
            self._sorted_count += count

    @property
    def unsorted_key_count(self) -> int:
        return len(self.entries) - self._sorted_count

    def delete_range(self, low: bytes, high: bytes) -> None:
        """Writes a tombstone for each memtable key in [low, high), and a range deletion for older layers."""
        if low >= high:
            return
        self.sort_new_keys()
        for start, end in iter_merge_windows([self], low, high):
            self.entries.update(dict.fromkeys(self._sorted_keys.keys_in_range(start, end)))
            self.plain = False
        self._ranges.add(low, high)
        self.range_deletes = self._ranges.ranges()
        self.ranged = True
        self.bytes_taken += len(low) + len(high) + RANGE_DELETE_BYTES

    def apply(
        self,
        operations: Sequence[tuple[bytes, Mutation]],
        operator: MergeOperator | None,
        *,
        expiring_beneath: Mapping[bytes, ExpiringValue],
        nothing_beneath: bool,
        now_ms: int,
    ) -> None:
        """Applies operations in order.

        `expiring_beneath` holds the merged keys' expiring values in older layers. Merges require an `operator`.
        """
        entries = self.entries
        self.plain = False
        for key, operation in operations:
            if operation is None or isinstance(operation, bytes):
                entries[key] = operation
            elif isinstance(operation, ExpiringValue):
                entries[key] = operation
                self.expiring = True
            elif isinstance(operation, DeleteRange):
                self.delete_range(key, operation.high)
            else:
                before = entries.get(key, NOT_FOUND)
                covered = nothing_beneath or self.is_range_deleted(key)
                if before is NOT_FOUND and not covered:
                    before = expiring_beneath.get(key, NOT_FOUND)
                entry = entries[key] = _apply_operand(
                    before, operation.operand, operator, covered=covered, now_ms=now_ms
                )
                if isinstance(before, ExpiringValue):
                    assert not isinstance(entry, MergeOperands)
                    self.expiring = True

    def merge_newer_memtable(self, newer: "Memtable", operator: MergeOperator | None) -> None:
        """Merges the next newer memtable into this one, in time linear in the newer memtable's entries."""
        for low, high in newer.range_deletes:
            self.delete_range(low, high)
        if newer.plain:
            self.entries.update(newer.entries)
        else:
            for key, entry in newer.entries.items():
                older = self.entries.get(key, NOT_FOUND)
                if isinstance(entry, MergeOperands) and older is not NOT_FOUND:
                    self.entries[key] = apply_operands(entry, older, operator)
                else:
                    self.entries[key] = entry
        self.plain = self.plain and newer.plain
        self.expiring = self.expiring or newer.expiring
        self.bytes_taken += newer.bytes_taken


def _apply_operand(
    before: Entry | NotFound, operand: bytes, operator: MergeOperator | None, *, covered: bool, now_ms: int
) -> Entry:
    """Applies a merge operand to the entry `before`.

    `covered` means that older layers cannot affect the key. An operand is applied to an expiring value immediately, and
    the result keeps the expiry time. Deferred operands could not later be ordered relative to the expiry.
    """
    if isinstance(before, bytes):
        return combine_operands(operator, [before, operand])
    if isinstance(before, MergeOperands):
        before.operands.append(operand)
        if len(before.operands) > OPERANDS_MAX:
            before.operands[:] = [combine_operands(operator, before.operands)]
        return before
    if before is NOT_FOUND and not covered:
        return MergeOperands([operand])
    if isinstance(before, ExpiringValue) and before.expires_ms > now_ms:
        return ExpiringValue(combine_operands(operator, [before.value, operand]), before.expires_ms)
    return combine_operands(operator, [operand])


def estimate_memtable_bytes(operations: Sequence[tuple[bytes, Mutation]]) -> int:
    """Returns the approximate memory that the operations take in a memtable."""
    return sum(MEMTABLE_ENTRY_BYTES + len(key) + _operation_bytes(operation) for key, operation in operations)


def _operation_bytes(operation: Mutation) -> int:
    if isinstance(operation, DeleteRange):
        return len(operation.high)
    if isinstance(operation, Merge):
        return len(operation.operand)
    return entry_size(operation)
