"""Logins to the console with the cluster's user store. A cookie names a session, which has a signed token."""

import asyncio
import hmac
import secrets
import time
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
from cluster.users.tokens import derive_secret, read_root_token
from net.http import HttpError, Request, Response
from net.s3.signature import Credentials
from orrery.console.sessions import Sessions
from plugin.connection import create_authenticated_net, create_client_net, load_membership_keys
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory, ClusterState
from runtime import Net
from runtime.real import SystemClock, SystemRandomness

SERVICE = "console"
SESSION_S = 8 * 3600
CALL_S = 300
"""The lifetime of the credentials with which a call acts as its user."""
EDIT_HEADER = "x-orrery-edit-token"
KV_TIMEOUT_S = 3.0
LOAD_S_MAX = 20.0
"""Seconds that a login waits for the first copy of the users."""


class ConsoleUsers:
    """Authenticates and authorizes the console's users. `run` keeps their copy current."""

    def __init__(
        self,
        keys_file: str,
        peers: Sequence[str],
        net: Net,
        *,
        cluster: str,
        has_tls: bool,
        sessions: Sessions | None = None,
    ) -> None:
        """Creates an instance without users. `net` reaches kv's `peers`, and `cluster` distinguishes the cookie."""
        clock = SystemClock()
        random = SystemRandomness()
        keys = membership_keys(MembershipSection(keys=tuple(_key_lines(keys_file))))
        self._access = AccessControl(SERVICE, keys, clock)
        self._logins = PasswordLogins(self._access, random)
        store = UserStore(KvClient(peers, net=net, random=random, clock=clock, within_s=KV_TIMEOUT_S), clock, random)
        self._replica = UserReplica(store, self._access, clock, None, SERVICE, 0)
        self._sessions = sessions or Sessions()
        self._loaded = asyncio.Event()
        self._access.subscribe(self._loaded.set)
        # Browsers send cookies to all ports of a host. The gateway strips those with this prefix.
        self._cookie = f"{COOKIE_PREFIX}user-{sha256(cluster.encode()).hexdigest()[:12]}"
        self._cookie_attributes = "Path=/; HttpOnly; SameSite=Strict"
        if has_tls:
            self._cookie_attributes += "; Secure"

    @staticmethod
    def for_local_cluster(directory: ClusterDirectory, state: ClusterState, sessions: Sessions) -> "ConsoleUsers":
        """Returns the users of a cluster that `orrery up` started."""
        peers = [node.address("peer") for node in cluster_nodes(state) if node.service.name == "kv"]
        client_net = create_client_net(list(client_certificate(state.certificates) or ()))
        net = create_authenticated_net(client_net, str(directory.root))
        return ConsoleUsers(
            state.users_keys_file,
            peers,
            net,
            cluster=str(directory.root),
            has_tls=bool(state.certificates),
            sessions=sessions,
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
        if self._session_id(request) or request.headers.get("authorization"):
            with suppress(TimeoutError):
                await asyncio.wait_for(self._loaded.wait(), LOAD_S_MAX)

    def find_principal(self, request: Request) -> Principal | None:
        """Returns the user of a valid session cookie or bearer token, or None."""
        token = _bearer_token(request) or self._sessions.find_token(self._session_id(request))
        return self._access.find_token(token) if token else None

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
        if _bearer_token(request):  # It is not a session, so it needs none.
            return False
        session_id = self._session_id(request)
        given = request.headers.get(EDIT_HEADER, "").encode("latin-1")
        return not any(hmac.compare_digest(given, _edit_token(key, session_id).encode()) for key in self._access.keys)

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
        try:
            principal = await self._logins.login(user_name, password, request.peer)
        except LoginThrottled as error:
            raise HttpError(429, str(error)) from None
        except LoginFailed as error:
            raise HttpError(401, str(error)) from None
        session_id = secrets.token_urlsafe()
        self._sessions.begin(session_id, time.time() + SESSION_S, self._access.sign_token(principal, SESSION_S))
        edit_token = _edit_token(self._access.keys[0], session_id)
        return self._cookie_response(session_id, SESSION_S, {"edit_token": edit_token})

    async def log_out(self, request: Request) -> Response:
        """Ends the session, and deletes its cookie."""
        self._sessions.end(self._session_id(request))
        return self._cookie_response("", 0, {})

    def _cookie_response(self, session_id: str, lifetime_s: int, body: dict[str, str]) -> Response:
        cookie = f"{self._cookie}={session_id}; Max-Age={lifetime_s}; {self._cookie_attributes}"
        return Response(200, msgspec.json.encode(body), "application/json", (("set-cookie", cookie),))

    def _session_id(self, request: Request) -> str:
        header = ";".join(request.headers.get_all("cookie"))
        return next(iter(find_cookie_values(header, self._cookie)), "")


def _bearer_token(request: Request) -> str:
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    return token if scheme.lower() == "bearer" else ""


def _edit_token(key: bytes, session_id: str) -> str:
    return derive_secret(key, f"console edits of {session_id}")


def _key_lines(keys_file: str) -> list[str]:
    lines = (line.strip() for line in Path(keys_file).read_text(encoding="utf-8").splitlines())
    return [line for line in lines if line and not line.startswith("#")]
