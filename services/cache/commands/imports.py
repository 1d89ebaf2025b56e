"""IMPORT: the commands with which `orrery cache import` replays the replication stream of another server.

The source alone decides when a key expires, and sends a DEL. If the cache expired keys by its own clock while it lags,
it would lose those whose deadline the source has extended meanwhile.
"""

from services.cache.commands.table import Argv, BlockOnKeys, Command, command, lookup_command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import CommandError, Reply

HOLD_S_MAX = 3600


def _is_importable(inner: Command) -> bool:
    return inner.has_effects and "blocking" not in inner.flags and inner.name not in {"migrate", "import|apply"}


def _wrapped_command_keys(argv: Argv) -> list[bytes]:
    inner = lookup_command(argv[2:])
    if inner is None or not _is_importable(inner) or not inner.words_min <= len(argv) - 2 <= inner.words_max:
        return []
    return inner.keys_of(argv[2:])


@command("IMPORT APPLY", -3, "write denyoom admin noscript movablekeys", "server", find_keys=_wrapped_command_keys)
def import_apply(session: Session, argv: Argv) -> Reply:
    """Runs a write command as a replica would: no key counts as expired, and all times must be absolute."""
    keyspace = session.keyspace
    inner_argv = argv[2:]
    inner = session.node.guard.validate(session, inner_argv, "multi")
    if not _is_importable(inner):
        raise CommandError(f"ERR IMPORT APPLY cannot run '{inner.name}'")
    now_ms = keyspace.now_ms
    keyspace.now_ms = 0
    changes = keyspace.changes
    try:
        reply = inner.run(session, inner_argv)
    finally:
        keyspace.now_ms = now_ms
    assert not isinstance(reply, BlockOnKeys)
    if keyspace.changes != changes and not keyspace.rewrites:
        keyspace.rewrites.append(inner_argv)
    return reply


@command("IMPORT HOLD", 3, "admin noscript", "server")
def suspend_expiry(session: Session, argv: Argv) -> Reply:
    """Suspends active expiry on the primary for some seconds; 0 resumes it."""
    seconds = parse_integer(argv[2])
    if not 0 <= seconds <= HOLD_S_MAX:
        raise CommandError(f"ERR the time must be between 0 and {HOLD_S_MAX} seconds")
    session.keyspace.expiry_held_until_ms = session.keyspace.now_ms + 1000 * seconds
    return "OK"
