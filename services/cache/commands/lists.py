"""List commands, including the blocking variants."""

from collections.abc import Iterator, Sequence
from itertools import islice

from services.cache.commands.numkeys import numkeys_extractor, parse_numkeys
from services.cache.commands.table import Argv, BlockOnKeys, command
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import Database
from services.cache.protocol.arguments import INTEGER_MAX, parse_integer, parse_timeout_s
from services.cache.protocol.reply import NO_SUCH_KEY, NULL_ARRAY_REPLY, SYNTAX, CommandError, Reply, WrongType
from services.cache.values.list import ListValue

_NOT_POSITIVE = "ERR value is out of range, must be positive"


# ---- Adding


@command("LPUSH", -3, "write denyoom fast", "list", keys=(1, 1, 1))
@command("RPUSH", -3, "write denyoom fast", "list", keys=(1, 1, 1))
def push(session: Session, argv: Argv) -> Reply:
    """Prepends or appends elements to a list, one at a time."""
    return _push(session.database, argv[1], argv[2:], is_first=_operates_on_list_head(argv))


@command("LPUSHX", -3, "write denyoom fast", "list", keys=(1, 1, 1))
@command("RPUSHX", -3, "write denyoom fast", "list", keys=(1, 1, 1))
def push_if_exists(session: Session, argv: Argv) -> Reply:
    """Prepends or appends elements only if the list exists."""
    if session.database.get_typed(argv[1], ListValue) is None:
        return 0
    return push(session, argv)


def _operates_on_list_head(argv: Argv) -> bool:
    """Returns whether a command such as LPOP or BLPOP operates on the head of the list."""
    return b"L" in argv[0][:2].upper()


def _push(database: Database, key: bytes, elements: Sequence[bytes], *, is_first: bool) -> int:
    value = database.get_typed(key, ListValue)
    if value is None:
        value = ListValue()
        database.put(key, value)
    length = value.push(elements, is_first=is_first)
    database.notify_key_changed(key, "l", "lpush" if is_first else "rpush")
    return length


@command("LINSERT", 5, "write denyoom", "list", keys=(1, 1, 1))
def insert(session: Session, argv: Argv) -> Reply:
    """Inserts an element before or after the first occurrence of a pivot."""
    where = argv[2].upper()
    if where not in {b"BEFORE", b"AFTER"}:
        raise CommandError(SYNTAX)
    database = session.database
    key = argv[1]
    value = database.get_typed(key, ListValue)
    if value is None:
        return 0
    index = next(value.indexes_of(argv[3]), None)
    if index is None:
        return -1
    if where == b"AFTER":
        index += 1
    value.insert(index, argv[4])
    database.notify_key_changed(key, "l", "linsert")
    return len(value)


@command("LSET", 4, "write denyoom", "list", keys=(1, 1, 1))
def lset(session: Session, argv: Argv) -> Reply:
    """Replaces the element at an index."""
    database = session.database
    key = argv[1]
    value = database.get_typed(key, ListValue)
    if value is None:
        raise CommandError(NO_SUCH_KEY)
    index = parse_integer(argv[2])
    if not -len(value) <= index < len(value):
        raise CommandError("ERR index out of range")
    value[index % len(value)] = argv[3]
    database.notify_key_changed(key, "l", "lset")
    return "OK"


# ---- Reading


@command("LLEN", 2, "readonly fast", "list", keys=(1, 1, 1))
def count_elements(session: Session, argv: Argv) -> Reply:
    """Returns the length of a list."""
    value = session.database.get_typed(argv[1], ListValue)
    return 0 if value is None else len(value)


@command("LINDEX", 3, "readonly", "list", keys=(1, 1, 1))
def lindex(session: Session, argv: Argv) -> Reply:
    """Returns the element at an index; negative indexes count from the end."""
    value = session.database.get_typed(argv[1], ListValue)
    if value is None:
        return None
    index = parse_integer(argv[2])
    if not -len(value) <= index < len(value):
        return None
    return value[index % len(value)]


@command("LRANGE", 4, "readonly", "list", keys=(1, 1, 1))
def lrange(session: Session, argv: Argv) -> Reply:
    """Returns a range of elements; negative indexes count from the end."""
    first = parse_integer(argv[2])
    last = parse_integer(argv[3])
    value = session.database.get_typed(argv[1], ListValue)
    if value is None:
        return []
    start, end = _normalize_range(first, last, len(value))
    return value.get_range(start, end)


def _normalize_range(first: int, last: int, length: int) -> tuple[int, int]:
    """Converts inclusive, possibly negative indexes to a half-open range."""
    if first < 0:
        first += length
    if last < 0:
        last += length
    return max(first, 0), min(last + 1, length)


