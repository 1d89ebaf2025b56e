"""`examples/notes` under kills and partitions, with bots and in a real browser."""

import asyncio
import itertools
import json
import random
import socket
import threading
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import connect
from websockets.typing import Origin

from orrery_client.crdt import RGA, Insertion, Operation, encode_operations
from tests import waiting
from tests.conformance.clients import ROOT, clients_skip_reason
from tests.programs.notes_servers import NotesServers
from tests.programs.systems.notes import edit_and_check
from tests.programs.systems.workers import until
from tests.programs.test_programs import RUN_S
from tests.unit.orrery.console.browser import CHROMIUM, Browser, browser

NOTE = "test"
WITHIN_S = 120.0
FAULT_S = 1.5

pytestmark = pytest.mark.timeout(RUN_S + 240)
needs_chromium = pytest.mark.skipif(CHROMIUM is None, reason="no chromium on this machine")


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[NotesServers]:
    if reason := clients_skip_reason():
        pytest.skip(reason)
    servers = NotesServers(tmp_path)
    try:
        servers.start(0, 1)
        yield servers
    finally:
        servers.close()


def submit(port: int, note: str, operation: Operation) -> None:
    """Sends an operation and waits for its acknowledgment."""
    message = encode_operations([operation])
    with connect(f"ws://127.0.0.1:{port}/notes/{note}", proxy=None, max_queue=None) as connection:
        connection.send(message)
        while json.loads(message)[0] not in json.loads(connection.recv(WITHIN_S))["operations"]:
            pass


def test_bots_converge_through_kills_and_partitions(servers: NotesServers) -> None:
    is_over = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(edit_and_check, servers.ports, is_over)
        try:
            end_s = time.monotonic() + RUN_S
            for number, victims in enumerate(itertools.cycle([(0, 1), (0,), (1,)])):
                if number % 2 == 0:
                    servers.is_connected.clear()
                time.sleep(FAULT_S)
                servers.kill(*victims)
                servers.start(*victims)
                time.sleep(FAULT_S)
                servers.is_connected.set()
                if time.monotonic() > end_s:
                    break
        finally:
            is_over.set()
        print(result.result())


def test_both_sides_of_a_partition_keep_acknowledged_edits_through_a_crash(servers: NotesServers) -> None:
    servers.is_connected.clear()
    for port, name in zip(servers.ports, ("ann", "bob"), strict=True):
        submit(port, NOTE, RGA().insert(name, 0, name))
    servers.kill(0, 1)
    servers.start(0, 1)
    assert [servers.text(number, NOTE) for number in (0, 1)] == ["ann", "bob"]
    servers.is_connected.set()
    until("the servers converge", lambda: servers.text(0, NOTE) == servers.text(1, NOTE) == "bobann")
    assert servers.text(0, "other") == ""


def test_invalid_messages_and_other_origins_are_rejected(servers: NotesServers) -> None:
    url = f"ws://127.0.0.1:{servers.ports[0]}/notes/{NOTE}"
    with connect(url, proxy=None) as connection:
        connection.send('[["insert",[1,"a"],null,"valid"],["insert",[9,"a"],[9,"a"],"follows itself"]]')
        with pytest.raises(ConnectionClosed, match="1008"):
            list(connection)
    assert servers.text(0, NOTE) == ""
    with pytest.raises(InvalidStatus, match="403"), connect(url, proxy=None, origin=Origin("https://other.example")):
        pass


def test_a_client_that_stops_reading_is_disconnected(servers: NotesServers) -> None:
    servers.kill(1)
    port = servers.ports[0]
    text = "x" * 900_000
    with connect(f"ws://127.0.0.1:{port}/notes/{NOTE}", proxy=None, max_size=None, max_queue=None) as connection:
        for number in range(12):  # The history exceeds the socket buffers.
            connection.send(encode_operations([Insertion((1, f"editor-{number}"), None, text)]))
            while not json.loads(connection.recv(WITHIN_S))["operations"]:
                pass
    with socket.create_connection(("127.0.0.1", port)) as stalled:
        stalled.sendall(
            f"GET /notes/{NOTE} HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            f"Sec-WebSocket-Key: {'A' * 22}==\r\nSec-WebSocket-Version: 13\r\n\r\n".encode()
        )
        assert stalled.recv(12) == b"HTTP/1.1 101"

        def is_reset() -> bool:
            try:
                stalled.sendall(b"\x8a\x80\0\0\0\0")  # An unsolicited pong, which needs no response.
            except ConnectionError:
                return True
            return False

        until("the server closes the connection", is_reset)


def test_the_example_has_fewer_than_450_lines_including_its_page() -> None:
    files = [path for path in (ROOT / "examples/notes").iterdir() if path.is_file()]
    assert sum(len(path.read_text().splitlines()) for path in files) < 450


class Editor:
    """The page in a browser. Text is entered through the browser's input events."""

    def __init__(self, page: Browser) -> None:
        self.page = page

    async def wait(self, expression: str) -> None:
        await waiting.until(lambda: self.page.evaluate(expression), expression[:200], WITHIN_S)

    async def wait_for_text(self, text: str) -> None:
        await self.wait(f"area.value === {json.dumps(text)}")

    async def wait_for_status(self, text: str) -> None:
        await self.wait(f"!!document.querySelector('[role=status]')?.textContent.includes({json.dumps(text)})")

    async def select(self, start: int, end: int | None = None) -> None:
        """Sets the selection, in UTF-16 code units."""
        await self.page.evaluate(f"area.focus(); area.setSelectionRange({start}, {start if end is None else end})")

    async def type(self, text: str) -> None:
        await self.page.call("Input.insertText", text=text)

    async def press(self, *commands: str) -> None:
        """Runs editing commands as a key press does."""
        await self.page.call("Input.dispatchKeyEvent", type="keyDown", commands=commands)

    async def toggle_offline(self) -> None:
        await self.page.evaluate("document.querySelector('#toggle').click()")

    async def reload(self) -> None:
        await self.page.evaluate("window.isOld = true")
        await self.page.call("Page.navigate", url=await self.page.evaluate("location.href"))
        await self.wait("!window.isOld && document.readyState === 'complete'")


