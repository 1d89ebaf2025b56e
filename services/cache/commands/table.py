"""The command table. A decorator registers each handler:

    @command("GET", 2, "readonly fast", "string", keys=(1, 1, 1))
    def get(session: Session, argv: Argv) -> Reply:
        return session.database.get_string(argv[1])

`argv` is the command name as the client sent it, then its arguments. A handler either raises CommandError
before it changes anything, or makes its changes, reports them with `Database.notify_key_changed`, and returns a reply.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TypeAlias, TypeVar

from services.cache.reply import NULL_ARRAY_REPLY, CommandError, Reply

Argv: TypeAlias = Sequence[bytes]


@dataclass(frozen=True, slots=True)
class BlockOnKeys:
    """The result of a command that blocks. The command is retried when one of `keys` changes."""

    keys: Sequence[bytes]
    timeout_s: float
    """The maximum time in seconds for which the command blocks. 0 means no timeout."""
    otherwise: Reply = NULL_ARRAY_REPLY
    """The reply on timeout, or in a context that cannot block."""
    again: Argv | None = None
    """The command to run when the client is unblocked, or None to run the original command again."""
    is_silent: bool = False
    """Whether CLIENT REPLY suppresses the reply to this blocked command."""
    is_paused: bool = False
    """Whether the command waits for CLIENT PAUSE to end or for this node to serve its shards, not for a key."""
    reply: "asyncio.Future[Reply] | None" = None
    """The future that supplies the reply if the command does not wait for a key."""


Handler: TypeAlias = Callable[..., "Reply | BlockOnKeys"]
"""A command handler. It takes the client's session and the argv."""
HandlerT = TypeVar("HandlerT", bound=Handler)


@dataclass(frozen=True, slots=True)
class Command:
    """A command's handler and its metadata for clients, ACLs and replication."""

    name: str
    """The lowercase name. A subcommand includes its container, as in `config|get`."""
    arity: int
    """The number of arguments including the name; a negative number is a minimum."""
    flags: frozenset[str]
    group: str
    keys: tuple[int, int, int]
    """The positions of the first and last key, and the step; zeros if there are no keys or `find_keys` finds them."""
    run: Handler
    find_keys: Callable[[Argv], list[bytes]] | None = None
    has_effects: bool = False
    """Whether the command can change replicated state."""
    categories: frozenset[str] = frozenset()
    untimed: int = 0
    """A bit mask for latency sampling: a call is timed only if the call count has none of these bits set."""
    words_min: int = 0
    words_max: int = 1 << 62

    def keys_of(self, argv: Argv) -> list[bytes]:
        """Returns the keys of a call. `argv` must satisfy the command's arity."""
        if self.find_keys is not None:
            return self.find_keys(argv)
        first, last, step = self.keys
        return list(argv[first : (last % len(argv)) + 1 : step]) if first else []


_CATEGORIES_IN_ORDER = (
    "keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin fast slow blocking"
    " dangerous connection transaction scripting"
)
CATEGORIES = tuple(_CATEGORIES_IN_ORDER.split())
_BY_FLAG = {
    "write": {"write"},
    "readonly": {"read"},
    "admin": {"admin", "dangerous"},
    "pubsub": {"pubsub"},
    "blocking": {"blocking"},
}
_BY_GROUP = {
    "generic": "keyspace",
    "transactions": "transaction",
    "sorted_set": "sortedset",
    "server": "",
    "cluster": "",
}
_SORTS = {"set", "sortedset", "list", "slow", "dangerous"}
_CATEGORIES = {
    "pubsub|help": {"slow"},
    "sort": {*_SORTS, "write"},
    "sort_ro": {*_SORTS, "read"},
    "wait": {"slow", "connection"},
    "waitaof": {"slow", "connection"},
}
"""ACL categories of commands for which they cannot be derived from flags and group."""
_EXTRA_CATEGORIES = {
    "asking": {"connection"},
    "command": {"connection"},
    "dbsize": {"keyspace"},
    "flushall": {"keyspace", "dangerous"},
    "flushdb": {"keyspace", "dangerous"},
    "info": {"dangerous"},
    "keys": {"dangerous"},
    "lastsave": {"admin", "dangerous"},
    "migrate": {"dangerous"},
    "readonly": {"connection"},
    "readwrite": {"connection"},
    "restore": {"dangerous"},
    "role": {"admin", "dangerous"},
    "swapdb": {"keyspace", "dangerous"},
}

_CONSTANT_TIME = {"set", "setex", "psetex", "getset", "append", "setbit", "setrange", "getrange"}
"""Commands whose cost is independent of the data set's size, although Redis does not flag them as fast."""
_LOGINS = {"auth", "hello"}
"""Commands that block while a password is hashed."""
_SAMPLING_MASK = 63

