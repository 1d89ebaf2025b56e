"""Commands for keys of any type."""

from itertools import islice
from zlib import crc32

from services.cache.algorithms.glob import matcher
from services.cache.commands.scans import ScanOptions, parse_key_cursor
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.keyspace.buckets import slots_sharing_bucket
from services.cache.keyspace.database import DATABASES_MAX, Database
from services.cache.keyspace.slots import SLOTS
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import NO_SUCH_KEY, NOT_AN_INTEGER, SYNTAX, CommandError, Reply
from services.cache.values.value import copy_of, encoding_of, type_name_of

_SCANNED_KEYS_MAX = 4096
"""SCAN splits a slot with more keys than this across several calls."""
_CHECKSUMS = 1 << 32
"""The number of distinct CRC-32 values."""
_RANDOM_SLOT_ATTEMPTS = 256
"""The number of random slots that RANDOMKEY tries before it lists all keys."""


@command("DEL", -2, "write", "generic", keys=(1, -1, 1))
def delete(session: Session, argv: Argv) -> Reply:
    """Deletes keys and returns the number deleted."""
    database = session.database
    removed = 0
    for key in argv[1:]:
        if database.lookup(key) is not None:
            database.remove(key)
            database.notify_key_changed(key, "g", "del")
            removed += 1
    return removed


command("UNLINK", -2, "write fast", "generic", keys=(1, -1, 1))(delete)


@command("EXISTS", -2, "readonly fast", "generic", keys=(1, -1, 1))
def exists(session: Session, argv: Argv) -> Reply:
    """Returns how many of the given keys exist, counting duplicates."""
    peek = session.database.peek
    return sum(peek(key) is not None for key in argv[1:])


@command("TOUCH", -2, "readonly fast", "generic", keys=(1, -1, 1))
def touch(session: Session, argv: Argv) -> Reply:
    """Updates the access time of keys and returns how many exist."""
    find = session.database.lookup
    return sum(find(key) is not None for key in argv[1:])


@command("DBSIZE", 1, "readonly fast", "server")
def count_keys(session: Session, _: Argv) -> Reply:
    """Returns the number of keys in the database."""
    return len(session.database) if session.lists_all_keys else 0


@command("TYPE", 2, "readonly fast", "generic", keys=(1, 1, 1))
def key_type(session: Session, argv: Argv) -> Reply:
    """Returns the type of a key's value."""
    value = session.database.peek(argv[1])
    return "none" if value is None else type_name_of(value)


@command("KEYS", 2, "readonly", "generic")
def match_keys(session: Session, argv: Argv) -> Reply:
    """Returns all keys that match a pattern."""
    keys = session.database.keys() if session.lists_all_keys else ()
    if argv[1] == b"*":
        return list(keys)
    return list(filter(matcher(argv[1]), keys))


@command("SCAN", -2, "readonly", "generic")
def scan(session: Session, argv: Argv) -> Reply:
    """Returns a batch of keys and the next cursor, which is 0 at the end.

    A key that exists throughout the scan is returned at least once. The cursor is a slot number; for very large slots,
    its upper bits are a position in the space of key checksums.
    """
    cursor = parse_key_cursor(argv[1])
    options = ScanOptions.parse(argv[2:], b"TYPE")
    database = session.database
    candidates = list[bytes]()
    slot_number = cursor % SLOTS if session.lists_all_keys else SLOTS
    first_checksum = cursor // SLOTS
    while slot_number < SLOTS and len(candidates) < options.count:
        slot = database.slots[slot_number]
        slots = slots_sharing_bucket(database.slots, slot_number)
        if len(slot) <= _SCANNED_KEYS_MAX:
            candidates += slot
        else:
            # Take the share of the checksum space that holds about _SCANNED_KEYS_MAX of the slot's keys.
            end_checksum = first_checksum + _CHECKSUMS * _SCANNED_KEYS_MAX // len(slot) + 1
            candidates += [key for key in slot if first_checksum <= crc32(key) < end_checksum]
            if end_checksum < _CHECKSUMS:
                first_checksum = end_checksum
                break
        slot_number = slots.stop
        first_checksum = 0
    next_cursor = first_checksum * SLOTS + slot_number if slot_number < SLOTS else 0
    return [b"%d" % next_cursor, _filter_scanned_keys(database, candidates, options)]


def _filter_scanned_keys(database: Database, candidates: list[bytes], options: ScanOptions) -> list[bytes]:
    """Returns the keys that have not expired, and that satisfy MATCH and TYPE."""
    if options.matches is not None:
        candidates = list(filter(options.matches, candidates))
    keys = []
    for key in candidates:
        value = database.peek(key)
        if value is None:
            continue
        if options.type_name is None or options.type_name == type_name_of(value):
            keys.append(key)
    return keys


@command("RANDOMKEY", 1, "readonly", "generic")
def random_key(session: Session, _: Argv) -> Reply:
    """Returns a random key."""
    database = session.database
    random_integer = session.node.random.integer
    if len(database) > SLOTS // 16:  # With fewer keys, most random slots are empty.
        for _attempt in range(_RANDOM_SLOT_ATTEMPTS):
            slot = database.slots[random_integer(0, SLOTS)]
            if slot:
                key = next(islice(slot, random_integer(0, len(slot)), None))
                if database.peek(key) is not None:
                    return key
    keys = list(database.keys())
    return keys[random_integer(0, len(keys))] if keys else None


