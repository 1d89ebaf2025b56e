"""One browser with the consoles of two clusters on the same host, which receive each other's cookies."""

from base64 import b64encode
from pathlib import Path

from net.http import Headers, Request
from orrery.console.users import ConsoleUsers
from runtime.real import EventLoopNet, SystemClock
from tests.unit.cluster.oidc.fake_provider import CookieJar
from tests.unit.cluster.users.local_users import LocalUsers


def request(name: str, value: str) -> Request:
    return Request("GET", "/", Headers([(name, value)]), b"", "1.1")


async def test_sessions_are_independent(tmp_path: Path) -> None:
    users = LocalUsers("console", SystemClock())
    jar = CookieJar()
    consoles = []
    users.set_user("ann")
    for name in "ab":
        (tmp_path / name).write_bytes(b64encode(name.encode() * 32))
        consoles.append(ConsoleUsers(str(tmp_path / name), ["kv.test:1"], EventLoopNet(), cluster=name, has_tls=False))
        consoles[-1]._access.install(users.directory)

    def has_sessions() -> list[bool]:
        return [each.find_principal(request("cookie", str(jar))) is not None for each in consoles]

    login = request("authorization", f"Basic {b64encode(b'ann:secret').decode()}")
    jar.store((await consoles[0].log_in(login)).headers)
    assert has_sessions() == [True, False]
    (token,) = jar.values()
    assert consoles[1].find_principal(request("authorization", f"Bearer {token}")) is None
    jar.store((await consoles[1].log_in(login)).headers)
    assert has_sessions() == [True, True]
    await consoles[0].log_out(request("cookie", str(jar)))
    assert has_sessions() == [False, True]
