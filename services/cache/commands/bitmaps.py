"""Bitmap commands. Bit 0 is the most significant bit of a string's first byte."""

from functools import reduce
from operator import and_, or_, xor

import msgspec

from services.cache.commands.strings import get_mutable_string
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, Reply

_BAD_OFFSET = "ERR bit offset is not an integer or out of range"
_BAD_BIT = "ERR bit is not an integer or out of range"
_BAD_FIELD_TYPE = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
_OPERATIONS = {b"AND": and_, b"OR": or_, b"XOR": xor}


def _parse_bit_offset(session: Session, argument: bytes, width: int = 0) -> int:
    """Parses a bit offset. With `width`, `#2` means the third field of that width."""
    if width and argument.startswith(b"#"):
        offset = parse_integer(argument[1:], _BAD_OFFSET) * width
    else:
        offset = parse_integer(argument, _BAD_OFFSET)
    byte_index = offset >> 3
    if not 0 <= byte_index < session.node.settings.get_int("proto-max-bulk-len"):
        raise CommandError(_BAD_OFFSET)
    return offset


@command("SETBIT", 4, "write denyoom", "bitmap", keys=(1, 1, 1))
def set_bit(session: Session, argv: Argv) -> Reply:
    """Sets a bit and returns its previous value."""
    offset = _parse_bit_offset(session, argv[2])
    bit = parse_integer(argv[3], _BAD_BIT)
    if bit not in {0, 1}:
        raise CommandError(_BAD_BIT)
    database = session.database
    key = argv[1]
    byte_index = offset >> 3
    mask = 0x80 >> (offset & 7)
    old_size = len(database.get_string(key) or b"")
    value = get_mutable_string(database, key, byte_index + 1)
    old_bit = 1 if value[byte_index] & mask else 0
    if bit != old_bit:
        value[byte_index] ^= mask
    if bit != old_bit or len(value) > old_size:
        database.notify_key_changed(key, "$", "setbit")
    return old_bit


@command("GETBIT", 3, "readonly fast", "bitmap", keys=(1, 1, 1))
def get_bit(session: Session, argv: Argv) -> Reply:
    """Returns the bit at an offset, or 0 past the end of the string."""
    offset = _parse_bit_offset(session, argv[2])
    value = session.database.get_string(argv[1]) or b""
    byte_index = offset >> 3
    if byte_index >= len(value):
        return 0
    mask = 0x80 >> (offset & 7)
    return 1 if value[byte_index] & mask else 0


def _parse_bit_range(argv: Argv, value: bytes | bytearray, begin: int) -> tuple[int, int]:
    """Parses the range that starts at `argv[begin]` into half-open bit offsets."""
    unit_bits = 8
    if len(argv) > begin + 2:
        unit = argv[begin + 2].upper()
        if unit == b"BIT":
            unit_bits = 1
        elif unit != b"BYTE":
            raise CommandError(SYNTAX)
    length = len(value) * 8 // unit_bits
    first = parse_integer(argv[begin]) if len(argv) > begin else 0
    last = parse_integer(argv[begin + 1]) if len(argv) > begin + 1 else length - 1
    if first < 0:
        first = max(first + length, 0)
    if last < 0:
        last = max(last + length, 0)
    end = min(last + 1, length)
    return first * unit_bits, end * unit_bits


def _mask_bit_range(value: bytes | bytearray, first: int, end: int, outside: int) -> bytearray:
    """Returns the bytes that cover bits [`first`, `end`), with the bits out of that range set to `outside`."""
    part = bytearray(value[first >> 3 : (end + 7) >> 3])
    bits_before = (0xFF >> (first & 7)) ^ 0xFF
    bits_after = (1 << (-end & 7)) - 1
    if outside:
        part[0] |= bits_before
        part[-1] |= bits_after
    else:
        part[0] &= ~bits_before
        part[-1] &= ~bits_after
    return part


