"""The peer transport: one long-lived message stream per peer and direction, and gRPC for snapshots.

Each host opens its own stream to every peer and only sends on it; responses arrive on the peer's stream. A broken
stream is reopened with jittered backoff, and the peer's name is resolved again. Messages queued for a broken stream are
dropped: Raft resends them, and fresh messages are more useful than stale ones.

Streams and gRPC share one port, whose server recognizes the streams by their first bytes.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Mapping, Sequence

import grpc
import grpc.aio

from cluster.pb.orrery.raft.v1 import raft_pb2 as pb
from cluster.pb.orrery.raft.v1 import raft_pb2_grpc as pb_grpc
from cluster.raft.core.types import REPLY_OPTIONAL, MessageKind
from cluster.raft.driver import wire
from cluster.raft.driver.busy_peers import is_marked_busy
from cluster.raft.driver.peer_streams import ReceivingStream, SendingStream
from cluster.raft.driver.snapshots import OpenSnapshotFile
from cluster.raft.driver.transfer import stream_snapshot
from cluster.raft.driver.transport import (
    GroupMessage,
    PeerCounters,
    Receiver,
    RepeatedBatch,
    SnapshotChunk,
    SnapshotReceipt,
)
from net.http.address import split_address
from net.resilience import Backoff
from net.rpc.factories import create_channel
from net.rpc.grpc import Server
from net.rpc.http2.traffic import Http2Traffic
from runtime import Net, Randomness

QUEUE_BYTES_MAX = 64 << 20
"""The maximum bytes of log entries queued for one peer. The queue shares this data with the log."""
QUEUE_MESSAGES_MAX = 65_536
BATCH_BYTES_MAX = 2 << 20
"""Maximum bytes of Raft entry data in one socket write. A single message may exceed it."""
CONNECT_S_MAX = 5.0
BACKOFF = Backoff(base_delay_s=0.05, delay_s_max=2.0)


class StreamTransport:
    """The production PeerTransport, which sends Raft messages to peers over network streams."""

    def __init__(
        self,
        *,
        member_id: int,
        cluster_id: int,
        addresses: Mapping[int, str],
        net: Net,
        server: Server,
        random: Randomness,
        on_round_trip: Callable[[int, float], None] | None = None,
    ) -> None:
        """Registers the transport with `server`, which must use Orrery's own gRPC engine and is started by the caller.

        `addresses` maps member IDs, possibly including the local one, to addresses. It is read on each connect, so the
        caller may modify it. `on_round_trip` receives (peer, seconds) for each heartbeat response.
        """
        self.member_id = member_id
        self.cluster_id: int | None = cluster_id
        """The cluster ID that peers must present. If None, all streams are rejected."""
        self.on_other_cluster: Callable[[int], None] = lambda cluster_id: None
        """A callback that receives the cluster ID of a known member whose stream was rejected for a different ID."""
        self.counters: defaultdict[int, PeerCounters] = defaultdict(PeerCounters)
        self.addresses = addresses
        """The peer addresses by member ID. Messages from any other sender are dropped."""
        self._net = net
        self._random = random
        self._on_round_trip = on_round_trip
        self._receiver: Receiver | None = None
        self._peers: dict[int, _Peer] = {}
        self._incoming: dict[int, ReceivingStream] = {}
        self._running = False
        self._ended = False
        pb_grpc.add_RaftServicer_to_server(_Servicer(self), server)
        server.add_protocol(wire.GREETING, lambda: ReceivingStream(addresses, self._on_handshake, self._on_messages))

    def attach(self, receiver: Receiver) -> None:
        self._receiver = receiver

    def change_cluster_id(self, cluster_id: int | None) -> None:
        """Aborts all streams. New ones must have this cluster ID; with None, no stream is opened or accepted."""
        self.cluster_id = cluster_id
        for stream in self._incoming.values():
            stream.abort()
        for peer in self._peers.values():
            peer.disconnect()

    def send(self, target: int, messages: Sequence[GroupMessage]) -> None:
        peer = self._peers.get(target)
        if peer is None:
            if target not in self.addresses or target == self.member_id or not self._running:
                self.counters[target].dropped_disconnected += len(messages)
                return
            peer = self._peers[target] = _Peer(target, self)
            peer.task = asyncio.get_running_loop().create_task(peer.keep_connected(), name=f"raft-peer-{target}")
        peer.enqueue(messages)

    async def send_snapshot(self, target: int, announcement: GroupMessage, source: OpenSnapshotFile) -> bool:
        address = self.addresses.get(target)
        cluster_id = self.cluster_id
        if address is None or cluster_id is None:
            return False

        async def open_stream(chunks: AsyncIterator[SnapshotChunk]) -> SnapshotReceipt:
            async def encode_chunks() -> AsyncIterator[pb.SnapshotChunk]:
                async for chunk in chunks:
                    yield wire.encode_chunk(cluster_id, chunk)

            channel = create_channel(address, net=self._net, random=self._random)
            self.count_member_traffic(channel, target)
            try:
                response = await pb_grpc.RaftStub(channel).InstallSnapshot(encode_chunks())
                return wire.decode_snapshot_response(response)
            except grpc.aio.AioRpcError as error:
                raise ConnectionError(error.details()) from error
            finally:
                await channel.close()

        installed = await stream_snapshot(open_stream, announcement, source)
        if installed:
            self.counters[target].snapshots_sent += 1
        return installed

    async def run(self) -> None:
        self._running = True
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            self._running = False
            self._ended = True
            for stream in self._incoming.values():
                stream.abort()
            tasks = [peer.task for peer in self._peers.values() if peer.task is not None]
            self._peers.clear()
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks)

    def is_disconnected(self, member: int) -> bool:
        """Returns whether a member's stream to this one has closed and has not been replaced."""
        return member in self._incoming and self._incoming[member].is_closed

    def heartbeat_delay_s(self, member: int) -> float:
        """Returns the age of the oldest heartbeat whose required reply has not arrived, or 0 if there is none."""
        sent_s = self._peers[member].heartbeat_sent_s if member in self._peers else None
        return 0.0 if sent_s is None else asyncio.get_running_loop().time() - sent_s

    # Used by the classes below

    @property
    def receiver(self) -> Receiver | None:
        """The Raft host that receives incoming messages, or None while the transport is not running."""
        return self._receiver if self._running else None

    async def connect(self, target: int, writable: Callable[[], None]) -> SendingStream:
        """Opens a stream to a peer. Raises KeyError if its address was removed, or OSError."""
        host, port = split_address(self.addresses[target])
        cluster_id = self.cluster_id
        if cluster_id is None:
            raise ConnectionError("the cluster ID is changing")
        greeting = wire.encode_handshake(cluster_id, self.member_id)
        stream = SendingStream(greeting, writable, self.counters[target].traffic)
        async with asyncio.timeout(CONNECT_S_MAX):
            await self._net.connect(lambda: stream, host, port)
        if cluster_id != self.cluster_id:
            stream.abort()
            raise ConnectionError("the cluster ID has changed")
        return stream

    def count_member_traffic(self, carrier: object, member: int) -> None:
        """Counts the traffic of `carrier`, a channel or a call's connection, as traffic with `member`."""
        carrier.count_traffic(self.counters[member].traffic)  # type: ignore[attr-defined]  # of our own engine

    def backoff_s(self, failures: int) -> float:
        return BACKOFF.delay_s(failures, self._random)

    def report_unreachable(self, target: int) -> None:
        if self._receiver is not None and self._running:
            self._receiver.on_unreachable(target)

    def _on_handshake(self, stream: ReceivingStream, cluster_id: int, source: int) -> Http2Traffic | None:
        if source not in self.addresses or self._ended:
            return None
        if cluster_id != self.cluster_id:
            self.on_other_cluster(cluster_id)
            return None
        previous = self._incoming.get(source)
        if previous is not None:
            # The previous stream may be half-open.
            previous.abort()
        self._incoming[source] = stream
        return self.counters[source].traffic

    def _on_messages(self, messages: list[GroupMessage]) -> None:
        receiver = self._receiver
        if receiver is None or not self._running:
            return
        source = messages[0].message.source
        last = messages[-1].message
        # Testing `reject` first saves a call for most messages.
        if last.reject and is_marked_busy(last) and source in self._peers:
            self._peers[source].keep_alive()
        for _, message in messages:
            if message.kind is MessageKind.HEARTBEAT_REPLY:
                self._on_heartbeat_reply(source)
                break
        receiver.receive(messages)

    def _on_heartbeat_reply(self, source: int) -> None:
        peer = self._peers.get(source)
        if peer is not None and peer.heartbeat_sent_s is not None:
            elapsed = asyncio.get_running_loop().time() - peer.heartbeat_sent_s
            peer.heartbeat_sent_s = None
            self.counters[source].round_trip_s_last = elapsed
            if self._on_round_trip is not None:
                self._on_round_trip(source, elapsed)


