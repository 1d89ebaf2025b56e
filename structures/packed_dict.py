"""A compact bytes-to-bytes dict for many small entries, with cursor scans and random sampling.

Entries are concatenated in buckets of a few hundred bytes, and located with `bytes.find`:

    0xFF key 0xFE value 0xFF key 0xFE value 0xFF

The bytes 0xFD to 0xFF are escaped within keys and values. Up to ONE_BUCKET_BYTES_MAX there is a single bucket, in
insertion order. Beyond that, linear hashing (Litwin, VLDB 1980) splits and merges one bucket at a time, so no insert
waits for a full rehash. A value longer than VALUE_BYTES_MAX is stored in an overflow dict, with a marker in its bucket.

A 30-byte entry takes 37 bytes, compared with 170 in a dict, and a lookup takes half a microsecond. The contents cannot
form reference cycles, so the struct is not tracked by the garbage collector and has no GC header. Keys are hashed with
the interpreter's randomized hash, which clients cannot predict.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Self

import msgspec

ONE_BUCKET_BYTES_MAX = 2048
"""Size above which the single bucket is split into many."""
BUCKET_BYTES_MAX = 512
"""Bucket size above which the next bucket in linear-hashing order is split."""
BUCKET_BYTES_MIN = 64
"""The bucket size in bytes below which the table shrinks by merging its last bucket into another."""
VALUE_BYTES_MAX = 1024
"""Maximum size of a value stored in a bucket. Longer ones go to the overflow dict to avoid being copied."""
CURSOR_BITS = 48
"""The width in bits of a scan cursor, which is a position in the space of bit-reversed key hashes."""

_EMPTY = b"\xff"
_OVERFLOW_MARKER = b"\xfd"
_ESCAPE = 0xFD
"""The escape byte, as an int because `in` finds an int ten times faster than a one-byte `bytes`."""


def escape_delimiters(data: bytes) -> bytes:
    """Escapes the input so that it contains neither 0xFE nor 0xFF. Preserves sort order."""
    return data.replace(b"\xfd", b"\xfd\x00").replace(b"\xfe", b"\xfd\x01").replace(b"\xff", b"\xfd\x02")


def unescape_delimiters(data: bytes) -> bytes:
    """Reverses the encoding of `escape_delimiters`."""
    return data.replace(b"\xfd\x02", b"\xff").replace(b"\xfd\x01", b"\xfe").replace(b"\xfd\x00", b"\xfd")


class _Buckets(list[bytes]):
    """The hash buckets of a `PackedDict` that has outgrown a single bucket."""

    __slots__ = ("entries", "mask")

    def __init__(self, buckets: Iterable[bytes], entries: int, mask: int) -> None:
        super().__init__(buckets)
        self.entries = entries
        self.mask = mask
        """Hash mask. An index beyond the last bucket maps to its unsplit parent, by dropping the top bit."""

    def bucket_index(self, key: bytes) -> int:
        index = hash(key) & self.mask
        return index if index < len(self) else index & (self.mask >> 1)


class PackedDict(msgspec.Struct, gc=False, eq=False):
    """A compact bytes-to-bytes dict. `get`, `put` and `pop` are O(1)."""

    _buckets: bytes | _Buckets = _EMPTY
    """The hash buckets. A single bucket is stored as plain `bytes`, which minimizes overhead for small dicts."""
    _elsewhere: dict[bytes, bytes] | None = None
    """The overflow dict: long values by escaped key."""

    @classmethod
    def from_columns(cls, keys: Sequence[bytes], values: Sequence[bytes]) -> Self:
        """Builds a dict from distinct keys and their values, several times faster than repeated `put`."""
        result = cls()
        size = sum(map(len, keys)) + sum(map(len, values)) + 2 * len(keys)
        is_small = size <= ONE_BUCKET_BYTES_MAX
        bucket_count = size // BUCKET_BYTES_MAX
        has_large_entries = len(keys) < bucket_count
        if not is_small and has_large_entries:
            for key, value in zip(keys, values, strict=True):
                result.put(key, value)
            return result
        mask = 0 if is_small else (1 << bucket_count.bit_length()) - 1
        buckets: list[list[bytes]] = [[b""] for _ in range(mask + 1)]
        for key, value in zip(keys, values, strict=True):
            escaped_key = key if key.isascii() else escape_delimiters(key)
            if len(value) > VALUE_BYTES_MAX or not value.isascii():
                value = result._encode_value(escaped_key, value)  # noqa: PLW2901
            buckets[hash(escaped_key) & mask].append(b"%b\xfe%b" % (escaped_key, value))
        joined = [b"\xff".join([*entries, b""]) for entries in buckets]
        result._buckets = joined[0] if is_small else _Buckets(joined, len(keys), mask)
        return result

    def __len__(self) -> int:
        buckets = self._buckets
        return buckets.count(b"\xfe") if isinstance(buckets, bytes) else buckets.entries

    @property
    def size_bytes(self) -> int:
        """The approximate size of the entries, estimated from a few buckets and one overflow value."""
        buckets = [self._buckets] if isinstance(self._buckets, bytes) else self._buckets
        sample = buckets[:: len(buckets) // 8 + 1]
        size = sum(map(len, sample)) * len(buckets) // len(sample)
        if self._elsewhere:
            overflow_value = next(iter(self._elsewhere.values()))
            size += len(self._elsewhere) * len(overflow_value)
        return size

    def __contains__(self, key: bytes) -> bool:
        if not key.isascii():
            key = escape_delimiters(key)
        buckets = self._buckets
        bucket = buckets if isinstance(buckets, bytes) else buckets[buckets.bucket_index(key)]
        return b"\xff%b\xfe" % key in bucket

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, PackedDict):
            return NotImplemented
        if len(self) != len(other):
            return False
        items = dict(zip(*self.members_and_values(), strict=True))
        other_items = dict(zip(*other.members_and_values(), strict=True))
        return items == other_items

    __ne__ = object.__ne__  # Delegates to `__eq__`, unlike the struct's own `__ne__`.
    __hash__ = None  # type: ignore[assignment]

    def get(self, key: bytes) -> bytes | None:
        if not key.isascii():
            key = escape_delimiters(key)
        buckets = self._buckets
        bucket = buckets if isinstance(buckets, bytes) else buckets[buckets.bucket_index(key)]
        start = bucket.find(b"\xff%b\xfe" % key)
        if start < 0:
            return None
        start += len(key) + 2  # Skips the key and its two delimiters.
        value = bucket[start : bucket.index(b"\xff", start)]
        return self._decode_value(key, value) if _ESCAPE in value else value

    def put(self, key: bytes, value: bytes, *, replace: bool = True) -> bytes | None:
        """Sets a key (only if absent when `replace` is false). Returns the previous value, or None."""
        if not key.isascii():
            key = escape_delimiters(key)
        buckets = self._buckets
        if isinstance(buckets, bytes):
            index = 0
            bucket = buckets
        else:
            index = hash(key) & buckets.mask  # `_Buckets.bucket_index`, inlined.
            if index >= len(buckets):
                index &= buckets.mask >> 1
            bucket = buckets[index]
        start = bucket.find(b"\xff%b\xfe" % key)
        value_start = end = len(bucket)
        previous = None
        if start >= 0:
            value_start = start + len(key) + 2
            end = bucket.index(0xFF, value_start)
            previous = bucket[value_start:end]
            if _ESCAPE in previous:
                previous = self._decode_value(key, previous)
            if not replace:
                return previous
        if self._elsewhere or len(value) > VALUE_BYTES_MAX or not value.isascii():
            value = self._encode_value(key, value)
        old_bytes = len(bucket)
        if start < 0:
            bucket = b"".join((bucket, key, b"\xfe", value, b"\xff"))
        else:
            bucket = b"".join((bucket[:value_start], value, bucket[end:]))
        if isinstance(buckets, bytes):
            self._buckets = bucket
            if len(bucket) > ONE_BUCKET_BYTES_MAX:
                entries = len(self)
                if entries > 1:
                    self._split_single_bucket(bucket, entries)
        else:
            buckets[index] = bucket
            if start < 0:
                buckets.entries += 1
            has_outgrown_limit = len(bucket) > BUCKET_BYTES_MAX and len(bucket) > old_bytes
            if has_outgrown_limit and len(buckets) < buckets.entries:
                self._split_next_bucket(buckets)
        return previous

    def update(self, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Sets many keys. Faster than repeated `put` if the dict is large and the entries are short ASCII."""
        buckets = self._buckets
        is_simple = len(keys) > 2 and not self._elsewhere and max(map(len, values)) <= VALUE_BYTES_MAX
        if isinstance(buckets, bytes) or not (is_simple and b"".join(keys).isascii() and b"".join(values).isascii()):
            for key, value in zip(keys, values, strict=True):
                self.put(key, value)
            return
        # `put`, inlined for entries that need neither escaping nor the overflow dict.
        for key, value in zip(keys, values, strict=True):
            index = hash(key) & buckets.mask
            if index >= len(buckets):
                index &= buckets.mask >> 1
            bucket = buckets[index]
            head, delimited_key, tail = bucket.partition(b"\xff%b\xfe" % key)
            if delimited_key:
                later_entries = tail[tail.index(0xFF) :]
                changed = b"".join((head, delimited_key, value, later_entries))
            else:
                changed = b"".join((bucket, key, b"\xfe", value, b"\xff"))
                buckets.entries += 1
            buckets[index] = changed
            has_outgrown_limit = len(changed) > BUCKET_BYTES_MAX and len(changed) > len(bucket)
            if has_outgrown_limit and len(buckets) < buckets.entries:
                self._split_next_bucket(buckets)

    def pop(self, key: bytes) -> bytes | None:
        """Removes a key and returns its value, or None if it is absent."""
        if not key.isascii():
            key = escape_delimiters(key)
        buckets = self._buckets
        index = 0 if isinstance(buckets, bytes) else buckets.bucket_index(key)
        bucket = buckets if isinstance(buckets, bytes) else buckets[index]
        start = bucket.find(b"\xff%b\xfe" % key)
        if start < 0:
            return None
        value_start = start + len(key) + 2
        end = bucket.index(b"\xff", value_start)
        value = bucket[value_start:end]
        if _ESCAPE in value:
            value = self._decode_value(key, value)
            if self._elsewhere:
                self._elsewhere.pop(key, None)
        bucket = bucket[:start] + bucket[end:]
        if isinstance(buckets, bytes):
            self._buckets = bucket
        else:
            buckets[index] = bucket
            buckets.entries -= 1
            if len(bucket) < BUCKET_BYTES_MIN:
                self._merge_last_bucket(buckets)
        return value

    def keys(self) -> list[bytes]:
        keys, _values = self._decode_entries(self._joined_entries())
        return keys

    def members_and_values(self) -> tuple[list[bytes], list[bytes]]:
        """Returns all keys and values as parallel lists."""
        return self._decode_entries(self._joined_entries())

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes], list[bytes]]:
        """Returns the next cursor (0 at the end), and about `count` keys and values starting at `cursor`.

        A full scan from cursor 0 returns every key that was present throughout, possibly more than once.
        """
        buckets = self._buckets
        if isinstance(buckets, bytes):
            return 0, *self._decode_entries(buckets[1:])
        scanned: list[bytes] = []
        missing = count
        cursor &= (1 << CURSOR_BITS) - 1
        while missing > 0:
            # Hashes in one bucket share their low bits, which are the high bits of the cursor.
            bits = buckets.mask.bit_length()
            cursor_prefix = cursor >> (CURSOR_BITS - bits)
            index = int(f"{cursor_prefix:0{bits}b}"[::-1], 2)  # Reverses the bits.
            parent_index = index & (buckets.mask >> 1)
            top_bit = (buckets.mask + 1) >> 1
            is_parent_unsplit = parent_index + top_bit >= len(buckets)
            if is_parent_unsplit:
                index = parent_index
                bits = bits - 1
            scanned.append(buckets[index][1:])
            missing -= buckets[index].count(b"\xfe")
            # Advance past all hashes of this bucket.
            shift = CURSOR_BITS - bits
            cursor = ((cursor >> shift) + 1) << shift
            if cursor >> CURSOR_BITS:
                cursor = 0
                break
        return cursor, *self._decode_entries(b"".join(scanned))

    def random_item(self, below: Callable[[int], int]) -> tuple[bytes, bytes]:
        """Returns a uniformly random key and its value. `below(n)` must return a random integer in [0, n)."""
        buckets = self._buckets
        if isinstance(buckets, bytes):
            bucket = buckets
            number = below(len(self))
        else:
            # Rejection sampling: pick a bucket and an index below a generous bound, and accept if that entry exists.
            entries_bound = 4 * buckets.entries // len(buckets) + 4
            while True:
                bucket = buckets[below(len(buckets))]
                entries = bucket.count(b"\xfe")
                number = below(max(entries_bound, entries))
                if number < entries:
                    break
        # A bucket starts with a delimiter, so the first piece is empty.
        entry = bucket.split(b"\xff", number + 2)[number + 1]
        key, _, value = entry.partition(b"\xfe")
        return unescape_delimiters(key), self._decode_value(key, value)

    def copy(self) -> Self:
        other = type(self)()
        buckets = self._buckets
        other._buckets = buckets if isinstance(buckets, bytes) else _Buckets(buckets, buckets.entries, buckets.mask)
        other._elsewhere = None if self._elsewhere is None else self._elsewhere.copy()
        return other

    # ---- internals

    def _encode_value(self, key: bytes, value: bytes) -> bytes:
        """Returns `value` escaped for its bucket, or a marker if it is so large that it goes in the overflow dict."""
        if self._elsewhere:
            self._elsewhere.pop(key, None)
        if len(value) <= VALUE_BYTES_MAX:
            return escape_delimiters(value)
        if self._elsewhere is None:
            self._elsewhere = {}
        self._elsewhere[key] = value
        return _OVERFLOW_MARKER

    def _decode_value(self, key: bytes, value: bytes) -> bytes:
        """Decodes a value stored in a bucket, or looks up the escaped `key` if the value is an overflow marker."""
        if value == _OVERFLOW_MARKER:
            assert self._elsewhere is not None
            return self._elsewhere[key]
        return unescape_delimiters(value)

    def _joined_entries(self) -> bytes:
        buckets = self._buckets
        return buckets[1:] if isinstance(buckets, bytes) else b"".join([bucket[1:] for bucket in buckets])

    def _decode_entries(self, entries: bytes) -> tuple[list[bytes], list[bytes]]:
        """Decodes concatenated entries, each terminated by 0xFF, into keys and values."""
        cells = entries.replace(b"\xfe", b"\xff").split(b"\xff")
        keys = cells[:-1:2]
        values = cells[1::2]
        if _OVERFLOW_MARKER in entries:  # The marker is also the escape byte.
            values = list(map(self._decode_value, keys, values))
            keys = list(map(unescape_delimiters, keys))
        return keys, values

    def _split_single_bucket(self, bucket: bytes, entries: int) -> None:
        """Replaces the single bucket with a hash table whose buckets are about half full."""
        buckets = _Buckets([bucket], entries, 0)
        self._buckets = buckets
        bucket_count = min(2 * ONE_BUCKET_BYTES_MAX // BUCKET_BYTES_MAX, entries)
        while len(buckets) < bucket_count:
            self._split_next_bucket(buckets)

    def _split_next_bucket(self, buckets: _Buckets) -> None:
        """Splits the next bucket in linear-hashing order, moving about half its entries to a new bucket."""
        if len(buckets) > buckets.mask:
            buckets.mask = 2 * buckets.mask + 1
        bit = (buckets.mask + 1) >> 1
        index = len(buckets) - bit
        kept = [b""]
        moved = [b""]
        for entry in buckets[index].split(b"\xff")[1:-1]:
            key, _, _ = entry.partition(b"\xfe")
            if hash(key) & bit:
                moved.append(entry)
            else:
                kept.append(entry)
        buckets[index] = b"\xff".join(kept) + b"\xff"
        buckets.append(b"\xff".join(moved) + b"\xff")

    def _merge_last_bucket(self, buckets: _Buckets) -> None:
        last = buckets.pop()
        bit = (buckets.mask + 1) >> 1
        buckets[len(buckets) - bit] += last[1:]
        if len(buckets) == bit:
            buckets.mask >>= 1
        if len(buckets) == 1:
            self._buckets = buckets[0]
