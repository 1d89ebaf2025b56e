"""The DNS listeners: UDP and TCP on the same ports, restricted to the allowed networks."""

import asyncio
import errno
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network
from typing import cast

from cluster.pipeline import Pipeline
from net.http.address import join_address, parse_ip, split_address
from net.http.eviction import RejectingProtocol
from runtime import Clock, Net, Randomness
from runtime.tasks import wait_for_event
from services.registry.catalogue import MemoryCatalogue
from services.registry.dns.config import DnsSection
from services.registry.dns.metrics import DnsCounters, DnsProtocol, DropReason
from services.registry.dns.responder import DnsResponder
from services.registry.dns.tcp import TcpConnection

BIND_TRIES_MAX = 16
"""Maximum number of free TCP ports tried to find one that is also free for UDP."""
STOP_S_MAX = 1.0
"""Seconds that clients get to read pending responses at shutdown."""
ALLOWLIST_CACHE_MAX = 4096
"""The capacity of the cache of admission decisions. It is bounded because source addresses can be forged."""


class ClientAllowlist:
    """Admits the clients whose addresses are in `networks`."""

    def __init__(self, networks: tuple[IPv4Network | IPv6Network, ...]) -> None:
        self._networks = networks
        self.allows = lru_cache(ALLOWLIST_CACHE_MAX)(self._is_allowed)
        """Returns whether a host, in the socket API's text form, is allowed."""

    def _is_allowed(self, host: str) -> bool:
        try:
            ip = parse_ip(host)
        except ValueError:
            return False
        return any(ip in network for network in self._networks)


class UdpEndpoint(asyncio.DatagramProtocol):
    """A stateless UDP socket that sends at most one response per datagram."""

    def __init__(self, responder: DnsResponder, admission: ClientAllowlist, counters: DnsCounters) -> None:
        self._responder = responder
        self._allowlist = admission
        self._counters = counters
        self._transport: asyncio.DatagramTransport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.DatagramTransport", transport)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        # `addr` is passed back unchanged: an IPv6 address has four fields.
        if not self._allowlist.allows(addr[0]):
            self._responder.requests.drop(DropReason.NOT_ALLOWED, addr)
            return
        response = self._responder.respond(data, DnsProtocol.UDP, addr)
        transport = self._transport
        if response is None or transport is None or transport.is_closing():
            return
        try:
            transport.sendto(response, addr)
        except (OSError, ValueError):
            # For example, source port 0 is not a valid destination.
            self._counters.dropped[DropReason.NOT_SENT] += 1

    def error_received(self, exc: Exception) -> None:
        # The client is gone.
        self._counters.dropped[DropReason.NOT_SENT] += 1


class DnsServer:
    """Serves DNS from a catalogue on every address in `config.listen`."""

    def __init__(
        self,
        pipeline: Pipeline,
        net: Net,
        clock: Clock,
        random: Randomness,
        catalogue: MemoryCatalogue,
        config: DnsSection,
    ) -> None:
        self.counters = DnsCounters()
        self._net = net
        self._config = config
        self._allowlist = ClientAllowlist(config.allowed_networks())
        self._responder = DnsResponder(pipeline, catalogue, clock, random, config, self.counters)
        self.clear_caches = self._responder.clear_caches
        self._addresses: list[tuple[str, int]] = []
        self._servers: list[asyncio.Server] = []
        self._datagrams: list[asyncio.DatagramTransport] = []
        self._connections: dict[TcpConnection, str] = {}
        """The client host of each admitted TCP connection."""
        self._per_client: dict[str, int] = {}
        """The number of TCP connections by client host."""
        self._all_closed = asyncio.Event()
        self._all_closed.set()
        self._is_stopping = False

    @property
    def addresses(self) -> tuple[str, ...]:
        """The listen addresses as `host:port`, with the actual ports after `start`."""
        return tuple(join_address(host, port) for host, port in self._addresses)

    async def start(self) -> None:
        """Binds all addresses. Raises OSError, leaving none bound, if one is in use."""
        try:
            for listen in self._config.listen:
                host, port = split_address(listen)
                self._addresses.append((host, await self._bind(host, port)))
        except BaseException:
            self._close()
            raise

    async def stop(self, within_s: float = STOP_S_MAX) -> None:
        """Closes all sockets. Clients get `within_s` seconds, at most STOP_S_MAX, to read pending responses."""
        self._is_stopping = True
        self._close()
        for connection in tuple(self._connections):
            connection.close()
        if not await wait_for_event(self._all_closed, min(within_s, STOP_S_MAX)):
            for connection in tuple(self._connections):
                connection.abort()
            await self._all_closed.wait()

    async def _bind(self, host: str, port: int) -> int:
        """Binds UDP and TCP sockets to the same port, and returns the port number."""
        for tries_left in reversed(range(BIND_TRIES_MAX)):
            server = await self._net.listen(self._accept, host, port)
            bound = int(server.sockets[0].getsockname()[1]) if port == 0 else port
            try:
                transport, _ = await self._net.datagram(self._create_udp_endpoint, host, bound)
            except OSError as error:
                server.close()
                may_try_another_port = port == 0 and tries_left > 0
                if error.errno != errno.EADDRINUSE or not may_try_another_port:
                    raise
                continue
            except BaseException:
                server.close()
                raise
            self._servers.append(server)
            self._datagrams.append(transport)
            return bound
        raise AssertionError("the last try raises")

    def _close(self) -> None:
        for server in self._servers:
            server.close()
        for transport in self._datagrams:
            transport.close()
        self._servers.clear()
        self._datagrams.clear()

    def _create_udp_endpoint(self) -> UdpEndpoint:
        return UdpEndpoint(self._responder, self._allowlist, self.counters)

    def _accept(self) -> asyncio.Protocol:
        if self._is_stopping or len(self._connections) >= self._config.connections_max:
            self.counters.dropped[DropReason.CONNECTIONS] += 1
            return RejectingProtocol()
        return TcpConnection(
            self._responder,
            self.counters,
            self._config.idle_ms_max / 1000,
            self._on_connection_opened,
            self._on_connection_lost,
        )

    def _on_connection_opened(self, connection: TcpConnection, host: str) -> bool:
        if not self._allowlist.allows(host):
            self._responder.requests.drop(DropReason.NOT_ALLOWED, connection.peer)
            return False
        count = self._per_client.get(host, 0)
        if count >= self._config.connections_per_client_max:
            self.counters.dropped[DropReason.CONNECTIONS] += 1
            return False
        self._per_client[host] = count + 1
        self._connections[connection] = host
        self.counters.connections = len(self._connections)
        self._all_closed.clear()
        return True

    def _on_connection_lost(self, connection: TcpConnection) -> None:
        host = self._connections.pop(connection, None)
        if host is None:
            return
        if self._per_client[host] == 1:
            del self._per_client[host]
        else:
            self._per_client[host] -= 1
        self.counters.connections = len(self._connections)
        if not self._connections:
            self._all_closed.set()
