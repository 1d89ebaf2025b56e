"""HyperLogLog commands. The values are stored as strings."""

from functools import reduce

from services.cache.algorithms import hyperloglog
from services.cache.commands.strings import get_mutable_string
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import Database
from services.cache.protocol.reply import CommandError, Reply


def _get_hyperloglog(database: Database, key: bytes) -> bytes | bytearray | None:
    value = database.get_string(key)
    if value is not None and not hyperloglog.is_valid(value):
        raise CommandError("WRONGTYPE Key is not a valid HyperLogLog string value.")
    return value


def _get_existing(database: Database, keys: Argv) -> list[bytes | bytearray]:
    """Returns the HyperLogLogs of the keys that exist."""
    values = [_get_hyperloglog(database, key) for key in keys]
    return [value for value in values if value is not None]


def _merged_registers(values: list[bytes | bytearray]) -> bytes:
    """Returns the registers of the union of one or more HyperLogLogs."""
    return reduce(hyperloglog.merge_registers, map(hyperloglog.unpack_registers, values))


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
    values = _get_existing(database, argv[1:])
    if not values:
        return 0
    if len(argv) > 2:
        return hyperloglog.estimate_cardinality(_merged_registers(values))
    key = argv[1]
    [value] = values
    cardinality = hyperloglog.cached_count(value)
    if cardinality is None:
        # Caching the result in the header changes the string, so the command is replicated.
        cardinality = hyperloglog.estimate_cardinality(hyperloglog.unpack_registers(value))
        stored = get_mutable_string(database, key)
        stored[8:16] = cardinality.to_bytes(8, "little")
        database.notify_key_changed(key, "$", "pfcount")
        database.keyspace.rewrites.append(argv)
    return cardinality


@command("PFMERGE", -2, "write denyoom", "hyperloglog", keys=(1, -1, 1))
def merge(session: Session, argv: Argv) -> Reply:
    """Merges HyperLogLogs into the destination key."""
    database = session.database
    key = argv[1]
    values = _get_existing(database, argv[1:])
    registers = _merged_registers(values) if values else b""
    if database.lookup(key) is None:
        database.put(key, hyperloglog.empty())
    target = get_mutable_string(database, key)
    if registers.strip(b"\0"):
        is_any_dense = any(map(hyperloglog.is_dense, values))
        sparse_bytes_max = 0 if is_any_dense else session.node.settings.get_int("hll-sparse-max-bytes")
        hyperloglog.store_registers(target, registers, sparse_bytes_max)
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