class _Peer:
    """The sending side for one peer: a bounded queue, and the stream that drains it."""

    def __init__(self, target: int, transport: StreamTransport) -> None:
        self.task: asyncio.Task[None] | None = None
        self.heartbeat_sent_s: float | None = None
        """The time at which the oldest unanswered heartbeat that requires a reply was queued."""
        self._target = target
        self._transport = transport
        self._counters = transport.counters[target]
        self._queue: deque[tuple[GroupMessage, int]] = deque()
        """The unsent messages, each with the size of its entries' data. `_bytes` is the sum of the sizes."""
        self._bytes = 0
        self._stream: SendingStream | None = None
        self._is_sending = False
        """A reentrancy guard: a blocked host's signal handler may queue heartbeats in the middle of a send."""

    def enqueue(self, messages: Sequence[GroupMessage]) -> None:
        """Queues messages, drops and counts those that do not fit, and sends as much as the stream accepts."""
        if self.heartbeat_sent_s is None:
            for _, message in messages:
                if message.kind is MessageKind.HEARTBEAT and message.reject_hint != REPLY_OPTIONAL:
                    self.heartbeat_sent_s = asyncio.get_running_loop().time()
                    break
        if not self._queue and self._try_send_directly(messages):
            return
        for item in messages:
            message = item.message
            size = sum([len(entry.data) for entry in message.entries]) if message.entries else 0
            exceeds_bytes_max = self._queue and self._bytes + size > QUEUE_BYTES_MAX  # An empty queue accepts any size.
            if len(self._queue) >= QUEUE_MESSAGES_MAX or exceeds_bytes_max:
                self._counters.dropped_queue_full += 1
                self._transport.report_unreachable(self._target)
                continue
            self._queue.append((item, size))
            self._bytes += size
        self._drain_queue()

    def disconnect(self) -> None:
        """Aborts the stream. `keep_connected` opens a new one."""
        if self._stream is not None:
            self._stream.abort()

    def keep_alive(self) -> None:
        """Keeps the stream open although the peer, which is busy, does not answer its pings."""
        if self._stream is not None:
            self._stream.record_peer_activity(0)

    def _try_send_directly(self, messages: Sequence[GroupMessage]) -> bool:
        """Writes a batch that never needs to be split, if the stream accepts data. The queue must be empty."""
        stream = self._stream
        if stream is None or stream.full or self._is_sending:
            return False
        if isinstance(messages, RepeatedBatch):
            encoded = messages.encoded or wire.encode(messages)
            messages.encoded = encoded
        elif len(messages) == 1:
            encoded = wire.encode(messages)
        else:
            return False
        self._is_sending = True
        stream.write(encoded)
        self._is_sending = False
        if self._queue:  # The signal handler queued heartbeats during the write.
            self._drain_queue()
        return True

    def _drain_queue(self) -> None:
        if self._is_sending:
            return
        stream = self._stream
        queue = self._queue
        self._is_sending = True
        while queue and stream is not None and not stream.full:
            messages: list[GroupMessage] = []
            size = 0
            while queue and size < BATCH_BYTES_MAX:
                item, item_size = queue.popleft()
                messages.append(item)
                size += item_size
            self._bytes -= size
            stream.write(wire.encode(messages))
        self._is_sending = False

    async def keep_connected(self) -> None:
        failures = 0
        while True:
            failures += 1  # An attempt counts as failed unless the peer responds.
            try:
                stream = self._stream = await self._transport.connect(self._target, self._drain_queue)
                try:
                    self._drain_queue()
                    await stream.lost
                finally:
                    self._stream = None
                    stream.abort()
                if stream.has_received_data:
                    failures = 0
            except KeyError:  # The peer's address was removed.
                return
            except OSError:
                pass
            if failures > 0:
                self._counters.connect_failures += 1
            self._drop_queue()
            self._transport.report_unreachable(self._target)
            await asyncio.sleep(self._transport.backoff_s(failures))

    def _drop_queue(self) -> None:
        self._counters.dropped_disconnected += len(self._queue)
        self._queue.clear()
        self._bytes = 0
        self.heartbeat_sent_s = None


