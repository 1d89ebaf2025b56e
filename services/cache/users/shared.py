"""The users of the cluster's user store as ACL users. A node imports this module only in a cluster with users.

ACL SETUSER rejects the name of a shared user. An ACL user is disabled while a shared user has its name.
"""

import asyncio
from collections.abc import Callable, Sequence

from cluster.users.access import AccessControl, LoginFailed, Principal
from cluster.users.logins import LoginThrottled, PasswordLogins
from cluster.users.policy import Policy
from cluster.users.tokens import INTERNAL, ROOT
from services.cache.commands.table import SIMPLE_COMMANDS, Argv, BlockOnKeys
from services.cache.dispatch.fast_path import FAST_PATHS
from services.cache.dispatch.session import NodeBase, Session
from services.cache.protocol.reply import CommandError, Reply
from services.cache.users.grants import GrantSelector, denies_read
from services.cache.users.prefix_checks import compile_key_check, restrict_fast_path
from services.cache.users.users import DEFAULT, UNKNOWN_USER, User

_NOTHING = Policy(())


class SharedUser(User):
    """An ACL user whose permissions follow the grants of a principal."""

    is_shared = True

    def __init__(self, principal: Principal) -> None:
        super().__init__(principal.name.encode())
        self.principal = principal
        self._policy: Policy | None = None

    def is_read_denied(self, key: bytes) -> bool:
        return self._policy is not None and denies_read(self._policy, key)

    def compile(self, policy: Policy) -> None:
        """Replaces the permissions, unless the grants are unchanged."""
        if self._policy is not None and self._policy.grants == policy.grants:
            return
        selector = GrantSelector(policy)
        self._policy = policy
        self.selectors = [selector]
        self.is_unrestricted = selector.is_unrestricted
        self.unchecked_commands = frozenset(
            name for name, command in SIMPLE_COMMANDS.items() if selector.allows_every_call(command)
        )
        self.key_checks = {}
        self.fast_paths = {}
        for name, command in SIMPLE_COMMANDS.items():
            run = FAST_PATHS.get(name)
            if name in self.unchecked_commands:
                if run is not None:
                    self.fast_paths[name] = run
            elif prefixes := selector.unchecked_prefixes(command):
                self.key_checks[name] = compile_key_check(command.keys, prefixes)
                if run is not None:
                    self.fast_paths[name] = restrict_fast_path(run, prefixes)


