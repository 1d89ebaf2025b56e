"""RDB files: a header, a sequence of records, and a checksum."""

from collections.abc import Iterator
from mmap import mmap
from typing import NamedTuple

from services.cache.rdb.crc64 import CHECKSUM_BYTES, crc64
from services.cache.rdb.primitives import (
    MalformedRdb,
    RdbReader,
    UnsupportedRdb,
    encode_length,
    encode_string,
    encode_timestamp_ms,
)
from services.cache.rdb.values import OPCODE_FUNCTION, VERSION_VALKEY_9, is_known_version, read_value

_HEADER_BYTES = 9
_FIRST_VERSION_WITH_CHECKSUM = 5
_CHECKSUM_STEP_BYTES = 1 << 20
_KEY_METADATA = 243
_SLOT_INFO = 244
_MODULE_AUX = 247
_IDLE = 248
_FREQUENCY = 249
_AUX = 250
_RESIZE_DB = 251
_DEADLINE_MS = 252
_DEADLINE_S = 253
_SELECT_DB = 254
_EOF = 255
_SKIPPED_LENGTHS = {_SLOT_INFO: 3, _IDLE: 1, _RESIZE_DB: 2}
"""Opcodes that are only hints, with the number of integers that follow each."""
_MODULE_INTEGER_OPCODES = frozenset({1, 2})
_MODULE_FLOAT_BYTES = {3: 4, 4: 8}
"""The sizes of a float and a double in module data, by opcode."""
_MODULE_STRING_OPCODE = 5

END_OF_FILE = bytes([_EOF])


class KeyRecord(NamedTuple):
    """A key of an RDB file."""

    database: int
    key: bytes
    deadline_ms: int | None
    value: object


class LibraryRecord(NamedTuple):
    """A Redis function library stored in an RDB file."""

    code: bytes


class RdbFile:
    """A reader of an RDB file of Redis or Valkey."""

    def __init__(self, data: bytes | mmap) -> None:
        """Opens an RDB file and verifies its header and checksum. Raises MalformedRdb."""
        header = data[:_HEADER_BYTES]
        digits = header.removeprefix(b"VALKEY" if header.startswith(b"VALKEY") else b"REDIS")
        if len(header) < _HEADER_BYTES or digits == header or not digits.isdigit():
            raise MalformedRdb("it is not an RDB file")
        self.version = int(digits)
        if not is_known_version(self.version):
            raise UnsupportedRdb(f"the cache does not support RDB version {self.version}")
        self.size = len(data)
        end = self.size - (CHECKSUM_BYTES if self.version >= _FIRST_VERSION_WITH_CHECKSUM else 0)
        if end <= _HEADER_BYTES or data[end - 1] != _EOF:
            raise MalformedRdb("the file is truncated")
        if any(data[end:]):  # A server with `rdbchecksum no` writes zeros.
            checksum = b""
            for start in range(0, end, _CHECKSUM_STEP_BYTES):
                checksum = crc64(data[start : min(start + _CHECKSUM_STEP_BYTES, end)], checksum)
            if checksum != data[end:]:
                raise MalformedRdb("the checksum is wrong")
        self._reader = RdbReader(data, end)
        self.auxiliary: dict[bytes, bytes] = {}
        """The file's metadata, such as `redis-ver`, as far as `records` has read it."""

    @property
    def position(self) -> int:
        """The number of bytes that `records` has read."""
        return self._reader.position

    def records(self) -> Iterator[KeyRecord | LibraryRecord]:
        """Yields the keys and libraries in file order. Raises MalformedRdb."""
        reader = self._reader
        database = 0
        deadline_ms = None
        reader.position = _HEADER_BYTES
        while (opcode := reader.read_byte()) != _EOF:
            if opcode < _KEY_METADATA:
                key = reader.read_string()
                try:
                    value = read_value(reader, opcode, self.version)
                except MalformedRdb as error:
                    quoted_key = repr(key[:100])[1:]  # Without the `b` prefix.
                    raise type(error)(f"key {quoted_key} in database {database}: {error}") from error
                yield KeyRecord(database, key, deadline_ms, value)
                deadline_ms = None
            elif opcode == _DEADLINE_MS:
                deadline_ms = reader.read_time_ms()
            elif opcode == _DEADLINE_S:
                deadline_ms = 1000 * int.from_bytes(reader.read_bytes(4), "little", signed=True)
            elif opcode == _SELECT_DB:
                database = reader.read_length()
            elif opcode == OPCODE_FUNCTION:
                yield LibraryRecord(reader.read_string())
            else:
                self._read_metadata_record(opcode)
        if reader.position != reader.end:
            raise MalformedRdb("trailing bytes after the end of the file")

    def _read_metadata_record(self, opcode: int) -> None:
        """Stores an auxiliary field, or skips a hint or module state. Raises Unsupported for other opcodes."""
        reader = self._reader
        if opcode in _SKIPPED_LENGTHS:
            for _ in range(_SKIPPED_LENGTHS[opcode]):
                reader.read_length()
        elif opcode == _FREQUENCY:
            reader.read_byte()
        elif opcode == _AUX:
            name, value = reader.read_strings(2)
            self.auxiliary[name] = value
        elif opcode == _MODULE_AUX:
            self._skip_module_state()
        elif opcode == _KEY_METADATA and self.version == VERSION_VALKEY_9:
            raise UnsupportedRdb("the file was saved during a slot migration; save it again after the migration")
        else:
            what = "module metadata on keys" if opcode == _KEY_METADATA else f"RDB opcode {opcode}"
            raise UnsupportedRdb(f"the cache does not support {what}")

    def _skip_module_state(self) -> None:
        """Skips a module's global state. The modules bundled with Redis 8 write some even when they are unused."""
        reader = self._reader
        _module_id = reader.read_length()
        while opcode := reader.read_length():
            if opcode in _MODULE_INTEGER_OPCODES:
                reader.read_length()
            elif opcode in _MODULE_FLOAT_BYTES:
                reader.read_bytes(_MODULE_FLOAT_BYTES[opcode])
            elif opcode == _MODULE_STRING_OPCODE:
                reader.read_string()
            else:
                raise MalformedRdb("invalid module data")


def encode_header(version: int) -> bytes:
    """Returns the header of an RDB file."""
    return b"REDIS%04d" % version


def encode_library(code: bytes) -> bytes:
    """Returns the RDB record that stores a Redis function library."""
    return bytes([OPCODE_FUNCTION]) + encode_string(code)


def encode_select_db(database: int) -> bytes:
    """Returns the RDB record that selects the database of the following keys."""
    return bytes([_SELECT_DB]) + encode_length(database)


def encode_key_prefix(key: bytes, deadline_ms: int | None, kind: int) -> bytes:
    """Encodes the part of an RDB key record that precedes the value: expiration time, value type and key."""
    deadline = b"" if deadline_ms is None else bytes([_DEADLINE_MS]) + encode_timestamp_ms(deadline_ms)
    return b"%b%c%b" % (deadline, kind, encode_string(key))
