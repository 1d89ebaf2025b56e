"""The Consul part of the registry's chaos workload: check-and-set on keys, and locks with sessions.

Both are recorded as registers with compare-and-set. The value of a lock is the session that holds it, so a history in
which a lock has two holders is not linearizable.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, TypeVar

from lab.checkers.history import HistoryRecorder
from plugin.chaos.traffic import ClusterAccess
from services.registry.operations.consul_client import FAILURES, ConsulClient, Entry, is_definite

ResultT = TypeVar("ResultT")

KEYS = ("key-0", "key-1")
LOCK = "lock"
WRITERS = 3
CONTENDERS = 3
RELEASED_SHARE = 0.5
"""The share of holders that release the lock before they destroy their session."""
PAUSE_S_MAX = 0.4
RETRY_PAUSE_S = 0.2


async def _retry(request: Callable[[], Awaitable[ResultT]]) -> ResultT:
    while True:
        with suppress(*FAILURES):
            return await request()
        await asyncio.sleep(RETRY_PAUSE_S)


class ConsulWorkload:
    """Sends each request to a random process."""

    def __init__(self, site: ClusterAccess, history: HistoryRecorder, stopping: asyncio.Event) -> None:
        self._site = site
        self._history = history
        self._stopping = stopping
        self._random = site.runtime.random
        self._consul = ConsulClient(site)
        self._values = count()

    def clients(self) -> list[Coroutine[Any, Any, None]]:
        writers = [self._repeat(self._update_key, f"writer-{number}") for number in range(WRITERS)]
        contenders = [self._repeat(self._contend, f"contender-{number}") for number in range(CONTENDERS)]
        return writers + contenders

    async def audit(self) -> None:
        """Reads all keys and the lock's holder through each process."""
        for address in self._site.addresses["registry"]:
            consul = ConsulClient(self._site, address)
            for name in (*KEYS, LOCK):
                await _retry(partial(self._read, "consul-auditor", consul, name))

    async def clean_up(self) -> None:
        with suppress(*FAILURES):
            await self._consul.delete_all(self._site.run)

    async def _repeat(self, operation: Callable[[str], Awaitable[None]], client: str) -> None:
        while not self._stopping.is_set():
            with suppress(*FAILURES):
                await operation(client)
            await asyncio.sleep(self._random.random() * PAUSE_S_MAX)

    async def _update_key(self, client: str) -> None:
        """Replaces a key's value. Values are unique, so a comparison of the index is a comparison of the value."""
        name = KEYS[self._random.integer(0, len(KEYS))]
        entry = await self._read(client, self._consul, name)
        value = str(next(self._values))
        await self._swap(client, name, entry.value, value, f"cas={entry.modify_index}")

    async def _contend(self, client: str) -> None:
        """Tries to acquire the lock once with a new session, and then destroys the session."""
        session = await self._consul.create_session(self._site.run)
        destroy = partial(self._consul.destroy_session, session)
        is_holder: bool | None = None
        with suppress(*FAILURES):
            is_holder = await self._use_lock(client, session)
        if is_holder is False:
            await _retry(destroy)
            return
        invocation = self._history.invoke(client, "cas", LOCK, [session, None])
        await _retry(destroy)
        if is_holder:
            self._history.ok(invocation, True)
        else:
            self._history.info(invocation, error="the destroyed session may have held the lock")

    async def _use_lock(self, client: str, session: str) -> bool:
        """Holds the lock for a moment if it is free. Returns whether the session still holds it."""
        if not await self._swap(client, LOCK, None, session, f"acquire={session}"):
            return False
        await self._read(client, self._consul, LOCK)
        await asyncio.sleep(self._random.random() * PAUSE_S_MAX)
        if self._random.random() < RELEASED_SHARE:
            await self._swap(client, LOCK, session, None, f"release={session}")
            return False
        return True

    async def _read(self, client: str, consul: ConsulClient, name: str) -> Entry:
        invocation = self._history.invoke(client, "read", name)
        try:
            entry = await consul.get(f"{self._site.run}/{name}")
        except FAILURES as error:
            self._history.fail(invocation, error=repr(error))
            raise
        self._history.ok(invocation, entry.session if name == LOCK else entry.value)
        return entry

    async def _swap(self, client: str, name: str, old: str | None, new: str | None, condition: str) -> bool:
        """Sends a conditional write, and records it as a compare-and-set. Returns whether it has succeeded."""
        invocation = self._history.invoke(client, "cas", name, [old, new])
        try:
            has_swapped = await self._consul.put(f"{self._site.run}/{name}", new or "", condition)
        except FAILURES as error:
            record = self._history.fail if is_definite(error) else self._history.info
            record(invocation, error=repr(error))
            raise
        self._history.ok(invocation, has_swapped)
        return has_swapped
