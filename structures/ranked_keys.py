"""A sorted set of keys with lookup by rank and rank by key.

Keys are stored in blocks, each a sorted list of up to BLOCK_KEYS_MAX, so that `bisect` and list slices do the work in
C. A list of the blocks' first keys locates the block. Each block's starting rank is computed on demand, and cached
until an earlier block changes. Two levels suffice for ten million keys.

With 200,000 keys, it measured at least twice as fast as a skip list and this package's B+tree.
"""

from bisect import bisect_left, bisect_right, insort
from itertools import accumulate, islice

BLOCK_KEYS_MAX = 2048


class RankedKeys:
    """A sorted set of keys with O(log n) updates. A rank query after an update also recomputes block ranks."""

    __slots__ = ("_blocks", "_count", "_firsts", "_starts")

    def __init__(self, keys: list[bytes]) -> None:
        """Builds the set from `keys`, which must be distinct and sorted."""
        self._count = len(keys)
        half = BLOCK_KEYS_MAX // 2
        self._blocks = [keys[start : start + half] for start in range(0, len(keys), half)] or [[]]
        self._firsts = [b"", *(block[0] for block in self._blocks[1:])]
        """The inclusive lower bound of each block, which is also the exclusive upper bound of the previous block."""
        self._starts = [0]
        """The cached rank of each block's first key. Only a prefix of the block list is cached."""

    def __len__(self) -> int:
        return self._count

    def add(self, key: bytes) -> None:
        """Adds a key, which must be absent."""
        block_index = bisect_right(self._firsts, key) - 1
        block = self._blocks[block_index]
        insort(block, key)
        self._count += 1
        del self._starts[block_index + 1 :]
        if len(block) > BLOCK_KEYS_MAX:
            # Split at the end for ascending inserts, so that blocks stay full.
            was_appended = block[-1] is key and block_index == len(self._blocks) - 1
            middle = len(block) - 1 if was_appended else BLOCK_KEYS_MAX // 2
            self._blocks.insert(block_index + 1, block[middle:])
            self._firsts.insert(block_index + 1, block[middle])
            del block[middle:]

    def remove(self, key: bytes) -> None:
        """Removes a key, which must be present."""
        block_index = bisect_right(self._firsts, key) - 1
        block = self._blocks[block_index]
        del block[bisect_left(block, key)]
        self._count -= 1
        if len(block) <= BLOCK_KEYS_MAX // 2:
            self._merge_small_blocks(block_index, block_index + 1)
        else:
            del self._starts[block_index + 1 :]

    def rank(self, key: bytes) -> int:
        """Returns the number of keys less than `key`, which may be absent."""
        block_index = bisect_right(self._firsts, key) - 1
        if block_index >= len(self._starts):
            self._compute_start_ranks(block_index)
        return self._starts[block_index] + bisect_left(self._blocks[block_index], key)

    def slice_by_rank(self, start: int, stop: int) -> list[bytes]:
        """Returns the keys with start <= rank < stop."""
        if start >= stop:
            return []
        block_index, offset = self._locate_rank(start)
        keys = self._blocks[block_index][offset : offset + stop - start]
        while len(keys) < stop - start:
            block_index += 1
            keys += self._blocks[block_index][: stop - start - len(keys)]
        return keys

    def remove_by_rank(self, start: int, stop: int) -> None:
        """Removes the keys with start <= rank < stop."""
        if start >= stop:
            return
        first, offset = self._locate_rank(start)
        block_index = first
        missing = stop - start
        self._count -= missing
        while missing:
            block = self._blocks[block_index]
            before = len(block)
            del block[offset : offset + missing]
            missing -= before - len(block)
            block_index = block_index + 1
            offset = 0
        self._merge_small_blocks(first, block_index)

    def copy(self) -> "RankedKeys":
        return RankedKeys(self.slice_by_rank(0, self._count))

    def _locate_rank(self, rank: int) -> tuple[int, int]:
        """Returns the block index and the offset within the block for a valid rank."""
        last = len(self._blocks) - 1
        last_start = self._count - len(self._blocks[last])
        if rank >= last_start:
            return last, rank - last_start
        if rank >= self._starts[-1]:
            self._compute_start_ranks(last)
        block_index = bisect_right(self._starts, rank) - 1
        return block_index, rank - self._starts[block_index]

    def _compute_start_ranks(self, block_index: int) -> None:
        """Extends `_starts` up to and including `block_index`."""
        last_cached = len(self._starts) - 1
        sizes = map(len, islice(self._blocks, last_cached, block_index))
        starts = accumulate(sizes, initial=self._starts[last_cached])
        self._starts += islice(starts, 1, None)  # The initial value is already cached.

    def _merge_small_blocks(self, first: int, end: int) -> None:
        """Merges small blocks with their neighbors after keys were removed from blocks [first, end)."""
        blocks = self._blocks
        firsts = self._firsts
        if end - first > 2:
            # The removed keys are consecutive, so the inner blocks are empty.
            del blocks[first + 1 : end - 1], firsts[first + 1 : end - 1]
            end = first + 2
        # Try to merge each of these blocks into its predecessor, from right to left.
        rightmost = min(end, len(blocks) - 1)
        leftmost = max(first, 1)
        for block_index in range(rightmost, leftmost - 1, -1):
            if len(blocks[block_index - 1]) + len(blocks[block_index]) <= BLOCK_KEYS_MAX // 2:
                blocks[block_index - 1] += blocks.pop(block_index)
                del firsts[block_index]
        del self._starts[leftmost:]
