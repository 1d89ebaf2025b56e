"""Tests proxied requests with and without credentials while an issuer rotates its keys."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cluster.oidc.options import IssuerOptions
from runtime.real import SystemRandomness
from services.gateway.auth.api_keys import make_key
from services.gateway.auth.options import AuthOptions
from services.gateway.routing.route import Route
from tests.unit.services.gateway.auth.signing import ISSUER, public_key_set, sign_raw, token
from tests.unit.services.gateway.faults.test_injection import hits, rule_at
from tests.unit.services.gateway.proxy.local_proxy import LocalProxy, read_head, respond_with, running_proxy
from tests.waiting import until

OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"


class FakeIssuer:
    """A fake issuer that publishes keys and can be made unavailable."""

    def __init__(self) -> None:
        self.document = public_key_set({"a": "ES256"})
        self.headers = "cache-control: max-age=600\r\n"
        self.status = 200
        self.requests: list[bytes] = []
        self.port = 0
        self.may_respond = asyncio.Event()
        self.may_respond.set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            self.requests.append(await read_head(reader))
            await self.may_respond.wait()
            document = self.document
            if b"openid-configuration" in self.requests[-1]:
                document = json.dumps({"issuer": self.url, "jwks_uri": f"{self.url}/keys"}).encode()
            head = f"HTTP/1.1 {self.status} x\r\ncontent-length: {len(document)}\r\n{self.headers}\r\n"
            writer.write(head.encode() + document)
            await writer.drain()
        writer.close()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"


@pytest.fixture
async def issuer() -> AsyncIterator[FakeIssuer]:
    made = FakeIssuer()
    server = await asyncio.start_server(made.serve, "127.0.0.1", 0)
    made.port = server.sockets[0].getsockname()[1]
    yield made
    made.may_respond.set()
    server.close()


def options(issuer: FakeIssuer) -> dict[str, IssuerOptions]:
    return {"login": IssuerOptions(issuer=ISSUER, audiences=("shop",), keys=f"{issuer.url}/keys")}


def authenticated_route(**auth: object) -> Route:
    made = AuthOptions(**({"issuers": ("login",)} | auth))  # type: ignore[arg-type]
    return Route(path="/*", upstream="u", auth=made)


async def get(proxy: LocalProxy, *lines: bytes) -> bytes:
    """Sends a request with these header lines, and returns the response."""
    return await proxy.request(b"\r\n".join((b"GET / HTTP/1.1", b"host: x", b"connection: close", *lines, b"", b"")))


def bearer(text: bytes) -> bytes:
    return b"authorization: Bearer " + text


def status(reply: bytes) -> int:
    return int(reply.split()[1])


async def test_only_valid_tokens_pass_and_identity_is_forwarded(issuer: FakeIssuer) -> None:
    seen: list[bytes] = []
    route = authenticated_route(
        scopes=("read",), claims={"realm.roles": "buyer"}, headers={"x-user": "sub", "X-Roles": "realm.roles"}
    )
    open_route = Route(path="/open", upstream="u")
    good = token(scope="write read", realm={"roles": ["guest", "buyer"]})
    forged = (b"x-user: root", b"X-User: root", b"x_user: root", b"X-ROLES: admin", b"x-user-agent: 1")
    async with running_proxy(respond_with(OK, seen), route, open_route, issuers=options(issuer)) as proxy:
        for _ in range(2):  # The second request uses the cached result.
            assert status(await get(proxy, bearer(good), *forged)) == 200
            head = seen.pop().lower()
            assert b"x-user: alice\r\n" in head
            assert b"x-roles: guest,buyer\r\n" in head
            assert b"authorization: bearer" in head
            assert b"x-user-agent: 1" in head
            assert head.count(b"user: ") == 1
            assert b"root" not in head
            assert b"admin" not in head
        reply = await proxy.request(b"GET /open HTTP/1.1\r\nhost: x\r\nx_user: root\r\nconnection: close\r\n\r\n")
        assert status(reply) == 200
        assert b"root" not in seen.pop()

        for lines, code, message in [
            ((), 401, b"a token is needed"),
            ((b"authorization: Basic YTpi",), 401, b"www-authenticate: Bearer\r\n"),
            ((b"authorization: Bearer",), 401, b'error="invalid_token"'),
            ((bearer(token(number=1)),), 401, b"signature is wrong"),
            ((bearer(token(exp=1)),), 401, b"has expired"),
            ((bearer(token(iss="x")),), 401, b"another issuer"),
            ((bearer(sign_raw(b'{"alg": "ES256"}', b'{"iss": ["x"]}')),), 401, b"another issuer"),
            ((bearer(token(sub="a\ud800")),), 401, b"subject is malformed"),
            ((bearer(token()),), 403, b'error="insufficient_scope", scope="read"'),
            ((bearer(token(scope="read")),), 403, b"claim realm.roles"),
            ((bearer(good), bearer(token(number=1))), 400, b"more than one"),
        ]:
            reply = await get(proxy, *lines)
            assert (status(reply), message in reply) == (code, True), (lines, reply)
        assert not seen


async def test_key_rotation_fetches_once_and_drops_old_keys(issuer: FakeIssuer) -> None:
    async with running_proxy(respond_with(OK), authenticated_route(), issuers=options(issuer)) as proxy:
        assert status(await get(proxy, bearer(token()))) == 200
        assert len(issuer.requests) == 1
        issuer.document = public_key_set({"b": "ES256"}, number=1)
        issuer.may_respond.clear()
        asking = [asyncio.create_task(get(proxy, bearer(token(kid="b", number=1, n=n)))) for n in range(50)]
        await until(lambda: len(issuer.requests) == 2)
        assert status(await get(proxy, bearer(token()))) == 200  # Other requests are not blocked.
        issuer.may_respond.set()
        assert {status(reply) for reply in await asyncio.gather(*asking)} == {200}
        assert len(issuer.requests) == 2
        # The old key is gone, even for a previously accepted token. The request waits for the next key set.
        waiting = asyncio.create_task(get(proxy, bearer(token())))
        assert status(await get(proxy, bearer(token(kid="b", number=1)))) == 200
        assert not waiting.done()
        waiting.cancel()


async def test_unavailable_issuer_returns_503(issuer: FakeIssuer) -> None:
    issuer.status = 500
    async with running_proxy(respond_with(OK), authenticated_route(), issuers=options(issuer)) as proxy:
        reply = await get(proxy, bearer(token()))
        assert status(reply) == 503
        assert b"retry-after: 2\r\n" in reply
        assert status(await get(proxy, bearer(token(exp=1)))) == 401


async def test_discovery(issuer: FakeIssuer) -> None:
    login = {"login": IssuerOptions(issuer=issuer.url, audiences=("shop",))}
    async with running_proxy(respond_with(OK), authenticated_route(), issuers=login) as proxy:
        assert status(await get(proxy, bearer(token(iss=issuer.url)))) == 200
    assert [head.split()[1] for head in issuer.requests] == [b"/.well-known/openid-configuration", b"/keys"]


async def test_api_keys(issuer: FakeIssuer, tmp_path: Path) -> None:
    seen: list[bytes] = []
    key, digest = make_key("ci", SystemRandomness())
    old, old_digest = make_key("old", SystemRandomness())
    file = tmp_path / "keys.toml"
    expired = f'[old]\nsha256 = "{old_digest}"\nexpires = 2020-01-01T00:00:00Z\n'
    file.write_text(f'[ci]\nsha256 = "{digest}"\nscopes = ["read"]\n{expired}')
    by_header = authenticated_route(issuers=(), api_keys="x-api-key", scopes=("read",), headers={"x-user": "sub"})
    async with running_proxy(respond_with(OK, seen), by_header, api_keys_file=str(file)) as proxy:
        assert status(await get(proxy, b"X-API-Key: " + key.encode(), b"authorization: Basic YTpi")) == 200
        head = seen.pop()
        assert b"x-user: key:ci\r\n" in head
        assert b"authorization: Basic YTpi\r\n" in head  # This header is meant for the upstream.
        assert key.encode() not in head
        for text, message in ((key[:-1], b"is unknown"), (f"orrery_x_{key}", b"is unknown"), (old, b"has expired")):
            assert message in await get(proxy, b"x-api-key: " + text.encode())
        assert b"www-authenticate: ApiKey\r\n" in await get(proxy, bearer(key.encode()))
        file.write_text("")  # Revokes the key.
        await until(lambda: _is_refused(proxy, key))
    file.write_text(f'[ci]\nsha256 = "{digest}"\n')
    either = authenticated_route(api_keys="x-api-key")
    async with running_proxy(respond_with(OK), either, issuers=options(issuer), api_keys_file=str(file)) as proxy:
        assert status(await get(proxy, b"X-API-Key: " + key.encode(), b"authorization: Basic YTpi")) == 200
    async with running_proxy(
        respond_with(OK, seen), authenticated_route(api_keys="authorization"), issuers=options(issuer)
    ) as proxy:
        assert status(await get(proxy, bearer(key.encode()))) == 503  # No API key file is configured.
        assert status(await get(proxy, bearer(token()))) == 200


async def _is_refused(proxy: LocalProxy, key: str) -> bool:
    return status(await get(proxy, b"x-api-key: " + key.encode())) == 401


async def test_a_delayed_request_with_a_revoked_api_key_is_not_forwarded(tmp_path: Path) -> None:
    seen: list[bytes] = []
    key, digest = make_key("ci", SystemRandomness())
    (file := tmp_path / "keys.toml").write_text(f'[ci]\nsha256 = "{digest}"\n')
    route = authenticated_route(issuers=(), api_keys="x-api-key")
    async with (
        running_proxy(respond_with(OK, seen), route, api_keys_file=str(file)) as proxy,
        rule_at(proxy, "http:GET#1 delay=1h") as injector,
    ):
        pending = asyncio.ensure_future(get(proxy, b"x-api-key: " + key.encode()))
        await until(lambda: hits(injector))
        file.write_text("")
        await until(lambda: _is_refused(proxy, key))
        seen.clear()
        injector.clear()
        assert (status(await pending), seen) == (401, [])
