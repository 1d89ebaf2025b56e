"""Authentication options in the route file."""

import re
from collections.abc import Mapping

import msgspec

from cluster.oidc.options import IssuerOptions, LoginOptions

_HEADER = re.compile(r"[A-Za-z0-9-]{1,64}")
_PARAMETER = re.compile(r"[A-Za-z0-9_.-]{1,64}")
_SCOPE = re.compile(r"[\x21\x23-\x5b\x5d-\x7e]{1,256}")


class AuthOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A route's authentication settings: the accepted credentials, any one of which is sufficient."""

    issuers: tuple[str, ...] = ()
    """The names of the trusted `[issuers]` entries. Clients send their tokens as `Authorization: Bearer`."""
    api_keys: str = ""
    """Header that carries an API key from `orrery gateway keys`: `x-api-key`, or `authorization` for `Authorization:
    Bearer`. Empty: API keys are not accepted.
    """
    login: str = ""
    """The name of the `[logins]` entry with which browsers log in. Empty: no single sign-on."""
    users: bool = False
    """Whether the users of `orrery users` are accepted, with a password (Basic) or a token (Bearer)."""
    roles: tuple[str, ...] = ()
    """The roles of which a logged-in user needs at least one; otherwise the response is 403. Empty: any user."""
    cookie: str = ""
    """Cookie that may carry the token, for browsers, which cannot send `Authorization` with a WebSocket or an image.
    Cross-origin requests can use it only with safe methods. Empty: disabled.
    """
    query: str = ""
    """Query parameter that may carry the token, such as `access_token`, for cross-origin pages. It is forwarded as
    `Authorization: Bearer` and redacted in logs. Empty: disabled.
    """
    scopes: tuple[str, ...] = ()
    """The scopes that a token or API key must have. If any is missing, the response is 403."""
    claims: dict[str, str] = {}
    """Claims that must equal or contain these values; otherwise the response is 403. Dots select nested objects, as in
    `realm_access.roles`.
    """
    headers: dict[str, str] = {}
    """Headers that forward claims to the upstream, such as `{x-user = "sub"}`. They are stripped from client requests
    on all routes.
    """

    def __post_init__(self) -> None:
        takes_tokens = bool(self.issuers or self.api_keys)
        takes_users = bool(self.login or self.users)
        if not takes_tokens and not takes_users:
            raise ValueError(
                "auth: it needs issuers or api_keys, or login or users; otherwise every request is rejected"
            )
        if (self.roles or self.scopes) and (bool(self.scopes), bool(self.roles)) != (takes_tokens, takes_users):
            raise ValueError(
                "auth: scopes restrict tokens and API keys, and roles restrict users; "
                "restrict exactly the kinds of credentials that the route accepts"
            )
        for name in (*self.headers, *filter(None, (self.api_keys,))):
            if not _HEADER.fullmatch(name):
                raise ValueError(f"headers: {name!r} is not a valid header name: use letters, digits and -")
        for name in filter(None, (self.cookie, self.query)):
            if not _PARAMETER.fullmatch(name):
                raise ValueError(f"{name!r} is not a valid cookie or parameter name: use letters, digits, _ . and -")
        for scope in self.scopes:
            if not _SCOPE.fullmatch(scope):
                raise ValueError(f"scopes: {scope!r} is not a valid scope (RFC 6749, 3.3)")

    def check_login(self, login: LoginOptions) -> None:
        """Raises ValueError if the route uses a role or claim that the sessions of `login` never have."""
        if not self.users:
            for role in self.roles:
                if role not in login.roles:
                    raise ValueError(f"the role {role!r} is not defined in `roles` of [logins.{self.login}]")
        for claim in (*self.claims, *self.headers.values()):
            if claim not in ("iss", "sub", "roles", *login.claims):
                raise ValueError(f"add the claim {claim!r} to `claims` of [logins.{self.login}]")

    def has_distinct_issuers(self, issuers: Mapping[str, IssuerOptions]) -> bool:
        """Returns whether the route's issuers have distinct `iss` values."""
        return len({issuers[name].issuer for name in self.issuers}) == len(self.issuers)
