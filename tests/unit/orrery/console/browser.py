"""A real browser, driven over a pipe by the DevTools protocol (https://chromedevtools.github.io/devtools-protocol/)."""

import asyncio
import base64
import fcntl
import json
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

CHROMIUM = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)


class Browser:
    """A DevTools session with one page."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.WriteTransport) -> None:
        self._reader = reader
        self._writer = writer
        self._number = 0
        self._session: str | None = None
        self.console_errors: list[str] = []
        """Log entries and uncaught exceptions of the page."""

    async def call(self, method: str, **parameters: object) -> dict[str, Any]:
        self._number += 1
        message: dict[str, object] = {"id": self._number, "method": method, "params": parameters}
        if self._session is not None:
            message["sessionId"] = self._session
        self._writer.write(json.dumps(message).encode() + b"\0")
        while True:
            answer = json.loads((await self._reader.readuntil(b"\0"))[:-1])
            if answer.get("id") == self._number:
                if method == "Runtime.evaluate" and "navigated" in answer.get("error", {}).get("message", ""):
                    return await self.call(method, **parameters)  # The page has reloaded, as after a login.
                assert "error" not in answer, answer
                result: dict[str, Any] = answer["result"]
                return result
            if answer.get("method") in ("Runtime.exceptionThrown", "Log.entryAdded"):
                self.console_errors.append(json.dumps(answer["params"]))

    async def open_tab(self, *, is_window: bool = False) -> None:
        """Continues in a new tab, which hides the previous one, or in a new window."""
        self._session = None
        window = {"newWindow": True} if is_window else {}
        target = await self.call("Target.createTarget", url="about:blank", **window)
        attached = await self.call("Target.attachToTarget", targetId=target["targetId"], flatten=True)
        self._session = attached["sessionId"]
        for domain in ("Page", "Runtime", "Log"):
            await self.call(f"{domain}.enable")

    async def open(self, url: str, width: int = 1280, height: int = 900, *, is_dark: bool = False) -> None:
        """Opens `url` in a window of the given size."""
        if self._session is None:
            await self.open_tab()
        await self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 600
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if is_dark else "light"}
        await self.call("Emulation.setEmulatedMedia", features=[scheme])
        await self.call("Page.navigate", url=url)

    async def evaluate(self, script: str) -> Any:
        """Evaluates an expression in the page and returns its value, awaiting it if it is a promise."""
        found = await self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in found, found["exceptionDetails"]
        return found["result"].get("value")

    async def save_screenshot(self, file: Path) -> None:
        """Saves a full-page screenshot as PNG."""
        shot = await self.call("Page.captureScreenshot", captureBeyondViewport=True)
        file.write_bytes(base64.b64decode(shot["data"]))


def _move_descriptor(descriptor: int) -> int:
    moved = fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, 10)
    os.close(descriptor)
    return moved


@asynccontextmanager
async def browser(directory: Path) -> AsyncIterator[Browser]:
    """Runs a headless browser with its profile in `directory`."""
    assert CHROMIUM is not None
    # The browser reads from descriptor 3 and writes to 4, so the pipes must not already use those numbers.
    to_read, to_write, from_read, from_write = (
        _move_descriptor(end) for pipe in (os.pipe(), os.pipe()) for end in pipe
    )
    process = await asyncio.create_subprocess_exec(
        "bash",  # Other shells do not support two-digit descriptors.
        "-c",
        f'exec "$@" 3<&{to_read} 4>&{from_write}',
        "bash",
        CHROMIUM,
        "--headless",
        *(["--no-sandbox"] if os.geteuid() == 0 else []),  # Chromium requires this flag when run as root.
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
        "--remote-debugging-pipe",
        f"--user-data-dir={directory}",
        pass_fds=(to_read, from_write),
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.DEVNULL,
    )
    os.close(to_read)
    os.close(from_write)
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=64 << 20)
    incoming, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), os.fdopen(from_read, "rb"))
    writer, _ = await loop.connect_write_pipe(asyncio.BaseProtocol, os.fdopen(to_write, "wb"))
    try:
        yield Browser(reader, writer)
    finally:
        writer.close()
        incoming.close()
        process.kill()
        await process.wait()
