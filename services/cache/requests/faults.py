"""The faults of the Redis protocol, and the hints for `orrery explore`. See docs/faults/redis.md.

Redis has no error for an unknown outcome, so there is no `error-after`.

A command counts once, on the node that executes it or that forwards it in cluster mode. It does not count if it is
unknown, has the wrong number of arguments, is denied, or gets `MOVED` or `CROSSSLOT`.

- `SYNC`, and a command whose reply `CLIENT REPLY` suppresses, get only `drop-request` and `delay`.
- While a connection has 1,024 delayed replies, further ones wait only for those, and are not hits.
- A rule that is added during a transaction may see only its first 16 keys.
- A delayed command or reply is lost if its node closes the connection, for example after a failover or `CLIENT KILL`.
"""

from collections.abc import Mapping, Sequence
from itertools import starmap
from typing import ClassVar

from cluster.pipeline import OK, PARTIAL, ClientRequest, Operation
from cluster.pipeline.core import FaultSupport, OpenConnection
from cluster.pipeline.faults import rule
from cluster.pipeline.faults.rule import FaultKind
from cluster.pipeline.log_entry import Role, identity_digest
from net.bearer import INTERNAL_CLIENT
from services.cache.commands.scans import SCAN_CURSOR_POSITIONS, can_mark_cursor
from services.cache.commands.table import SUBCOMMANDS, Argv, Command, iter_all_commands, lookup_command
from services.cache.commands.transactions import calls_of
from services.cache.dispatch.session import Session
from services.cache.requests.protocol import PROTOCOL, RedisRequest
from services.cache.requests.transient_errors import codes_of_call, codes_of_command
from services.cache.requests.writes import POLLS, WriteSummary
from services.cache.scripts.interpreter import sha1_hex
from services.cache.values.value import encoding_of

_REQUEST_KINDS: frozenset[FaultKind] = frozenset({rule.DROP_REQUEST, rule.DELAY})
"""The faults that do not need a reply."""
_KINDS_FOR_READS = frozenset({rule.DROP_RESPONSE, rule.ERROR, rule.DELAY_RESPONSE, rule.PARTIAL})
_DATA_GROUPS = frozenset(
    {"bitmap", "generic", "geo", "hash", "hyperloglog", "list", "set", "sorted_set", "stream", "string"}
)
_OTHER_EXPLORED = frozenset({"exec", "publish", "spublish", "watch"})
_CONDITIONAL_WRITES = frozenset({"expire", "expireat", "getex", "msetex", "pexpire", "pexpireat"})
"""The commands that set no TTL if they reply with nil or 0."""
_CURSOR_DIGITS_MAX = 20
_XREAD_OPTION_WORDS_MAX = 12
"""The number of words at the start of XREAD and XREADGROUP that are searched for BLOCK."""


def prepare_request(request: RedisRequest, session: Session, argv: Argv) -> None:
    """Records the faults that an admitted command can get, and its writes."""
    command = lookup_command(argv)
    kinds = set(_REQUEST_KINDS if session.modes.replies_to_skip else rule.NETWORK_KINDS)
    request.possible_faults = kinds
    if command is None or session.node.mode == b"sentinel":
        return
    request.writes = WriteSummary()
    request.command = command
    calls = calls_of(session, command, argv)
    for called, call_argv in calls:
        request.writes.add(called, call_argv, session.keyspace.now_ms)
    if command.is_script or command.name == "exec":
        request.identity = identity_digest(starmap(_name_call, calls))
    if "blocking" in command.flags and command.name in POLLS:
        request.block_s = _block_s(command, argv)
    is_conditional_set = command.name == "set" and any(word.upper() in (b"NX", b"XX") for word in argv[3:])
    request.is_conditional = command.name in _CONDITIONAL_WRITES or is_conditional_set
    if session.modes.replies_to_skip:
        return
    request.possible_errors = codes_of_call(session, command, argv)
    if request.possible_errors:
        kinds.add(rule.ERROR)
    is_immediate_scan = command.name in SCAN_CURSOR_POSITIONS and session.modes.queued is None
    if is_immediate_scan and _can_get_empty_page(session, command, argv):
        kinds.add(rule.PARTIAL)


def list_connections(sessions: Mapping[int, Session]) -> list[OpenConnection]:
    """Returns the connections that an outage closes."""
    internal_name = INTERNAL_CLIENT.encode()
    return [OpenConnection(PROTOCOL, session.close) for session in sessions.values() if session.name != internal_name]


def _name_call(command: Command, argv: Argv) -> bytes:
    """Returns a script's SHA1, or else the name of a function or command."""
    match command.name.removesuffix("_ro"):
        case "eval":
            return sha1_hex(argv[1])
        case "evalsha":
            return argv[1].lower()
        case "fcall":
            return b"fcall " + argv[1].lower()
        case name:
            return name.encode()


def _block_s(command: Command, argv: Argv) -> float | None:
    """Returns the timeout of a blocking command, or None if it does not block or its timeout is invalid."""
    units_per_s = 1
    if command.name in ("xread", "xreadgroup"):
        options = [word.upper() for word in argv[:_XREAD_OPTION_WORDS_MAX]]
        if b"BLOCK" not in options[:-1]:
            return None
        timeout = options[options.index(b"BLOCK") + 1]
        units_per_s = 1000
    elif command.name in ("blmpop", "bzmpop"):
        timeout = argv[1]
    else:
        timeout = argv[-1]
    try:
        return float(timeout) / units_per_s
    except ValueError:
        return None