class _Servicer(pb_grpc.RaftServicer):
    """The gRPC service that receives snapshots."""

    def __init__(self, transport: StreamTransport) -> None:
        self._transport = transport

    async def InstallSnapshot(  # noqa: N802
        self, request_iterator: AsyncIterator[pb.SnapshotChunk], context: "grpc.aio.ServicerContext[object, object]"
    ) -> pb.SnapshotReceipt:
        receiver = self._transport.receiver
        if receiver is None:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the Raft host is not running")
        try:
            receipt = await receiver.receive_snapshot(self._decode_chunks(request_iterator, context))
            return wire.encode_snapshot_response(receipt)
        except ValueError as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))

    async def _decode_chunks(
        self, request_iterator: AsyncIterator[pb.SnapshotChunk], context: "grpc.aio.ServicerContext[object, object]"
    ) -> AsyncIterator[SnapshotChunk]:
        first = True
        async for chunk in request_iterator:
            if first and chunk.cluster != self._transport.cluster_id:
                raise ValueError(f"this is not cluster {chunk.cluster}")
            first = False
            decoded = wire.decode_chunk(chunk)
            if decoded.announcement is not None:
                source = decoded.announcement.message.source
                if source not in self._transport.addresses:
                    raise ValueError(f"{source:x} is not a member")
                self._transport.count_member_traffic(context, source)
            yield decoded
