"""Summarizes the writes of a request for `orrery explore`: whether they can be repeated, and which TTL they set."""

from collections.abc import Iterator

from services.cache.commands.table import Argv, Command
from services.cache.protocol.arguments import is_integer
from services.cache.protocol.reply import NULL_ARRAY_REPLY

_NOT_IDEMPOTENT_NAMES = (
    "append blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin decr decrby hincrby hincrbyfloat incr incrby"
    " incrbyfloat linsert lmove lmpop lpop lpush lpushx publish rpop rpoplpush rpush rpushx spop spublish swapdb"
    " zincrby zmpop zpopmax zpopmin"
)
_NOT_IDEMPOTENT = frozenset(_NOT_IDEMPOTENT_NAMES.split())
_POLL_NAMES = (
    "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin lmove lmpop lpop rpop rpoplpush spop xread"
    " xreadgroup zmpop zpopmax zpopmin"
)
POLLS = frozenset(_POLL_NAMES.split())
"""The commands that change nothing if their reply is empty."""
_ZADD_OPTIONS_MAX = 6
_XADD_OPTION_ARITY = {
    b"NOMKSTREAM": 0,
    b"KEEPREF": 0,
    b"DELREF": 0,
    b"ACKED": 0,
    b"MAXLEN": 1,
    b"MINID": 1,
    b"LIMIT": 1,
}

_TIME_UNITS = {b"EX": (1000, False), b"PX": (1, False), b"EXAT": (1000, True), b"PXAT": (1, True)}
"""The milliseconds per unit of each expiration option, and whether its value is a Unix time."""
_EXPIRY_COMMANDS = {
    **dict.fromkeys(("expire", "hexpire", "setex"), b"EX"),
    **dict.fromkeys(("pexpire", "hpexpire", "psetex"), b"PX"),
    **dict.fromkeys(("expireat", "hexpireat"), b"EXAT"),
    **dict.fromkeys(("pexpireat", "hpexpireat"), b"PXAT"),
}
"""The commands whose second argument is a time, and the option that has the same meaning."""
_FIRST_OPTION_POSITIONS = {"set": 3, "getex": 2, "hgetex": 2, "hsetex": 2}
_OPTIONS_MAX = 5


class WriteSummary:
    """The writes of a command, a transaction or a script."""

    def __init__(self) -> None:
        self.has_writes = False
        self.is_idempotent = True
        self.expiry_s = 0.0
        """The shortest TTL that the writes set, or 0."""

    def add_executed(self, command: Command, argv: Argv, reply: object, now_ms: int) -> None:
        """Includes a script's call, unless it is a pop that has returned nothing."""
        if command.name not in POLLS or reply not in (None, NULL_ARRAY_REPLY, []):
            self.add(command, argv, now_ms)

    def add(self, command: Command, argv: Argv, now_ms: int) -> None:
        """Includes a call that has the command's arity. Its other arguments may be invalid."""
        if not command.has_effects and command.name not in _NOT_IDEMPOTENT:
            return
        self.has_writes = True
        self.is_idempotent = self.is_idempotent and _is_idempotent(command.name, argv)
        for option, value in _expiry_options(command.name, argv):
            if option in _TIME_UNITS and is_integer(value):
                unit_ms, is_absolute = _TIME_UNITS[option]
                expiry_ms = int(value) * unit_ms
                if is_absolute:
                    expiry_ms -= now_ms
                expiry_s = expiry_ms / 1000
                if expiry_s > 0:
                    self.expiry_s = min(expiry_s, self.expiry_s or expiry_s)


def _is_idempotent(name: str, argv: Argv) -> bool:
    match name:
        case "zadd":
            return b"INCR" not in _leading_options(argv[2 : 2 + _ZADD_OPTIONS_MAX])
        case "bitfield":
            return all(word.upper() != b"INCRBY" for word in argv[2:])
        case "xadd":
            return not _xadd_id(argv).endswith(b"*")
        case "xreadgroup":
            return argv[-1] != b">"
        case "lrem":
            return argv[2] == b"0"
        case "ltrim":  # It is idempotent if it keeps a prefix or a suffix of a fixed length.
            start, stop = argv[2:4]
            keeps_prefix = start == b"0" and not stop.startswith(b"-")
            keeps_suffix = stop == b"-1" and start[:1] in (b"-", b"0")
            return keeps_prefix or keeps_suffix
        case "zremrangebyrank":  # The same rule applies, but the range is the part that is removed.
            start, stop = argv[2:4]
            keeps_suffix = start == b"0" and stop.startswith(b"-")
            keeps_prefix = stop == b"-1" and not start.startswith(b"-")
            return keeps_prefix or keeps_suffix
        case _:
            return name not in _NOT_IDEMPOTENT


def _leading_options(words: Argv) -> Iterator[bytes]:
    for word in words:
        if not word.isalpha() or word.upper() == b"INF":
            return
        yield word.upper()


def _xadd_id(argv: Argv) -> bytes:
    position = 2
    while position + 1 < len(argv):
        arity = _XADD_OPTION_ARITY.get(argv[position].upper())
        if arity is None:
            break
        if argv[position + 1] in (b"~", b"="):
            arity += 1
        position += 1 + arity
    return argv[position] if position < len(argv) else b""


def _expiry_options(name: str, argv: Argv) -> Iterator[tuple[bytes, bytes]]:
    """Yields the pairs of words of a call that can be an expiration option and its value."""
    if name in _EXPIRY_COMMANDS:
        yield _EXPIRY_COMMANDS[name], argv[2]
        return
    if name == "restore":
        is_absolute = any(word.upper() == b"ABSTTL" for word in argv[4:])
        option = b"PXAT" if is_absolute else b"PX"
        yield option, argv[2]
        return
    if name in _FIRST_OPTION_POSITIONS:
        first = _FIRST_OPTION_POSITIONS[name]
    elif name == "msetex" and is_integer(argv[1]):
        pair_count = int(argv[1])
        first = 2 + 2 * pair_count
    else:
        return
    for word, value in zip(argv[first : first + _OPTIONS_MAX], argv[first + 1 :], strict=False):
        if word.upper() == b"FIELDS":
            return
        yield word.upper(), value
