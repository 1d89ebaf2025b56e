"""Limits concurrent requests, so that hanging destinations exhaust neither the descriptors nor all slots."""

import asyncio
from collections.abc import AsyncIterator, Hashable
from contextlib import AsyncExitStack, asynccontextmanager
from weakref import WeakValueDictionary


class RequestSlots:
    """Half of the slots are shared. Of a further quarter, each key gets one; of the last, each group of keys."""

    def __init__(self, total: int) -> None:
        self._shared, self._by_key, self._by_group = (asyncio.Semaphore(max(1, total // n)) for n in (2, 4, 4))
        self._locks = WeakValueDictionary[tuple[Hashable, asyncio.Semaphore], asyncio.Lock]()

    @asynccontextmanager
    async def hold(self, key: Hashable, group: Hashable) -> AsyncIterator[None]:
        """Waits for a slot, and holds it during the block. A key can be a URL, and its group the origin."""
        async with AsyncExitStack() as locks:
            slots = self._shared
            for owner, reserved in ((key, self._by_key), (group, self._by_group)):
                if not slots.locked():
                    break
                await locks.enter_async_context(self._locks.setdefault((owner, reserved), asyncio.Lock()))
                slots = reserved if self._shared.locked() else self._shared
            if slots is self._shared:
                await locks.aclose()
            async with slots:
                yield
