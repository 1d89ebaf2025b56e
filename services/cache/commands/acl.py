"""ACL commands. Users are replicated and included in snapshots, with passwords as SHA-256 hashes."""

from collections.abc import Sequence

from services.cache.commands.clients import close_sessions
from services.cache.commands.table import (
    CATEGORIES,
    Argv,
    command,
    iter_all_commands,
    lookup_command,
    subcommand_syntax_error,
)
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import CommandError, Reply, SetReply
from services.cache.users.permissions import AclSelector
from services.cache.users.users import User

_FLAGS = "noscript loading stale"
_PASSWORD_BITS_MAX = 4096


@command("ACL WHOAMI", 2, _FLAGS, "server")
def acl_whoami(session: Session, _: Argv) -> Reply:
    """Returns the username of the current connection."""
    return None if session.modes.user is None else session.modes.user.name


@command("ACL USERS", 2, f"admin {_FLAGS}", "server")
def list_usernames(session: Session, _: Argv) -> Reply:
    """Returns all usernames."""
    return sorted(session.node.users.by_name)


@command("ACL LIST", 2, f"admin {_FLAGS}", "server")
def list_users(session: Session, _: Argv) -> Reply:
    """Returns the rules of all users in ACL SETUSER syntax."""
    users = session.node.users.by_name
    return [b" ".join((b"user", name, *users[name].to_rules())) for name in sorted(users)]


@command("ACL GETUSER", 3, f"admin {_FLAGS}", "server")
def describe_user(session: Session, argv: Argv) -> Reply:
    """Returns the ACL rules of a user."""
    user = session.node.users.by_name.get(argv[2])
    if user is None:
        return None
    root_selector, *other_selectors = map(_describe_selector, user.selectors)
    fields: dict[bytes, Reply] = {b"flags": SetReply(flag.encode() for flag in user.flags)}
    fields[b"passwords"] = [digest.encode() for digest in user.passwords]
    return fields | root_selector | {b"selectors": other_selectors}


def _describe_selector(selector: AclSelector) -> dict[bytes, Reply]:
    return {
        b"commands": selector.command_rules.encode(),
        b"keys": selector.key_rules,
        b"channels": selector.channel_rules,
    }


@command("ACL SETUSER", -3, f"admin {_FLAGS}", "server")
def set_user(session: Session, argv: Argv) -> Reply:
    """Creates or modifies a user by applying ACL rules."""
    users = session.node.users
    name = argv[2]
    # Session 0 applies replicated commands, which must succeed on every node.
    is_created_by_client = session.id != 0 and name not in users.by_name
    if is_created_by_client and users.shared is not None and users.shared.has_user(name):
        raise CommandError("ERR This user belongs to the cluster's user store. Change it with `orrery users`")
    user = users.set_user(name, argv[3:])
    if user is users.default:
        users.is_default_changed = True
    session.replicate_command(*build_setuser_command(user))
    _enforce_permissions(session, user)
    return "OK"


def build_setuser_command(user: User) -> Sequence[bytes]:
    """Returns the ACL SETUSER command that recreates the user."""
    return b"ACL", b"SETUSER", user.name, b"reset", *user.to_rules()


def _enforce_permissions(session: Session, user: User) -> None:
    """Applies a user's new permissions immediately, and disconnects subscribers that lost access to a channel."""
    clients = [client for client in session.node.sessions.values() if client.modes.user is user]
    denied = list[Session]()
    for client in clients:
        client.modes.refresh()
        if not _are_subscriptions_allowed(client, user):
            denied.append(client)
    close_sessions(session, denied)


def _are_subscriptions_allowed(client: Session, user: User) -> bool:
    channels = client.node.channels
    for subscriptions in (channels.plain, channels.sharded, channels.patterns):
        is_pattern = subscriptions is channels.patterns
        for name in subscriptions.names.get(client, ()):
            if not any(selector.allows_channel(name, is_pattern=is_pattern) for selector in user.selectors):
                return False
    return True