COMMANDS: dict[bytes, Command] = {}
"""All commands by uppercase and lowercase name. `lookup_command` also handles mixed case."""
SIMPLE_COMMANDS: dict[bytes, Command] = {}
"""The commands without subcommands, which can bypass `SlowPath`."""
SUBCOMMANDS: dict[str, dict[str, Command]] = {}
"""Subcommands by lowercase container name (such as `config`) and lowercase subcommand name."""


def command(
    name: str,
    arity: int,
    flags: str,
    group: str,
    keys: tuple[int, int, int] = (0, 0, 0),
    find_keys: Callable[[Argv], list[bytes]] | None = None,
) -> Callable[[HandlerT], HandlerT]:
    """Registers a command handler. A two-word name registers a subcommand."""

    def register(run: HandlerT) -> HandlerT:
        low = name.lower().replace(" ", "|")
        bounds = (abs(arity), arity if arity > 0 else 1 << 62)
        known = frozenset(flags.split())
        has_effects = not known.isdisjoint({"write", "may_replicate"})
        categories = _acl_categories(low, known, "" if run is _reject_unknown_subcommand else group)
        may_block = "blocking" in known or low in _LOGINS
        untimed = _SAMPLING_MASK if not may_block and ("fast" in known or low in _CONSTANT_TIME) else 0
        entry = Command(low, arity, known, group, keys, run, find_keys, has_effects, categories, untimed, *bounds)
        container, _, subcommand = low.partition("|")
        if subcommand:
            if container not in SUBCOMMANDS:
                SUBCOMMANDS[container] = {}
                if container.encode() not in COMMANDS:
                    command(container.upper(), -2, "", group)(_reject_unknown_subcommand)
                command(f"{container.upper()} HELP", 2, "loading stale", group)(_help)
            SUBCOMMANDS[container][subcommand] = entry
            for name_ in (container.encode(), container.upper().encode()):
                SIMPLE_COMMANDS.pop(name_, None)
        else:
            for name_ in (low.encode(), low.upper().encode()):
                COMMANDS[name_] = SIMPLE_COMMANDS[name_] = entry
        return run

    return register


def _acl_categories(name: str, flags: frozenset[str], group: str) -> frozenset[str]:
    found = {
        "fast" if "fast" in flags else "slow",
        _BY_GROUP.get(group, group),
        *_EXTRA_CATEGORIES.get(name.partition("|")[0], ()),
    }
    for flag in flags & _BY_FLAG.keys() - ({"readonly"} if group == "scripting" else set()):
        found |= _BY_FLAG[flag]
    return frozenset(_CATEGORIES.get(name, found - {""}))


def iter_all_commands() -> Iterator[Command]:
    """Yields every command, each followed by its subcommands."""
    for entry in {entry.name: entry for entry in COMMANDS.values()}.values():
        yield entry
        yield from SUBCOMMANDS.get(entry.name, {}).values()


def _reject_unknown_subcommand(_: object, argv: Argv) -> Reply:
    """Raises the unknown-subcommand error. It is the handler of commands that only group subcommands."""
    raise CommandError(unknown_subcommand_message(argv))


def unknown_subcommand_message(argv: Argv) -> str:
    """Returns the error message for an unknown subcommand."""
    shown = argv[1][:128].decode("utf-8", "surrogateescape")
    return f"ERR unknown subcommand '{shown}'. Try {argv[0].decode().upper()} HELP."


def subcommand_syntax_error(argv: Argv) -> CommandError:
    """Returns the error for a subcommand with invalid arguments."""
    container, name = (word.decode("utf-8", "surrogateescape") for word in argv[:2])
    return CommandError(
        f"ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container.upper()} HELP."
    )


def _help(_: object, argv: Argv) -> Reply:
    """Lists the subcommands."""
    container = argv[0].decode()
    lines = [f"{container.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    for name, entry in sorted(SUBCOMMANDS[container.lower()].items()):
        lines += [name.upper(), f"    {(entry.run.__doc__ or '').splitlines()[0]}"]
    return lines


def lookup_command(argv: Argv) -> Command | None:
    """Looks up a command or subcommand. Returns the parent command if the subcommand is unknown."""
    found = COMMANDS.get(argv[0]) or COMMANDS.get(argv[0].lower())
    if found is not None and len(argv) > 1 and found.name in SUBCOMMANDS:
        return SUBCOMMANDS[found.name].get(argv[1].lower().decode("latin-1"), found)
    return found
