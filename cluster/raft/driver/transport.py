"""The interfaces between a Raft host and its transport.

There are two implementations: `StreamTransport`, and `InMemoryNetwork` in the tests.
"""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from cluster.raft.core.types import RaftMessage
from cluster.raft.driver.snapshots import OpenSnapshotFile
from net.rpc.http2.traffic import Http2Traffic


class GroupMessage(NamedTuple):
    """A Raft message and the ID of the Raft group that it belongs to."""

    group: int
    message: RaftMessage


class RepeatedBatch(list[GroupMessage]):
    """Heartbeats or replies that an idle host sends many times. It must not be modified after it was first sent."""

    encoded: list[bytes] | None = None
    """The wire format of the messages, which a transport may store here."""


class SnapshotChunk(NamedTuple):
    """One chunk of a snapshot stream. The first chunk carries the SNAPSHOT message, and may have no data."""

    announcement: GroupMessage | None
    total_bytes: int
    """The size of the entire snapshot file in bytes; set in the first chunk only."""
    offset: int
    data: bytes
    crc: int


class SnapshotReceipt(NamedTuple):
    """The receiver's response at the end of a snapshot stream."""

    received_bytes: int
    """The bytes received so far. A broken stream resumes at this offset."""
    installed: bool
    """Whether the snapshot is complete, durable and delivered to the group."""


@dataclass(slots=True)
class PeerCounters:
    """Per-peer transport statistics. The counters never decrease."""

    dropped_queue_full: int = 0
    """Messages that were not queued because the peer's queue was full."""
    dropped_disconnected: int = 0
    """Messages that were queued when the stream broke."""
    connect_failures: int = 0
    snapshots_sent: int = 0
    round_trip_s_last: float = 0.0
    """The latest heartbeat round-trip time in seconds, or 0 before the first response."""
    traffic: Http2Traffic = field(default_factory=Http2Traffic)
    """Bytes sent to and received from the peer, on incoming and outgoing connections."""


class Receiver(Protocol):
    """The host interface that a transport calls, always on the event loop."""

    def receive(self, messages: Sequence[GroupMessage]) -> None:
        """Accepts a batch from a peer. Never blocks; drops the batch if the inbox is full."""

    async def receive_snapshot(self, chunks: AsyncIterator[SnapshotChunk]) -> SnapshotReceipt:
        """Receives one snapshot stream. Raises ValueError if it violates the protocol."""

    def on_unreachable(self, member: int) -> None:
        """Notifies the receiver that messages to `member` were lost."""


class PeerTransport(Protocol):
    """The transport interface that a host calls. Messages may be lost, duplicated or reordered, but never altered."""

    def attach(self, receiver: Receiver) -> None:
        """Sets the receiver of incoming messages. Call it before `run`."""

    def send(self, target: int, messages: Sequence[GroupMessage]) -> None:
        """Queues messages without blocking. Drops and counts them if the peer is unknown or its queue is full."""

    async def send_snapshot(self, target: int, announcement: GroupMessage, source: OpenSnapshotFile) -> bool:
        """Streams a snapshot, resuming a limited number of times. Returns whether the target installed it."""

    async def run(self) -> None:
        """Keeps the connections up until cancelled."""
