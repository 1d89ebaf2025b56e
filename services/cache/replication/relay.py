"""Proxies client connections to the primary, so that a client can connect to any node.

The relay copies bytes without parsing them. Each direction has its own flow control, and a half-close is forwarded.
The primary reports the commands to its request pipeline, with the relay's address as their connection.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import cast

from net.http.address import split_address
from runtime import Net
from runtime.open_files import connection_limit
from runtime.real.keepalive import set_keepalive
from services.cache.protocol.reader import CommandReader, are_strings
from services.cache.requests.protocol import RedisProtocol
from services.cache.server.connection import TOO_MANY_CLIENTS, Connection, socket_address
from services.cache.server.port import CachePort

PRIMARY_WAIT_S = 6.0
"""Maximum seconds that a new client connection waits until it is connected to a primary. It exceeds the default of
`cache.isolated_after_ms`, and is well below 10 s, a common client timeout.
"""
RETRY_INTERVAL_S = 0.02
REPLY_GRACE_S = 0.1
"""Maximum seconds for which a relay still forwards the replies of a former primary. Raft uses another connection, so a
leadership transfer can overtake the last replies.
"""
WRITE_BUFFER_BYTES = 256 << 10
"""Unsent bytes in one direction above which the relay stops reading from the sender."""
FIRST_COMMAND_BYTES_MAX = 16 << 10
"""The number of bytes of a rejected client's input that are parsed to name its request."""
NO_PRIMARY = b"-CLUSTERDOWN no majority of the nodes is there\r\n"

_log = logging.getLogger(__name__)


class PrimaryRelays:
    """The client connections that this node relays to the primary."""

    def __init__(self, net: Net, primary: Callable[[], str | None]) -> None:
        """Creates a relay set. `primary` returns the primary's address, "" if it is this node, or None if none."""
        self.net = net
        self.primary = primary
        self.open: dict[ClientRelayProtocol, None] = {}

    def route_client(self, port: CachePort) -> asyncio.Protocol | None:
        """Returns a protocol that relays a new client to the primary or rejects it, or None to serve it locally."""
        if self.primary() == "":
            return None
        if 2 * len(self.open) < connection_limit():  # Each relay needs two file descriptors.
            return ClientRelayProtocol(self, port)
        return _TooManyClientsProtocol(port.node.requests)

    def abort_connections(self) -> None:
        """Aborts the proxied connections within REPLY_GRACE_S. Called when the primary changes."""
        for relay in tuple(self.open):
            relay.abort_after_replies()

    def reject_waiting_clients(self) -> None:
        for relay in tuple(self.open):
            relay.stop_waiting()

    async def stop(self, within_s: float) -> None:
        """Stops relaying commands, and waits up to `within_s` seconds for clients to receive pending replies."""
        closing = [relay.close_gracefully() for relay in tuple(self.open)]
        if closing:
            await asyncio.wait(closing, timeout=within_s)


