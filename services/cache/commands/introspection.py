"""COMMAND and its subcommands: introspection of the command table."""

from collections.abc import Iterable

from services.cache.algorithms.glob import matcher
from services.cache.commands.key_access_flags import keys_with_access_flags
from services.cache.commands.table import (
    COMMANDS,
    SUBCOMMANDS,
    Argv,
    Command,
    command,
    iter_all_commands,
    lookup_command,
)
from services.cache.dispatch.session import Session
from services.cache.protocol.reply import SYNTAX, CommandError, Reply
from services.cache.protocol.reply_size import collect_reply


def _top_level_commands() -> list[Command]:
    return list({entry.name: entry for entry in COMMANDS.values()}.values())


def _describe_command(entry: Command) -> Reply:
    """Returns a command's COMMAND entry. Keys are given as first, last and step, without key specifications."""
    flags = entry.flags
    if entry.find_keys is not None:
        flags |= {"movablekeys"}
    return [
        entry.name.encode(),
        entry.arity,
        sorted(flags),
        *entry.keys,
        [f"@{category}" for category in sorted(entry.categories)],
        [],  # Tips.
        [],  # Key specifications.
        [_describe_command(subcommand) for subcommand in SUBCOMMANDS.get(entry.name, {}).values()],
    ]


@command("COMMAND", -1, "loading stale", "server")
def describe_all_commands(_: Session, argv: Argv) -> Reply:
    """Returns the COMMAND reply that describes all commands."""
    return [_describe_command(entry) for entry in _top_level_commands()]


@command("COMMAND COUNT", 2, "loading stale", "server")
def command_count(_: Session, __: Argv) -> Reply:
    """Returns the number of commands."""
    return len(_top_level_commands())


@command("COMMAND INFO", -2, "loading stale", "server")
def command_info(session: Session, argv: Argv) -> Reply:
    """Describes the given commands, with null for unknown ones."""
    if len(argv) == 2:
        return [_describe_command(entry) for entry in _top_level_commands()]
    entries = map(_command_by_name, argv[2:])
    return collect_reply(session, (None if entry is None else _describe_command(entry) for entry in entries))


def _command_by_name(name: bytes) -> Command | None:
    container, _, subcommand = name.lower().partition(b"|")
    if not subcommand:
        return COMMANDS.get(container)
    subcommands = SUBCOMMANDS.get(container.decode("latin-1"), {})
    return subcommands.get(subcommand.decode("latin-1"))


@command("COMMAND DOCS", -2, "loading stale", "server")
def command_docs(_: Session, argv: Argv) -> Reply:
    """Returns the documentation of commands."""
    entries: Iterable[Command | None] = map(_command_by_name, argv[2:]) if len(argv) > 2 else _top_level_commands()
    return _build_command_docs(entry for entry in entries if entry is not None)


def _build_command_docs(entries: Iterable[Command]) -> dict[bytes, Reply]:
    documents: dict[bytes, Reply] = {}
    for entry in entries:
        summary = (entry.run.__doc__ or "").splitlines()[0]
        document: dict[bytes, Reply] = {b"summary": summary.encode(), b"group": entry.group.replace("_", "-").encode()}
        if entry.name in SUBCOMMANDS:
            document[b"subcommands"] = _build_command_docs(SUBCOMMANDS[entry.name].values())
        documents[entry.name.encode()] = document
    return documents


@command("COMMAND LIST", -2, "loading stale", "server")
def command_list(_: Session, argv: Argv) -> Reply:
    """Lists command names, optionally filtered by ACL category, pattern or module."""
    entries = list(iter_all_commands())
    if len(argv) == 2:
        return [entry.name.encode() for entry in entries]
    if len(argv) != 5 or argv[2].upper() != b"FILTERBY":
        raise CommandError(SYNTAX)
    match argv[3].upper():
        case b"MODULE":
            return []
        case b"ACLCAT":
            category = argv[4].lower().decode("latin-1")
            return [entry.name.encode() for entry in entries if category in entry.categories]
        case b"PATTERN":
            matches = matcher(argv[4], ignores_case=True)
            return [entry.name.encode() for entry in entries if matches(entry.name.encode())]
        case _:
            raise CommandError(SYNTAX)


@command("COMMAND GETKEYS", -3, "loading stale", "server")
def command_getkeys(_: Session, argv: Argv) -> Reply:
    """Extracts the key names from a command."""
    return [key for key, _ in _keys_with_flags(argv)]


@command("COMMAND GETKEYSANDFLAGS", -3, "loading stale", "server")
def command_getkeysandflags(_: Session, argv: Argv) -> Reply:
    """Extracts the key names and their access flags from a command."""
    return [[key, access.split()] for key, access in _keys_with_flags(argv)]


def _keys_with_flags(argv: Argv) -> list[tuple[bytes, str]]:
    entry = lookup_command(argv[2:])
    if entry is None:
        raise CommandError("ERR Invalid command specified")
    if not entry.words_min <= len(argv) - 2 <= entry.words_max:
        raise CommandError("ERR Invalid number of arguments specified for command")
    first_key_position, _, _ = entry.keys
    if not first_key_position and entry.find_keys is None:
        raise CommandError("ERR The command has no key arguments")
    return keys_with_access_flags(entry, argv[2:])
