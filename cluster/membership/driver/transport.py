"""The sockets of a member: UDP and TCP on the same port number.

An exchange on a TCP stream consists of frames in both directions, until one side has no response:

    frame = length:u32 envelope

Any error ends the exchange immediately and is counted. The next state exchange compensates for a failed one.
"""

import asyncio
import errno
import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import cast

from cluster.membership.config import MembershipOptions
from cluster.membership.core import MalformedMessage, MemberAddress, StreamRequest
from cluster.membership.core.wire import STATE_BYTES_MAX
from cluster.membership.envelope import SEALED_BYTES, Channel, EnvelopeRejected, GossipEnvelopeCodec
from cluster.telemetry.samples import counter
from runtime import Net
from runtime.tasks import report_task_failure

FRAME_BYTES_MAX = STATE_BYTES_MAX + SEALED_BYTES
FRAMES_MAX = 4
"""Maximum number of frames that one side may send in an exchange. The protocol needs at most three."""
LENGTH_BYTES = 4
BIND_TRIES_MAX = 16
"""Maximum number of TCP ports tried to find one that is also free for UDP."""
CLOSE_S_MAX = 1.0
"""The maximum time in seconds to wait for aborted connections to close."""
_log = logging.getLogger(__name__)


class StreamExchange(asyncio.Protocol):
    """One side of a TCP request-response exchange. `answer(frame)` returns the next frame, or None."""

    def __init__(
        self,
        answer: Callable[[bytes], bytes | None],
        ended: Callable[["StreamExchange"], None],
        within_s: float,
        first: bytes | None = None,
    ) -> None:
        self._answer = answer
        self._on_end = ended
        self._within_s = within_s
        self._first = first
        self._received = bytearray()
        self._frames = 0
        self.ended = False
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports implement asyncio.Transport's methods but are not instances of it.
        self._transport = cast("asyncio.Transport", transport)
        if self.ended:
            self.abort()
            return
        self._timer = asyncio.get_running_loop().call_later(self._within_s, self.abort)
        if self._first is not None:
            self._send(self._first)

    def data_received(self, data: bytes) -> None:
        received = self._received
        received += data
        while len(received) >= LENGTH_BYTES and self._is_open:
            length = int.from_bytes(received[:LENGTH_BYTES], "big")
            if length > FRAME_BYTES_MAX:
                self.abort()
                return
            end = LENGTH_BYTES + length
            if len(received) < end:
                return
            frame = bytes(received[LENGTH_BYTES:end])
            del received[:end]
            self._frames += 1
            if self._frames > FRAMES_MAX:
                self.abort()
                return
            self._handle_frame(frame)

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self.ended = True
        self._transport = None
        if self._timer is not None:
            self._timer.cancel()
        self._on_end(self)

    def abort(self) -> None:
        """Closes the connection now, or as soon as it is made."""
        self.ended = True
        if self._transport is not None:
            self._transport.abort()

    @property
    def _is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    def _handle_frame(self, frame: bytes) -> None:
        answer = self._answer(frame)
        if answer is not None:
            self._send(answer)
        elif self._transport is not None:
            self._transport.close()

    def _send(self, frame: bytes) -> None:
        if self._transport is not None and self._is_open:
            self._transport.write(len(frame).to_bytes(LENGTH_BYTES, "big") + frame)


@dataclass(slots=True)
class TransportCounters:
    """The cumulative traffic counters of the gossip transport."""

    datagrams_sent: int = counter("Datagrams sent.")
    datagrams_received: int = counter("Datagrams received.")
    bytes_sent: int = counter("Bytes sent over UDP and TCP, including envelopes.")
    bytes_received: int = counter("Bytes received over UDP and TCP, including envelopes.")
    streams_opened: int = counter("Outgoing TCP streams opened.")
    streams_failed: int = counter("Outgoing TCP streams that failed to connect or exceeded the limit.")
    streams_accepted: int = counter("Incoming TCP streams accepted.")
    streams_refused: int = counter("Incoming TCP streams closed because the limit was reached.")
    refused: Counter[str] = counter("Messages dropped, by reason.", "reason", name="dropped")


