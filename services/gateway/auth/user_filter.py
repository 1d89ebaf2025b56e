"""The filter that accepts the passwords, tokens and certificates of the cluster's user store."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from cluster.oidc.issuers import Issuer
from cluster.oidc.refreshed_document import RefreshedDocument
from cluster.users.access import LoginFailed, Principal
from cluster.users.authenticator import parse_basic
from cluster.users.logins import LoginThrottled
from cluster.users.tokens import TOKEN_PREFIXES
from runtime import Clock
from services.gateway.auth.api_keys import ApiKey
from services.gateway.auth.browser_tokens import is_unsafe_cross_origin, trusted_origins
from services.gateway.auth.filter import AuthFilter
from services.gateway.auth.options import AuthOptions
from services.gateway.cors import CorsOptions, is_preflight
from services.gateway.proxy.exchange import Exchange, GatewayResponse

if TYPE_CHECKING:
    from cluster.users.process_users import ProcessUsers

_BEARER = "bearer "
_BASIC = "basic "
_CHALLENGES = [("www-authenticate", 'Basic realm="orrery", charset="UTF-8"'), ("www-authenticate", "Bearer")]


class UserFilter(AuthFilter):
    """The authentication `Filter` of a route with `users`. The base class checks the route's other credentials."""

    def __init__(
        self,
        options: AuthOptions,
        issuers: Sequence[Issuer],
        api_keys: RefreshedDocument[dict[str, ApiKey]],
        clock: Clock,
        *,
        users: "ProcessUsers | None",
        cors: CorsOptions | None,
    ) -> None:
        super().__init__(options, issuers, api_keys, clock)
        self._users = users
        self._trusted_origins = trusted_origins(cors)

    def has_credential(self, exchange: Exchange) -> bool:
        return bool(self._user_authorization(exchange)) or super().has_credential(exchange)

    def on_request(self, exchange: Exchange) -> "GatewayResponse | asyncio.Future[GatewayResponse | None] | None":
        if exchange.method == b"OPTIONS" and is_preflight(exchange):
            return None
        authorization = self._user_authorization(exchange)
        if not authorization:
            if super().has_credential(exchange):
                return super().on_request(exchange)
            return self._admit_certificate(exchange)
        users = self._users
        if users is None:
            return GatewayResponse(503, "this route requires users, but the cluster runs without --users")
        peer = f"{exchange.original_client.address}:0"
        basic = parse_basic(authorization)
        if basic is None:
            token = authorization[len(_BEARER) :].strip()
            principal = users.access.find_token(token)
            if principal is None:
                return GatewayResponse(401, str(users.access.failure("", peer, "token")), _CHALLENGES)
            return self._admit(exchange, principal)
        # Browsers attach a saved password to requests from any site, as they do with cookies.
        if is_unsafe_cross_origin(exchange, self._trusted_origins):
            reason = "password authentication is not allowed for cross-origin requests"
            return _deny(exchange, GatewayResponse(403, reason))
        if (principal := users.logins.find_cached(*basic, peer)) is not None:
            return self._admit(exchange, principal)
        return asyncio.ensure_future(self._login(users, exchange, basic, peer))

    def _admit_certificate(self, exchange: Exchange) -> GatewayResponse | None:
        users = self._users
        name = exchange.certificate_name
        principal = users.access.find_certificate(name) if users is not None and name else None
        # Browsers import the operator's certificate to connect at all, so it does not log in to an application.
        if users is None or principal is None or principal.holds_cluster_key:
            return _deny(exchange, GatewayResponse(401, "credentials are required", _CHALLENGES))
        if is_unsafe_cross_origin(exchange, self._trusted_origins):
            reason = "certificate authentication is not allowed for cross-origin requests"
            return _deny(exchange, GatewayResponse(403, reason), principal.name)
        return self._admit(exchange, principal)

    def _user_authorization(self, exchange: Exchange) -> str:
        """Returns the Authorization header if it is meant for the user store, otherwise an empty string."""
        header = exchange.header(b"authorization") or b""
        value = header.decode("latin-1")
        start = value[: len(_BEARER)].lower()
        if start == _BEARER:
            # If the route takes other bearer tokens too, the prefix identifies those of the user store.
            is_for_users = not self._takes_bearer or value.startswith(TOKEN_PREFIXES, len(_BEARER))
        else:
            is_for_users = start.startswith(_BASIC)
        return value if is_for_users else ""

    async def _login(
        self, users: "ProcessUsers", exchange: Exchange, basic: tuple[str, bytes], peer: str
    ) -> GatewayResponse | None:
        try:
            return self._admit(exchange, await users.logins.login(*basic, peer))
        except LoginThrottled as error:
            return GatewayResponse(429, str(error), [("retry-after", "2")])
        except LoginFailed as error:
            return GatewayResponse(401, str(error), _CHALLENGES)

    def _admit(self, exchange: Exchange, principal: Principal) -> GatewayResponse | None:
        claims = _claims_of(principal)
        if (rejection := self._check_user(claims)) is not None:
            return _deny(exchange, rejection, principal.name)
        # The credentials are valid on every port of the cluster, so the upstream must not receive them.
        exchange.set_header(b"authorization", None)
        exchange.principal = f"user:{principal.name}"
        exchange.credential_expiry_s = principal.expires_s
        exchange.has_session = True
        exchange.lines += self.claim_header_lines(claims)
        exchange.authorize_again = partial(self._authorize_user_again, principal)
        return None

    def _check_user(self, claims: dict[str, Any]) -> GatewayResponse | None:
        roles = claims["roles"]
        if "root" not in roles:
            rejection = self.check_roles(roles)
            if rejection is not None:
                return rejection
        return self.check_claims(claims)

    def _authorize_user_again(self, principal: Principal, exchange: Exchange) -> GatewayResponse | None:
        if principal.policy is None:
            return _deny(exchange, GatewayResponse(401, "the credentials were revoked", _CHALLENGES), principal.name)
        rejection = self._check_user(_claims_of(principal))
        return None if rejection is None else _deny(exchange, rejection, principal.name)


def _claims_of(principal: Principal) -> dict[str, Any]:
    user = principal.access.find_user(principal.name) if principal.user_id else None
    if user is not None:
        roles = list(user.roles)
    elif principal.holds_cluster_key:
        roles = ["root"]
    else:
        roles = []
    return {"sub": principal.name, "roles": roles}


def _deny(exchange: Exchange, rejection: GatewayResponse, user: str = "") -> GatewayResponse:
    exchange.client.proxy.report_denial(exchange, user)
    return rejection
