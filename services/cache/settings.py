"""The parameters of CONFIG GET and CONFIG SET.

Most of Redis's parameters choose between storage or replication methods that this cache does not have. The table has
those that take effect, and those that clients and deployments set at startup and would fail without. The latter are
marked `is_inert`, and the README gives the reason for each. Any other name is rejected.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

from services.cache.protocol.arguments import INTEGER_MAX, parse_integer
from services.cache.protocol.reply import CommandError

EVENT_KINDS = "g$lshzxetd"
"""The `notify-keyspace-events` flags that the alias `A` stands for, in the order of CONFIG GET."""
_MEMORY = re.compile(rb"([0-9]{1,18})(b|k|kb|m|mb|g|gb)?", re.IGNORECASE)
_UNITS = {b"": 1, b"b": 1, b"k": 10**3, b"kb": 1 << 10, b"m": 10**6, b"mb": 1 << 20, b"g": 10**9, b"gb": 1 << 30}


@dataclass(frozen=True, slots=True)
class Setting:
    """A cache configuration parameter, with its default and the values that it accepts."""

    default: int | bytes
    low: int = 0
    high: int = INTEGER_MAX
    choices: tuple[bytes, ...] = ()
    is_memory: bool = False
    """Whether the value is a memory size, which may have a unit suffix, as in `10mb`."""
    refusal: str = ""
    """The error for an attempt to change the parameter; empty if it is mutable."""
    is_inert: bool = False
    """Whether CONFIG SET accepts the parameter, but it has no effect."""
    is_stored: bool = True
    """Whether CONFIG GET reports the value of CONFIG SET. Otherwise it keeps reporting the node's actual behavior."""
    usual: Callable[[bytes], bytes] | None = None
    """A function that validates and normalizes a new value, or raises CommandError with the reason."""
    is_cumulative: bool = False
    """Whether a new value is appended to the current one before it is normalized."""

    def parse(self, text: bytes) -> int | bytes:
        """Parses a value. Raises CommandError with the reason."""
        if isinstance(self.default, bytes):
            return self._parse_text(text)
        return self._parse_number(text)

    def _parse_text(self, text: bytes) -> bytes:
        if self.choices and text.lower() not in self.choices:
            if self.choices == _YES_OR_NO:
                raise CommandError("argument must be 'yes' or 'no'")
            raise CommandError(f"argument(s) must be one of the following: {b', '.join(self.choices).decode()}")
        if self.usual is not None:
            return self.usual(text)
        return text.lower() if self.choices else text

    def _parse_number(self, text: bytes) -> int:
        if self.is_memory:
            parts = _MEMORY.fullmatch(text)
            if parts is None:
                raise CommandError("argument must be a memory value")
            digits, unit = parts.groups(default=b"")
            number = int(digits) * _UNITS[unit.lower()]
        else:
            number = parse_integer(text, "argument couldn't be parsed into an integer")
        if not self.low <= number <= self.high:
            raise CommandError(f"argument must be between {self.low} and {self.high} inclusive")
        return number


