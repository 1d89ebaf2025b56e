"""A `Net` that authenticates each connection with the cluster key, transparently to the protocols above it."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Unpack, cast

from net.security.generation import RestoreGeneration
from net.security.handshake import NONCE_BYTES, OTHER_GENERATION, ClientHandshake, PeerNotAuthenticated, ServerHandshake
from runtime import ClientTlsOptions, ListenOptions, Net, Randomness, Stream, StreamFactory

HANDSHAKE_S_MAX = 5.0
"""Timeout in seconds for the handshake, which takes one round trip."""
PENDING_HANDSHAKES_MAX = 256
"""Maximum concurrent handshakes across all ports of a `AuthenticatedNet`. At the limit the oldest is closed; rejecting
the newest would let silent clients lock out legitimate ones.
"""
WARNING_PAUSE_S = 60.0
"""Minimum seconds between warnings about rejections, so that unauthenticated clients cannot flood the log."""

_log = logging.getLogger(__name__)


class AuthenticatedNet:
    """Wraps a `Net` so that both ends prove that they know a shared key before a protocol gets the connection.

    A listener uses its first key, and a caller accepts any of its keys. Datagrams pass through unchanged.
    """

    def __init__(
        self,
        net: Net,
        keys: Sequence[bytes],
        random: Randomness,
        *,
        prove_outgoing: bool = True,
        refuse_unproven: bool = True,
        generation: RestoreGeneration | None = None,
    ) -> None:
        """Wraps `net` to authenticate connections.

        Raises ValueError without a key. To enable keys on a running cluster, deploy them with both flags off, then set
        `prove_outgoing` everywhere, then `refuse_unproven`.
        """
        if not keys:
            raise ValueError("a keyed network needs a key")
        self._net = net
        self.datagram = net.datagram
        """The wrapped network's `datagram` function; datagrams are not authenticated."""
        self._keys = tuple(keys)
        self._random = random
        self._generation = generation or RestoreGeneration()
        self._prove_outgoing = prove_outgoing
        self._refuse_unproven = refuse_unproven
        self._pending_handshakes: dict[_HandshakeProtocol, None] = {}
        self._refusals = 0
        """The number of rejected connections since the last logged warning."""
        self._warned_s = -WARNING_PAUSE_S

    async def listen(
        self, protocol_factory: StreamFactory, host: str, port: int, **options: Unpack[ListenOptions]
    ) -> asyncio.Server:
        """Accepts connections. `protocol_factory` is called only for authenticated ones."""

        def accept() -> asyncio.Protocol:
            if len(self._pending_handshakes) >= PENDING_HANDSHAKES_MAX:
                oldest = next(iter(self._pending_handshakes))
                del self._pending_handshakes[oldest]
                oldest.reject("too many unauthenticated connections")
            handshake = ServerHandshake(
                self._keys,
                self._random.bytes(NONCE_BYTES),
                self._generation.current(),
                refuse_unproven=self._refuse_unproven,
            )
            gate = _HandshakeProtocol(handshake, self._generation, protocol_factory, self._on_inbound_handshake_end)
            self._pending_handshakes[gate] = None
            return gate

        return await self._net.listen(accept, host, port, **options)

    async def connect(
        self, protocol_factory: StreamFactory, host: str, port: int, **tls: Unpack[ClientTlsOptions]
    ) -> Stream:
        """Opens a connection. Raises OSError, including `PeerNotAuthenticated` if the peer has none of this process's
        keys.
        """
        if not self._prove_outgoing:
            return await self._net.connect(protocol_factory, host, port, **tls)
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def on_handshake_end(_: _HandshakeProtocol) -> None:
            if not ended.done():
                ended.set_result(None)

        handshake = ClientHandshake(self._keys, self._random.bytes(NONCE_BYTES), self._generation.current())
        gate = _HandshakeProtocol(handshake, self._generation, protocol_factory, on_handshake_end)
        transport, _ = await self._net.connect(lambda: gate, host, port, **tls)
        try:
            await ended
        except BaseException:
            transport.abort()
            raise
        if gate.protocol is None:
            reason = gate.rejection_reason or "the connection closed before the peer authenticated"
            error = PeerNotAuthenticated(f"{host}:{port}: {reason}")
            if gate.rejection_reason:
                self._log_rejection(str(error))
            raise error
        return transport, gate.protocol

    def _on_inbound_handshake_end(self, gate: "_HandshakeProtocol") -> None:
        self._pending_handshakes.pop(gate, None)
        if gate.rejection_reason:
            self._log_rejection(f"{gate.peer}: {gate.rejection_reason}")

    def _log_rejection(self, refusal: str) -> None:
        self._refusals += 1
        now_s = asyncio.get_running_loop().time()
        if now_s - self._warned_s >= WARNING_PAUSE_S:
            _log.warning(
                "a connection within the cluster was refused: do all processes have the same keys?",
                extra={"refusal": refusal, "refusals": self._refusals},
            )
            self._refusals = 0
            self._warned_s = now_s


class _HandshakeProtocol(asyncio.Protocol):
    """Runs the authentication handshake, then hands the connection to the application protocol."""

    def __init__(
        self,
        handshake: ClientHandshake | ServerHandshake,
        generation: RestoreGeneration,
        protocol_factory: Callable[[], asyncio.Protocol],
        on_end: Callable[["_HandshakeProtocol"], None],
    ) -> None:
        """Creates the protocol. It calls `on_end` once, when `protocol` takes over or the connection is lost."""
        self.protocol: asyncio.Protocol | None = None
        """The application protocol, or None unless the handshake has succeeded."""
        self.rejection_reason = ""
        """The reason why this end rejected the peer, or empty if it has not."""
        self.peer = ""
        self._handshake = handshake
        self._generation = generation
        self._protocol_factory = protocol_factory
        self._on_end = on_end
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self.rejection_reason:
            transport.close()
            return
        self.peer = str(transport.get_extra_info("peername"))
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(HANDSHAKE_S_MAX, self.reject, "the peer did not complete the handshake in time")
        if self._handshake.greeting:
            self._transport.write(self._handshake.greeting)

    def data_received(self, data: bytes) -> None:
        transport = self._transport
        assert transport is not None
        if self.rejection_reason:
            return
        try:
            reply = self._handshake.receive(data)
        except PeerNotAuthenticated as error:
            self.reject(str(error))
            return
        if reply:
            transport.write(reply)
        rest = self._handshake.rest
        if rest is None:
            return
        if not self._generation.admit_connection(transport, self._handshake.generation):
            self.reject(OTHER_GENERATION)
            return
        self._cancel_timer()
        protocol = self.protocol = self._protocol_factory()
        self._on_end(self)
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        if rest:
            protocol.data_received(rest)

    def connection_lost(self, exc: Exception | None) -> None:
        self._cancel_timer()
        self._on_end(self)

    def reject(self, reason: str) -> None:
        self.rejection_reason = reason
        if self._transport is not None:
            self._transport.abort()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
