"""Endpoints given by host name. Names are resolved periodically, and the last result is used if resolution fails."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from typing import Unpack

from cluster.discovery.source import BackgroundEndpointSource
from net.http.address import join_address, split_address
from net.resilience import Endpoint, EndpointSet
from runtime import ClientTlsOptions, Net, Stream, StreamFactory

RESOLVE_INTERVAL_S = 10.0
"""Seconds between lookups. The system resolver does not report TTLs."""
RESOLVE_TIMEOUT_S = 5.0
CACHED_WAIT_S_MAX = 0.2
"""The maximum seconds that a connection waits for a DNS lookup when a cached result exists."""
NAME = "name"
"""The metadata key for the host name that an endpoint was resolved from, which certificate validation needs."""
LookUp = Callable[[str], Awaitable[Sequence[str]]]
"""A function that resolves a host name to IP addresses. Raises OSError, or UnicodeError for a bad name."""
_log = logging.getLogger(__name__)


class HostNameSource(BackgroundEndpointSource):
    """A source with one endpoint for each address of a host name.

    A name that has a single address, or is not resolved yet, is kept as a name: it is resolved on connect, which tries
    both address families. If a lookup fails, the last result is kept.
    """

    def __init__(self, endpoints: Sequence[Endpoint], look_up: LookUp | None = None) -> None:
        self._configured = endpoints
        self._look_up = look_up or resolve_preferred_family
        self._addresses_by_host: dict[str, Sequence[str]] = {}
        super().__init__(EndpointSet.from_endpoints(endpoints))

    async def _run(self) -> None:
        hosts = {split_address(endpoint.address)[0] for endpoint in self._configured}
        hosts = {host for host in hosts if not _is_ip_address(host)}
        while hosts:
            await asyncio.gather(*(self._resolve_host(host) for host in sorted(hosts)))
            endpoints = []
            for endpoint in self._configured:
                endpoints += self._expand_resolved_addresses(endpoint)
            self.publish(EndpointSet.from_endpoints(endpoints))
            await asyncio.sleep(RESOLVE_INTERVAL_S)

    async def _resolve_host(self, host: str) -> None:
        try:
            async with asyncio.timeout(RESOLVE_TIMEOUT_S):
                self._addresses_by_host[host] = await self._look_up(host)
        except (OSError, UnicodeError) as error:  # TimeoutError is an OSError; UnicodeError means a label is too long.
            _log.warning("failed to resolve a host name", extra={"host": host, "reason": str(error)})

    def _expand_resolved_addresses(self, endpoint: Endpoint) -> list[Endpoint]:
        host, port = split_address(endpoint.address)
        addresses = self._addresses_by_host.get(host, ())
        if len(addresses) < 2:
            return [endpoint]
        return [
            replace(endpoint, address=join_address(address, port), metadata={**endpoint.metadata, NAME: host})
            for address in addresses
        ]


class DnsCachingNet:
    """A `Net` that resolves names for each connection, and uses the last result if the resolver is down or slow."""

    def __init__(self, net: Net, look_up: LookUp | None = None) -> None:
        self.listen = net.listen
        self.datagram = net.datagram
        self._net = net
        self._look_up = look_up or resolve_all_addresses
        self._cache: dict[str, Sequence[str]] = {}
        self._lookups: dict[str, asyncio.Task[Sequence[str] | OSError | UnicodeError]] = {}
        """Lookups in progress, shared per name, because each hung lookup occupies a thread."""

    async def connect(
        self, protocol_factory: StreamFactory, host: str, port: int, **tls: Unpack[ClientTlsOptions]
    ) -> Stream:
        """Opens a connection to the first of the name's addresses that can be reached. Raises OSError."""
        addresses = (host,) if _is_ip_address(host) else await self._resolve(host)
        tls["server_hostname"] = tls.get("server_hostname") or host
        connect = partial(self._net.connect, protocol_factory, **tls)
        for address in addresses[:-1]:
            with contextlib.suppress(OSError):
                return await connect(address, port)
        return await connect(addresses[-1], port)

    async def _resolve(self, host: str) -> Sequence[str]:
        lookup = self._lookups.get(host)
        if lookup is None:
            lookup = self._lookups[host] = asyncio.get_running_loop().create_task(
                self._look_up_and_cache(host), name=f"name/{host}"
            )
            if host in self._cache:
                await asyncio.wait([lookup], timeout=CACHED_WAIT_S_MAX)
        if host in self._cache:
            return self._cache[host]
        result = await asyncio.shield(lookup)
        if isinstance(result, Exception):
            raise result
        return result

    async def _look_up_and_cache(self, host: str) -> Sequence[str] | OSError | UnicodeError:
        """Returns the addresses, or the error. It does not raise the error, because the task may have no waiter."""
        try:
            self._cache[host] = await self._look_up(host)
        except (OSError, UnicodeError) as error:
            return error
        finally:
            del self._lookups[host]
        return self._cache[host]


def _is_ip_address(host: str) -> bool:
    try:
        return bool(ip_address(host))
    except ValueError:
        return False


async def resolve_preferred_family(host: str) -> Sequence[str]:
    """Resolves a name to one address per server, using the system resolver.

    A server often has addresses in both families, so only the family that the resolver prefers is used (RFC 6724).
    """
    addresses = await resolve_all_addresses(host)
    if not addresses:
        return ()
    prefers_ipv6 = ":" in addresses[0]
    return tuple(address for address in addresses if (":" in address) == prefers_ipv6)


async def resolve_all_addresses(host: str) -> Sequence[str]:
    """Returns all addresses from the system resolver, in order of preference."""
    results = await asyncio.get_running_loop().getaddrinfo(host, None)
    addresses = [str(socket_address[0]) for *_, socket_address in results]
    return tuple(dict.fromkeys(addresses))
