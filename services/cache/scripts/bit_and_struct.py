"""The bit and struct libraries of scripts, which Lua 5.1 cannot implement efficiently.

Arguments are strings or numbers. A function raises ValueError with the error message for the script.
"""

import math
import re
import struct
from collections.abc import Iterator
from typing import Any

INTEGER_BYTES_MAX = 32
RESULTS_MAX = 7900
"""Maximum number of values that one call returns to Lua, whose stack has 8,000 slots for a C function."""
_OPTION = re.compile(rb"(.)([0-9]{0,9})", re.DOTALL)
_SIZES = {b"b": 1, b"h": 2, b"i": 4, b"l": 8, b"t": 8, b"f": 4, b"d": 8}


def to_number(value: Any, position: int, name: bytes) -> float:
    """Converts argument `position` of the Lua function `name` to a number. Raises ValueError."""
    try:
        return value if type(value) is int else float(value)
    except (TypeError, ValueError):
        kind = "no value" if value is None else "string"
        raise ValueError(f"bad argument #{position} to '{name.decode()}' (number expected, got {kind})") from None


def _to_string(value: Any, position: int, name: str) -> bytes:
    if value is None:
        raise ValueError(f"bad argument #{position} to '{name}' (string expected, got no value)")
    return value if isinstance(value, bytes) else b"%.14g" % float(value)


def run_bit_operation(name: bytes, *arguments: Any) -> int | bytes:
    """Runs a function of the `bit` library on 32-bit integers, and returns a signed result."""
    numbers = [to_number(value, position, name) for position, value in enumerate(arguments or (None,), 1)]
    first, *others = [round(each) & 0xFFFFFFFF if math.isfinite(each) else 0 for each in numbers]
    shift = others[0] & 31 if others else 0
    match name:
        case b"band":
            for other in others:
                first &= other
        case b"bor":
            for other in others:
                first |= other
        case b"bxor":
            for other in others:
                first ^= other
        case b"bnot":
            first = ~first
        case b"lshift":
            first <<= shift
        case b"rshift":
            first >>= shift
        case b"arshift":
            first = _to_int32(first) >> shift
        case b"rol":
            first = first << shift | first >> 32 - shift
        case b"ror":
            first = first >> shift | first << 32 - shift
        case b"bswap":
            first = int.from_bytes(first.to_bytes(4, "little"), "big")
        case b"tohex":
            digits = _to_int32(others[0]) if others else 8
            text = b"%08x" % first if digits >= 0 else b"%08X" % first
            return text[8 - min(abs(digits), 8) :]
    return _to_int32(first)


def _to_int32(word: int) -> int:
    return ((word & 0xFFFFFFFF) ^ 0x80000000) - 0x80000000


def encode_msgpack_float(value: float) -> bytes:
    """Encodes a float in MessagePack, in single precision if that is exact."""
    if not math.isfinite(value) or (abs(value) < 3e38 and struct.unpack(">f", struct.pack(">f", value))[0] == value):
        return struct.pack(">Bf", 0xCA, value)
    return struct.pack(">Bd", 0xCB, value)


def unpack_float(data: bytes) -> float:
    """Decodes a MessagePack float of four or eight bytes."""
    return float(struct.unpack(">f" if len(data) == 4 else ">d", data)[0])


def _parse_format(template: Any, name: str) -> Iterator[tuple[bytes, int, int, str]]:
    """Yields the letter, size (-1 if omitted), alignment and byte order of each option in a Lua struct format."""
    order = "<"
    alignment = 1
    for match in _OPTION.finditer(_to_string(template, 1, name)):
        letter = match[1]
        digits = match[2]
        count = int(digits) if digits else -1
        if letter in b"<>=":
            order = ">" if letter == b">" else "<"
        elif letter == b"!":
            alignment = count if digits else 8
            if alignment < 1 or alignment & (alignment - 1):
                raise ValueError("alignment is not a power of 2")
        elif letter in b"cs":
            yield letter, count if digits or letter == b"s" else 1, 1, order
        elif letter == b"x":
            yield letter, 1, 1, order
        elif letter.lower() in _SIZES and letter not in b"FDt":
            size = count if digits and letter in b"iI" else _SIZES[letter.lower()]
            if not 1 <= size <= INTEGER_BYTES_MAX:
                raise ValueError(f"integral size {size} is larger than limit of {INTEGER_BYTES_MAX}")
            yield letter, size, min(size, alignment), order
        elif letter != b" ":
            raise ValueError(f"bad argument #1 to '{name}' (invalid format option '{letter.decode('latin-1')}')")


