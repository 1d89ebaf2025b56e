"""`orrery forward`: serves one address for several nodes that cannot share a socket, such as containers."""

import argparse
import asyncio
import socket
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from typing import NamedTuple, cast

from cluster.spec import ADMIN
from net.http.address import join_address, split_address
from plugin.errors import OperatorError
from runtime.loopback import is_loopback
from runtime.process import StopSignal, run_process

CHECK_INTERVAL_S = 0.5
CONNECT_S_MAX = 1.0
"""The timeout in seconds for a connection attempt, a readiness check or a UDP response."""
CHUNK_BYTES = 256 << 10
DATAGRAMS_IN_FLIGHT_MAX = 256
STOP_S_MAX = 2.0
ROUTE_FORMAT = "PORT[/udp]=HOST:PORT,HOST:PORT,..."

Address = tuple[str, int]


class Route(NamedTuple):
    """A port to listen on, and the nodes that serve it."""

    port: int
    is_udp: bool
    targets: Sequence[Address]

    @staticmethod
    def parse(text: str) -> "Route":
        """Parses `PORT[/udp]=HOST:PORT,...`. Raises OperatorError."""
        port, _, targets = text.partition("=")
        try:
            _, number = split_address(f"localhost:{port.removesuffix('/udp')}")
            addresses = [split_address(target) for target in targets.split(",")]
            return Route(number, is_udp=port.endswith("/udp"), targets=addresses)
        except ValueError as error:
            raise OperatorError(f"invalid route {text!r}: expected {ROUTE_FORMAT}", code=2) from error


