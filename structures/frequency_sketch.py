"""Estimates the recent access frequency of keys in constant space, with a small overestimate.

This is a count-min sketch (Cormode and Muthukrishnan, 2005) whose counters are halved periodically so that old
popularity decays, as in TinyLFU (Einziger, Friedman and Manes, 2017).
"""

from xxhash import xxh3_64_intdigest

COUNT_MAX = 255
SAMPLE_FACTOR = 10
"""Number of additions per expected key after which all counters are halved."""
_ROW_BITS = 21
_HALVES = bytes(count // 2 for count in range(COUNT_MAX + 1))


class FrequencySketch:
    """A count-min sketch with periodic decay."""

    def __init__(self, keys: int) -> None:
        """Creates a sketch for a working set of about `keys` keys. Each key costs about four bytes."""
        width = 1 << min(_ROW_BITS, max(4, (4 * keys - 1).bit_length()))
        self._counts = bytearray(width)
        self._mask = width - 1
        self._sample = self._left = SAMPLE_FACTOR * keys

    def add(self, key: bytes) -> None:
        """Counts an access to `key`. O(1), plus a periodic pass in C that halves all counters."""
        digest = xxh3_64_intdigest(key)
        mask = self._mask
        counts = self._counts
        for position in (digest & mask, digest >> _ROW_BITS & mask, digest >> 2 * _ROW_BITS & mask):
            if counts[position] < COUNT_MAX:
                counts[position] += 1
        self._left -= 1
        if not self._left:
            self._left = self._sample
            self._counts = counts.translate(_HALVES)

    def count(self, key: bytes) -> int:
        """Returns the estimated count: at least the true count since the last halving, capped at COUNT_MAX."""
        digest = xxh3_64_intdigest(key)
        mask = self._mask
        counts = self._counts
        return min(counts[digest & mask], counts[digest >> _ROW_BITS & mask], counts[digest >> 2 * _ROW_BITS & mask])
