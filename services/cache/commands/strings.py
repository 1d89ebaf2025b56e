"""Commands for string values."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from xxhash import xxh3_64_hexdigest

from services.cache.algorithms.lcs import lcs_length, lcs_matches
from services.cache.algorithms.long_double import add_long_doubles
from services.cache.commands.expiry import EXPIRY_OPTIONS, expire_key, parse_deadline_ms
from services.cache.commands.replication_rewrites import replicate_rewritten_only
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import Database
from services.cache.protocol.arguments import INTEGER_MAX, INTEGER_MIN, is_integer, parse_integer
from services.cache.protocol.reply import NOT_AN_INTEGER, SYNTAX, CommandError, Reply, WrongType
from services.cache.protocol.reply_size import collect_reply

_COMPARISONS = frozenset({b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"})
"""The conditional options that compare a key's current value, or its digest, with their argument."""
_DIGEST_CHARACTERS = 16
_LCS_CELL_BYTES = 4
"""Bytes per cell of Redis's LCS table, used to reject the same inputs as Redis."""


# ---- Whole values


@command("GET", 2, "readonly fast", "string", keys=(1, 1, 1))
def get(session: Session, argv: Argv) -> Reply:
    """Returns the value of a key."""
    value = session.database.get_string(argv[1])
    return bytes(value) if type(value) is bytearray else value


@command("SET", -3, "write denyoom", "string", keys=(1, 1, 1))
def set_string(session: Session, argv: Argv) -> Reply:
    """Sets the value of a key, replacing any existing value."""
    database = session.database
    key = argv[1]
    if len(argv) == 3:
        _store(database, key, argv[2])
        return "OK"
    parsed = _parse_options(session, argv, 3, {b"NX", b"XX", b"GET", b"KEEPTTL", *_COMPARISONS})
    if parsed.comparison is not None:
        return _set_conditionally(session, argv, parsed)
    options = parsed.names
    deadline_ms = parsed.deadline_ms
    reply = get(session, argv) if b"GET" in options else "OK"
    if options & {b"NX", b"XX"}:
        exists = database.lookup(key) is not None
        must_exist = b"XX" in options
        if exists != must_exist:
            return reply if b"GET" in options else None
    _store(database, key, argv[2], deadline_ms, keeps_expiry=b"KEEPTTL" in options)
    return reply


@replicate_rewritten_only
def _set_conditionally(session: Session, argv: Argv, options: "_Options") -> Reply:
    """Runs SET with IFEQ, IFNE, IFDEQ or IFDNE."""
    assert options.comparison is not None
    current = session.database.get_string(argv[1])
    before = None if current is None else bytes(current)
    comparison, argument = options.comparison
    is_negated = comparison in {b"IFNE", b"IFDNE"}  # A missing key differs from every value.
    is_met = is_negated if before is None else _matches_condition(before, comparison, argument)
    if is_met:
        _store_and_replicate_as_set(session.database, argv[1], argv[2], options)
    if b"GET" in options.names:
        return before
    return "OK" if is_met else None


def _store_and_replicate_as_set(database: Database, key: bytes, value: bytes, options: "_Options") -> None:
    """Stores a value, and replicates the change as an unconditional SET."""
    keeps_expiry = b"KEEPTTL" in options.names
    _store(database, key, value, options.deadline_ms, keeps_expiry=keeps_expiry)
    if options.deadline_ms is None:
        database.keyspace.rewrites.append((b"SET", key, value, b"KEEPTTL") if keeps_expiry else (b"SET", key, value))


def _matches_condition(value: bytes | bytearray, comparison: bytes, argument: bytes) -> bool:
    """Evaluates an IFEQ, IFNE, IFDEQ or IFDNE condition. Raises CommandError."""
    if comparison == b"IFEQ":
        return value == argument
    if comparison == b"IFNE":
        return value != argument
    if len(argument) != _DIGEST_CHARACTERS:
        raise CommandError(f"ERR must be exactly {_DIGEST_CHARACTERS} hexadecimal characters")
    is_equal = xxh3_64_hexdigest(value).encode() == argument.lower()
    return is_equal if comparison == b"IFDEQ" else not is_equal


