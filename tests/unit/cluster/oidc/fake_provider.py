"""An OpenID provider that replaces the network, and a browser's cookie jar."""

import json
from collections.abc import Iterable
from hashlib import sha256
from urllib.parse import parse_qsl, urlencode, urlsplit

import msgspec
import pytest

from cluster.oidc import issuers
from cluster.oidc.login import LoginResponse, RelyingParty
from cluster.oidc.options import LoginOptions
from net.http import Headers
from net.http.fetch import FetchFailed, FetchResponse, PreparedRequest
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.unit.services.gateway.auth.signing import ISSUER, NOW_S, encode, public_key_set, token

OPTIONS = LoginOptions(
    issuer=ISSUER,
    client_id="shop",
    redirect_url="https://shop.test/oidc/callback",
    roles={"admin": {"groups": "operators"}, "read": {}},
)
INVALID_GRANT = {"error": "invalid_grant", "error_description": "code-123 has expired"}


class ManualClock(SystemClock):
    now_s = float(NOW_S)

    def wall_s(self) -> float:
        return self.now_s

    def monotonic_s(self) -> float:
        return self.now_s


class CookieJar(dict[str, str]):
    def store(self, headers: Iterable[tuple[str, str]]) -> None:
        for header, text in headers:
            if header == "set-cookie":
                name, _, value = text.partition(";")[0].partition("=")
                self[name] = value
                if "Max-Age=0;" in text:
                    del self[name]

    def __str__(self) -> str:
        return "; ".join(f"{name}={value}" for name, value in self.items())


class FakeProvider:
    """Serves the requests of `cluster.oidc`. It checks PKCE and accepts each code once."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(issuers, "fetch", self._fetch)
        self.clock = ManualClock()
        self.claims: dict[str, object] = {}
        self.userinfo: dict[str, object] = {}
        self.signing_key = self.published_key = 0
        self.is_down = False
        self.access_token = "opaque"
        self.requests: list[PreparedRequest] = []
        self._codes: dict[str, dict[str, str]] = {}

    def relying_party(self, keys: Iterable[bytes] = (b"key",), **changes: object) -> RelyingParty:
        options = msgspec.structs.replace(OPTIONS, **changes)
        return RelyingParty(options, list(keys), EventLoopNet(), self.clock, SystemRandomness())

    def authorize(self, location: str) -> str:
        """Returns the callback's query for an authorization request."""
        parameters = dict(parse_qsl(urlsplit(location).query))
        code = f"code-{parameters['state']}"
        self._codes[code] = parameters
        return urlencode({"code": code, "state": parameters["state"], "iss": ISSUER})

    async def start(self, party: RelyingParty, jar: CookieJar, return_to: str = "/") -> str:
        response = await party.start_login(party.authority, return_to, str(jar))
        jar.store(response.headers)
        return self.authorize(dict(response.headers)["location"])

    async def finish(self, party: RelyingParty, jar: CookieJar, query: str) -> LoginResponse:
        response = await party.handle("GET", party.callback_path, query, str(jar))
        jar.store(response.headers)
        return response

    async def log_in(self, party: RelyingParty, jar: CookieJar, return_to: str = "/") -> LoginResponse:
        return await self.finish(party, jar, await self.start(party, jar, return_to))

    async def _fetch(self, net: object, request: PreparedRequest, **options: object) -> FetchResponse:
        self.requests.append(request)
        if self.is_down:
            raise FetchFailed("connection failed")
        document: object
        match request.url.target:
            case "/jwks":
                document = json.loads(public_key_set({"a": "ES256"}, self.published_key))
            case "/userinfo":
                document = self.userinfo
            case "/token":
                form = dict(parse_qsl(request.body.decode()))
                grant = self._codes.pop(form["code"], {})
                if grant.get("code_challenge") != encode(sha256(form["code_verifier"].encode()).digest()).decode():
                    return FetchResponse(400, Headers(), json.dumps(INVALID_GRANT).encode(), is_cut=False)
                id_token = token("ES256", "a", self.signing_key, **{"nonce": grant["nonce"], **self.claims})
                document = {"id_token": id_token.decode(), "access_token": self.access_token}
            case _:
                document = {f"{name}_endpoint": f"{ISSUER}/{name}" for name in ("authorization", "token", "userinfo")}
                document |= {"issuer": ISSUER, "jwks_uri": f"{ISSUER}/jwks"}
        body = json.dumps(document).encode()
        return FetchResponse(200, Headers(), body, is_cut=len(body) > issuers.BYTES_MAX)
