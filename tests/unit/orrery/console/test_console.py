"""The console of a cluster of fake processes, over HTTP and, if one is installed, in a browser."""

import asyncio
import json
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any, Protocol

import pytest

from plugin.local.liveness import is_alive
from plugin.local.nodes import CONSOLE_PORT
from plugin.local.state import ClusterDirectory
from tests.unit.orrery.console.browser import CHROMIUM, browser
from tests.waiting import until

SERVE_MARKUP = """{
  const real = fetch, markup = "<img src=x>";
  const details = { heads: [], rows: [], text: markup, note: markup };
  const found = { rows: [{ name: markup, cells: [markup, markup], folder: null }], next: "", note: markup, details };
  const view = { title: "Keys", heads: ["a", "b", "c"], none: "", has_details: true, filter_label: "Prefix" };
  fetch = async (path, options) => !path.startsWith("api/views/kv") ? real(path, options)
    : new Response(JSON.stringify(path === "api/views/kv" ? [view] : found));
}"""
"""A script that mocks a view whose row contains markup."""


class Cluster(Protocol):
    """The interface of the `cluster` fixture in conftest.py."""

    directory: ClusterDirectory
    base: int

    def mood(self, node: str, mood: str) -> None: ...
    def run(self, command: str, *arguments: str) -> int: ...
    def up(self, *arguments: str) -> int: ...


def address(cluster: Cluster) -> str:
    return f"http://127.0.0.1:{cluster.base + CONSOLE_PORT}/"


def key(cluster: Cluster) -> str:
    return cluster.directory.console_key.read_text().strip()


def call_api(cluster: Cluster, path: str, body: object = None, **headers: str) -> Any:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(address(cluster) + path, data, headers)
    with urllib.request.urlopen(request) as reply:
        return json.load(reply)


def states(cluster: Cluster) -> dict[str, str]:
    """Returns the result of a shared poll, which may have begun before the latest change."""
    return {each["node"]: each["state"] for each in call_api(cluster, "api/picture")["processes"]}


