"""Simulated TCP listeners and the connection handshake."""

import asyncio
import contextvars
import errno
import socket
from collections.abc import Callable
from types import SimpleNamespace
from typing import cast

from runtime.sim.incarnation import Incarnation, NetworkHost
from runtime.sim.transport import SimTransport
from runtime.sim.wire import NetworkFabric, Pipe

SYN_RETRY_S = 1.0
"""Initial SYN retransmission timeout, which doubles on each retry (RFC 6298, section 2)."""
SYN_ACK_TRIES_MAX = 6


class SimServer(asyncio.Server):
    """A listening port. `wait_closed` waits for its connections, as asyncio's does from Python 3.12 on."""

    def __init__(
        self,
        net: NetworkFabric,
        host: NetworkHost,
        owner: Incarnation,
        factory: Callable[[], asyncio.BaseProtocol],
        port: int,
        *,
        loopback_only: bool,
    ) -> None:
        # Skip the base constructor, which needs real sockets.
        self.owner = owner
        self.port = port
        self.loopback_only = loopback_only
        """Whether the server is bound to 127.0.0.1, and is therefore unreachable from other hosts."""
        self._net = net
        self._host = host
        self._factory = factory
        self.context = contextvars.copy_context()
        """The `contextvars` context that is copied for the callbacks of each connection."""
        self._listening = True
        self._connections: dict[SimTransport, None] = {}
        self._waiters: list[asyncio.Future[None]] = []
        self._serving_forever: asyncio.Future[None] | None = None

    def accept(self, transport: SimTransport) -> None:
        """Accepts a connection, and creates its protocol in a separate loop step."""
        self._connections[transport] = None
        self._net.loop.call_soon(self._start_protocol, transport, context=self.context)

    def _start_protocol(self, transport: SimTransport) -> None:
        if not self._listening:
            transport.kernel_close(reset=True)
            self.detach(transport)
            return
        transport.start(self._factory(), None)

    def detach(self, transport: SimTransport) -> None:
        self._connections.pop(transport, None)
        self._wake_if_done()

    @property
    def sockets(self) -> tuple[socket.socket, ...]:
        """A stub socket with the listening address, or none after `close`. Socket options have no effect."""
        if not self._listening:
            return ()
        address = "127.0.0.1" if self.loopback_only else self._host.address
        stub = SimpleNamespace(getsockname=lambda: (address, self.port), setsockopt=lambda *option: None)
        return (cast(socket.socket, stub),)

    def get_loop(self) -> asyncio.AbstractEventLoop:
        return self._net.loop

    def is_serving(self) -> bool:
        return self._listening

    async def serve_forever(self) -> None:
        """Waits until cancelled, then closes. Raises RuntimeError if the server is already closed."""
        if not self._listening:
            raise RuntimeError(f"server {self!r} is closed")
        self._serving_forever = self._net.loop.create_future()
        try:
            await self._serving_forever
        except asyncio.CancelledError:
            self.close()
            await self.wait_closed()
            raise
        finally:
            self._serving_forever = None

    def close(self) -> None:
        if not self._listening:
            return
        self._listening = False
        self._host.listeners.pop(self.port, None)
        if self._serving_forever is not None and not self._serving_forever.done():
            self._serving_forever.cancel()
        self._wake_if_done()

    async def wait_closed(self) -> None:
        if not self._listening and not self._connections:
            return
        waiter: asyncio.Future[None] = self._net.loop.create_future()
        self._waiters.append(waiter)
        await waiter

    def __repr__(self) -> str:
        return f"<SimServer {self.owner.name}:{self.port}>"

    def _wake_if_done(self) -> None:
        if self._listening or self._connections:
            return
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)


