"""The bit and struct libraries of scripts, which Lua 5.1 cannot implement efficiently.

Arguments are strings or numbers. A function raises ValueError with the error message for the script.
"""

import math
import re
import struct
from collections.abc import Iterator
from typing import Any, Literal

INTEGER_BYTES_MAX = 32
RESULTS_MAX = 7900
"""Maximum number of values that one call returns to Lua, whose stack has 8,000 slots for a C function."""
_OPTION = re.compile(rb"(.)([0-9]{0,9})", re.DOTALL)
_SIZES = {b"b": 1, b"h": 2, b"i": 4, b"l": 8, b"t": 8, b"f": 4, b"d": 8}
_WORD_MASK = 0xFFFFFFFF
_SIGN_BIT = 0x80000000
_MSGPACK_FLOAT32 = 0xCA
_MSGPACK_FLOAT64 = 0xCB
_BYTE_ORDERS: dict[str, Literal["little", "big"]] = {"<": "little", ">": "big"}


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
    if isinstance(value, bytes):
        return value
    return b"%.14g" % float(value)


def run_bit_operation(name: bytes, *arguments: Any) -> int | bytes:
    """Runs a function of the `bit` library on 32-bit integers, and returns a signed result."""
    if not arguments:
        arguments = (None,)  # The conversion reports the missing argument.
    words = []
    for position, value in enumerate(arguments, 1):
        number = to_number(value, position, name)
        words.append(round(number) & _WORD_MASK if math.isfinite(number) else 0)
    word, *operands = words
    shift = operands[0] & 31 if operands else 0
    match name:
        case b"band":
            for operand in operands:
                word &= operand
        case b"bor":
            for operand in operands:
                word |= operand
        case b"bxor":
            for operand in operands:
                word ^= operand
        case b"bnot":
            word = ~word
        case b"lshift":
            word <<= shift
        case b"rshift":
            word >>= shift
        case b"arshift":
            word = _to_int32(word) >> shift
        case b"rol":
            word = (word << shift) | (word >> (32 - shift))
        case b"ror":
            word = (word >> shift) | (word << (32 - shift))
        case b"bswap":
            word = int.from_bytes(word.to_bytes(4, "little"), "big")
        case b"tohex":
            digits = _to_int32(operands[0]) if operands else 8
            return _to_hex(word, digits)
    return _to_int32(word)


def _to_hex(word: int, digits: int) -> bytes:
    """Returns the last `abs(digits)` of the word's eight hexadecimal digits, in upper case if `digits` is negative."""
    text = b"%08x" % word
    if digits < 0:
        text = text.upper()
    omitted = max(0, len(text) - abs(digits))
    return text[omitted:]


def _to_int32(word: int) -> int:
    """Interprets the low 32 bits as a two's complement integer."""
    return ((word & _WORD_MASK) ^ _SIGN_BIT) - _SIGN_BIT


def encode_msgpack_float(value: float) -> bytes:
    """Encodes a float in MessagePack, in single precision if that is exact."""
    if _is_exact_in_single_precision(value):
        return struct.pack(">Bf", _MSGPACK_FLOAT32, value)
    return struct.pack(">Bd", _MSGPACK_FLOAT64, value)


def _is_exact_in_single_precision(value: float) -> bool:
    if not math.isfinite(value):
        return True
    if abs(value) >= 3e38:  # Packing a much larger value would overflow.
        return False
    return unpack_float(struct.pack(">f", value)) == value


def unpack_float(data: bytes) -> float:
    """Decodes a MessagePack float of four or eight bytes."""
    layout = ">f" if len(data) == 4 else ">d"
    [value] = struct.unpack(layout, data)
    return float(value)