@command("LPOS", -3, "readonly", "list", keys=(1, 1, 1))
def lpos(session: Session, argv: Argv) -> Reply:
    """Returns the indexes of the list elements that equal a given value."""
    options = _parse_lpos_options(argv)
    rank = options.get(b"RANK", 1)
    count = options.get(b"COUNT")
    length_max = options.get(b"MAXLEN", 0)
    if rank < -INTEGER_MAX:
        raise CommandError(f"ERR value is out of range, value must between {-INTEGER_MAX} and {INTEGER_MAX}")
    value = session.database.get_typed(argv[1], ListValue)
    if value is None:
        return None if count is None else []
    indexes = _matching_indexes(value, argv[2], rank, length_max)
    if count is None:
        return next(indexes, None)
    if count == 0:
        return list(indexes)
    return list(islice(indexes, count))


def _parse_lpos_options(argv: Argv) -> dict[bytes, int]:
    options: dict[bytes, int] = {}
    rest = list(argv[:2:-1])  # The arguments after the element, reversed so that `pop` returns the next one.
    while rest:
        option = rest.pop().upper()
        if option not in {b"RANK", b"COUNT", b"MAXLEN"} or not rest:
            raise CommandError(SYNTAX)
        if option != b"RANK":
            options[option] = _parse_non_negative(rest.pop(), f"ERR {option.decode()} can't be negative")
            continue
        options[option] = parse_integer(rest.pop())
        if options[option] == 0:
            raise CommandError(
                "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to "
                "start from the end of the list"
            )
    return options


def _matching_indexes(value: ListValue, element: bytes, rank: int, length_max: int) -> Iterator[int]:
    """Yields the indexes of an element, starting with match number `rank`. A negative rank searches from the tail.

    Only the first `length_max` elements in the direction of the search count, unless it is 0.
    """
    from_end = rank < 0
    last_index = len(value) - 1
    for number, index in enumerate(value.indexes_of(element, length_max, from_end=from_end), 1):
        distance = last_index - index if from_end else index
        if length_max and distance >= length_max:
            return
        if number >= abs(rank):
            yield index


def _parse_non_negative(argument: bytes, error_message: str) -> int:
    number = parse_integer(argument, error_message)
    if number < 0:
        raise CommandError(error_message)
    return number


# ---- Removing


@command("LREM", 4, "write", "list", keys=(1, 1, 1))
def remove(session: Session, argv: Argv) -> Reply:
    """Removes matching elements: from the head for a positive count, from the tail for a negative one, all for 0."""
    database = session.database
    key = argv[1]
    count = parse_integer(argv[2])
    value = database.get_typed(key, ListValue)
    if value is None:
        return 0
    removed = value.remove(argv[3], count)
    if removed:
        database.notify_elements_removed(key, value, "l", "lrem")
    return removed


@command("LTRIM", 4, "write", "list", keys=(1, 1, 1))
def trim(session: Session, argv: Argv) -> Reply:
    """Trims a list to a range of indexes."""
    database = session.database
    key = argv[1]
    first = parse_integer(argv[2])
    last = parse_integer(argv[3])
    value = database.get_typed(key, ListValue)
    if value is not None:
        start, end = _normalize_range(first, last, len(value))
        value.trim(start, end)
        database.notify_elements_removed(key, value, "l", "ltrim")
    return "OK"


@command("LPOP", -2, "write fast", "list", keys=(1, 1, 1))
@command("RPOP", -2, "write fast", "list", keys=(1, 1, 1))
def pop(session: Session, argv: Argv) -> Reply:
    """Removes and returns elements from the head or tail of a list."""
    if len(argv) > 3:
        raise CommandError(f"ERR wrong number of arguments for '{argv[0].decode().lower()}' command")
    has_count = len(argv) == 3
    count = _parse_non_negative(argv[2], _NOT_POSITIVE) if has_count else 1
    value = session.database.get_typed(argv[1], ListValue)
    if value is None:
        return NULL_ARRAY_REPLY if has_count else None
    popped = _pop_elements(session.database, argv[1], value, count, is_first=_operates_on_list_head(argv))
    return popped if has_count else popped[0]


def _pop_elements(database: Database, key: bytes, value: ListValue, count: int, *, is_first: bool) -> list[bytes]:
    """Pops up to `count` elements, and deletes the key if the list becomes empty."""
    if not count:
        return []
    popped = value.pop(count, is_first=is_first)
    database.notify_elements_removed(key, value, "l", "lpop" if is_first else "rpop")
    return popped


# ---- Moving and multi-key pops