class SharedUsers:
    """Logs clients in as shared users, and applies each change of the user store to their connections."""

    def __init__(self, access: AccessControl, logins: PasswordLogins, nodes: Sequence[NodeBase]) -> None:
        """Attaches itself to the ACL users of `nodes`, which they all share."""
        self._access = access
        self._logins = logins
        self._nodes = nodes
        self._local = nodes[0].users
        self._users: dict[tuple[str, str, int, int], SharedUser] = {}
        """The ACL users of the principals, by their name, user ID, generation and expiry time."""
        self._logins_in_progress: set[asyncio.Task[None]] = set()
        self._local.shared = self
        access.subscribe(self._apply_change)

    def has_user(self, name: bytes) -> bool:
        """Returns whether a name belongs to the user store."""
        user_name = name.decode("latin-1")
        return user_name in (ROOT, INTERNAL) or self._access.find_user(user_name) is not None

    def is_disabled(self, user: User) -> bool:
        """Returns whether `user` is the default user without a password while the cache requires a login, or another
        ACL user whose name a shared user has taken.
        """
        if user is self._local.default:
            return not user.needs_password and self._access.is_required
        return not user.is_shared and self._access.find_user(user.name.decode("latin-1")) is not None

    def initial_user(self) -> User | None:
        """Returns the user of a new client connection, or None if the client must log in."""
        if not self._access.is_required:
            return self._local.initial_user
        anonymous = self._access.anonymous
        return self._user_of(anonymous) if self._policy_of(anonymous) is not None else None

    def log_in(
        self, session: Session, name: bytes, password: bytes, finish: Callable[[], Reply]
    ) -> "Reply | BlockOnKeys":
        """Authenticates a session, and returns the result of `finish`. It blocks while a password is hashed.

        The name `default` accepts the token of any user. Raises CommandError.
        """
        user_name = name.decode("latin-1")
        principal = self._access.find_token(password.decode("latin-1"))
        if principal is None or (name != DEFAULT and principal.name != user_name):
            principal = self._logins.find_cached(user_name, password, session.address)
        if principal is not None:
            return self._admit(session, principal, finish)
        if not session.may_wait:
            raise CommandError("ERR AUTH with the password of a shared user is not allowed in a transaction")
        loop = asyncio.get_running_loop()
        reply: asyncio.Future[Reply] = loop.create_future()

        async def verify() -> None:
            try:
                principal = await self._logins.login(user_name, password, session.address)
                if not reply.done():
                    reply.set_result(self._admit(session, principal, finish))
            except LoginFailed as error:
                # An unknown name may be a password that the client has sent in the wrong position.
                shown = name if name == DEFAULT or self.has_user(name) else b"(unknown)"
                session.node.guard.log_acl_denial(session, "auth", "toplevel", b"AUTH", shown)
                if not reply.done():
                    may_retry = isinstance(error, LoginThrottled) or self._access.directory is None
                    message = "TRYAGAIN the password cannot be checked now" if may_retry else UNKNOWN_USER
                    if session.request is not None and not may_retry:
                        session.request.denial = str(error)  # `PasswordLogins` has written the audit entry.
                    reply.set_exception(CommandError(message))

        task = loop.create_task(verify(), name="cache-login")
        self._logins_in_progress.add(task)
        task.add_done_callback(self._logins_in_progress.discard)
        return BlockOnKeys((), 0, reply=reply)

    def _admit(self, session: Session, principal: Principal, finish: Callable[[], Reply]) -> Reply:
        session.modes.user = self._user_of(principal)
        return finish()

    def _user_of(self, principal: Principal) -> SharedUser:
        key = principal.name, principal.user_id, principal.generation, principal.expires_s
        if key not in self._users:
            user = self._users[key] = SharedUser(principal)
            user.compile(self._policy_of(principal) or _NOTHING)
        return self._users[key]

    def _policy_of(self, principal: Principal) -> Policy | None:
        """Returns the grants of a principal, or None if its connections must close."""
        access = self._access
        policy = principal.policy
        if policy is None:
            return None
        if principal is access.anonymous and not policy.grants:
            return None
        user = access.find_user(principal.name) if principal.user_id else None
        if access.is_required or user is None or access.directory is None:
            return policy
        # The store gives every user all permissions now, which would bypass a password of the default user.
        return Policy(access.directory.grants(user, access.service))

    def close_expired(self) -> None:
        """Closes the connections whose token has expired. The ports call it every second."""
        if any(user.principal.expires_s and user.principal.policy is None for user in self._users.values()):
            self._apply_change()

    def _apply_change(self) -> None:
        sessions = [session for node in self._nodes for session in node.sessions.values()]
        connected = {session.modes.user for session in sessions}
        revoked = set[User | None]()
        for key, user in list(self._users.items()):
            policy = self._policy_of(user.principal) if user in connected else None
            is_open_cache = user.principal is self._access.anonymous and not self._access.is_required
            if is_open_cache:
                policy = None
            if policy is None:
                del self._users[key]
                revoked.add(user)
            if user in connected:
                user.compile(_NOTHING if policy is None else policy)
        for session in sessions:
            owner = session.modes.user
            if owner is None:
                continue
            session.modes.refresh()
            is_revoked = owner in revoked or self.is_disabled(owner)
            if is_revoked or (owner.is_shared and _has_lost_access(session, owner)):
                session.node.requests.deny(session, (), "connection closed after a revocation")
                session.node.reset_session(session)
                session.close()


def _has_lost_access(session: Session, user: User) -> bool:
    """Returns whether a session has a subscription, monitor or blocked command that its user may no longer start."""
    node = session.node
    channels = session.node.channels
    subscriptions_by_command = {
        b"subscribe": channels.plain,
        b"ssubscribe": channels.sharded,
        b"psubscribe": channels.patterns,
    }
    active: list[Argv] = []
    for command, subscriptions in subscriptions_by_command.items():
        active += [(command, name) for name in subscriptions.names.get(session, ())]
    if session in node.guard.monitors:
        active.append((b"monitor",))
    if session.modes.tracking is not None and session.modes.tracking.is_broadcast:
        active.append((b"client", b"tracking", b"on", b"bcast"))
    if (waiting := node.waiting.get(session.id)) is not None:
        active.append(waiting.words)
    return any(node.guard.is_permitted(session, argv) is False for argv in active)
