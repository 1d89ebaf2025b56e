"""The block format: key and entry columns under one checksum. See docs/decisions/0012-table-format.md.

A table file is a sequence of blocks followed by a footer. All integers are little-endian.

    header (32): magic 2, kind u8, zero u8, flags u32, payload bytes u32, the same again, count u32,
                 prefix bytes u32, key bytes u32, value bytes u32
    payload:     prefix | [key offsets] | keys | [kinds] | [value offsets] | values
    CRC32C u32 of the preceding bytes

All keys start with the prefix, which the key column omits. If all cells of a column have the same length, the header
stores it. Otherwise the header has LENGTHS_VARY, and count + 1 offsets (u16, or u32 if flagged wide) precede the
column. The kinds (u8 each) are omitted if every entry is a value. The CRC is seeded with the table id and the block
offset, so a block from another table or offset fails validation.

A lookup does not decode the block: it searches the key column and slices out the value.
"""

import struct
from bisect import bisect_left
from collections.abc import Sequence
from functools import lru_cache
from itertools import accumulate, pairwise

import google_crc32c

from storage.engine import Corruption
from storage.lsm.block_layout import (
    BLOCK_BYTES_MAX,
    BLOCK_COUNT_MAX,
    BLOCK_MAGIC,
    FRAME_BYTES,
    HEADER,
    HEADER_BYTES,
    LENGTHS_VARY,
    PLAIN,
    WIDE_KEYS,
    WIDE_VALUES,
    BlockKind,
    BlockLayout,
)
from storage.lsm.columns import NOT_FOUND, Entry, KeyEntryColumns, NotFound
from storage.lsm.entry_format import DELETED, VALUE, decode_entry, encode_entries

_CRC = struct.Struct("<I")
_CRC_RESIDUE = 0x48674BC7
"""The CRC32C of any data followed by its own CRC, which allows verification without slicing."""
_MIX = 0x9E3779B97F4A7C15
_PAIR = (struct.Struct("<HH"), struct.Struct("<II"))
_PREFIX_SHARE = 8
"""A block strips a common key prefix only if its length is at least the entry size divided by this."""
_LAST_BYTE_PROBES_MAX = 8
"""Maximum keys with a matching last byte that a lookup compares before it falls back to binary search."""
_CACHED_COUNT_MAX = 1024
_BLOCK_OVERHEAD_BYTES = 280
"""The memory overhead in bytes of a cached `Block`, including its cache queue entry."""
_LAYOUT_BYTES = 800
"""The memory size in bytes of a `BlockLayout` that is not shared between blocks."""
_KEY_OVERHEAD_BYTES = 41
"""Memory overhead of a `bytes` object and a pointer to it."""


def _make_cell_struct(length: int, count: int) -> struct.Struct:
    """Returns a Struct that splits a column of `count` equal-length cells in one call."""
    return struct.Struct(f"{length}s" * count)


_cached_cell_struct = lru_cache(maxsize=1024)(_make_cell_struct)


def _cell_struct(length: int, count: int) -> struct.Struct:
    # An index may have millions of cells. Its Struct is used once and is too large to cache.
    return _cached_cell_struct(length, count) if count <= _CACHED_COUNT_MAX else _make_cell_struct(length, count)


@lru_cache(maxsize=1024)
def _offsets_struct(wide: bool, count: int) -> struct.Struct:
    return struct.Struct(f"<{count + 1}{'I' if wide else 'H'}")


_layout_cache: dict[bytes, BlockLayout] = {}
"""A cache of parsed block layouts by block header. Most blocks of a table have the same header."""
_SHAPES_MAX = 1024