class GossipTransport(asyncio.DatagramProtocol):
    """Sends and receives SWIM messages over UDP and TCP."""

    def __init__(
        self,
        net: Net,
        envelope: GossipEnvelopeCodec,
        options: MembershipOptions,
        on_datagram: Callable[[bytes, MemberAddress], None],
        on_stream: Callable[[bytes], bytes | None],
    ) -> None:
        """Creates the transport. `on_stream` returns the reply frame. Both callbacks may raise MalformedMessage."""
        self.counters = TransportCounters()
        self._net = net
        self._envelope = envelope
        self._options = options
        self._on_datagram = on_datagram
        self._on_stream = on_stream
        self._datagrams: asyncio.DatagramTransport | None = None
        self._server: asyncio.Server | None = None
        self._accepted: dict[StreamExchange, None] = {}
        self._opened: dict[StreamExchange, None] = {}
        self._connecting: dict[asyncio.Task[None], None] = {}
        self._all_closed: asyncio.Future[None] | None = None
        """The future on which `close` waits; resolved when the last exchange has ended."""

    async def open(self, host: str, port: int) -> MemberAddress:
        """Binds both sockets and returns their address. Raises OSError if a port is in use."""
        for tries_left in range(BIND_TRIES_MAX - 1, -1, -1):
            server = await self._net.listen(self._accept, host, port)
            bound_port = server.sockets[0].getsockname()[1] if port == 0 else port
            try:
                transport, _ = await self._net.datagram(lambda: self, host, bound_port)
            except OSError as error:
                server.close()
                # Another try helps only if the system chose a TCP port that is in use for UDP.
                can_retry = port == 0 and error.errno == errno.EADDRINUSE and tries_left > 0
                if not can_retry:
                    raise
                continue
            except BaseException:
                server.close()
                raise
            self._server = server
            self._datagrams = transport
            return MemberAddress(host, bound_port)
        raise AssertionError("the last try raises")

    async def close(self) -> None:
        """Closes the sockets and aborts all exchanges. Waits up to CLOSE_S_MAX for their connections to close."""
        if self._server is not None:
            self._server.close()
        if self._datagrams is not None:
            self._datagrams.close()
        for exchange in (*self._accepted, *self._opened):
            exchange.abort()
        tasks = tuple(self._connecting)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        if self._accepted or self._opened:
            self._all_closed = asyncio.get_running_loop().create_future()
            await asyncio.wait((self._all_closed,), timeout=CLOSE_S_MAX)

    # Datagrams

    def send(self, target: MemberAddress, message: bytes) -> None:
        """Sends a gossip datagram, without any delivery guarantee."""
        datagrams = self._datagrams
        if datagrams is None or datagrams.is_closing():
            return
        data = self._envelope.wrap(message, Channel.DATAGRAM)
        self.counters.datagrams_sent += 1
        self.counters.bytes_sent += len(data)
        try:
            datagrams.sendto(data, (target.host, target.port))
        except (OSError, ValueError):
            # The advertised address is unusable, for example IPv6 on an IPv4 socket.
            self.counters.refused["not_sent"] += 1

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        """Handles a gossip datagram. Drops an invalid one and increments a counter."""
        self.counters.datagrams_received += 1
        self.counters.bytes_received += len(data)
        try:
            # IPv6 addresses are 4-tuples.
            self._on_datagram(self._envelope.unwrap(data, Channel.DATAGRAM), MemberAddress(addr[0], addr[1]))
        except EnvelopeRejected as error:
            self.counters.refused[error.reason.value] += 1
        except MalformedMessage:
            self.counters.refused["malformed"] += 1

    def error_received(self, exc: Exception) -> None:
        self.counters.refused["not_sent"] += 1

    # Streams

    def start_exchange(self, call: StreamRequest) -> None:
        """Starts an exchange over a stream. A failure, or exceeding `streams_out_max`, increments `streams_failed`."""
        if len(self._connecting) + len(self._opened) >= self._options.streams_out_max:
            self.counters.streams_failed += 1
            return
        task = asyncio.get_running_loop().create_task(self._open_stream(call), name=f"membership/{call.purpose.value}")
        self._connecting[task] = None
        task.add_done_callback(self._on_connect_done)

    async def _open_stream(self, call: StreamRequest) -> None:
        first = self._envelope.wrap(call.data, Channel.STREAM)

        def create_exchange() -> StreamExchange:
            return StreamExchange(self._handle_frame, self._on_exchange_ended, self._options.stream_s_max, first)

        try:
            async with asyncio.timeout(self._options.stream_s_max):
                _, protocol = await self._net.connect(create_exchange, call.target.host, call.target.port)
        except (OSError, TimeoutError) as error:
            self.counters.streams_failed += 1
            _log.debug("failed to open a stream to %s for %s: %s", call.target, call.purpose.value, error)
            return
        self.counters.streams_opened += 1
        self.counters.bytes_sent += len(first)
        exchange = cast("StreamExchange", protocol)
        if not exchange.ended:
            self._opened[exchange] = None

    def _on_connect_done(self, task: "asyncio.Task[None]") -> None:
        self._connecting.pop(task, None)
        report_task_failure(task)

    def _accept(self) -> asyncio.Protocol:
        if len(self._accepted) >= self._options.streams_in_max:
            # Evict the oldest stream. Otherwise idle connections could lock out members, whose exchanges are short.
            oldest = next(iter(self._accepted))
            del self._accepted[oldest]
            oldest.abort()
            self.counters.streams_refused += 1
        self.counters.streams_accepted += 1
        exchange = StreamExchange(self._handle_frame, self._on_exchange_ended, self._options.stream_s_max)
        self._accepted[exchange] = None
        return exchange

    def _handle_frame(self, frame: bytes) -> bytes | None:
        self.counters.bytes_received += len(frame)
        try:
            answer = self._on_stream(self._envelope.unwrap(frame, Channel.STREAM))
        except EnvelopeRejected as error:
            self.counters.refused[error.reason.value] += 1
            return None
        except MalformedMessage:
            self.counters.refused["malformed"] += 1
            return None
        if answer is None:
            return None
        wrapped = self._envelope.wrap(answer, Channel.STREAM)
        self.counters.bytes_sent += len(wrapped)
        return wrapped

    def _on_exchange_ended(self, exchange: StreamExchange) -> None:
        self._opened.pop(exchange, None)
        self._accepted.pop(exchange, None)
        if self._accepted or self._opened:
            return
        if self._all_closed is not None and not self._all_closed.done():
            self._all_closed.set_result(None)
