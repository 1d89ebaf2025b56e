"""Detects a connection's protocol from its first bytes and hands it over (RFC 9113 section 3.3).

HTTP/2 starts with `PRI * HTTP/2.0`, which is not a valid HTTP/1.1 request. Over TLS, ALPN has already chosen a
protocol, but the bytes take precedence: a client without ALPN may still use HTTP/2.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import cast

from net.rpc.http2.frames import PREFACE

SNIFF_BYTES = 4
"""Bytes needed to distinguish `PRI ` from an HTTP/1.1 method."""


class ProtocolSniffer(asyncio.Protocol):
    """Detects a connection's protocol from its first bytes, and hands the connection to that protocol."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        http2: Callable[[], asyncio.Protocol],
        http1: Callable[[], asyncio.Protocol] | None,
        others: Mapping[bytes, Callable[[], asyncio.BufferedProtocol]],
        full: bool,
        handshake_s_max: float,
        undecided: "dict[ProtocolSniffer, None]",
    ) -> None:
        self._loop = loop
        self._http2 = http2
        self._http1 = http1
        self._others = others
        """The factories of custom protocols, by the first SNIFF_BYTES bytes of their connections."""
        self._full = full
        """Whether the server rejects this connection."""
        self._handshake_s_max = handshake_s_max
        self._undecided = undecided
        """The server's connections whose protocol is not known yet, oldest first."""
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._seen = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._full:
            transport.close()
            return
        tls = transport.get_extra_info("ssl_object")
        has_negotiated_http2 = tls is not None and tls.selected_alpn_protocol() == "h2"
        if has_negotiated_http2 and not self._others:
            # Such a client may wait for the server's settings before it sends anything. Cluster processes do not, and
            # negotiate h2 for every protocol.
            self._switch_protocol(self._http2())
            return
        self._undecided[self] = None
        self._timer = self._loop.call_later(self._handshake_s_max, self.close)

    def data_received(self, data: bytes) -> None:
        if self._full:
            return
        seen = self._seen + data
        first = seen[:SNIFF_BYTES]
        if len(seen) < SNIFF_BYTES and any(known.startswith(seen) for known in (PREFACE, *self._others)):
            self._seen = seen
            return
        if first in self._others:
            other = self._others[first]()
            self._switch_protocol(other)
            _feed_buffered_protocol(other, seen)
            return
        if first == PREFACE[:SNIFF_BYTES]:
            protocol = self._http2()
        elif self._http1 is not None:
            protocol = self._http1()
        else:
            self.close()
            return
        self._switch_protocol(protocol)
        protocol.data_received(seen)

    def eof_received(self) -> bool:
        """Closes a connection that ends before its protocol is known."""
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_sniffing()

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _switch_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._stop_sniffing()
        transport = self._transport
        assert transport is not None
        transport.set_protocol(protocol)
        protocol.connection_made(transport)

    def _stop_sniffing(self) -> None:
        self._undecided.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


def _feed_buffered_protocol(protocol: asyncio.BufferedProtocol, data: bytes) -> None:
    while data:
        buffer = memoryview(protocol.get_buffer(len(data)))
        size = min(len(buffer), len(data))
        buffer[:size] = data[:size]
        protocol.buffer_updated(size)
        data = data[size:]
