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
_OFFSET_PAIR = (struct.Struct("<HH"), struct.Struct("<II"))
"""The formats of two adjacent offsets, indexed by whether the offsets are wide."""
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
_LAYOUTS_MAX = 1024


class Block:
    """A block in its encoded form, with a verified checksum."""

    __slots__ = ("_data", "_keys", "_last_bytes", "_layout", "used")

    def __init__(self, layout: BlockLayout, data: bytes) -> None:
        self._layout = layout
        self._data = data
        self._keys: Sequence[bytes] | None = None
        """The decoded keys, cached by the first lookup if their lengths vary."""
        self._last_bytes: bytes | None = None
        """The last byte of each key, cached by the first lookup if all keys have the same length."""
        self.used = False
        """The reference bit that the block cache uses for CLOCK eviction."""

    @property
    def count(self) -> int:
        return self._layout.count

    @property
    def is_plain(self) -> bool:
        """Whether the block has only ordinary values: no tombstones, merge operands or expiring values."""
        return self._layout.plain

    @property
    def charge_bytes(self) -> int:
        """The memory in bytes that the block cache charges for this block, including its search structures."""
        layout = self._layout
        size_bytes = len(self._data) + layout.count + _BLOCK_OVERHEAD_BYTES
        if not layout.is_shareable:
            size_bytes += _LAYOUT_BYTES
        if not layout.find_bytes:
            size_bytes += layout.keys_end - layout.keys_at + layout.count * (_KEY_OVERHEAD_BYTES + layout.prefix_bytes)
        return size_bytes

    def keys(self) -> Sequence[bytes]:
        """Returns all keys in the block in O(count) time. Raises ValueError."""
        layout = self._layout
        keys: Sequence[bytes]
        if layout.key_bytes == LENGTHS_VARY:
            keys = _split_column(self._data, layout.keys_at, layout.count, layout.wide_keys)
        else:
            keys = _cell_struct(layout.key_bytes, layout.count).unpack_from(self._data, layout.keys_at)
        if layout.prefix_bytes:
            prefix = self._data[HEADER_BYTES : HEADER_BYTES + layout.prefix_bytes]
            return [prefix + key for key in keys]
        return keys

    def entries(self) -> Sequence[Entry]:
        """Returns the entry of each key. Raises ValueError. O(count), in C for fixed-length values."""
        layout = self._layout
        values: Sequence[bytes]
        if layout.value_bytes == LENGTHS_VARY:
            values = _split_column(self._data, layout.values_at, layout.count, layout.wide_values)
        else:
            values = _cell_struct(layout.value_bytes, layout.count).unpack_from(self._data, layout.values_at)
        if layout.plain:
            return values
        kinds = self._data[layout.keys_end : layout.keys_end + layout.count]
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
        layout = self._layout
        if not layout.plain:
            return keys[start:end], self.entries()[start:end]
        if layout.value_bytes == LENGTHS_VARY:
            values = _split_column(self._data, layout.values_at, layout.count, layout.wide_values, start, end)
            return keys[start:end], values
        at = layout.values_at + start * layout.value_bytes
        return keys[start:end], _cell_struct(layout.value_bytes, end - start).unpack_from(self._data, at)

    def value_column(self) -> bytes:
        return self._data[self._layout.values_at : self._layout.values_end]

    def columns(self) -> KeyEntryColumns:
        """Returns all keys and entries. Raises ValueError."""
        return KeyEntryColumns(list(self.keys()), list(self.entries()), self._layout.plain)

    def find(self, key: bytes) -> Entry | NotFound:
        """Returns the entry of `key`, or NOT_FOUND if it is absent. Raises ValueError. At most O(log count)."""
        # Inlined fast path for blocks of fixed-length plain values: a hot read takes only about a microsecond, so every
        # step matters.
        layout = self._layout
        if len(key) != layout.quick_bytes:
            return self._find_slow_path(key)
        last_bytes = self._last_bytes
        if last_bytes is None:
            last_bytes = self._cache_key_last_bytes()
        position = last_bytes.find(key[-1])
        if position < 0:
            return NOT_FOUND
        data = self._data
        if data.startswith(key, layout.keys_at + position * layout.quick_bytes):
            at = layout.values_at + position * layout.value_bytes
            return data[at : at + layout.value_bytes]
        return self._find_by_last_byte(key, key, last_bytes.find(key[-1], position + 1))

    def _cache_key_last_bytes(self) -> bytes:
        """Extracts and caches the last byte of each key, so that lookups can use a fast one-byte search."""
        layout = self._layout
        last_bytes = self._last_bytes = self._data[layout.tails_at : layout.keys_end : layout.find_bytes]
        return last_bytes

    def _find_slow_path(self, key: bytes) -> Entry | NotFound:
        layout = self._layout
        if not layout.find_bytes:
            return self._find_by_bisection(key)
        prefix_bytes = layout.prefix_bytes
        if len(key) != prefix_bytes + layout.find_bytes:
            return NOT_FOUND
        if not key.startswith(self._data[HEADER_BYTES : HEADER_BYTES + prefix_bytes]):
            return NOT_FOUND
        last_bytes = self._last_bytes or self._cache_key_last_bytes()
        return self._find_by_last_byte(key, key[prefix_bytes:], last_bytes.find(key[-1]))

    def _find_by_last_byte(self, key: bytes, suffix: bytes, position: int) -> Entry | NotFound:
        """Finds `key` among the keys with the same last byte, from `position`; falls back to binary search."""
        data = self._data
        layout = self._layout
        last_bytes = self._last_bytes
        assert last_bytes is not None
        for _ in range(_LAST_BYTE_PROBES_MAX):
            if position < 0:
                return NOT_FOUND
            if data.startswith(suffix, layout.keys_at + position * layout.find_bytes):
                return self._entry_at(position)
            position = last_bytes.find(key[-1], position + 1)
        return self._find_by_bisection(key)

    def _find_by_bisection(self, key: bytes) -> Entry | NotFound:
        keys = self._keys
        if keys is None:
            keys = self.keys()
            if not self._layout.find_bytes:
                # `charge_bytes` already includes this memory.
                self._keys = keys
        position = bisect_left(keys, key)
        if position == len(keys) or keys[position] != key:
            return NOT_FOUND
        return self._entry_at(position)

    def _entry_at(self, position: int) -> Entry:
        layout = self._layout
        size = layout.value_bytes
        if size == LENGTHS_VARY:
            wide = layout.wide_values
            offset_bytes = 4 if wide else 2
            start, end = _OFFSET_PAIR[wide].unpack_from(self._data, layout.value_offsets_at + position * offset_bytes)
        else:
            start = position * size
            end = start + size
        at = layout.values_at
        value = self._data[at + start : at + end]
        if layout.plain:
            return value
        kind = self._data[layout.keys_end + position]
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
    key_length, value_length = lengths
    prefix = b""
    if count > 1:
        prefix = _prefix_to_strip(keys, values)
        if prefix:
            skipped = len(prefix)
            keys = [key[skipped:] for key in keys]
            if key_length is not None:
                key_length -= skipped
    key_bytes, key_offsets, key_column, wide_keys = _encode_column(keys, key_length)
    if wide_keys:
        flags |= WIDE_KEYS
    value_bytes, value_offsets, value_column, wide_values = _encode_column(values, value_length)
    if wide_values:
        flags |= WIDE_VALUES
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
    seed = ((table_id * _MIX >> 16) + offset) & 0xFFFFFFFF  # `_crc_seed`, inlined.
    if google_crc32c.extend(seed, data) != _CRC_RESIDUE:
        raise Corruption(path, offset, f"{kind.name.lower()} block: its checksum is wrong")
    header = data[:HEADER_BYTES]
    layout = _layout_cache.get(header)
    try:
        if layout is None:
            layout = _parse_layout(header, data)
        elif len(data) != layout.payload_bytes + FRAME_BYTES:
            raise ValueError(f"it says {layout.payload_bytes} bytes, and has {len(data) - FRAME_BYTES}")
        if layout.kind != kind:
            raise ValueError(f"it is of kind {layout.kind}")
    except ValueError as error:
        raise Corruption(path, offset, f"{kind.name.lower()} block: {error}") from error
    return Block(layout, data)


