"""Compiles the grants of a shared user into an ACL selector. No I/O.

The actions `read` and `write` apply to resources of the kinds `key` and `channel`. The commands follow from them: see
`required_access`. A grant of the kind `command` allows or denies commands by name with the action `execute`.
"""

from enum import Enum, auto

from cluster.users.policy import Policy
from cluster.users.records import ALL, Grant
from services.cache.commands.key_access_flags import channels_of, keys_with_access_flags
from services.cache.commands.table import SUBCOMMANDS, Argv, Command, iter_all_commands
from services.cache.users.permissions import CHANNEL, COMMAND, KEY, AclSelector, MissingPermission

_WRITE_FLAGS = frozenset({"insert", "update", "delete"})
_IMPLIED_ACTIONS = {"xclaim": "read", "xautoclaim": "read", "xreadgroup": "write"}
"""The actions that commands perform although Redis does not require them. Only their denials apply."""
_ALL_NAMES = b"", b""


class Access(Enum):
    """The grants that a command needs, in addition to those for the keys and channels that it names."""

    LOGIN = auto()
    ANY_GRANT = auto()
    READ_ALL_KEYS = auto()
    WRITE_ALL_KEYS = auto()
    READ_ALL_CHANNELS = auto()
    ADMIN = auto()


_NAMES_BY_ACCESS = {
    Access.LOGIN: "acl|whoami acl|cat acl|genpass lolwut time unsubscribe punsubscribe sunsubscribe",
    Access.ANY_GRANT: "info role cluster|slots cluster|shards cluster|nodes cluster|info cluster|myid cluster|keyslot"
    " script|load script|exists publish subscribe psubscribe",
    Access.READ_ALL_KEYS: "keys scan randomkey dbsize cluster|countkeysinslot cluster|getkeysinslot function|list"
    " function|dump function|stats",
    Access.WRITE_ALL_KEYS: "flushall flushdb swapdb",
    Access.READ_ALL_CHANNELS: "pubsub|channels pubsub|numsub pubsub|numpat pubsub|shardchannels pubsub|shardnumsub",
    # A function runs with its caller's permissions, and MIGRATE connects to other servers.
    Access.ADMIN: "migrate script|flush script|kill function|load function|delete function|flush function|restore"
    " function|kill memory|stats memory|doctor memory|malloc-stats memory|purge",
}
_ACCESS_BY_NAME = {name: access for access, names in _NAMES_BY_ACCESS.items() for name in names.split()}


def required_access(command: Command) -> Access | None:
    """Returns the access that a command needs, or None if it is undeclared. Only unrestricted users can run those."""
    if command.name in _ACCESS_BY_NAME:
        return _ACCESS_BY_NAME[command.name]
    if "admin" in command.categories:
        return Access.ADMIN
    if command.keys[0] or command.find_keys is not None:
        return Access.ANY_GRANT
    is_help = command.name in SUBCOMMANDS or command.name.endswith("|help")
    return Access.LOGIN if is_help or command.categories & {"connection", "transaction"} else None


def denies_read(policy: Policy, key: bytes) -> bool:
    """Returns whether a denial of `read` applies to a key."""
    return policy.denies("read", (key, key + b"\0"), "key")


def _denied_access(policy: Policy) -> set[Access]:
    """Returns the access that a denial withholds even from a user that is granted a command by name."""
    is_denied = {
        Access.READ_ALL_KEYS: policy.denies("read", _ALL_NAMES, "key"),
        Access.WRITE_ALL_KEYS: policy.denies("write", _ALL_NAMES, "key"),
        Access.READ_ALL_CHANNELS: policy.denies("read", _ALL_NAMES, "channel"),
        # A denial with a name concerns keys and channels, not administration.
        Access.ADMIN: any(
            {"admin", ALL} & {*each.actions}
            for each in policy.grants
            if each.deny and each.kind in ("", "command") and (each.start, each.end) == _ALL_NAMES
        ),
    }
    return {access for access, applies in is_denied.items() if applies}


