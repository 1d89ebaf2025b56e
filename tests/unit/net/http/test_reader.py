"""The HTTP parser gives the same result however its input is split, and accepts nothing that llhttp, a strict parser,
would parse differently.
"""

from collections.abc import Sequence
from contextlib import suppress

import httptools
import pytest
from hypothesis import given
from hypothesis import strategies as st

from net.http import HttpError, HttpLimits
from net.http.fields import CACHE_ENTRIES_MAX, REQUEST_CONTROL_HEADERS, RESPONSE_CONTROL_HEADERS, CachingHeaderParser
from net.http.reader import (
    CLOSED,
    COMPLETE,
    TRANSITIONS,
    IncomingRequest,
    IncomingResponse,
    InvalidTransition,
    MessageEnd,
    MessageReader,
    RequestReader,
    ResponseReader,
)
from tests.unit.mutations import mutations_of

LIMITS = HttpLimits(target_bytes_max=50, header_bytes_max=2_000, headers_max=10, body_bytes_max=100)
KNOWN = CachingHeaderParser[None](lambda _: None, REQUEST_CONTROL_HEADERS)
"""Header cache shared by all examples, to verify that one message cannot affect another."""
KNOWN_REPLIES = CachingHeaderParser[None](lambda _: None, RESPONSE_CONTROL_HEADERS)

Message = tuple[object, ...]


def read(reader: MessageReader[None], data: bytes, step: int = 0) -> tuple[list[Message], int]:
    """Parses `data` in chunks of `step` bytes. Returns the messages (method and target or status, keep-alive, headers,
    body, trailers), and the status of a fatal error or 0.
    """
    found: list[list[object]] = []

    def take(events: Sequence[object]) -> int:
        for event in events:
            if isinstance(event, IncomingRequest):
                found.append([event.method, event.target, event.keep_alive, event.fields.lines, b"", ()])
            elif isinstance(event, IncomingResponse):
                found.append([event.status, event.keep_alive, event.fields.lines, b"", ()])
            elif isinstance(event, bytes):
                found[-1][-2] += event  # type: ignore[operator]
            elif isinstance(event, MessageEnd):
                found[-1][-1] = tuple(event.trailers)
            elif isinstance(event, HttpError):
                return event.status
        return (
            take(reader.start_next_message()) if reader.has_pipelined_data and isinstance(reader, RequestReader) else 0
        )

    status = 0
    for at in range(0, len(data), step or len(data) or 1):
        if reader.state is COMPLETE and isinstance(reader, RequestReader):
            status = status or take(reader.start_next_message())
        status = status or take(reader.receive(data[at : at + (step or len(data))]))
    return [tuple(message) for message in found], status


def requests_in(data: bytes, step: int = 0) -> tuple[list[Message], int]:
    return read(RequestReader(LIMITS, KNOWN), data, step)


REQUESTS = [
    b"GET /a?b=c HTTP/1.1\r\nHost: a\r\nX: 1\r\n\r\n",
    b"DELETE / HTTP/1.1\r\nHost: a\r\nX: 1\r\n\r\n",
    b"POST /a HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab",
    b"POST /a HTTP/1.1\r\nHost: a\r\nContent-Length: 101\r\n\r\n" + b"a" * 101,
    b"POST /a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1;x=y\r\nc\r\n0\r\nSum: 1\r\n\r\n",
    b"POST /a HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\nab",
    b"GET /a HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
    b"GET /a HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n",
    b"GET /a HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\nab",
    b"GET /" + b"a" * 50 + b" HTTP/1.1\r\nHost: a\r\nX: 1\r\n\r\n",
    b"GET /a HTTP/1.0\r\nX: 1\r\n\r\n",
    b"BREW /a HTTP/1.1\r\nHost: a\r\nX: 1\r\n\r\n",
]
ALL = st.lists(st.sampled_from(REQUESTS) | mutations_of(*REQUESTS), max_size=4).map(b"".join)


@given(ALL, st.integers(1, 300))
def test_parsing_is_independent_of_chunk_size(data: bytes, step: int) -> None:
    found, status = requests_in(data, 1)
    # After the first pass, headers may come from the cache.
    for again, fault in (requests_in(data, step), *(requests_in(data) for _ in range(3))):
        assert again == found
        assert bool(fault) is bool(status), "of two faults, another one may be found first"


class Llhttp:
    """A request as parsed by llhttp."""

    def __init__(self, data: bytes) -> None:
        self.target = self.body = b""
        self.fields: list[bytes] = []
        self.is_whole = self.keep_alive = False
        self._parser = httptools.HttpRequestParser(self)
        with suppress(httptools.HttpParserUpgrade):
            self._parser.feed_data(data)
        self.method = self._parser.get_method()

    def on_url(self, url: bytes) -> None:
        self.target += url

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self.is_whole:
            self.fields.append(name + b":" + value)

    def on_headers_complete(self) -> None:
        self.keep_alive = self._parser.should_keep_alive()
        self.is_whole = True

    def on_body(self, body: bytes) -> None:
        self.body += body