def _parse_layout(header: bytes, data: bytes) -> BlockLayout:
    """Parses a block's layout, and caches it if it can be shared. Raises ValueError."""
    if len(data) < FRAME_BYTES:
        raise ValueError("it is cut short")
    layout = BlockLayout(header)
    if len(data) != layout.payload_bytes + FRAME_BYTES:
        raise ValueError(f"it says {layout.payload_bytes} bytes, and has {len(data) - FRAME_BYTES}")
    layout.locate_columns(data)
    if layout.is_shareable:
        if len(_layout_cache) >= _LAYOUTS_MAX:
            _layout_cache.clear()
        _layout_cache[header] = layout
    return layout


def _crc_seed(table_id: int, offset: int) -> int:
    # A CRC is injective in its seed, so a block at another offset of the same table never validates.
    return ((table_id * _MIX >> 16) + offset) & 0xFFFFFFFF


def _encode_column(cells: Sequence[bytes], length: int | None) -> tuple[int, bytes, bytes, bool]:
    """Returns the common cell length or LENGTHS_VARY, the offsets, the joined cells, and whether offsets are wide."""
    joined = b"".join(cells)
    if length is not None:
        return length, b"", joined, False
    lengths = set(map(len, cells))
    if len(lengths) <= 1:
        common_length = lengths.pop() if lengths else 0
        return common_length, b"", joined, False
    wide = len(joined) > 0xFFFF
    offsets = accumulate(map(len, cells), initial=0)
    return LENGTHS_VARY, _offsets_struct(wide, len(cells)).pack(*offsets), joined, wide


