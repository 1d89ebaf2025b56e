"""Encodes and decodes values, and the DUMP payloads that wrap them.

A payload is a type byte, the value, the RDB version (2 bytes) and a checksum. The cache writes the oldest version that
can hold the value, so that as many servers as possible accept it.
"""

import math
import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from typing import Any, TypeVar

from services.cache.rdb.crc64 import CHECKSUM_BYTES, crc64
from services.cache.rdb.packed import decode_intset, decode_listpack, decode_ziplist
from services.cache.rdb.primitives import (
    MalformedRdb,
    RdbReader,
    UnsupportedRdb,
    encode_length,
    encode_string,
    encode_timestamp_ms,
    interleave_columns,
)
from services.cache.rdb.redis_streams import STREAM_7_0, STREAM_TYPES, encode_stream, read_stream
from services.cache.rdb.streams import decode_native_stream, encode_native_stream
from services.cache.values.hash import FIELD_DEADLINE_MS_MAX, ExpiringHash, Hash
from services.cache.values.list import ListValue
from services.cache.values.set import SetValue
from services.cache.values.sorted_set import SortedSet
from services.cache.values.stream import Stream

VERSION_5_0 = 9
VERSION_7_0 = 10
VERSION_7_2 = 11
VERSION_7_4 = 12
VERSION_8_8 = 14
"""RDB versions, named after the Redis release that introduced them. Valkey 8 writes VERSION_7_2."""
VERSION_VALKEY_9 = 80
"""The RDB version of Valkey 9, whose type codes above 21 differ in meaning from those of Redis."""
OPCODE_FUNCTION = 245

_FOOTER_BYTES = 2 + CHECKSUM_BYTES
_STRING = 0
_LIST = 1
_SET = 2
_HASH = 4
_SORTED_SET = 5
_HASH_WITH_DEADLINES = 24
_SHARED_TYPE_MAX = 21
"""The highest type code that has the same meaning in Redis and in Valkey."""
_VALKEY_HASH_WITH_DEADLINES = 22
_NATIVE_STREAM = 0xE0
"""The RDB type number of this cache's own stream encoding (`streams.py`). Redis does not use it."""
_UNSUPPORTED_TYPES = {6: "a module type", 7: "a module type", 28: "the array type", 243: "module metadata"}
_DOUBLE = struct.Struct("<d")
_PACKED_CONTAINER = 2
_INFINITE_SCORES = {254: math.inf, 255: -math.inf}
"""The special lengths of a score that is stored as text. No text follows them."""

CollectionT = TypeVar("CollectionT", ListValue, SetValue, Hash, SortedSet)


def is_known_version(version: int) -> bool:
    """Returns whether the cache reads this RDB version."""
    return version <= VERSION_8_8 or version == VERSION_VALKEY_9


# ---- Writing


def encode_value(value: object) -> bytes:
    """Returns the type byte and the value as snapshots store them: streams have the cache's own encoding."""
    if type(value) is Stream:
        return bytes([_NATIVE_STREAM]) + encode_string(encode_native_stream(value))
    return b"".join(encode_value_parts(value))


def encode_dump(value: object) -> bytes:
    """Returns the DUMP payload of a value."""
    if type(value) is ExpiringHash:
        version = VERSION_7_4
    elif type(value) is Stream:
        version = VERSION_7_0
    else:
        version = VERSION_5_0
    return _with_footer(encode_value_parts(value), version)


def wrap_as_dump(encoded: bytes) -> bytes:
    """Returns the output of `encode_value` as a payload for this cache's RESTORE."""
    return _with_footer([encoded], VERSION_7_4)


def encode_function_dump(codes: Iterable[bytes]) -> bytes:
    """Returns the FUNCTION DUMP payload of function libraries."""
    return _with_footer([bytes([OPCODE_FUNCTION]) + encode_string(code) for code in codes], VERSION_5_0)


def _with_footer(parts: Sequence[bytes | bytearray], version: int) -> bytes:
    parts = [*parts, version.to_bytes(2, "little")]
    checksum = b""
    for part in parts:
        checksum = crc64(part, checksum)
    return b"".join([*parts, checksum])


def encode_value_parts(value: object) -> Sequence[bytes | bytearray]:
    """Returns a value in Redis's encoding. The first part is the type byte. A string is not copied."""
    match value:
        case bytes() | bytearray():
            return bytes([_STRING]), encode_length(len(value)), value
        case ListValue():
            kind = _LIST
            rows = interleave_columns((list(value), True))
        case ExpiringHash():
            return _encode_expiring_hash(value)
        case Hash():
            fields, values = value.members_and_values()
            kind = _HASH
            rows = interleave_columns((fields, True), (values, True))
        case SetValue():
            kind = _SET
            rows = interleave_columns((value.keys(), True))
        case SortedSet():
            members, scores = value.members_and_values()
            kind = _SORTED_SET
            rows = interleave_columns((members, True), (list(map(_DOUBLE.pack, scores)), False))
        case Stream():
            return bytes([STREAM_7_0]), b"".join(encode_stream(value))
        case _:
            raise TypeError(type(value))
    return bytes([kind]), encode_length(len(value)), rows


