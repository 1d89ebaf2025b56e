"""A least-recently-used cache bounded by the total weight of its values.

With a frequency sketch, a new entry is admitted only if it was requested more often than every entry that it would
evict (TinyLFU). Keys that are requested only once then displace nothing.
"""

from collections import OrderedDict
from collections.abc import Hashable, Iterator
from typing import Generic, Protocol, TypeVar

KeyT = TypeVar("KeyT", bound=Hashable)
CountedKeyT = TypeVar("CountedKeyT", contravariant=True)
ValueT = TypeVar("ValueT")


class FrequencyEstimator(Protocol[CountedKeyT]):
    """An estimator of key access frequency, such as a `FrequencySketch`."""

    def add(self, key: CountedKeyT) -> None: ...

    def count(self, key: CountedKeyT) -> int: ...


class LruCache(Generic[KeyT, ValueT]):
    """A weight-bounded LRU cache. Operations are O(1), except for `put`, which is O(evicted entries)."""

    def __init__(self, capacity: int, frequencies: FrequencyEstimator[KeyT] | None = None) -> None:
        self.capacity = capacity
        self.weight = 0
        self.evictions = 0
        self._frequencies = frequencies
        self._values: OrderedDict[KeyT, ValueT] = OrderedDict()
        self._weights: dict[KeyT, int] = {}

    def __len__(self) -> int:
        return len(self._values)

    def __contains__(self, key: object) -> bool:
        """Returns whether the key is cached, without recording an access."""
        return key in self._values

    def __iter__(self) -> Iterator[KeyT]:
        """Iterates over the keys in eviction order."""
        return iter(self._values)

    def get(self, key: KeyT) -> ValueT | None:
        """Returns the value or None, and records the access."""
        if self._frequencies is not None:
            self._frequencies.add(key)
        value = self._values.get(key)
        if value is not None or key in self._values:
            self._values.move_to_end(key)
        return value

    def peek(self, key: KeyT) -> ValueT | None:
        """Returns the key's value, or None, without marking the key as recently used."""
        return self._values.get(key)

    def put(self, key: KeyT, value: ValueT, weight: int = 1) -> bool:
        """Inserts or replaces a value, and returns whether it was admitted. If the value is too heavy or requested too
        rarely, the key is left without a value. Raises ValueError if `weight` is negative.
        """
        if weight < 0:
            raise ValueError(f"a weight must not be negative: {weight}")
        is_known = key in self._values
        self.pop(key)
        victims = self._select_victims(key, weight, is_known=is_known)
        if victims is None:
            return False
        for victim in victims:
            self.pop(victim)
        self.evictions += len(victims)
        self._values[key] = value
        self._weights[key] = weight
        self.weight += weight
        return True

    def pop(self, key: KeyT) -> ValueT | None:
        self.weight -= self._weights.pop(key, 0)
        return self._values.pop(key, None)

    def clear(self) -> None:
        for key in tuple(self._values):
            self.pop(key)

    def _select_victims(self, key: KeyT, weight: int, *, is_known: bool) -> list[KeyT] | None:
        """Returns the keys to evict for a new entry, or None if the entry is not admitted."""
        excess = self.weight + weight - self.capacity
        if excess > self.weight:
            return None
        victims: list[KeyT] = []
        frequencies = None if is_known else self._frequencies
        for candidate in self._values:
            if excess <= 0:
                break
            if frequencies is not None and frequencies.count(candidate) >= frequencies.count(key):
                return None
            victims.append(candidate)
            excess -= self._weights[candidate]
        return victims
