"""Groups keys into buckets by extendible hashing (Fagin, 1979) on their slot numbers.

A directory maps each slot to a bucket. While there are few keys, adjacent slots share a bucket, because one dict per
slot would use more memory than 100,000 keys. A full bucket is split until it covers a single slot.
"""

from binascii import crc_hqx
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

from services.cache.keyspace.slots import BRACE, LAST_SLOT, SLOTS, slot_of

BucketT = TypeVar("BucketT")

KEYS_MAX = 85
"""Maximum number of keys per bucket. One more key would double the size of the bucket's dict."""
SHARED_SLOTS_MAX = 64
"""The number of hash slots that initially share a bucket."""
_SPLIT_RATIO = 0.4
"""The fraction at which a full bucket is split. It is uneven so that buckets do not all fill up at once."""


def new_bucket_directory(make: Callable[[], BucketT]) -> list[BucketT]:
    """Returns a list that maps each hash slot to an empty bucket. SHARED_SLOTS_MAX slots share one bucket."""
    buckets = list[BucketT]()
    for _ in range(0, SLOTS, SHARED_SLOTS_MAX):
        buckets += [make()] * SHARED_SLOTS_MAX
    return buckets


def distinct_buckets(buckets: Sequence[BucketT]) -> Iterator[tuple[int, BucketT]]:
    """Yields (first hash slot, bucket) for each bucket. Adjacent slots may share one bucket."""
    before = None
    for number, bucket in enumerate(buckets):
        if bucket is not before:
            yield number, bucket
            before = bucket


def slots_sharing_bucket(buckets: Sequence[BucketT], slot: int) -> range:
    """Returns the slots that share a bucket with `slot`."""
    bucket = buckets[slot]
    begin = slot
    end = slot + 1
    while begin and buckets[begin - 1] is bucket:
        begin -= 1
    while end < SLOTS and buckets[end] is bucket:
        end += 1
    return range(begin, end)


def split_slot_range(buckets: Sequence[BucketT], slot: int) -> tuple[range, range] | None:
    """Returns the two slot ranges into which a bucket splits, or None if it covers only one slot."""
    slots = slots_sharing_bucket(buckets, slot)
    middle = max(int(len(slots) * _SPLIT_RATIO), 1)
    return (slots[:middle], slots[middle:]) if len(slots) > 1 else None


def keys_at_or_above_slot(keys: Iterable[bytes], slot: int) -> list[bytes]:
    """Returns the keys whose hash slot is at least `slot`."""
    return [key for key in keys if (crc_hqx(key, 0) & LAST_SLOT if BRACE not in key else slot_of(key)) >= slot]