def _can_get_empty_page(session: Session, command: Command, argv: Argv) -> bool:
    """Returns whether Redis can reply to a scan with an empty page. It returns a compact collection in one page."""
    cursor = argv[SCAN_CURSOR_POSITIONS[command.name]]
    if not cursor.isdigit() or len(cursor) > _CURSOR_DIGITS_MAX:
        return False
    if not can_mark_cursor(command.name, int(cursor)):
        return False  # The page after an empty one is real, so that an iteration ends whatever the rule.
    if command.name == "scan":
        return session.lists_all_keys and len(session.database) > 0
    value = session.database.peek(argv[1])
    return value is not None and encoding_of(value, session.node.settings) in ("hashtable", "skiplist")


class RedisFaultSupport(FaultSupport):
    """The faults of the cache and its Sentinel. It reads what `prepare_request` has recorded."""

    roles: ClassVar = {
        **dict.fromkeys(("BLMPOP", "BLPOP", "BRPOP", "BZMPOP", "BZPOPMAX", "BZPOPMIN"), Role.POP),
        **dict.fromkeys(("GETDEL", "LMPOP", "LPOP", "RPOP", "SPOP", "ZMPOP", "ZPOPMAX", "ZPOPMIN"), Role.POP),
        **dict.fromkeys(("BLMOVE", "BRPOPLPUSH", "LMOVE", "RPOPLPUSH"), Role.MOVE),
        **dict.fromkeys(("SET", "SETEX", "PSETEX", "MSET", "HSET", "HMSET"), Role.OVERWRITE),
        **dict.fromkeys(("INCR", "INCRBY", "INCRBYFLOAT"), Role.INCREMENT),
        **dict.fromkeys(("DEL", "UNLINK"), Role.DELETE),
        **dict.fromkeys(("RENAME", "RENAMENX"), Role.RENAME),
        **dict.fromkeys(("EXISTS", "TYPE", "WATCH"), Role.PROBE),
        **dict.fromkeys(("EVAL", "EVALSHA", "FCALL"), Role.SCRIPT),
        **dict.fromkeys(("EVAL_RO", "EVALSHA_RO", "FCALL_RO"), Role.READ_ONLY_SCRIPT),
        "EXEC": Role.CLAIM,
        "XACK": Role.ACKNOWLEDGE,
    }

    def __init__(self) -> None:
        self._codes: dict[str, list[str]] = {}
        self._kinds: dict[str, frozenset[FaultKind]] = {}
        self._with_resources = {"EXEC"}
        for command in iter_all_commands():
            name = command.name.upper()
            first_key, _, _ = command.keys
            has_keys = first_key != 0 or command.find_keys is not None
            if has_keys or command.group == "pubsub":
                self._with_resources.add(name)
            self._codes[name] = codes_of_command(command)
            self._kinds[name] = _kinds_of_command(command, has_errors=bool(self._codes[name]))

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        if operation.name.startswith("SENTINEL|"):
            return rule.NETWORK_KINDS
        return self._kinds.get(operation.name, frozenset())

    def has_resources(self, operation: Operation, kind: FaultKind) -> bool:
        return operation.name in self._with_resources

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        return self._codes.get(operation.name, ()) if kind == rule.ERROR else ()

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        return isinstance(request, RedisRequest) and kind in request.possible_faults

    def error_applies(self, request: ClientRequest, code: str) -> bool:
        return isinstance(request, RedisRequest) and code in request.possible_errors

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        if not isinstance(request, RedisRequest) or request.command is None:
            return False
        if request.outcome not in (OK, PARTIAL):  # A queued command has the outcome RECEIVED.
            return False
        command = request.command
        is_explored = command.group in _DATA_GROUPS or command.name in _OTHER_EXPLORED or command.is_script
        if not is_explored or _is_empty_poll(request):
            return False
        if kind == rule.PARTIAL and request.is_reply_empty:
            return False
        return self.has_effects(request) or kind in _KINDS_FOR_READS

    def is_poll(self, request: ClientRequest) -> bool:
        return request.is_long_poll or (isinstance(request, RedisRequest) and _is_empty_poll(request))

    def has_effects(self, request: ClientRequest) -> bool:
        return isinstance(request, RedisRequest) and request.writes is not None and request.writes.has_writes

    def is_idempotent(self, request: ClientRequest) -> bool:
        if not isinstance(request, RedisRequest) or request.writes is None:
            return True
        return request.writes.is_idempotent or _is_empty_poll(request)

    def expiry_s(self, request: ClientRequest) -> float:
        if not isinstance(request, RedisRequest) or request.writes is None or request.outcome not in (OK, PARTIAL):
            return 0.0
        if request.is_conditional and request.is_reply_empty:
            return 0.0
        return request.writes.expiry_s

    def identity(self, request: ClientRequest) -> str:
        return request.identity if isinstance(request, RedisRequest) else ""

    def block_s(self, request: ClientRequest) -> float | None:
        return request.block_s if isinstance(request, RedisRequest) else None


def _kinds_of_command(command: Command, *, has_errors: bool) -> frozenset[FaultKind]:
    if command.name in SUBCOMMANDS and command.name != "command":
        return frozenset()  # The subcommand is unknown.
    if command.name == "sync":
        return _REQUEST_KINDS  # Its reply is streamed while it runs.
    kinds = set(rule.NETWORK_KINDS)
    if has_errors:
        kinds.add(rule.ERROR)
    if command.name in SCAN_CURSOR_POSITIONS:
        kinds.add(rule.PARTIAL)
    return frozenset(kinds)


def _is_empty_poll(request: RedisRequest) -> bool:
    return request.is_reply_empty and request.command is not None and request.command.name in POLLS