@command("ACL DELUSER", -3, f"admin {_FLAGS}", "server")
def remove_users(session: Session, argv: Argv) -> Reply:
    """Deletes users and closes their connections."""
    users = session.node.users
    if users.default.name in argv[2:]:
        raise CommandError("ERR The 'default' user cannot be removed")
    removed = []
    for name in argv[2:]:
        user = users.by_name.pop(name, None)
        if user is not None:
            removed.append(user)
    if removed:
        session.replicate_command(*argv)
    close_sessions(session, [other for other in session.node.sessions.values() if other.modes.user in removed])
    return len(removed)


@command("ACL CAT", -2, _FLAGS, "server")
def list_categories(_: Session, argv: Argv) -> Reply:
    """Lists the ACL categories, or the commands in a category."""
    if len(argv) == 2:
        return [category.encode() for category in CATEGORIES]
    if len(argv) > 3:
        raise subcommand_syntax_error(argv)
    wanted = argv[2].lower().decode("latin-1")
    if wanted not in CATEGORIES:
        raise CommandError(f"ERR Unknown category '{argv[2][:128].decode('utf-8', 'surrogateescape')}'")
    return [entry.name.encode() for entry in iter_all_commands() if wanted in entry.categories]


@command("ACL GENPASS", -2, _FLAGS, "server")
def generate_password(session: Session, argv: Argv) -> Reply:
    """Generates a random password with the given number of bits (default 256)."""
    bits = parse_integer(argv[2]) if len(argv) > 2 else 256
    if not 0 < bits <= _PASSWORD_BITS_MAX:
        raise CommandError(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to"
            f" {_PASSWORD_BITS_MAX}"
        )
    byte_count = (bits + 7) // 8
    hex_digits = (bits + 3) // 4
    return session.node.random.bytes(byte_count).hex()[:hex_digits].encode()


@command("ACL DRYRUN", -4, f"admin {_FLAGS}", "server")
def acl_dryrun(session: Session, argv: Argv) -> Reply:
    """Checks whether a user may run a command, without running it."""
    user = session.node.users.by_name.get(argv[2])
    call = argv[3:]
    if user is None:
        raise CommandError(f"ERR User '{argv[2].decode('utf-8', 'surrogateescape')}' not found")
    entry = lookup_command(call)
    if entry is None:
        raise CommandError(f"ERR Command '{call[0].decode('utf-8', 'surrogateescape')}' not found")
    if not entry.words_min <= len(call) <= entry.words_max:
        raise CommandError(f"ERR wrong number of arguments for '{entry.name}' command")
    missing = user.missing_permission(entry, call)
    if missing is None:
        return "OK"
    kind, _, resource = missing
    return user.denial_message(entry, kind, resource).encode()


@command("ACL LOG", -2, f"admin {_FLAGS}", "server")
def acl_log(session: Session, argv: Argv) -> Reply:
    """Lists recent ACL denials (default 10), or clears the log with RESET."""
    denials = session.node.users.acl_log
    now_ms = session.keyspace.now_ms
    if len(argv) > 2 and argv[2].upper() == b"RESET":
        denials.clear()
        return "OK"
    count = parse_integer(argv[2]) if len(argv) > 2 else 10
    return [
        {
            b"count": denial.count,
            b"reason": denial.reason.encode(),
            b"context": denial.context.encode(),
            b"object": denial.what,
            b"username": denial.user,
            b"age-seconds": (now_ms - denial.last_ms) / 1000,
            b"client-info": denial.client,
            b"entry-id": denial.number,
            b"timestamp-created": denial.since_ms,
            b"timestamp-last-updated": denial.last_ms,
        }
        for denial in list(denials)[: max(count, 0)]
    ]


@command("ACL LOAD", 2, f"admin {_FLAGS}", "server")
def load_users(_: Session, __: Argv) -> Reply:
    """Always fails: users are replicated, and there is no ACL file."""
    raise CommandError(
        "ERR This instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER "
        "command and then issue a CONFIG REWRITE (assuming you have a configuration file set) in order to store users "
        "in the configuration."
    )


command("ACL SAVE", 2, f"admin {_FLAGS}", "server")(load_users)
