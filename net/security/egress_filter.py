"""A network for connections to addresses that clients supply, such as health probes and scrape targets.

A client that can register a target can aim a request at any address that this process reaches, and may be able to read
part of the response (server-side request forgery). Private addresses are allowed, because that is where services run.
Cloud metadata services, which use link-local addresses and give the machine's credentials to any local process, are
denied.

A name is resolved once, and the connection goes to the address that was checked, because a second lookup could return a
different address.
"""

import asyncio
from collections.abc import Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network
from itertools import count, takewhile
from typing import TypeAlias, Unpack

from net.http.address import parse_ip
from net.security.resolver import BoundedResolver
from runtime import ClientTlsOptions, Net, Stream, StreamFactory

UNRESPONSIVE_MAX = 4096

Network: TypeAlias = IPv4Network | IPv6Network

NETWORKS_DENIED: tuple[Network, ...] = (
    ip_network("169.254.0.0/16"),
    ip_network("fe80::/10"),
    ip_network("fd00:ec2::254/128"),
)
"""The networks denied by default: the link-local ranges, and the IPv6 address of the EC2 metadata service."""


class EgressFilterNet:
    """A `Net` that rejects connections to denied networks."""

    def __init__(
        self, net: Net, denied: Sequence[Network] = NETWORKS_DENIED, *, resolver: BoundedResolver | None = None
    ) -> None:
        self._net = net
        self.listen = net.listen
        self.datagram = net.datagram
        self._denied = denied
        self.resolver = resolver or BoundedResolver()
        self._unresponsive: dict[tuple[str, int], int] = {}
        """The order in which callers last gave up on addresses. Such an address is tried after the others."""
        self._order = count(1)

    async def connect(
        self, protocol_factory: StreamFactory, host: str, port: int, **tls: Unpack[ClientTlsOptions]
    ) -> Stream:
        """Tries each address of a name. Raises PermissionError, an OSError, for an address that is denied."""
        failure: OSError = OSError(f"{host} has no address")
        addresses = await self.resolver.resolve(host)
        permitted = [*takewhile(self._is_permitted, addresses)]
        for address in sorted(permitted, key=lambda each: self._unresponsive.get((each, port), 0)):
            try:
                return await self._net.connect(protocol_factory, address, port, **tls)
            except OSError as error:  # The server may listen on only some of the addresses.
                failure = error
            except asyncio.CancelledError:
                self._unresponsive[address, port] = next(self._order)
                if len(self._unresponsive) > UNRESPONSIVE_MAX:
                    del self._unresponsive[next(iter(self._unresponsive))]
                raise
        if len(permitted) < len(addresses):
            raise PermissionError(f"{addresses[len(permitted)]} is in a denied network")
        raise failure

    def _is_permitted(self, host: str) -> bool:
        address = parse_ip(host)
        return not any(address in network for network in self._denied)
