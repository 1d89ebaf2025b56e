"""Tests of each end of a peer stream, with arbitrarily split input and unresponsive peers."""

import asyncio
from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.raft.core.types import EntryKind, LogEntry, MessageKind, RaftMessage
from cluster.raft.driver import GroupMessage, peer_streams, wire
from cluster.raft.driver.peer_streams import ReceivingStream, SendingStream
from net.rpc import message_stream
from net.rpc.http2.traffic import Http2Traffic
from net.rpc.message_stream import READ_BYTES, RETAINED_BYTES_MAX
from tests.waiting import until


class RecordingTransport(asyncio.Transport):
    """A transport that records the written bytes."""

    def __init__(self) -> None:
        super().__init__()
        self.written = b""
        self.aborted = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.written += data

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def is_closing(self) -> bool:
        return self.aborted

    def abort(self) -> None:
        self.aborted = True


def append(index: int, size: int) -> GroupMessage:
    entries = (LogEntry(index + 1, 1, EntryKind.COMMAND, b"%d" % (index % 10) * size),)
    return GroupMessage(1, RaftMessage(MessageKind.APPEND, 2, 1, 1, index, entries=entries))


async def receive(data: bytes, pieces: list[int]) -> tuple[list[GroupMessage], RecordingTransport, ReceivingStream]:
    """Feeds `data` to a receiving stream in chunks of the sizes in `pieces`. The last size is repeated."""
    arrived: list[GroupMessage] = []
    stream = ReceivingStream({2}, lambda *_: Http2Traffic(), arrived.extend)
    transport = RecordingTransport()
    stream.connection_made(transport)
    at = turn = 0
    while at < len(data) and not transport.aborted:
        buffer = stream.get_buffer(-1)
        assert buffer, "there is always room"
        size = min(pieces[min(turn, len(pieces) - 1)], len(buffer), len(data) - at)
        buffer[:size] = data[at : at + size]
        stream.buffer_updated(size)
        at += size
        turn += 1
    stream.connection_lost(None)
    return arrived, transport, stream


SIZES = st.integers(0, 300) | st.sampled_from([READ_BYTES, 3 * READ_BYTES])


@given(st.lists(SIZES, max_size=5), st.lists(st.integers(1, 400) | st.just(1 << 20), min_size=1, max_size=8))
def test_messages_are_reassembled_from_any_chunk_size(sizes: list[int], pieces: list[int]) -> None:
    sent = [append(index, size) for index, size in enumerate(sizes)]
    stranger = GroupMessage(1, RaftMessage(MessageKind.HEARTBEAT, 3, 1, 1))
    data = b"".join(
        [wire.encode_handshake(1, 2), *wire.encode([*sent[:2], stranger]), wire.PING, *wire.encode(sent[2:])]
    )
    pieces[-1] = max(pieces[-1], len(data) // 1000 + 1)
    arrived, transport, _ = asyncio.run(receive(data, pieces))
    assert arrived == sent
    assert transport.written == 2 * wire.ANSWER


async def test_buffer_shrinks_after_large_message() -> None:
    data = b"".join([wire.encode_handshake(1, 2), *wire.encode([append(0, 2 * RETAINED_BYTES_MAX), append(1, 5)])])
    arrived, _, stream = await receive(data, [1 << 20])
    assert len(arrived) == 2
    assert len(stream.get_buffer(-1)) == READ_BYTES


async def test_malformed_data_aborts_stream() -> None:
    for nonsense in (b"\xff" * wire.HEAD_BYTES, (1000).to_bytes(4, "little") + bytes(1080)):
        arrived, transport, _ = await receive(wire.encode_handshake(1, 2) + nonsense, [1 << 20])
        assert transport.aborted
        assert not arrived


async def test_unanswered_ping_aborts_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(message_stream, "PING_S", 0.01)
    stream = SendingStream(b"hello", lambda: None, Http2Traffic())
    transport = RecordingTransport()
    stream.connection_made(transport)
    stream.data_received(wire.ANSWER)
    while transport.written != b"hello" + wire.PING:  # Polling at an interval could miss this state.
        await asyncio.sleep(0)
    assert not transport.aborted
    await until(lambda: transport.aborted)
    stream.connection_lost(None)
    stream.write([b"nobody hears this"])
    assert transport.written == b"hello" + wire.PING


async def test_missing_greeting_aborts_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_streams, "GREETING_S_MAX", 0.01)
    transport = RecordingTransport()
    ReceivingStream({2}, lambda *_: Http2Traffic(), cast("list[GroupMessage]", []).extend).connection_made(transport)
    await until(lambda: transport.aborted)