@given(mutations_of(*REQUESTS))
def test_accepted_requests_parse_identically_in_llhttp(data: bytes) -> None:
    reader = RequestReader(LIMITS, KNOWN)
    found, status = read(reader, data)
    if status or len(found) != 1 or reader.state is not COMPLETE or reader.has_pipelined_data:
        return
    try:
        other = Llhttp(data)
    except httptools.HttpParserInvalidMethodError:
        return  # llhttp accepts only a fixed list of methods.
    method, target, keep_alive, lines, body, _ = found[0]
    assert (other.method, other.target, other.keep_alive) == (method, target, keep_alive)
    assert isinstance(lines, list)
    assert other.fields == [name + b":" + value.lstrip(b"\t ") for name, _, value in (x.partition(b":") for x in lines)]
    assert other.body in (body, b"")  # llhttp reads no body after an Upgrade header.


def replies_in(raw: bytes, method: bytes = b"GET", step: int = 0) -> tuple[list[Message], int, str]:
    reader = ResponseReader(LIMITS, KNOWN_REPLIES)
    reader.expect_response(method)
    return *read(reader, raw, step), reader.state


STEPS = pytest.mark.parametrize("step", [0, 1, 3])


@STEPS
@pytest.mark.parametrize(
    ("raw", "status", "body", "keep_alive"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", 200, b"ok", True),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok", 200, b"ok", False),
        (b"HTTP/1.1 204 No Content\r\n\r\n", 204, b"", True),
        (b"HTTP/1.1 304 Not Modified\r\nContent-Length: 7\r\n\r\n", 304, b"", True),
        (b"HTTP/1.0 429 Slow\r\n\r\nslow down", 429, b"slow down", False),
        (b"HTTP/1.1 301 Moved\r\nLocation: http://b\r\nContent-Length: 0\r\n\r\n", 301, b"", True),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n", 200, b"abc", True),
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\nA: b\r\n\r\nHTTP/1.1 404\r\n\r\n", 404, b"", True),
        (b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n", 101, b"", True),
    ],
)
def test_replies(raw: bytes, status: int, body: bytes, keep_alive: bool, step: int) -> None:
    for _ in range(3):
        found, fault, state = replies_in(raw, step=step)
        assert (*found[-1][:2], found[-1][3], fault) == (status, keep_alive, body, 0)
        assert "close" in TRANSITIONS[state], "with the connection's end, it is whole"


@STEPS
def test_head_response_has_no_body(step: int) -> None:
    assert replies_in(b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n", b"HEAD", step)[1:] == (0, COMPLETE)


@STEPS
@pytest.mark.parametrize(
    ("raw", "match"),
    [
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\nx", "malformed"),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "malformed"),
        (b"\x00\x00\x00\x04\x00\x00\x00\x00\x00", "malformed"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n", "malformed"),
        (b"HTTP/1.1 200 OK\r\n" + b"A: b\r\n" * 11 + b"\r\n", "too many header"),
        (b"HTTP/1.1 200 OK\r\nA: " + b"b" * 3_000 + b"\r\n\r\n", "too large"),
        (b"HTTP/1.1 200 OK\r\nA: " + b"b" * 3_000, "too large"),
        (b"HTTP/1.1 100 Continue\r\n\r\n" * 9, "interim"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 101\r\n\r\n", "larger than 100"),
        (b"HTTP/1.1 200 OK\r\n\r\n" + b"a" * 101, "larger than 100"),
    ],
)
def test_malformed_responses_are_rejected(raw: bytes, match: str, step: int) -> None:
    reader = ResponseReader(LIMITS, KNOWN_REPLIES)
    reader.expect_response(b"GET")
    events = [
        event for at in range(0, len(raw), step or len(raw)) for event in reader.receive(raw[at:][: step or None])
    ]
    assert isinstance(events[-1], HttpError)
    assert match in events[-1].message
    assert (reader.state, reader.receive(b"HTTP/1.1 200 OK\r\n\r\n")) == (CLOSED, ())


@pytest.mark.parametrize("raw", [REQUESTS[0][:9], REQUESTS[2][:-1], REQUESTS[4][:-2]])
def test_truncated_message_is_not_complete(raw: bytes) -> None:
    for end in ("receive_eof", "start_next_message", "switch_protocol"):
        reader = RequestReader(LIMITS, KNOWN)
        reader.receive(raw)
        with pytest.raises(InvalidTransition):
            getattr(reader, end)()


def test_header_cache_is_bounded() -> None:
    known = CachingHeaderParser[None](lambda _: None, REQUEST_CONTROL_HEADERS)
    reader = RequestReader(LIMITS, known)
    for number in range(3 * CACHE_ENTRIES_MAX):
        for _ in range(4):
            reader.receive(b"GET /%d HTTP/1.1\r\nHost: a\r\nX: %d\r\n\r\n" % (number, number))
            reader.start_next_message()
        assert (
            number < CACHE_ENTRIES_MAX
            or len(known.heads) + len(known.requests) + len(known.targets) <= 3 * CACHE_ENTRIES_MAX
        )
    assert b"GET /%d HTTP/1.1\r\nHost: a\r\nX: %d\r\n\r\n" % (number, number) in known.heads
