"""Tests of the stream transport between real Raft hosts on loopback servers."""

import asyncio
import random
from collections.abc import AsyncIterator, Container, Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace

import grpc
import grpc.aio
import pytest

from cluster.pb.orrery.raft.v1 import raft_pb2 as pb
from cluster.pb.orrery.raft.v1 import raft_pb2_grpc as pb_grpc
from cluster.raft.core.types import EntryKind, LogEntry, MessageKind, RaftMessage
from cluster.raft.driver import GroupMessage, HostOptions, SnapshotChunk, SnapshotReceipt, wire
from cluster.raft.driver import stream_transport as module
from cluster.raft.driver.peer_streams import SendingStream
from cluster.raft.driver.stream_transport import StreamTransport
from cluster.raft.driver.transport import RepeatedBatch
from cluster.replica import Replica, ReplicaHost
from net.rpc.factories import create_server, listen
from net.rpc.http2.traffic import Http2Traffic
from net.security.authenticated_net import AuthenticatedNet
from net.security.tls import TlsFiles, TlsNet, TlsSection
from orrery.supervision.certificates import CertificateAuthority
from runtime import Net, Runtime
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from runtime.sim import SeededRandomness, SimDisk
from tests.unit.free_ports import free_port
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("instant_snapshots")

OPTIONS = HostOptions(tick_s=0.02, snapshot_log_bytes=3_000, snapshot_size_factor=0.1, trailing_entries=5)
CLUSTER = 7


