"""Hash commands. The commands for field expiration are in `hash_expiry.py`."""

from collections.abc import Sequence

from services.cache.algorithms.long_double import add_long_doubles
from services.cache.commands.hash_lookup import get_hash_for_read, get_hash_for_write
from services.cache.commands.sampling import parse_sample_options, random_members_reply
from services.cache.commands.scans import parse_cursor, scan_collection
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import Database
from services.cache.protocol.arguments import INTEGER_MAX, INTEGER_MIN, parse_float, parse_integer
from services.cache.protocol.reply import CommandError, Reply
from services.cache.protocol.reply_size import collect_reply
from services.cache.values.hash import ExpiringHash, Hash
from services.cache.values.value import BULK_BUILD_ARGUMENTS_MIN


@command("HGET", 3, "readonly fast", "hash", keys=(1, 1, 1))
def get(session: Session, argv: Argv) -> Reply:
    """Returns the value of a field."""
    field = argv[2]
    value = get_hash_for_read(session, argv[1], (field,))
    return None if value is None else value.get(field)


@command("HMGET", -3, "readonly fast", "hash", keys=(1, 1, 1))
def hmget(session: Session, argv: Argv) -> Reply:
    """Returns the values of fields."""
    fields = argv[2:]
    value = get_hash_for_read(session, argv[1], fields)
    return [None] * len(fields) if value is None else collect_reply(session, map(value.get, fields))


@command("HGETALL", 2, "readonly", "hash", keys=(1, 1, 1))
def get_all_fields(session: Session, argv: Argv) -> Reply:
    """Returns all fields with their values."""
    value = get_hash_for_read(session, argv[1])
    return {} if value is None else dict(zip(*value.members_and_values(), strict=True))


@command("HKEYS", 2, "readonly", "hash", keys=(1, 1, 1))
@command("HVALS", 2, "readonly", "hash", keys=(1, 1, 1))
def get_fields_or_values(session: Session, argv: Argv) -> Reply:
    """Returns all fields (HKEYS) or all values (HVALS)."""
    value = get_hash_for_read(session, argv[1])
    if value is None:
        return []
    fields, values = value.members_and_values()
    return values if argv[0].upper() == b"HVALS" else fields


@command("HLEN", 2, "readonly fast", "hash", keys=(1, 1, 1))
def count_fields(session: Session, argv: Argv) -> Reply:
    """Returns the number of fields in a hash."""
    value = get_hash_for_read(session, argv[1], ())
    if type(value) is ExpiringHash:
        return len(value) - value.count_expired(session.keyspace.now_ms)
    return 0 if value is None else len(value)


@command("HEXISTS", 3, "readonly fast", "hash", keys=(1, 1, 1))
def hexists(session: Session, argv: Argv) -> Reply:
    """Returns whether a field exists."""
    value = get_hash_for_read(session, argv[1], (argv[2],))
    return int(value is not None and argv[2] in value)


@command("HSTRLEN", 3, "readonly fast", "hash", keys=(1, 1, 1))
def hstrlen(session: Session, argv: Argv) -> Reply:
    """Returns the length of a field's value."""
    value = get_hash_for_read(session, argv[1], (argv[2],))
    return 0 if value is None else len(value.get(argv[2]) or b"")


@command("HRANDFIELD", -2, "readonly", "hash", keys=(1, 1, 1))
def random_fields(session: Session, argv: Argv) -> Reply:
    """Implements HRANDFIELD, which returns random fields of a hash."""
    return random_members_reply(session, parse_sample_options(argv, b"WITHVALUES"), get_hash_for_read(session, argv[1]))


@command("HSCAN", -3, "readonly", "hash", keys=(1, 1, 1))
def scan_fields(session: Session, argv: Argv) -> Reply:
    """Returns the next cursor and some fields with their values."""
    return scan_collection(parse_cursor(argv[2]), get_hash_for_read(session, argv[1]), argv, b"NOVALUES")


# ---- Changes


def _get_or_create(database: Database, key: bytes, value: Hash | None) -> Hash:
    """Returns `value`, or stores and returns an empty hash if it is None."""
    if value is None:
        value = Hash()
        database.put(key, value)
    return value


