"""The filters that carry a client's identity to Orrery's own services, and keep its credentials from applications."""

import asyncio
from hashlib import sha256
from typing import TYPE_CHECKING
from urllib.parse import unquote_plus

from cluster.users.access import LoginFailed
from cluster.users.authenticator import parse_basic
from cluster.users.logins import LoginThrottled
from cluster.users.tokens import TOKEN_PREFIXES
from services.gateway.auth.browser_tokens import is_unsafe_cross_origin, trusted_origins
from services.gateway.cors import CorsOptions
from services.gateway.proxy.exchange import Exchange, Filter, GatewayResponse, Handler
from services.gateway.proxy.heads import CREDENTIAL_HEADERS, parse_header_lines
from services.gateway.routing.defaults import accepts_cluster_tokens, is_registered_application
from services.gateway.routing.route import Route, RouteFile
from structures.lru_cache import LruCache

if TYPE_CHECKING:
    from cluster.users.process_users import ProcessUsers

CERTIFICATE_TOKEN_S = 24 * 3600
"""The lifetime of the token that represents a certificate. A stream must outlive it, so it is not short. Revoking the
certificate ends it at once.
"""
_IN_QUERY = b"?"
"""The header name that stands for a query parameter in `Exchange.cluster_credentials`."""
FOREIGN_PASSWORDS_MAX = 4096


def create_credential_filter(route: Route, file: RouteFile, users: "ProcessUsers", *, has_tls: bool) -> Filter | None:
    """Returns the filter that a route needs in a cluster with users, or None."""
    if not route.upstream:
        return None
    if not all(receives_credentials(route, file, name) for _, name in route.upstreams()):
        return CredentialDetectionFilter(users)
    if has_tls and all(accepts_cluster_tokens(file.upstreams[name]) for _, name in route.upstreams()):
        return CertificateFilter(users, route.cors)
    return None


def receives_credentials(route: Route, file: RouteFile, name: str) -> bool:
    """Returns whether the upstream `name` of a route receives the tokens and passwords of the cluster's users."""
    if route.forwards_credentials is False:
        return False
    if route.forwards_credentials and name == route.upstream:
        return True
    upstream = file.upstreams[name]
    if upstream.receives_credentials is not None:
        return upstream.receives_credentials
    return not is_registered_application(upstream)


class CertificateFilter(Filter):
    """Sends a token of the client certificate's owner, because the service sees only the gateway's certificate."""

    def __init__(self, users: "ProcessUsers", cors: CorsOptions | None) -> None:
        self._access = users.access
        self._trusted_origins = trusted_origins(cors)

    def on_request(self, exchange: Exchange) -> None:
        name = exchange.certificate_name
        # Other credentials take precedence, as on the services' own ports.
        if not name or exchange.principal or exchange.head.has_any(CREDENTIAL_HEADERS):
            return
        # Browsers present a certificate in requests from any site.
        if is_unsafe_cross_origin(exchange, self._trusted_origins):
            return
        if (principal := self._access.find_certificate(name)) is None:
            return
        if any(header in CREDENTIAL_HEADERS for header, _ in parse_header_lines(exchange.lines)):
            return  # The route's `request_headers` has set credentials.
        token = self._access.sign_token(principal, CERTIFICATE_TOKEN_S, for_all_services=True)
        exchange.lines += b"authorization: Bearer %b\r\n" % token.encode()
        exchange.principal = f"user:{principal.name}"
        exchange.has_session = True


class CredentialStrippingHandler:
    """A `Handler` that strips the credentials that `CredentialDetectionFilter` found before one upstream sees them."""

    def __init__(self, handler: Handler) -> None:
        self._handler = handler

    def handle(self, exchange: Exchange) -> None:
        if exchange.cluster_credentials:
            # Each element has the form of a single parsed header line.
            secret_fields = [[(header, value.strip())] for header, value in exchange.cluster_credentials]
            lines = exchange.lines.splitlines(keepends=True)
            exchange.lines = b"".join(line for line in lines if parse_header_lines(line) not in secret_fields)
            secret_parameters = {value for header, value in exchange.cluster_credentials if header == _IN_QUERY}
            if secret_parameters:
                path, _, query = exchange.upstream_target.partition(b"?")
                rest = b"&".join(part for part in query.split(b"&") if part not in secret_parameters)
                exchange.upstream_target = (path + b"?" + rest) if rest else path
        self._handler.handle(exchange)


class CredentialDetectionFilter(Filter):
    """Finds the cluster's tokens and passwords in a request, as opposed to an application's own credentials.

    It does not strip them, because filters run before a split or a mirror selects the upstream.
    """

    def __init__(self, users: "ProcessUsers") -> None:
        self._users = users
        self._foreign: LruCache[tuple[int, bytes], bool] = LruCache(FOREIGN_PASSWORDS_MAX)
        """The Basic credentials that have a user's name but not its password, by epoch and hash."""

    def on_request(self, exchange: Exchange) -> "asyncio.Future[GatewayResponse | None] | None":
        _, _, query = exchange.upstream_target.partition(b"?")
        # Consul's clients can send their token in the query. The registry decodes the parameter's name too.
        if b"token=" in query or b"%" in query:
            for part in query.split(b"&"):
                name, _, token = part.decode("latin-1").partition("=")
                if unquote_plus(name) == "token" and self._is_token(unquote_plus(token)):
                    exchange.cluster_credentials += ((_IN_QUERY, part),)
        if not exchange.head.has_any(CREDENTIAL_HEADERS):
            return None
        unverified: list[tuple[bytes, bytes, tuple[str, bytes]]] = []
        # Only the client's headers count: the route's `request_headers` may set a token on purpose.
        for header, value in exchange.head.fields:
            if header not in CREDENTIAL_HEADERS:
                continue
            text = value.decode("latin-1")
            basic = parse_basic(text)
            if basic is None:
                _, _, token = text.rpartition(" ")
                if self._is_token(token):
                    exchange.cluster_credentials += ((header, value),)
                continue
            user_name, password = basic
            if self._is_token(password.decode("latin-1")):
                exchange.cluster_credentials += ((header, value),)
            elif self._users.access.find_user(user_name) is not None:
                if self._users.logins.find_cached(user_name, password, _peer(exchange)) is not None:
                    exchange.cluster_credentials += ((header, value),)
                elif not self._foreign.get(self._foreign_key(value)):
                    unverified.append((header, value, basic))
        if not unverified:
            return None
        return asyncio.ensure_future(self._verify_passwords(exchange, unverified))

    async def _verify_passwords(
        self, exchange: Exchange, candidates: list[tuple[bytes, bytes, tuple[str, bytes]]]
    ) -> GatewayResponse | None:
        """Verifies passwords as logins, with their limits, because the application can observe the result."""
        for header, value, basic in candidates:
            key = self._foreign_key(value)
            try:
                await self._users.logins.login(*basic, _peer(exchange))
            except LoginThrottled as error:
                return GatewayResponse(429, str(error), [("retry-after", "2")])
            except LoginFailed:
                self._foreign.put(key, True)
            else:
                exchange.cluster_credentials += ((header, value),)
        return None

    def _is_token(self, text: str) -> bool:
        return text.startswith(TOKEN_PREFIXES) or self._users.access.find_token(text) is not None

    def _foreign_key(self, value: bytes) -> tuple[int, bytes]:
        return self._users.access.epoch, sha256(value).digest()


def _peer(exchange: Exchange) -> str:
    return f"{exchange.original_client.address}:0"
