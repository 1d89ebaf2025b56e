"""The index of key expiration times, in Unix milliseconds.

Keys are bucketed by slot, like their values. Each bucket stores a lower bound on its keys' expiration times, and a heap
orders these bounds. One comparison therefore usually shows that a key is still valid, and expired keys are found
promptly. Times are stored in arrays, because an int object would use four times the memory.
"""

from array import array
from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush

from services.cache.keyspace import buckets
from services.cache.keyspace.slots import LAST_SLOT, SHARD_BITS, SLOTS, slot_of

NEVER_MS = (1 << 64) - 1
_SLOT_BITS = LAST_SLOT.bit_length()
_HEAP_SIZE_MAX = 4 * SLOTS
"""The heap size above which the expiration heap is rebuilt, because most of its entries are then stale."""
_HOLES_MAX = 32
"""The number of holes (removed keys) above which a bucket is compacted, if they also outnumber its keys."""


class _Bucket:
    """The expiration times of the keys in one or more slots."""

    __slots__ = ("first_ms", "positions", "times")

    def __init__(self, items: Iterable[tuple[bytes, int]] = ()) -> None:
        self.positions: dict[bytes, int] = {}
        """Each key's index in `times`."""
        self.times = array("Q")
        """The expiration time of each key in milliseconds, or NEVER_MS in the slot of a removed key."""
        for key, time_ms in items:
            self.positions[key] = len(self.times)
            self.times.append(time_ms)
        self.first_ms = min(self.times, default=NEVER_MS)
        """A lower bound on the expiration times of the bucket's keys."""

    def items(self) -> list[tuple[bytes, int]]:
        return [(key, self.times[position]) for key, position in self.positions.items()]