def _encode_expiring_hash(value: ExpiringHash) -> Sequence[bytes]:
    """Encodes a hash, prefixing each field with its expiry time minus the earliest one plus 1 (0: none)."""
    first_ms = value.first_deadline_ms
    fields, values = value.members_and_values()
    expiring_fields, deadlines_ms = value.deadlines.members_and_values()
    offsets = {
        field: int(deadline_ms) - first_ms + 1 for field, deadline_ms in zip(expiring_fields, deadlines_ms, strict=True)
    }
    prefixes = [encode_length(offsets.get(field, 0)) for field in fields]
    rows = interleave_columns((prefixes, False), (fields, True), (values, True))
    return bytes([_HASH_WITH_DEADLINES]), encode_timestamp_ms(first_ms), encode_length(len(fields)), rows


# ---- Reading


def dump_payload_version(payload: bytes) -> int:
    """Returns the RDB version in the footer of a DUMP payload."""
    return int.from_bytes(payload[-_FOOTER_BYTES:-CHECKSUM_BYTES], "little")


def is_valid_dump(payload: bytes) -> bool:
    """Returns whether a payload has a known version and a correct checksum."""
    if len(payload) <= _FOOTER_BYTES or not is_known_version(dump_payload_version(payload)):
        return False
    # The CRC of data followed by its own checksum is zero, so the payload need not be sliced.
    return not any(crc64(payload))


def decode_dump(payload: bytes) -> object:
    """Returns the value of a payload that `is_valid_dump` has accepted. Raises MalformedRdb."""
    return _read_single_value(RdbReader(payload, len(payload) - _FOOTER_BYTES), dump_payload_version(payload))


def decode_value(data: bytes) -> object:
    """Decodes the output of `encode_value`. Raises MalformedRdb."""
    return _read_single_value(RdbReader(data), VERSION_7_4)


def decode_function_dump(payload: bytes) -> list[bytes]:
    """Returns the source code of the libraries in a payload that `is_valid_dump` has accepted. Raises MalformedRdb."""
    reader = RdbReader(payload, len(payload) - _FOOTER_BYTES)
    codes = list[bytes]()
    while reader.position < reader.end:
        if reader.read_byte() != OPCODE_FUNCTION:
            raise MalformedRdb("given type is not a function")
        try:
            codes.append(reader.read_string())
        except MalformedRdb as error:
            raise MalformedRdb("failed loading the given functions payload") from error
    return codes


def _read_single_value(reader: RdbReader, version: int) -> object:
    value = read_value(reader, reader.read_byte(), version)
    if reader.position != reader.end:
        raise MalformedRdb("trailing bytes after the value")
    return value


def read_value(reader: RdbReader, kind: int, version: int) -> object:
    """Reads a value of the RDB type `kind`. Raises MalformedRdb."""
    if kind == _STRING:
        return reader.read_string()
    try:
        if version == VERSION_VALKEY_9 and kind > _SHARED_TYPE_MAX:
            if kind == _VALKEY_HASH_WITH_DEADLINES:
                return _read_valkey_hash(reader)
        elif kind in _COLLECTIONS:
            read, build = _COLLECTIONS[kind]
            return build(read(reader))
        elif kind in STREAM_TYPES:
            return read_stream(reader, kind)
        elif kind == _NATIVE_STREAM:
            return decode_native_stream(reader.read_string())
    except (ValueError, IndexError) as error:
        raise MalformedRdb(str(error)) from error
    type_name = _UNSUPPORTED_TYPES.get(kind, f"RDB type {kind}")
    raise UnsupportedRdb(f"the cache does not support {type_name}")


def _read_strings(reader: RdbReader) -> list[bytes]:
    return reader.read_strings(reader.read_length())


def _read_pairs(reader: RdbReader) -> list[bytes]:
    return reader.read_strings(2 * reader.read_length())


def _read_listpack(reader: RdbReader) -> list[bytes]:
    return list(decode_listpack(reader.read_string()))


def _read_ziplist(reader: RdbReader) -> list[bytes]:
    return list(decode_ziplist(reader.read_string()))


def _read_intset(reader: RdbReader) -> list[bytes]:
    return list(decode_intset(reader.read_string()))


def _read_ziplist_nodes(reader: RdbReader) -> list[bytes]:
    return list(chain.from_iterable(map(decode_ziplist, _read_strings(reader))))


def _read_listpack_nodes(reader: RdbReader) -> list[bytes]:
    """Reads a quicklist whose nodes are each a listpack (container type 2) or one large element (type 1)."""
    elements = list[bytes]()
    for _ in range(reader.read_length()):
        container = reader.read_length()
        if container == _PACKED_CONTAINER:
            elements += _read_listpack(reader)
        else:
            elements.append(reader.read_string())
    return elements


