"""ACL users and the ACL log."""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from hashlib import sha256
from hmac import compare_digest
from string import hexdigits
from typing import Any, Final, Protocol

from services.cache.commands.table import Argv, BlockOnKeys, Command, lookup_command
from services.cache.protocol.arguments import decode_word
from services.cache.protocol.reply import CommandError, Reply
from services.cache.users.permissions import COMMAND, KEY, AclSelector

DEFAULT: Final = b"default"
"""The name of the default user, which a client uses until it authenticates as another user."""
UNKNOWN_USER: Final = "WRONGPASS invalid username-password pair or user is disabled."
DENIAL_GROUPING_MS = 60_000
"""The interval in milliseconds within which identical ACL denials share one ACL LOG entry."""
_DENIALS_COMPARED_MAX = 10
_HASH_LENGTH = 64


class User:
    """An ACL user. ACL SETUSER modifies the object in place."""

    is_shared = False
    """Whether the user belongs to the cluster's user store instead of the cache."""

    def __init__(self, name: bytes) -> None:
        self.name = name
        self.is_enabled = False
        self.needs_password = True
        self.passwords: dict[str, None] = {}
        """The SHA-256 hashes of the passwords."""
        self.is_sanitized = True
        self.selectors = [AclSelector()]
        """The root permissions, followed by the additional selectors."""
        self.is_unrestricted = False
        """Whether the user may do everything, so that nothing has to be checked."""
        self.unchecked_commands: frozenset[bytes] = frozenset()
        """The commands that a restricted shared user may run with any arguments."""
        self.key_checks: dict[bytes, Callable[[Sequence[bytes]], bool]] = {}
        """A restricted shared user's quick check for each command name. A call that fails it needs the full check."""
        self.fast_paths: dict[bytes, Callable[..., int]] = {}
        """The fast paths of a restricted shared user. They stop at the first call that needs a full check."""

    def copy_from(self, other: "User") -> None:
        self.is_enabled = other.is_enabled
        self.needs_password = other.needs_password
        self.passwords = {**other.passwords}
        self.is_sanitized = other.is_sanitized
        self.selectors = [selector.copy() for selector in other.selectors]
        self.is_unrestricted = any(selector.is_unrestricted for selector in self.selectors)

    def apply_rule(self, rule: bytes) -> None:
        """Applies one rule of ACL SETUSER. Raises CommandError with the reason."""
        match rule.lower():
            case b"":
                pass
            case b"on" | b"off":
                self.is_enabled = rule.lower() == b"on"
            case b"nopass" | b"resetpass":
                self.needs_password = rule.lower() == b"resetpass"
                self.passwords.clear()
            case b"sanitize-payload" | b"skip-sanitize-payload":
                self.is_sanitized = rule.lower() == b"sanitize-payload"
            case b"clearselectors":
                del self.selectors[1:]
            case b"reset":
                self.copy_from(User(self.name))
            case _ if rule[:1] in b"><#!":
                self._apply_password_rule(rule)
            case _ if rule.startswith(b"(") and rule.endswith(b")"):
                selector = AclSelector()
                for selector_rule in rule[1:-1].split():
                    selector.apply_rule(selector_rule)
                self.selectors.append(selector)
            case _:
                self.selectors[0].apply_rule(rule)

    def _apply_password_rule(self, rule: bytes) -> None:
        """Applies `>password` or `#hash`, which add a password, or `<password` or `!hash`, which remove one."""
        operator = rule[:1]
        operand = rule[1:]
        digest = _hash_password(operand) if operator in (b">", b"<") else operand.decode("latin-1")
        if len(digest) != _HASH_LENGTH or not set(digest) <= {*hexdigits.lower()}:
            raise CommandError(
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            )
        if operator in (b">", b"#"):
            self.passwords[digest] = None
            self.needs_password = True
        elif digest in self.passwords:
            del self.passwords[digest]
        else:
            raise CommandError("The password you are trying to remove from the user does not exist")

    def accepts_password(self, password: bytes) -> bool:
        digest = _hash_password(password)
        if not self.is_enabled:
            return False
        return not self.needs_password or any(compare_digest(digest, stored) for stored in self.passwords)

    @property
    def flags(self) -> list[str]:
        flags = ["on" if self.is_enabled else "off"]
        if not self.needs_password:
            flags.append("nopass")
        flags.append("sanitize-payload" if self.is_sanitized else "skip-sanitize-payload")
        return flags

    def to_rules(self) -> list[bytes]:
        root, *additional = self.selectors
        rules = [flag.encode() for flag in self.flags]
        rules += [f"#{digest}".encode() for digest in self.passwords]
        rules += root.to_rules().split(b" ")
        rules += [b"(%b)" % selector.to_rules() for selector in additional]
        return rules

    def denial_message(self, command: Command, kind: int, what: bytes = b"") -> str:
        """Returns the message for an ACL denial. `what` names the key or channel if it may be disclosed."""
        name = decode_word(self.name)
        resource = "key" if kind == KEY else "channel"
        if kind == COMMAND:
            return f"User {name} has no permissions to run the '{command.name}' command"
        if not what:
            return f"No permissions to access a {resource}"
        return f"User {name} has no permissions to access the '{decode_word(what)}' {resource}"

    def can_read_all_keys(self, argv: Argv) -> bool:
        """Returns whether a selector that allows the command also allows reading all keys."""
        command = lookup_command(argv)
        return command is not None and any(
            selector.can_read_all_keys and selector.missing_permission(command, argv) is None
            for selector in self.selectors
        )

    def is_read_denied(self, key: bytes) -> bool:
        """Returns whether a grant denies reading a key. ACL rules cannot express a denial."""
        return False

    def allows_channel(self, channel: bytes, *, is_pattern: bool) -> bool:
        return any(selector.allows_channel(channel, is_pattern=is_pattern) for selector in self.selectors)

    def missing_permission(self, command: Command, argv: Argv) -> tuple[int, int, bytes] | None:
        """Returns the permission that the closest-matching ACL selector lacks, or None if the command is allowed."""
        all_missing = []
        for selector in self.selectors:
            missing = selector.missing_permission(command, argv)
            if missing is None:
                return None
            all_missing.append(missing)
        return max(all_missing)


