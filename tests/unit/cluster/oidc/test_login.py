"""The authorization code flow against a fake provider."""

import random
import subprocess
import sys
from base64 import b64encode
from pathlib import Path
from uuid import UUID

import msgspec
import pytest

from cluster.oidc.cookies import COOKIE_BYTES_MAX, COOKIES_MAX
from cluster.oidc.login import ATTEMPT_S_MAX, ATTEMPTS_MAX
from cluster.oidc.options import LoginOptions
from cluster.oidc.refreshed_document import RETRY_S
from tests.unit.cluster.oidc.fake_provider import OPTIONS, CookieJar, FakeProvider
from tests.unit.services.gateway.auth.signing import NOW_S


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> FakeProvider:
    return FakeProvider(monkeypatch)


async def test_session_lasts_until_expiry_or_logout(provider: FakeProvider) -> None:
    party = provider.relying_party()
    jar = CookieJar()
    provider.claims = {"groups": ["operators", *map(str, range(900))], "name": "A", "email": "a@b"}
    provider.claims["email_verified"] = False
    response = await provider.log_in(party, jar, "/orders?page=2")
    assert dict(response.headers)["location"] == "https://shop.test/orders?page=2"
    cookie = next(value for name, value in response.headers if name == "set-cookie")
    assert cookie.startswith("__Host-")
    assert cookie.endswith("; Path=/; HttpOnly; SameSite=Lax; Secure")
    session = party.find_session(copied := str(jar))
    assert session is not None
    assert (session.subject, session.roles, session.claims) == ("alice", ("admin", "read"), {"name": "A"})
    assert (await party.handle("GET", party.logout_path, "", copied)).status == 405
    jar.store((await party.handle("POST", party.logout_path, "", copied)).headers)
    assert not jar
    provider.clock.now_s += OPTIONS.session_s
    assert party.find_session(copied) is None


@pytest.mark.parametrize(
    ("claims", "status"),
    [
        ({"nonce": "other"}, 502),
        ({"nonce": None}, 502),
        ({"iss": "https://other.test"}, 502),
        ({"aud": "other"}, 502),
        ({"aud": ["shop", "other"]}, 502),
        ({"aud": ["shop", "other"], "azp": "shop"}, 303),
        ({"azp": "other"}, 502),
        ({"sub": ""}, 502),
        ({"sub": "a\r\nb"}, 502),
        ({"exp": NOW_S - 30}, 502),
        ({"exp": NOW_S - 29, "nbf": NOW_S + 29}, 303),
        ({"name": "x" * 4000}, 303),
    ],
)
async def test_id_token_validation(provider: FakeProvider, claims: dict[str, object], status: int) -> None:
    jar = CookieJar()
    provider.claims = claims
    assert (await provider.log_in(provider.relying_party(), jar)).status == status
    assert len(jar) == (status == 303)


def random_groups(count: int) -> list[str]:
    draw = random.Random(count)
    return ["operators", *(str(UUID(int=draw.getrandbits(128))) for _ in range(count))]


async def test_login_with_hundreds_of_groups(provider: FakeProvider) -> None:
    party = provider.relying_party(claims=("groups",), userinfo=True)
    jar = CookieJar()
    provider.userinfo = {"sub": "alice"}
    provider.access_token = "x" * 30_000
    for count, cookies in (400, 3), (1, 1), (500, 4), (200, 2):
        provider.claims = {"groups": random_groups(count)}
        assert (await provider.log_in(party, jar)).status == 303
        session = party.find_session(str(jar))
        assert session is not None
        assert (session.roles, session.claims, len(jar)) == (("admin", "read"), provider.claims, cookies)
        assert all(len(name + value) <= COOKIE_BYTES_MAX for name, value in jar.items())
    assert party.find_session(str(jar).partition(";")[0]) is None
    assert party.find_session(str(jar).partition(";")[2]) is None
    jar.store((await party.handle("POST", party.logout_path, "", str(jar))).headers)
    assert not jar


@pytest.mark.parametrize(
    ("count", "claims", "text"),
    [(4000, (), "redirecting"), (1000, ("groups",), "map groups to `roles`"), (6000, (), "exceeds 262144 bytes")],
)
async def test_errors_name_the_size_limit(
    provider: FakeProvider, count: int, claims: tuple[str, ...], text: str
) -> None:
    provider.claims = {"groups": random_groups(count)}
    assert text in (await provider.log_in(provider.relying_party(claims=claims), CookieJar())).text


async def test_callback_is_bound_to_browser_issuer_and_time(provider: FakeProvider) -> None:
    party = provider.relying_party()
    jar = CookieJar()
    first, second, third, fourth = [await provider.start(party, jar) for _ in range(4)]
    assert (await provider.finish(party, CookieJar(), first)).status == 400
    assert (await provider.finish(party, jar, first + ".other")).status == 400
    assert (await provider.finish(party, jar, f"{second}&{third.partition('&')[0]}")).status == 502  # PKCE
    denied = await provider.finish(party, jar, third.replace("code=", "error=access_denied&x="))
    assert (denied.status, denied.text) == (403, "the identity provider rejected the login: access_denied")
    provider.clock.now_s += ATTEMPT_S_MAX
    assert (await provider.finish(party, jar, fourth)).status == 400
    assert party.find_session(str(jar)) is None


