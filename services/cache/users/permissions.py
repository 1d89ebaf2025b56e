"""ACL permissions: the rules of ACL SETUSER for commands, keys and channels."""

from typing import TypeAlias

from services.cache.algorithms.glob import matcher
from services.cache.commands.key_access_flags import channels_of, keys_with_access_flags
from services.cache.commands.table import CATEGORIES, COMMANDS, SUBCOMMANDS, Argv, Command, iter_all_commands
from services.cache.protocol.reply import CommandError

COMMAND, KEY, CHANNEL = range(3)
MissingPermission: TypeAlias = tuple[int, int, bytes]
"""A missing permission: its kind, the position among the call's keys or channels, and the denied name."""

_UNKNOWN = "Unknown command or category name in ACL"
_SYNTAX = "Syntax error"
_AFTER_ALL = (
    "Adding a pattern after the * pattern (or the '{}' flag) is not valid and does not have any effect. Try '{}' to "
    "start with an empty list of patterns"
)
_ALIASES = {b"allkeys": b"~*", b"allchannels": b"&*", b"allcommands": b"+@all", b"nocommands": b"-@all"}


class AclSelector:
    """An ACL selector. A command is allowed if a single one of the user's selectors allows all of it."""

    def __init__(self) -> None:
        self.allows_all = False
        """Whether the selector allows the commands that none of its rules matches."""
        self.rules: list[str] = []
        """The ACL command rules that override `allows_all`, such as `+@string` and `-get`."""
        self.keys: dict[bytes, str] = {}
        """Patterns of keys, and whether they may be read (R), written (W) or both."""
        self.channels: dict[bytes, None] = {}
        self._allowed: set[str] = set()
        """The commands that the rules allow. An entry such as `select|0` allows only that first argument."""

    @property
    def is_unrestricted(self) -> bool:
        return self.allows_all and not self.rules and b"*" in self.channels and self.keys.get(b"*") == "RW"

    def copy(self) -> "AclSelector":
        other = AclSelector()
        other.allows_all = self.allows_all
        other.rules = [*self.rules]
        other.keys = {**self.keys}
        other.channels = {**self.channels}
        other._allowed = {*self._allowed}
        return other

    # ---- rules

    def apply_rule(self, rule: bytes) -> None:
        """Applies one ACL rule. Raises CommandError with the reason."""
        rule = _ALIASES.get(rule.lower(), rule)
        match rule[:1]:
            case _ if rule.lower() == b"resetkeys":
                self.keys.clear()
            case _ if rule.lower() == b"resetchannels":
                self.channels.clear()
            case b"+" | b"-":
                self._apply_command_rule(rule[:1].decode(), rule[1:].lower().decode("utf-8", "surrogateescape"))
            case b"~" | b"%":
                self._add_key_pattern(rule)
            case b"&":
                if rule != b"&*" and b"*" in self.channels:
                    raise CommandError(_AFTER_ALL.format("allchannels", "resetchannels"))
                if rule == b"&*":
                    self.channels.clear()
                self.channels[_validate_pattern(rule[1:])] = None
            case _:
                raise CommandError(_SYNTAX)

    def _add_key_pattern(self, rule: bytes) -> None:
        prefix, _, pattern = rule.partition(b"~")  # The prefix is empty, or `%` and the kinds of access.
        kinds = prefix[1:].upper().decode("latin-1") if prefix else "RW"
        if kinds not in {"R", "W", "RW", "WR"}:
            raise CommandError(_SYNTAX)
        if rule == b"~*":
            self.keys.clear()
        elif self.keys.get(b"*") == "RW":
            raise CommandError(_AFTER_ALL.format("allkeys", "resetkeys"))
        _validate_pattern(pattern)
        all_kinds = self.keys.get(pattern, "") + kinds
        self.keys[pattern] = "".join(kind for kind in "RW" if kind in all_kinds)

    def _apply_command_rule(self, sign: str, name: str) -> None:
        if name == "@all":
            self.allows_all = sign == "+"
            self.rules.clear()
        else:
            _commands_matching(name, is_allowed=sign == "+")  # Validates the name.
            self.rules = [rule for rule in self.rules if not _is_superseded(rule, name)]
            self.rules.append(sign + name)
        self._allowed = self._compute_allowed_commands()

    def _compute_allowed_commands(self) -> set[str]:
        allowed = {entry.name for entry in iter_all_commands()} if self.allows_all else set()
        for rule in self.rules:
            matched = _commands_matching(rule[1:])
            if rule.startswith("+"):
                allowed |= matched
            else:
                allowed -= matched
                # A denied command also loses its entries for single first arguments.
                allowed = {entry for entry in allowed if entry.partition("|")[0] not in matched}
        return allowed

    # ---- checks

    def missing_permission(self, command: Command, argv: Argv) -> MissingPermission | None:
        """Returns the first missing permission, or None. `argv` must satisfy the command's arity."""
        name = command.name
        if name not in self._allowed and "no_auth" not in command.flags:
            first = argv[1].lower().decode("latin-1") if len(argv) > 1 else ""
            if f"{name}|{first}" not in self._allowed:
                return COMMAND, 0, name.encode()
        if self.keys.get(b"*") != "RW":
            for position, (key, access) in enumerate(keys_with_access_flags(command, argv)):
                if not self.allows_key(key, access):
                    return KEY, position, key
        if b"*" not in self.channels:
            for position, channel in enumerate(channels_of(command, argv)):
                if not self.allows_channel(channel, is_pattern=name == "psubscribe"):
                    return CHANNEL, position, channel
        return None

    @property
    def can_read_all_keys(self) -> bool:
        return "R" in self.keys.get(b"*", "")

    def allows_key(self, key: bytes, access: str) -> bool:
        """Returns whether a key may be accessed. `access` holds the flags of COMMAND GETKEYSANDFLAGS."""
        flags = access.split()[1:]  # The first flag is the mode, such as RO or RW.
        wanted = {"W" if flag in {"insert", "update", "delete"} else "R" for flag in flags}
        return any(wanted.issubset(kinds) and matcher(pattern)(key) for pattern, kinds in self.keys.items())

    def allows_channel(self, channel: bytes, *, is_pattern: bool) -> bool:
        """Returns whether a channel or pattern is allowed. A pattern must equal an allowed pattern literally."""
        if channel in self.channels or b"*" in self.channels:
            return True
        return not is_pattern and any(matcher(pattern)(channel) for pattern in self.channels)

    # ---- descriptions

    @property
    def command_rules(self) -> str:
        return " ".join(["+@all" if self.allows_all else "-@all", *self.rules])

    @property
    def key_rules(self) -> bytes:
        shown = {"RW": b"~", "R": b"%R~", "W": b"%W~"}
        return b" ".join(shown[kinds] + pattern for pattern, kinds in self.keys.items())

    @property
    def channel_rules(self) -> bytes:
        return b" ".join(b"&" + pattern for pattern in self.channels)

    def to_rules(self) -> bytes:
        channels = self.channel_rules if b"*" in self.channels else b"resetchannels " + self.channel_rules
        return b" ".join(filter(None, (self.key_rules, channels.rstrip(), self.command_rules.encode())))