def _is_left_side(side: bytes) -> bool:
    side = side.upper()
    if side not in {b"LEFT", b"RIGHT"}:
        raise CommandError(SYNTAX)
    return side == b"LEFT"


@command("LMOVE", 5, "write denyoom", "list", keys=(1, 2, 1))
@command("RPOPLPUSH", 3, "write denyoom", "list", keys=(1, 2, 1))
def move(session: Session, argv: Argv) -> Reply:
    """Pops an element from one list and pushes it to another; RPOPLPUSH moves it from tail to head."""
    database = session.database
    source_key = argv[1]
    target_key = argv[2]
    source_side, target_side = argv[3:] or (b"RIGHT", b"LEFT")
    from_first = _is_left_side(source_side)
    to_first = _is_left_side(target_side)
    source = database.get_typed(source_key, ListValue)
    if source is None:
        return None
    database.get_typed(target_key, ListValue)  # A target of the wrong type must fail before the source changes.
    [element] = _pop_elements(database, source_key, source, 1, is_first=from_first)
    _push(database, target_key, [element], is_first=to_first)
    return element


def _parse_mpop_arguments(argv: Argv, position: int) -> tuple[list[bytes], bool, int]:
    """Parses the arguments of LMPOP or BLMPOP. Returns the keys, whether LEFT was given, and the count."""
    keys, rest = parse_numkeys(argv, position)
    if not rest:
        raise CommandError(SYNTAX)
    is_first = _is_left_side(rest[0])
    count = 1
    if len(rest) > 1:
        if len(rest) != 3 or rest[1].upper() != b"COUNT":
            raise CommandError(SYNTAX)
        error_message = "ERR count should be greater than 0"
        count = parse_integer(rest[2], error_message)
        if count < 1:
            raise CommandError(error_message)
    return keys, is_first, count


def _pop_from_first_nonempty(
    database: Database, keys: Sequence[bytes], is_first: bool, count: int
) -> tuple[bytes, list[bytes]] | None:
    for key in keys:
        value = database.get_typed(key, ListValue)
        if value is not None:
            return key, _pop_elements(database, key, value, count, is_first=is_first)
    return None


# ---- Blocking


@command("BLPOP", -3, "write noscript blocking", "list", keys=(1, -2, 1))
@command("BRPOP", -3, "write noscript blocking", "list", keys=(1, -2, 1))
def blocking_pop(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Pops the head or tail of the first non-empty list, blocking until an element is available."""
    timeout_s = parse_timeout_s(argv[-1])
    keys = argv[1:-1]
    is_first = _operates_on_list_head(argv)
    popped = _pop_from_first_nonempty(session.database, keys, is_first, 1)
    if popped is None:
        return BlockOnKeys(keys, timeout_s)
    key, [element] = popped
    session.keyspace.rewrites.append((b"LPOP" if is_first else b"RPOP", key))
    return [key, element]


@command("LMPOP", -4, "write", "list", find_keys=numkeys_extractor(1))
@command("BLMPOP", -5, "write blocking", "list", find_keys=numkeys_extractor(2))
def lmpop(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Pops elements from the first non-empty list; BLMPOP blocks until one is available."""
    is_blocking = argv[0].upper() == b"BLMPOP"
    timeout_s = parse_timeout_s(argv[1]) if is_blocking else 0
    numkeys_position = 2 if is_blocking else 1
    keys, is_first, count = _parse_mpop_arguments(argv, numkeys_position)
    popped = _pop_from_first_nonempty(session.database, keys, is_first, count)
    if popped is None:
        return BlockOnKeys(keys, timeout_s) if is_blocking else NULL_ARRAY_REPLY
    key, elements = popped
    replicated_command = b"LPOP" if is_first else b"RPOP"
    session.keyspace.rewrites.append((replicated_command, key, b"%d" % len(elements)))
    return popped


@command("BLMOVE", 6, "write denyoom noscript blocking", "list", keys=(1, 2, 1))
@command("BRPOPLPUSH", 4, "write denyoom noscript blocking", "list", keys=(1, 2, 1))
def blocking_move(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Moves an element between lists, blocking until one is available."""
    timeout_s = parse_timeout_s(argv[-1])
    if session.database.get_typed(argv[1], ListValue) is None:
        empty_reply = NULL_ARRAY_REPLY if session.may_wait else None
        return BlockOnKeys(argv[1:2], timeout_s, otherwise=empty_reply)
    non_blocking_argv = (argv[0].upper().removeprefix(b"B"), *argv[1:-1])
    try:
        element = move(session, non_blocking_argv)
    except WrongType as error:
        # The destination has the wrong type, so fail instead of staying blocked.
        raise CommandError(str(error)) from None
    session.keyspace.rewrites.append(non_blocking_argv)
    return element
