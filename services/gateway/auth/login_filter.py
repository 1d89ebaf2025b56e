"""The filter that requires a single sign-on session, and serves the login, callback and logout endpoints."""

import asyncio
from collections.abc import Awaitable
from hashlib import sha256
from typing import NamedTuple

from cluster.oidc.login import LoginResponse, RelyingParty, Session
from runtime import Clock
from services.gateway.auth.browser_tokens import CROSS_ORIGIN_RESPONSE, is_unsafe_cross_origin, trusted_origins
from services.gateway.auth.filter import CACHED_TOKENS_MAX, AuthFilter
from services.gateway.auth.options import AuthOptions
from services.gateway.cors import CorsOptions, is_preflight
from services.gateway.proxy.exchange import Exchange, Filter, GatewayResponse


class _VerifiedSession(NamedTuple):
    """The cached result of decrypting and authorizing a session cookie."""

    principal: str
    lines: bytes
    """Header lines that forward the claims to the upstream."""
    expires_s: float
    rejection: GatewayResponse | None


class LoginFilter(Filter):
    """The authentication `Filter` of a route with `login`. It passes requests with other credentials to `tokens`."""

    def __init__(
        self, options: AuthOptions, cors: CorsOptions | None, party: RelyingParty, tokens: AuthFilter, clock: Clock
    ) -> None:
        self._options = options
        self._trusted_origins = trusted_origins(cors)
        self._party = party
        self._paths = {path.encode() for path in party.paths}
        self._tokens = tokens
        self._clock = clock
        self._sessions: dict[bytes, _VerifiedSession] = {}
        """Cached sessions by the hash of the Cookie header."""

    def on_request(self, exchange: Exchange) -> "GatewayResponse | asyncio.Future[GatewayResponse | None] | None":
        if exchange.method == b"OPTIONS" and is_preflight(exchange):
            return None
        # HTTP/2 clients may send each cookie as a separate header.
        cookies = b";".join(value for name, value in exchange.head.fields if name == b"cookie")
        path, _, query = exchange.target.partition(b"?")
        if path in self._paths:
            exchange.target = path  # Keeps the authorization code out of the access log.
            if is_unsafe_cross_origin(exchange, self._trusted_origins):
                return CROSS_ORIGIN_RESPONSE
            request = (part.decode("latin-1") for part in (exchange.method, path, query, cookies))
            return asyncio.ensure_future(_to_gateway_response(self._party.handle(*request)))
        if self._tokens.has_credential(exchange):
            return self._tokens.on_request(exchange)
        session = self._find_session(cookies)
        if session is None:
            if not _is_navigation(exchange):
                challenge = f'Bearer realm="{self._options.login}"'
                text = f"a login is required: open {self._party.login_path} in a browser"
                return GatewayResponse(401, text, [("www-authenticate", challenge)])
            request = (part.decode("latin-1") for part in (exchange.original_client.host, exchange.target, cookies))
            return asyncio.ensure_future(_to_gateway_response(self._party.start_login(*request)))
        if is_unsafe_cross_origin(exchange, self._trusted_origins):
            return CROSS_ORIGIN_RESPONSE
        exchange.principal = session.principal
        exchange.credential_expiry_s = session.expires_s
        exchange.has_session = True
        exchange.lines += session.lines
        return session.rejection

    def _find_session(self, cookies: bytes) -> _VerifiedSession | None:
        digest = sha256(cookies).digest()
        verified = self._sessions.get(digest)
        if verified is not None and self._clock.wall_s() < verified.expires_s:
            return verified
        session = self._party.find_session(cookies.decode("latin-1"))
        if session is None:
            return None
        if len(self._sessions) >= CACHED_TOKENS_MAX:
            oldest = next(iter(self._sessions))
            del self._sessions[oldest]
        verified = self._authorize(session)
        self._sessions[digest] = verified
        return verified

    def _authorize(self, session: Session) -> _VerifiedSession:
        options = self._options
        identity = {"iss": self._party.options.issuer, "sub": session.subject, "roles": list(session.roles)}
        claims = {**session.claims, **identity}
        rejection = self._tokens.check_roles(session.roles) or self._tokens.check_claims(claims)
        lines = self._tokens.claim_header_lines(claims)
        return _VerifiedSession(f"{options.login}:{session.subject}", lines, session.expires_s, rejection)


def _is_navigation(exchange: Exchange) -> bool:
    """Returns whether a browser is loading a page. Scripts, images and WebSockets cannot follow a login redirect."""
    if exchange.method != b"GET" or exchange.is_upgrade:
        return False
    mode = exchange.header(b"sec-fetch-mode")
    if mode is not None:
        return mode == b"navigate"
    return b"text/html" in (exchange.header(b"accept") or b"")


async def _to_gateway_response(pending: Awaitable[LoginResponse]) -> GatewayResponse | None:
    return GatewayResponse(*await pending)
