"""Server management commands."""

from services.cache.algorithms.glob import matcher
from services.cache.commands.connection import VERSION
from services.cache.commands.keys import parse_database_index, resolve_database
from services.cache.commands.table import Argv, BlockOnKeys, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import NO_SUCH_KEY, SYNTAX, CommandError, Reply, VerbatimString
from services.cache.rdb.values import encode_value
from services.cache.settings import ALIASES, SETTINGS, parse_output_limits
from services.cache.values.value import encoding_of


@command("CONFIG GET", -3, "admin noscript loading stale", "server")
def config_get(session: Session, argv: Argv) -> Reply:
    """Returns the configuration parameters that match patterns."""
    names = sorted([*SETTINGS, *ALIASES])
    matchers = [matcher(pattern, ignores_case=True) for pattern in argv[2:]]
    return {
        name.encode(): session.node.settings.get_text(name)
        for name in names
        if any(matches(name.encode()) for matches in matchers)
    }


@command("CONFIG SET", -4, "admin noscript loading stale", "server")
def config_set(session: Session, argv: Argv) -> Reply:
    """Sets configuration parameters atomically."""
    if len(argv) % 2:
        raise CommandError(SYNTAX)
    given: dict[str, bytes] = {}
    for name, value in zip(argv[2::2], argv[3::2], strict=True):
        text = name.decode("utf-8", "surrogateescape").lower()
        if text in given:
            raise CommandError(f"ERR CONFIG SET failed (possibly related to argument '{text}') - duplicate parameter")
        given[text] = value
    if session.cluster is None and session.node.sessions.get(session.id) is not session:
        # The command comes from a log or snapshot. Earlier releases stored this parameter without validating it.
        try:
            parse_output_limits(given.get("client-output-buffer-limit", b""))
        except CommandError:
            del given["client-output-buffer-limit"]
    changed = session.node.settings.update(given)
    if changed:
        session.replicate_command(b"CONFIG", b"SET", *changed)
    return "OK"


@command("CONFIG RESETSTAT", 2, "admin noscript loading stale", "server")
def reset_statistics(session: Session, _: Argv) -> Reply:
    """Resets the statistics reported by INFO."""
    session.node.requests.counts.reset_statistics(session.keyspace.statistics)
    session.keyspace.hits = session.keyspace.misses = 0
    return "OK"


@command("CONFIG REWRITE", 2, "admin noscript loading stale", "server")
def config_rewrite(_: Session, __: Argv) -> Reply:
    """Always fails: clients cannot rewrite the configuration file."""
    raise CommandError("ERR The server is running without a config file")


@command("FLUSHDB", -1, "write", "server")
@command("FLUSHALL", -1, "write", "server")
def flush_databases(session: Session, argv: Argv) -> Reply:
    """Removes all keys of the database, or of all databases."""
    if len(argv) > 2 or (len(argv) == 2 and argv[1].upper() not in {b"SYNC", b"ASYNC"}):
        raise CommandError(SYNTAX)
    databases = session.keyspace.databases if argv[0].upper() == b"FLUSHALL" else [session.database]
    for database in databases:
        session.keyspace.notify_before_replace(database)
        database.clear()
    session.node.tracker.invalidate_all()
    return "OK"


@command("SWAPDB", 3, "write fast", "server")
def swap_databases(session: Session, argv: Argv) -> Reply:
    """Swaps two databases."""
    session.reject_in_cluster_mode("SWAPDB")
    for argument, order in zip(argv[1:], ("first", "second"), strict=True):
        parse_database_index(argument, f"ERR invalid {order} DB index")
    one, other = (resolve_database(session, argument) for argument in argv[1:])
    if one is not other:
        session.keyspace.notify_before_replace(one, other)
        one.swap(other)
    return "OK"


@command("TIME", 1, "loading stale fast", "server")
def time(session: Session, _: Argv) -> Reply:
    """Returns the Unix time as seconds and microseconds."""
    now_us = int(session.node.clock.wall_s() * 1_000_000)
    return [b"%d" % part for part in divmod(now_us, 1_000_000)]


