"""Bitmap commands. Bit 0 is the most significant bit of a string's first byte."""

from functools import reduce
from operator import and_, or_, xor

from services.cache.arguments import parse_integer
from services.cache.commands.strings import get_mutable_string
from services.cache.commands.table import Argv, command
from services.cache.reply import SYNTAX, CommandError, Reply
from services.cache.session import Session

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
    if not 0 <= offset >> 3 < session.node.settings.get_int("proto-max-bulk-len"):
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
    size = len(database.get_string(key) or b"")
    value = get_mutable_string(database, key, (offset >> 3) + 1)
    mask = 0x80 >> (offset & 7)
    before = value[offset >> 3]
    value[offset >> 3] = before | mask if bit else before & ~mask
    if len(value) > size or value[offset >> 3] != before:
        database.notify_key_changed(key, "$", "setbit")
    return int(before & mask > 0)


@command("GETBIT", 3, "readonly fast", "bitmap", keys=(1, 1, 1))
def get_bit(session: Session, argv: Argv) -> Reply:
    """Returns the bit at an offset, or 0 past the end of the string."""
    offset = _parse_bit_offset(session, argv[2])
    value = session.database.get_string(argv[1]) or b""
    return value[offset >> 3] >> (7 - (offset & 7)) & 1 if offset >> 3 < len(value) else 0


def _parse_bit_range(argv: Argv, value: bytes | bytearray, begin: int) -> tuple[int, int]:
    """Parses the range that starts at `argv[begin]` into half-open bit offsets."""
    unit = 8
    if len(argv) > begin + 2:
        if argv[begin + 2].upper() not in {b"BIT", b"BYTE"}:
            raise CommandError(SYNTAX)
        unit = 1 if argv[begin + 2].upper() == b"BIT" else 8
    length = len(value) * 8 // unit
    first = parse_integer(argv[begin]) if len(argv) > begin else 0
    last = parse_integer(argv[begin + 1]) if len(argv) > begin + 1 else length - 1
    first, last = (max(index + length, 0) if index < 0 else index for index in (first, last))
    return first * unit, (min(last, length - 1) + 1) * unit


def _mask_bit_range(value: bytes | bytearray, first: int, end: int, outside: int) -> bytearray:
    """Returns the bytes that cover bits [`first`, `end`), with the bits out of that range set to `outside`."""
    part = bytearray(value[first >> 3 : (end + 7) >> 3])
    before = 0xFF >> (first & 7) ^ 0xFF
    after = (1 << (-end & 7)) - 1
    for index, mask in ((0, before), (-1, after)):
        part[index] = part[index] | mask if outside else part[index] & ~mask
    return part


@command("BITCOUNT", -2, "readonly", "bitmap", keys=(1, 1, 1))
def count_bits(session: Session, argv: Argv) -> Reply:
    """Counts the set bits in a string."""
    if len(argv) > 5:
        raise CommandError(SYNTAX)
    _parse_bit_range(argv, b"", 2)
    value = session.database.get_string(argv[1]) or b""
    if len(argv) > 3 and 0 > parse_integer(argv[2]) > parse_integer(argv[3]):
        return 0
    first, end = _parse_bit_range(argv, value, 2)
    return int.from_bytes(_mask_bit_range(value, first, end, 0)).bit_count() if first < end else 0


@command("BITPOS", -3, "readonly", "bitmap", keys=(1, 1, 1))
def find_bit(session: Session, argv: Argv) -> Reply:
    """Returns the position of the first set or clear bit."""
    bit = parse_integer(argv[2])
    if bit not in {0, 1}:
        raise CommandError("ERR The bit argument must be 1 or 0.")
    if len(argv) > 6:
        raise CommandError(SYNTAX)
    _parse_bit_range(argv, b"", 3)
    value = session.database.get_string(argv[1])
    if value is None:
        return -bit
    first, end = _parse_bit_range(argv, value, 3)
    if first >= end:
        return -1
    part = _mask_bit_range(value, first, end, 1 - bit)
    rest = part.lstrip(b"\0" if bit else b"\xff")
    if rest:
        byte = rest[0] if bit else rest[0] ^ 0xFF
        return (first & ~7) + 8 * (len(part) - len(rest)) + 8 - byte.bit_length()
    return len(value) * 8 if bit == 0 and len(argv) < 5 else -1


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
        numbers = (int.from_bytes(value) << 8 * (size - len(value)) for value in values)
        result = next(numbers) ^ ((1 << 8 * size) - 1) if name == b"NOT" else reduce(_OPERATIONS[name], numbers)
        database.remove(target)
        database.put(target, result.to_bytes(size))
        database.notify_key_changed(target, "$", "set")
    elif database.lookup(target) is not None:
        database.remove(target)
        database.notify_key_changed(target, "g", "del")
    return size


