"""DUMP and RESTORE."""

from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import INTEGER_MAX, parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, Reply
from services.cache.rdb.primitives import MalformedRdb
from services.cache.rdb.values import VERSION_7_2, decode_dump, dump_payload_version, encode_dump, is_valid_dump
from services.cache.values.hash import ExpiringHash
from services.cache.values.stream import CONSUMER_NAME_BYTES_MAX, CONSUMER_NAME_TOO_LONG, Stream


@command("DUMP", 2, "readonly", "generic", keys=(1, 1, 1))
def dump(session: Session, argv: Argv) -> Reply:
    """Returns the value of a key as a payload for RESTORE, here or in Redis."""
    value = session.database.lookup(argv[1])
    return None if value is None else encode_dump(value)


@command("RESTORE", -4, "write denyoom", "generic", keys=(1, 1, 1))
def restore(session: Session, argv: Argv) -> Reply:
    """Creates a key from a DUMP payload."""
    database = session.database
    key = argv[1]
    data = argv[3]
    options = set[bytes]()
    numbers = dict[bytes, int]()
    rest = list(argv[:3:-1])
    while rest:
        option = rest.pop().upper()
        if option in {b"IDLETIME", b"FREQ"} and rest and not numbers.keys() - {option}:
            numbers[option] = parse_integer(rest.pop())
        elif option in {b"REPLACE", b"ABSTTL"}:
            options.add(option)
        else:
            raise CommandError(SYNTAX)
    if numbers.get(b"IDLETIME", 0) < 0:
        raise CommandError("ERR Invalid IDLETIME value, must be >= 0")
    if not 0 <= numbers.get(b"FREQ", 0) <= 255:
        raise CommandError("ERR Invalid FREQ value, must be >= 0 and <= 255")
    if b"REPLACE" not in options and database.lookup(key) is not None:
        raise CommandError("BUSYKEY Target key name already exists.")
    deadline_ms = parse_integer(argv[2])
    if deadline_ms < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    if not is_valid_dump(data):
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    try:
        value = decode_dump(data)
    except MalformedRdb:
        raise CommandError("ERR Bad data format") from None
    if type(value) is Stream and session.id:
        names = (name for group in value.groups.values() for name in group.consumers)
        if max(map(len, names), default=0) > CONSUMER_NAME_BYTES_MAX:
            raise CommandError(CONSUMER_NAME_TOO_LONG)
    if deadline_ms and b"ABSTTL" not in options:
        deadline_ms = min(deadline_ms + session.keyspace.now_ms, INTEGER_MAX)
    is_replaced = database.remove(key) is not None
    if deadline_ms and deadline_ms <= session.keyspace.now_ms:
        if is_replaced:
            database.notify_key_changed(key, "g", "del")
            session.keyspace.rewrites.append((b"DEL", key))
        return "OK"
    database.put(key, value)
    if deadline_ms:
        database.deadlines.set(key, deadline_ms)
    if b"IDLETIME" in numbers:
        database.set_idle_time(key, numbers[b"IDLETIME"])
    database.notify_key_changed(key, "g", "restore")
    if (
        dump_payload_version(data) > VERSION_7_2
        and type(value) is not ExpiringHash
        and session.keyspace.effects is not None
    ):
        data = encode_dump(value)  # A replica of the previous release may not know the version.
    session.keyspace.rewrites.append((b"RESTORE", key, b"%d" % deadline_ms, data, b"REPLACE", b"ABSTTL"))
    return "OK"