@command("WAIT", 3, "blocking", "generic")
def wait_for_replicas(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Blocks until enough replicas have acknowledged the client's writes, and returns their number."""
    count = parse_integer(argv[1])
    timeout_ms = _parse_timeout_ms(argv[2])
    if session.node.replica_acks is not None and session.may_wait:
        return session.node.replica_acks.wait(count, timeout_ms)
    return BlockOnKeys((), timeout_ms / 1000, otherwise=0) if count > 0 else 0


@command("WAITAOF", 4, "blocking", "generic")
def waitaof(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Blocks until the client's writes are synced to disk locally and on enough replicas."""
    local = parse_integer(argv[1])
    if not 0 <= local <= 1:
        raise CommandError("ERR value is out of range, value must between 0 and 1")
    count = parse_integer(argv[2], "ERR value is out of range, must be positive")
    if count < 0:
        raise CommandError("ERR value is out of range, must be positive")
    timeout_ms = _parse_timeout_ms(argv[3])
    if session.node.replica_acks is None:
        if local:
            raise CommandError("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.")
        return BlockOnKeys((), timeout_ms / 1000, otherwise=[0, 0]) if count else [0, 0]
    if not session.may_wait:
        return [0, 0]
    return session.node.replica_acks.wait(count, timeout_ms, is_synced=True, local=local)


def _parse_timeout_ms(arg: bytes) -> int:
    timeout_ms = parse_integer(arg, "ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    return timeout_ms


@command("SAVE", 1, "admin noscript no_async_loading no_multi", "server")
def save(_: Session, __: Argv) -> Reply:
    """Replies to SAVE without saving anything, because acknowledged writes are already persisted."""
    return "OK"


@command("BGSAVE", -1, "admin noscript no_async_loading", "server")
def bgsave(_: Session, argv: Argv) -> Reply:
    """Replies to BGSAVE without saving anything, because acknowledged writes are already persisted."""
    if len(argv) > 2 or (len(argv) == 2 and argv[1].upper() != b"SCHEDULE"):
        raise CommandError(SYNTAX)
    return "Background saving started"


@command("BGREWRITEAOF", 1, "admin noscript no_async_loading", "server")
def bgrewriteaof(_: Session, __: Argv) -> Reply:
    """Has no effect: nodes compact their logs automatically."""
    return "Background append only file rewriting started"


@command("LASTSAVE", 1, "loading stale fast", "server")
def lastsave(session: Session, _: Argv) -> Reply:
    """Returns the current Unix time, because writes are persisted before they are acknowledged."""
    return session.keyspace.now_s


@command("REPLICAOF", 3, "admin noscript stale no_async_loading", "server")
def replicaof(_: Session, argv: Argv) -> Reply:
    """Accepts only NO ONE: replication is managed automatically."""
    if [arg.upper() for arg in argv[1:]] != [b"NO", b"ONE"]:
        raise CommandError("ERR REPLICAOF is not supported: the cache manages its own replication")
    return "OK"


command("SLAVEOF", 3, "admin noscript stale no_async_loading", "server")(replicaof)


@command("SHUTDOWN", -1, "admin noscript loading stale no_multi allow_busy", "server")
def shut_down(_: Session, __: Argv) -> Reply:
    """Always fails: clients cannot shut down a node."""
    raise CommandError("ERR SHUTDOWN is not supported: clients cannot stop cache nodes")


@command("LOLWUT", -1, "readonly fast", "server")
def lolwut(_: Session, __: Argv) -> Reply:
    """Returns the Redis version that the cache is compatible with."""
    return VerbatimString(f"Redis ver. {VERSION}\n".encode())


@command("MODULE LIST", 2, "admin noscript", "server")
def list_modules(_: Session, __: Argv) -> Reply:
    """Returns an empty list: modules are not supported."""
    return []


def _reject_protected_command(_: Session, argv: Argv) -> Reply:
    """Rejects a protected command with the error that Redis returns in its default configuration."""
    name = argv[0].decode().upper()
    raise CommandError(
        f'ERR {name} command not allowed. If the enable-{name.lower()}-command option is set to "local", you can run '
        "it from a local connection, otherwise you need to set this option in the configuration file, and then restart "
        "the server."
    )


@command("DEBUG", -2, "admin noscript loading stale", "server")
def debug(session: Session, argv: Argv) -> Reply:
    """Describes how a key is stored (DEBUG OBJECT). Other subcommands are rejected."""
    if argv[1].upper() != b"OBJECT" or len(argv) != 3:
        return _reject_protected_command(session, argv)
    value = session.database.peek(argv[2])
    if value is None:
        raise CommandError(NO_SUCH_KEY)
    idle_s = session.database.idle_s(argv[2])
    return (
        f"Value at:{id(value):#x} refcount:1 encoding:{encoding_of(value, session.node.settings)} "
        f"serializedlength:{len(encode_value(value))} lru:{session.keyspace.now_s - idle_s & 0xFFFFFF} "
        f"lru_seconds_idle:{idle_s}"
    )


for _name, _arity in (("LOAD", -3), ("LOADEX", -3), ("UNLOAD", 3)):
    command(f"MODULE {_name}", _arity, "admin noscript no_async_loading", "server")(_reject_protected_command)
