"""Reads and writes the segment files of tantivy that have a section for each field.

Such a file consists of the sections, their table, the size of the table, and the footer of every segment file.
"""

import struct
from collections.abc import Iterator
from itertools import pairwise
from typing import BinaryIO

from services.search.engine.real.checksums import footer_start

_U32 = struct.Struct("<I")
_LAST_BYTE = 0x80
"""Marks the last byte of a variable-length integer. Each byte has seven bits of the value, lowest first."""


def read_sections(file: BinaryIO) -> dict[int, range]:
    """Returns the offsets of each section by field number."""
    table_end = file.seek(footer_start(file) - _U32.size)
    [table_bytes] = _U32.unpack(file.read(_U32.size))
    table_start = file.seek(table_end - table_bytes)
    table = iter(file.read(table_bytes))
    fields = []
    starts = []
    start = 0
    for _ in range(_next_varint(table)):
        start += _next_varint(table)
        starts.append(start)
        field_bytes = [next(table) for _ in range(_U32.size)]
        fields.append(int.from_bytes(field_bytes, "little"))
        _next_varint(table)  # The index of the section within its field.
    sections = [range(start, end) for start, end in pairwise([*starts, table_start])]
    return dict(zip(fields, sections, strict=True))


def encode_sections(sections: dict[int, bytes]) -> bytes:
    """Returns a file with the given section for each field number, without its footer."""
    table = bytearray(_varint(len(sections)))
    previous_bytes = 0
    for field, section in sections.items():
        table += _varint(previous_bytes) + _U32.pack(field) + _varint(0)
        previous_bytes = len(section)
    return b"".join([*sections.values(), table, _U32.pack(len(table))])


def _next_varint(data: Iterator[int]) -> int:
    value = 0
    for position, byte in enumerate(data):
        value |= (byte % _LAST_BYTE) << (7 * position)
        if byte >= _LAST_BYTE:
            break
    return value


def _varint(value: int) -> bytes:
    rest, low_bits = divmod(value, _LAST_BYTE)
    if not rest:
        return bytes([low_bits + _LAST_BYTE])
    return bytes([low_bits]) + _varint(rest)
