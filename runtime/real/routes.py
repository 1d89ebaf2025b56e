"""Reads the Linux kernel's routing tables."""

import sys
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from pathlib import Path

ROUTE_TABLES = Path("/proc/net")
_Route = tuple[IPv4Network | IPv6Network, IPv4Address | IPv6Address]
"""A destination and its gateway, which is the unspecified address for an attached network."""


def is_neighbor(host: str) -> bool:
    """Returns whether an IP address is on a directly attached network, and is not a gateway.

    Raises OSError on other systems than Linux, and ValueError for an invalid address.
    """
    address = ip_address(host.partition("%")[0])
    routes: list[_Route] = list(_ipv4_routes() if address.version == 4 else _ipv6_routes())
    if any(address == gateway for _, gateway in routes):
        return False
    return any(address in network for network, gateway in routes if gateway.is_unspecified and network.prefixlen)


def _ipv4_routes() -> Iterator[_Route]:
    """Yields the IPv4 routes, whose addresses the kernel prints in host byte order."""
    for line in (ROUTE_TABLES / "route").read_text().splitlines()[1:]:
        fields = line.split()
        destination, gateway, mask = (IPv4Address(int(fields[at], 16).to_bytes(4, sys.byteorder)) for at in (1, 2, 7))
        yield IPv4Network(f"{destination}/{mask}", strict=False), gateway


def _ipv6_routes() -> Iterator[_Route]:
    for line in (ROUTE_TABLES / "ipv6_route").read_text().splitlines():
        destination, length, _, _, gateway = (int(field, 16) for field in line.split()[:5])
        yield IPv6Network((destination, length), strict=False), IPv6Address(gateway)
