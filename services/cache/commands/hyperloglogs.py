"""HyperLogLog commands. The values are stored as strings."""

from functools import reduce

from services.cache import hyperloglog
from services.cache.commands.strings import get_mutable_string
from services.cache.commands.table import Argv, command
from services.cache.keyspace.database import Database
from services.cache.reply import CommandError, Reply
from services.cache.session import Session


def _get_hyperloglog(database: Database, key: bytes) -> bytes | bytearray | None:
    value = database.get_string(key)
    if value is not None and not hyperloglog.is_valid(value):
        raise CommandError("WRONGTYPE Key is not a valid HyperLogLog string value.")
    return value


@command("PFADD", -2, "write denyoom fast", "hyperloglog", keys=(1, 1, 1))
def add(session: Session, argv: Argv) -> Reply:
    """Adds elements, and returns 1 if the HyperLogLog changed."""
    database = session.database
    key = argv[1]
    is_changed = _get_hyperloglog(database, key) is None
    if is_changed:
        database.put(key, hyperloglog.empty())
    value = get_mutable_string(database, key)
    limit = session.node.settings.get_int("hll-sparse-max-bytes")
    is_changed |= hyperloglog.add(value, argv[2:], limit)
    if is_changed:
        hyperloglog.invalidate_cached_count(value)
        database.notify_key_changed(key, "$", "pfadd")
    return int(is_changed)


@command("PFCOUNT", -2, "readonly may_replicate", "hyperloglog", keys=(1, -1, 1))
def count(session: Session, argv: Argv) -> Reply:
    """Returns the estimated cardinality of the union of the keys."""
    database = session.database
    values = [value for key in argv[1:] if (value := _get_hyperloglog(database, key)) is not None]
    if not values:
        return 0
    if len(argv) > 2:
        return hyperloglog.estimate_cardinality(
            reduce(hyperloglog.merge_registers, map(hyperloglog.unpack_registers, values))
        )
    counted = hyperloglog.cached_count(values[0])
    if counted is None:
        counted = hyperloglog.estimate_cardinality(hyperloglog.unpack_registers(values[0]))
        get_mutable_string(database, argv[1])[8:16] = counted.to_bytes(8, "little")
        database.notify_key_changed(argv[1], "$", "pfcount")
        database.keyspace.rewrites.append(argv)
    return counted


@command("PFMERGE", -2, "write denyoom", "hyperloglog", keys=(1, -1, 1))
def merge(session: Session, argv: Argv) -> Reply:
    """Merges HyperLogLogs into the destination key."""
    database = session.database
    key = argv[1]
    values = [value for each in argv[1:] if (value := _get_hyperloglog(database, each)) is not None]
    content = reduce(hyperloglog.merge_registers, map(hyperloglog.unpack_registers, values)) if values else b""
    if database.lookup(key) is None:
        database.put(key, hyperloglog.empty())
    target = get_mutable_string(database, key)
    if content.strip(b"\0"):
        is_any_dense = any(map(hyperloglog.is_dense, values))
        hyperloglog.store_registers(
            target, content, 0 if is_any_dense else session.node.settings.get_int("hll-sparse-max-bytes")
        )
    hyperloglog.invalidate_cached_count(target)
    database.notify_key_changed(key, "$", "pfadd")
    return "OK"


@command("PFDEBUG", 3, "write denyoom admin", "hyperloglog", keys=(2, 2, 1))
def pfdebug(session: Session, argv: Argv) -> Reply:
    """Returns a key's ENCODING or registers (GETREG), or converts it to the dense encoding (TODENSE)."""
    database = session.database
    key = argv[2]
    name = argv[1].upper()
    value = _get_hyperloglog(database, key)
    if value is None:
        raise CommandError("ERR The specified key does not exist")
    if name == b"ENCODING":
        return "dense" if hyperloglog.is_dense(value) else "sparse"
    if name == b"GETREG":
        return list(hyperloglog.unpack_registers(value))
    if name != b"TODENSE":
        raise CommandError(f"ERR Unknown PFDEBUG subcommand '{argv[1].decode('utf-8', 'surrogateescape')}'")
    if hyperloglog.is_dense(value):
        return 0
    hyperloglog.make_dense(get_mutable_string(database, key))
    database.notify_key_changed(key, "$", "pfadd")
    return 1