class Block:
    """A block in its encoded form, with a verified checksum."""

    __slots__ = ("_data", "_keys", "_shape", "_tails", "used")

    def __init__(self, shape: BlockLayout, data: bytes) -> None:
        self._shape = shape
        self._data = data
        self._keys: Sequence[bytes] | None = None
        self._tails: bytes | None = None
        self.used = False
        """The reference bit that the block cache uses for CLOCK eviction."""

    @property
    def count(self) -> int:
        return self._shape.count

    @property
    def is_plain(self) -> bool:
        """Whether the block has only ordinary values: no tombstones, merge operands or expiring values."""
        return self._shape.plain

    @property
    def charge_bytes(self) -> int:
        """The memory in bytes that the block cache charges for this block, including its search structures."""
        shape = self._shape
        own = len(self._data) + shape.count + _BLOCK_OVERHEAD_BYTES
        if not shape.is_shareable:
            own += _LAYOUT_BYTES
        if not shape.find_bytes:
            own += shape.keys_end - shape.keys_at + shape.count * (_KEY_OVERHEAD_BYTES + shape.prefix_bytes)
        return own

    def keys(self) -> Sequence[bytes]:
        """Returns all keys in the block in O(count) time. Raises ValueError."""
        shape = self._shape
        keys: Sequence[bytes]
        if shape.key_bytes == LENGTHS_VARY:
            keys = _split_column(self._data, shape.keys_at, shape.count, shape.wide_keys)
        else:
            keys = _cell_struct(shape.key_bytes, shape.count).unpack_from(self._data, shape.keys_at)
        if shape.prefix_bytes:
            prefix = self._data[HEADER_BYTES : HEADER_BYTES + shape.prefix_bytes]
            return [prefix + key for key in keys]
        return keys

    def entries(self) -> Sequence[Entry]:
        """Returns the entry of each key. Raises ValueError. O(count), in C for fixed-length values."""
        shape = self._shape
        values: Sequence[bytes]
        if shape.value_bytes == LENGTHS_VARY:
            values = _split_column(self._data, shape.values_at, shape.count, shape.wide_values)
        else:
            values = _cell_struct(shape.value_bytes, shape.count).unpack_from(self._data, shape.values_at)
        if shape.plain:
            return values
        kinds = self._data[shape.keys_end : shape.keys_end + shape.count]
        # Scans and compactions run this for each entry. A loop with `if` statements takes 5% longer.
        return [
            value if kind == VALUE else None if kind == DELETED and not value else decode_entry(kind, value)
            for kind, value in zip(kinds, values, strict=True)
        ]

    def read_range(self, low: bytes | None, high: bytes | None) -> tuple[Sequence[bytes], Sequence[Entry]]:
        """Returns the keys and entries with low <= key < high, skipping other values if possible. Raises ValueError."""
        keys = self.keys()
        start = 0 if low is None else bisect_left(keys, low)
        end = len(keys) if high is None else bisect_left(keys, high, start)
        if end - start == len(keys):
            return keys, self.entries()
        shape = self._shape
        if not shape.plain:
            return keys[start:end], self.entries()[start:end]
        if shape.value_bytes == LENGTHS_VARY:
            return keys[start:end], _split_column(
                self._data, shape.values_at, shape.count, shape.wide_values, start, end
            )
        at = shape.values_at + start * shape.value_bytes
        return keys[start:end], _cell_struct(shape.value_bytes, end - start).unpack_from(self._data, at)

    def value_column(self) -> bytes:
        return self._data[self._shape.values_at : self._shape.values_end]

    def columns(self) -> KeyEntryColumns:
        """Returns all keys and entries. Raises ValueError."""
        return KeyEntryColumns(list(self.keys()), list(self.entries()), self._shape.plain)

    def find(self, key: bytes) -> Entry | NotFound:
        """Returns the entry of `key`, or NOT_FOUND if it is absent. Raises ValueError. At most O(log count)."""
        # Inlined fast path for blocks of fixed-length plain values: a hot read takes only about a microsecond, so every
        # step matters.
        shape = self._shape
        if len(key) != shape.quick_bytes:
            return self._find_slow_path(key)
        tails = self._tails
        if tails is None:
            tails = self._cache_key_last_bytes()
        position = tails.find(key[-1])
        if position < 0:
            return NOT_FOUND
        data = self._data
        if data.startswith(key, shape.keys_at + position * shape.quick_bytes):
            at = shape.values_at + position * shape.value_bytes
            return data[at : at + shape.value_bytes]
        return self._find_by_last_byte(key, key, tails.find(key[-1], position + 1))

    def _cache_key_last_bytes(self) -> bytes:
        """Extracts and caches the last byte of each key, so that lookups can use a fast one-byte search."""
        shape = self._shape
        tails = self._tails = self._data[shape.tails_at : shape.keys_end : shape.find_bytes]
        return tails

    def _find_slow_path(self, key: bytes) -> Entry | NotFound:
        shape = self._shape
        if not shape.find_bytes:
            return self._find_by_bisection(key)
        prefix_bytes = shape.prefix_bytes
        if len(key) != prefix_bytes + shape.find_bytes:
            return NOT_FOUND
        if not key.startswith(self._data[HEADER_BYTES : HEADER_BYTES + prefix_bytes]):
            return NOT_FOUND
        return self._find_by_last_byte(
            key, key[prefix_bytes:], (self._tails or self._cache_key_last_bytes()).find(key[-1])
        )

    def _find_by_last_byte(self, key: bytes, suffix: bytes, position: int) -> Entry | NotFound:
        """Finds `key` among the keys with the same last byte, from `position`; falls back to binary search."""
        data = self._data
        shape = self._shape
        tails = self._tails
        assert tails is not None
        for _ in range(_LAST_BYTE_PROBES_MAX):
            if position < 0:
                return NOT_FOUND
            if data.startswith(suffix, shape.keys_at + position * shape.find_bytes):
                return self._entry_at(position)
            position = tails.find(key[-1], position + 1)
        return self._find_by_bisection(key)

    def _find_by_bisection(self, key: bytes) -> Entry | NotFound:
        keys = self._keys
        if keys is None:
            keys = self.keys()
            if not self._shape.find_bytes:
                # `charge_bytes` already includes this memory.
                self._keys = keys
        position = bisect_left(keys, key)
        if position == len(keys) or keys[position] != key:
            return NOT_FOUND
        return self._entry_at(position)

    def _entry_at(self, position: int) -> Entry:
        shape = self._shape
        size = shape.value_bytes
        if size == LENGTHS_VARY:
            wide = shape.wide_values
            start, end = _PAIR[wide].unpack_from(self._data, shape.value_offsets_at + position * (4 if wide else 2))
        else:
            start = position * size
            end = start + size
        at = shape.values_at
        value = self._data[at + start : at + end]
        if shape.plain:
            return value
        kind = self._data[shape.keys_end + position]
        return value if kind == VALUE else decode_entry(kind, value)


