"""ACL commands. Users are replicated and included in snapshots, with passwords as SHA-256 hashes."""

from collections.abc import Sequence

from services.cache.arguments import parse_integer
from services.cache.commands.clients import close_sessions
from services.cache.commands.table import (
    CATEGORIES,
    Argv,
    command,
    iter_all_commands,
    lookup_command,
    subcommand_syntax_error,
)
from services.cache.reply import CommandError, Reply, SetReply
from services.cache.session import Session
from services.cache.users.permissions import AclSelector
from services.cache.users.users import User

_FLAGS = "noscript loading stale"
_PASSWORD_BITS_MAX = 4096


@command("ACL WHOAMI", 2, _FLAGS, "server")
def acl_whoami(session: Session, _: Argv) -> Reply:
    """Returns the username of the current connection."""
    return None if session.user is None else session.user.name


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
    own, *others = map(_describe_selector, user.selectors)
    about: dict[bytes, Reply] = {b"flags": SetReply(flag.encode() for flag in user.flags)}
    about[b"passwords"] = [digest.encode() for digest in user.passwords]
    return about | own | {b"selectors": others}


def _describe_selector(rights: AclSelector) -> dict[bytes, Reply]:
    return {b"commands": rights.command_rules.encode(), b"keys": rights.key_rules, b"channels": rights.channel_rules}


@command("ACL SETUSER", -3, f"admin {_FLAGS}", "server")
def set_user(session: Session, argv: Argv) -> Reply:
    """Creates or modifies a user by applying ACL rules."""
    users = session.node.users
    # Session 0 applies replicated commands, which must succeed on every node.
    if session.id and users.shared is not None and argv[2] not in users.by_name and users.shared.has_user(argv[2]):
        raise CommandError("ERR This user belongs to the cluster's user store. Change it with `orrery users`")
    user = users.set_user(argv[2], argv[3:])
    users.is_default_changed |= user is users.default
    session.replicate_command(*build_setuser_command(user))
    _enforce_permissions(session, user)
    return "OK"


def build_setuser_command(user: User) -> Sequence[bytes]:
    """Returns the ACL SETUSER command that recreates the user."""
    return b"ACL", b"SETUSER", user.name, b"reset", *user.to_rules()


def _enforce_permissions(session: Session, user: User) -> None:
    """Applies a user's new permissions immediately, and disconnects subscribers that lost access to a channel."""
    node = session.node
    ended = list[Session]()
    for other in [other for other in node.sessions.values() if other.user is user]:
        other.refresh_fast_path()
        channels = node.channels
        subscriptions = [
            (name, False) for kind in (channels.plain, channels.sharded) for name in kind.names.get(other, ())
        ]
        subscriptions += [(name, True) for name in channels.patterns.names.get(other, ())]
        if not all(
            any(rights.allows_channel(name, is_pattern=is_pattern) for rights in user.selectors)
            for name, is_pattern in subscriptions
        ):
            ended.append(other)
    close_sessions(session, ended)


@command("ACL DELUSER", -3, f"admin {_FLAGS}", "server")
def remove_users(session: Session, argv: Argv) -> Reply:
    """Deletes users and closes their connections."""
    users = session.node.users
    if users.default.name in argv[2:]:
        raise CommandError("ERR The 'default' user cannot be removed")
    removed = [user for name in argv[2:] if (user := users.by_name.pop(name, None)) is not None]
    if removed:
        session.replicate_command(*argv)
    close_sessions(session, [other for other in session.node.sessions.values() if other.user in removed])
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
    return session.node.random.bytes((bits + 7) // 8).hex()[: (bits + 3) // 4].encode()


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
    return "OK" if missing is None else user.denial_message(entry, missing[0], missing[2]).encode()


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
            b"count": each.count,
            b"reason": each.reason.encode(),
            b"context": each.context.encode(),
            b"object": each.what,
            b"username": each.user,
            b"age-seconds": (now_ms - each.last_ms) / 1000,
            b"client-info": each.client,
            b"entry-id": each.number,
            b"timestamp-created": each.since_ms,
            b"timestamp-last-updated": each.last_ms,
        }
        for each in list(denials)[: max(count, 0)]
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
