"""A two-generation map whose entries expire without timers or per-entry timestamps.

Writes go to the young dict. After `lifetime_s`, or when it is full, it replaces the old dict, whose entries are
dropped. A value is therefore retained for at least one lifetime after it was written, unless there are too many keys.
"""

from collections.abc import Hashable
from typing import Generic, TypeVar

KeyT = TypeVar("KeyT", bound=Hashable)
ValueT = TypeVar("ValueT")


class ExpiringMap(Generic[KeyT, ValueT]):
    """A bounded map that may drop entries after `lifetime_s`. Calls are O(1). Times are in seconds."""

    def __init__(self, lifetime_s: float, keys_max: int) -> None:
        self._lifetime_s = lifetime_s
        self._keys_max = keys_max
        self._young: dict[KeyT, ValueT] = {}
        self._old: dict[KeyT, ValueT] = {}
        self._rotated_s = 0.0

    def get(self, key: KeyT) -> ValueT | None:
        value = self._young.get(key)
        return self._old.get(key) if value is None else value

    def items(self) -> list[tuple[KeyT, ValueT]]:
        """Returns all key-value pairs. If a key appears twice, the later value is the current one."""
        return [*self._old.items(), *self._young.items()]

    def put(self, key: KeyT, value: ValueT, now_s: float) -> None:
        is_late = now_s - self._rotated_s >= self._lifetime_s
        if is_late or len(self._young) >= self._keys_max:
            self._old, self._young = self._young, {}
            self._rotated_s = now_s
        self._young[key] = value
