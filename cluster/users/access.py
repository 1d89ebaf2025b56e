"""Authenticates clients against the process's copy of the user store, and authorizes them. No request waits for kv."""

import hashlib
import logging
from collections.abc import Callable, Sequence

from cluster.pipeline.names import describe_resource
from cluster.pipeline.permissions import Resource
from cluster.users import tokens
from cluster.users.audit import CURRENT_DENIAL_HANDLER, DENIED, LOGIN_FAILED, AuditLog
from cluster.users.changes import ROOT_CERTIFICATE
from cluster.users.directory import Directory
from cluster.users.passwords import CREDENTIAL_BYTES_MAX
from cluster.users.policy import Policy
from cluster.users.records import BUILT_IN_ROLES, User
from cluster.users.sessions import derive_session, verify_session
from net.s3.signature import Credentials
from runtime import Clock

ANONYMOUS = "anonymous"
"""The name of clients without credentials, and of the optional role whose grants they have."""
CACHED_TOKENS_MAX = 16_384
CACHED_GRANTS_MAX = 1_000_000
"""The maximum total number of grants in cached policies. Each policy counts as `POLICY_WEIGHT` further grants."""
POLICY_WEIGHT = 50
_EVERYTHING = Policy(BUILT_IN_ROLES["root"].grants)
_NOTHING = Policy(())
_ANONYMOUS_USER = User(ANONYMOUS, "", roles=(ANONYMOUS,))

_log = logging.getLogger(__name__)


class LoginFailed(Exception):
    """The credentials are wrong, malformed, expired or revoked. The message is the same in all cases."""

    def __init__(self, message: str = "authentication failed") -> None:
        super().__init__(message)


class Principal:
    """An authenticated or anonymous client. Each check uses the current users, so a connection can keep it."""

    __slots__ = ("_access", "_epoch", "_policy", "expires_s", "generation", "name", "role", "user_id")

    def __init__(
        self, access: "AccessControl", name: str, user_id: str = "", generation: int = 0, expires_s: int = 0
    ) -> None:
        """Creates a principal. `user_id` is empty for the built-in names: root, the internal user and anonymous."""
        self._access = access
        self.name = name
        self.user_id = user_id
        self.generation = generation
        self.expires_s = expires_s
        self.role = ""
        """The role to which an AssumeRole session is restricted, or an empty string."""
        self._epoch = -1
        """The `AccessControl.epoch` for which `_policy` was compiled, or -1 before the first use."""
        self._policy: Policy | None = None

    @property
    def policy(self) -> Policy | None:
        """The current grants, or None if the credentials are revoked or expired. A change creates a new object."""
        access = self._access
        if self._epoch != access.epoch:
            self._policy = access.compile_policy(self)
            self._epoch = access.epoch
        if self.expires_s and self.expires_s <= access.clock.wall_s():
            return None
        return self._policy

    @property
    def access(self) -> "AccessControl":
        """The users of the service that has authenticated this client."""
        return self._access

    @property
    def holds_cluster_key(self) -> bool:
        """Whether this is the operator or one of the cluster's processes."""
        return not self.user_id and self.name != ANONYMOUS and not self.role

    def allows(self, action: str, resource: Resource = None, kind: str = "") -> bool:
        """Returns whether the client may perform an action on a name, a range, or (None) all resources."""
        policy = self.policy
        return policy is not None and policy.allows(action, resource, kind)

    def authorize(self, action: str, resource: Resource = None, kind: str = "", *, peer: str = "") -> bool:
        """Returns the result of `allows`, and records a denial in the audit log."""
        if self.allows(action, resource, kind):
            return True
        self.audit_denial(f"{action} {describe_resource(resource, kind)}", peer)
        return False

    def denies(self, action: str, resource: str | tuple[bytes, bytes], kind: str = "") -> bool:
        """Returns whether a denial applies to any part of a resource.

        It checks the further names of a resource, such as an alias, for which a client needs no allowance.
        """
        policy = self.policy
        return policy is None or policy.denies(action, resource, kind)

    def audit_denial(self, detail: str, peer: str = "") -> None:
        """Records a denied request of this client in the audit log, and in the request log if it is on."""
        handler = CURRENT_DENIAL_HANDLER.get()
        if handler is None or not handler(self, detail):
            self._access.audit.record(DENIED, self.name, peer, detail)