def encode_block(
    kind: BlockKind,
    keys: Sequence[bytes],
    entries: Sequence[Entry],
    *,
    plain: bool,
    table_id: int,
    offset: int,
    lengths: tuple[int | None, int | None] = (None, None),
) -> bytes:
    """Encodes sorted `keys` and their entries as the block at `offset`. Raises ValueError above BLOCK_BYTES_MAX.

    `lengths` gives the common key and value lengths if the caller knows them, which avoids a scan.
    """
    count = len(keys)
    flags = 0
    values: Sequence[bytes]
    kinds = b""
    if plain or set(map(type, entries)) <= {bytes}:
        flags |= PLAIN
        values = entries  # type: ignore[assignment] # all are values, as checked above
    else:
        kinds, values = encode_entries(entries)
    prefix = b""
    if count > 1:
        prefix = _prefix_to_strip(keys, values)
        if prefix:
            skipped = len(prefix)
            keys = [key[skipped:] for key in keys]
            lengths = (None if lengths[0] is None else lengths[0] - skipped, lengths[1])
    key_bytes, key_offsets, key_column, wide = _encode_column(keys, lengths[0])
    flags |= WIDE_KEYS * wide
    value_bytes, value_offsets, value_column, wide = _encode_column(values, lengths[1])
    flags |= WIDE_VALUES * wide
    columns: tuple[bytes, ...] = (prefix, key_offsets, key_column, kinds, value_offsets, value_column)
    size = sum(map(len, columns))
    if size > BLOCK_BYTES_MAX or count > BLOCK_COUNT_MAX:
        raise ValueError(f"a block of {count} keys and {size} bytes is beyond the format's limits")
    head = HEADER.pack(BLOCK_MAGIC, kind, 0, flags, size, size, count, len(prefix), key_bytes, value_bytes)
    body = b"".join((head, *columns))
    return body + _CRC.pack(google_crc32c.extend(_crc_seed(table_id, offset), body))


