"""Lengths, strings and timestamps, from which all RDB values are built."""

from collections.abc import Iterator, Sequence
from itertools import chain
from mmap import mmap

import lzf

STRING_BYTES_MAX = 512 << 20
"""Maximum size of a decompressed string, which is also Redis's limit."""
_LZF_RATIO_MAX = 88
"""Maximum expansion ratio of LZF: three compressed bytes yield at most 264 bytes."""
_CACHED_LENGTH_MAX = 1024

# The first byte of a length or a string selects its encoding. A byte below `_LENGTH_14_BITS` is itself the length.
_LENGTH_14_BITS = 0x40
_LENGTH_32_BITS = 0x80
_LENGTH_64_BITS = 0x81
_STRING_INT8 = 0xC0
"""A string that is stored as a 1-byte integer. The next two codes stand for integers of 2 and 4 bytes."""
_STRING_LZF = 0xC3


class MalformedRdb(ValueError):
    """The bytes are not valid RDB."""


class UnsupportedRdb(MalformedRdb):
    """The bytes may be valid RDB, but they use a feature that the cache does not have."""


class _EncodedLengthCache(dict[int, bytes]):
    """Encoded lengths. Short ones are cached, so that `map` encodes them without a call into Python."""

    def __missing__(self, length: int) -> bytes:
        if length < 1 << 6:
            data = bytes([length])
        elif length < 1 << 14:
            data = (_LENGTH_14_BITS << 8 | length).to_bytes(2)
        elif length < 1 << 32:
            data = b"\x80" + length.to_bytes(4)  # _LENGTH_32_BITS
        else:
            data = b"\x81" + length.to_bytes(8)  # _LENGTH_64_BITS
        if length <= _CACHED_LENGTH_MAX:
            self[length] = data
        return data


encode_length = _EncodedLengthCache().__getitem__


def encode_string(text: bytes) -> bytes:
    """Encodes a string in RDB format, with its length prefix."""
    return encode_length(len(text)) + text


def interleave_columns(*columns: tuple[Sequence[bytes], bool]) -> bytes:
    """Interleaves columns row by row. Each column has a flag that says whether its cells get a length prefix."""
    cells: list[Iterator[bytes]] = []
    for column, is_string in columns:
        if is_string:
            cells.append(map(encode_length, map(len, column)))
        cells.append(iter(column))
    return b"".join(chain.from_iterable(zip(*cells, strict=True)))


def encode_timestamp_ms(time_ms: int) -> bytes:
    """Returns a Unix time in milliseconds in its fixed-size encoding."""
    return time_ms.to_bytes(8, "little", signed=True)


class RdbReader:
    """A cursor over RDB bytes. All methods raise MalformedRdb.

    No method allocates memory for a count that the input only announces: every element consumes input.
    """

    def __init__(self, data: bytes | mmap, end: int | None = None) -> None:
        self._data = data
        self.position = 0
        self.end = len(data) if end is None else end

    def read_bytes(self, size: int) -> bytes:
        start = self.position
        if start + size > self.end:
            raise MalformedRdb("the data is truncated")
        self.position += size
        return self._data[start : start + size]

    def read_byte(self) -> int:
        position = self.position
        if position >= self.end:
            raise MalformedRdb("the data is truncated")
        self.position += 1
        return self._data[position]

    def read_time_ms(self) -> int:
        return int.from_bytes(self.read_bytes(8), "little", signed=True)

    def read_length(self) -> int:
        """Reads a variable-length unsigned integer."""
        return self._decode_length(self.read_byte())

    def _decode_length(self, first: int) -> int:
        if first < _LENGTH_14_BITS:
            return first
        if first < _LENGTH_32_BITS:
            high_bits = first & 0x3F
            return high_bits << 8 | self.read_byte()
        if first <= _LENGTH_64_BITS:
            size = 4 if first == _LENGTH_32_BITS else 8
            return int.from_bytes(self.read_bytes(size))
        raise MalformedRdb("invalid length encoding")

    def read_string(self) -> bytes:
        """Reads a string, which may be stored as an integer or compressed."""
        first = self.read_byte()
        if first < _STRING_INT8:
            return self.read_bytes(self._decode_length(first))
        if first < _STRING_LZF:
            integer_bytes = 1 << (first - _STRING_INT8)
            return b"%d" % int.from_bytes(self.read_bytes(integer_bytes), "little", signed=True)
        if first > _STRING_LZF:
            raise MalformedRdb("invalid string encoding")
        compressed_size = self.read_length()
        size = self.read_length()
        return _decompress(self.read_bytes(compressed_size), size)

    def read_strings(self, count: int) -> list[bytes]:
        data = self._data
        position = self.position
        end = self.end
        strings = list[bytes]()
        for _ in range(count):
            if position < end and (size := data[position]) < _LENGTH_14_BITS:  # Short strings, inlined for speed.
                position += size + 1
                strings.append(data[position - size : position])
            else:
                self.position = position
                strings.append(self.read_string())
                position = self.position
        if position > end:
            raise MalformedRdb("the data is truncated")
        self.position = position
        return strings


def _decompress(data: bytes, size: int) -> bytes:
    if not 0 < size <= min(len(data) * _LZF_RATIO_MAX, STRING_BYTES_MAX):
        raise MalformedRdb("invalid size of a compressed string")
    try:
        text: bytes | None = lzf.decompress(data, size)
    except ValueError:
        text = None
    if text is None or len(text) != size:
        raise MalformedRdb("invalid compressed string")
    return text
