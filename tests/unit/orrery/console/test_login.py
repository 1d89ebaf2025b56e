"""The console's permissions with a login file."""

from pathlib import Path

import pytest

from net.http import Headers, HttpError, Request, Response
from orrery.console.access_control import KEY_HEADER, AccessControl
from orrery.console.clusters import LocalCluster
from orrery.console.login import LoginFile
from orrery.console.server import Console
from orrery.console.sessions import Sessions
from plugin.local.state import ClusterDirectory
from tests.unit.cluster.oidc.fake_provider import CookieJar, FakeProvider
from tests.unit.cluster.oidc.test_login import random_groups
from tests.unit.services.gateway.auth.signing import ISSUER

LOGIN = f"""
issuer = "{ISSUER}"
client_id = "shop"
claims = ["team"]
redirect_url = "https://console.example.org/oidc/callback"
roles = {{read = {{team = "read"}}, write = {{team = "write"}}, admin = {{team = "admin"}}}}
"""


def statuses(access: AccessControl, *headers: tuple[str, str]) -> list[int]:
    """Returns the statuses of a read, a change and a log request."""
    request = Request("GET", "/api/picture", Headers(headers), b"", "1.1")
    found = []
    for check in (
        access.require_read_access,
        lambda request: access.require_operator_key(request, "write"),
        access.require_operator_key,
    ):
        try:
            check(request)
            found.append(200)
        except HttpError as error:
            found.append(error.status)
    return found


async def log_in(provider: FakeProvider, access: AccessControl, jar: CookieJar) -> None:
    party = access.relying_party
    console = Console(LocalCluster(ClusterDirectory("unused")), access, None, None)
    query = await provider.start(party, jar)
    headers = Headers([("host", "127.0.0.1"), ("cookie", str(jar))])
    response = await console(Request("GET", f"{party.callback_path}?{query}", headers, b"", "1.1"))
    jar.store(response.headers)


async def test_roles_and_key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    provider = FakeProvider(monkeypatch)
    file = tmp_path / "login.toml"
    access = AccessControl("secret", is_open=True, login=LoginFile(str(file), b"secret"))
    assert statuses(access) == [200, 401, 401]
    file.write_text(LOGIN)
    assert statuses(access) == [401] * 3
    party = access.relying_party
    jar = CookieJar()
    assert party is not None
    access.require_same_origin(Request("GET", "/", Headers([("host", "console.example.org")]), b"", "1.1"))
    for allowed, team in enumerate(("none", "read", "write", "admin")):
        provider.claims = {"team": [team, *random_groups(400)]}
        await log_in(provider, access, jar)
        expected = [200] * allowed + [403] * (3 - allowed)
        assert statuses(access, ("cookie", str(jar))) == expected
        assert statuses(access, ("cookie", str(jar)), (KEY_HEADER, "secret")) == expected
    file.write_text("invalid")
    assert statuses(access, ("cookie", str(jar))) == [401] * 3
    assert statuses(access, (KEY_HEADER, "secret")) == [200] * 3
    for target in ("missing", file.name):
        file.unlink()
        file.symlink_to(target)
        assert statuses(access) == [401] * 3
    (tmp_path / "broken").symlink_to("missing")
    for directory in (file, tmp_path / "broken", tmp_path / "missing"):
        assert LoginFile(str(directory / "login.toml"), b"secret").exists


@pytest.mark.parametrize("new_login", [None, LOGIN.replace('"admin"}', '"root"}'), "invalid", "anonymous"])
async def test_a_changed_login_file_ends_streams(tmp_path, monkeypatch, new_login):
    provider = FakeProvider(monkeypatch)
    file = tmp_path / "login.toml"
    jar = CookieJar()
    access = AccessControl("secret", is_open=True, login=LoginFile(str(file), b"secret"))
    console = Console(LocalCluster(ClusterDirectory(str(tmp_path))), access, None, None)
    if new_login != "anonymous":
        file.write_text(LOGIN)
        provider.claims = {"team": "admin"}
        await log_in(provider, access, jar)

    async def events():
        while True:
            yield b"event"

    async def serve(_):
        return Response(200, events())

    console.add("GET /api/events", "/api/events", serve)
    headers = Headers([("host", "127.0.0.1"), ("cookie", str(jar))])
    stream = (await console(Request("GET", "/api/events", headers, b"", "1.1"))).body
    assert await anext(stream) == b"event"
    file.unlink() if new_login is None else file.write_text(new_login)
    with pytest.raises(ConnectionAbortedError):
        await anext(stream)


async def test_a_logout_ends_only_its_session_and_outlasts_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    provider = FakeProvider(monkeypatch)
    file = tmp_path / "login.toml"
    file.write_text(LOGIN)

    def start() -> AccessControl:
        sessions = Sessions(tmp_path / "sessions")
        return AccessControl("secret", is_open=True, login=LoginFile(str(file), b"secret"), sessions=sessions)

    access = start()
    console = Console(LocalCluster(ClusterDirectory(str(tmp_path))), access, None, None)
    cookies = []
    for subject in ("ann", "bob"):
        provider.claims = {"sub": subject, "team": "admin"}
        await log_in(provider, access, jar := CookieJar())
        cookies.append(("cookie", str(jar)))
    headers = Headers([("host", "127.0.0.1"), cookies[0]])
    assert (await console(Request("GET", "/oidc/logout", headers, b"", "1.1"))).status == 405
    assert (await console(Request("POST", "/oidc/logout", headers, b"", "1.1"))).status == 200
    for each in (access, start()):
        assert [statuses(each, cookie) for cookie in cookies] == [[401] * 3, [200] * 3]
