"""Logins to the console with the cluster's user store. A session is a signed token in a cookie."""

import asyncio
import hmac
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import msgspec

from cluster.clients.kv import KvClient
from cluster.deployment.topology import ClientCertificate, client_certificate
from cluster.membership.config import MembershipSection, membership_keys
from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.oidc.cookies import find_cookie_values
from cluster.oidc.options import COOKIE_PREFIX
from cluster.users.access import AccessControl, LoginFailed, Principal
from cluster.users.audit import DENIED
from cluster.users.authenticator import parse_basic
from cluster.users.logins import LoginThrottled, PasswordLogins
from cluster.users.replica import UserReplica
from cluster.users.store import UserStore
from cluster.users.tokens import SIGNED_PREFIX, Claims, derive_secret, read_root_token, verify_claims
from net.http import HttpError, Request, Response
from net.s3.signature import Credentials
from orrery.console.logouts import Logouts
from plugin.connection import create_authenticated_net, create_client_net, load_membership_keys
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory, ClusterState
from runtime import Net
from runtime.real import SystemClock, SystemRandomness

SERVICE = "console"
SESSION_S = 8 * 3600
SAME_SECOND_LOGINS_MAX = 100
CALL_S = 300
"""The lifetime of the credentials with which a call acts as its user."""
EDIT_HEADER = "x-orrery-edit-token"
KV_TIMEOUT_S = 3.0
LOAD_S_MAX = 20.0
"""Seconds that a login waits for the first copy of the users."""


