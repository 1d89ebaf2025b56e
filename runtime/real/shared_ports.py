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
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Unpack, cast

from runtime.real.net import bind_socket
from runtime.real.socket_handoff import offer_socket, receive_socket, socket_name, wait_readable
from runtime.runtime import DatagramFactory, Datagrams, ListenOptions, Net, StreamFactory

RETRY_S = 0.25
"""Seconds to wait before retrying after a failure to obtain the shared socket or to accept from it."""
ATTEMPTS_BEFORE_WARNING = 20
QUEUE_POLL_S = 0.01
ACCEPTS_PER_WAKEUP_MAX = 32

_log = logging.getLogger(__name__)
_Serve = Callable[[socket.socket], Awaitable[None]]


class SharedAddress(NamedTuple):
    """A shared port, whose clients are served like those of one of this process's own ports."""

    own_port: int
    port: int
    host: str = ""
    """The host to bind. Empty: the host of the own port."""

    @staticmethod
    def parse(text: str) -> "SharedAddress":
        """Parses `OWN=PORT` or `OWN=HOST:PORT`. Raises ValueError."""
        own, _, shared = text.partition("=")
        host, _, port = shared.rpartition(":")
        return SharedAddress(int(own), int(port), host.strip("[]"))


class SharedPortsNet:
    """A `Net` whose listeners on selected ports also accept connections on a port that processes share."""

    def __init__(self, net: Net, addresses: Sequence[SharedAddress], directory: str) -> None:
        """Wraps `net`. Processes pass the sockets of `addresses` via `directory`."""
        self._net = net
        self.connect = net.connect
        self._addresses = addresses
        self._directory = directory
        self._tasks: set[asyncio.Task[None]] = set()
        self.accept_delay_s: Callable[[], float] = lambda: 0.0
        """A function that returns the seconds for which this process lets others accept a connection first."""

    async def listen(
        self, protocol_factory: StreamFactory, host: str, port: int, **options: Unpack[ListenOptions]
    ) -> asyncio.Server:
        server = await self._net.listen(protocol_factory, host, port, **options)
        serve = partial(self._accept_loop, protocol_factory, options.get("tls"))
        tasks = self._share(host, port, socket.SOCK_STREAM, serve)
        return cast("asyncio.Server", _SharedPortListener(server, tasks)) if tasks else server

    async def datagram(
        self, protocol_factory: DatagramFactory, host: str, port: int, *, remote: tuple[str, int] | None = None
    ) -> Datagrams:
        """Opens a UDP endpoint. On a shared port, it also serves the shared socket with a second protocol."""
        transport, protocol = await self._net.datagram(protocol_factory, host, port, remote=remote)
        if tasks := self._share(host, port, socket.SOCK_DGRAM, partial(_serve_datagrams, protocol_factory)):
            transport = cast("asyncio.DatagramTransport", _SharedPortListener(transport, tasks))
        return transport, protocol

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _spawn(self, work: Awaitable[None]) -> asyncio.Task[None]:
        task = cast("asyncio.Task[None]", asyncio.ensure_future(work))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def _share(self, host: str, port: int, kind: socket.SocketKind, serve: _Serve) -> list[asyncio.Task[None]]:
        """Starts a task for each shared address of one of this process's own ports."""
        addresses = (address for address in self._addresses if address.own_port == port)
        return [self._spawn(self._serve_shared_port(address, host, kind, serve)) for address in addresses]

    async def _serve_shared_port(
        self, shared_address: SharedAddress, own_host: str, kind: socket.SocketKind, serve: _Serve
    ) -> None:
        """Binds the shared socket or receives it from a holder, and serves it until cancelled."""
        address = shared_address.host or own_host, shared_address.port
        protocol = "tcp" if kind == socket.SOCK_STREAM else "udp"
        name = socket_name(shared_address.host, shared_address.port, protocol)
        attempts = 0
        while True:
            try:
                received = await receive_socket(self._directory, name)
                with received or bind_socket(address, kind) as shared:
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
                delay_s = self.accept_delay_s()
                if delay_s:
                    is_still_queued = await _stays_readable(listener, delay_s)
                    if not is_still_queued:
                        continue
                for _ in range(ACCEPTS_PER_WAKEUP_MAX):
                    connection, _peer = listener.accept()
                    self._spawn(_attach_protocol(factory, tls, connection))
            except (BlockingIOError, ConnectionAbortedError):
                pass  # Another process has accepted the connection, or the client has left.
            except OSError:
                await asyncio.sleep(RETRY_S)  # This process is out of file descriptors.


class _SharedPortListener:
    """A server or transport whose `close` also stops serving the shared ports."""

    def __init__(self, own: asyncio.Server | asyncio.DatagramTransport, sharing: list[asyncio.Task[None]]) -> None:
        self._own = own
        self._sharing = sharing

    def close(self) -> None:
        for task in self._sharing:
            task.cancel()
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
