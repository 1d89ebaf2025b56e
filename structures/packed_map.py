"""A compact ordered map for many millions of fixed-size keys and values.

Entries (key followed by value) are sorted and concatenated in leaves: immutable `bytes` of a few hundred entries. A
lookup bisects the list of the leaves' lower bounds, then the leaf. An insert copies the leaf, since copying a few
kilobytes costs less than the binary search.

The memory overhead is a few percent. A dict from bytes to tuples takes six times as much memory.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain

LEAF_ENTRIES_MAX = 256
LOADED_LEAF_ENTRIES = 192
"""Entries per bulk-loaded leaf, which leaves spare capacity for inserts."""
LOAD_STEP_ENTRIES = 4096
"""Entries that `bulk_load` sorts per step, if the first two key bytes are uniformly distributed."""
_PREFIX_COUNT = 1 << 16
"""The number of two-byte key prefixes."""


class PackedMap:
    """A compact ordered map. `get`, `put` and `pop` are O(log n), plus one leaf copy for a write."""

    def __init__(self, key_bytes: int, value_bytes: int) -> None:
        """Creates an empty map with fixed-size keys and values. `key_bytes` must be at least 2."""
        self._key_bytes = key_bytes
        self._entry_bytes = key_bytes + value_bytes
        self._count = 0
        self._bounds = [b""]
        """The inclusive lower bound of each leaf, which is also the exclusive upper bound of the previous leaf."""
        self._leaves = [b""]

    def __len__(self) -> int:
        return self._count

    def get(self, key: bytes) -> bytes | None:
        leaf = self._leaves[bisect_right(self._bounds, key) - 1]
        position = self._lower_bound(leaf, key)
        start = position + self._key_bytes
        return leaf[start : position + self._entry_bytes] if leaf[position:start] == key else None

    def put(self, key: bytes, value: bytes) -> None:
        leaf_index = bisect_right(self._bounds, key) - 1
        leaf = self._leaves[leaf_index]
        position = self._lower_bound(leaf, key)
        after_entry = position
        if leaf[position : position + self._key_bytes] == key:
            after_entry += self._entry_bytes
        else:
            self._count += 1
        self._leaves[leaf_index] = leaf = b"".join((leaf[:position], key, value, leaf[after_entry:]))
        if len(leaf) > LEAF_ENTRIES_MAX * self._entry_bytes:
            middle = LEAF_ENTRIES_MAX // 2 * self._entry_bytes
            self._leaves[leaf_index : leaf_index + 1] = [leaf[:middle], leaf[middle:]]
            self._bounds.insert(leaf_index + 1, leaf[middle : middle + self._key_bytes])

    def pop(self, key: bytes) -> bytes | None:
        """Removes a key and returns its value, or None if it is absent."""
        leaf_index = bisect_right(self._bounds, key) - 1
        leaf = self._leaves[leaf_index]
        position = self._lower_bound(leaf, key)
        start = position + self._key_bytes
        end = position + self._entry_bytes
        if leaf[position:start] != key:
            return None
        value = leaf[start:end]
        self._count -= 1
        leaf = leaf[:position] + leaf[end:]
        self._leaves[leaf_index] = leaf
        is_underfull = len(leaf) < LEAF_ENTRIES_MAX // 4 * self._entry_bytes
        if is_underfull and leaf_index > 0:
            previous = self._leaves[leaf_index - 1]
            if len(previous) + len(leaf) <= LOADED_LEAF_ENTRIES * self._entry_bytes:
                self._leaves[leaf_index - 1 : leaf_index + 1] = [previous + leaf]
                del self._bounds[leaf_index]
        return value

    def entries_after(self, after: bytes = b"") -> Iterator[bytes]:
        """Iterates in key order over the entries (key followed by value) whose key is greater than `after`.

        The map must not be modified during iteration.
        """
        leaf_index = bisect_right(self._bounds, after) - 1
        leaf = self._leaves[leaf_index]
        start = self._lower_bound(leaf, after)
        if after and leaf[start : start + self._key_bytes] == after:
            start += self._entry_bytes
        rest = (self._split_entries(self._leaves[number]) for number in range(leaf_index + 1, len(self._leaves)))
        return chain(self._split_entries(leaf[start:]), chain.from_iterable(rest))

    def bulk_load(self, runs: Sequence[bytes]) -> Iterator[int]:
        """Bulk-loads an empty map from sorted runs of entries. Of duplicate keys, an arbitrary one is kept.

        Periodically yields the number of entries consumed. Do not use the map until the iterator is exhausted.
        """
        assert not self._count
        entry_count = sum(map(len, runs)) // self._entry_bytes
        # Each step loads an equal range of prefixes, so the number of steps is a power of two.
        steps = 1 << (entry_count // LOAD_STEP_ENTRIES).bit_length()
        steps = min(_PREFIX_COUNT, steps)
        starts = [0] * len(runs)
        consumed = 0
        self._bounds.clear()
        self._leaves.clear()
        for step in range(1, steps + 1):
            end_prefix = step * _PREFIX_COUNT // steps
            bound = end_prefix.to_bytes(2, "big") if step < steps else None
            entries: list[bytes] = []
            for number, run in enumerate(runs):
                end = len(run) if bound is None else self._lower_bound(run, bound, starts[number])
                entries += self._split_entries(run[starts[number] : end])
                starts[number] = end
            consumed += len(entries)
            entries.sort()
            entries = self._deduplicate(entries)
            self._count += len(entries)
            for start in range(0, len(entries), LOADED_LEAF_ENTRIES):
                self._bounds.append(entries[start][: self._key_bytes])
                self._leaves.append(b"".join(entries[start : start + LOADED_LEAF_ENTRIES]))
            yield consumed
        if not self._leaves:
            self._leaves.append(b"")
            self._bounds.append(b"")
        self._bounds[0] = b""

    def _deduplicate(self, entries: list[bytes]) -> list[bytes]:
        keys = [entry[: self._key_bytes] for entry in entries]
        if len(set(keys)) == len(keys):
            return entries
        return list(dict(zip(keys, entries, strict=True)).values())

    def _lower_bound(self, entries: bytes, key: bytes, start: int = 0) -> int:
        """Returns the byte offset of the first entry at or after `start` whose key is not less than `key`."""
        size = self._entry_bytes
        key_bytes = self._key_bytes
        low = start // size
        high = len(entries) // size
        while low < high:
            middle = (low + high) >> 1
            position = middle * size
            if entries[position : position + key_bytes] < key:
                low = middle + 1
            else:
                high = middle
        return low * size

    def _split_entries(self, leaf: bytes) -> list[bytes]:
        size = self._entry_bytes
        return [leaf[start : start + size] for start in range(0, len(leaf), size)]
