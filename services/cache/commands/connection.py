"""Connection management commands."""

from collections.abc import Callable
from functools import partial

from cluster.pipeline import DenialReason
from services.cache.commands.clients import validate_client_name
from services.cache.commands.keys import resolve_database
from services.cache.commands.table import Argv, BlockOnKeys, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, Reply
from services.cache.users.users import UNKNOWN_USER

VERSION = "7.4.0"
"""The Redis version that the cache reports. Clients enable field expiration and client-side caching from 7.4, and
expect the module types from 8.0."""
_NO_PROTOCOL = "NOPROTO unsupported protocol version"


@command("PING", -1, "fast", "connection")
def ping(session: Session, argv: Argv) -> Reply:
    """Returns PONG, or the given message."""
    if len(argv) > 2:
        raise CommandError("ERR wrong number of arguments for 'ping' command")
    if session.modes.is_subscriber and session.protocol == 2:
        return [b"pong", argv[1] if len(argv) == 2 else b""]
    return argv[1] if len(argv) == 2 else "PONG"


@command("ECHO", 2, "loading stale fast", "connection")
def echo(_: Session, argv: Argv) -> Reply:
    """Returns the given message."""
    return argv[1]


@command("SELECT", 2, "loading stale fast", "connection")
def select(session: Session, argv: Argv) -> Reply:
    """Changes the selected database."""
    if parse_integer(argv[1]):
        session.reject_in_cluster_mode("SELECT")
    session.database = resolve_database(session, argv[1])
    return "OK"


@command("QUIT", -1, "noscript loading stale fast no_auth allow_busy", "connection")
def quit_connection(session: Session, _: Argv) -> Reply:
    """Handles QUIT: closes the connection."""
    session.close_after_reply = True
    return "OK"


@command("RESET", 1, "noscript loading stale fast no_auth allow_busy", "connection")
def reset(session: Session, _: Argv) -> Reply:
    """Resets the connection to its initial state."""
    session.modes.queued = None
    session.is_transaction_aborted = False
    session.node.reset_session(session)
    session.database = session.keyspace.databases[0]
    session.modes.user = session.node.users.initial_client_user
    session.protocol = 2
    session.name = b""
    session.is_no_evict = session.modes.is_no_touch = False
    session.modes.replies_to_skip = 0
    return "RESET"


@command("AUTH", -2, "noscript loading stale fast no_auth allow_busy", "connection")
def authenticate(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Authenticates the connection with a password and an optional username."""
    if len(argv) > 3:
        raise CommandError(SYNTAX)
    if len(argv) == 2 and not session.node.users.default.needs_password and session.node.users.shared is None:
        raise CommandError(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your "
            "configuration is correct?"
        )
    return _authenticate_as(session, argv[1] if len(argv) == 3 else b"default", argv[-1], lambda: "OK")


def _authenticate_as(
    session: Session, name: bytes, password: bytes, finish: Callable[[], Reply]
) -> "Reply | BlockOnKeys":
    """Authenticates the session as an ACL user or else a shared user, and calls `finish`. Raises CommandError."""
    user = session.node.users.by_name.get(name)
    shared = session.node.users.shared
    if user is None or not user.accepts_password(password) or (shared is not None and shared.is_disabled(user)):
        if shared is not None:
            return shared.log_in(session, name, password, finish)
        session.node.guard.log_acl_denial(session, "auth", "toplevel", b"AUTH", name)
        session.node.requests.deny(session, [b"AUTH"], DenialReason.INVALID_CREDENTIALS.value)
        raise CommandError(UNKNOWN_USER)
    session.modes.user = user
    return finish()


@command("HELLO", -1, "noscript loading stale fast no_auth no_multi allow_busy", "connection")
def hello(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Selects the protocol version and returns server information."""
    protocol = session.protocol
    rest = list(argv[2:])
    if len(argv) > 1:
        protocol = parse_integer(argv[1], "ERR Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise CommandError(_NO_PROTOCOL)
    name = session.name
    credentials = list[bytes]()
    while rest:
        option = rest.pop(0).upper()
        if option == b"SETNAME" and rest:
            name = validate_client_name(rest.pop(0))
        elif option == b"AUTH" and len(rest) > 1:
            credentials = rest[:2]
            rest = rest[2:]
        else:
            raise CommandError(f"ERR Syntax error in HELLO option '{option.decode('utf-8', 'surrogateescape')}'")
    finish = partial(_finish_hello, session, protocol, name)
    return _authenticate_as(session, credentials[0], credentials[1], finish) if credentials else finish()


def _finish_hello(session: Session, protocol: int, name: bytes) -> Reply:
    if session.modes.user is None:
        session.node.requests.deny(session, [b"HELLO"], "hello without a login")
        raise CommandError(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH "
            "<user> <pass> option can be used to authenticate the client and select the RESP protocol version at the "
            "same time"
        )
    session.protocol = protocol
    session.name = name
    return {
        b"server": b"redis",
        b"version": VERSION.encode(),
        b"proto": protocol,
        b"id": session.id,
        b"mode": b"cluster" if session.is_in_cluster_mode else session.node.mode,
        b"role": b"master",
        b"modules": [],
    }
