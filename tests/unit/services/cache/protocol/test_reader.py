"""Tests the command parser with complete, chunked, inline and malformed input."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.cache.protocol.reader import CommandReader

ARGV = st.lists(
    st.binary(max_size=30) | st.sampled_from([b"\r\n*1\r\n", b"*12345678", b"\r\n:5"]), min_size=1, max_size=4
)


def encode_command(argv: list[bytes]) -> bytes:
    return b"*%d\r\n" % len(argv) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in argv)


@given(st.lists(ARGV, min_size=1, max_size=5), st.lists(st.integers(1, 40), max_size=5))
def test_commands_round_trip_for_any_chunking(commands: list[list[bytes]], cuts: list[int]) -> None:
    data = b"".join(map(encode_command, commands))
    reader = CommandReader()
    read = []
    for cut in cuts:
        read += reader.feed(data[:cut])
        data = data[cut:]
    read += reader.feed(data)
    assert (read, reader.fault, reader.buffered_bytes) == (commands, None, 0)


def test_long_bulk_string_is_read_in_chunks() -> None:
    value = bytes(range(256)) * 1000
    data = encode_command([b"SET", b"a", value]) + b"PING\r\n"
    for size in (1000, len(value), len(data) - 7, len(data) - 8, len(data) - 9):
        reader = CommandReader()
        read = []
        for position in range(0, len(data), size):
            read += reader.feed(data[position : position + size])
        assert read == [[b"SET", b"a", value], [b"PING"]]


@pytest.mark.parametrize(
    ("data", "fault"),
    [
        (b"*100000000\r\n", "invalid multibulk length"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\nfooz\r\n", "expected '$', got 'f'"),
        (b"*2\r\n$3\r\nGET\r\n:5\r\n", "expected '$', got ':'"),
        (b"*2\r\n$3\r\nGET\r\n*1\r\n$1\r\na\r\n", "expected '$', got '*'"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*2\r\n$3\r\nGET\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$600000000\r\n", "invalid bulk length"),
        (b"*2\r\n$3\r\nGET\r\n$134217726\r\n", "a command, transaction or script is limited to 128 MB"),
        (b'SET a "b\r\n', "unbalanced quotes in request"),
        (b"POST / HTTP/1.1\r\nHost: a\r\n\r\nFLUSHALL\r\n", "HTTP requests are not accepted"),
        (b"a" * 70_000, "too big inline request"),
    ],
)
def test_malformed_input_reports_protocol_error(data: bytes, fault: str) -> None:
    reader = CommandReader()
    assert reader.feed(b"PING\r\n" + data) == [[b"PING"]]
    assert str(reader.fault) == fault
    alone = CommandReader()
    assert alone.feed(data) == []
    assert str(alone.fault) == fault


def test_inline_commands_are_parsed() -> None:
    reader = CommandReader()
    assert reader.feed(b"set a 'it\\'s'  \"\\x41\\n\"\r\n\r\nPING\n") == [
        [b"set", b"a", b"it's", b"A\n"],
        [b"PING"],
    ]