def set_fields(value: Hash, cells: Argv, changes: list[bytes]) -> int:
    """Writes alternating fields and values, appends them to `changes`, and returns the number of new fields."""
    changes += cells
    if len(cells) == 2:
        return 1 if value.put(cells[0], cells[1]) is None else 0
    previous_values = list(map(value.put, cells[::2], cells[1::2]))
    return previous_values.count(None)


def put_fields(database: Database, key: bytes, value: Hash | None, cells: Sequence[bytes]) -> int:
    """Stores alternating fields and values, without expiration, and returns the number of new fields."""
    if value is None and len(cells) > BULK_BUILD_ARGUMENTS_MIN:
        given = dict(zip(cells[::2], cells[1::2], strict=True))
        database.put(key, Hash.from_columns(list(given), list(given.values())))
        added = len(given)
    else:
        added = set_fields(_get_or_create(database, key, value), cells, [])
        if type(value) is ExpiringHash:
            removed_deadlines = sum(map(value.deadlines.remove, cells[::2]))
            if removed_deadlines:
                database.reindex_field_deadlines(key, value)
    database.notify_key_changed(key, "h", "hset")
    return added


@command("HSET", -4, "write denyoom fast", "hash", keys=(1, 1, 1))
def hset(session: Session, argv: Argv) -> Reply:
    """Sets fields of a hash, and returns the number of new fields."""
    if len(argv) % 2:
        raise CommandError(f"ERR wrong number of arguments for '{argv[0].decode().lower()}' command")
    return put_fields(session.database, argv[1], get_hash_for_write(session, argv[1], argv[2::2]), argv[2:])


@command("HMSET", -4, "write denyoom fast", "hash", keys=(1, 1, 1))
def hmset(session: Session, argv: Argv) -> Reply:
    """Sets fields of a hash, and replies with OK."""
    hset(session, argv)
    return "OK"


@command("HSETNX", 4, "write denyoom fast", "hash", keys=(1, 1, 1))
def hsetnx(session: Session, argv: Argv) -> Reply:
    """Sets a hash field unless it exists."""
    key = argv[1]
    field = argv[2]
    value = _get_or_create(session.database, key, get_hash_for_write(session, key, (field,)))
    added = value.put(field, argv[3], replace=False) is None
    if added:
        session.database.notify_key_changed(key, "h", "hset")
    return int(added)


@command("HDEL", -3, "write fast", "hash", keys=(1, 1, 1))
def remove(session: Session, argv: Argv) -> Reply:
    """Deletes fields, and returns the number that existed."""
    key = argv[1]
    fields = argv[2:]
    value = get_hash_for_write(session, key, fields)
    if value is None:
        return 0
    removed = sum(value.pop(field) is not None for field in fields)
    if removed:
        if type(value) is ExpiringHash:
            session.database.reindex_field_deadlines(key, value)
        session.database.notify_elements_removed(key, value, "h", "hdel")
    return removed


@command("HINCRBY", 4, "write denyoom fast", "hash", keys=(1, 1, 1))
def hincrby(session: Session, argv: Argv) -> Reply:
    """Adds to the integer in a field. The field keeps its expiration."""
    key = argv[1]
    field = argv[2]
    amount = parse_integer(argv[3])
    value = get_hash_for_write(session, key, (field,))
    before = None if value is None else value.get(field)
    total = amount + (0 if before is None else parse_integer(before, "ERR hash value is not an integer"))
    if not INTEGER_MIN <= total <= INTEGER_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    _get_or_create(session.database, key, value).put(field, b"%d" % total)
    session.database.notify_key_changed(key, "h", "hincrby")
    return total


@command("HINCRBYFLOAT", 4, "write denyoom fast", "hash", keys=(1, 1, 1))
def hincrbyfloat(session: Session, argv: Argv) -> Reply:
    """Adds to the number in a field. The field keeps its expiration."""
    key = argv[1]
    field = argv[2]
    if parse_float(argv[3]) in (float("inf"), float("-inf")):
        raise CommandError("ERR value is NaN or Infinity")
    value = get_hash_for_write(session, key, (field,))
    before = None if value is None else value.get(field)
    total = add_long_doubles(b"0" if before is None else before, argv[3], "ERR hash value is not a float")
    _get_or_create(session.database, key, value).put(field, total)
    session.database.notify_key_changed(key, "h", "hincrbyfloat")
    return total