def _parse_format(template: Any, name: str) -> Iterator[tuple[bytes, int, int, str]]:
    """Yields the letter, size (-1 if omitted), alignment and byte order of each option in a Lua struct format."""
    order = "<"
    alignment = 1
    for match in _OPTION.finditer(_to_string(template, 1, name)):
        letter = match[1]
        digits = match[2]

        if letter in b"<>=":
            order = ">" if letter == b">" else "<"
        elif letter == b"!":
            alignment = int(digits) if digits else 8
            if alignment < 1 or alignment & (alignment - 1):
                raise ValueError("alignment is not a power of 2")
        elif letter in b"cs":
            default_size = 1 if letter == b"c" else -1
            size = int(digits) if digits else default_size
            yield letter, size, 1, order
        elif letter == b"x":
            yield letter, 1, 1, order
        elif letter.lower() in _SIZES and letter not in b"FDt":
            has_explicit_size = digits and letter in b"iI"
            size = int(digits) if has_explicit_size else _SIZES[letter.lower()]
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
    arguments = enumerate(values, 2)  # Lua counts from 1, and the template is the first argument.
    missing_argument = (len(values) + 2, None)
    for letter, size, alignment, order in _parse_format(template, "pack"):
        data += bytes(_padding_size(len(data), alignment))
        if letter == b"x":
            data.append(0)
            continue
        position, value = next(arguments, missing_argument)
        if letter in b"cs":
            data += _pack_string(value, position, size)
            if letter == b"s":
                data.append(0)
            continue
        number = to_number(value, position, b"pack")
        if letter in b"fd":
            data += _pack_float(order + letter.decode(), number)
        else:
            integer = int(number) if math.isfinite(number) else 0
            unsigned = integer % (1 << (8 * size))
            data += unsigned.to_bytes(size, _BYTE_ORDERS[order])
    return bytes(data)


def _pack_string(value: Any, position: int, size: int) -> bytes:
    """Returns the first `size` bytes of a string argument, or all of them unless `size` is positive."""
    text = value if type(value) is bytes else b"%.14g" % to_number(value, position, b"pack")
    if len(text) < size:
        # The position is off by one, as in Redis.
        raise ValueError(f"bad argument #{position + 1} to 'pack' (string too short)")
    return text[:size] if size > 0 else text


def _pack_float(layout: str, number: float) -> bytes:
    try:
        return struct.pack(layout, number)
    except OverflowError:
        return struct.pack(layout, math.copysign(math.inf, number))


def unpack(template: Any = None, source: Any = None, start: Any = 1, *_ignored: Any) -> tuple[Any, ...]:
    """Implements Lua's `struct.unpack`: returns the decoded values, followed by the next position."""
    template = _to_string(template, 1, "unpack")
    data = _to_string(source, 2, "unpack")
    position = to_number(start, 3, b"unpack")
    if not math.isfinite(position) or position < 1:
        raise ValueError("bad argument #3 to 'unpack' (offset must be 1 or greater)")
    offset = int(position) - 1
    values: list[Any] = []
    for letter, declared_size, alignment, order in _parse_format(template, "unpack"):
        offset += _padding_size(offset, alignment)
        size = declared_size
        if letter == b"s":
            terminator = data.find(b"\0", offset)
            if terminator < 0:
                raise ValueError("unfinished string in data")
            size = terminator + 1 - offset
        elif letter == b"c" and size == 0:
            if not values or type(values[-1]) is bytes:
                raise ValueError("format 'c0' needs a previous size")
            length = values.pop()
            size = int(length) if math.isfinite(length) else -1
        if not 0 <= size <= len(data) - offset:
            raise ValueError("bad argument #2 to 'unpack' (data string too short)")
        part = data[offset : offset + size]
        offset += size
        if letter == b"s":
            values.append(part[:-1])
        elif letter == b"c":
            values.append(part)
        elif letter in b"fd":
            values += struct.unpack(order + letter.decode(), part)
        elif letter != b"x":
            integer = int.from_bytes(part, _BYTE_ORDERS[order], signed=letter.islower())
            values.append(float(integer))
        if len(values) > RESULTS_MAX:
            raise ValueError("stack overflow (too many results)")
    return (*values, offset + 1)


def packed_size(template: Any = None, *_ignored: Any) -> int:
    """Implements Lua's `struct.size`: returns the packed size in bytes of the format string `template`."""
    total = 0
    for letter, length, alignment, _ in _parse_format(template, "size"):
        if letter == b"s" or length == 0:
            raise ValueError(f"bad argument #1 to 'size' (option '{letter.decode()}' has no fixed size)")
        total += _padding_size(total, alignment) + length
    return total
