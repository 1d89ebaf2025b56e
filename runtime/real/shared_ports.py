"""One port for all processes of a service on a machine, so that a single address survives the loss of any of them.

The processes hold the same listening socket and accept from its one queue. A killed or paused process therefore
receives no connections, and a process that is not ready leaves them to the others by accepting late. SO_REUSEPORT
cannot do either: it assigns each connection to one process's queue. See docs/decisions/0089-stable-addresses.md.
"""

import asyncio
import logging
import selectors
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Unpack, cast

from runtime.real.net import ACCEPT_BACKLOG, configure_listener
from runtime.real.socket_handoff import offer_socket, receive_socket, wait_readable
from runtime.runtime import DatagramFactory, Datagrams, ListenOptions, Net, StreamFactory

RETRY_S = 0.25
"""Seconds to wait before retrying after a failure to obtain the shared socket or to accept from it."""
ATTEMPTS_BEFORE_WARNING = 20
QUEUE_POLL_S = 0.01
ACCEPTS_PER_WAKEUP_MAX = 32

_log = logging.getLogger(__name__)


class SharedPortsNet:
    """A `Net` whose listeners on selected ports also accept connections on a port that processes share."""

    def __init__(self, net: Net, ports: Mapping[int, int], directory: str) -> None:
        """Wraps `net`. `ports` maps this process's ports to shared ports, whose sockets are passed via `directory`."""
        self._net = net
        self.connect = net.connect
        self._ports = ports
        self._directory = directory
        self._tasks: set[asyncio.Task[None]] = set()
        self.accept_delay_s: Callable[[], float] = float
        """A function that returns the seconds for which this process lets others accept a connection first."""

    async def listen(
        self, protocol_factory: StreamFactory, host: str, port: int, **options: Unpack[ListenOptions]
    ) -> asyncio.Server:
        server = await self._net.listen(protocol_factory, host, port, **options)
        if port not in self._ports:
            return server
        serve = partial(self._accept_loop, protocol_factory, options.get("tls"))
        task = self._spawn(self._serve_shared_port((host, self._ports[port]), socket.SOCK_STREAM, serve))
        return cast("asyncio.Server", _SharedPortListener(server, task))

    async def datagram(
        self, protocol_factory: DatagramFactory, host: str, port: int, *, remote: tuple[str, int] | None = None
    ) -> Datagrams:
        """Opens a UDP endpoint. On a shared port, it also serves the shared socket with a second protocol."""
        transport, protocol = await self._net.datagram(protocol_factory, host, port, remote=remote)
        if port not in self._ports:
            return transport, protocol
        serve = partial(_serve_datagrams, protocol_factory)
        task = self._spawn(self._serve_shared_port((host, self._ports[port]), socket.SOCK_DGRAM, serve))
        return cast("asyncio.DatagramTransport", _SharedPortListener(transport, task)), protocol

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _spawn(self, work: Awaitable[None]) -> asyncio.Task[None]:
        task = cast("asyncio.Task[None]", asyncio.ensure_future(work))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _serve_shared_port(
        self, address: tuple[str, int], kind: socket.SocketKind, serve: Callable[[socket.socket], Awaitable[None]]
    ) -> None:
        """Binds the shared socket or receives it from a holder, and serves it until cancelled."""
        name = f"{address[1]}.{'tcp' if kind == socket.SOCK_STREAM else 'udp'}"
        attempts = 0
        while True:
            try:
                with await receive_socket(self._directory, name) or _bind(address, kind) as shared:
                    shared.setblocking(False)
                    with offer_socket(shared, self._directory, name):
                        await serve(shared)
            except OSError as error:
                attempts += 1
                if attempts == ATTEMPTS_BEFORE_WARNING:
                    _log.warning("cannot serve the shared port; retrying", extra={"port": name, "error": str(error)})
            await asyncio.sleep(RETRY_S)

    async def _accept_loop(self, factory: StreamFactory, tls: ssl.SSLContext | None, listener: socket.socket) -> None:
        while True:
            await wait_readable(listener)
            try:
                if (delay_s := self.accept_delay_s()) and not await _stays_readable(listener, delay_s):
                    continue
                for _ in range(ACCEPTS_PER_WAKEUP_MAX):
                    self._spawn(_attach_protocol(factory, tls, listener.accept()[0]))
            except (BlockingIOError, ConnectionAbortedError):
                pass  # Another process has accepted the connection, or the client has left.
            except OSError:
                await asyncio.sleep(RETRY_S)  # This process is out of file descriptors.


class _SharedPortListener:
    """A server or transport whose `close` also stops serving the shared port."""

    def __init__(self, own: asyncio.Server | asyncio.DatagramTransport, sharing: asyncio.Task[None]) -> None:
        self._own = own
        self._sharing = sharing

    def close(self) -> None:
        self._sharing.cancel()
        self._own.close()

    def __getattr__(self, name: str) -> object:
        return getattr(self._own, name)


async def _stays_readable(listener: socket.socket, duration_s: float) -> bool:
    """Returns whether connections wait in the queue throughout `duration_s`.

    After a plain sleep, the process would take a connection that has only just arrived.
    """
    loop = asyncio.get_running_loop()
    until_s = loop.time() + duration_s
    with selectors.DefaultSelector() as selector:
        selector.register(listener, selectors.EVENT_READ)
        while (left_s := until_s - loop.time()) > 0:
            await asyncio.sleep(min(left_s, QUEUE_POLL_S))
            if not selector.select(0):
                return False
    return True


def _bind(address: tuple[str, int], kind: socket.SocketKind) -> socket.socket:
    sock = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET, kind)
    try:
        if kind == socket.SOCK_STREAM:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            configure_listener(sock.setsockopt)
        sock.bind(address)
        if kind == socket.SOCK_STREAM:
            sock.listen(ACCEPT_BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock


async def _attach_protocol(factory: StreamFactory, tls: ssl.SSLContext | None, connection: socket.socket) -> None:
    try:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().connect_accepted_socket(factory, connection, ssl=tls)
    except OSError:
        with suppress(OSError):  # The client has left, or the TLS handshake has failed.
            connection.close()


async def _serve_datagrams(factory: DatagramFactory, shared: socket.socket) -> None:
    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(factory, sock=shared.dup())
    try:
        await asyncio.Event().wait()
    finally:
        transport.close()