@command("BITCOUNT", -2, "readonly", "bitmap", keys=(1, 1, 1))
def count_bits(session: Session, argv: Argv) -> Reply:
    """Counts the set bits in a string."""
    if len(argv) > 5:
        raise CommandError(SYNTAX)
    _parse_bit_range(argv, b"", 2)  # A syntax error takes precedence over a key of the wrong type.
    value = session.database.get_string(argv[1]) or b""
    if len(argv) > 3:
        first_index = parse_integer(argv[2])
        last_index = parse_integer(argv[3])
        if last_index < first_index < 0:  # The range is empty, even if both indexes are clamped to 0.
            return 0
    first, end = _parse_bit_range(argv, value, 2)
    if first >= end:
        return 0
    part = _mask_bit_range(value, first, end, outside=0)
    return int.from_bytes(part).bit_count()


@command("BITPOS", -3, "readonly", "bitmap", keys=(1, 1, 1))
def find_bit(session: Session, argv: Argv) -> Reply:
    """Returns the position of the first set or clear bit."""
    bit = parse_integer(argv[2])
    if bit not in {0, 1}:
        raise CommandError("ERR The bit argument must be 1 or 0.")
    if len(argv) > 6:
        raise CommandError(SYNTAX)
    _parse_bit_range(argv, b"", 3)  # A syntax error takes precedence over a missing key.
    value = session.database.get_string(argv[1])
    if value is None:
        return -1 if bit else 0
    first, end = _parse_bit_range(argv, value, 3)
    if first >= end:
        return -1
    part = _mask_bit_range(value, first, end, outside=1 - bit)
    rest = part.lstrip(b"\0" if bit else b"\xff")
    if rest:
        byte_index = (first >> 3) + len(part) - len(rest)
        matching_bits = rest[0] if bit else rest[0] ^ 0xFF
        leading_bits = 8 - matching_bits.bit_length()
        return 8 * byte_index + leading_bits
    has_explicit_end = len(argv) >= 5
    if bit == 0 and not has_explicit_end:
        return len(value) * 8  # The string counts as padded with zeros.
    return -1


@command("BITOP", -4, "write denyoom", "bitmap", keys=(2, -1, 1))
def bitop(session: Session, argv: Argv) -> Reply:
    """Stores the bitwise AND, OR, XOR or NOT of strings, padding shorter ones with zeros."""
    name = argv[1].upper()
    if name != b"NOT" and name not in _OPERATIONS:
        raise CommandError(SYNTAX)
    if name == b"NOT" and len(argv) != 4:
        raise CommandError("ERR BITOP NOT must be called with a single source key.")
    database = session.database
    target = argv[2]
    values = [database.get_string(key) or b"" for key in argv[3:]]
    size = max(map(len, values))
    if size:
        numbers = (int.from_bytes(value) << (8 * (size - len(value))) for value in values)
        if name == b"NOT":
            all_ones = (1 << (8 * size)) - 1
            result = next(numbers) ^ all_ones
        else:
            result = reduce(_OPERATIONS[name], numbers)
        database.remove(target)
        database.put(target, result.to_bytes(size))
        database.notify_key_changed(target, "$", "set")
    elif database.lookup(target) is not None:
        database.remove(target)
        database.notify_key_changed(target, "g", "del")
    return size


class _FieldOperation(msgspec.Struct, frozen=True):
    """One operation of BITFIELD. The offset and the width are in bits."""

    name: bytes
    """GET, SET or INCRBY."""
    is_signed: bool
    width: int
    offset: int
    operand: int
    """The value of SET or the increment of INCRBY."""
    overflow: bytes
    """WRAP, SAT or FAIL."""


