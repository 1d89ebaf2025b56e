"""Resolves the names of clients' endpoints, so that a hanging DNS zone does not fail the names of other zones."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, suppress
from ipaddress import ip_address
from typing import NamedTuple, TypeAlias
from weakref import WeakKeyDictionary

from net.resilience.request_slots import RequestSlots
from runtime.real.lookups import TemporaryLookupFailure, system_lookup

LOOKUPS_MAX = 32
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
    """Whether the last lookup was slow, even if it succeeded."""


def _spawn(
    tasks: dict[str, asyncio.Task[Sequence[str]]], host: str, work: Coroutine[None, None, Sequence[str]]
) -> None:
    """Keeps a task in `tasks` until it is done."""

    def forget(done: asyncio.Task[Sequence[str]]) -> None:
        del tasks[host]
        if not done.cancelled():
            done.exception()  # Marks it as retrieved, because its callers may have left.

    tasks[host] = asyncio.get_running_loop().create_task(work)
    tasks[host].add_done_callback(forget)


def _domains(host: str) -> tuple[str, str]:
    """Returns two guesses at a name's zone: its parent domain, unless that is top-level, and its last two labels."""
    labels = host.rstrip(".").split(".")
    parent_labels = labels if len(labels) == 2 else labels[1:]
    return ".".join(parent_labels), ".".join(labels[-2:])


class BoundedResolver:
    """Limits concurrent lookups to `lookups_max` for each combination of known or unknown and slow or prompt names.

    Half of each limit is reserved for names in different domains, so that one zone cannot occupy all slots.
    An abandoned lookup counts against the limit until its thread is free. If a lookup is slow, the name's last
    addresses are used, as in RFC 8767.
    """

    def __init__(self, lookup: Lookup = system_lookup, lookups_max: int = LOOKUPS_MAX) -> None:
        self._lookup = lookup
        self._slots = defaultdict[tuple[bool, bool], RequestSlots](lambda: RequestSlots(lookups_max))
        self._refreshes: dict[str, asyncio.Task[Sequence[str]]] = {}
        self._refresh_deadlines_s = WeakKeyDictionary[asyncio.Task[Sequence[str]], float]()
        """The time until which callers wait for each refresh. Later callers get the last addresses at once."""
        self._running_lookups: dict[str, asyncio.Task[Sequence[str]]] = {}
        self._histories: dict[str, _History] = {}

    async def prepare(self, host: str) -> None:
        """Waits until `resolve` can return within `SLOW_S`, however many other lookups are queued. Raises OSError."""
        if not self._last_addresses(host):
            await self.resolve(host)

    async def resolve(self, host: str) -> Sequence[str]:
        """Returns the addresses of a name, or an IP address itself. Raises OSError. Equal names share one lookup."""
        with suppress(ValueError):
            return (str(ip_address(host)),)
        if not self._last_addresses(host):
            return await self._look_up(host)
        if host not in self._refreshes:  # A refresh keeps its place in the queue after its callers have left.
            _spawn(self._refreshes, host, self._look_up(host))
        refresh = self._refreshes[host]
        deadline_s = self._refresh_deadlines_s.setdefault(refresh, asyncio.get_running_loop().time() + SLOW_S)
        try:
            async with asyncio.timeout_at(deadline_s):
                return await asyncio.shield(refresh)
        except OSError:  # This includes TimeoutError.
            if latest := self._history(host).addresses:
                return latest
            raise

    def _history(self, host: str) -> _History:
        return self._histories.get(host, _History())

    def _last_addresses(self, host: str) -> Sequence[str]:
        history = self._history(host)
        return history.addresses if asyncio.get_running_loop().time() < history.expires_s else ()

    def _slots_of(self, host: str) -> RequestSlots:
        is_known = bool(self._last_addresses(host))
        return self._slots[is_known, self._history(host).is_slow]

    async def _look_up(self, host: str) -> Sequence[str]:
        while host not in self._running_lookups:
            async with AsyncExitStack() as slot:
                slots = self._slots_of(host)
                await slot.enter_async_context(slots.hold(*_domains(host)))
                # During the wait, another caller may have started the lookup, or the name may need other slots.
                if host not in self._running_lookups and slots is self._slots_of(host):
                    _spawn(self._running_lookups, host, self._run(host, slot.pop_all()))
        return await asyncio.shield(self._running_lookups[host])

    async def _run(self, host: str, slot: AsyncExitStack) -> Sequence[str]:
        loop = asyncio.get_running_loop()
        addresses = tuple[str, ...]()
        started_s = loop.time()
        is_definite = True
        try:
            resolved = await self._lookup(host)
            addresses = tuple(resolved)[:ADDRESSES_MAX]
            return addresses
        except TemporaryLookupFailure:
            is_definite = False
            raise
        finally:
            is_slow = loop.time() - started_s >= SLOW_S
            history = self._histories.pop(host, _History())
            is_conclusive = is_definite and not is_slow  # Any other failure keeps the last addresses.
            if addresses or is_conclusive:
                history = _History(addresses, loop.time() + STALE_S_MAX)
            self._histories[host] = history._replace(is_slow=is_slow)
            if len(self._histories) > NAMES_MAX:
                del self._histories[next(iter(self._histories))]
            await slot.aclose()
