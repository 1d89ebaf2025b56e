"""CLIENT subcommands: connection metadata and management."""

import re
from collections.abc import Iterable, Sequence

from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import is_integer, parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, MultiReply, Reply, VerbatimString

_PRINTABLE = re.compile(rb"[!-~]*")
_TYPES = {b"NORMAL": "normal", b"PUBSUB": "pubsub", b"MASTER": "master", b"REPLICA": "replica", b"SLAVE": "replica"}


def validate_client_name(name: bytes) -> bytes:
    """Returns the client name if it is valid in CLIENT LIST output. Raises CommandError."""
    if _PRINTABLE.fullmatch(name) is None:
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")
    return name


@command("CLIENT ID", 2, "noscript loading stale", "connection")
def client_id(session: Session, _: Argv) -> Reply:
    """Returns the client ID of the connection."""
    return session.id


@command("CLIENT GETNAME", 2, "noscript loading stale", "connection")
def get_name(session: Session, _: Argv) -> Reply:
    """Returns the connection's name (CLIENT GETNAME)."""
    return session.name or None


@command("CLIENT SETNAME", 3, "noscript loading stale", "connection")
def set_client_name(session: Session, argv: Argv) -> Reply:
    """Sets the name of the connection."""
    session.name = validate_client_name(argv[2])
    return "OK"


@command("CLIENT SETINFO", 4, "noscript loading stale", "connection")
def client_setinfo(session: Session, argv: Argv) -> Reply:
    """Sets the name (LIB-NAME) or version (LIB-VER) of the client library."""
    shown = argv[2].decode("utf-8", "surrogateescape")
    if argv[2].lower() not in {b"lib-name", b"lib-ver"}:
        raise CommandError(f"ERR Unrecognized option '{shown}'")
    if _PRINTABLE.fullmatch(argv[3]) is None:
        raise CommandError(f"ERR {shown} cannot contain spaces, newlines or special characters.")
    if argv[2].lower() == b"lib-name":
        session.library = argv[3]
    else:
        session.library_version = argv[3]
    return "OK"


@command("CLIENT INFO", 2, "noscript loading stale", "connection")
def client_info(session: Session, _: Argv) -> Reply:
    """Returns a description of the calling client's connection."""
    return VerbatimString(format_client_info(session))


@command("CLIENT LIST", -2, "admin noscript loading stale", "connection")
def list_clients(session: Session, argv: Argv) -> Reply:
    """Lists client connections, one per line, optionally filtered by TYPE or ID."""
    sessions: Iterable[Session] = session.node.sessions.values()
    if len(argv) == 4 and argv[2].upper() == b"TYPE":
        kind = _parse_client_type(argv[3])
        sessions = [other for other in sessions if _client_type(other) == kind]
    elif len(argv) > 3 and argv[2].upper() == b"ID":
        wanted = {parse_integer(arg, "ERR Invalid client ID") for arg in argv[3:]}
        sessions = [other for other in sessions if other.id in wanted]
    elif len(argv) > 2:
        raise CommandError(SYNTAX)
    return VerbatimString(b"".join(map(format_client_info, sessions)))


def _parse_client_type(arg: bytes) -> str:
    if arg.upper() not in _TYPES:
        raise CommandError(f"ERR Unknown client type '{arg.decode('utf-8', 'surrogateescape')}'")
    return _TYPES[arg.upper()]


def _client_type(session: Session) -> str:
    return "pubsub" if session.modes.is_subscriber else "normal"


def format_client_info(session: Session) -> bytes:
    """Describes a client, as CLIENT LIST does."""
    node = session.node
    now_s = node.clock.monotonic_s()
    flags = "".join(
        letter
        for letter, is_set in (
            ("P", session.modes.is_subscriber),
            ("x", session.modes.queued is not None),
            ("b", session.id in node.waiting),
            ("d", session.is_watched_key_changed),
            ("c", session.close_after_reply),
            ("e", session.is_no_evict),
            ("O", session in node.guard.monitors),
            ("t", session.modes.tracking is not None),
            ("B", session.modes.tracking is not None and session.modes.tracking.is_broadcast),
        )
        if is_set
    )
    stats = session.buffer_stats()
    queued_bytes = session.queued_bytes
    fields = {
        "id": session.id,
        "addr": session.address,
        "laddr": session.local_address,
        "fd": stats.descriptor,
        "name": session.name.decode(),
        "age": int(now_s - session.since_s),
        "idle": int(now_s - session.used_s),
        "flags": flags or "N",
        "db": session.database.number,
        "sub": node.channels.plain.count(session),
        "psub": node.channels.patterns.count(session),
        "ssub": node.channels.sharded.count(session),
        "multi": -1 if session.modes.queued is None else len(session.modes.queued),
        "watch": len(session.watched),
        "qbuf": stats.half_bytes,
        "qbuf-free": 0,
        "argv-mem": 0,
        "multi-mem": queued_bytes,
        "rbs": 0,
        "rbp": 0,
        "obl": 0,
        "oll": int(stats.unsent_bytes > 0),
        "omem": stats.unsent_bytes,
        "tot-mem": stats.half_bytes + queued_bytes + stats.unsent_bytes,
        "events": "rw" if stats.unsent_bytes else "r",
        "cmd": session.command,
        "user": session.modes.user.name.decode() if session.modes.user is not None else "(none)",
        "redir": -1 if session.modes.tracking is None else session.modes.tracking.redirect,
        "resp": session.protocol,
        "lib-name": session.library.decode(),
        "lib-ver": session.library_version.decode(),
        "tot-net-in": stats.received_bytes,
        "tot-net-out": stats.sent_bytes,
        "tot-cmds": session.commands,
    }
    return " ".join(f"{name}={value}" for name, value in fields.items()).encode() + b"\n"