@command("BITFIELD", -2, "write denyoom", "bitmap", keys=(1, 1, 1))
def bitfield(session: Session, argv: Argv) -> Reply:
    """Gets, sets and increments integer fields of arbitrary width and bit offset."""
    database = session.database
    key = argv[1]
    operations = _parse_bitfield_operations(session, argv)
    write_ends = [operation.offset + operation.width for operation in operations if operation.name != b"GET"]
    old_value = database.get_string(key) or b""
    if not write_ends:
        return [_get_field(old_value, operation) for operation in operations]
    old_size = len(old_value)
    value = get_mutable_string(database, key, (max(write_ends) + 7) >> 3)
    is_changed = len(value) > old_size
    replies = list[Reply]()
    for operation in operations:
        old = _get_field(value, operation)
        if operation.name == b"GET":
            replies.append(old)
            continue
        if operation.name == b"INCRBY":
            new = _apply_overflow(old + operation.operand, operation)
            replies.append(new)
        else:
            new = _apply_overflow(operation.operand, operation)
            replies.append(None if new is None else old)
        if new is not None and new != old:
            _set_field(value, operation, new)
            is_changed = True
    if is_changed:
        database.notify_key_changed(key, "$", "setbit")
    return replies


@command("BITFIELD_RO", -2, "readonly fast", "bitmap", keys=(1, 1, 1))
def bitfield_ro(session: Session, argv: Argv) -> Reply:
    """Returns integer fields of arbitrary width and bit offset."""
    operations = _parse_bitfield_operations(session, argv)
    if any(operation.name != b"GET" for operation in operations):
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    return bitfield(session, argv)


def _parse_bitfield_operations(session: Session, argv: Argv) -> list[_FieldOperation]:
    operations = []
    overflow = b"WRAP"
    rest = list(argv[:1:-1])  # The arguments after the key, reversed so that `pop` returns the next one.
    while rest:
        name = rest.pop().upper()
        if name == b"OVERFLOW" and rest:
            overflow = rest.pop().upper()
            if overflow not in {b"WRAP", b"SAT", b"FAIL"}:
                raise CommandError("ERR Invalid OVERFLOW type specified")
            continue
        argument_count = 2 if name == b"GET" else 3
        if name not in {b"GET", b"SET", b"INCRBY"} or len(rest) < argument_count:
            raise CommandError(SYNTAX)
        field_type = rest.pop()
        signedness = field_type[:1]
        is_signed = signedness == b"i"
        width = parse_integer(field_type[1:], _BAD_FIELD_TYPE)
        width_max = 64 if is_signed else 63
        if signedness not in {b"i", b"u"} or not 1 <= width <= width_max:
            raise CommandError(_BAD_FIELD_TYPE)
        offset = _parse_bit_offset(session, rest.pop(), width)
        operand = 0 if name == b"GET" else parse_integer(rest.pop())
        if name == b"SET" and not is_signed:
            operand &= (1 << 64) - 1  # Redis casts a negative value to an unsigned 64-bit integer.
        operations.append(_FieldOperation(name, is_signed, width, offset, operand, overflow))
    return operations


def _get_field(value: bytes | bytearray, field: _FieldOperation) -> int:
    width = field.width
    end_bit = field.offset + width
    begin = field.offset >> 3
    end = (end_bit + 7) >> 3
    bits_after = -end_bit & 7
    part = value[begin:end].ljust(end - begin, b"\0")
    number = (int.from_bytes(part) >> bits_after) & ((1 << width) - 1)
    if field.is_signed and number >> (width - 1):
        return number - (1 << width)
    return number


def _set_field(value: bytearray, field: _FieldOperation, number: int) -> None:
    end_bit = field.offset + field.width
    begin = field.offset >> 3
    end = (end_bit + 7) >> 3
    bits_after = -end_bit & 7
    mask = (1 << field.width) - 1
    other_bits = int.from_bytes(value[begin:end]) & ~(mask << bits_after)
    field_bits = (number & mask) << bits_after
    value[begin:end] = (other_bits | field_bits).to_bytes(end - begin)


def _apply_overflow(number: int, field: _FieldOperation) -> int | None:
    """Fits a number into a field according to the overflow mode. Returns None if it overflows in FAIL mode."""
    value_count = 1 << field.width
    low = -(value_count >> 1) if field.is_signed else 0
    high = low + value_count - 1
    if low <= number <= high:
        return number
    if field.overflow == b"FAIL":
        return None
    if field.overflow == b"WRAP":
        return low + (number - low) % value_count
    return max(low, min(number, high))
