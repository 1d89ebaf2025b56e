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

from services.cache.protocol.reply import NULL_ARRAY_REPLY, CommandError, Reply

Argv: TypeAlias = Sequence[bytes]
_UNLIMITED_WORDS = 1 << 62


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
    words_max: int = _UNLIMITED_WORDS
    """The maximum length of the argv. Both bounds are derived from `arity`."""

    @property
    def is_script(self) -> bool:
        """Whether the command is a variant of EVAL or FCALL."""
        return self.group == "scripting" and self.find_keys is not None

    def keys_of(self, argv: Argv) -> list[bytes]:
        """Returns the keys of a call. `argv` must satisfy the command's arity."""
        if self.find_keys is not None:
            return self.find_keys(argv)
        first, last, step = self.keys
        if not first:
            return []
        last_position = last % len(argv)  # A negative position counts from the end.
        return list(argv[first : last_position + 1 : step])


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
        full_name = name.lower().replace(" ", "|")
        flag_set = frozenset(flags.split())
        has_effects = not flag_set.isdisjoint({"write", "may_replicate"})
        categories = _acl_categories(full_name, flag_set, "" if run is _reject_unknown_subcommand else group)
        may_block = "blocking" in flag_set or full_name in _LOGINS
        is_fast = "fast" in flag_set or full_name in _CONSTANT_TIME
        entry = Command(
            name=full_name,
            arity=arity,
            flags=flag_set,
            group=group,
            keys=keys,
            run=run,
            find_keys=find_keys,
            has_effects=has_effects,
            categories=categories,
            untimed=_SAMPLING_MASK if is_fast and not may_block else 0,
            words_min=abs(arity),
            words_max=arity if arity > 0 else _UNLIMITED_WORDS,
        )
        container, _, subcommand = full_name.partition("|")
        if subcommand:
            if container not in SUBCOMMANDS:
                SUBCOMMANDS[container] = {}
                if container.encode() not in COMMANDS:
                    command(container.upper(), -2, "", group)(_reject_unknown_subcommand)
                command(f"{container.upper()} HELP", 2, "loading stale", group)(_help)
            SUBCOMMANDS[container][subcommand] = entry
            for spelling in (container.encode(), container.upper().encode()):
                SIMPLE_COMMANDS.pop(spelling, None)
        else:
            for spelling in (full_name.encode(), full_name.upper().encode()):
                COMMANDS[spelling] = SIMPLE_COMMANDS[spelling] = entry
        return run

    return register


def _acl_categories(name: str, flags: frozenset[str], group: str) -> frozenset[str]:
    """Returns the ACL categories of a command."""
    if name in _CATEGORIES:
        return frozenset(_CATEGORIES[name])
    categories = {"fast" if "fast" in flags else "slow"}
    group_category = _BY_GROUP.get(group, group)
    if group_category:
        categories.add(group_category)
    container, _, _ = name.partition("|")
    categories.update(_EXTRA_CATEGORIES.get(container, ()))
    if group == "scripting":
        flags -= {"readonly"}
    for flag in flags:
        categories.update(_BY_FLAG.get(flag, ()))
    return frozenset(categories)


def iter_all_commands() -> Iterator[Command]:
    """Yields every command, each followed by its subcommands."""
    by_name = {entry.name: entry for entry in COMMANDS.values()}  # COMMANDS has two spellings of each name.
    for entry in by_name.values():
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
        summary = (entry.run.__doc__ or "").splitlines()[0]
        lines += [name.upper(), f"    {summary}"]
    return lines


def lookup_command(argv: Argv) -> Command | None:
    """Looks up a command or subcommand. Returns the parent command if the subcommand is unknown."""
    entry = COMMANDS.get(argv[0]) or COMMANDS.get(argv[0].lower())
    if entry is not None and len(argv) > 1 and entry.name in SUBCOMMANDS:
        return SUBCOMMANDS[entry.name].get(argv[1].lower().decode("latin-1"), entry)
    return entry