def test_console_runs_from_up_until_down(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert cluster.up() == 0
    assert f"{address(cluster)}#{cluster.directory.console_edit_key.read_text()}" in capsys.readouterr().out
    asyncio.run(until(lambda: states(cluster) == {"kv-1": "running", "kv-2": "running", "kv-3": "running"}))
    assert cluster.run("kill", "kv-1", "kv-2", "kv-3") == 0
    asyncio.run(until(lambda: set(states(cluster).values()) == {"killed"}))
    state = cluster.directory.require_state()
    assert cluster.up() == 0
    assert cluster.directory.require_state().console_pid == state.console_pid
    assert cluster.run("down") == 0
    assert not is_alive(state.console_pid, state.console_start)


def test_an_empty_key_closes_the_console_until_it_is_restored(cluster: Cluster, capsys) -> None:
    assert cluster.up("--profile", "small") == 0
    original = key(cluster)
    pid = cluster.directory.require_state().console_pid
    cluster.directory.console_key.write_text("\n")
    with pytest.raises((ConnectionError, urllib.error.URLError)):
        call_api(cluster, "api/picture")
    assert cluster.up() == 0
    assert "there is no value in" in capsys.readouterr().err
    cluster.directory.console_key.write_text(original)
    assert states(cluster)
    assert cluster.directory.require_state().console_pid == pid


def test_adding_a_service_restarts_the_console(cluster: Cluster) -> None:
    assert cluster.up("--profile", "small") == 0
    before = cluster.directory.require_state()
    assert cluster.up("--services", "lock") == 0
    after = cluster.directory.require_state()
    assert [is_alive(each.console_pid, each.console_start) for each in (before, after)] == [False, True]


def test_only_valid_authenticated_actions_change_cluster(cluster: Cluster) -> None:
    assert cluster.up() == 0
    action = {"command": "kill", "nodes": ["kv-2"]}
    with pytest.raises(urllib.error.HTTPError, match="401"):
        call_api(cluster, "api/actions", action)
    keyed = {"x-orrery-key": key(cluster)}
    for wrong in (
        {"command": "reset", "nodes": ["kv-2"]},
        {"command": "kill", "nodes": ["--help"]},
        {"command": "kill"},
    ):
        with pytest.raises(urllib.error.HTTPError, match="400"):
            call_api(cluster, "api/actions", wrong, **keyed)
    asyncio.run(until(lambda: set(states(cluster).values()) == {"running"}))
    assert call_api(cluster, "api/actions", action, **keyed) == {
        "command": "orrery kill kv-2",
        "ok": True,
        "problem": "",
    }
    asyncio.run(until(lambda: states(cluster)["kv-2"] == "killed"))
    assert "kv-2 is not running" in call_api(cluster, "api/actions", action, **keyed)["problem"]
    assert call_api(cluster, "api/actions", {"command": "pause", "nodes": ["kv-3"]}, **keyed)["ok"]
    cut = {"command": "partition", "nodes": ["kv-1", "kv-3"], "one_way": True}
    assert call_api(cluster, "api/actions", cut, **keyed)["command"] == "orrery partition kv-1 kv-3 --one-way"
    asyncio.run(until(lambda: call_api(cluster, "api/picture")["cuts"]))
    picture = call_api(cluster, "api/picture")
    assert picture["processes"][2]["state"] == "paused"
    assert picture["cuts"] == [["kv-1", "kv-3"]]
    assert picture["lacks"] == {"kv": "majority"}

    # Only read requests are forwarded to the services.
    for path in ("v3/kv/put", "v3/kv/deleterange", "v1/lock/locks/a/force-release"):
        with pytest.raises(urllib.error.HTTPError, match="404"):
            call_api(cluster, path, {"key": "AA=="}, **keyed)


@pytest.mark.rotating
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium on this machine")
def test_a_browser_shows_a_kill(cluster: Cluster, tmp_path: Path) -> None:
    assert cluster.up() == 0

    async def look() -> None:
        async with browser(tmp_path / "profile") as page:
            await page.open(f"{address(cluster)}#{key(cluster)}")
            await until(lambda: page.evaluate("document.querySelectorAll('.node.running').length === 3"))
            await page.evaluate("document.querySelector('[aria-label^=kv-2]').dispatchEvent(new Event('click'))")
            assert await page.evaluate("document.querySelectorAll('#panel button.kill').length") == 0
            await page.evaluate("document.querySelector('#faults button.kill').click()")
            assert await page.evaluate("document.querySelector('dialog[open] h2').textContent") == "Kill kv-2?"
            assert states(cluster)["kv-2"] == "running"
            await page.evaluate("document.querySelector('dialog[open] button.confirm').click()")
            await until(lambda: page.evaluate("document.querySelector('.node.killed')?.ariaLabel === 'kv-2: killed'"))
            typed = "document.getElementById('events').textContent.includes('orrery kill kv-2')"
            await until(lambda: page.evaluate(typed))
            assert page.console_errors == []

            # Markup in a key is rendered as text.
            await page.evaluate(SERVE_MARKUP)
            await page.evaluate("document.querySelector('button.service').click()")
            await until(lambda: page.evaluate("document.querySelector('button.name')?.textContent === '<img src=x>'"))
            await page.evaluate("document.querySelector('button.name').click()")
            await until(lambda: page.evaluate("document.querySelector('pre')?.textContent === '<img src=x>'"))
            assert await page.evaluate("document.images.length") == 0

            # A newly opened page also shows the earlier event.
            await page.evaluate("window.isOld = true")
            await page.open(address(cluster))
            await until(lambda: page.evaluate("!window.isOld && !!document.querySelector('button.service')"))
            assert "kv-2 is killed" in await page.evaluate("document.getElementById('events').textContent")

            # A page from another local port cannot use the API, even with the key.
            await page.open(f"http://127.0.0.1:{cluster.base + 2}/healthz")
            await until(lambda: page.evaluate("location.pathname === '/healthz'"))
            asked = {"command": "kill", "nodes": ["kv-3"]}
            for options in (
                {},
                {"headers": {"x-orrery-key": key(cluster)}},
                {"method": "POST", "mode": "no-cors", "body": json.dumps(asked)},
            ):
                script = (
                    f"fetch('{address(cluster)}api/actions', {json.dumps(options)}).then(got => got.type, () => 'none')"
                )
                assert await page.evaluate(script) in ("none", "opaque")
            assert states(cluster)["kv-3"] == "running"

    asyncio.run(look())


@pytest.mark.skipif(CHROMIUM is None, reason="no chromium on this machine")
def test_a_browser_shows_a_missing_replica_while_all_processes_run(cluster: Cluster, tmp_path: Path) -> None:
    cluster.mood("kv-1", "degraded")
    assert cluster.up() == 0

    async def look() -> None:
        async with browser(tmp_path / "profile") as page:

            async def text(selector: str) -> Any:
                return await page.evaluate(f"document.querySelector('{selector}')?.textContent")

            await page.open(f"{address(cluster)}#{key(cluster)}")
            await until(lambda: page.evaluate("document.querySelectorAll('.node.running').length === 3"))
            assert await text("#verdict") == "kv has 3 of 4 replicas"
            assert await text(".service.degraded .told") == "3/4 replicas"
            assert "missing: kv-4 (removed)" in await text("#panel > .problem:not([hidden])")

    asyncio.run(look())


@pytest.mark.skipif(CHROMIUM is None, reason="no chromium on this machine")
def test_a_browser_shows_the_placement_of_a_service(cluster: Cluster, tmp_path: Path) -> None:
    cluster.mood("kv-1", "placed")
    assert cluster.up() == 0

    async def look() -> None:
        async with browser(tmp_path / "profile") as page:
            await page.open(f"{address(cluster)}#{key(cluster)}")
            texts = (
                "[...document.querySelectorAll('.placement:not([hidden]) :is(td, p)')].map(each => each.textContent)"
            )
            await until(lambda: page.evaluate(f"{texts}.length > 0"))
            assert await page.evaluate(texts) == [
                *("kv-1", "east", "1", "1", "2.0 KB", "1 out"),
                *("kv-2", "-", "0", "0", "0 B", "1 in"),
                "kv is moving a replica of shard 2 from kv-1 to kv-2.",
            ]

    asyncio.run(look())
