"""Counts the bytes of a process's outgoing connections, by remote address.

The kernel does the counting and is queried at scrape time, so the cost is one entry per connection and nothing per
byte. Bytes that a connection transfers after its last scrape are not counted.
"""

import asyncio
from collections.abc import Iterator
from typing import Unpack

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector

from net.http.address import join_address
from runtime import ClientTlsOptions, Net, Stream, StreamFactory
from runtime.real import bytes_transferred

PEERS_MAX = 256
"""Maximum number of addresses with their own series, since a gateway may connect anywhere. The rest count
as `other`.
"""
PRUNE_SLACK = 64
"""The margin in the threshold for pruning closed connections: twice the last surviving count plus this."""


class _ConnectionBytes:
    """The byte counts of one connection at the last scrape."""

    def __init__(self, peer: str) -> None:
        self.peer = peer
        self.sent = self.received = 0


class TrafficCountingNet(Collector):
    """A `Net` that counts the bytes sent and received on its outgoing connections."""

    def __init__(self, net: Net, registry: CollectorRegistry) -> None:
        self.listen = net.listen
        self.datagram = net.datagram
        self._net = net
        self._open: dict[asyncio.BaseTransport, _ConnectionBytes] = {}
        self._prune_at = PRUNE_SLACK
        """The number of tracked connections at which closed ones are next removed."""
        self._totals: dict[str, list[int]] = {}
        """The number of bytes sent and received, by peer address."""
        registry.register(self)

    async def connect(
        self, protocol_factory: StreamFactory, host: str, port: int, **tls: Unpack[ClientTlsOptions]
    ) -> Stream:
        transport, protocol = await self._net.connect(protocol_factory, host, port, **tls)
        peer = join_address(host, port)
        if peer not in self._totals and len(self._totals) >= PEERS_MAX:
            peer = "other"
        self._totals.setdefault(peer, [0, 0])
        if len(self._open) >= self._prune_at:
            self._prune_closed()
            self._prune_at = 2 * len(self._open) + PRUNE_SLACK
        self._open[transport] = _ConnectionBytes(peer)
        return transport, protocol

    def __len__(self) -> int:
        return len(self._open)

    def _prune_closed(self) -> None:
        self._open = {transport: counted for transport, counted in self._open.items() if not transport.is_closing()}

    def collect(self) -> Iterator[Metric]:
        self._prune_closed()
        for transport, counted in self._open.items():
            sent, received = bytes_transferred(transport)
            total = self._totals[counted.peer]
            if sent:
                total[0] += sent - counted.sent
                total[1] += received - counted.received
                counted.sent = sent
                counted.received = received
        families = (
            CounterMetricFamily("orrery_peer_sent_bytes", "Bytes sent on outgoing connections.", labels=("peer",)),
            CounterMetricFamily(
                "orrery_peer_received_bytes", "Bytes received on outgoing connections.", labels=("peer",)
            ),
        )
        for peer, total in self._totals.items():
            for family, value in zip(families, total, strict=True):
                family.add_metric([peer], value)
        return iter(families)
