"""Holds back the work that spans shards while a backup reads them: transaction decisions and moves between queues."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class BackupHold:
    """The hold of one broker. It is not replicated: a backup holds every broker, and verifies with `TransferMarker`."""

    def __init__(self) -> None:
        self._is_released = asyncio.Event()
        self._is_released.set()
        self._expiry: asyncio.TimerHandle | None = None
        self._transfers = 0
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    async def hold(self, for_s: float) -> None:
        """Defers new transfers for `for_s` seconds, and waits for those in progress. 0 ends the hold."""
        if self._expiry is not None:
            self._expiry.cancel()
        if not for_s:
            self._is_released.set()
            return
        self._is_released.clear()
        self._expiry = asyncio.get_running_loop().call_later(for_s, self._is_released.set)
        await self._is_idle.wait()

    @asynccontextmanager
    async def transfer(self) -> AsyncIterator[None]:
        """Waits until there is no hold. A later hold waits for the end of the block."""
        while not self._is_released.is_set():
            await self._is_released.wait()
        self._transfers += 1
        self._is_idle.clear()
        try:
            yield
        finally:
            self._transfers -= 1
            if not self._transfers:
                self._is_idle.set()