@command("RENAME", 3, "write", "generic", keys=(1, 2, 1))
@command("RENAMENX", 3, "write fast", "generic", keys=(1, 2, 1))
def rename(session: Session, argv: Argv) -> Reply:
    """Renames a key, keeping its expiration; RENAMENX does not overwrite an existing key."""
    database = session.database
    source = argv[1]
    target = argv[2]
    is_renamenx = argv[0].upper() == b"RENAMENX"
    value = database.lookup(source)
    if value is None:
        raise CommandError(NO_SUCH_KEY)
    if source == target or (is_renamenx and database.lookup(target) is not None):
        return 0 if is_renamenx else "OK"
    deadline_ms = database.deadlines.get(source)
    database.remove(source)
    _overwrite_key(database, target, value, deadline_ms)
    database.notify_key_changed(source, "g", "rename_from")
    database.notify_key_changed(target, "g", "rename_to")
    return 1 if is_renamenx else "OK"


def _overwrite_key(database: Database, key: bytes, value: object, deadline_ms: int | None) -> None:
    database.remove(key)
    database.put(key, value)
    if deadline_ms is not None:
        database.deadlines.set(key, deadline_ms)


@command("MOVE", 3, "write fast", "generic", keys=(1, 1, 1))
def move(session: Session, argv: Argv) -> Reply:
    """Moves a key to another database, unless it exists there."""
    session.reject_in_cluster_mode("MOVE")
    source = session.database
    target = resolve_database(session, argv[2])
    key = argv[1]
    if source is target:
        raise CommandError("ERR source and destination objects are the same")
    value = source.lookup(key)
    if value is None or target.lookup(key) is not None:
        return 0
    deadline_ms = source.deadlines.get(key)
    source.remove(key)
    _overwrite_key(target, key, value, deadline_ms)
    source.notify_key_changed(key, "g", "move_from")
    target.notify_key_changed(key, "g", "move_to")
    return 1


@command("COPY", -3, "write denyoom", "generic", keys=(1, 2, 1))
def copy(session: Session, argv: Argv) -> Reply:
    """Copies a key's value and expiration to another key."""
    source = session.database
    target = source
    replaces = False
    options = list(argv[:2:-1])
    while options:
        option = options.pop().upper()
        if option == b"REPLACE":
            replaces = True
        elif option == b"DB" and options:
            target = resolve_database(session, options.pop())
        else:
            raise CommandError(SYNTAX)
    if source is not target:
        session.reject_in_cluster_mode("Copying to another database")
    if source is target and argv[1] == argv[2]:
        raise CommandError("ERR source and destination objects are the same")
    value = source.lookup(argv[1])
    if value is None or (not replaces and target.lookup(argv[2]) is not None):
        return 0
    _overwrite_key(target, argv[2], copy_of(value), source.deadlines.get(argv[1]))
    target.notify_key_changed(argv[2], "g", "copy_to")
    return 1


def parse_database_index(argument: bytes, error: str = "") -> int:
    """Parses a database index, which must fit in 32 bits. Raises CommandError, with `error` if it is given."""
    number = parse_integer(argument, error or NOT_AN_INTEGER)
    low = -(1 << 31)
    high = (1 << 31) - 1
    if not low <= number <= high:
        raise CommandError(error or f"ERR value is out of range, value must between {low} and {high}")
    return number


def resolve_database(session: Session, argument: bytes) -> Database:
    """Returns the database that an argument names. Raises CommandError."""
    number = parse_database_index(argument)
    # A replicated write was accepted by its own node, whose setting can have been higher.
    database_count = session.keyspace.selectable_count if session.id else DATABASES_MAX
    if not 0 <= number < database_count:
        raise CommandError("ERR DB index is out of range")
    return session.keyspace.ensure_database(number)


@command("OBJECT ENCODING", 3, "readonly", "generic", keys=(2, 2, 1))
def object_encoding(session: Session, argv: Argv) -> Reply:
    """Returns the encoding that Redis would use for a value."""
    value = session.database.peek(argv[2])
    return None if value is None else encoding_of(value, session.node.settings).encode()


@command("OBJECT REFCOUNT", 3, "readonly", "generic", keys=(2, 2, 1))
def object_refcount(session: Session, argv: Argv) -> Reply:
    """Returns the reference count of a value, which is always 1."""
    return None if session.database.peek(argv[2]) is None else 1


@command("OBJECT IDLETIME", 3, "readonly", "generic", keys=(2, 2, 1))
def idle_time(session: Session, argv: Argv) -> Reply:
    """Returns a lower bound on the seconds since a key was last accessed."""
    if session.node.settings.get_text("maxmemory-policy").endswith(b"lfu"):
        raise CommandError(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between "
            "policies at runtime LRU and LFU data will take some time to adjust."
        )
    return None if session.database.peek(argv[2]) is None else session.database.idle_s(argv[2])


@command("OBJECT FREQ", 3, "readonly", "generic", keys=(2, 2, 1))
def object_freq(session: Session, argv: Argv) -> Reply:
    """Returns the access frequency of a key under an LFU eviction policy."""
    if session.database.peek(argv[2]) is None:
        return None
    memory = session.keyspace.memory
    count = None if memory is None else memory.access_frequency(argv[2])
    if count is not None:
        return count
    raise CommandError(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching "
        "between policies at runtime LRU and LFU data will take some time to adjust."
    )