@command("CLIENT KILL", -3, "admin noscript loading stale", "connection")
def kill_clients(session: Session, argv: Argv) -> Reply:
    """Closes the connections that match all filters, or the connection from an address."""
    others = list(session.node.sessions.values())
    if len(argv) == 3:
        found = [other for other in others if other.address.encode() == argv[2]]
        if not found:
            raise CommandError("ERR No such client")
        close_sessions(session, found)
        return "OK"
    if len(argv) % 2:
        raise CommandError(SYNTAX)
    skips_self = True
    for option, value in zip(argv[2::2], argv[3::2], strict=True):
        match option.upper():
            case b"ID":
                if not is_integer(value) or int(value) < 1:
                    raise CommandError("ERR client-id should be greater than 0")
                others = [other for other in others if other.id == int(value)]
            case b"ADDR":
                others = [other for other in others if other.address.encode() == value]
            case b"LADDR":
                others = [other for other in others if other.local_address.encode() == value]
            case b"TYPE":
                kind = _parse_client_type(value)
                others = [other for other in others if _client_type(other) == kind]
            case b"USER":
                users = session.node.users
                if value not in users.by_name and not (users.shared is not None and users.shared.has_user(value)):
                    raise CommandError(f"ERR No such user '{value.decode('utf-8', 'surrogateescape')}'")
                others = [other for other in others if other.modes.user is not None and other.modes.user.name == value]
            case b"MAXAGE":
                age_s = parse_integer(value, "ERR maxage is not an integer or out of range")
                now_s = session.node.clock.monotonic_s()
                if age_s < 1:
                    raise CommandError("ERR maxage should be greater than 0")
                others = [other for other in others if now_s - other.since_s >= age_s]
            case b"SKIPME" if value.upper() in {b"YES", b"NO"}:
                skips_self = value.upper() == b"YES"
            case _:
                raise CommandError(SYNTAX)
    return close_sessions(session, [other for other in others if other is not session or not skips_self])


def close_sessions(session: Session, others: Sequence[Session]) -> int:
    """Closes connections and returns their number. The caller's own connection closes after its reply."""
    for other in others:
        if other is session:
            session.close_after_reply = True
        else:
            other.close()
    return len(others)


@command("CLIENT UNBLOCK", -3, "admin noscript loading stale", "connection")
def unblock(session: Session, argv: Argv) -> Reply:
    """Unblocks a blocked client, with a timeout reply or an ERROR."""
    reason = argv[3].upper() if len(argv) == 4 else b"TIMEOUT"
    if len(argv) > 4 or reason not in {b"TIMEOUT", b"ERROR"}:
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    error = CommandError("UNBLOCKED client unblocked via CLIENT UNBLOCK") if reason == b"ERROR" else None
    return int(session.node.unblock(parse_integer(argv[2]), error))


@command("CLIENT NO-EVICT", 3, "admin noscript loading stale", "connection")
def client_no_evict(session: Session, argv: Argv) -> Reply:
    """Sets whether the connection is exempt from client eviction."""
    session.is_no_evict = _parse_on_off(argv[2])
    return "OK"


@command("CLIENT NO-TOUCH", 3, "noscript loading stale", "connection")
def client_no_touch(session: Session, argv: Argv) -> Reply:
    """Sets whether the connection's commands leave the access time of keys unchanged."""
    session.modes.is_no_touch = _parse_on_off(argv[2])
    return "OK"


@command("CLIENT REPLY", 3, "noscript loading stale", "connection")
def client_reply(session: Session, argv: Argv) -> Reply:
    """Turns replies ON or OFF, or skips the reply to the next command."""
    skip_counts = {b"ON": 0, b"OFF": -1, b"SKIP": session.modes.replies_to_skip or 1}
    if argv[2].upper() not in skip_counts:
        raise CommandError(SYNTAX)
    session.modes.replies_to_skip = skip_counts[argv[2].upper()]
    return MultiReply() if session.modes.replies_to_skip else "OK"


@command("CLIENT PAUSE", -3, "admin noscript loading stale", "connection")
def pause(session: Session, argv: Argv) -> Reply:
    """Suspends ALL commands or only WRITE commands for the given number of milliseconds."""
    mode = argv[3].upper() if len(argv) == 4 else b"ALL"
    if len(argv) > 4:
        raise CommandError(SYNTAX)
    if mode not in {b"ALL", b"WRITE"}:
        raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    timeout_ms = parse_integer(argv[2], "ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    session.node.guard.pause(timeout_ms / 1000, pauses_all=mode == b"ALL")
    return "OK"


@command("CLIENT UNPAUSE", 2, "admin noscript loading stale", "connection")
def unpause(session: Session, _: Argv) -> Reply:
    """Resumes the commands suspended by CLIENT PAUSE."""
    session.node.guard.resume()
    return "OK"


def _parse_on_off(arg: bytes) -> bool:
    if arg.upper() not in {b"ON", b"OFF"}:
        raise CommandError(SYNTAX)
    return arg.upper() == b"ON"
