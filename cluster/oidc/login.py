"""An OpenID Connect relying party: the authorization code flow with PKCE, `state` and `nonce` (RFC 9700, 2.1).

All state is in encrypted cookies, so any process that has the same keys and options can serve any step. Each login
attempt has its own cookie, so that several tabs can log in at once. This module is independent of the HTTP server.
"""

import hmac
import logging
import re
from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import NamedTuple
from urllib.parse import parse_qsl, urlencode

import msgspec

from cluster.oidc.claims import claim_strings, get_claim
from cluster.oidc.cookies import COOKIE_BYTES_MAX, CookieCipher, encode_base64url, find_cookies
from cluster.oidc.issuers import BYTES_MAX, ERROR_CODE, ResponseTooLarge
from cluster.oidc.options import COOKIE_PREFIX, LoginOptions
from cluster.oidc.provider import ProviderClient
from cluster.oidc.session_cookies import SessionCookies, SessionTooLarge
from cluster.users.audit import LOGIN_FAILED
from net.http.fetch import FetchFailed
from net.http.url import parse_url
from runtime import Clock, Net, Randomness

ATTEMPT_S_MAX = 600
"""Seconds that a user has to log in at the provider."""
ATTEMPTS_MAX = 8
"""Maximum number of unfinished attempts per browser. Without a limit, their cookies would exceed header size limits."""
CALLBACKS_MAX = 64
"""Maximum number of concurrent token requests."""
RETURN_PATH_BYTES_MAX = 2048
_LOCAL_PATH = re.compile(r"/(?!/)[\x21-\x5b\x5d-\x7e]*")
"""Matches a path on this host. Browsers ignore tabs and read backslashes as slashes, and `//` starts a host name."""
_ATTEMPT_ID = re.compile(r"-[0-9a-f]{12}")
_NO_STORE = (("cache-control", "no-store"), ("referrer-policy", "no-referrer"))
_log = logging.getLogger(__name__)


class Session(msgspec.Struct, frozen=True, array_like=True):
    """The content of a session cookie."""

    subject: str
    roles: tuple[str, ...]
    claims: dict[str, object]
    """The claims that `LoginOptions.claims` names."""
    expires_s: int


class _Attempt(msgspec.Struct, frozen=True, array_like=True):
    """The content of the cookie of an unfinished login."""

    state: str
    nonce: str
    verifier: str
    return_to: str
    expires_s: float


class LoginResponse(NamedTuple):
    """A plain-text HTTP response."""

    status: int
    text: str
    headers: Sequence[tuple[str, str]] = _NO_STORE


def local_path(target: str) -> str:
    """Returns `target` if it is a path on this host, otherwise `/`. This prevents open redirects."""
    return target if len(target) <= RETURN_PATH_BYTES_MAX and _LOCAL_PATH.fullmatch(target) else "/"


