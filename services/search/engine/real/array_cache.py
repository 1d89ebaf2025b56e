"""Caches the arrays of segments and snapshots within one memory limit for the process."""

import threading
from collections.abc import Hashable
from itertools import count
from typing import Any
from weakref import WeakSet

import msgspec

CACHE_BYTES_MAX = 512 << 20
ENTRIES_MAX = 2048
"""The limit on the entries of one segment or snapshot."""
EVICTED_RATIO = 16
"""An eviction frees this fraction of the limit beyond the excess, because it sorts all entries."""

_lock = threading.Lock()
_caches: "WeakSet[ArrayCache]" = WeakSet()
_clock = count()


class _Entry(msgspec.Struct):
    value: Any
    size_bytes: int
    used: int


class ArrayCache:
    """The arrays of one segment or snapshot, which are freed with it. The process evicts the least recently used."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._entries: dict[Hashable, _Entry] = {}

    def get(self, key: Hashable) -> Any:
        """Returns the cached value, or None."""
        if (entry := self._entries.get(key)) is None:
            return None
        entry.used = next(_clock)
        return entry.value

    def put(self, key: Hashable, value: Any, size_bytes: int) -> None:
        """Caches a value, unless it is larger than the limit."""
        if size_bytes > CACHE_BYTES_MAX:
            return
        with _lock:  # Python 3.13 would not release it after an interruption of a loop in this block.
            self._add(key, _Entry(value, size_bytes, next(_clock)))

    def _add(self, key: Hashable, added: _Entry) -> None:
        _caches.add(self)
        self._remove(key)
        if len(self._entries) >= ENTRIES_MAX:
            self._remove(min(self._entries, key=lambda each: self._entries[each].used))
        self._entries[key] = added
        self.size_bytes += added.size_bytes
        if (excess := sum(each.size_bytes for each in _caches) - CACHE_BYTES_MAX) > 0:
            excess += CACHE_BYTES_MAX // EVICTED_RATIO
            entries = [(entry, cache, own) for cache in _caches for own, entry in cache._entries.items()]
            for _, cache, own in sorted(entries, key=lambda each: each[0].used):
                if (excess := excess - cache._remove(own)) <= 0:
                    break

    def _remove(self, key: Hashable) -> int:
        if (entry := self._entries.get(key)) is None:
            return 0
        del self._entries[key]  # A search could be interrupted after a call, before the size is updated.
        self.size_bytes -= entry.size_bytes
        return entry.size_bytes


class Segment(msgspec.Struct, frozen=True):
    """A segment in one snapshot. `size` includes the deleted documents. Snapshots share the segment's `cache`."""

    name: str
    size: int
    deleted: int
    deletions_path: str
    cache: ArrayCache