@command("BITFIELD", -2, "write denyoom", "bitmap", keys=(1, 1, 1))
def bitfield(session: Session, argv: Argv) -> Reply:
    """Gets, sets and increments integer fields of arbitrary width and bit offset."""
    database = session.database
    key = argv[1]
    steps = _parse_bitfield_operations(session, argv)
    bits = max((offset + width for name, _, width, offset, _, _ in steps if name != b"GET"), default=0)
    before = database.get_string(key) or b""
    if not bits:
        return [_get_field(before, offset, width, is_signed) for _, is_signed, width, offset, _, _ in steps]
    size = len(before)
    value = get_mutable_string(database, key, (bits + 7) >> 3)
    is_changed = len(value) > size
    replies = list[Reply]()
    for name, is_signed, width, offset, amount, overflow in steps:
        old = _get_field(value, offset, width, is_signed)
        if name == b"GET":
            replies.append(old)
            continue
        new = _apply_overflow(old + amount if name == b"INCRBY" else amount, width, is_signed, overflow)
        replies.append(new if name == b"INCRBY" or new is None else old)
        if new is not None and new != old:
            _set_field(value, offset, width, new)
            is_changed = True
    if is_changed:
        database.notify_key_changed(key, "$", "setbit")
    return replies


@command("BITFIELD_RO", -2, "readonly fast", "bitmap", keys=(1, 1, 1))
def bitfield_ro(session: Session, argv: Argv) -> Reply:
    """Returns integer fields of arbitrary width and bit offset."""
    if any(name != b"GET" for name, *_ in _parse_bitfield_operations(session, argv)):
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    return bitfield(session, argv)


def _parse_bitfield_operations(session: Session, argv: Argv) -> list[tuple[bytes, bool, int, int, int, bytes]]:
    """Parses BITFIELD operations into (name, is signed, width, offset, value or increment, overflow mode)."""
    steps = []
    overflow = b"WRAP"
    rest = list(argv[:1:-1])
    while rest:
        name = rest.pop().upper()
        if name == b"OVERFLOW" and rest:
            overflow = rest.pop().upper()
            if overflow not in {b"WRAP", b"SAT", b"FAIL"}:
                raise CommandError("ERR Invalid OVERFLOW type specified")
            continue
        if name not in {b"GET", b"SET", b"INCRBY"} or len(rest) < 2 + (name != b"GET"):
            raise CommandError(SYNTAX)
        kind = rest.pop()
        is_signed = kind[:1] == b"i"
        width = parse_integer(kind[1:], _BAD_FIELD_TYPE)
        if kind[:1] not in {b"i", b"u"} or not 1 <= width <= 63 + is_signed:
            raise CommandError(_BAD_FIELD_TYPE)
        offset = _parse_bit_offset(session, rest.pop(), width)
        amount = parse_integer(rest.pop()) if name != b"GET" else 0
        if name == b"SET" and not is_signed:
            amount &= (1 << 64) - 1
        steps.append((name, is_signed, width, offset, amount, overflow))
    return steps


def _get_field(value: bytes | bytearray, offset: int, width: int, is_signed: bool) -> int:
    end = offset + width
    part = value[offset >> 3 : (end + 7) >> 3].ljust(((end + 7) >> 3) - (offset >> 3), b"\0")
    number = int.from_bytes(part) >> (-end & 7) & ((1 << width) - 1)
    return number - (1 << width) if is_signed and number >> (width - 1) else number


def _set_field(value: bytearray, offset: int, width: int, number: int) -> None:
    begin = offset >> 3
    end = (offset + width + 7) >> 3
    shift = -(offset + width) & 7
    mask = (1 << width) - 1
    others = int.from_bytes(value[begin:end]) & ~(mask << shift)
    value[begin:end] = (others | (number & mask) << shift).to_bytes(end - begin)


def _apply_overflow(number: int, width: int, is_signed: bool, overflow: bytes) -> int | None:
    """Fits a number into `width` bits according to the overflow mode. Returns None if it overflows in FAIL mode."""
    low = -(1 << (width - 1)) if is_signed else 0
    high = low + (1 << width) - 1
    if low <= number <= high:
        return number
    if overflow == b"FAIL":
        return None
    return (number - low) % (1 << width) + low if overflow == b"WRAP" else max(low, min(number, high))
