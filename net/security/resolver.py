"""Resolves the names of clients' endpoints, so that a hanging DNS zone does not fail the names of other zones."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import NamedTuple, TypeAlias

from runtime.real.lookups import system_lookup

LOOKUPS_MAX = 16
ADDRESSES_MAX = 4
"""The maximum number of resolved addresses that are tried for one host name."""
NAMES_MAX = 4096
SLOW_S = 1.0
STALE_S_MAX = 3600.0
"""The age at which addresses are no longer used without a lookup, because they may belong to another host."""

Lookup: TypeAlias = Callable[[str], Coroutine[None, None, Sequence[str]]]
"""A function that resolves a host name. Raises OSError."""


class _History(NamedTuple):
    addresses: Sequence[str] = ()
    """The last addresses of a name, unless a prompt failure has shown that it no longer exists."""
    expires_s: float = 0.0
    is_slow: bool = False


class BoundedResolver:
    """Runs at most `lookups_max` lookups at a time, and as many again for names whose last lookup was slow.

    An abandoned lookup counts against the limit until its thread is free. If a lookup is slow, the name's last
    addresses are used, as in RFC 8767.
    """

    def __init__(self, lookup: Lookup = system_lookup, lookups_max: int = LOOKUPS_MAX) -> None:
        self._lookup = lookup
        self._slots = {is_slow: asyncio.Semaphore(lookups_max) for is_slow in (False, True)}
        self._under_way: dict[str, asyncio.Task[Sequence[str]]] = {}
        self._histories: dict[str, _History] = {}

    async def prepare(self, host: str) -> None:
        """Waits until `resolve` can return within `SLOW_S`, however many other lookups are queued. Raises OSError."""
        if not self._last_addresses(host):
            await self.resolve(host)

    async def resolve(self, host: str) -> Sequence[str]:
        """Returns the addresses of a name, or an IP address itself. Raises OSError. Equal names share one lookup."""
        with suppress(ValueError):
            return (str(ip_address(host)),)
        known = self._last_addresses(host)
        try:
            async with asyncio.timeout(SLOW_S if known else None):
                return await asyncio.shield(await self._start(host))
        except OSError:  # This includes TimeoutError.
            if known and (latest := self._history(host).addresses):
                return latest
            raise

    def _history(self, host: str) -> _History:
        return self._histories.get(host, _History())

    def _last_addresses(self, host: str) -> Sequence[str]:
        history = self._history(host)
        return history.addresses if asyncio.get_running_loop().time() < history.expires_s else ()

    async def _start(self, host: str) -> "asyncio.Task[Sequence[str]]":
        while host not in self._under_way:
            slots = self._slots[self._history(host).is_slow]
            await slots.acquire()
            if host in self._under_way or slots is not self._slots[self._history(host).is_slow]:
                slots.release()
            else:
                task = self._under_way[host] = asyncio.get_running_loop().create_task(self._run(host, slots))
                task.add_done_callback(lambda done: done.cancelled() or done.exception())  # Callers may have left.
        return self._under_way[host]

    async def _run(self, host: str, slots: asyncio.Semaphore) -> Sequence[str]:
        loop, addresses = asyncio.get_running_loop(), tuple[str, ...]()
        started_s = loop.time()
        try:
            return (addresses := tuple(await self._lookup(host))[:ADDRESSES_MAX])
        finally:
            is_slow, last = loop.time() - started_s >= SLOW_S, self._histories.pop(host, _History())
            if addresses or not is_slow:
                last = _History(addresses, loop.time() + STALE_S_MAX)
            self._histories[host] = last._replace(is_slow=is_slow)
            if len(self._histories) > NAMES_MAX:
                del self._histories[next(iter(self._histories))]
            del self._under_way[host]
            slots.release()
