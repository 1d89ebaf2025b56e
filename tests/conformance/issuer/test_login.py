"""Chromium logs in to a gateway route and to the console through a certified OpenID provider (oidc-provider).

The provider is at `localhost` and the cluster at `127.0.0.1`, so the browser treats the redirects as cross-site.
"""

import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from plugin.local.nodes import cluster_nodes, console_url
from plugin.local.state import ClusterDirectory
from tests.conformance.clients import BUILD_DIR, ROOT, build_or_skip
from tests.conformance.clusters import wait_for
from tests.unit.free_ports import free_block
from tests.unit.orrery.console.browser import CHROMIUM, Browser, browser
from tests.waiting import until

pytestmark = [pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"), pytest.mark.timeout(300)]

WITHIN_S = 90.0
LOGIN = """
issuer = "{issuer}"
client_id = "orrery"
client_secret_file = "{secret}"
redirect_url = "{origin}/oidc/callback"
userinfo = true
roles = {{write = {{groups = "operators"}}, admin = {{groups = "owners"}}}}
"""
ROUTES = """
[[routes]]
path = "/public"
answer = {text = "public"}
[[routes]]
path = "/*"
answer = {text = "the shop"}
auth = {login = "company", roles = ["write"]}
[[routes]]
path = "/admin"
answer = {text = "the accounts"}
auth = {login = "company", roles = ["admin"]}
[logins.company]
"""


class Cluster(NamedTuple):
    gateway: str
    console: str
    console_key: str


def run_orrery(directory: ClusterDirectory, *arguments: str) -> None:
    command = [sys.executable, "-m", "orrery.main", *arguments, "--data-dir", str(directory.root)]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def serves_new_routes(gateway: str) -> bool:
    with urllib.request.urlopen(f"{gateway}/public", timeout=WITHIN_S) as response:
        return bool(response.read() == b"public\n")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    scripts = BUILD_DIR / "issuer-login"
    root = tmp_path_factory.mktemp("login")
    shutil.copytree(Path(__file__).parent / "js", scripts, dirs_exist_ok=True)
    build_or_skip("npm", "ci", "--no-audit", "--no-fund", folder=scripts)
    directory = ClusterDirectory(str(root / "data"))
    routes = root / "routes.toml"
    secret = root / "secret"
    routes.write_text('[[routes]]\npath = "/*"\nanswer = {}\n')
    secret.write_text("s3cret: +%\n")
    with ExitStack() as stack:
        stack.callback(run_orrery, directory, "down")
        options = ["--detach", "--services", "gateway", "--profile", "small", "--port-base", str(free_block())]
        run_orrery(directory, "up", *options, "--set", f"gateway.routes_file={routes}")
        state = directory.require_state()
        node = next(node for node in cluster_nodes(state) if node.name == "gateway-1")
        gateway = f"http://{node.address('client')}"
        console = console_url(state).removesuffix("/")
        command = ["node", str(scripts / "login.js"), f"{gateway}/oidc/callback", f"{console}/oidc/callback"]
        provider = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(provider.terminate)
        assert provider.stdout is not None
        port = next(line.split()[1] for line in provider.stdout if line.startswith("port "))
        issuer = f"http://localhost:{port}"
        directory.console_login.write_text(LOGIN.format(issuer=issuer, secret=secret, origin=console))
        (root / "next").write_text(ROUTES + LOGIN.format(issuer=issuer, secret=secret, origin=gateway))
        (root / "next").replace(routes)
        wait_for("the new routes", lambda: serves_new_routes(gateway), WITHIN_S)
        yield Cluster(gateway, console, directory.console_key.read_text().strip())


async def wait_until(page: Browser, expression: str) -> None:
    async def is_true() -> bool:
        try:
            return bool(await page.evaluate(f"document.readyState === 'complete' && Boolean({expression})"))
        except AssertionError:  # A navigation destroyed the page during the evaluation.
            return False

    await until(is_true, expression, WITHIN_S)


async def click(page: Browser, selector: str) -> None:
    await wait_until(page, f"document.querySelector('{selector}')")
    await page.evaluate(f"setTimeout(() => document.querySelector('{selector}').click())")


async def status(page: Browser, path: str, options: str = "{}") -> int:
    return int(await page.evaluate(f"fetch('{path}', {options}).then(response => response.status)"))


async def test_one_login_serves_the_gateway_and_the_console(cluster: Cluster, tmp_path: Path) -> None:
    async with browser(tmp_path) as page:
        await page.open(f"{cluster.gateway}/orders?page=2")
        await wait_until(page, "document.getElementById('account')")
        await page.evaluate("document.forms[0].user.value = 'alice'; setTimeout(() => document.forms[0].submit())")
        await wait_until(page, "document.body.innerText.includes('the shop')")
        assert await page.evaluate("location.href") == f"{cluster.gateway}/orders?page=2"
        assert "orrery-sso" not in await page.evaluate("document.cookie")
        assert [await status(page, path) for path in ("/cart", "/admin")] == [200, 403]

        await page.open(cluster.console)
        await wait_until(page, "document.getElementById('login')")
        assert await status(page, "/api/pages") == 401
        await click(page, "#login")  # The provider remembers the user.
        await wait_until(page, "document.getElementById('user')")
        assert await page.evaluate("document.getElementById('user').textContent") == '<b>"alice"</b>'
        assert [await status(page, path) for path in ("/api/pages", "/api/logs/gateway-1")] == [200, 403]
        assert "Requests" not in await page.evaluate("document.getElementById('navigation').textContent")
        await click(page, "#logout")
        await wait_until(page, "document.getElementById('login')")
        assert await status(page, "/api/pages") == 401
        assert await status(page, "/api/pages", f"{{headers: {{'x-orrery-key': '{cluster.console_key}'}}}}") == 200

        await page.open(f"{cluster.gateway}/public")
        await wait_until(page, "document.body.innerText.trim() === 'public'")
        assert await status(page, "/cart") == 200
        assert await status(page, "/oidc/logout", "{method: 'POST'}") == 200
        assert await status(page, "/cart") == 401