def _normalize_event_flags(text: bytes) -> bytes:
    """Normalizes the flags of notify-keyspace-events to the order of CONFIG GET."""
    given = set(text.decode("latin-1").replace("A", EVENT_KINDS))
    if not given <= {*EVENT_KINDS, *"nKEm"}:
        raise CommandError("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    kinds = "".join(kind for kind in EVENT_KINDS + "n" if kind in given)
    if given.issuperset(EVENT_KINDS):
        kinds = "A"
    other_flags = "".join(flag for flag in "KEm" if flag in given)
    return (kinds + other_flags).encode()


def _normalize_bytes_or_percent(text: bytes) -> bytes:
    """Returns a size as a decimal byte count, or a validated percentage of maxmemory unchanged."""
    if not text.endswith(b"%"):
        return str(_MEMORY_SIZE.parse(text)).encode()
    if parse_integer(text[:-1], "argument must be a memory or percent value") > 100:
        raise CommandError("percentage argument must be less or equal to 100")
    return text


class OutputLimit(NamedTuple):
    """The `client-output-buffer-limit` of one class of clients. A size of 0 disables that limit."""

    hard_bytes: int
    soft_bytes: int
    soft_s: int


@lru_cache(4)
def parse_output_limits(text: bytes) -> Mapping[bytes, OutputLimit]:
    """Parses a `client-output-buffer-limit` into limits by client class. Raises CommandError."""
    argv = text.lower().split()
    limits = {}
    if len(argv) % 4:
        raise CommandError("Wrong number of arguments in buffer limit configuration.")
    for start in range(0, len(argv), 4):
        name, hard, soft, seconds = argv[start : start + 4]
        if name not in {b"normal", b"slave", b"replica", b"pubsub"}:
            raise CommandError("Invalid client class specified in buffer limit configuration.")
        try:
            limit = OutputLimit(
                int(_MEMORY_SIZE.parse(hard)), int(_MEMORY_SIZE.parse(soft)), int(_COUNT.parse(seconds))
            )
        except CommandError:
            raise CommandError("Error in hard, soft or soft_seconds setting in buffer limit configuration.") from None
        limits[b"slave" if name == b"replica" else name] = limit
    return limits


def _normalize_output_limits(text: bytes) -> bytes:
    """Normalizes `client-output-buffer-limit` to sizes in bytes, keeping each client class's last entry."""
    return b" ".join(b"%b %d %d %d" % (name, *limit) for name, limit in parse_output_limits(text).items())


_COUNT = Setting(0)
_MEMORY_SIZE = Setting(0, is_memory=True)
_IMMUTABLE = "can't set immutable config"
_LISTENING = "Unable to listen on this port: a node keeps those with which it was started"
_YES_OR_NO = (b"yes", b"no")
_INERT_NO = Setting(b"no", choices=_YES_OR_NO, is_inert=True)
_INERT_YES = Setting(b"yes", choices=_YES_OR_NO, is_inert=True)
_POLICIES = tuple(
    b"volatile-lru volatile-lfu volatile-random volatile-ttl allkeys-lru allkeys-lfu allkeys-random noeviction".split()
)

SETTINGS: Mapping[str, Setting] = {
    "acl-pubsub-default": Setting(b"resetchannels", choices=(b"resetchannels",)),
    "aclfile": Setting(b"", refusal=_IMMUTABLE),
    "acllog-max-len": Setting(128),
    "activedefrag": _INERT_NO,
    "active-expire-effort": Setting(1, 1, 10, is_inert=True),
    "aof-use-rdb-preamble": _INERT_YES,
    "appendfsync": Setting(b"everysec", choices=(b"always", b"everysec", b"no"), is_inert=True, is_stored=False),
    "appendonly": Setting(b"no", choices=(b"no",)),
    "bind": Setting(b"", refusal=_LISTENING),
    "busy-reply-threshold": Setting(5000),
    "client-output-buffer-limit": Setting(
        b"normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        usual=_normalize_output_limits,
        is_cumulative=True,
    ),
    "client-query-buffer-limit": Setting(1 << 30, 1 << 20, is_memory=True),
    "cluster-require-full-coverage": _INERT_YES,
    "cluster-enabled": Setting(b"no", choices=_YES_OR_NO, refusal=_IMMUTABLE),
    "daemonize": Setting(b"no", refusal=_IMMUTABLE),
    "databases": Setting(16, refusal=_IMMUTABLE),
    "dynamic-hz": _INERT_YES,
    "hash-max-listpack-entries": Setting(512),
    "hash-max-listpack-value": Setting(64),
    "hll-sparse-max-bytes": Setting(3000, is_memory=True),
    "hz": Setting(10, is_inert=True),
    "latency-monitor-threshold": Setting(0),
    "latency-tracking": Setting(b"yes", choices=_YES_OR_NO),
    "lazyfree-lazy-eviction": _INERT_NO,
    "lazyfree-lazy-expire": _INERT_NO,
    "lazyfree-lazy-server-del": _INERT_NO,
    "lazyfree-lazy-user-del": _INERT_NO,
    "lazyfree-lazy-user-flush": _INERT_NO,
    "lfu-decay-time": Setting(1, is_inert=True),
    "lfu-log-factor": Setting(10, is_inert=True),
    "list-compress-depth": Setting(0, is_inert=True),
    "list-max-listpack-size": Setting(-2, -(1 << 31), (1 << 31) - 1),
    "loglevel": Setting(b"notice", choices=(b"debug", b"verbose", b"notice", b"warning", b"nothing"), is_inert=True),
    "maxclients": Setting(10000, 1, (1 << 32) - 1),
    "maxmemory": Setting(0, is_memory=True),
    "maxmemory-clients": Setting(b"0", usual=_normalize_bytes_or_percent),
    "maxmemory-policy": Setting(b"noeviction", choices=_POLICIES),
    "maxmemory-samples": Setting(5, 1, 64),
    "min-replicas-to-write": Setting(0, high=0),
    "notify-keyspace-events": Setting(b"", usual=_normalize_event_flags),
    "port": Setting(6379, refusal=_LISTENING),
    "proto-max-bulk-len": Setting(512 << 20, 1 << 20, is_memory=True),
    "repl-backlog-size": Setting(1 << 20, 1, is_memory=True, is_inert=True),
    "replica-read-only": _INERT_YES,
    "replica-serve-stale-data": _INERT_YES,
    "replicaof": Setting(b"", refusal=_IMMUTABLE),
    "requirepass": Setting(b""),
    "sanitize-dump-payload": Setting(b"no", choices=(b"no", b"yes", b"clients"), is_inert=True),
    "save": Setting(b"", is_inert=True),
    "set-max-intset-entries": Setting(512),
    "set-max-listpack-entries": Setting(128),
    "set-max-listpack-value": Setting(64),
    "slowlog-log-slower-than": Setting(10000, -1),
    "slowlog-max-len": Setting(128),
    "stop-writes-on-bgsave-error": _INERT_YES,
    "stream-node-max-bytes": Setting(4096, is_memory=True, is_inert=True),
    "stream-node-max-entries": Setting(100),
    "tcp-keepalive": Setting(300),
    "timeout": Setting(0, high=(1 << 31) - 1),
    "tracking-table-max-keys": Setting(1_000_000),
    "zset-max-listpack-entries": Setting(128),
    "zset-max-listpack-value": Setting(64),
}

ALIASES: Mapping[str, str] = {
    "hash-max-ziplist-entries": "hash-max-listpack-entries",
    "hash-max-ziplist-value": "hash-max-listpack-value",
    "list-max-ziplist-size": "list-max-listpack-size",
    "lua-time-limit": "busy-reply-threshold",
    "min-slaves-to-write": "min-replicas-to-write",
    "slave-read-only": "replica-read-only",
    "slave-serve-stale-data": "replica-serve-stale-data",
    "slaveof": "replicaof",
    "zset-max-ziplist-entries": "zset-max-listpack-entries",
    "zset-max-ziplist-value": "zset-max-listpack-value",
}


def parse_parameters(entries: Iterable[str]) -> dict[str, int | bytes]:
    """Parses the `NAME=VALUE` entries of the setting `cache.parameters`. Raises ValueError."""
    values = {}
    for entry in entries:
        name, _, text = entry.partition("=")
        setting = SETTINGS.get(name)
        if name == "requirepass":
            raise ValueError("parameters: set cache.password instead of requirepass")
        if setting is None or setting.refusal:
            raise ValueError(f"parameters: {name!r} is not a parameter that CONFIG SET can change")
        if setting.is_cumulative:
            text = f"{Settings().get_text(name).decode()} {text}"
        try:
            values[name] = setting.parse(text.encode())
        except CommandError as reason:
            raise ValueError(f"parameters: {name}: {reason}") from None
    return values


class Settings:
    """The current values of all cache configuration parameters."""

    def __init__(self) -> None:
        self._values = {name: setting.default for name, setting in SETTINGS.items()}
        self._initial = {**self._values}
        self.listeners: dict[str, Callable[[], None]] = {}

    def get_int(self, name: str) -> int:
        value = self._values[name]
        assert isinstance(value, int)
        return value

    def get_text(self, name: str) -> bytes:
        """Returns a value as CONFIG GET shows it."""
        value = self._values[ALIASES.get(name, name)]
        return b"%d" % value if isinstance(value, int) else value

    def set_initial(self, name: str, value: int | bytes) -> None:
        self._initial[name] = self._values[name] = value

    @property
    def overrides(self) -> list[bytes]:
        """The alternating names and values of the parameters that differ from their initial values."""
        changed = [name for name, value in self._values.items() if value != self._initial[name]]
        return [word for name in changed for word in (name.encode(), self.get_text(name))]

    def reset(self) -> None:
        self._values = {**self._initial}
        for listener in self.listeners.values():
            listener()

    def update(self, given: Mapping[str, bytes]) -> list[bytes]:
        """Sets all given parameters or none. Returns their names and values to replicate. Raises CommandError."""
        values = {}
        for name, text in given.items():
            canonical_name = ALIASES.get(name, name)
            setting = SETTINGS.get(canonical_name)
            if setting is None:
                raise CommandError(f"ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
            try:
                if setting.refusal:
                    if text != self.get_text(name):
                        raise CommandError(setting.refusal)
                    continue
                full_text = self.get_text(name) + b" " + text if setting.is_cumulative else text
                value = setting.parse(full_text)
                if setting.is_stored:
                    values[canonical_name] = value
            except CommandError as reason:
                raise CommandError(
                    f"ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
                ) from None
        before = self._values
        self._values = before | values
        try:
            for name in values:
                if name in self.listeners:
                    self.listeners[name]()
        except CommandError as reason:
            self._values = before
            raise CommandError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}") from None
        return [word for name in values for word in (name.encode(), self.get_text(name))]
