"""Admission control for a node without a majority: it allows reads and mergeable writes."""

from collections.abc import Mapping

from services.cache.commands.table import COMMANDS, Argv, Command
from services.cache.dispatch.session import Session
from services.cache.protocol.reply import CommandError

NO_MAJORITY_ERROR = "READONLY no majority is reachable: this node accepts only writes that can be merged later"
"""The error for writes that need a majority. Clients recognize the READONLY prefix and try another node."""

_MERGEABLE = (
    {"set", "setex", "psetex", "mset", "append", "setrange", "incr", "decr", "incrby", "decrby", "incrbyfloat"}
    | {"del", "unlink", "expire", "pexpire", "expireat", "pexpireat", "persist"}
    | {"hset", "hmset", "hdel", "hincrby", "hincrbyfloat", "sadd", "srem", "lpush", "rpush", "pfadd", "pfcount"}
    | {"zadd", "zincrby", "zrem", "geoadd"}
)
ARGUMENTS_MAX = 1 << 20
BYTES_MAX = 4 << 20
"""Maximum bytes of an offline command or transaction, which is later sent to the primary in one log entry."""
ARGUMENT_OVERHEAD_BYTES = 8
_ALWAYS_ALLOWED = frozenset({"multi", "exec", "discard", "unwatch"})
_REJECTED_GROUPS = frozenset({"scripting", "pubsub", "transactions"})
"""Command groups rejected without a majority. Scripts can do anything, and messages would miss other nodes."""
_REJECTED_COMMANDS = frozenset({"wait", "waitaof", "config|set", "acl|setuser", "acl|deluser"})
"""The commands rejected without a quorum, because they need replicas or change state shared by all nodes."""
_CONDITIONAL_OPTIONS: Mapping[str, tuple[int, int, frozenset[bytes]]] = {
    "set": (3, ARGUMENTS_MAX, frozenset({b"NX", b"XX", b"GET", b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"})),
    "zadd": (2, 3, frozenset({b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"})),
    "geoadd": (2, 3, frozenset({b"NX", b"XX", b"CH"})),
} | dict.fromkeys(
    ("expire", "pexpire", "expireat", "pexpireat"), (3, ARGUMENTS_MAX, frozenset({b"NX", b"XX", b"GT", b"LT"}))
)
"""Options that make a command conditional, and the range of argument positions where they can appear."""
_NO_OPTIONS = 0, 0, frozenset[bytes]()


def check_allowed_without_quorum(session: Session, command: Command, argv: Argv) -> None:
    """Raises CommandError if the command requires a majority or is too large to merge."""
    name = command.name
    calls = (session.modes.queued or ()) if name == "exec" else (argv,)
    if sum(ARGUMENT_OVERHEAD_BYTES + len(arg) for call in calls for arg in call) > BYTES_MAX:
        if name == "exec":
            session.node.execute(session, COMMANDS[b"DISCARD"], [b"DISCARD"])
        raise CommandError(NO_MAJORITY_ERROR)
    if name in _ALWAYS_ALLOWED:
        return
    if command.has_effects:
        begin, end, options = _CONDITIONAL_OPTIONS.get(name, _NO_OPTIONS)
        if name in _MERGEABLE and options.isdisjoint(arg.upper() for arg in argv[begin:end]):
            return
    elif (
        command.group not in _REJECTED_GROUPS
        and name not in _REJECTED_COMMANDS
        and (session.modes.queued is None or command.group == "connection")
    ):
        return
    raise CommandError(NO_MAJORITY_ERROR)
