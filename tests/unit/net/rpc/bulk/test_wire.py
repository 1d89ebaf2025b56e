"""Bulk messages decode identically however the input is split, and malformed input is rejected."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from net.rpc.bulk import wire
from net.rpc.bulk.wire import FIXED_BYTES, BulkMessageKind
from net.rpc.message_stream import INITIAL_READ_BYTES, READ_BYTES, MessageBuffer

SIZES = st.integers(0, 300) | st.sampled_from([INITIAL_READ_BYTES, READ_BYTES, 3 * READ_BYTES])


@given(st.lists(st.tuples(st.binary(max_size=9), SIZES), max_size=5), st.lists(st.integers(1, 1 << 20), min_size=1))
def test_messages_are_reassembled_from_any_chunk_size(sent: list[tuple[bytes, int]], pieces: list[int]) -> None:
    data = b"".join(
        bytes(part)
        for call, (head, size) in enumerate(sent)
        for part in wire.encode(BulkMessageKind.REQUEST, call, head, [b"%d" % call * size], method=3, timeout_ms=5)
    )
    pieces[-1] = max(pieces[-1], len(data) // 1000 + 1)
    buffer = MessageBuffer(wire.message_size)
    messages = []
    at = turn = 0
    while at < len(data):
        room = buffer.free_space()
        size = min(pieces[min(turn, len(pieces) - 1)], len(room), len(data) - at)
        assert size, "there is always room"
        room[:size] = data[at : at + size]
        messages += [wire.decode(message) for message in buffer.extract_messages(size)]
        at += size
        turn += 1
    assert [(m.kind, m.call, m.method, m.timeout_ms, m.head, bytes(m.payload)) for m in messages] == [
        (BulkMessageKind.REQUEST, call, 3, 5, head, b"%d" % call * size) for call, (head, size) in enumerate(sent)
    ]


def test_read_buffer_grows_only_after_a_read_fills_it() -> None:
    message = b"".join(map(bytes, wire.encode(BulkMessageKind.REQUEST, 1, b"head", [], method=3, timeout_ms=5)))
    buffer = MessageBuffer(wire.message_size)

    def receive(data: bytes) -> list[bytes]:
        buffer.free_space()[: len(data)] = data
        return [bytes(each) for each in buffer.extract_messages(len(data))]

    count = INITIAL_READ_BYTES // len(message) + 1
    for _ in range(count):
        assert receive(message) == [message]
    assert len(buffer.free_space()) == INITIAL_READ_BYTES
    burst = message * count
    assert receive(burst[:INITIAL_READ_BYTES]) + receive(burst[INITIAL_READ_BYTES:]) == [message] * count
    assert len(buffer.free_space()) == READ_BYTES


@given(st.binary(min_size=FIXED_BYTES, max_size=FIXED_BYTES + 50))
def test_arbitrary_bytes_decode_or_raise_value_error(data: bytes) -> None:
    buffer = bytearray(data)
    try:
        size = wire.message_size(buffer, 0, len(buffer))
        assert FIXED_BYTES <= size <= FIXED_BYTES + wire.HEAD_BYTES_MAX + wire.PAYLOAD_BYTES_MAX
        if size <= len(buffer):
            wire.decode(memoryview(buffer)[:size])
    except ValueError:
        pass


def test_oversized_payload_is_rejected_from_header() -> None:
    with pytest.raises(ValueError, match="payload"):
        wire.message_size(bytearray((wire.PAYLOAD_BYTES_MAX + 1).to_bytes(4, "little") + bytes(20)), 0, FIXED_BYTES)
