"""Access control for the console.

The console has the operator's privileges, and any page that the user opens can make the browser send requests to it.

- **Cross-origin requests** are rejected, whether made by `fetch`, an image or a script. Other ports on this machine
  count as other origins: an object in a bucket may be a web page.
- **Public host names** are rejected: their owner can point them at this machine (DNS rebinding).
- **Reads** are as open as the cluster's other ports. They require the key if the cluster requires client certificates.
- **Faults**, logs, and data protected by a cluster key require the console key. The key is in the fragment of the URL
  that `orrery up` prints, which browsers do not send. Other users of this machine can reach the port but cannot read
  the key file. `orrery console` has no key and is read-only.
- **With a login file**, every read requires the key or a session, whose roles replace the key: `read` for reads,
  `write` for faults, and `admin` for logs and protected data. The host name of the redirect URL is accepted.
- **With users**, every read requires the key, a session or a stored user. The console reads with the operator's token,
  so a stored user needs the permission both for `console` and for the whole service that a request concerns.
  The calls of data pages use the user's own credentials instead, so the services apply its grants. A session
  of a login file has no grants, so it needs the `admin` role for calls that are not `for_readers`.
- **Changes to data** require a stored user's login or, in a cluster without users, the edit key. The console key and
  the roles of a login file can only read and inject faults.
- **A login takes precedence over the keys**, which a browser may have stored for an earlier user.
"""

import hmac
import json
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from net.http import HttpError, Request
from net.http.server import is_public_host
from orrery.console.login import PERMISSIONS, LoginFile
from orrery.console.sessions import Sessions

if TYPE_CHECKING:
    from cluster.oidc.login import RelyingParty, Session
    from cluster.users.access import Principal
    from orrery.console.users import ConsoleUsers

KEY_HEADER = "x-orrery-key"
HEADERS = (
    # Prevents foreign content from running, loading or sending data, whatever a displayed value contains.
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
        "frame-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
)
FRAME_HEADERS = (
    (
        "content-security-policy",
        "sandbox allow-same-origin; default-src 'none'; style-src 'unsafe-inline'; img-src data:; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'self'",
    ),
    ("x-dns-prefetch-control", "off"),
    *HEADERS[1:],
)
"""The headers of the empty document in which a page shows foreign HTML. It runs no script and sends no request."""


