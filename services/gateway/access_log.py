"""The access log: one JSON object a line for each request.

    {"time": "2026-02-03T04:05:06.789Z", "client": "10.0.0.7", "user": "", "method": "GET", "host": "shop.example",
     "target": "/items/7?all", "status": 200, "ms": 1.9, "bytes": 512, "route": "/items/*", "server": "10.0.0.5:80",
     "attempts": 1, "why": "", "agent": "curl/8.5.0", "request_id": "019c21ac-6f65-7312-9d0e-5b7a41c8e2f3"}

`status` 0 is a client that disconnected first. `why` is the reason for a gateway-generated or aborted response.
"""

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime

import msgspec

from runtime import Clock
from services.gateway.proxy.exchange import Exchange
from services.gateway.query_secrets import redact_target

FLUSH_INTERVAL_S = 0.25
"""Seconds between access log flushes. Each flush reopens the file, so it can be rotated at any time."""
BUFFERED_LINES_MAX = 100_000
"""Maximum number of buffered access log lines. Further lines are dropped, and a counter records them."""
_log = logging.getLogger(__name__)
_encode = msgspec.json.Encoder().encode


class AccessLog:
    """The gateway's access log, which buffers lines and writes them in batches."""

    def __init__(self, append: Callable[[bytes], Awaitable[None]], clock: Clock) -> None:
        """Creates the access log. `append` appends bytes to the log file and raises OSError on failure."""
        self._append = append
        self._clock = clock
        self._lines: list[bytes] = []
        self.dropped_lines = 0

    def add(self, exchange: Exchange, took_s: float, secrets: re.Pattern[bytes] | None) -> None:
        """Logs a request. `secrets` matches the parts of the target to redact; its group 1 is kept."""
        if len(self._lines) >= BUFFERED_LINES_MAX:
            self.dropped_lines += 1
            return
        at = datetime.fromtimestamp(self._clock.wall_s() - took_s, UTC).isoformat(timespec="milliseconds")
        line = {
            "time": at[:-6] + "Z",
            "client": exchange.original_client.address,
            "user": exchange.principal,
            "method": exchange.method.decode("latin-1"),
            "host": exchange.original_client.host.decode("latin-1"),
            "target": redact_target(exchange.target, secrets).decode("latin-1"),
            "status": exchange.status,
            "ms": round(took_s * 1000, 1),
            "bytes": exchange.reply_bytes,
            "route": exchange.chain.path if exchange.upstream_target else "",
            "server": exchange.server,
            "attempts": exchange.attempts,
            "why": exchange.error_reason,
            "agent": (exchange.header(b"user-agent") or b"").decode("latin-1"),
            "request_id": exchange.request_id.decode(),
        }
        self._lines.append(_encode(line) + b"\n")

    async def run(self) -> None:
        try:
            while True:
                await asyncio.sleep(FLUSH_INTERVAL_S)
                await self.flush()
        finally:
            await asyncio.shield(self.flush())

    async def flush(self) -> None:
        lines, self._lines = self._lines, []
        if lines:
            try:
                await self._append(b"".join(lines))
            except OSError as error:
                if not self.dropped_lines:
                    _log.error("the access log cannot be written", extra={"reason": str(error)})
                self.dropped_lines += len(lines)
