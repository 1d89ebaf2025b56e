"""The client of an OpenID provider: discovery, the token request, and the validation of ID tokens.

Signing keys are fetched for each login, after the provider has accepted the authorization code. Logins are rare, a
rotated key is never missing, and an anonymous client cannot trigger the fetch.
"""

import asyncio
from base64 import b64encode
from urllib.parse import quote, urlencode

import msgspec

from cluster.oidc.issuers import KEY_TTL_S, discover, http_request
from cluster.oidc.key_set import parse_key_set
from cluster.oidc.options import ASYMMETRIC, IssuerOptions, LoginOptions, require_secure_url
from cluster.oidc.refreshed_document import RETRY_S
from cluster.oidc.strict_json import decode_object
from cluster.oidc.tokens import BadToken, check_claims, parse_token, verify_signature
from net.http.fetch import FetchFailed
from runtime import Clock, Net
from runtime.real.text_file import read_text

SECRET_BYTES_MAX = 4096
SUBJECT_CHARACTERS_MAX = 255
"""Maximum length of the `sub` claim (OpenID Connect Core, section 2)."""


class ProviderMetadata(msgspec.Struct, frozen=True):
    """The fields of a provider's configuration that a login uses (OpenID Connect Discovery, section 3)."""

    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)
    authorization_response_iss_parameter_supported: bool = False

    def __post_init__(self) -> None:
        for url in (self.authorization_endpoint, self.token_endpoint, self.jwks_uri):
            require_secure_url("the provider's endpoint", url)
        if self.userinfo_endpoint:
            require_secure_url("the provider's endpoint", self.userinfo_endpoint)


class ProviderClient:
    """Sends the requests of one login configuration to its provider."""

    def __init__(self, options: LoginOptions, net: Net, clock: Clock) -> None:
        self._options = options
        self._net = net
        self._clock = clock
        self._metadata: ProviderMetadata | None = None
        """The last configuration that was fetched, or None before the first success."""
        self._error = ""
        """The cause of the last failed fetch."""
        self._refresh_at_s = float("-inf")
        self._lock = asyncio.Lock()

    async def metadata(self) -> ProviderMetadata:
        """Returns the cached configuration, which stays in use if a refresh fails. Raises FetchFailed."""
        async with self._lock:
            if self._clock.monotonic_s() >= self._refresh_at_s:
                try:
                    configuration = await discover(self._options.issuer, self._net)
                    self._metadata = msgspec.convert(configuration, ProviderMetadata)
                    ttl_s = KEY_TTL_S
                except (FetchFailed, ValueError) as error:
                    self._error = str(error)
                    ttl_s = RETRY_S
                self._refresh_at_s = self._clock.monotonic_s() + ttl_s
        if self._metadata is None:
            raise FetchFailed(self._error)
        return self._metadata

    async def redeem_code(self, code: str, verifier: str, nonce: str) -> dict[str, object]:
        """Exchanges an authorization code for the user's verified claims. Raises FetchFailed, OSError or ValueError."""
        metadata = await self.metadata()
        tokens = await self._request_tokens(metadata, code, verifier)
        claims = await self._verify_id_token(metadata, str(tokens.get("id_token")), nonce)
        if not self._options.userinfo:
            return claims
        if not metadata.userinfo_endpoint:
            raise ValueError("the provider has no UserInfo endpoint")
        access_token = str(tokens.get("access_token"))
        if not (access_token.isascii() and access_token.isprintable()):
            raise ValueError("the access token is malformed")
        headers = [("authorization", f"Bearer {access_token}")]
        response = await http_request(metadata.userinfo_endpoint, self._net, headers)
        userinfo = decode_object(response.body)
        if userinfo.get("sub") != claims["sub"]:
            raise ValueError("the UserInfo response describes another user")  # OpenID Connect Core, 5.3.2
        return userinfo | claims

    async def _request_tokens(self, metadata: ProviderMetadata, code: str, verifier: str) -> dict[str, object]:
        options = self._options
        headers = [("content-type", "application/x-www-form-urlencoded"), ("accept", "application/json")]
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": options.redirect_url,
            "code_verifier": verifier,
        }
        if not options.client_secret_file:
            form["client_id"] = options.client_id
        else:
            file_content = await read_text(options.client_secret_file, SECRET_BYTES_MAX)
            secret = file_content.strip()
            if "client_secret_basic" in metadata.token_endpoint_auth_methods_supported:
                credentials = f"{quote(options.client_id, safe='')}:{quote(secret, safe='')}"  # RFC 6749, 2.3.1
                headers.append(("authorization", f"Basic {b64encode(credentials.encode()).decode()}"))
            else:
                form |= {"client_id": options.client_id, "client_secret": secret}
        response = await http_request(metadata.token_endpoint, self._net, headers, urlencode(form).encode())
        return decode_object(response.body)

    async def _verify_id_token(self, metadata: ProviderMetadata, text: str, nonce: str) -> dict[str, object]:
        """Returns the claims of an ID token that is valid according to OpenID Connect Core, 3.1.3.7."""
        options = self._options
        token = parse_token(text.encode())
        expected = IssuerOptions(issuer=options.issuer, audiences=(options.client_id,), leeway_s=options.leeway_s)
        check_claims(token, expected, self._clock.wall_s())
        response = await http_request(metadata.jwks_uri, self._net)
        keys = await asyncio.get_running_loop().run_in_executor(None, parse_key_set, response.body, ASYMMETRIC)
        if not verify_signature(token, keys):
            raise BadToken("the ID token is not signed by any current key of its issuer")
        claims = token.claims
        subject = token.claims.get("sub")
        if claims.get("nonce") != nonce:
            raise BadToken("the ID token has another nonce")
        has_one_audience = claims["aud"] in (options.client_id, [options.client_id])
        # A token with several audiences must name its authorized party in `azp`.
        default_party = options.client_id if has_one_audience else None
        if claims.get("azp", default_party) != options.client_id:
            raise BadToken("the ID token was issued to another client")
        if not isinstance(subject, str) or not 0 < len(subject) <= SUBJECT_CHARACTERS_MAX or not subject.isprintable():
            raise BadToken("the ID token's subject is malformed")
        return claims