@asynccontextmanager
async def editor(port: int, profile: Path) -> AsyncIterator[Editor]:
    async with browser(profile) as page:
        await page.open(f"http://127.0.0.1:{port}/?note={NOTE}")
        opened = Editor(page)
        await opened.wait_for_status("Connected")
        await opened.select(0)
        yield opened
        assert not [each for each in page.console_errors if "exceptionDetails" in each]


@needs_chromium
async def test_two_browsers_edit_one_note(servers: NotesServers, tmp_path: Path) -> None:
    async with editor(servers.ports[0], tmp_path / "ann") as ann, editor(servers.ports[1], tmp_path / "bob") as bob:
        await ann.type("hello world")
        await bob.wait_for_text("hello world")

        # The caret and the selection stay at their characters during remote edits.
        await bob.select(5)
        await ann.select(0)
        await ann.type("😀 ")
        await bob.wait_for_text("😀 hello world")
        await bob.type(",")
        await ann.wait_for_text("😀 hello, world")
        await bob.select(10, 15)
        await ann.select(10)
        await ann.type("big ")
        await ann.select(2)
        await ann.press("deleteBackward")
        await bob.wait_for_text(" hello, big world")
        await bob.type("👩‍👩‍👧😀")
        await ann.wait_for_text(" hello, big 👩‍👩‍👧😀")

        # These two emoji differ only in their second UTF-16 code unit.
        await bob.select(20, 22)
        await bob.type("😁")
        await ann.wait_for_text(" hello, big 👩‍👩‍👧😁")

        # A remote edit does not interrupt an input method's composition.
        await bob.press("selectAll")
        await bob.type("ab")
        await ann.wait_for_text("ab")
        await bob.page.call("Input.imeSetComposition", text="に", selectionStart=1, selectionEnd=1)
        await ann.wait_for_text("abに")
        await ann.select(0)
        await ann.type(">")
        await bob.wait("[...rga.characters.values()].some(each => each.value === '>')")
        await bob.type("日")
        for each in (ann, bob):
            await each.wait_for_text(">ab日")

        # A long paste takes several operations and messages.
        pasted = ('<b>é😀</b>\t"text" ' * 100 + "\n") * 12
        await ann.press("selectAll")
        await ann.type(pasted)
        await ann.press("selectAll", "copy", "moveToEndOfDocument", "paste")
        await bob.wait_for_text(pasted * 2)
        assert servers.text(0, NOTE) == servers.text(1, NOTE) == pasted * 2


@needs_chromium
async def test_offline_edits_survive_reloads_and_merge(servers: NotesServers, tmp_path: Path) -> None:
    async with editor(servers.ports[0], tmp_path / "ann") as ann:
        await ann.type("base")
        await ann.wait_for_status("All edits are saved")
        await ann.wait("navigator.serviceWorker.ready.then(each => each.active.state === 'activated')")
        await ann.toggle_offline()
        await ann.type(" offline")
        submit(servers.ports[1], NOTE, RGA().insert("zoe", 0, "remote "))
        await ann.reload()
        await ann.wait_for_status("Offline. Unsaved edits: 1.")
        await ann.wait_for_text("base offline")

        # The page also reloads while both servers are down. It then fails over to the server that returns.
        servers.kill(0, 1)
        await ann.toggle_offline()
        await ann.select(0, 1)
        await ann.type("B")
        await ann.reload()
        await ann.wait_for_status("Offline. Unsaved edits: 3.")
        await ann.wait_for_text("Base offline")
        await asyncio.to_thread(servers.start, 1)
        await ann.wait_for_status("All edits are saved")
        await ann.wait_for_text("Bremote ase offline")
        assert await ann.page.evaluate("Object.keys(localStorage).filter(key => key.startsWith('unsaved'))") == []
    servers.start(0)
    until("the servers converge", lambda: servers.text(0, NOTE) == servers.text(1, NOTE) == "Bremote ase offline")


@needs_chromium
async def test_the_browser_orders_concurrent_edits_as_python_does(servers: NotesServers, tmp_path: Path) -> None:
    source = random.Random(1)
    replicas = {name: RGA() for name in ("ann", "bob", "eve")}
    operations: list[Operation] = []
    for number in range(1200):
        name, rga = source.choice(list(replicas.items()))
        position = source.randint(0, min(len(rga), source.choice([2, len(rga)])))
        is_deletion = position < len(rga) and source.random() < 0.3
        operations.append(rga.delete(position) if is_deletion else rga.insert(name, position, f"{number}😀\r"))
        if source.random() < 0.05:
            rga.update(source.choice(list(replicas.values())))
    expected = replicas["ann"].merge(replicas["bob"]).merge(replicas["eve"]).text
    source.shuffle(operations)
    async with editor(servers.ports[0], tmp_path / "profile") as page:
        with connect(f"ws://127.0.0.1:{servers.ports[1]}/notes/{NOTE}", proxy=None, max_queue=None) as connection:
            connection.send(encode_operations(operations))
            await page.wait_for_text(expected.replace("\r", "␍"))
        await page.select(0)
        await page.type("start")
        await waiting.until(lambda: servers.text(1, NOTE) == f"start{expected}", within_s=WITHIN_S)