async def test_tabs_log_in_independently_with_bounded_cookies(provider: FakeProvider) -> None:
    party = provider.relying_party()
    jar = CookieJar()
    queries = [await provider.start(party, jar, f"/{tab}") for tab in range(30)]
    assert len(jar) == ATTEMPTS_MAX
    for tab in (28, 29, 22):
        response = await provider.finish(provider.relying_party(), jar, queries[tab])
        assert dict(response.headers)["location"] == f"https://shop.test/{tab}"
    assert dict((await provider.finish(party, jar, queries[28])).headers)["location"] == "/"  # The back button.


async def test_session_is_found_after_many_tabs_start_logins_at_once(provider: FakeProvider) -> None:
    party = provider.relying_party()
    jar = CookieJar()
    # A browser that restores its tabs sends all requests before it has received any cookie.
    responses = [await party.start_login(party.authority, "/", "") for _ in range(COOKIES_MAX + 8)]
    for response in responses:
        jar.store(response.headers)
    await provider.finish(party, jar, provider.authorize(dict(responses[-1].headers)["location"]))
    assert party.find_session(str(jar)) is not None


async def test_log_names_the_error_of_the_token_endpoint(
    provider: FakeProvider, caplog: pytest.LogCaptureFixture
) -> None:
    party = provider.relying_party()
    jar = CookieJar()
    query = await provider.start(party, jar)
    assert (await provider.finish(party, jar, query.replace("code=", "code=other"))).status == 502
    assert vars(caplog.records[-1])["reason"].endswith("/token responded with 400 (invalid_grant)")


@pytest.mark.parametrize(
    "target",
    ["//a.test", "/\\a.test", "/\t/a.test", "https://a.test", "@a.test", ".a.test", "/\r\nx", "/" + '"' * 2000],
)
async def test_return_address_is_local(provider: FakeProvider, target: str) -> None:
    response = await provider.log_in(provider.relying_party(), CookieJar(), target)
    assert dict(response.headers)["location"] == "https://shop.test/"


async def test_login_moves_to_the_host_of_the_callback(provider: FakeProvider) -> None:
    response = await provider.relying_party().start_login("www.shop.test", "/a", "")
    assert dict(response.headers)["location"] == "https://shop.test/oidc/login?return_to=%2Fa"


async def test_key_rotation_and_isolation(provider: FakeProvider) -> None:
    party = provider.relying_party()
    jar = CookieJar()
    provider.signing_key = 1
    assert (await provider.log_in(party, jar)).status == 502
    provider.published_key = 1
    assert (await provider.log_in(party, jar)).status == 303
    assert provider.relying_party([b"new", b"key"]).find_session(str(jar)) is not None
    assert provider.relying_party([b"new"]).find_session(str(jar)) is None
    assert provider.relying_party(roles={}).find_session(str(jar)) is None
    neighbor = provider.relying_party(redirect_url="https://shop.test:8443/oidc/callback")
    assert neighbor.find_session(str(jar)) is None
    await provider.log_in(neighbor, jar)
    assert None not in (party.find_session(str(jar)), neighbor.find_session(str(jar)))


async def test_provider_outage(provider: FakeProvider) -> None:
    party = provider.relying_party()
    jar = CookieJar()
    provider.is_down = True
    assert {(await party.start_login("shop.test", "/", "")).status for _ in range(5)} == {503}
    assert len(provider.requests) == 1
    provider.is_down = False
    provider.clock.now_s += RETRY_S
    await provider.log_in(party, jar)
    provider.is_down = True
    assert (await provider.log_in(party, jar)).status == 502
    assert party.find_session(str(jar)) is not None


async def test_client_secret_and_userinfo(provider: FakeProvider, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("a:b\n")
    party = provider.relying_party(userinfo=True, client_secret_file=str(tmp_path / "secret"))
    jar = CookieJar()
    provider.userinfo = {"sub": "bob", "groups": ["operators"]}
    assert (await provider.log_in(party, jar)).status == 502
    assert b64encode(b"shop:a%3Ab") in provider.requests[1].head
    provider.userinfo["sub"] = "alice"
    await provider.log_in(party, jar)
    session = party.find_session(str(jar))
    assert session is not None
    assert "admin" in session.roles


async def test_damaged_cookies_and_queries_are_rejected(provider: FakeProvider) -> None:
    party = provider.relying_party()
    jar = CookieJar()
    generator = random.Random(1)
    await provider.log_in(party, jar)
    ((name, value),) = jar.items()
    for _ in range(500):
        at = generator.randrange(len(value))
        noise = generator.randbytes(generator.randrange(4)).decode("latin-1")
        damaged = f"{name}={value[:at]}{noise}{value[at + generator.randrange(1, 200) :]}"
        if damaged.partition(";")[0].strip() != str(jar):
            assert party.find_session(damaged) is None
            assert party.find_session(f"{damaged}; {jar}") is not None
            assert (await party.handle("GET", party.callback_path, f"state={noise}%ff", damaged)).status == 400


@pytest.mark.parametrize(
    "changes",
    [
        {"issuer": "http://login.test"},
        {"redirect_url": "http://shop.test/callback"},
        {"redirect_url": "https://shop.test/"},
        {"redirect_url": "https://shop.test/login"},
        {"logout_redirect_url": "/\r\nx"},
        {"roles": {"a,b": {}}},
    ],
)
def test_invalid_options(changes: dict[str, object]) -> None:
    with pytest.raises(ValueError, match=next(iter(changes))):
        msgspec.convert(msgspec.to_builtins(OPTIONS) | changes, LoginOptions)


@pytest.mark.slow
def test_gateway_and_console_start_without_the_jose_library() -> None:
    code = "import sys, services.gateway.main, orrery.console.process; sys.exit('joserfc' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