class Forwarder:
    """Forwards connections and datagrams to the first ready node of a route."""

    def __init__(self, routes: Sequence[Route], admin_port: int) -> None:
        """Creates a forwarder for `routes`. It polls `/readyz` on each target host's `admin_port`."""
        self._routes = routes
        self._admin_port = admin_port
        self.ready = dict.fromkeys((host for route in routes for host, _ in route.targets), False)
        """Whether each target host is ready."""
        self._addresses: dict[str, Sequence[str]] = dict.fromkeys(self.ready, ())
        self._datagrams: set[asyncio.Task[None]] = set()

    async def run(self, host: str) -> None:
        """Serves until cancelled. Raises OSError if a port is taken."""
        loop = asyncio.get_running_loop()
        async with AsyncExitStack() as stack:
            for route in self._routes:
                if route.is_udp:
                    transport, listener = await loop.create_datagram_endpoint(_DatagramReceiver, (host, route.port))
                    stack.callback(transport.close)
                    forwarding = asyncio.create_task(self._forward_datagrams(route, transport, listener))
                    stack.callback(forwarding.cancel)
                else:
                    server = await asyncio.start_server(partial(self._forward_connection, route), host, route.port)
                    stack.callback(server.close)
            await asyncio.gather(*map(self._resolve_loop, self.ready), *map(self._readiness_loop, self.ready))

    async def _resolve_loop(self, host: str) -> None:
        """Keeps the host's addresses current, with one lookup at a time.

        The lookup of a stopped container's name can take many seconds and cannot be cancelled. If every check started
        one, they would occupy all resolver threads, and the running nodes would become unreachable too.
        """
        while True:
            with suppress(OSError, UnicodeError):
                address_infos = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
                self._addresses[host] = [str(address[0]) for *_, address in address_infos]
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def _connect(self, host: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connects to the first address of the host that accepts. Raises OSError."""
        for address in self._addresses[host]:
            with suppress(OSError):
                return await asyncio.open_connection(address, port, limit=CHUNK_BYTES)
        raise ConnectionError(f"cannot connect to {join_address(host, port)}")

    def _ready_targets_first(self, route: Route) -> list[Address]:
        """Returns the route's targets, ready ones first. An unready target can still send a protocol error."""
        ready = [(host, port) for host, port in route.targets if self.ready[host]]
        unready = [(host, port) for host, port in route.targets if not self.ready[host]]
        return ready + unready

    async def _readiness_loop(self, host: str) -> None:
        request = f"GET /readyz HTTP/1.0\r\nHost: {join_address(host, self._admin_port)}\r\n\r\n".encode()
        while True:
            response = b""
            with suppress(OSError):
                async with asyncio.timeout(CONNECT_S_MAX):
                    reader, writer = await self._connect(host, self._admin_port)
                    with closing(writer):
                        writer.write(request)
                        response = await reader.read(CHUNK_BYTES)
            status_and_rest = response[len(b"HTTP/1.1 ") :]
            self.ready[host] = status_and_rest.startswith(b"200")
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def _forward_connection(
        self, route: Route, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with closing(writer):
            for host, port in self._ready_targets_first(route):
                try:
                    async with asyncio.timeout(CONNECT_S_MAX):
                        node_reader, node_writer = await self._connect(host, port)
                except OSError:
                    self.ready[host] = False
                    continue
                # A client can half-close and still wait for responses, so the node's side ends the connection.
                with closing(node_writer):
                    requests = asyncio.create_task(_copy_stream(reader, node_writer))
                    try:
                        await _copy_stream(node_reader, writer)
                    finally:
                        requests.cancel()
                return

    async def _forward_datagrams(
        self, route: Route, public: asyncio.DatagramTransport, listener: "_DatagramReceiver"
    ) -> None:
        async def exchange(request: bytes, client: Address) -> None:
            loop = asyncio.get_running_loop()
            targets: list[Address] = []
            for host, port in self._ready_targets_first(route):
                targets += [(address, port) for address in self._addresses[host]]
            for target in targets:
                with suppress(OSError):
                    async with asyncio.timeout(CONNECT_S_MAX):
                        transport, node = await loop.create_datagram_endpoint(_DatagramReceiver, remote_addr=target)
                        with closing(transport):
                            transport.sendto(request)
                            response, _ = await node.received.get()
                            public.sendto(response, client)
                            return

        while True:
            request, client = await listener.received.get()
            if len(self._datagrams) < DATAGRAMS_IN_FLIGHT_MAX:
                task = asyncio.create_task(exchange(request, client))
                self._datagrams.add(task)
                task.add_done_callback(self._datagrams.discard)


class _DatagramReceiver(asyncio.DatagramProtocol):
    def __init__(self) -> None:
        self.received: asyncio.Queue[tuple[bytes, Address]] = asyncio.Queue(DATAGRAMS_IN_FLIGHT_MAX)

    def datagram_received(self, data: bytes, addr: tuple[str | object, int]) -> None:
        with suppress(asyncio.QueueFull):
            self.received.put_nowait((data, cast("Address", addr)))


async def _copy_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copies data from `reader` to `writer` with backpressure, and then forwards the EOF."""
    try:
        while True:
            chunk = await reader.read(CHUNK_BYTES)
            if not chunk or writer.is_closing():
                break
            writer.write(chunk)
            await writer.drain()
        if not writer.is_closing():
            writer.write_eof()
    except OSError:
        writer.transport.abort()


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery forward`."""
    command.add_argument("routes", metavar="ROUTE", nargs="+", help=ROUTE_FORMAT)
    command.add_argument("--host", default="127.0.0.1", help="the address to listen on (default: %(default)s)")
    command.add_argument(
        "--admin-port", type=int, default=ADMIN.standard, help="the nodes' admin port (default: %(default)s)"
    )
    command.add_argument("--insecure", action="store_true", help="allow an address that other machines can reach")


def run(routes: Sequence[str], host: str, admin_port: int, insecure: bool) -> int:
    """Forwards connections along `routes` until stopped, and returns the exit code. Raises OperatorError."""
    if not insecure and not is_loopback(host):
        raise OperatorError(f"other machines can reach {host}; add --insecure if that is intended", code=2)
    forwarder = Forwarder([Route.parse(route) for route in routes], admin_port)
    failures: list[OSError] = []

    async def serve(stop: StopSignal) -> None:
        serving = asyncio.create_task(forwarder.run(host))
        stopping = asyncio.ensure_future(stop.wait())
        await asyncio.wait([serving, stopping], return_when=asyncio.FIRST_COMPLETED)
        stopping.cancel()
        serving.cancel()
        try:
            await serving
        except asyncio.CancelledError:
            pass
        except OSError as error:
            failures.append(error)

    code = run_process(serve, STOP_S_MAX)
    if failures:
        raise OperatorError(f"cannot listen on {host}: {failures[0]}")
    return code
