"""A set of distinct keys that are added in any order and occasionally read in sorted order.

A single sorted list of a million keys would need one long `list.sort` call, or a memmove of megabytes per insert. The
keys are therefore kept in chunks of a few thousand, each sorted by one short call. A range read merges the
chunks with `list.sort`, which detects the sorted runs. Each chunk costs a binary search, so a read first merges some
chunks if there are many. No call into C takes more than a few milliseconds, which bounds the delay for other tasks.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import chain

CHUNK_KEYS = 8192
"""The number of keys per chunk. Sorting one chunk takes about 3 ms."""
CHUNKS_PER_MERGE = 8
"""Number of chunks merged into one permanent chunk, which takes about 5 ms."""
INSERTED_KEYS_MAX = 16
"""The maximum number of new keys that are inserted one by one. For more, the open chunk is re-sorted."""
STEP_KEYS_MAX = 4096
"""Maximum keys per list that `iter_batches` yields."""
FENCE_KEYS = 32
"""The number of keys between two fence keys, which form the sparse index of a chunk."""


class SortedChunks:
    """A set of keys in sorted chunks.

    Adding n keys is O(n log CHUNK_KEYS). Reading k keys from p chunks is O(p log CHUNK_KEYS + k log p).
    """

    def __init__(self) -> None:
        self._merged: list[list[bytes]] = []
        """The permanent chunks, each merged from CHUNKS_PER_MERGE full ones."""
        self._chunks: list[list[bytes]] = []
        """The full chunks that are not merged yet."""
        self._tail: list[bytes] = []
        """The open chunk, which receives new keys."""

    def add(self, keys: list[bytes]) -> None:
        """Adds keys, which must be distinct and not yet present."""
        tail = self._tail
        if len(keys) <= INSERTED_KEYS_MAX:
            for key in keys:
                insort(tail, key)
        else:
            start = 0
            while start < len(keys):
                end = start + CHUNK_KEYS - len(tail)
                tail += keys[start:end]
                tail.sort()
                start = end
                if len(tail) >= CHUNK_KEYS:
                    self._chunks.append(tail)
                    tail = self._tail = []
        if len(tail) >= CHUNK_KEYS:
            self._chunks.append(tail)
            self._tail = []

    def boundary_keys(self, low: bytes | None, high: bytes | None, count: int, *, reverse: bool = False) -> list[bytes]:
        """Returns every FENCE_KEYS-th key, up to `count` per chunk, from `low` or, with `reverse`, below `high`."""
        fences: list[bytes] = []
        # A fence is the last key of each group of FENCE_KEYS keys in a chunk.
        for chunk in self._merge_and_list_chunks():
            if reverse:
                end = len(chunk) if high is None else bisect_left(chunk, high)
                last = end // FENCE_KEYS * FENCE_KEYS - 1
                first = max(last - FENCE_KEYS * (count - 1), FENCE_KEYS - 1)
                fences += chunk[first : last + 1 : FENCE_KEYS]
            else:
                start = 0 if low is None else bisect_left(chunk, low)
                group_start = start // FENCE_KEYS * FENCE_KEYS
                first = group_start + FENCE_KEYS - 1
                fences += chunk[first : first + FENCE_KEYS * count : FENCE_KEYS]
        return fences

    def keys_in_range(self, low: bytes | None, high: bytes | None) -> list[bytes]:
        """Returns the keys with low <= key < high in ascending order."""
        keys: list[bytes] = []
        for chunk in (*self._merged, *self._chunks, self._tail):
            start = 0 if low is None else bisect_left(chunk, low)
            end = None if high is None else bisect_left(chunk, high, start)
            keys += chunk[start:end]
        keys.sort()
        return keys

    def iter_batches(self) -> Iterator[list[bytes]]:
        """Yields all keys in order, in lists of up to STEP_KEYS_MAX. No key may be added during iteration."""
        chunks = [chunk for chunk in (*self._merged, *self._chunks, self._tail) if chunk]
        step = max(1, STEP_KEYS_MAX // max(1, len(chunks)))
        starts = [0] * len(chunks)
        while chunks:
            # Cut at the smallest key that is one step ahead, so that no chunk contributes more than one step.
            ahead = [
                chunk[start + step] for chunk, start in zip(chunks, starts, strict=True) if start + step < len(chunk)
            ]
            if ahead:
                bound = min(ahead)
                ends = [bisect_left(chunk, bound) for chunk in chunks]
            else:
                ends = [len(chunk) for chunk in chunks]
            keys: list[bytes] = []
            for chunk, start, end in zip(chunks, starts, ends, strict=True):
                keys += chunk[start:end]
            keys.sort()
            yield keys
            if not ahead:
                return
            starts = ends

    def _merge_and_list_chunks(self) -> list[list[bytes]]:
        chunks = self._chunks
        if len(chunks) >= CHUNKS_PER_MERGE:
            merged = list(chain.from_iterable(chunks[:CHUNKS_PER_MERGE]))
            merged.sort()
            self._merged.append(merged)
            del chunks[:CHUNKS_PER_MERGE]
        return [*self._merged, *chunks, self._tail]

    def __len__(self) -> int:
        return sum(map(len, (*self._merged, *self._chunks, self._tail)))
