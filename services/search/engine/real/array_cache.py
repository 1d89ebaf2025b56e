"""Caches the arrays of segments and snapshots within one memory limit for the process."""

import threading
from collections.abc import Hashable
from itertools import count
from typing import Any
from weakref import WeakSet

import msgspec

CACHE_BYTES_MAX = 512 << 20
ENTRY_BYTES = 16 << 10
"""The least size that an entry counts as. It covers the key, and keeps the entries few enough to sort them."""
EVICTED_RATIO = 16
"""An eviction frees this fraction of the limit beyond the excess, because it sorts all entries."""

_lock = threading.Lock()
_caches: "WeakSet[ArrayCache]" = WeakSet()
_clock = count()


class _Entry(msgspec.Struct):
    value: Any
    size_bytes: int
    last_used: int
    """A value of `_clock`."""


class ArrayCache:
    """The arrays of one segment or snapshot, which are freed with it. The process evicts the least recently used."""

    def __init__(self) -> None:
        self.size_bytes = 0
        """The sum of the sizes of the entries."""
        self._entries: dict[Hashable, _Entry] = {}

    def get(self, key: Hashable) -> Any:
        """Returns the cached value, or None."""
        if (entry := self._entries.get(key)) is None:
            return None
        entry.last_used = next(_clock)
        return entry.value

    def put(self, key: Hashable, value: Any, size_bytes: int) -> None:
        """Caches a value, unless it is larger than the limit."""
        if size_bytes > CACHE_BYTES_MAX:
            return
        entry = _Entry(value, max(size_bytes, ENTRY_BYTES), next(_clock))
        with _lock:  # Python 3.13 would not release it after an interruption of a loop in this block.
            self._add(key, entry)

    def _add(self, key: Hashable, entry: _Entry) -> None:
        _caches.add(self)
        self._remove(key)
        self._entries[key] = entry
        self.size_bytes += entry.size_bytes
        excess_bytes = sum(cache.size_bytes for cache in _caches) - CACHE_BYTES_MAX
        if excess_bytes > 0:
            self._evict(excess_bytes + CACHE_BYTES_MAX // EVICTED_RATIO)

    @staticmethod
    def _evict(wanted_bytes: int) -> None:
        """Removes the least recently used entries of all caches until it has freed `wanted_bytes`."""
        by_last_use = {}
        for cache in _caches:
            for key, entry in cache._entries.items():
                by_last_use[entry.last_used] = (cache, key)
        freed_bytes = 0
        for last_used in sorted(by_last_use):
            cache, key = by_last_use[last_used]
            freed_bytes += cache._remove(key)
            if freed_bytes >= wanted_bytes:
                return

    def _remove(self, key: Hashable) -> int:
        """Removes an entry if it exists, and returns the freed bytes."""
        if (entry := self._entries.get(key)) is None:
            return 0
        del self._entries[key]  # A search could be interrupted after a call of `pop`, before the size is updated.
        self.size_bytes -= entry.size_bytes
        return entry.size_bytes


class Segment(msgspec.Struct, frozen=True):
    """A segment in one snapshot. `size` includes the deleted documents. Snapshots share the segment's `cache`."""

    name: str
    size: int
    deleted: int
    deletions_path: str
    cache: ArrayCache