def _is_superseded(rule: str, name: str) -> bool:
    """Returns whether a new rule for `name` replaces `rule`, which applies to that name or to a subcommand of it."""
    rule_name = rule[1:]
    return rule_name == name or rule_name.startswith(f"{name}|")


def _commands_matching(name: str, *, is_allowed: bool = True) -> set[str]:
    """Returns the commands that a rule matches. Raises CommandError."""
    if name.startswith("@"):
        if name[1:] not in CATEGORIES:
            raise CommandError(_UNKNOWN)
        return {entry.name for entry in iter_all_commands() if name[1:] in entry.categories}
    container, *inner = name.split("|")
    if container.encode() not in COMMANDS:
        raise CommandError(_UNKNOWN)
    names_first_argument = inner and container not in SUBCOMMANDS
    if names_first_argument and not is_allowed:  # A first argument can only be allowed, not denied.
        raise CommandError(_UNKNOWN)
    subcommands = SUBCOMMANDS.get(container, {})
    if not inner:
        return {container, *(entry.name for entry in subcommands.values())}
    if subcommands and inner[0] not in subcommands:
        raise CommandError(_UNKNOWN)
    if len(inner) > 1:
        raise CommandError("Allowing first-arg of a subcommand is not supported" if subcommands else _UNKNOWN)
    if not inner[0]:
        raise CommandError(_SYNTAX)
    return {name}


def _validate_pattern(text: bytes) -> bytes:
    if b" " in text or b"\0" in text:
        raise CommandError(_SYNTAX)
    return text