def _padding_size(offset: int, alignment: int) -> int:
    """Returns the padding bytes needed at `offset`. Like Redis, assumes that `alignment` is a power of 2."""
    return (alignment - (offset & (alignment - 1))) & (alignment - 1)


def pack(template: Any = None, *values: Any) -> bytes:
    """Implements Lua's `struct.pack`: encodes values as bytes according to the format string `template`."""
    data = bytearray()
    given = iter(enumerate(values, 2))
    for letter, size, alignment, order in _parse_format(template, "pack"):
        data += bytes(_padding_size(len(data), alignment))
        if letter == b"x":
            data.append(0)
            continue
        position, value = next(given, (len(values) + 2, None))
        if letter in b"cs":
            if type(value) is not bytes:
                value = b"%.14g" % to_number(value, position, b"pack")
            if len(value) < size:
                raise ValueError(
                    f"bad argument #{position + 1} to 'pack' (string too short)"
                )  # Off by one, as in Redis.
            data += value[:size] if size > 0 else value
            if letter == b"s":
                data.append(0)
            continue
        value = to_number(value, position, b"pack")
        if letter in b"fd":
            try:
                data += struct.pack(order + letter.decode(), value)
            except OverflowError:
                data += struct.pack(order + letter.decode(), math.copysign(math.inf, value))
        else:
            whole = int(value) if math.isfinite(value) else 0
            data += (whole % (1 << 8 * size)).to_bytes(size, "little" if order == "<" else "big")
    return bytes(data)


def unpack(template: Any = None, source: Any = None, start: Any = 1, *_ignored: Any) -> tuple[Any, ...]:
    """Implements Lua's `struct.unpack`: returns the decoded values, followed by the next position."""
    template = _to_string(template, 1, "unpack")
    data = _to_string(source, 2, "unpack")
    offset = to_number(start, 3, b"unpack")
    at = int(offset) - 1 if math.isfinite(offset) else -1
    if at < 0:
        raise ValueError("bad argument #3 to 'unpack' (offset must be 1 or greater)")
    values: list[Any] = []
    for letter, fixed, alignment, order in _parse_format(template, "unpack"):
        at += _padding_size(at, alignment)
        size = fixed
        if letter == b"s":
            size = data.find(b"\0", at) - at + 1
            if size <= 0:
                raise ValueError("unfinished string in data")
        elif letter == b"c" and size == 0:
            if not values or type(values[-1]) is bytes:
                raise ValueError("format 'c0' needs a previous size")
            length = values.pop()
            size = int(length) if math.isfinite(length) else -1
        if not 0 <= size <= len(data) - at:
            raise ValueError("bad argument #2 to 'unpack' (data string too short)")
        part = data[at : at + size]
        at += size
        if letter in b"cs":
            values.append(part[:-1] if letter == b"s" else part)
        elif letter in b"fd":
            values.append(struct.unpack(order + letter.decode(), part)[0])
        elif letter != b"x":
            values.append(float(int.from_bytes(part, "little" if order == "<" else "big", signed=letter.islower())))
        if len(values) > RESULTS_MAX:
            raise ValueError("stack overflow (too many results)")
    return (*values, at + 1)


def packed_size(template: Any = None, *_ignored: Any) -> int:
    """Implements Lua's `struct.size`: returns the packed size in bytes of the format string `template`."""
    total = 0
    for letter, length, alignment, _ in _parse_format(template, "size"):
        if letter == b"s" or length == 0:
            raise ValueError(f"bad argument #1 to 'size' (option '{letter.decode()}' has no fixed size)")
        total += _padding_size(total, alignment) + length
    return total
