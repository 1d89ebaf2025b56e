"""A Vite front end and a FastAPI backend behind the gateway, in Chromium, with hot reload and as static files."""

import asyncio
import json
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import urllib3

from tests.conformance.clients import BUILD_DIR, PYTHON, clients_skip_reason, node_session
from tests.conformance.clusters import OrreryCluster, accepts_connections, wait_for
from tests.conformance.console.tab import Tab
from tests.unit.free_ports import free_port
from tests.unit.orrery.console.browser import CHROMIUM, browser

SOURCE = Path(__file__).with_name("webapp")
MODULES = BUILD_DIR / "webapp" / "node_modules"
VITE = ("node", str(MODULES / "vite" / "bin" / "vite.js"))
VITE_NODE_MIN = (20, 19)
# Each case starts two browsers, Vite and several commands, which takes minutes on a busy machine.
pytestmark = [pytest.mark.rotating, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    if CHROMIUM is None or shutil.which("node") is None:
        pytest.skip("chromium or node is not installed")
    if reason := clients_skip_reason():
        pytest.skip(reason)
    version = subprocess.check_output(["node", "--print", "process.versions.node"], text=True)
    if tuple(map(int, version.split(".")[:2])) < VITE_NODE_MIN:
        pytest.skip("Vite needs Node.js 20.19 or later")
    node_session("webapp", SOURCE)
    folder = tmp_path_factory.mktemp("cluster")
    # On a busy machine, load shedding would reject some of the browser's requests.
    options = ("--profile", "small", "--set", "gateway.late_ms_max=0")
    with closing(OrreryCluster(folder, services="gateway", options=options)) as cluster:
        yield cluster


@contextmanager
def running(command: list[str], folder: Path, host: str, port: int) -> Iterator[None]:
    """Runs a server until the block ends."""
    with subprocess.Popen([*command, "--host", host, "--port", str(port)], cwd=folder, stdin=subprocess.PIPE) as server:
        try:
            wait_for("the server listens", lambda: accepts_connections(f"{host}:{port}"), 60)
            yield
        finally:
            server.kill()


@contextmanager
def application(cluster: OrreryCluster, name: str, *arguments: str) -> Iterator[str]:
    """Adds an application until the block ends, and yields the URL that the command prints."""
    rows = json.loads(cluster.command("gateway", "apps", "add", name, *arguments, "--json"))
    try:
        yield next(row["urls"][0] for row in rows if row["name"] == name)
    finally:
        cluster.command("gateway", "apps", "remove", name)


def ipv6_or_ipv4_loopback() -> str:
    """Returns ::1, on which Vite listens by default on many machines, unless this machine lacks it."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return "127.0.0.1"
    return "::1"


async def expect_page(tab: Tab, greeting: str, page: str) -> None:
    await tab.expect("h1, p", greeting, page, "apple,pear", "500000", "opened", "ping")
    color = await tab.session.evaluate("getComputedStyle(document.querySelector('h1')).color")
    assert color == "rgb(0, 128, 0)"
    assert tab.session.console_errors == []


@pytest.mark.parametrize("base", ["/", "/store/"])
async def test_front_end_and_backend_work_in_a_browser(cluster, tmp_path, base):
    project = tmp_path / "project"
    shutil.copytree(SOURCE, project)
    gateway = json.loads(cluster.command("env", "--json"))["ORRERY_GATEWAY_URL"]
    api_port = free_port()
    vite_port = free_port()
    uvicorn = [str(PYTHON), "-m", "uvicorn", "backend:app", "--root-path", f"{base}api"]
    with (
        running(uvicorn, project, "127.0.0.1", api_port),
        application(cluster, "api", str(api_port), "--route", f"{base}api", "--buffer", "1000000") as api,
    ):
        document = await asyncio.to_thread(urllib3.request, "GET", f"{api}openapi.json")
        assert document.json()["info"]["title"] == "Shop"
        with (
            running([*VITE, "--base", base, "--strictPort"], project, ipv6_or_ipv4_loopback(), vite_port),
            application(cluster, "web", str(vite_port), "--route", base, "--keep-prefix") as url,
        ):
            async with browser(tmp_path / "development") as session:
                tab = Tab(session)
                await session.open(url)
                await expect_page(tab, "first", "")
                await session.evaluate("window.isSamePage = true")
                # Vite must not see the file while it is empty.
                edited = tmp_path / "greeting.js"
                edited.write_text('export const greeting = "second";\n')
                edited.replace(project / "greeting.js")
                await expect_page(tab, "second", "")
                assert await session.evaluate("window.isSamePage")

        await asyncio.to_thread(subprocess.run, [*VITE, "build", "--base", base], cwd=project, check=True)
        static = ("--static", str(project / "dist"), "--fallback", "index.html")
        with application(cluster, "web", *static, "--route", base) as url:
            async with browser(tmp_path / "production") as session:
                tab = Tab(session)
                await session.open(f"{url}orders/7")
                await expect_page(tab, "second", "orders/7")
                await tab.visit(url.removesuffix("/"))
                await expect_page(tab, "second", "")
                await tab.visit(f"{gateway}/registry/docs")
                await tab.expect_text("body", "/v3/kv/range")
