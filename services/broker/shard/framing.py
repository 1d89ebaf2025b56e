"""The framing of Kafka record batches for the segmented log."""

import struct

import google_crc32c

from services.broker.wire.batch import CRC_START, HEADER_BYTES, LENGTH_OFFSET, MAGIC
from storage.log import BatchHeader

_FRAME = struct.Struct(">qi4xb6xi8xq18x")
"""The fields of `wire.batch.HEADER` that frame a batch. Reads parse them for each batch."""
_CRC = struct.Struct(f">{CRC_START - 4}xI")


class RecordBatchFraming:
    """Implements `storage.log.Framing` for record batches."""

    header_bytes = HEADER_BYTES

    def parse_header(self, data: bytes, position: int) -> BatchHeader | None:
        try:
            base_offset, length, magic, last_offset_delta, max_timestamp = _FRAME.unpack_from(data, position)
        except struct.error:
            return None
        if magic != MAGIC or length < HEADER_BYTES - LENGTH_OFFSET or last_offset_delta < 0:
            return None
        return BatchHeader(length + LENGTH_OFFSET, base_offset, base_offset + last_offset_delta, max_timestamp)

    def is_intact(self, data: bytes, position: int, size_bytes: int) -> bool:
        checked = data[position + CRC_START : position + size_bytes]
        return bool(google_crc32c.value(checked) == _CRC.unpack_from(data, position)[0])