class RelyingParty:
    """Logs users in at one provider, and reads their sessions. `cookies` parameters are the request's Cookie header."""

    def __init__(
        self, options: LoginOptions, keys: Sequence[bytes], net: Net, clock: Clock, random: Randomness
    ) -> None:
        """Creates a relying party. The first of `keys` encrypts cookies, and any of them decrypts."""
        self.options = options
        url = parse_url(options.redirect_url)
        self.authority = url.authority.lower()
        self._origin = f"{url.scheme}://{self.authority}"
        self.paths = options.endpoint_paths
        self.callback_path, self.login_path, self.logout_path = self.paths
        # Browsers send cookies to all ports of a host, so the name must distinguish the clusters on that host.
        suffix = sha256(f"{options.redirect_url} {options.issuer} {options.client_id}".encode()).hexdigest()[:12]
        self._cookie_name = COOKIE_PREFIX + suffix
        self._cookie_attributes = "Path=/; HttpOnly; SameSite=Lax"
        if url.scheme == "https":
            self._cookie_name = f"__Host-{self._cookie_name}"
            self._cookie_attributes += "; Secure"
        # A session contains roles, so it must not outlive the options that granted them.
        self._cipher = CookieCipher(keys, msgspec.json.encode(options, order="sorted"), random)
        self._session_cookies = SessionCookies(self._cookie_name, self._cipher)
        self._provider = ProviderClient(options, net, clock)
        self._clock = clock
        self._random = random
        self._callbacks = 0
        """The number of callback requests in progress."""

    def find_session(self, cookies: str) -> Session | None:
        """Returns the request's session, or None if it has no valid one."""
        for data in self._session_cookies.decode(cookies):
            session = msgspec.json.decode(data, type=Session)
            if self._clock.wall_s() < session.expires_s:
                return session
        return None

    async def handle(self, method: str, path: str, query: str, cookies: str) -> LoginResponse:
        """Serves a request for one of `paths`. The caller must reject cross-origin POST requests."""
        allowed = "POST" if path == self.logout_path else "GET"
        if method != allowed:
            return LoginResponse(405, f"this endpoint requires {allowed}", [("allow", allowed)])
        if path == self.logout_path:
            headers = list(_NO_STORE)
            headers += map(self._delete_cookie, self._session_cookies.names_to_delete(cookies))
            if self.options.logout_redirect_url:
                return LoginResponse(303, "logged out", [*headers, ("location", self.options.logout_redirect_url)])
            return LoginResponse(200, "logged out", headers)
        parameters = dict(parse_qsl(query))
        if path == self.login_path:
            return await self.start_login(self.authority, parameters.get("return_to", "/"), cookies)
        return await self._finish_login(parameters, cookies)

    async def start_login(self, host: str, return_to: str, cookies: str) -> LoginResponse:
        """Redirects a browser that requested `return_to` from `host` to the provider."""
        return_to = local_path(return_to)
        if host.lower() != self.authority:
            # The callback would not receive a cookie that is set for another host name.
            return _redirect(f"{self._origin}{self.login_path}?{urlencode({'return_to': return_to})}")
        try:
            metadata = await self._provider.metadata()
        except FetchFailed as error:
            return self._failure(503, "the identity provider is unavailable; try again later", error)
        state = encode_base64url(self._random.bytes(16))
        nonce = encode_base64url(self._random.bytes(16))
        verifier = encode_base64url(self._random.bytes(32))
        attempt = _Attempt(state, nonce, verifier, return_to, self._clock.wall_s() + ATTEMPT_S_MAX)
        name = self._attempt_cookie_name(state)
        value = self._cipher.seal(name, msgspec.json.encode(attempt))
        if len(name) + len(value) > COOKIE_BYTES_MAX:
            return await self.start_login(host, "/", cookies)  # The return path does not fit in the cookie.
        parameters = {
            "response_type": "code",
            "client_id": self.options.client_id,
            "redirect_uri": self.options.redirect_url,
            "scope": " ".join(dict.fromkeys(("openid", *self.options.scopes))),
            "state": state,
            "nonce": nonce,
            "code_challenge": encode_base64url(sha256(verifier.encode()).digest()),
            "code_challenge_method": "S256",
        }
        endpoint = metadata.authorization_endpoint
        separator = "&" if "?" in endpoint else "?"
        return _redirect(
            f"{endpoint}{separator}{urlencode(parameters)}",
            self._set_cookie(name, value, ATTEMPT_S_MAX),
            *self._expire_oldest_attempts(cookies),
        )

    def _expire_oldest_attempts(self, cookies: str) -> list[tuple[str, str]]:
        """Returns headers that delete attempts beyond the limits. Browsers send the oldest cookie first."""
        headers = []
        size = 0
        attempts = [
            (name, value)
            for name, value in find_cookies(cookies, self._cookie_name)
            if _ATTEMPT_ID.fullmatch(name.removeprefix(self._cookie_name))
        ]
        for count, (name, value) in enumerate(reversed(attempts), 1):
            size += len(value)
            if count >= ATTEMPTS_MAX or size > COOKIE_BYTES_MAX:
                headers.append(self._delete_cookie(name))
        return headers

    async def _finish_login(self, parameters: Mapping[str, str], cookies: str) -> LoginResponse:
        attempt = self._find_attempt(parameters.get("state", ""), cookies)
        if attempt is None:
            if self.find_session(cookies) is not None:
                return _redirect("/")  # The user pressed the back button, or has logged in from another tab.
            # A redirect to the provider would loop in a browser that rejects cookies.
            return self._failure(400, "the login has expired or was started in another browser; open the page again")
        if self._callbacks >= CALLBACKS_MAX:
            return LoginResponse(503, "too many logins are in progress; reload this page")
        self._callbacks += 1
        try:
            response = await self._create_session(attempt, parameters, cookies)
        except SessionTooLarge as error:
            response = self._failure(502, str(error))
        except ResponseTooLarge as error:
            text = f"the identity provider's response exceeds {BYTES_MAX} bytes; configure it to send fewer groups"
            response = self._failure(502, text, error)
        except (FetchFailed, OSError, ValueError) as error:
            response = self._failure(502, "the login could not be completed; the server's log has the cause", error)
        finally:
            self._callbacks -= 1
        expired = self._delete_cookie(self._attempt_cookie_name(attempt.state))
        return response._replace(headers=[*response.headers, expired])

    async def _create_session(self, attempt: _Attempt, parameters: Mapping[str, str], cookies: str) -> LoginResponse:
        options = self.options
        metadata = await self._provider.metadata()
        issuer = parameters.get("iss")
        if issuer is None and not metadata.authorization_response_iss_parameter_supported:
            issuer = options.issuer
        if issuer != options.issuer:
            return self._failure(400, "the response comes from another identity provider")  # RFC 9207
        if "code" not in parameters:
            error = parameters.get("error", "")
            reason = error if ERROR_CODE.fullmatch(error) else "no authorization code"
            return self._failure(403, f"the identity provider rejected the login: {reason}")
        claims = await self._provider.redeem_code(parameters["code"], attempt.verifier, attempt.nonce)
        if claims.get("email_verified") in (False, "false"):
            claims.pop("email", None)
        roles = self._granted_roles(claims)
        stored_claims = {}
        for name in options.claims:
            value = get_claim(claims, name)
            if value is not None:
                stored_claims[name] = value
        session = Session(str(claims["sub"]), roles, stored_claims, int(self._clock.wall_s()) + options.session_s)
        values = self._session_cookies.encode(msgspec.json.encode(session))
        outdated = [name for name in self._session_cookies.names_to_delete(cookies) if name not in values]
        _log.info("user logged in", extra={"issuer": options.issuer, "subject": session.subject, "roles": roles})
        # The URL is absolute because the path comes from a client.
        return _redirect(
            self._origin + attempt.return_to,
            *(self._set_cookie(name, value, options.session_s) for name, value in values.items()),
            *map(self._delete_cookie, outdated),
        )

    def _granted_roles(self, claims: Mapping[str, object]) -> tuple[str, ...]:
        """Returns the roles, sorted by name, for which the user has all required claim values."""
        roles = []
        for role, required in sorted(self.options.roles.items()):
            if all(value in claim_strings(get_claim(claims, name)) for name, value in required.items()):
                roles.append(role)
        return tuple(roles)

    def _find_attempt(self, state: str, cookies: str) -> _Attempt | None:
        for name, value in find_cookies(cookies, self._attempt_cookie_name(state)):
            if (data := self._cipher.open(name, value)) is not None:
                attempt = msgspec.json.decode(data, type=_Attempt)
                is_same = hmac.compare_digest(attempt.state.encode(), state.encode())
                if is_same and self._clock.wall_s() < attempt.expires_s:
                    return attempt
        return None

    def _attempt_cookie_name(self, state: str) -> str:
        return f"{self._cookie_name}-{sha256(state.encode()).hexdigest()[:12]}"

    def _set_cookie(self, name: str, value: str, lifetime_s: int) -> tuple[str, str]:
        return "set-cookie", f"{name}={value}; Max-Age={lifetime_s}; {self._cookie_attributes}"

    def _delete_cookie(self, name: str) -> tuple[str, str]:
        return self._set_cookie(name, "", 0)

    def _failure(self, status: int, text: str, cause: Exception | None = None) -> LoginResponse:
        # `orrery users audit` prints the records that have the field `audit`.
        audit = {"audit": LOGIN_FAILED, "detail": f"OIDC {self.options.issuer}: {text}"}
        _log.warning(LOGIN_FAILED, extra={"issuer": self.options.issuer, "reason": str(cause or text), **audit})
        return LoginResponse(status, text)


def _redirect(location: str, *headers: tuple[str, str]) -> LoginResponse:
    return LoginResponse(303, "redirecting", [*_NO_STORE, ("location", location), *headers])