class AccessControl:
    """Authorizes requests. Methods raise HttpError to reject one."""

    def __init__(
        self,
        key: str | None,
        *,
        is_open: bool,
        login: LoginFile | None = None,
        edit_key: str = "",
        sessions: Sessions | None = None,
    ) -> None:
        """Creates the access rules. Without `key`, the console is read-only. `is_open` is whether the cluster's ports
        allow unauthenticated reads. `edit_key` is accepted in place of `key`.
        """
        self._key = None if key is None else key.encode()
        self._edit_key = edit_key.encode()
        self._is_open = is_open
        self._login = login
        self._sessions = sessions or Sessions()
        self.users: ConsoleUsers | None = None
        """The cluster's user store, or None in a cluster without users."""

    def find_user(self, request: Request) -> "Principal | None":
        """Returns the stored user on whose behalf a request is made, or None."""
        return None if self.users is None else self.users.find_principal(request)

    def require_grant(self, request: Request, action: str, *services: str, kind: str = "") -> None:
        """Rejects a stored user who may not perform `action` on all resources of `services`, or all of one kind."""
        user = self.find_user(request)
        if self.users is None or user is None:
            return
        for service in services:
            self.users.require(request, user, action, service, kind)

    @property
    def relying_party(self) -> "RelyingParty | None":
        return None if self._login is None else self._login.relying_party()

    def find_session(self, request: Request) -> "Session | None":
        party = self.relying_party
        if party is None:
            return None
        session = party.find_session(cookie_header(request))
        if session is None or self._sessions.find_token(_identify(session)) is None:
            return None
        return session

    def begin_session(self, response_headers: Iterable[tuple[str, str]]) -> None:
        """Opens the single sign-on session whose cookies a response of the relying party sets, if it sets any."""
        party = self.relying_party
        assert party is not None
        cookies = [value.partition(";")[0] for name, value in response_headers if name == "set-cookie"]
        if (session := party.find_session(";".join(cookies))) is not None:
            self._sessions.begin(_identify(session), session.expires_s)

    def end_session(self, request: Request) -> None:
        """Ends the request's single sign-on session, if it has one."""
        if (session := self.find_session(request)) is not None:
            self._sessions.end(_identify(session))

    @property
    def has_operator_key(self) -> bool:
        return self._key is not None

    def require_same_origin(self, request: Request) -> None:
        """Rejects cross-origin requests and requests for a public host name."""
        host = (request.headers.get("host") or "").lower()
        party = self.relying_party
        is_login_host = party is not None and host == party.authority
        if not host or (is_public_host(host) and not is_login_host):
            raise HttpError(421, "the console rejects public host names: open it by its IP address")
        origin = request.headers.get("origin")
        if origin is not None and origin.partition("://")[2].lower() != host:
            raise HttpError(403, f"pages of {origin} may not use the console")
        # Browsers send no Origin for images, scripts and links, but they send Sec-Fetch-Site. Other clients send
        # neither.
        site = request.headers.get("sec-fetch-site", "none")
        link_paths = ("/",) if party is None else ("/", party.login_path, party.callback_path)
        is_link = request.headers.get("sec-fetch-mode") == "navigate" and request.path in link_paths
        if site not in ("same-origin", "none") and not is_link:
            raise HttpError(403, "other pages may not use the console")

    def require_read_access(self, request: Request) -> None:
        """Rejects a read without the operator key or a session, unless the cluster allows unauthenticated reads."""
        has_logins = self.users is not None or (self._login is not None and self._login.exists)
        if has_logins or not self._is_open:
            self._require_permission(request, "read")

    def require_operator_key(self, request: Request, permission: str = "admin") -> None:
        """Raises HttpError unless the request carries the console's operator key or a session with `permission`."""
        if self._key is None:
            raise HttpError(403, "this console is read-only")
        self._require_permission(request, permission)

    def has_valid_key(self, request: Request) -> bool:
        """Returns whether a request has one of the keys, and no login."""
        if not (_has_key(request, self._key) or _has_key(request, self._edit_key)):
            return False
        return self.find_user(request) is None and self.find_session(request) is None

    def is_operator(self, request: Request) -> bool:
        """Returns whether `require_operator_key` accepts a request that has no stored user."""
        with suppress(HttpError):
            self.require_operator_key(request)
            return True
        return False

    def is_reader(self, request: Request) -> bool:
        """Returns whether a request without a stored user may run only the calls that are `for_readers`."""
        return self.users is not None and not self.is_operator(request)

    def require_editor(self, request: Request) -> "Principal | None":
        """Rejects a request that may not change data. Returns the user whose grants apply, or None without users."""
        if self._key is None:
            raise HttpError(403, "this console is read-only")
        if self.users is not None:
            return self.users.require_editor(request)
        if self.find_session(request) is not None:
            raise HttpError(403, "single sign-on cannot change data: log out, and open the URL that `orrery up` prints")
        if not _has_key(request, self._edit_key):
            raise HttpError(403, "changing data requires the edit key: open the full URL that `orrery up` prints")
        return None

    def is_editor(self, request: Request) -> bool:
        """Returns whether `require_editor` accepts a request."""
        with suppress(HttpError):
            self.require_editor(request)
            return True
        return False

    def _require_permission(self, request: Request, permission: str) -> None:
        if self.has_valid_key(request):
            return
        user = self.find_user(request)
        if self.users is not None and user is not None:
            self.users.require(request, user, permission)
            return
        session = self.find_session(request)
        if session is None and (self.relying_party is not None or self.users is not None):
            raise HttpError(401, "log in to use the console")
        if session is None:
            raise HttpError(401, "the console key is required: open the full URL that `orrery up` prints")
        sufficient_roles = PERMISSIONS[PERMISSIONS.index(permission) :]  # Each role includes the earlier ones.
        if set(session.roles).isdisjoint(sufficient_roles):
            raise HttpError(403, f"your account does not have the {permission} role")


def _identify(session: "Session") -> str:
    return json.dumps([session.subject, session.roles, session.expires_s])


def _has_key(request: Request, key: bytes | None) -> bool:
    given = request.headers.get(KEY_HEADER, "").encode("latin-1")
    return bool(key and hmac.compare_digest(given, key))  # A missing header must not match an empty key.


def cookie_header(request: Request) -> str:
    """Returns the values of the request's Cookie headers as one string."""
    return ";".join(request.headers.get_all("cookie"))