class RejectingProtocol(asyncio.Protocol):
    """Closes a connection that this node can neither serve nor proxy."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class _TooManyClientsProtocol(asyncio.Protocol):
    """Rejects a client for which this node has no file descriptors left."""

    def __init__(self, requests: RedisProtocol) -> None:
        self._requests = requests

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._requests.report_rejected_connection(socket_address(transport, "peername"), TOO_MANY_CLIENTS)
        cast("asyncio.Transport", transport).write(TOO_MANY_CLIENTS)
        transport.close()


class ClientRelayProtocol(asyncio.Protocol):
    """The client side of a connection that this node proxies to the primary."""

    _transport: asyncio.Transport
    _connecting: asyncio.Task[None]

    def __init__(self, relays: PrimaryRelays, port: CachePort) -> None:
        self._relays = relays
        self._port = port
        self._primary: asyncio.Transport | None = None
        """The connection to the primary, or None until it is established."""
        self._closed: asyncio.Future[None] | None = None
        """A future that `close_gracefully` creates and that completes when the client connection is closed."""
        self._early_input = b""
        """Input that arrived before the primary was connected. Reading pauses after it."""
        self._has_input_ended = False
        """Whether no further input is forwarded, because the client has sent EOF or the relay is closing."""
        self._abort_timer: asyncio.TimerHandle | None = None
        """The timer that aborts the connection, or None unless the primary has changed since it was connected."""
        self._waits_until_s = asyncio.get_running_loop().time() + PRIMARY_WAIT_S
        self._attempt: asyncio.Timeout | None = None
        """The timeout of the current attempt to connect to the primary, or None."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
        set_keepalive(transport, self._port.node.settings.get_int("tcp-keepalive"))
        self._relays.open[self] = None
        self._connecting = asyncio.get_running_loop().create_task(self._connect())

    def data_received(self, data: bytes) -> None:
        if self._primary is None:
            self._early_input += data
            self._transport.pause_reading()
        elif not self._has_input_ended and not self._primary.is_closing():
            self._primary.write(data)

    def eof_received(self) -> bool:
        """Forwards the half-close, and keeps the connection open for the replies."""
        if self._primary is None and not self._early_input:
            return False
        self._end_input()
        return self._transport.can_write_eof()

    def pause_writing(self) -> None:
        if self._primary is not None and not self._primary.is_closing():
            self._primary.pause_reading()

    def resume_writing(self) -> None:
        if self._primary is not None and not self._primary.is_closing():
            self._primary.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self._relays.open.pop(self, None)
        if self._abort_timer is not None:
            self._abort_timer.cancel()
            if self._primary is not None and not self._primary.is_closing():
                self._primary.abort()
        elif self._primary is not None:
            self.resume_writing()
            self._end_input()
        elif not self._has_input_ended:  # With TLS, the end of the input closes the connection: it is still forwarded.
            self._connecting.cancel()
        if self._closed is not None and not self._closed.done():
            self._closed.set_result(None)

    def abort_after_replies(self) -> None:
        """Stops forwarding commands, and aborts the connection unless the primary closes it within REPLY_GRACE_S.

        A client that is not connected to a primary yet keeps waiting, for the next one.
        """
        self._cancel_attempt()
        if self._primary is not None and self._abort_timer is None:
            self._has_input_ended = True
            self._abort_timer = asyncio.get_running_loop().call_later(REPLY_GRACE_S, self._transport.abort)

    def stop_waiting(self) -> None:
        """Responds with CLUSTERDOWN now, if the connection is still waiting for a primary."""
        self._waits_until_s = 0.0
        self._cancel_attempt()

    def _cancel_attempt(self) -> None:
        """Ends the attempt to connect. If packets to the primary are dropped, the kernel would retry for minutes."""
        if self._attempt is not None and not self._attempt.expired():
            self._attempt.reschedule(asyncio.get_running_loop().time())

    def close_gracefully(self) -> "asyncio.Future[None]":
        """Stops forwarding commands. The future is done when the primary has answered and the connection is closed."""
        self._closed = asyncio.get_running_loop().create_future()
        if self._primary is None:
            self._connecting.cancel()
            self._transport.close()
        else:
            self._end_input()
        return self._closed

    def _end_input(self) -> None:
        """Signals the end of the input to the primary, which answers the remaining commands and then closes."""
        self._has_input_ended = True
        if self._primary is None or self._primary.is_closing():
            return
        if self._primary.can_write_eof() and not self._transport.is_closing():
            self._primary.write_eof()
        else:
            self._primary.close()

    async def _connect(self) -> None:
        loop = asyncio.get_running_loop()
        transport = self._transport
        while loop.time() < self._waits_until_s:
            address = self._relays.primary()
            if address:
                is_connected = await self._connect_to(address)
                if is_connected:
                    return
            if transport.is_closing():
                return
            if address == "":  # This node is the primary.
                self._serve_locally()
                return
            await asyncio.sleep(RETRY_INTERVAL_S)
        if not transport.is_closing():
            self._reject_without_primary()

    def _reject_without_primary(self) -> None:
        """Replies CLUSTERDOWN, which the client takes for the reply to its first command, and closes the connection."""
        commands = CommandReader().feed(self._early_input[:FIRST_COMMAND_BYTES_MAX])
        argv = commands[0] if commands and are_strings(commands[0]) else []
        peer = socket_address(self._transport, "peername")
        self._port.node.requests.report_rejected_connection(peer, NO_PRIMARY, argv)
        self._transport.write(NO_PRIMARY)
        self._transport.close()

    async def _connect_to(self, address: str) -> bool:
        """Connects to the primary and forwards buffered client input. Returns False if it cannot connect."""
        try:
            async with asyncio.timeout_at(self._waits_until_s) as self._attempt:
                primary, _ = await self._relays.net.connect(
                    lambda: _UpstreamProtocol(self._transport), *split_address(address)
                )
        except OSError as error:
            _log.debug("cannot connect to the primary", extra={"primary": address, "reason": repr(error)})
            return False
        finally:
            self._attempt = None
        if self._relays.primary() != address:  # It changed after the handshake, too late to cancel the attempt.
            primary.set_protocol(asyncio.Protocol())
            primary.abort()
            return False
        self._primary = primary
        if not self._transport.is_closing():
            self._transport.resume_reading()
        if not primary.is_closing():
            primary.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
            primary.write(self._early_input)
        self._early_input = b""
        if self._has_input_ended:
            self._end_input()
        return True

    def _serve_locally(self) -> None:
        """Hands the connection to this node, which has become the primary."""
        self._relays.open.pop(self, None)
        connection = Connection(self._port)
        self._transport.set_protocol(connection)
        self._transport.resume_reading()
        connection.connection_made(self._transport)
        if self._early_input:
            connection.data_received(self._early_input)
        if self._has_input_ended:
            connection.eof_received()


class _UpstreamProtocol(asyncio.Protocol):
    """The protocol of a replica's connection to the primary, over which it proxies one client."""

    def __init__(self, client: asyncio.Transport) -> None:
        self._client = client

    def data_received(self, data: bytes) -> None:
        if not self._client.is_closing():
            self._client.write(data)

    def pause_writing(self) -> None:
        if not self._client.is_closing():
            self._client.pause_reading()

    def resume_writing(self) -> None:
        if not self._client.is_closing():
            self._client.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        if exc is not None and not self._client.is_closing() and self._client.get_write_buffer_size():
            self._client.abort()  # The client may be blocked in a write, and would never read the rest.
        else:
            self._client.close()