@command("DIGEST", 2, "readonly fast", "string", keys=(1, 1, 1))
def digest(session: Session, argv: Argv) -> Reply:
    """Returns the XXH3 hash of a string, for the options IFDEQ and IFDNE."""
    value = session.database.get_string(argv[1])
    return None if value is None else xxh3_64_hexdigest(value).encode()


@command("DELEX", -2, "write fast", "string", keys=(1, 1, 1))
@replicate_rewritten_only
def delete_if_value_matches(session: Session, argv: Argv) -> Reply:
    """Deletes a key, optionally only if its value or digest equals or differs from the argument."""
    if len(argv) not in {2, 4}:
        raise CommandError("ERR wrong number of arguments for 'delex' command")
    database = session.database
    key = argv[1]
    value = database.lookup(key)
    if value is None:
        return 0
    if len(argv) == 4:
        if not isinstance(value, (bytes, bytearray)):
            raise CommandError("ERR Key should be of string type if conditions are specified")
        if argv[2].upper() not in _COMPARISONS:
            raise CommandError("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
        if not _matches_condition(value, argv[2].upper(), argv[3]):
            return 0
    database.remove(key)
    database.notify_key_changed(key, "g", "del")
    database.keyspace.rewrites.append((b"DEL", key))
    return 1


@command("SETNX", 3, "write denyoom fast", "string", keys=(1, 1, 1))
def setnx(session: Session, argv: Argv) -> Reply:
    """Sets a key only if it does not exist."""
    if session.database.lookup(argv[1]) is not None:
        return 0
    _store(session.database, argv[1], argv[2])
    return 1


@command("SETEX", 4, "write denyoom", "string", keys=(1, 1, 1))
def setex(session: Session, argv: Argv) -> Reply:
    """Sets a key with a TTL in seconds."""
    _store(session.database, argv[1], argv[3], _parse_expiry_option(session, argv, argv[2], b"EX"))
    return "OK"


@command("PSETEX", 4, "write denyoom", "string", keys=(1, 1, 1))
def psetex(session: Session, argv: Argv) -> Reply:
    """Sets a key with a TTL in milliseconds."""
    _store(session.database, argv[1], argv[3], _parse_expiry_option(session, argv, argv[2], b"PX"))
    return "OK"


@command("GETSET", 3, "write denyoom fast", "string", keys=(1, 1, 1))
def getset(session: Session, argv: Argv) -> Reply:
    """Sets a key and returns its previous value."""
    before = get(session, argv)
    _store(session.database, argv[1], argv[2])
    return before


@command("GETDEL", 2, "write fast", "string", keys=(1, 1, 1))
def getdel(session: Session, argv: Argv) -> Reply:
    """Deletes a key and returns its value."""
    before = get(session, argv)
    if before is not None:
        session.database.remove(argv[1])
        session.database.notify_key_changed(argv[1], "g", "del")
    return before


@command("GETEX", -2, "write fast", "string", keys=(1, 1, 1))
def get_and_expire(session: Session, argv: Argv) -> Reply:
    """Returns the value of a key, and optionally sets or removes its expiration."""
    database = session.database
    key = argv[1]
    try:
        parsed = _parse_options(session, argv, 2, {b"PERSIST"})
    except CommandError as error:
        # Redis looks up the key before it parses the time.
        if str(error) != SYNTAX and database.get_string(key) is None:
            return None
        raise
    options = parsed.names
    deadline_ms = parsed.deadline_ms
    value = get(session, argv)
    if value is None:
        return None
    if deadline_ms is not None:
        if expire_key(database, key, deadline_ms):
            database.notify_key_changed(key, "g", "expire")
            database.keyspace.rewrites.append((b"PEXPIREAT", key, b"%d" % deadline_ms))
    elif b"PERSIST" in options and key in database.deadlines:
        database.deadlines.remove(key)
        database.notify_key_changed(key, "g", "persist")
    return value


@command("MGET", -2, "readonly fast", "string", keys=(1, -1, 1))
def mget(session: Session, argv: Argv) -> Reply:
    """Returns the values of keys, with null for missing or non-string keys."""
    return collect_reply(session, _strings_or_nulls(session.database, argv[1:]))


def _strings_or_nulls(database: Database, keys: Argv) -> Iterator[bytes | None]:
    for value in map(database.lookup, keys):
        if type(value) is bytes:
            yield value
        elif type(value) is bytearray:
            yield bytes(value)
        else:
            yield None


@command("MSET", -3, "write denyoom", "string", keys=(1, -1, 2))
def mset(session: Session, argv: Argv) -> Reply:
    """Sets multiple keys."""
    _check_key_value_pairs(argv)
    for key, value in zip(argv[1::2], argv[2::2], strict=True):
        _store(session.database, key, value)
    return "OK"


@command("MSETNX", -3, "write denyoom", "string", keys=(1, -1, 2))
def msetnx(session: Session, argv: Argv) -> Reply:
    """Sets multiple keys only if none of them exists."""
    _check_key_value_pairs(argv)
    if any(session.database.lookup(key) is not None for key in argv[1::2]):
        return 0
    mset(session, argv)
    return 1


def _extract_msetex_keys(argv: Argv) -> list[bytes]:
    count = int(argv[1]) if is_integer(argv[1]) else 0
    end = 2 + 2 * count
    if count <= 0 or end > len(argv):
        return []
    return list(argv[2:end:2])


@command("MSETEX", -4, "write denyoom movablekeys", "string", find_keys=_extract_msetex_keys)
@replicate_rewritten_only
def msetex(session: Session, argv: Argv) -> Reply:
    """Sets several keys with a shared expiration; with NX only if none exists, with XX only if all exist."""
    if not is_integer(argv[1]) or not 0 < int(argv[1]) < 1 << 31:
        raise CommandError("ERR invalid numkeys value")
    database = session.database
    keys = _extract_msetex_keys(argv)
    if not keys:
        raise CommandError("ERR wrong number of key-value pairs")
    options = _parse_options(session, argv, 2 + 2 * len(keys), {b"NX", b"XX", b"KEEPTTL"})
    if b"NX" in options.names and any(database.lookup(key) is not None for key in keys):
        return 0
    if b"XX" in options.names and any(database.lookup(key) is None for key in keys):
        return 0
    for key, value in zip(keys, argv[3::2], strict=False):
        _store_and_replicate_as_set(database, key, value, options)
    return 1


def _check_key_value_pairs(argv: Argv) -> None:
    if len(argv) % 2 == 0:
        raise CommandError(f"ERR wrong number of arguments for '{argv[0].decode().lower()}' command")


def _store(
    database: Database, key: bytes, value: bytes, deadline_ms: int | None = None, *, keeps_expiry: bool = False
) -> None:
    """Sets a key's value and expiration. Deletes the key if the deadline has passed."""
    if deadline_ms is not None and deadline_ms <= database.keyspace.now_ms:
        if database.lookup(key) is not None:
            expire_key(database, key, deadline_ms)
        return
    if keeps_expiry:
        database.peek(key)  # Removes an expired key, whose deadline must not be kept.
    database.put(key, value)
    if not keeps_expiry and database.deadlines:
        database.deadlines.remove(key)
    database.notify_key_changed(key, "$", "set")
    if deadline_ms is not None:
        database.deadlines.set(key, deadline_ms)
        database.notify_key_changed(key, "g", "expire")
        database.keyspace.rewrites.append((b"SET", key, value, b"PXAT", b"%d" % deadline_ms))


@dataclass(slots=True)
class _Options:
    """The options of SET, GETEX and MSETEX."""

    names: set[bytes] = field(default_factory=set)
    deadline_ms: int | None = None
    comparison: tuple[bytes, bytes] | None = None
    """The conditional option (a key of _COMPARISONS) and its argument, or None if there is none."""


def _parse_options(session: Session, argv: Argv, begin: int, allowed: set[bytes]) -> _Options:
    """Parses options from `argv[begin:]`, accepting expiry options and those in `allowed`. Raises CommandError."""
    options = _Options()
    expiry = None
    names = options.names
    rest = list(argv[: begin - 1 : -1])  # Reversed, so that `pop` returns the arguments in order.
    while rest:
        option = rest.pop().upper()
        names.add(option)
        if option in EXPIRY_OPTIONS and rest:
            expiry = rest.pop(), option
        elif option not in allowed or (option in _COMPARISONS and not rest):
            raise CommandError(SYNTAX)
        elif option in _COMPARISONS:
            options.comparison = option, rest.pop()
    conditions = names & {b"NX", b"XX", *_COMPARISONS}
    expirations = names & {*EXPIRY_OPTIONS, b"KEEPTTL", b"PERSIST"}
    if len(conditions) > 1 or len(expirations) > 1:
        raise CommandError(SYNTAX)
    if expiry is not None:
        options.deadline_ms = _parse_expiry_option(session, argv, *expiry)
    return options


def _parse_expiry_option(session: Session, argv: Argv, argument: bytes, option: bytes) -> int:
    unit_ms, is_from_now = EXPIRY_OPTIONS[option]
    name = argv[0].decode().lower()
    if parse_integer(argument) <= 0:
        raise CommandError(f"ERR invalid expire time in '{name}' command")
    return parse_deadline_ms(argument, unit_ms, session.keyspace.now_ms if is_from_now else 0, name)


# ---- Numbers


@command("INCR", 2, "write denyoom fast", "string", keys=(1, 1, 1))
def incr(session: Session, argv: Argv) -> Reply:
    """Increments the integer value of a key by one."""
    return _increment(session, argv[1], 1)


@command("DECR", 2, "write denyoom fast", "string", keys=(1, 1, 1))
def decr(session: Session, argv: Argv) -> Reply:
    """Decrements the integer value of a key by one."""
    return _increment(session, argv[1], -1)


@command("INCRBY", 3, "write denyoom fast", "string", keys=(1, 1, 1))
def incrby(session: Session, argv: Argv) -> Reply:
    """Increments the integer value of a key by an amount."""
    return _increment(session, argv[1], parse_integer(argv[2]))


@command("DECRBY", 3, "write denyoom fast", "string", keys=(1, 1, 1))
def decrby(session: Session, argv: Argv) -> Reply:
    """Decrements the integer value of a key by an amount."""
    amount = parse_integer(argv[2])
    if amount == INTEGER_MIN:
        raise CommandError("ERR decrement would overflow")
    return _increment(session, argv[1], -amount)


def _increment(session: Session, key: bytes, amount: int) -> int:
    database = session.database
    value = database.get_string(key)
    total = (0 if value is None else parse_integer(value)) + amount
    if not INTEGER_MIN <= total <= INTEGER_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    database.put(key, b"%d" % total)
    database.notify_key_changed(key, "$", "incrby")
    return total


@command("INCRBYFLOAT", 3, "write denyoom fast", "string", keys=(1, 1, 1))
def incrbyfloat(session: Session, argv: Argv) -> Reply:
    """Increments the floating-point value of a key by an amount."""
    database = session.database
    key = argv[1]
    value = database.get_string(key)
    total = add_long_doubles(b"0" if value is None else value, argv[2])
    database.put(key, total)
    database.notify_key_changed(key, "$", "incrbyfloat")
    return total


# ---- Substrings


@command("STRLEN", 2, "readonly fast", "string", keys=(1, 1, 1))
def length(session: Session, argv: Argv) -> Reply:
    """Returns the length of a string in bytes."""
    return len(session.database.get_string(argv[1]) or b"")


@command("APPEND", 3, "write denyoom fast", "string", keys=(1, 1, 1))
def append(session: Session, argv: Argv) -> Reply:
    """Appends bytes to a string."""
    database = session.database
    key = argv[1]
    value = database.get_string(key)
    if value is None:
        database.put(key, argv[2])
        size = len(argv[2])
    else:
        size = len(value) + len(argv[2])
        check_string_size(session, size)
        buffer = get_mutable_string(database, key)
        buffer += argv[2]
    database.notify_key_changed(key, "$", "append")
    return size


@command("SETRANGE", 4, "write denyoom", "string", keys=(1, 1, 1))
def setrange(session: Session, argv: Argv) -> Reply:
    """Overwrites part of a string at an offset, padding with zeros if necessary."""
    offset = parse_integer(argv[2])
    part = argv[3]
    if offset < 0:
        raise CommandError("ERR offset is out of range")
    database = session.database
    key = argv[1]
    value = database.get_string(key) or b""
    if not part:
        return len(value)
    check_string_size(session, offset + len(part))
    buffer = get_mutable_string(database, key, offset + len(part))
    buffer[offset : offset + len(part)] = part
    database.notify_key_changed(key, "$", "setrange")
    return len(buffer)


@command("GETRANGE", 4, "readonly", "string", keys=(1, 1, 1))
def getrange(session: Session, argv: Argv) -> Reply:
    """Returns a substring; negative offsets count from the end."""
    first = parse_integer(argv[2])
    last = parse_integer(argv[3])
    value = session.database.get_string(argv[1]) or b""
    if first < 0 and last < 0 and first > last:
        return b""
    size = len(value)
    first = max(first + size, 0) if first < 0 else first
    last = max(last + size, 0) if last < 0 else last
    return bytes(value[first : last + 1])


command("SUBSTR", 4, "readonly", "string", keys=(1, 1, 1))(getrange)


def get_mutable_string(database: Database, key: bytes, size_min: int = 0) -> bytearray:
    """Returns a key's string as a buffer, zero-padded to `size_min`. The caller must call `notify_key_changed`."""
    value = database.get_string(key)
    if not isinstance(value, bytearray):
        value = bytearray(value or b"")
        database.put(key, value)
    if len(value) < size_min:
        value += bytes(size_min - len(value))
    return value


def check_string_size(session: Session, size: int) -> None:
    """Raises CommandError if `size` exceeds `proto-max-bulk-len`."""
    if size > session.node.settings.get_int("proto-max-bulk-len"):
        raise CommandError("ERR string exceeds maximum allowed size (proto-max-bulk-len)")


@command("LCS", -3, "readonly", "string", keys=(1, 2, 1))
def lcs(session: Session, argv: Argv) -> Reply:
    """Returns the longest common subsequence of two strings, its length, or its match positions."""
    try:
        one, other = (bytes(session.database.get_string(key) or b"") for key in argv[1:3])
    except WrongType:
        raise CommandError("ERR The specified keys must contain string values") from None
    options = set()
    length_min = 0
    rest = list(argv[:2:-1])
    while rest:
        option = rest.pop().upper()
        options.add(option)
        if option == b"MINMATCHLEN" and rest:
            length_min = parse_integer(rest.pop(), NOT_AN_INTEGER)
        elif option not in {b"IDX", b"LEN", b"WITHMATCHLEN"}:
            raise CommandError(SYNTAX)
    if {b"IDX", b"LEN"} <= options:
        raise CommandError("ERR If you want both the length and indexes, please just use IDX.")
    cells = (len(one) + 1) * (len(other) + 1)
    if cells * _LCS_CELL_BYTES > session.node.settings.get_int("proto-max-bulk-len"):
        raise CommandError("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")
    if b"LEN" in options:
        return lcs_length(one, other)
    parts = lcs_matches(one, other)
    if b"IDX" not in options:
        return b"".join(one[begin : begin + size] for begin, _, size in reversed(parts))
    matches: list[Reply] = []
    for start_in_one, start_in_other, size in parts:
        if size < length_min:
            continue
        match: list[Reply] = [[start_in_one, start_in_one + size - 1], [start_in_other, start_in_other + size - 1]]
        if b"WITHMATCHLEN" in options:
            match.append(size)
        matches.append(match)
    return {b"matches": matches, b"len": sum(size for _, _, size in parts)}
