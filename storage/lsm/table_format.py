"""The layout of a table file, its properties and its footer.

    data blocks | filter block | range deletes block | index block | properties block | footer (56)
    footer: magic 8, version u32, table id u64, offsets u64 of filter, range deletes, index and properties, CRC32C u32

The index has one key per data block, which is at least the block's last key and less than all later keys. Its entry is
the block's offset (u64). The range deletes block stores lower bounds as keys and upper bounds as entries.
"""

import struct
from dataclasses import dataclass, fields

import google_crc32c

from storage.engine import Corruption

TABLE_MAGIC = b"ORRERYTB"
TABLE_VERSION = 1
FOOTER_BYTES = 56
_FOOTER = struct.Struct("<8sIQQQQQ")
ID_DIGITS = 20
"""The width in digits of the table ID at the end of the properties block. No numeric property is longer."""
_CRC = struct.Struct("<I")
BLOCK_BYTES = 4096
"""Approximate size of a data block. Larger blocks scan slightly faster, but make every cold read more expensive."""
FILTER_BITS_PER_KEY = 12


@dataclass(frozen=True, slots=True)
class Footer:
    """The offsets of a table's sections."""

    table_id: int
    filter_at: int
    range_deletes_at: int
    index_at: int
    properties_at: int

    def encode(self) -> bytes:
        body = _FOOTER.pack(
            TABLE_MAGIC,
            TABLE_VERSION,
            self.table_id,
            self.filter_at,
            self.range_deletes_at,
            self.index_at,
            self.properties_at,
        )
        return body + _CRC.pack(google_crc32c.value(body))

    @staticmethod
    def decode(data: bytes, *, path: str, offset: int) -> "Footer":
        """Decodes the footer from `data`, the file's last bytes at `offset`. Raises Corruption."""
        if len(data) != FOOTER_BYTES or offset < 0:
            raise Corruption(path, max(0, offset), "the file is too short for a table")
        body = data[: _FOOTER.size]
        if google_crc32c.value(body) != _CRC.unpack_from(data, _FOOTER.size)[0]:
            raise Corruption(path, offset, "footer: its checksum is wrong")
        magic, version, table_id, *offsets = _FOOTER.unpack(body)
        if magic != TABLE_MAGIC:
            raise Corruption(path, offset, "footer: not a table")
        if version != TABLE_VERSION:
            raise Corruption(path, offset, f"footer: version {version} is not known; this is version {TABLE_VERSION}")
        footer = Footer(table_id, *offsets)
        if not footer.filter_at <= footer.range_deletes_at <= footer.index_at <= footer.properties_at <= offset:
            raise Corruption(path, offset, "footer: its offsets do not ascend")
        return footer


@dataclass(slots=True)
class TableProperties:
    """The table statistics that are available without reading data blocks."""

    table_id: int = 0
    """The table ID. The footer stores a second copy, so the ID survives the corruption of either one."""
    count: int = 0
    """The number of keys in the table, including those that have only tombstones or merge operands."""
    deletions: int = 0
    operands: int = 0
    """Number of keys with merge operands."""
    expiring: int = 0
    expires_ms_min: int = 0
    expires_ms_max: int = 0
    range_deletes: int = 0
    raw_bytes: int = 0
    """The uncompressed size in bytes of the keys and values."""
    data_blocks: int = 0
    data_bytes: int = 0
    created_ms: int = 0
    """The table's wall-clock creation time in milliseconds, or 0 if it is unknown."""
    operator: str = ""
    """The merge operator's name, or an empty string if there was none."""
    smallest: bytes = b""
    """The smallest key in the table, ignoring range deletions."""
    largest: bytes = b""
    """The last key, ignoring range deletions."""

    def encode(self) -> tuple[list[bytes], list[bytes]]:
        """Returns the sorted property names and their values."""
        pairs: dict[bytes, bytes] = {}
        for name in _FIELDS:
            value = getattr(self, name)
            if isinstance(value, int):
                value = b"%020d" % value if name == "table_id" else b"%d" % value
            elif isinstance(value, str):
                value = value.encode()
            pairs[name.encode()] = value
        names = sorted(pairs)
        assert names[-1] == b"table_id", "the table id must be the last property"
        return names, [pairs[name] for name in names]

    @staticmethod
    def decode(pairs: dict[bytes, bytes]) -> "TableProperties":
        """Decodes the properties, ignoring names that a later version added. Raises ValueError."""
        properties = TableProperties()
        for name in _FIELDS:
            text = pairs.get(name.encode())
            if text is None:
                raise ValueError(f"{name} is missing")
            default = getattr(properties, name)
            if isinstance(default, int):
                if not text.isdigit() or len(text) > ID_DIGITS:
                    raise ValueError(f"{name} is not a number")
                setattr(properties, name, int(text))
            else:
                setattr(properties, name, text.decode() if isinstance(default, str) else text)
        return properties


_FIELDS = [field.name for field in fields(TableProperties)]