class ConnectAttempt:
    """One connection attempt (SYN, SYN-ACK). All steps except `wait_established` model the kernel, not the process."""

    def __init__(self, net: NetworkFabric, client: SimTransport, remote_host: NetworkHost, port: int) -> None:
        self._net = net
        self._client = client
        self._remote_host = remote_host
        self._port = port
        self._outbound_link = net.link(client.host.name, remote_host.name)
        self._return_link = net.link(remote_host.name, client.host.name)
        self._result: asyncio.Future[None] = net.loop.create_future()
        self._server: SimTransport | None = None
        """The server's end of the connection, or None until a SYN has been accepted."""
        self._give_up_s = net.loop.virtual_s + net.options.connect_timeout_s
        self._retry_s = SYN_RETRY_S
        self._send_syn()

    async def wait_established(self) -> None:
        """Waits for the handshake. Raises ConnectionRefusedError or TimeoutError. Cancelling aborts the attempt."""
        try:
            await self._result
        except asyncio.CancelledError:
            # A late SYN-ACK then finds no socket and triggers a reset.
            self._client.is_dropped = True
            raise

    def _send_syn(self) -> None:
        net = self._net
        if self._is_finished:
            return
        now_s = net.loop.virtual_s
        if now_s >= self._give_up_s:
            self._client.is_dropped = True
            self._result.set_exception(TimeoutError(errno.ETIMEDOUT, f"Connect call failed: {self._target_name}"))
            return
        net.schedule_at(self._outbound_link.segment_arrival_s(now_s, 0), self._on_syn)
        net.schedule_at(min(now_s + self._retry_s, self._give_up_s), self._send_syn)
        self._retry_s *= 2

    @property
    def _is_finished(self) -> bool:
        return self._result.done() or not self._client.owner.alive

    @property
    def _target_name(self) -> str:
        return f"{self._remote_host.name}:{self._port}"

    def _on_syn(self) -> None:
        remote_host = self._remote_host
        if self._is_finished or self._server is not None or self._outbound_link.is_blocked:
            return
        if not remote_host.powered:
            if remote_host.refuses:
                self._send_refusal(OSError(errno.EHOSTUNREACH, f"No route to host: {self._target_name}"))
            return
        listener: SimServer | None = remote_host.listeners.get(self._port)
        if listener is None or (listener.loopback_only and remote_host is not self._client.host):
            self._send_refusal(ConnectionRefusedError(errno.ECONNREFUSED, f"Connection refused: {self._target_name}"))
            return
        local: tuple[str, int] = self._client.get_extra_info("peername")
        remote: tuple[str, int] = self._client.get_extra_info("sockname")
        server = SimTransport(
            self._net, remote_host, listener.owner, listener.context.copy(), local, remote, listener.detach
        )
        self._server = server
        client = self._client
        net = self._net
        to_server = Pipe(net, self._outbound_link, self._return_link, client, server)
        to_client = Pipe(net, self._return_link, self._outbound_link, server, client)
        client.pipe = server.back = to_server
        server.pipe = client.back = to_client
        net.ends[client] = None
        net.ends[server] = None
        net.counters.connections += 1
        listener.accept(server)
        self._send_syn_ack(SYN_ACK_TRIES_MAX)

    def _send_refusal(self, error: OSError) -> None:
        arrival_s = self._return_link.segment_arrival_s(self._net.loop.virtual_s, 0)
        self._net.schedule_at(arrival_s, self._on_refusal, error)

    def _on_refusal(self, error: OSError) -> None:
        if not self._is_finished and not self._return_link.is_blocked:
            self._client.is_dropped = True
            self._result.set_exception(error)

    def _send_syn_ack(self, tries: int) -> None:
        arrival_s = self._return_link.segment_arrival_s(self._net.loop.virtual_s, 0)
        self._net.schedule_at(arrival_s, self._on_syn_ack, tries)

    def _on_syn_ack(self, tries: int) -> None:
        assert self._server is not None
        if self._return_link.is_blocked:
            # The connection is half-open (established only on the server) until either side gives up.
            if tries > 1:
                self._net.schedule_at(self._net.loop.virtual_s + SYN_RETRY_S, self._send_syn_ack, tries - 1)
            else:
                self._server.fail_connection(TimeoutError(errno.ETIMEDOUT, "Connection timed out"))
            return
        if self._is_finished:
            if self._client.host.powered:
                self._net.remove_endpoint(self._client)
                self._server.fail_connection(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))
        else:
            self._result.set_result(None)
