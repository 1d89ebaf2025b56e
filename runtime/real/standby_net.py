"""The network of a process that starts while another one still has its ports.

Each of its ports has a private twin, to which its own connections and datagrams go. The public ports serve only other
processes. See docs/decisions/0087-test-clusters.md.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import NamedTuple, Unpack, cast

from runtime.real.net import ACCEPT_BACKLOG, EventLoopNet, bind_socket
from runtime.runtime import ClientTlsOptions, DatagramFactory, Datagrams, ListenOptions, Stream, StreamFactory


class SocketPort(NamedTuple):
    """A TCP or UDP port."""

    number: int
    kind: socket.SocketKind


class _Endpoint:
    """A server or a datagram transport on a private port, and later also on the public one."""

    sockets = ()
    """Callers that find no socket report the port that they asked for."""

    def __init__(
        self,
        private: asyncio.Server | asyncio.DatagramTransport,
        factory: StreamFactory | DatagramFactory,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.private = private
        self.public: asyncio.Server | asyncio.DatagramTransport | None = None
        self.factory = factory
        self.tls = tls
        self._is_closed = False

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        self._is_closed = True
        self.private.close()
        if self.public is not None:
            self.public.close()

    def __getattr__(self, name: str) -> object:
        return getattr(self.private, name)


class _DatagramEndpoint(_Endpoint):
    private_address: Callable[[tuple[str, int]], tuple[str, int] | None]
    """A function that returns the private twin of a destination, or None if another process has the destination."""

    def sendto(self, data: bytes, addr: tuple[str, int]) -> None:
        private = self.private_address(addr)
        if private is not None:
            cast("asyncio.DatagramTransport", self.private).sendto(data, private)
        elif self.public is not None:
            cast("asyncio.DatagramTransport", self.public).sendto(data, addr)


class StandbyNet:
    """A `Net` that leaves `ports` on `host` to another process until `bind`."""

    def __init__(
        self,
        host: str,
        ports: Iterable[SocketPort],
        on_client: Callable[[int], None],
        on_foreign: Callable[[str, int], None],
    ) -> None:
        """`on_client` gets the number of a public port that a client uses. `on_foreign` gets any other address
        before it is used, and may raise OSError.
        """
        self._net = EventLoopNet()
        self._host = host
        self._on_client = on_client
        self._on_foreign = on_foreign
        self._private_numbers = dict.fromkeys(ports, 0)
        """The number of each public port's private twin, or 0 if the twin is not open yet."""
        self._datagram_twins: set[int] = set()
        """The numbers of the open private UDP ports."""
        self._endpoints: dict[SocketPort, _Endpoint] = {}
        self._unserved: dict[SocketPort, socket.socket] = {}
        """The public sockets whose clients are waiting."""

    async def listen(
        self, protocol_factory: StreamFactory, host: str, port: int, **options: Unpack[ListenOptions]
    ) -> asyncio.Server:
        public_port = SocketPort(port, socket.SOCK_STREAM)
        if public_port not in self._private_numbers or host != self._host:
            self._on_foreign(host, port)
            return await self._net.listen(protocol_factory, host, port, **options)
        server = await self._net.listen(protocol_factory, host, 0, tls=options.get("tls"))
        _, private_number, *_ = server.sockets[0].getsockname()
        self._private_numbers[public_port] = private_number
        endpoint = _Endpoint(server, protocol_factory, options.get("tls"))
        self._endpoints[public_port] = endpoint
        return cast("asyncio.Server", endpoint)

    async def connect(
        self, protocol_factory: StreamFactory, host: str, port: int, **tls: Unpack[ClientTlsOptions]
    ) -> Stream:
        private = self._private_address(socket.SOCK_STREAM, (host, port))
        if private is None:
            self._on_foreign(host, port)
            return await self._net.connect(protocol_factory, host, port, **tls)
        private_host, private_number = private
        if not private_number:
            raise ConnectionRefusedError(f"{host}:{port} is not open yet")
        if tls.get("tls") is not None and not tls.get("server_hostname"):
            tls["server_hostname"] = host
        return await self._net.connect(protocol_factory, private_host, private_number, **tls)

    async def datagram(
        self, protocol_factory: DatagramFactory, host: str, port: int, *, remote: tuple[str, int] | None = None
    ) -> Datagrams:
        public_port = SocketPort(port, socket.SOCK_DGRAM)
        if public_port not in self._private_numbers or host != self._host:
            self._on_foreign(host, port)
            return await self._net.datagram(protocol_factory, host, port, remote=remote)
        transport, protocol = await self._net.datagram(protocol_factory, host, 0)
        _, private_number, *_ = transport.get_extra_info("sockname")
        self._private_numbers[public_port] = private_number
        self._datagram_twins.add(private_number)
        endpoint = _DatagramEndpoint(transport, protocol_factory)
        self._endpoints[public_port] = endpoint
        endpoint.private_address = self._datagram_address
        return cast("asyncio.DatagramTransport", endpoint), protocol

    def bind(self) -> None:
        """Takes the public ports. Their clients wait until `serve`. Raises OSError if one is in use."""
        for port in self._private_numbers:
            bound = bind_socket((self._host, port.number), port.kind)
            self._unserved[port] = bound
            bound.setblocking(False)
            asyncio.get_running_loop().add_reader(bound.fileno(), self._on_waiting_client, port)

    async def serve(self, numbers: Collection[int]) -> None:
        """Serves the clients of some public ports, or closes those that nothing listens on."""
        loop = asyncio.get_running_loop()
        selected = [port for port in self._unserved if port.number in numbers]
        for port in selected:
            bound = self._unserved.pop(port)
            endpoint = self._endpoints.get(port)
            loop.remove_reader(bound.fileno())
            if endpoint is None or endpoint.is_closing():
                bound.close()
            elif port.kind == socket.SOCK_STREAM:
                accept = partial(self._accept, port.number, cast("StreamFactory", endpoint.factory))
                endpoint.public = await loop.create_server(accept, sock=bound, ssl=endpoint.tls, backlog=ACCEPT_BACKLOG)
            else:
                factory = cast("DatagramFactory", endpoint.factory)
                endpoint.public, _ = await loop.create_datagram_endpoint(factory, sock=bound)

    def _on_waiting_client(self, port: SocketPort) -> None:
        asyncio.get_running_loop().remove_reader(self._unserved[port].fileno())
        self._on_client(port.number)

    def _accept(self, number: int, factory: StreamFactory) -> asyncio.Protocol:
        self._on_client(number)
        return factory()

    def _private_address(self, kind: socket.SocketKind, address: tuple[str, int]) -> tuple[str, int] | None:
        """Returns the twin of an own address, with port 0 if it is not open yet, or None for another address."""
        host, port = address[:2]  # An IPv6 address has further fields.
        private_number = self._private_numbers.get(SocketPort(port, kind))
        if private_number is None or host not in (self._host, "localhost"):
            return None
        return self._host, private_number

    def _datagram_address(self, address: tuple[str, int]) -> tuple[str, int] | None:
        host, port = address[:2]
        is_twin = host == self._host and port in self._datagram_twins  # A reply goes to the sender's port.
        return address if is_twin else self._private_address(socket.SOCK_DGRAM, address)