def _hash_password(password: bytes) -> str:
    return sha256(password).hexdigest()


@dataclass(slots=True)
class AclLogEntry:
    """An entry of ACL LOG."""

    number: int
    reason: str
    context: str
    """The execution context: `toplevel`, `multi` or `lua`."""
    what: bytes
    """The name of the command, key or channel to which access was denied."""
    user: bytes
    client: bytes
    """The CLIENT LIST line of the client whose access was denied."""
    since_ms: int
    last_ms: int
    count: int = 1


class SharedUserSource(Protocol):
    """The users of the cluster's user store. See `shared.py`."""

    def has_user(self, name: bytes) -> bool: ...

    def is_disabled(self, user: User) -> bool: ...

    def initial_user(self) -> User | None: ...

    def log_in(
        self, session: Any, name: bytes, password: bytes, finish: Callable[[], Reply]
    ) -> "Reply | BlockOnKeys": ...

    def close_expired(self) -> None: ...


class Users:
    """The ACL users by name, and the ACL log."""

    def __init__(self) -> None:
        self.default = User(DEFAULT)
        self.by_name = {DEFAULT: self.default}
        self.is_default_changed = False
        self.shared: SharedUserSource | None = None
        """The users of the cluster's user store, or None in a cluster without users."""
        self.acl_log: deque[AclLogEntry] = deque()
        """The ACL log, newest first."""
        self._next_entry_id = 0
        self.clear()

    @property
    def initial_user(self) -> User | None:
        """The user of a new session, or None if it must authenticate. Clients get `initial_client_user`."""
        return self.default if self.default.is_enabled and not self.default.needs_password else None

    @property
    def initial_client_user(self) -> User | None:
        """The user of a new client connection, or None if the client must authenticate."""
        return self.initial_user if self.shared is None else self.shared.initial_user()

    def clear(self) -> None:
        """Removes all users except the default user, and restores its full permissions."""
        self.by_name = {DEFAULT: self.default}
        fresh = User(DEFAULT)
        for rule in (b"on", b"nopass", b"allkeys", b"allchannels", b"allcommands"):
            fresh.apply_rule(rule)
        self.default.copy_from(fresh)
        self.is_default_changed = False

    def set_user(self, name: bytes, rules: Iterable[bytes]) -> User:
        """Creates or modifies a user, applying all rules or none. Raises CommandError."""
        if b" " in name or b"\0" in name:
            raise CommandError("ERR Usernames can't contain spaces or null characters")
        user = self.by_name.get(name) or User(name)
        changed = User(name)
        changed.copy_from(user)
        for rule in _join_selectors(rules):
            try:
                changed.apply_rule(rule)
            except CommandError as reason:
                shown = rule.decode("utf-8", "surrogateescape")
                raise CommandError(f"ERR Error in ACL SETUSER modifier '{shown}': {reason}") from None
        user.copy_from(changed)
        self.by_name[name] = user
        return user

    def log_denial(self, refusal: AclLogEntry, limit: int) -> None:
        """Adds a denial to the ACL log, which keeps at most `limit` entries."""
        for position, entry in enumerate(self.acl_log):
            if position == _DENIALS_COMPARED_MAX:
                break
            if _is_same_denial(entry, refusal) and refusal.last_ms - entry.last_ms <= DENIAL_GROUPING_MS:
                entry.count += 1
                entry.last_ms = refusal.last_ms
                entry.client = refusal.client
                del self.acl_log[position]
                self.acl_log.appendleft(entry)
                return
        refusal.number = self._next_entry_id
        self._next_entry_id += 1
        self.acl_log.appendleft(refusal)
        while len(self.acl_log) > limit:
            self.acl_log.pop()


def _is_same_denial(one: AclLogEntry, other: AclLogEntry) -> bool:
    return (one.reason, one.context, one.what, one.user) == (other.reason, other.context, other.what, other.user)


def _join_selectors(rules: Iterable[bytes]) -> list[bytes]:
    """Joins each parenthesized selector into a single rule. Raises CommandError."""
    joined: list[bytes] = []
    is_open = False
    for rule in rules:
        if is_open:
            joined[-1] += b" " + rule
        else:
            joined.append(rule)
        if rule.startswith(b"("):
            is_open = True
        if rule.endswith(b")"):
            is_open = False
    if is_open:
        first_word = joined[-1].split()[0].decode("utf-8", "surrogateescape")
        raise CommandError(f"ERR Unmatched parenthesis in acl selector starting at '{first_word}'.")
    return joined
