"""A union of key ranges, such as the keys covered by a sequence of range deletions."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from operator import itemgetter

_LOW = itemgetter(0)


class RangeSet:
    """Sorted, disjoint half-open ranges [low, high). Overlapping or adjacent ranges are merged."""

    def __init__(self, ranges: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._lows: list[bytes] = []
        self._highs: list[bytes] = []
        # Sort first so that each range is appended at the end.
        for low, high in sorted(ranges):
            self.add(low, high)

    def add(self, low: bytes, high: bytes) -> None:
        """Adds the range [low, high), unless it is empty. O(log n) to search, O(n) to move pointers."""
        if low >= high:
            return
        first = bisect_left(self._highs, low)
        end = bisect_right(self._lows, high)
        if first < end:
            low = min(low, self._lows[first])
            high = max(high, self._highs[end - 1])
        self._lows[first:end] = [low]
        self._highs[first:end] = [high]

    def uncovered_slices(self, keys: Sequence[bytes], start: int, end: int) -> list[tuple[int, int]]:
        """Returns the (start, end) index ranges of the sorted keys[start:end] that no range covers.

        O(log keys + log ranges) per overlapping range.
        """
        kept: list[tuple[int, int]] = []
        if start >= end:
            return kept
        lows = self._lows
        highs = self._highs
        # Find the first range that ends after the first key.
        position = bisect_right(highs, keys[start])
        last = keys[end - 1]
        while position < len(lows) and lows[position] <= last:
            cut = bisect_left(keys, lows[position], start, end)
            if cut > start:
                kept.append((start, cut))
            start = bisect_left(keys, highs[position], cut, end)
            position += 1
        if start < end:
            kept.append((start, end))
        return kept

    def ranges(self) -> list[tuple[bytes, bytes]]:
        """Returns the ranges in ascending order."""
        return list(zip(self._lows, self._highs, strict=True))

    def ranges_within(self, low: bytes | None, high: bytes | None) -> list[tuple[bytes, bytes]]:
        """Returns the ranges clipped to [low, high). None means unbounded."""
        found: list[tuple[bytes, bytes]] = []
        for own_low, own_high in zip(self._lows, self._highs, strict=True):
            start = own_low if low is None else max(low, own_low)
            end = own_high if high is None else min(high, own_high)
            if start < end:
                found.append((start, end))
        return found

    def __len__(self) -> int:
        return len(self._lows)


def ranges_contain(ranges: Sequence[tuple[bytes, bytes]], key: bytes) -> bool:
    """Returns whether `key` is in one of the sorted, disjoint `ranges`. O(log n)."""
    position = bisect_right(ranges, key, key=_LOW) - 1
    return position >= 0 and key < ranges[position][1]