def decode_block(data: bytes, *, path: str, offset: int, table_id: int, kind: BlockKind = BlockKind.DATA) -> Block:
    """Verifies and wraps the complete block `data`, read at `offset` of the file `path`. Raises Corruption."""
    # Verify the checksum first, so that the remaining checks can trust the data.
    if google_crc32c.extend((table_id * _MIX >> 16) + offset & 0xFFFFFFFF, data) != _CRC_RESIDUE:
        raise Corruption(path, offset, f"{kind.name.lower()} block: its checksum is wrong")
    header = data[:HEADER_BYTES]
    shape = _layout_cache.get(header)
    try:
        if shape is None:
            shape = _parse_layout(header, data)
        elif len(data) != shape.payload_bytes + FRAME_BYTES:
            raise ValueError(f"it says {shape.payload_bytes} bytes, and has {len(data) - FRAME_BYTES}")
        if shape.kind != kind:
            raise ValueError(f"it is of kind {shape.kind}")
    except ValueError as error:
        raise Corruption(path, offset, f"{kind.name.lower()} block: {error}") from error
    return Block(shape, data)


def _parse_layout(header: bytes, data: bytes) -> BlockLayout:
    """Parses a block's layout, and caches it if it can be shared. Raises ValueError."""
    if len(data) < FRAME_BYTES:
        raise ValueError("it is cut short")
    shape = BlockLayout(header)
    if len(data) != shape.payload_bytes + FRAME_BYTES:
        raise ValueError(f"it says {shape.payload_bytes} bytes, and has {len(data) - FRAME_BYTES}")
    shape.locate_columns(data)
    if shape.is_shareable:
        if len(_layout_cache) >= _SHAPES_MAX:
            _layout_cache.clear()
        _layout_cache[header] = shape
    return shape


def _crc_seed(table_id: int, offset: int) -> int:
    # A CRC is injective in its seed, so a block at another offset of the same table never validates.
    return (table_id * _MIX >> 16) + offset & 0xFFFFFFFF


def _encode_column(cells: Sequence[bytes], length: int | None) -> tuple[int, bytes, bytes, bool]:
    """Returns the common cell length or LENGTHS_VARY, the offsets, the joined cells, and whether offsets are wide."""
    joined = b"".join(cells)
    if length is not None:
        return length, b"", joined, False
    lengths = set(map(len, cells))
    if len(lengths) <= 1:
        return (lengths.pop() if lengths else 0), b"", joined, False
    wide = len(joined) > 0xFFFF
    return (LENGTHS_VARY, _offsets_struct(wide, len(cells)).pack(*accumulate(map(len, cells), initial=0)), joined, wide)


def _split_column(data: bytes, at: int, count: int, wide: bool, first: int = 0, end: int | None = None) -> list[bytes]:
    """Returns cells [first, end) of the `count`-cell column at byte `at`. `wide` selects the offset width."""
    cutter = _offsets_struct(wide, count)
    offsets = cutter.unpack_from(data, at - cutter.size)
    if first or end is not None:
        offsets = offsets[first : None if end is None else end + 1]
    cells = [data[at + start : at + stop] for start, stop in pairwise(offsets)]
    # Non-monotonic offsets give overlapping cells, whose lengths then sum to more than the total span.
    if (offsets[0] and not first) or sum(map(len, cells)) != offsets[-1] - offsets[0]:
        raise ValueError("its offsets do not ascend")
    return cells


def _prefix_to_strip(keys: Sequence[bytes], values: Sequence[bytes]) -> bytes:
    # Estimate from the first entry only. This affects efficiency, not correctness.
    first = keys[0]
    worth = max(1, -(-(len(first) + len(values[0])) // _PREFIX_SHARE))
    if not keys[-1].startswith(first[:worth]):
        return b""
    shared = common_prefix_length(first, keys[-1])
    return first[:shared] if shared >= worth else b""


def common_prefix_length(one: bytes, other: bytes) -> int:
    """Returns the length of the common prefix of two keys. O(length), in C."""
    length = min(len(one), len(other))
    difference = int.from_bytes(one[:length], "big") ^ int.from_bytes(other[:length], "big")
    return length - (difference.bit_length() + 7) // 8