class ExpiryIndex:
    """Maps keys to expiration times. Operations take amortized O(1) time, and finding the earliest O(log buckets)."""

    __slots__ = ("_count", "_heap", "_on_first_key", "_skipped_slots", "buckets")

    def __init__(self, on_first_key: Callable[[], None] = lambda: None) -> None:
        """Creates an empty index, which calls `on_first_key` whenever it stops being empty."""
        self._on_first_key = on_first_key
        self.buckets: list[_Bucket] = []
        """The bucket of each hash slot; empty until the first key. Callers may keep the list but not modify it."""
        self._count = 0
        self._heap: list[int] = []
        """A heap of each bucket's earliest expiry time, with one of its slots in the low bits. May be stale."""
        self._skipped_slots: list[int] = []
        """Slots of buckets with expired keys that other nodes must delete."""

    def __len__(self) -> int:
        return self._count

    def __contains__(self, key: bytes) -> bool:
        return self._count > 0 and key in self.buckets[slot_of(key)].positions

    def get(self, key: bytes) -> int | None:
        if not self._count:
            return None
        bucket = self.buckets[slot_of(key)]
        position = bucket.positions.get(key)
        return None if position is None else bucket.times[position]

    def set(self, key: bytes, time_ms: int) -> None:
        self.set_in_slot(slot_of(key), key, time_ms)

    def set_in_slot(self, slot: int, key: bytes, time_ms: int) -> None:
        if not self.buckets:
            self.buckets += buckets.new_bucket_directory(_Bucket)
        bucket = self.buckets[slot]
        position = bucket.positions.get(key)
        if position is not None:
            bucket.times[position] = time_ms
        else:
            if len(bucket.positions) == buckets.KEYS_MAX:
                bucket = self._split_bucket(slot)
            bucket.positions[key] = len(bucket.times)
            bucket.times.append(time_ms)
            self._count += 1
            if self._count == 1:
                self._on_first_key()
        if time_ms < bucket.first_ms:
            bucket.first_ms = time_ms
            self._push_heap(slot, time_ms)

    def remove(self, key: bytes) -> None:
        if self._count:
            self.remove_in_slot(slot_of(key), key)

    def remove_in_slot(self, slot: int, key: bytes) -> None:
        """Removes a key's expiration time, given its precomputed slot. The index must not be empty."""
        bucket = self.buckets[slot]
        position = bucket.positions.pop(key, None)
        if position is not None:
            self._count -= 1
            bucket.times[position] = NEVER_MS
            holes = len(bucket.times) - len(bucket.positions)
            if holes > max(len(bucket.positions), _HOLES_MAX):
                self._replace_bucket(buckets.slots_sharing_bucket(self.buckets, slot), bucket.items())

    def earliest_key(self) -> bytes | None:
        """Returns the key that expires first, or None if there is none that this node may delete."""
        bucket = self._earliest_bucket()
        if bucket is None:
            return None
        return next(key for key, position in bucket.positions.items() if bucket.times[position] == bucket.first_ms)

    def pop_expired(
        self,
        now_ms: int,
        limit: int,
        shards: bytes | None = None,
        before_removal: Callable[[list[bytes]], None] = lambda _: None,
    ) -> list[bytes]:
        """Removes and returns up to `limit` expired keys. With `shards`, skips the shards that other nodes serve."""
        due: list[bytes] = []
        while self._count and len(due) < limit:
            bucket = self._earliest_bucket()
            if bucket is None or bucket.first_ms > now_ms:
                break
            slot = self._heap[0] & LAST_SLOT
            if shards is not None and not shards[slot >> SHARD_BITS]:
                heappop(self._heap)
                self._skipped_slots.append(slot)
                continue
            times = bucket.times
            expired = [key for key, position in bucket.positions.items() if times[position] <= now_ms]
            expired = expired[: limit - len(due)]
            before_removal(expired)
            for key in expired:
                self.remove(key)
            due += expired
        return due

    def requeue_skipped_buckets(self) -> None:
        """Requeues the buckets that `pop_expired` skipped, after this node has taken over more shards."""
        skipped_slots = self._skipped_slots
        self._skipped_slots = []
        for slot in skipped_slots:
            self._push_heap(slot, self.buckets[slot].first_ms)

    # ---- Internals

    def _earliest_bucket(self) -> _Bucket | None:
        """Returns the bucket with the earliest expiration time, or None. Drops stale heap entries on the way."""
        while self._heap:
            slot = self._heap[0] & LAST_SLOT
            time_ms = self._heap[0] >> _SLOT_BITS
            bucket = self.buckets[slot]
            if bucket.first_ms == time_ms and time_ms in bucket.times:
                return bucket
            heappop(self._heap)
            if bucket.first_ms == time_ms:
                # No key expires at the bucket's lower bound anymore, so compute the exact one.
                bucket.first_ms = min(bucket.times)
                if bucket.positions:
                    self._push_heap(slot, bucket.first_ms)
        return None

    def _push_heap(self, slot: int, time_ms: int) -> None:
        heappush(self._heap, time_ms << _SLOT_BITS | slot)
        if len(self._heap) > _HEAP_SIZE_MAX:
            self._heap = [
                bucket.first_ms << _SLOT_BITS | slot
                for slot, bucket in buckets.distinct_buckets(self.buckets)
                if bucket.positions
            ]
            heapify(self._heap)

    def _replace_bucket(self, slots: range, items: Iterable[tuple[bytes, int]]) -> None:
        bucket = _Bucket(items)
        self.buckets[slots.start : slots.stop] = [bucket] * len(slots)
        if bucket.positions:
            self._push_heap(slots.start, bucket.first_ms)

    def _split_bucket(self, slot: int) -> _Bucket:
        """Splits a slot's bucket until it has free capacity or covers a single slot."""
        bucket = self.buckets[slot]
        while len(bucket.positions) >= buckets.KEYS_MAX:
            halves = buckets.split_slot_range(self.buckets, slot)
            if halves is None:
                break
            lower_slots, upper_slots = halves
            upper_keys = set(buckets.keys_at_or_above_slot(bucket.positions, upper_slots.start))
            items = bucket.items()
            self._replace_bucket(lower_slots, [(key, time_ms) for key, time_ms in items if key not in upper_keys])
            self._replace_bucket(upper_slots, [(key, time_ms) for key, time_ms in items if key in upper_keys])
            bucket = self.buckets[slot]
        return bucket
