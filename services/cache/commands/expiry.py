"""Key expiration commands."""

from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import Database
from services.cache.protocol.arguments import INTEGER_MAX, parse_integer
from services.cache.protocol.reply import CommandError, Reply

EXPIRY_OPTIONS = {b"EX": (1000, True), b"PX": (1, True), b"EXAT": (1000, False), b"PXAT": (1, False)}
"""Expiration options: the unit in milliseconds, and whether the time is relative."""


def parse_deadline_ms(argument: bytes, unit_ms: int, since_ms: int, name: str) -> int:
    """Returns the Unix time in ms `argument * unit_ms + since_ms` for command `name`. Raises CommandError."""
    number = parse_integer(argument)
    deadline_ms = number * unit_ms + since_ms
    if not -INTEGER_MAX <= number * unit_ms <= INTEGER_MAX or deadline_ms > INTEGER_MAX:
        raise CommandError(f"ERR invalid expire time in '{name}' command")
    return deadline_ms


def _unit_ms(argv: Argv) -> int:
    """Returns the command's time unit in milliseconds: 1 if its name starts with P, otherwise 1000."""
    return 1 if argv[0][:1] in b"Pp" else 1000


@command("EXPIRE", -3, "write fast", "generic", keys=(1, 1, 1))
@command("PEXPIRE", -3, "write fast", "generic", keys=(1, 1, 1))
@command("EXPIREAT", -3, "write fast", "generic", keys=(1, 1, 1))
@command("PEXPIREAT", -3, "write fast", "generic", keys=(1, 1, 1))
def expire(session: Session, argv: Argv) -> Reply:
    """Sets a key's expiration as a TTL or Unix time, in seconds or milliseconds."""
    options = {word.upper() for word in argv[3:]}
    for option in argv[3:]:
        if option.upper() not in {b"NX", b"XX", b"GT", b"LT"}:
            raise CommandError(f"ERR Unsupported option {option.decode('utf-8', 'surrogateescape')}")
    if b"NX" in options and len(options) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if {b"GT", b"LT"} <= options:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    name = argv[0].decode().lower()
    since_ms = 0 if name.endswith("at") else session.keyspace.now_ms
    deadline_ms = parse_deadline_ms(argv[2], _unit_ms(argv), since_ms, name)
    database = session.database
    key = argv[1]
    if database.lookup(key) is None:
        return 0
    before_ms = database.deadlines.get(key)
    if (
        (b"NX" in options and before_ms is not None)
        or (b"XX" in options and before_ms is None)
        or (b"GT" in options and (before_ms is None or deadline_ms <= before_ms))
        or (b"LT" in options and before_ms is not None and deadline_ms >= before_ms)
    ):
        return 0
    if expire_key(database, key, deadline_ms):
        database.notify_key_changed(key, "g", "expire")
        database.keyspace.rewrites.append((b"PEXPIREAT", key, b"%d" % deadline_ms))
    return 1


def expire_key(database: Database, key: bytes, deadline_ms: int) -> bool:
    """Sets a key's expiration time. If that time has passed, deletes the key and returns False."""
    if deadline_ms > database.keyspace.now_ms:
        database.deadlines.set(key, deadline_ms)
        return True
    database.remove(key)
    database.notify_key_changed(key, "g", "del")
    database.keyspace.rewrites.append((b"DEL", key))
    return False


@command("PERSIST", 2, "write fast", "generic", keys=(1, 1, 1))
def persist(session: Session, argv: Argv) -> Reply:
    """Removes the expiration time of a key."""
    database = session.database
    key = argv[1]
    if database.lookup(key) is None or key not in database.deadlines:
        return 0
    database.deadlines.remove(key)
    database.notify_key_changed(key, "g", "persist")
    return 1


@command("TTL", 2, "readonly fast", "generic", keys=(1, 1, 1))
@command("PTTL", 2, "readonly fast", "generic", keys=(1, 1, 1))
@command("EXPIRETIME", 2, "readonly fast", "generic", keys=(1, 1, 1))
@command("PEXPIRETIME", 2, "readonly fast", "generic", keys=(1, 1, 1))
def get_expiry(session: Session, argv: Argv) -> Reply:
    """Returns a key's TTL or expiration time, -1 if it has none, or -2 if the key does not exist."""
    if session.database.peek(argv[1]) is None:
        return -2
    time_ms = session.database.deadlines.get(argv[1])
    if time_ms is None:
        return -1
    if argv[0].upper().endswith(b"TTL"):
        time_ms -= session.keyspace.now_ms
    unit_ms = _unit_ms(argv)
    return (time_ms + unit_ms // 2) // unit_ms