def _split_column(data: bytes, at: int, count: int, wide: bool, first: int = 0, end: int | None = None) -> list[bytes]:
    """Returns cells [first, end) of the `count`-cell column at byte `at`. `wide` selects the offset width."""
    offsets_struct = _offsets_struct(wide, count)
    offsets = offsets_struct.unpack_from(data, at - offsets_struct.size)
    if end is not None:
        offsets = offsets[first : end + 1]
    elif first:
        offsets = offsets[first:]
    cells = [data[at + start : at + stop] for start, stop in pairwise(offsets)]
    has_leading_gap = offsets[0] != 0 and first == 0
    # Non-monotonic offsets give overlapping cells, whose lengths then sum to more than the total span.
    if has_leading_gap or sum(map(len, cells)) != offsets[-1] - offsets[0]:
        raise ValueError("its offsets do not ascend")
    return cells


def _prefix_to_strip(keys: Sequence[bytes], values: Sequence[bytes]) -> bytes:
    # Estimate from the first entry only. This affects efficiency, not correctness.
    first = keys[0]
    entry_bytes = len(first) + len(values[0])
    prefix_bytes_min = max(1, -(-entry_bytes // _PREFIX_SHARE))
    if not keys[-1].startswith(first[:prefix_bytes_min]):
        return b""
    shared = common_prefix_length(first, keys[-1])
    return first[:shared] if shared >= prefix_bytes_min else b""


def common_prefix_length(one: bytes, other: bytes) -> int:
    """Returns the length of the common prefix of two keys. O(length), in C."""
    length = min(len(one), len(other))
    difference = int.from_bytes(one[:length], "big") ^ int.from_bytes(other[:length], "big")
    return length - (difference.bit_length() + 7) // 8
