"""The volume file format.

    volume = header, record*
    record = header, checksum of each block of the data, data

A record is a needle, or marks another record as invalid. The data is divided into blocks of BLOCK_BYTES, with a shorter
last block. Their CRC32Cs are stored together before the data, so a range can be verified by reading only its blocks,
and an entire needle takes one read and no copy.

A record header's checksum also covers the volume's random id and the record's offset. Stale file system blocks, or a
volume image that a user stores as data, are therefore never mistaken for records.
"""

import errno
import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple, TypeAlias

from awscrt.checksums import crc32c

Buffer: TypeAlias = bytes | bytearray | memoryview

KEY_BYTES = 20
BLOCK_BYTES = 64 << 10
LENGTH_MAX = 64 << 20

VOLUME_ID_BYTES = 8
REPLACED_MAX = 16
_VOLUME = struct.Struct(f"<8s{VOLUME_ID_BYTES}s{VOLUME_ID_BYTES * REPLACED_MAX}sI")
_VOLUME_MAGIC = b"ORRVOL01"
VOLUME_HEADER_BYTES = _VOLUME.size

RECORD_MAGIC = b"\xf5NDL"
_RECORD = struct.Struct(f"<4sBB{KEY_BYTES}sIQI{VOLUME_ID_BYTES}sI")
_SUM = struct.Struct("<I")
HEADER_BYTES = _RECORD.size + _SUM.size

NEEDLE = 1
TOMBSTONE = 2
"""The record kind that marks the needle at `target_offset` of volume `target` as deleted or corrupt."""
GAP = 3
"""The record kind that tells readers to skip the next `length` bytes: unacknowledged, torn records."""


class NeedleCorrupted(OSError):
    """A stored needle is corrupt."""

    def __init__(self, path: str, offset: int, what: str) -> None:
        super().__init__(errno.EIO, f"{what} at {offset}", path)
        self.path = path
        self.offset = offset


class VolumeHeader(NamedTuple):
    """The header of a volume file."""

    volume_id: bytes
    replaced: tuple[bytes, ...] = ()
    """The ids of the volumes whose live needles were all copied into this one."""

    def encode(self) -> bytes:
        head = _VOLUME.pack(_VOLUME_MAGIC, self.volume_id, b"".join(self.replaced), 0)[: -_SUM.size]
        return head + _SUM.pack(crc32c(head))


def decode_volume_header(data: bytes) -> VolumeHeader | None:
    """Decodes a volume header, or returns None if it is invalid."""
    if len(data) != VOLUME_HEADER_BYTES:
        return None
    magic, volume_id, replaced, checksum = _VOLUME.unpack(data)
    if magic != _VOLUME_MAGIC or checksum != crc32c(data[: -_SUM.size]):
        return None
    ids = (replaced[start : start + VOLUME_ID_BYTES] for start in range(0, len(replaced), VOLUME_ID_BYTES))
    replaced_ids = tuple(slot for slot in ids if any(slot))  # Unused slots contain zeros.
    return VolumeHeader(volume_id, replaced_ids)


class NeedleRecord(NamedTuple):
    """The header of a needle record in a volume file."""

    kind: int
    tag: int
    """A byte that the store keeps for its caller and does not interpret."""
    key: bytes
    length: int
    """The data size in bytes."""
    time_ms: int
    """The wall-clock time at which the needle was first stored."""
    synced: int = 0
    """The number of volume bytes that were durable when this record was written."""
    target: bytes = bytes(VOLUME_ID_BYTES)
    target_offset: int = 0

    @property
    def size_bytes(self) -> int:
        """The size of the needle record in bytes, including its header and checksums."""
        return record_bytes(self.length) if self.kind == NEEDLE else HEADER_BYTES + self.length

    def encode(self, volume_id: bytes, offset: int, synced: int) -> bytes:
        """Encodes the header for `offset` in a volume whose first `synced` bytes are durable."""
        kind, tag, key, length, time_ms, _synced, target, target_offset = self
        head = _RECORD.pack(RECORD_MAGIC, kind, tag, key, length, time_ms, synced, target, target_offset)
        return head + _SUM.pack(crc32c(head, _crc_seed(volume_id, offset)))


def decode_record(data: Buffer, position: int, volume_id: bytes, offset: int) -> NeedleRecord | None:
    """Decodes the header at `position` of `data`, which is at `offset` in the volume. Returns None if invalid."""
    end = position + _RECORD.size
    if data[position : position + len(RECORD_MAGIC)] != RECORD_MAGIC or end + _SUM.size > len(data):
        return None
    (stored_checksum,) = _SUM.unpack_from(data, end)
    if stored_checksum != crc32c(data[position:end], _crc_seed(volume_id, offset)):
        return None
    fields = _RECORD.unpack_from(data, position)[1:]  # Without the magic number.
    return NeedleRecord._make(fields)


def _crc_seed(volume_id: bytes, offset: int) -> int:
    return int.from_bytes(volume_id[:4], "little") ^ offset


def data_offset(length: int) -> int:
    """Returns the offset of a needle's data relative to its header."""
    block_count = -(-length // BLOCK_BYTES)
    return HEADER_BYTES + _SUM.size * block_count


def record_bytes(length: int) -> int:
    """Returns the total size in bytes of the record of a needle with `length` bytes of data."""
    return data_offset(length) + length


def block_checksums(data: Sequence[Buffer]) -> bytes:
    """Returns the block checksums of the concatenated buffers, regardless of the buffer boundaries."""
    sums: list[int] = []
    checksum = 0
    remaining = BLOCK_BYTES
    for chunk in data:
        if len(chunk) <= remaining:
            # Common case: the buffer fits in the current block.
            checksum = crc32c(chunk, checksum)
            remaining -= len(chunk)
        else:
            view = memoryview(chunk)
            start = 0
            while start < len(view):
                if not remaining:
                    sums.append(checksum)
                    checksum = 0
                    remaining = BLOCK_BYTES
                block = view[start : start + remaining]
                checksum = crc32c(block, checksum)
                start += len(block)
                remaining -= len(block)
    if remaining < BLOCK_BYTES:
        sums.append(checksum)
    return struct.pack(f"<{len(sums)}I", *sums)


def find_corrupt_block(sums: Buffer, blocks: memoryview, first: int = 0) -> int | None:
    """Returns the number of the first block that fails its checksum, or None. `blocks` starts at block `first`."""
    for start in range(0, len(blocks), BLOCK_BYTES):
        number = first + start // BLOCK_BYTES
        (stored_checksum,) = _SUM.unpack_from(sums, _SUM.size * number)
        if crc32c(blocks[start : start + BLOCK_BYTES]) != stored_checksum:
            return number
    return None


def find_magic(data: bytes) -> Iterator[int]:
    """Yields every position of the record magic number, where a record may begin."""
    position = data.find(RECORD_MAGIC)
    while position >= 0:
        yield position
        position = data.find(RECORD_MAGIC, position + 1)