def _read_scored_members(reader: RdbReader) -> list[bytes | float]:
    cells = list[bytes | float]()
    for _ in range(reader.read_length()):
        cells += reader.read_string(), _DOUBLE.unpack(reader.read_bytes(8))[0]
    return cells


def _read_members_with_text_scores(reader: RdbReader) -> list[bytes | float]:
    cells = list[bytes | float]()
    for _ in range(reader.read_length()):
        member = reader.read_string()
        size = reader.read_byte()
        score = _INFINITE_SCORES[size] if size in _INFINITE_SCORES else float(reader.read_bytes(size))
        cells += member, score
    return cells


def _read_fields_with_deadlines(reader: RdbReader) -> list[bytes | int]:
    cells = list[bytes | int]()
    first_ms = reader.read_time_ms()
    for _ in range(reader.read_length()):
        offset = reader.read_length()
        deadline_ms = first_ms + offset - 1 if offset else 0
        field = reader.read_string()
        value = reader.read_string()
        cells += field, value, deadline_ms
    return cells


def _read_listpack_with_deadlines(reader: RdbReader) -> list[bytes]:
    reader.read_time_ms()  # The earliest deadline.
    return _read_listpack(reader)


def _read_valkey_hash(reader: RdbReader) -> Hash:
    cells = list[bytes | int]()
    for _ in range(reader.read_length()):
        field = reader.read_string()
        value = reader.read_string()
        deadline_ms = reader.read_time_ms()
        if deadline_ms == -1:  # The field does not expire.
            cells += field, value, 0
        else:
            cells += field, value, min(max(deadline_ms, 1), FIELD_DEADLINE_MS_MAX)
    return _build_expiring_hash(cells)


def _check_element_count(value: CollectionT, count: int) -> CollectionT:
    if not count or len(value) != count:
        raise MalformedRdb("a collection is empty or has duplicate elements")
    return value


def _build_list(elements: Sequence[bytes]) -> ListValue:
    return _check_element_count(ListValue.from_elements(elements), len(elements))


def _build_set(members: Sequence[bytes]) -> SetValue:
    return _check_element_count(SetValue.from_members(members), len(members))


def _build_hash(cells: Sequence[bytes]) -> Hash:
    return _hash_from_columns(cells[::2], cells[1::2])


def _hash_from_columns(fields: Sequence[bytes], values: Sequence[bytes]) -> Hash:
    if not fields or not len(fields) == len(values) == len(set(fields)):
        raise MalformedRdb("a hash is empty or has duplicate fields")
    return Hash.from_columns(fields, values)


def _build_expiring_hash(cells: Sequence[Any]) -> Hash:
    """Builds a hash from triples of field, value and deadline. The deadline 0 means none."""
    fields = cells[::3]
    plain = _hash_from_columns(fields, cells[1::3])
    deadlines_ms = map(int, cells[2::3])
    deadlines = [(field, ms) for field, ms in zip(fields, deadlines_ms, strict=True) if ms]
    if not all(0 < ms <= FIELD_DEADLINE_MS_MAX for _, ms in deadlines):
        raise MalformedRdb("invalid field deadline")
    if not deadlines:
        return plain
    value = ExpiringHash.from_plain_hash(plain)
    value.deadlines = SortedSet.from_pairs(deadlines)
    return value


def _build_sorted_set(cells: Sequence[Any]) -> SortedSet:
    scores = dict(zip(cells[::2], map(float, cells[1::2]), strict=True))
    if any(map(math.isnan, scores.values())):
        raise MalformedRdb("a score is NaN")
    return _check_element_count(SortedSet.from_pairs(scores.items()), len(cells) // 2)


_COLLECTIONS: Mapping[int, tuple[Callable[[RdbReader], Sequence[Any]], Callable[[Sequence[Any]], object]]] = {
    1: (_read_strings, _build_list),
    2: (_read_strings, _build_set),
    3: (_read_members_with_text_scores, _build_sorted_set),
    4: (_read_pairs, _build_hash),
    5: (_read_scored_members, _build_sorted_set),
    10: (_read_ziplist, _build_list),
    11: (_read_intset, _build_set),
    12: (_read_ziplist, _build_sorted_set),
    13: (_read_ziplist, _build_hash),
    14: (_read_ziplist_nodes, _build_list),
    16: (_read_listpack, _build_hash),
    17: (_read_listpack, _build_sorted_set),
    18: (_read_listpack_nodes, _build_list),
    20: (_read_listpack, _build_set),
    24: (_read_fields_with_deadlines, _build_expiring_hash),
    25: (_read_listpack_with_deadlines, _build_expiring_hash),
}
"""Maps the RDB type of a collection to the functions that read its elements and build the value."""
