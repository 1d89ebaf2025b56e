"""Periodically reloaded external documents: issuers' key sets and the API key file."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from net.http.fetch import FetchFailed
from runtime.tasks import wait_for_event

ON_DEMAND_INTERVAL_S = 5.0
"""Minimum seconds between on-demand loads. Limits the load that requests with unknown keys can cause."""
RETRY_S = 2.0
_log = logging.getLogger(__name__)
T = TypeVar("T")


class RefreshedDocument(Generic[T]):
    """A cached document that is reloaded on expiry or on demand. A failed reload keeps the previous version."""

    def __init__(
        self, name: str, read: Callable[[], Awaitable[tuple[bytes, float]]], parse: Callable[[bytes], T]
    ) -> None:
        """Creates a document that `read` fetches, with its lifetime in seconds, and `parse` decodes. `read` may raise
        FetchFailed, OSError or ValueError, and `parse` may raise ValueError.
        """
        self.name = name
        self.value: T | None = None
        """The parsed document, or None before the first load. It is a new object only if the content changed."""
        self.fault = ""
        """The error message of the last load, or an empty string if it succeeded."""
        self.is_loading = False
        self._read = read
        self._parse = parse
        self._data = b""
        self._refresh_requested = asyncio.Event()
        self._loaded: asyncio.Future[None] | None = None

    def request_refresh(self) -> asyncio.Future[None] | None:
        """Requests a reload, and returns a future for the load in progress (which may be stale) or else the next one.

        Returns None, without reloading, if the last load failed and none is in progress.
        """
        if not self.is_loading:
            if self.fault:
                return None
            self._refresh_requested.set()
        elif self.value is not None:
            self._refresh_requested.set()
        if self._loaded is None:
            self._loaded = asyncio.get_running_loop().create_future()
        return self._loaded

    async def run(self) -> None:
        self.fault = ""
        try:
            while True:
                was_missed = self._refresh_requested.is_set()
                self._refresh_requested.clear()
                ttl_s = await self._load()
                if was_missed:
                    await asyncio.sleep(ON_DEMAND_INTERVAL_S)
                await wait_for_event(self._refresh_requested, ttl_s)
        finally:
            self.fault = "the document is no longer being refreshed"
            self._notify_waiters()

    async def _load(self) -> float:
        self.is_loading = True
        try:
            data, ttl_s = await self._read()
            if data != self._data or self.value is None:
                # Key files can be large.
                self.value = await asyncio.get_running_loop().run_in_executor(None, self._parse, data)
                self._data = data
                _log.info("loaded", extra={"document": self.name})
            self.fault = ""
        except (FetchFailed, OSError, ValueError) as error:
            if str(error) != self.fault:
                _log.error(
                    "load failed; keeping the last valid version", extra={"document": self.name, "reason": str(error)}
                )
            self.fault = str(error)
            ttl_s = RETRY_S
        finally:
            self.is_loading = False
            self._notify_waiters()
        return ttl_s

    def _notify_waiters(self) -> None:
        loaded, self._loaded = self._loaded, None
        if loaded is not None and not loaded.done():
            loaded.set_result(None)