class AccessControl:
    """The users as one service sees them. Methods that authenticate raise LoginFailed."""

    def __init__(self, service: str, keys: Sequence[bytes], clock: Clock, *, is_required: bool = True) -> None:
        """Creates an instance without stored users. `keys` are the cluster keys, of which the first signs."""
        self.service = service
        self.keys = keys
        self.clock = clock
        self.audit = AuditLog(clock)
        self.directory: Directory | None = None
        """The current users, or None while the process has no usable copy."""
        self.epoch = 0
        """A counter that rises whenever `directory` is replaced."""
        self._is_required_by_default = is_required
        self.is_required = True
        """Whether clients must authenticate. If not, `anonymous` has all permissions. It is true while the process has
        no usable copy, because the store can override the default.
        """
        self.anonymous = Principal(self, ANONYMOUS)
        self.root = Principal(self, tokens.ROOT)
        self._cluster_tokens = {
            _digest(tokens.cluster_token(key, name)): Principal(self, name)
            for key in keys
            for name in (tokens.ROOT, tokens.INTERNAL)
        }
        self._verified_tokens: dict[str, Principal] = {}
        self._policies: dict[tuple[str, str, tuple[str, ...], str, str], Policy] = {}
        """The policies compiled from the current directory, by user name, ID, roles, assumed role and service."""
        self._cached_grants = 0
        self._listeners: dict[Callable[[], None], None] = {}
        """The listeners, as a set in subscription order."""

    def install(self, directory: Directory | None) -> None:
        """Replaces the users, and calls the listeners."""
        self.directory = directory
        self.epoch += 1
        self._clear_policies()
        self.is_required = directory is None or directory.requirements.get(self.service, self._is_required_by_default)
        for listener in list(self._listeners):
            try:
                listener()
            except Exception:  # noqa: BLE001 - the other listeners must still run
                _log.exception("a listener for changes to users failed")

    def subscribe(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Calls `listener` after each change and before its confirmation. Returns the function that unsubscribes.

        Open connections, watches and subscriptions use it to check their principal again.
        """
        self._listeners[listener] = None
        return lambda: self._listeners.pop(listener, None)

    def find_user(self, name: str) -> User | None:
        """Returns the stored user with this name, if it is valid in this service."""
        if self.directory is None:
            return None
        user = self.directory.users.get(name)
        if user is None or user.scope not in ("", self.service):
            return None
        return user

    def principal(self, user: User, expires_s: int = 0) -> Principal:
        """Returns the principal of a user whose credentials the caller has verified."""
        return Principal(self, user.name, user.id, user.generation, expires_s)

    def compile_policy(self, principal: Principal) -> Policy | None:
        """Returns the current policy of a principal, or None if it is revoked. Use `Principal.policy`, which caches."""
        if principal.role:
            granted = self.granted_policy(principal)
            if granted is None:
                return None
            return granted if self.is_required else _EVERYTHING
        if principal.holds_cluster_key:
            return _EVERYTHING
        is_anonymous = not principal.user_id
        if is_anonymous and not self.is_required:
            return _EVERYTHING
        if self.directory is None:
            return _NOTHING if is_anonymous else None
        if is_anonymous:
            return self._stored_policy(self.directory, _ANONYMOUS_USER, self.service)
        user = self.find_user(principal.name)
        if user is None or (user.id, user.generation) != (principal.user_id, principal.generation):
            return None
        return self._stored_policy(self.directory, user, self.service) if self.is_required else _EVERYTHING

    def granted_policy(self, principal: Principal, service: str = "") -> Policy | None:
        """Returns the stored grants of an authenticated client in a service, whether or not it requires users.

        A session with a role has the role's grants and all denials of its user. Returns None if it is revoked.
        """
        if principal.holds_cluster_key:
            return _EVERYTHING
        user = self.find_user(principal.name) if principal.user_id else self._operator_in_role(principal)
        if self.directory is None or user is None:
            return None
        if (user.id, user.generation) != (principal.user_id, principal.generation):
            return None
        role = principal.role
        if role:
            all_roles_exist = {*user.roles} <= self.directory.roles.keys()
            if role not in user.roles or not all_roles_exist:
                return None
        return self._stored_policy(self.directory, user, service or self.service, role)

    def _operator_in_role(self, principal: Principal) -> User:
        """Returns the user that an operator's session stands for. Its generation is that of the assumed role."""
        role = self.directory.roles.get(principal.role) if self.directory is not None else None
        return User(principal.name, "", generation=role.generation if role else 0, roles=(principal.role,))

    def _stored_policy(self, directory: Directory, user: User, service: str, role: str = "") -> Policy:
        """Returns the grants of a user or of its assumed role. All requests share them until the users change."""
        key = user.name, user.id, user.roles, role, service
        if (policy := self._policies.get(key)) is not None:
            return policy
        grants = list(directory.grants(user, service))
        if role:
            role_grants = directory.grants(User(user.name, "", roles=(role,)), service)
            denials = [grant for grant in grants if grant.deny]
            grants = [*role_grants, *denials]
        if self._cached_grants >= CACHED_GRANTS_MAX:
            self._clear_policies()
        self._cached_grants += POLICY_WEIGHT + len(grants)
        policy = Policy(grants)
        self._policies[key] = policy
        return policy

    def _clear_policies(self) -> None:
        self._policies.clear()
        self._cached_grants = 0

    def assume_role(self, principal: Principal, role: str) -> Principal | None:
        """Returns the principal restricted to one of its roles, or None. The operator can assume any role."""
        assumed = Principal(self, principal.name, principal.user_id, principal.generation, principal.expires_s)
        assumed.role = role
        if principal.holds_cluster_key:
            assumed.generation = self._operator_in_role(assumed).generation
        if not role or principal.role or assumed.policy is None:
            return None
        return assumed

    def failure(self, name: str, peer: str, mechanism: str) -> LoginFailed:
        """Records a failed login and returns the exception. An unknown name is omitted, as it may be a password."""
        self.audit.record(LOGIN_FAILED, name if self.find_user(name) else "", peer, mechanism)
        return LoginFailed()

    def find_token(self, token: str) -> Principal | None:
        """Returns the owner of a valid stored, signed or cluster token, or None."""
        principal = self._verified_tokens.get(token)
        if principal is not None and principal.policy is not None:
            return principal
        principal = self._verify_token(token) if len(token) <= CREDENTIAL_BYTES_MAX else None
        if principal is None or principal.policy is None:
            return None
        if len(self._verified_tokens) >= CACHED_TOKENS_MAX:
            self._verified_tokens.clear()
        self._verified_tokens[token] = principal
        return principal

    def authenticate_token(self, token: str, peer: str = "") -> Principal:
        """Returns the owner of a token."""
        if (principal := self.find_token(token)) is None:
            raise self.failure("", peer, "token")
        return principal

    def _verify_token(self, token: str) -> Principal | None:
        if token.startswith(tokens.SIGNED_PREFIX):
            claims = tokens.verify_claims(self.keys, token)
            if claims is None or claims.audience not in ("", self.service):
                return None
            principal = Principal(self, claims.name, claims.user_id, claims.generation, claims.expires_s)
            principal.role = claims.role
            return principal
        digest = _digest(token)
        if self.directory is not None and digest in self.directory.tokens:
            user, stored_token = self.directory.tokens[digest]
            return self.principal(user, stored_token.expires_s)
        return self._cluster_tokens.get(digest)

    def allows_in_service(
        self, service: str, principal: Principal, action: str, name: str, kind: str, *, audits: bool = True
    ) -> bool:
        """Returns whether a client may perform an action on a resource of another service. It can audit a denial."""
        if principal.holds_cluster_key:
            return True
        is_open_to_all = self.directory and not self.directory.requirements.get(service, True)
        if is_open_to_all:
            return True
        policy = self._policy_in_service(service, principal)
        if policy is not None and policy.allows(action, name, kind):
            return True
        if audits:
            self.audit.record(DENIED, principal.name, "", f"{action} {kind} {name!r} of {service}")
        return False

    def _policy_in_service(self, service: str, principal: Principal) -> Policy | None:
        """Returns a client's grants in another service, or None if it is revoked or valid only in this service."""
        user = self.find_user(principal.name) if principal.user_id else _ANONYMOUS_USER
        if self.directory is None or user is None or user.scope or principal.policy is None:
            return None
        is_anonymous = not principal.user_id and not principal.role
        if is_anonymous:
            return self._stored_policy(self.directory, user, service)
        return self.granted_policy(principal, service)

    def find_certificate(self, common_name: str) -> Principal | None:
        """Returns the owner of a client certificate that TLS has verified, or None."""
        if common_name == ROOT_CERTIFICATE:
            return self.root
        if find_certificate_problem(common_name) or self.directory is None:
            return None
        user = self.directory.certificates.get(common_name)
        if user is None or not self.find_user(user.name):
            return None
        return self.principal(user)

    def sign_token(self, principal: Principal, ttl_s: int, *, for_all_services: bool = False) -> str:
        """Returns a token that any process can verify. It ends with the principal's credentials, or after `ttl_s`."""
        expires_s = int(self.clock.wall_s()) + ttl_s
        if principal.expires_s:
            expires_s = min(expires_s, principal.expires_s)
        audience = "" if for_all_services else self.service
        claims = tokens.Claims(
            principal.name, principal.user_id, principal.generation, expires_s, audience, principal.role
        )
        return tokens.sign_claims(self.keys[0], claims)

    def session_credentials(self, principal: Principal, ttl_s: int) -> Credentials:
        """Returns temporary AWS credentials with the principal's permissions. Nothing is stored."""
        # The session token travels in requests and URLs, so it must not be usable as a bearer token.
        token = self.sign_token(principal, ttl_s, for_all_services=True)
        payload, _, _ = token.removeprefix(tokens.SIGNED_PREFIX).partition(".")
        return derive_session(self.keys[0], payload)

    def find_access_key(self, key_id: str, session_token: str = "") -> tuple[str, Principal] | None:
        """Returns the secret and the owner of an access key, or None. The caller then verifies the signature."""
        if session_token:
            if (session := verify_session(self.keys, key_id, session_token)) is None:
                return None
            key, secret = session
            principal = self.find_token(tokens.sign_payload(key, session_token))
            return None if principal is None else (secret, principal)
        if self.directory is None or key_id not in self.directory.access_keys:
            return None
        user, access_key = self.directory.access_keys[key_id]
        if not self.find_user(user.name):
            return None
        return access_key.secret, self.principal(user)


def find_certificate_problem(common_name: str) -> str | None:
    """Returns why a name identifies no user, or None. A gateway node presents its own name for anonymous clients."""
    service, _, number = common_name.partition("-")
    return "a gateway presents it" if service == "gateway" and number.isdecimal() else None


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode(errors="replace")).digest()
