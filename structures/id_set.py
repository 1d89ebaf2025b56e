"""A sparse bitmap for dense integers, such as sequential ids, with fast access to the minimum.

It stores 64-bit words in a dict, and their indexes in a heap. A million consecutive ids take about 3 MB. `add` and
`discard` are O(1), adding a range is O(its words), and `smallest` is amortized O(log words).
"""

from collections.abc import Iterator
from heapq import heapify, heappop, heappush

WORD_BITS = 64
"""Number of bits per bitmap word. A word fits the unsigned integer type of any serialization format."""
_SHIFT = 6
_MASK = 63
_FULL = (1 << WORD_BITS) - 1
REBUILD_AT_ENTRIES = 64
"""The heap size above which the heap may be rebuilt to remove stale entries."""


class IdSet:
    """A set of non-negative integers."""

    __slots__ = ("_count", "_heap", "words")

    def __init__(self, words: dict[int, int] | None = None) -> None:
        """Creates a set that takes ownership of the bitmap `words` without copying it, or an empty set."""
        self.words: dict[int, int] = {} if words is None else words
        """The nonzero words of the bitmap: bit b of word w stands for 64 * w + b. Callers must not modify them."""
        self._heap = sorted(self.words)
        self._count = sum(word.bit_count() for word in self.words.values())

    def __len__(self) -> int:
        return self._count

    def __contains__(self, number: int) -> bool:
        return bool(self.words.get(number >> _SHIFT, 0) >> (number & _MASK) & 1)

    def __iter__(self) -> Iterator[int]:
        """Yields the numbers in ascending order. Sorts the word indexes first."""
        for word_index in sorted(self.words):
            word = self.words[word_index]
            while word:
                lowest = word & -word
                yield (word_index << _SHIFT) + lowest.bit_length() - 1
                word ^= lowest

    def add(self, first: int, end: int | None = None) -> None:
        """Adds the ID `first` or, if `end` is given, all IDs in the range [first, end)."""
        end = first + 1 if end is None else end
        while first < end:
            word_index = first >> _SHIFT
            bit = first & _MASK
            bits = min(end - first, WORD_BITS - bit)
            old = self.words.get(word_index)
            if old is None:
                old = 0
                heappush(self._heap, word_index)
                if len(self._heap) > REBUILD_AT_ENTRIES and len(self._heap) > 2 * len(self.words) + 2:
                    self._heap = [*self.words, word_index]
                    heapify(self._heap)
            word = self.words[word_index] = old | (_FULL >> (WORD_BITS - bits)) << bit
            self._count += word.bit_count() - old.bit_count()
            first += bits

    def discard(self, number: int) -> bool:
        """Removes a number and returns whether it was present."""
        word_index = number >> _SHIFT
        bit = 1 << (number & _MASK)
        word = self.words.get(word_index, 0)
        if not word & bit:
            return False
        if word == bit:
            del self.words[word_index]
        else:
            self.words[word_index] = word ^ bit
        self._count -= 1
        return True

    def smallest(self) -> int | None:
        """Returns the smallest number, or None if the set is empty."""
        heap = self._heap
        while heap:
            word = self.words.get(heap[0])
            if word is not None:
                return (heap[0] << _SHIFT) + (word & -word).bit_length() - 1
            heappop(heap)
        return None
