"""Tests that the receiving end of a peer stream delivers repeated reads exactly as it delivers new ones."""

from unittest.mock import Mock

from hypothesis import given
from hypothesis import strategies as st

from cluster.raft.core.types import MessageKind, RaftMessage
from cluster.raft.driver import wire
from cluster.raft.driver.peer_streams import REPEATED_READS_MAX, ReceivingStream
from cluster.raft.driver.transport import GroupMessage
from net.rpc.http2.traffic import Http2Traffic


def heartbeat(group: int, context: bytes = b"") -> GroupMessage:
    return GroupMessage(group, RaftMessage(MessageKind.HEARTBEAT, 1, 2, term=1, context=context))


class Connection:
    """A stream from member 1 that has completed its handshake."""

    def __init__(self) -> None:
        self.members = {1}
        self.traffic = Http2Traffic()
        self.received: list[GroupMessage] = []
        self.stream = ReceivingStream(self.members, lambda *_: self.traffic, self.received.extend)
        self.stream._transport = self.transport = Mock(is_closing=lambda: False)
        self.read(wire.encode_handshake(1, 1))

    def read(self, data: bytes) -> None:
        self.stream.get_buffer(-1)[: len(data)] = data
        self.stream.buffer_updated(len(data))


@given(
    st.lists(st.sampled_from([None, heartbeat(1), heartbeat(1), heartbeat(2), heartbeat(1, bytes(42))]), max_size=40),
    st.lists(st.sampled_from([42, 84, 84, 168]), min_size=1),
)
def test_messages_and_pings_arrive_however_reads_repeat(items: list[GroupMessage | None], sizes: list[int]) -> None:
    connection = Connection()
    data = b"".join(wire.PING if item is None else b"".join(wire.encode([item])) for item in items)
    total = wire.GREETING_BYTES + len(data)
    while data:
        for size in sizes:
            if data:
                connection.read(data[:size])
                data = data[size:]
    assert connection.received == [item for item in items if item is not None]
    assert connection.transport.write.call_count == 1 + items.count(None)
    assert connection.traffic.received_bytes == total


def test_repeated_heartbeats_of_a_removed_member_are_dropped() -> None:
    connection = Connection()
    data = b"".join(wire.encode([heartbeat(1)]))
    connection.read(data)
    connection.members.clear()
    connection.read(data)
    assert connection.received == [heartbeat(1)]


def test_few_reads_are_remembered() -> None:
    connection = Connection()
    for group in range(3 * REPEATED_READS_MAX):
        connection.read(b"".join(wire.encode([heartbeat(group)])))
        assert 0 < len(connection.stream._heartbeat_reads) <= REPEATED_READS_MAX