class Journal:
    """A state machine that records commands in order."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()) -> list[int]:
        self.commands += [command for _, command in commands]
        return [0] * len(commands)

    def snapshot(self) -> Iterator[bytes]:
        yield b"\n".join(self.commands)

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        self.commands = (b"".join([chunk async for chunk in chunks])).split(b"\n")


class Member:
    """A restartable host with its own server."""

    def __init__(self, member: int, addresses: dict[int, str]) -> None:
        self.member = member
        self.addresses = addresses
        self.disk = SimDisk(random.Random(member))
        self.journal = Journal()
        self.replica: Replica[int]

    async def start(self) -> None:
        runtime = Runtime(SystemClock(), SeededRandomness(random.Random(self.member)), self.disk, EventLoopNet())
        self.server = create_server(net=runtime.net)
        self.transport = StreamTransport(
            member_id=self.member,
            cluster_id=CLUSTER,
            addresses=self.addresses,
            net=runtime.net,
            server=self.server,
            random=runtime.random,
        )
        self.host = await ReplicaHost.open(
            runtime, "raft", member_id=self.member, voters=[1, 2, 3], transport=self.transport, options=OPTIONS
        )
        self.journal = Journal()
        self.replica = await self.host.open_replica(1, self.journal)
        port = await listen(self.server, self.addresses.get(self.member) or f"127.0.0.1:{free_port()}")
        self.addresses[self.member] = f"127.0.0.1:{port}"
        self.run = asyncio.create_task(self.host.run())

    async def stop(self) -> None:
        await self.host.stop()
        await self.run
        await self.server.stop(None)
        self.disk.crash()


@pytest.fixture
async def members() -> AsyncIterator[dict[int, Member]]:
    addresses: dict[int, str] = {}
    members = {number: Member(number, addresses) for number in (1, 2, 3)}
    for member in members.values():
        await member.start()
    yield members
    for member in members.values():
        if not member.run.done():
            await member.stop()


@pytest.mark.slow
async def test_replicates_and_reconnects_and_sends_snapshots(members: dict[int, Member]) -> None:
    first = members[1]
    await first.replica.propose(b"one", timeout_s=20)
    await first.replica.read_barrier(timeout_s=20)
    await until(lambda: all(member.journal.commands == [b"one"] for member in members.values()))
    await members[3].stop()
    for number in range(200):
        await first.replica.propose(b"%04d" % number, timeout_s=20)
    await members[3].start()
    await until(lambda: members[3].journal.commands == first.journal.commands)
    assert members[3].host.raft.counters.snapshots_installed >= 1
    assert len(first.journal.commands) == 201
    # The leader may have changed since it sent the snapshot, and it counts the snapshot only after the response.
    peers = [counters for member in members.values() for counters in member.transport.counters.values()]
    await until(lambda: any(counters.round_trip_s_last > 0 for counters in peers))
    await until(lambda: any(counters.snapshots_sent for counters in peers))


async def open_stream(address: str, data: bytes) -> SendingStream:
    """Opens a stream that starts with `data`, and waits until the peer responds or closes it."""
    host, port = address.split(":")
    stream = SendingStream(data, lambda: None, Http2Traffic())
    await EventLoopNet().connect(lambda: stream, host, int(port))
    await until(lambda: stream.has_received_data or stream.lost.done())
    return stream


async def test_rejects_other_cluster_and_malformed_data(members: dict[int, Member]) -> None:
    address = members[1].addresses[1]
    for greeting in (wire.encode_handshake(8, 2), wire.encode_handshake(CLUSTER, 4)):
        assert not (await open_stream(address, greeting)).has_received_data
    good = await open_stream(address, wire.encode_handshake(CLUSTER, 2))
    assert good.has_received_data
    good.write([b"\xff" * wire.HEAD_BYTES])
    await good.lost
    async with grpc.aio.insecure_channel(address) as channel:
        for chunk in (pb.SnapshotChunk(cluster=8), pb.SnapshotChunk(cluster=CLUSTER, offset=5)):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await pb_grpc.RaftStub(channel).InstallSnapshot(iter([chunk]))
            assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT


class UnreachableRecorder:
    """A receiver that only records the members reported as unreachable."""

    def __init__(self) -> None:
        self.members: list[int] = []

    def receive(self, messages: Sequence[GroupMessage]) -> None:
        raise AssertionError

    async def receive_snapshot(self, chunks: AsyncIterator[SnapshotChunk]) -> SnapshotReceipt:
        raise AssertionError

    def on_unreachable(self, member: int) -> None:
        self.members.append(member)


async def test_full_queue_drops_and_counts_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "QUEUE_MESSAGES_MAX", 5)
    transport = StreamTransport(
        member_id=1,
        cluster_id=CLUSTER,
        addresses={2: "127.0.0.1:1"},
        net=EventLoopNet(),
        server=create_server(net=EventLoopNet()),
        random=SeededRandomness(random.Random(1)),
    )
    losses = UnreachableRecorder()
    transport.attach(losses)
    run = asyncio.create_task(transport.run())
    await asyncio.sleep(0)
    heartbeat = GroupMessage(1, RaftMessage(MessageKind.HEARTBEAT, 1, 2))
    transport.send(2, [heartbeat] * 8)
    assert transport.counters[2].dropped_queue_full == 3
    assert losses.members == [2, 2, 2]
    # The address has no listener, so the stream fails and the peer is reported as unreachable again.
    await until(lambda: transport.counters[2].connect_failures > 1)
    assert len(losses.members) > 4
    run.cancel()
    await asyncio.wait([run])


async def test_direct_sends_keep_their_order_and_respect_backpressure() -> None:
    first, second, third = (GroupMessage(group, RaftMessage(MessageKind.HEARTBEAT, 1, 2)) for group in (1, 2, 3))
    batch = RepeatedBatch([first, second])
    written = []
    interrupts = [[third]]

    def write(buffers):
        if interrupts:
            peer.enqueue(interrupts.pop())  # The signal handler of a busy host sends in the middle of a write.
        written.extend(buffers)

    peer = module._Peer(2, SimpleNamespace(counters={2: None}))
    stream = peer._stream = SimpleNamespace(full=False, write=write)
    peer.enqueue(batch)
    assert peer.heartbeat_sent_s is not None
    stream.full = True
    peer.enqueue(batch)
    assert b"".join(written) == b"".join(wire.encode([*batch, third]))
    stream.full = False
    peer.enqueue([third])
    peer.enqueue(batch)
    assert b"".join(written) == b"".join(wire.encode([*batch, third, *batch, third, *batch]))
    assert written[-1] is written[0], "the batch is encoded once"


class ByteCountingReceiver(UnreachableRecorder):
    """A receiver that counts the bytes of received entries."""

    def __init__(self) -> None:
        super().__init__()
        self.entry_bytes = 0

    def receive(self, messages: Sequence[GroupMessage]) -> None:
        self.entry_bytes += sum(len(entry.data) for _, message in messages for entry in message.entries)


@pytest.fixture(params=["clear", "tls"])
def net(request: pytest.FixtureRequest, tmp_path: Path) -> Net:
    if request.param == "clear":
        return EventLoopNet()
    authority = CertificateAuthority(tmp_path)
    issued = authority.issue("member", ("127.0.0.1",))
    files = TlsFiles(TlsSection(str(issued.certificate), str(issued.key), str(authority.certificate)))
    return AuthenticatedNet(TlsNet(EventLoopNet(), files, certificates_required=True), [b"k" * 32], SystemRandomness())


async def test_both_sides_count_the_same_bytes(net: Net) -> None:
    source = SystemRandomness()
    addresses: dict[int, str] = {}
    transports: dict[int, StreamTransport] = {}
    mailboxes = {number: ByteCountingReceiver() for number in (1, 2)}
    runs = []
    servers = []
    for number, mailbox in mailboxes.items():
        server = create_server(net=net)
        transports[number] = StreamTransport(
            member_id=number,
            cluster_id=CLUSTER,
            addresses=addresses,
            net=net,
            server=server,
            random=source,
        )
        transports[number].attach(mailbox)
        addresses[number] = f"127.0.0.1:{await listen(server, '127.0.0.1:0')}"
        await server.start()
        servers.append(server)
        runs.append(asyncio.create_task(transports[number].run()))
    await asyncio.sleep(0)
    size = 100_000
    entries = (LogEntry(1, 1, EntryKind.COMMAND, bytes(size)),)
    for _ in range(10):
        transports[1].send(2, [GroupMessage(1, RaftMessage(MessageKind.APPEND, 1, 2, term=1, entries=entries))])
    await until(lambda: mailboxes[2].entry_bytes == 10 * size)
    sent = transports[1].counters[2].traffic
    received = transports[2].counters[1].traffic
    assert 10 * size < sent.sent_bytes < 10.1 * size
    assert received.received_bytes == sent.sent_bytes
    await until(lambda: sent.received_bytes == received.sent_bytes == len(wire.ANSWER))
    for run in runs:
        run.cancel()
    await asyncio.wait(runs)
    for server in servers:
        await server.stop(None)
