"""An exact least-frequently-used cache with the interface of `LruCache`.

Keys with the same access count share a bucket, and the buckets form a doubly linked list in count order (Shah, Mitra,
Matani, "An O(1) algorithm for implementing the LFU cache eviction scheme", 2010). The least recently used key of the
first bucket is evicted first. Operations are O(1), except for `put`, which is O(evicted entries).

Counts never decay, so keys that were once popular stay cached after the workload changes.
"""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Generic

from structures.lru_cache import FrequencyEstimator, KeyT, ValueT


class _Bucket(Generic[KeyT]):
    __slots__ = ("count", "keys", "next", "previous")

    def __init__(self, count: int) -> None:
        self.count = count
        self.keys: OrderedDict[KeyT, None] = OrderedDict()
        self.previous: _Bucket[KeyT] = self
        self.next: _Bucket[KeyT] = self


class LfuCache(Generic[KeyT, ValueT]):
    """A cache bounded by the total weight of its values. `frequencies` enables TinyLFU admission."""

    def __init__(self, capacity: int, frequencies: FrequencyEstimator[KeyT] | None = None) -> None:
        self.capacity = capacity
        self.weight = 0
        self.evictions = 0
        self._frequencies = frequencies
        self._entries: dict[KeyT, tuple[ValueT, int]] = {}
        self._buckets: dict[KeyT, _Bucket[KeyT]] = {}
        self._head: _Bucket[KeyT] = _Bucket(0)
        """The sentinel of the circular list of frequency buckets. It is the only empty bucket."""

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: object) -> bool:
        """Returns whether the key is cached, without increasing its access frequency."""
        return key in self._entries

    def __iter__(self) -> Iterator[KeyT]:
        """Iterates over the keys in eviction order."""
        bucket = self._head.next
        while bucket is not self._head:
            yield from bucket.keys
            bucket = bucket.next

    def get(self, key: KeyT) -> ValueT | None:
        """Returns the value or None, and records the access."""
        if self._frequencies is not None:
            self._frequencies.add(key)
        entry = self._entries.get(key)
        if entry is None:
            return None
        self._increment_frequency(key)
        value, _weight = entry
        return value

    def peek(self, key: KeyT) -> ValueT | None:
        """Returns the value or None without recording an access."""
        entry = self._entries.get(key)
        if entry is None:
            return None
        value, _weight = entry
        return value

    def put(self, key: KeyT, value: ValueT, weight: int = 1) -> bool:
        """Inserts or replaces a value, and returns whether it was admitted. A replacement counts as an access.

        If the value is too heavy or requested too rarely, the key is left without a value. Raises ValueError if
        `weight` is negative.
        """
        if weight < 0:
            raise ValueError(f"a weight must not be negative: {weight}")
        victims = self._select_victims(key, weight)
        if victims is None:
            self.pop(key)
            return False
        for victim in victims:
            self.pop(victim)
        self.evictions += len(victims)
        self.weight += weight - self._weight_of(key)
        self._entries[key] = value, weight
        self._increment_frequency(key)
        return True

    def pop(self, key: KeyT) -> ValueT | None:
        """Removes a key and discards its access count. Returns its value, or None if it is absent."""
        entry = self._entries.pop(key, None)
        if entry is None:
            return None
        value, weight = entry
        self.weight -= weight
        self._unlink(key, self._buckets.pop(key))
        return value

    def clear(self) -> None:
        for key in tuple(self._entries):
            self.pop(key)

    def _weight_of(self, key: KeyT) -> int:
        entry = self._entries.get(key)
        if entry is None:
            return 0
        _value, weight = entry
        return weight

    def _increment_frequency(self, key: KeyT) -> None:
        bucket = self._buckets.get(key, self._head)
        target = bucket.next
        if target.count != bucket.count + 1:
            target = _Bucket(bucket.count + 1)
            target.previous = bucket
            target.next = bucket.next
            bucket.next.previous = target
            bucket.next = target
        target.keys[key] = None
        self._buckets[key] = target
        if bucket is not self._head:
            self._unlink(key, bucket)

    def _unlink(self, key: KeyT, bucket: _Bucket[KeyT]) -> None:
        del bucket.keys[key]
        if not bucket.keys:
            bucket.previous.next = bucket.next
            bucket.next.previous = bucket.previous

    def _select_victims(self, key: KeyT, weight: int) -> list[KeyT] | None:
        """Returns the other keys to evict for an entry, or None if the entry is not admitted."""
        if weight > self.capacity:
            return None
        excess = self.weight - self._weight_of(key) + weight - self.capacity
        frequencies = None if key in self._entries else self._frequencies
        victims: list[KeyT] = []
        for candidate in self:
            if excess <= 0:
                break
            if frequencies is not None and frequencies.count(candidate) >= frequencies.count(key):
                return None
            if candidate != key:
                victims.append(candidate)
                _value, candidate_weight = self._entries[candidate]
                excess -= candidate_weight
        return victims
