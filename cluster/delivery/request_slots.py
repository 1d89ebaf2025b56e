"""Limits concurrent webhook requests, so that hanging endpoints exhaust neither the descriptors nor all slots."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from weakref import WeakValueDictionary

from net.http.url import Url


class RequestSlots:
    """Half of the slots are shared. Of a further quarter, a URL gets one; of the last quarter, an origin gets one."""

    def __init__(self, total: int) -> None:
        self._shared, self._by_url, self._by_origin = (asyncio.Semaphore(max(1, total // n)) for n in (2, 4, 4))
        self._locks = WeakValueDictionary[tuple[object, ...], asyncio.Lock]()

    @asynccontextmanager
    async def hold(self, url: Url) -> AsyncIterator[None]:
        """Waits for a slot, and holds it for the duration of the block."""
        async with AsyncExitStack() as locks:
            slots = self._shared
            for key, reserved in ((url, self._by_url), (url[:3], self._by_origin)):
                if not slots.locked():
                    break
                await locks.enter_async_context(self._locks.setdefault(key, asyncio.Lock()))
                slots = reserved if self._shared.locked() else self._shared
            if slots is self._shared:
                await locks.aclose()
            async with slots:
                yield
