"""Parses a block's header and locates its columns. `storage/lsm/block.py` describes the format."""

import enum
import struct

BLOCK_MAGIC = b"\xf5B"
HEADER_BYTES = 32
FRAME_BYTES = HEADER_BYTES + 4
"""The size of a block's header plus its checksum, in bytes."""
LENGTHS_VARY = 0xFFFFFFFF
"""The value of a length field when cell lengths differ and offsets are stored instead."""
BLOCK_BYTES_MAX = 1 << 30
"""The maximum size of a block in bytes. A reader treats a larger size as corruption."""
BLOCK_COUNT_MAX = 1 << 24
"""Maximum keys per block. An index block has one key for each block of its table."""

PLAIN = 1
WIDE_KEYS = 2
WIDE_VALUES = 4
FLAGS = PLAIN | WIDE_KEYS | WIDE_VALUES

HEADER = struct.Struct("<2sBBIIIIIII")


class BlockKind(enum.IntEnum):
    """The type of a block's contents."""

    DATA = 1
    INDEX = 2
    FILTER = 3
    RANGE_DELETES = 4
    PROPERTIES = 5


_KINDS = frozenset(BlockKind)


class BlockLayout:
    """The column layout of a block. Blocks with equal headers and fixed-length columns share one instance."""

    __slots__ = (
        "count",
        "find_bytes",
        "key_bytes",
        "keys_at",
        "keys_end",
        "kind",
        "payload_bytes",
        "plain",
        "prefix_bytes",
        "quick_bytes",
        "tails_at",
        "value_bytes",
        "value_offsets_at",
        "values_at",
        "values_end",
        "wide_keys",
        "wide_values",
    )
    kind: int
    payload_bytes: int
    count: int
    prefix_bytes: int
    key_bytes: int
    value_bytes: int

    def __init__(self, header: bytes) -> None:
        """Parses the first HEADER_BYTES of a block. Raises ValueError."""
        (
            magic,
            self.kind,
            zero,
            flags,
            self.payload_bytes,
            payload_bytes_copy,
            self.count,
            self.prefix_bytes,
            self.key_bytes,
            self.value_bytes,
        ) = HEADER.unpack(header)
        if magic != BLOCK_MAGIC:
            raise ValueError("no block begins here")
        if self.kind not in _KINDS or zero or flags > FLAGS:
            raise ValueError("its header names a kind or flags that are not known")
        # Keys are distinct, so all but one take at least one byte.
        if (
            self.payload_bytes > BLOCK_BYTES_MAX
            or payload_bytes_copy != self.payload_bytes
            or self.count > min(BLOCK_COUNT_MAX, self.payload_bytes + 1)
        ):
            raise ValueError("its header names sizes beyond the format's limits")
        self.plain = bool(flags & PLAIN)
        self.wide_keys = bool(flags & WIDE_KEYS)
        self.wide_values = bool(flags & WIDE_VALUES)
        self.find_bytes = 0 if self.key_bytes == LENGTHS_VARY else self.key_bytes
        """The length in bytes of every key without the shared prefix, or 0 if key lengths vary."""
        has_fixed_lengths = self.find_bytes != 0 and self.value_bytes != LENGTHS_VARY
        has_fast_path = self.plain and not self.prefix_bytes and has_fixed_lengths
        self.quick_bytes = self.find_bytes if has_fast_path else -1
        """The key length if all keys have one length and no prefix and all values have one length, otherwise -1."""

    def locate_columns(self, data: bytes) -> None:
        """Locates the columns in the complete block `data`. Raises ValueError."""
        end = HEADER_BYTES + self.payload_bytes
        at = HEADER_BYTES + self.prefix_bytes
        if self.key_bytes == LENGTHS_VARY:
            offset_bytes = 4 if self.wide_keys else 2
            at += offset_bytes * (self.count + 1)
            self.keys_at = at
            at += self._read_last_offset(data, at, end, self.wide_keys)
        else:
            self.keys_at = at
            at += self.count * self.key_bytes
        self.keys_end = at
        self.tails_at = self.keys_at + self.find_bytes - 1
        """The position of the first key's last byte, if all keys have the same length."""
        if not self.plain:
            at += self.count  # The column of kinds has one byte per entry.
        self.value_offsets_at = at
        if self.value_bytes == LENGTHS_VARY:
            offset_bytes = 4 if self.wide_values else 2
            at += offset_bytes * (self.count + 1)
            self.values_at = at
            at += self._read_last_offset(data, at, end, self.wide_values)
        else:
            self.values_at = at
            at += self.count * self.value_bytes
        self.values_end = at
        if at != end:
            raise ValueError(f"its columns end at {at}, its bytes at {end}")

    @staticmethod
    def _read_last_offset(data: bytes, at: int, end: int, wide: bool) -> int:
        if at > end:
            raise ValueError("its offsets are cut short")
        offset_bytes = 4 if wide else 2
        return int.from_bytes(data[at - offset_bytes : at], "little")

    @property
    def is_shareable(self) -> bool:
        """Whether all keys and all values have a fixed length, so that the header alone determines the layout."""
        return self.key_bytes != LENGTHS_VARY and self.value_bytes != LENGTHS_VARY


def block_size_from_header(header: bytes) -> int:
    """Returns a block's total size according to its header, which no checksum has verified yet.

    Raises ValueError.
    """
    if len(header) != HEADER_BYTES:
        raise ValueError("its header is cut short")
    return FRAME_BYTES + BlockLayout(header).payload_bytes