class ConsoleUsers:
    """Authenticates and authorizes the console's users. `run` keeps their copy current."""

    def __init__(self, keys_file: str, peers: Sequence[str], net: Net, *, cluster: str, has_tls: bool) -> None:
        """Creates an instance without users. `net` reaches kv's `peers`, and `cluster` distinguishes the cookie."""
        clock = SystemClock()
        random = SystemRandomness()
        keys = membership_keys(MembershipSection(keys=tuple(_key_lines(keys_file))))
        self._access = AccessControl(SERVICE, keys, clock)
        self._logins = PasswordLogins(self._access, random)
        store = UserStore(KvClient(peers, net=net, random=random, clock=clock, within_s=KV_TIMEOUT_S), clock, random)
        self._replica = UserReplica(store, self._access, clock, None, SERVICE, 0)
        self.logouts = Logouts()
        self._issued = deque[str](maxlen=SAME_SECOND_LOGINS_MAX)
        """The latest session tokens. A new login avoids them, so that its logout ends no other session."""
        self._loaded = asyncio.Event()
        self._access.subscribe(self._loaded.set)
        # Browsers send cookies to all ports of a host. The gateway strips those with this prefix.
        self._cookie = f"{COOKIE_PREFIX}user-{sha256(cluster.encode()).hexdigest()[:12]}"
        self._cookie_attributes = "Path=/; HttpOnly; SameSite=Strict"
        if has_tls:
            self._cookie_attributes += "; Secure"

    @staticmethod
    def for_local_cluster(directory: ClusterDirectory, state: ClusterState) -> "ConsoleUsers":
        """Returns the users of a cluster that `orrery up` started."""
        peers = [node.address("peer") for node in cluster_nodes(state) if node.service.name == "kv"]
        client_net = create_client_net(list(client_certificate(state.certificates) or ()))
        net = create_authenticated_net(client_net, str(directory.root))
        return ConsoleUsers(
            state.users_keys_file, peers, net, cluster=str(directory.root), has_tls=bool(state.certificates)
        )

    @staticmethod
    def for_registered_cluster(
        keys_file: str, peers: Sequence[str], certificate: ClientCertificate | None
    ) -> "ConsoleUsers":
        """Returns the users of a cluster that `orrery up` did not start."""
        client_net = create_client_net(certificate or ())
        net = wrap_with_cluster_auth(load_membership_keys(keys_file), client_net, SystemRandomness())
        # The consoles of two projects on one host have the same peers, but different keys.
        cluster = derive_secret(read_root_token(keys_file).encode(), "console cookie")
        return ConsoleUsers(keys_file, peers, net, cluster=cluster, has_tls=False)

    async def run(self) -> None:
        await self._replica.run()

    async def wait_until_loaded(self, request: Request) -> None:
        """Delays a request with a session until the users are loaded, because an idle console restarts on demand."""
        if self._loaded.is_set():
            return
        if self._session_token(request) or request.headers.get("authorization"):
            with suppress(TimeoutError):
                await asyncio.wait_for(self._loaded.wait(), LOAD_S_MAX)

    def find_principal(self, request: Request) -> Principal | None:
        """Returns the user of a valid session cookie or bearer token, or None."""
        token = self._token(request)
        if not token or self._has_ended(token):
            return None
        return self._access.find_token(token)

    def require_editor(self, request: Request) -> Principal:
        """Returns the user who changes data. Raises HttpError.

        Browsers send the cookie to all ports of the host, so a session also needs the edit token of its login.
        """
        principal = self.find_principal(request)
        if principal is None or self._lacks_edit_token(request):
            raise HttpError(401, "log in to change data")
        self.require(request, principal, "read")
        return principal

    def _lacks_edit_token(self, request: Request) -> bool:
        token = self._token(request)
        if not token.startswith(SIGNED_PREFIX):  # It is not a session, so it needs none.
            return False
        given = request.headers.get(EDIT_HEADER, "").encode("latin-1")
        return not any(hmac.compare_digest(given, _edit_token(key, token).encode()) for key in self._access.keys)

    def delegate(self, principal: Principal) -> tuple[str, Credentials]:
        """Returns a token and AWS credentials with a user's permissions in all services. They stay in this process."""
        token = self._access.sign_token(principal, CALL_S, for_all_services=True)
        return token, self._access.session_credentials(principal, CALL_S)

    def allows(self, principal: Principal, action: str, service: str = SERVICE, kind: str = "") -> bool:
        """Returns whether a user may perform an action on all resources of a service, or all of one kind."""
        if principal.policy is None:
            return False
        policy = self._access.granted_policy(principal, service)
        if policy is None or not policy.allows(action, None, kind):
            return False
        if action != "read":
            return True
        # `read` implies the broker's `describe`, which can be denied separately.
        return not policy.denies("describe", (b"", b""), kind)

    def require(
        self, request: Request, principal: Principal, action: str, service: str = SERVICE, kind: str = ""
    ) -> None:
        """Raises HttpError, and records the denial, unless `allows` is true."""
        if not self.allows(principal, action, service, kind):
            self._access.audit.record(DENIED, principal.name, request.peer, f"{request.method} {request.path}")
            raise HttpError(403, f"your account does not have the {action} permission for {service}")

    async def log_in(self, request: Request) -> Response:
        """Verifies Basic credentials and sets the session cookie. Raises HttpError."""
        basic = parse_basic(request.headers.get("authorization", ""))
        if basic is None:
            raise HttpError(400, "send the user name and password as Basic credentials")
        user_name, password = basic
        if self._find_session(password.decode("latin-1")) is not None:
            # Otherwise a copy of the cookie could obtain its edit token, or a session that outlasts the logout.
            raise HttpError(401, "a session cookie cannot be used as a password")
        try:
            principal = await self._logins.login(user_name, password, request.peer)
        except LoginThrottled as error:
            raise HttpError(429, str(error)) from None
        except LoginFailed as error:
            raise HttpError(401, str(error)) from None
        token = self._issue_session_token(principal)
        edit_token = _edit_token(self._access.keys[0], token)
        return self._cookie_response(token, SESSION_S, {"edit_token": edit_token})

    def _issue_session_token(self, principal: Principal) -> str:
        """Returns a token that has not ended, and if possible one that no other login has. Raises HttpError.

        Only the expiry time distinguishes the sessions of a user, so each candidate expires a second earlier.
        """
        lifetime_s = SESSION_S
        if principal.expires_s:  # The credentials limit the session.
            lifetime_s = min(lifetime_s, principal.expires_s - int(self._access.clock.wall_s()))
        lifetimes_s = [max(1, lifetime_s - offset_s) for offset_s in range(SAME_SECOND_LOGINS_MAX)]
        candidates = [self._access.sign_token(principal, candidate_s) for candidate_s in lifetimes_s]
        candidates.sort(key=lambda token: token in self._issued)  # Unused tokens come first.
        for token in candidates:
            if not self._has_ended(token):
                self._issued.append(token)
                return token
        raise HttpError(429, "this login has ended recently; retry, or log in with a password")

    async def log_out(self, request: Request) -> Response:
        """Ends the session, and deletes its cookie."""
        if (session := self._find_session(self._session_token(request))) is not None:
            self.logouts.add(session, session.expires_s)
        return self._cookie_response("", 0, {})

    def _find_session(self, token: str) -> Claims | None:
        """Returns the claims of a token that `log_in` has issued, even if it has ended."""
        if not token.startswith(SIGNED_PREFIX):
            return None
        claims = verify_claims(self._access.keys, token)
        if claims is None or claims.audience != SERVICE:
            return None
        return claims

    def _has_ended(self, token: str) -> bool:
        session = self._find_session(token)
        return session is not None and self.logouts.has_ended(session, session.expires_s)

    def _cookie_response(self, token: str, lifetime_s: int, body: dict[str, str]) -> Response:
        cookie = f"{self._cookie}={token}; Max-Age={lifetime_s}; {self._cookie_attributes}"
        return Response(200, msgspec.json.encode(body), "application/json", (("set-cookie", cookie),))

    def _token(self, request: Request) -> str:
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        return token if scheme.lower() == "bearer" else self._session_token(request)

    def _session_token(self, request: Request) -> str:
        header = ";".join(request.headers.get_all("cookie"))
        return next(iter(find_cookie_values(header, self._cookie)), "")


def _edit_token(key: bytes, session_token: str) -> str:
    return derive_secret(key, f"console edits of {session_token}")


def _key_lines(keys_file: str) -> list[str]:
    lines = (line.strip() for line in Path(keys_file).read_text(encoding="utf-8").splitlines())
    return [line for line in lines if line and not line.startswith("#")]