class GrantSelector(AclSelector):
    """An ACL selector that checks keys and channels against ranges, because glob patterns cannot express denials."""

    def __init__(self, policy: Policy) -> None:
        super().__init__()
        self._policy = policy
        self._reads_all, self._writes_all = (policy.allows(action, None, "key") for action in ("read", "write"))
        self._read_prefixes = self._find_prefixes("read")
        self._read_write_prefixes = self._find_prefixes("read", "write")
        held = {
            Access.LOGIN: True,
            Access.ANY_GRANT: any(not grant.deny for grant in policy.grants),
            Access.READ_ALL_KEYS: self._reads_all,
            Access.WRITE_ALL_KEYS: self._writes_all,
            Access.READ_ALL_CHANNELS: policy.allows("read", None, "channel"),
            Access.ADMIN: policy.allows("admin", None, "command"),
            None: False,
        }
        # Grants without a kind name keys and channels, so they must not match command names.
        by_name = [grant for grant in policy.grants if grant.kind == "command"]
        allowed = Policy(grant for grant in by_name if not grant.deny)
        denied = Policy(Grant(each.service, each.actions, each.start, each.end) for each in by_name if each.deny)
        commands = list(iter_all_commands())
        denied_access = _denied_access(policy)
        for command in commands:
            names = {command.name, command.name.partition("|")[0]} if by_name else set()
            access = required_access(command)
            # The code of functions is not a key, so a denial of keys does not hide it.
            is_code = access is Access.READ_ALL_KEYS and command.name.startswith("function|")
            is_grantable = is_code or access not in denied_access
            is_held = held[access] or (is_grantable and any(allowed.allows("execute", n, "command") for n in names))
            if is_held and not any(denied.allows("execute", name) for name in names):
                self._allowed.add(command.name)
        self.allows_all = len(self._allowed) == len(commands)
        key_access = ""
        if self._reads_all:
            key_access += "R"
        if self._writes_all:
            key_access += "W"
        self.keys = {b"*": key_access}
        if held[Access.READ_ALL_CHANNELS] and policy.allows("write", None, "channel"):
            self.channels = {b"*": None}

    def missing_permission(self, command: Command, argv: Argv) -> MissingPermission | None:
        name = command.name
        if name not in self._allowed and "no_auth" not in command.flags:
            return COMMAND, 0, name.encode()
        if name == "client|tracking" and not self._reads_all and b"BCAST" in map(bytes.upper, argv):
            return KEY, 0, b"*"  # Broadcast invalidations name the keys of other users.
        if not (self._reads_all and self._writes_all):
            for position, (key, access) in enumerate(keys_with_access_flags(command, argv)):
                if not self.allows_key(key, access) or (
                    name in _IMPLIED_ACTIONS and self._policy.denies(_IMPLIED_ACTIONS[name], (key, key + b"\0"), "key")
                ):
                    return KEY, position, key
        for position, channel in enumerate(channels_of(command, argv)):
            if not (
                self._policy.allows("write", channel, "channel")
                if name.endswith("publish")
                else self.allows_channel(channel, is_pattern=name == "psubscribe")
            ):
                return CHANNEL, position, channel
        return None

    def allows_key(self, key: bytes, access: str) -> bool:
        actions = {"write" if flag in _WRITE_FLAGS else "read" for flag in access.split()[1:]} or {"read"}
        return all(self._policy.allows(action, key, "key") for action in actions)

    def allows_channel(self, channel: bytes, *, is_pattern: bool) -> bool:
        """Returns whether the user may subscribe. For a pattern, it must be able to read its whole literal prefix."""
        length = next((at for at, byte in enumerate(channel) if byte in b"*?[\\"), None) if is_pattern else None
        if length is None:
            return self._policy.allows("read", channel, "channel")
        matched = Grant("", ()).for_prefix(channel[:length])
        return self._policy.allows("read", (matched.start, matched.end), "channel")

    def unchecked_prefixes(self, command: Command) -> tuple[bytes, ...]:
        """Returns the key prefixes under which every call of a command with fixed key positions is allowed."""
        has_fixed_keys = command.keys[0] and command.find_keys is None and "pubsub" not in command.flags
        if command.name not in self._allowed or not has_fixed_keys:
            return ()
        return self._read_prefixes if "readonly" in command.flags else self._read_write_prefixes

    def _find_prefixes(self, *actions: str) -> tuple[bytes, ...]:
        ranges = {Grant("", ()).for_prefix(grant.start) for grant in self._policy.grants if not grant.deny}
        allows = self._policy.allows
        return tuple(
            sorted(each.start for each in ranges if all(allows(a, (each.start, each.end), "key") for a in actions))
        )

    def allows_every_call(self, command: Command) -> bool:
        """Returns whether a command with keys is allowed whatever its arguments are."""
        if command.name not in self._allowed or not command.keys[0] or "pubsub" in command.flags:
            return False
        return self._reads_all and (self._writes_all or "readonly" in command.flags)
