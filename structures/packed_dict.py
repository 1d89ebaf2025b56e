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
        return index if index < len(self) else index & self.mask >> 1


class PackedDict(msgspec.Struct, gc=False, eq=False):
    """A compact bytes-to-bytes dict. `get`, `put` and `pop` are O(1)."""

    _buckets: bytes | _Buckets = _EMPTY
    """The hash buckets. A single bucket is stored as plain `bytes`, which minimizes overhead for small dicts."""
    _elsewhere: dict[bytes, bytes] | None = None
    """The overflow dict: long values by escaped key."""

    @classmethod
    def from_columns(cls, keys: Sequence[bytes], values: Sequence[bytes]) -> Self:
        """Builds a dict from distinct keys and their values, several times faster than repeated `put`."""
        made = cls()
        size = sum(map(len, keys)) + sum(map(len, values)) + 2 * len(keys)
        is_small = size <= ONE_BUCKET_BYTES_MAX
        if not is_small and len(keys) < size // BUCKET_BYTES_MAX:
            for key, value in zip(keys, values, strict=True):
                made.put(key, value)
            return made
        mask = 0 if is_small else (1 << (size // BUCKET_BYTES_MAX).bit_length()) - 1
        buckets: list[list[bytes]] = [[b""] for _ in range(mask + 1)]
        for key, value in zip(keys, values, strict=True):
            packed = key if key.isascii() else escape_delimiters(key)
            if len(value) > VALUE_BYTES_MAX or not value.isascii():
                value = made._encode_value(packed, value)  # noqa: PLW2901
            buckets[hash(packed) & mask].append(b"%b\xfe%b" % (packed, value))
        joined = [b"\xff".join([*entries, b""]) for entries in buckets]
        made._buckets = joined[0] if is_small else _Buckets(joined, len(keys), mask)
        return made

    def __len__(self) -> int:
        buckets = self._buckets
        return buckets.count(b"\xfe") if isinstance(buckets, bytes) else buckets.entries

    @property
    def size_bytes(self) -> int:
        """The approximate size of the entries, estimated from a few buckets and one overflow value."""
        buckets = [self._buckets] if isinstance(self._buckets, bytes) else self._buckets
        seen = buckets[:: len(buckets) // 8 + 1]
        size = sum(map(len, seen)) * len(buckets) // len(seen)
        return size + len(self._elsewhere) * len(next(iter(self._elsewhere.values()))) if self._elsewhere else size

    def __contains__(self, key: bytes) -> bool:
        if not key.isascii():
            key = escape_delimiters(key)
        buckets = self._buckets
        bucket = buckets if isinstance(buckets, bytes) else buckets[buckets.bucket_index(key)]
        return b"\xff%b\xfe" % key in bucket

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, PackedDict):
            return NotImplemented
        return len(self) == len(other) and dict(zip(*self.members_and_values(), strict=True)) == dict(
            zip(*other.members_and_values(), strict=True)
        )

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
        start += len(key) + 2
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
        middle = end = len(bucket)
        previous = None
        if start >= 0:
            middle = start + len(key) + 2
            end = bucket.index(0xFF, middle)
            previous = bucket[middle:end]
            if _ESCAPE in previous:
                previous = self._decode_value(key, previous)
            if not replace:
                return previous
        if self._elsewhere or len(value) > VALUE_BYTES_MAX or not value.isascii():
            value = self._encode_value(key, value)
        before = len(bucket)
        if start < 0:
            bucket = b"".join((bucket, key, b"\xfe", value, b"\xff"))
        else:
            bucket = b"".join((bucket[:middle], value, bucket[end:]))
        if isinstance(buckets, bytes):
            self._buckets = bucket
            if len(bucket) > ONE_BUCKET_BYTES_MAX and (entries := len(self)) > 1:
                self._buckets = buckets = _Buckets([bucket], entries, 0)
                while len(buckets) < min(2 * ONE_BUCKET_BYTES_MAX // BUCKET_BYTES_MAX, entries):
                    self._split_next_bucket(buckets)
        else:
            buckets[index] = bucket
            if start < 0:
                buckets.entries += 1
            if len(bucket) > BUCKET_BYTES_MAX and len(bucket) > before and len(buckets) < buckets.entries:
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
        for key, value in zip(keys, values, strict=True):
            index = hash(key) & buckets.mask
            if index >= len(buckets):
                index &= buckets.mask >> 1
            bucket = buckets[index]
            before, found, rest = bucket.partition(b"\xff%b\xfe" % key)
            if found:
                buckets[index] = changed = b"".join((before, found, value, rest[rest.index(0xFF) :]))
            else:
                buckets[index] = changed = b"".join((bucket, key, b"\xfe", value, b"\xff"))
                buckets.entries += 1
            if len(changed) > BUCKET_BYTES_MAX and len(changed) > len(bucket) and len(buckets) < buckets.entries:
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
        middle = start + len(key) + 2
        end = bucket.index(b"\xff", middle)
        value = bucket[middle:end]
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
        return self._decode_entries(self._joined_entries())[0]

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
        found: list[bytes] = []
        missing = count
        cursor &= (1 << CURSOR_BITS) - 1
        while missing > 0:
            # Hashes in one bucket share their low bits, which are the high bits of the cursor.
            bits = buckets.mask.bit_length()
            index = int(f"{cursor >> (CURSOR_BITS - bits):0{bits}b}"[::-1], 2)
            low = index & (buckets.mask >> 1)
            if low + (buckets.mask + 1 >> 1) >= len(buckets):
                index = low
                bits = bits - 1
            found.append(buckets[index][1:])
            missing -= buckets[index].count(b"\xfe")
            cursor = ((cursor >> (CURSOR_BITS - bits)) + 1) << (CURSOR_BITS - bits)
            if cursor >> CURSOR_BITS:
                cursor = 0
                break
        return cursor, *self._decode_entries(b"".join(found))

    def random_item(self, below: Callable[[int], int]) -> tuple[bytes, bytes]:
        """Returns a uniformly random key and its value. `below(n)` must return a random integer in [0, n)."""
        buckets = self._buckets
        if isinstance(buckets, bytes):
            bucket = buckets
            number = below(len(self))
        else:
            # Rejection sampling: pick a bucket and an index below a generous bound, and accept if that entry exists.
            most = 4 * buckets.entries // len(buckets) + 4
            while True:
                bucket = buckets[below(len(buckets))]
                entries = bucket.count(b"\xfe")
                number = below(max(most, entries))
                if number < entries:
                    break
        key, _, value = bucket.split(b"\xff", number + 2)[number + 1].partition(b"\xfe")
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
        if _OVERFLOW_MARKER in entries:
            values = list(map(self._decode_value, keys, values))
            keys = list(map(unescape_delimiters, keys))
        return keys, values

    def _split_next_bucket(self, buckets: _Buckets) -> None:
        """Splits the next bucket in linear-hashing order, moving about half its entries to a new bucket."""
        if len(buckets) > buckets.mask:
            buckets.mask = 2 * buckets.mask + 1
        bit = buckets.mask + 1 >> 1
        index = len(buckets) - bit
        kept = [b""]
        moved = [b""]
        for entry in buckets[index].split(b"\xff")[1:-1]:
            if hash(entry.partition(b"\xfe")[0]) & bit:
                moved.append(entry)
            else:
                kept.append(entry)
        buckets[index] = b"\xff".join(kept) + b"\xff"
        buckets.append(b"\xff".join(moved) + b"\xff")

    def _merge_last_bucket(self, buckets: _Buckets) -> None:
        last = buckets.pop()
        bit = buckets.mask + 1 >> 1
        buckets[len(buckets) - bit] += last[1:]
        if len(buckets) == bit:
            buckets.mask >>= 1
        if len(buckets) == 1:
            self._buckets = buckets[0]
