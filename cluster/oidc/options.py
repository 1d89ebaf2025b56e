"""The options of token issuers and of logins."""

import re
from typing import Annotated

import msgspec
from msgspec import Meta

from net.http.url import parse_url
from runtime.loopback import is_loopback

# `signatures.py` implements these. It is not imported here because joserfc is slow to import.
_HASH_BITS = ("256", "384", "512")
ASYMMETRIC = (*(kind + bits for kind in ("RS", "PS", "ES") for bits in _HASH_BITS), "EdDSA", "Ed25519")
"""The names of the asymmetric JWT signature algorithms (RFC 7518, 3.1; RFC 8037; RFC 9864)."""
SYMMETRIC = tuple("HS" + bits for bits in _HASH_BITS)
COOKIE_PREFIX = "orrery-sso-"
"""The start of the name of every login cookie, after an optional `__Host-`."""
_CALLBACK_PATH = re.compile(r"(?:/[A-Za-z0-9_-]+)+")
_ROLE = re.compile(r"[A-Za-z0-9_.:-]{1,64}")
_VISIBLE_ASCII = re.compile(r"[\x21-\x7e]*")


class IssuerOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[issuers.NAME]: a trusted issuer of tokens (JWT) and its keys."""

    issuer: Annotated[str, Meta(min_length=1)]
    """The required value of the `iss` claim."""
    audiences: tuple[str, ...] = ()
    """Accepted values of the `aud` claim. Empty: only tokens without an audience are accepted. This check prevents the
    use of tokens issued for other services.
    """
    keys: str = ""
    """URL or file of the issuer's JSON Web Key Set. Empty: the keys are found by OpenID Connect Discovery, and `issuer`
    must be a URL.
    """
    algorithms: tuple[str, ...] = ASYMMETRIC
    """Accepted signature algorithms. HS256, HS384 and HS512 require `keys` to be a file."""
    type: str = ""
    """Required `typ` header, such as `at+jwt`, for issuers with several token types for one audience. Empty: any type
    is accepted.
    """
    leeway_s: Annotated[int, Meta(ge=0, le=600)] = 30
    """Clock skew in seconds that is tolerated when checking `exp` and `nbf`."""

    def __post_init__(self) -> None:
        for name in self.algorithms:
            if name not in ASYMMETRIC + SYMMETRIC:
                raise ValueError(f"algorithms: {name!r} is not one of {', '.join(ASYMMETRIC + SYMMETRIC)}")
        if not self.algorithms:
            raise ValueError("algorithms: at least one is required")
        if self.fetches_keys:
            parse_url(self.keys or self.issuer)
            if set(self.algorithms) & set(SYMMETRIC):
                raise ValueError("algorithms: secrets cannot be fetched over HTTP; HMAC needs `keys` in a file")

    @property
    def fetches_keys(self) -> bool:
        return not self.keys or "://" in self.keys


class LoginOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[logins.NAME]: a client that is registered at an OpenID provider."""

    issuer: str
    """The provider's issuer URL. Its endpoints are found by OpenID Connect Discovery."""
    client_id: Annotated[str, Meta(min_length=1)]
    """The client's ID at the provider."""
    client_secret_file: str = ""
    """The file that contains the client secret. It is read at each login. Empty: a public client."""
    redirect_url: str
    """The callback URL that is registered at the provider, such as `https://shop.example.org/oidc/callback`. The
    endpoints `login` and `logout` are in the same directory.
    """
    logout_redirect_url: str = ""
    """The URL or path to which a logout redirects, such as the provider's logout page. Empty: no redirect."""
    scopes: tuple[str, ...] = ("profile", "email")
    """The scopes to request in addition to `openid`."""
    userinfo: bool = False
    """Whether to read claims from the UserInfo endpoint too, for providers that omit them from ID tokens."""
    claims: tuple[str, ...] = ("email", "name", "preferred_username")
    """The claims that a session stores in addition to `iss`, `sub` and `roles`."""
    roles: dict[str, dict[str, str]] = {}
    """The claim values that grant each role, such as `{admin = {groups = "operators"}}`. A user needs all of a role's
    values, so `{}` grants the role to every user of the provider.
    """
    session_s: Annotated[int, Meta(ge=60, le=30 * 86_400)] = 8 * 3600
    """The lifetime of a session in seconds."""
    leeway_s: Annotated[int, Meta(ge=0, le=600)] = 30
    """Clock skew in seconds that is tolerated when checking an ID token."""

    def __post_init__(self) -> None:
        require_secure_url("issuer", self.issuer)
        require_secure_url("redirect_url", self.redirect_url)
        callback, login, logout = self.endpoint_paths
        if not _CALLBACK_PATH.fullmatch(callback) or callback in (login, logout):
            raise ValueError("redirect_url: use a path such as /oidc/callback that does not end in login or logout")
        if not _VISIBLE_ASCII.fullmatch(self.logout_redirect_url):
            raise ValueError("logout_redirect_url: percent-encode spaces and special characters")
        for role in self.roles:
            if not _ROLE.fullmatch(role):
                raise ValueError(f"roles: {role!r} is not a valid role name: use letters, digits, _ . : and -")

    @property
    def endpoint_paths(self) -> tuple[str, str, str]:
        """The paths of the callback, login and logout endpoints."""
        callback = parse_url(self.redirect_url).target
        directory = callback.rpartition("/")[0]
        return callback, f"{directory}/login", f"{directory}/logout"


def require_secure_url(name: str, text: str) -> None:
    """Raises ValueError unless the URL uses HTTPS or a loopback address."""
    url = parse_url(text)
    if "#" in text or not text.isascii():
        raise ValueError(f"{name}: {text!r} must be ASCII and must not have a fragment")
    if url.scheme != "https" and not is_loopback(url.host):
        raise ValueError(f"{name}: {text} must use https, unless its host is a loopback address")
