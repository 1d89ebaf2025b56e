"""Tests that the layout-based fast path parses message heads exactly as the full parser does."""

from itertools import cycle

from hypothesis import given
from hypothesis import strategies as st

from cluster.oidc.options import COOKIE_PREFIX
from net.http import HttpLimits
from net.http.fields import CACHE_ENTRIES_MAX
from net.http.reader import IncomingRequest, IncomingResponse, RequestReader, ResponseReader
from services.gateway.proxy.fast_path import FastHeadParser
from services.gateway.proxy.heads import RequestHead, parse_header_lines, request_head_cache, response_head_cache
from services.gateway.routing.aws import HEADER_MARK
from tests.unit.net.http.header_blocks import FIELDS, header_blocks

SPECIAL = b"Content-Length content-length Connection TE Host Transfer-Encoding Upgrade Forwarded".split()
NAMES = st.sampled_from([*SPECIAL, b"Accept", b"X-A", b"Expect", b"Via ", b"", b"x\x00"])
VALUES = st.sampled_from([b"", b"a", b" b ", *b"keep-alive close chunked 5 05 +5 5,5 \x7f \xe9".split()])
LINES = st.lists(st.tuples(NAMES, st.sampled_from([b":", b": ", b":\t"]), VALUES), max_size=5)
HEADS = FastHeadParser()
"""Shared by all examples, to check that cached lines from one do not affect another."""
REQUESTS, REPLIES = request_head_cache(), response_head_cache()


@given(LINES, st.sampled_from([b"Host: a", b"host:b:80", b"Host: a b", b"X: y"]), st.integers(0, 5))
def test_fast_path_requests_match_full_parser(fields: list[tuple[bytes, bytes, bytes]], host: bytes, at: int) -> None:
    lines = [b"".join(field) for field in fields]
    block = b"\r\n".join((*lines[:at], host, *lines[at:], b"", b""))
    found = HEADS.parse_request(block, 100)
    if found is not None:
        (request, *_) = RequestReader(HttpLimits(), REQUESTS).receive(b"POST / HTTP/1.1\r\n" + block)
        assert isinstance(request, IncomingRequest)
        assert request.lives_on
        expected = request.fields.view
        assert (found.host, found.length) == (expected.host, expected.length)
        assert parse_header_lines(found.lines) == parse_header_lines(expected.lines)
        assert (request.fields.is_chunked, request.fields.upgrade, expected.forwarded) == (False, b"", [])


@given(LINES, st.sampled_from([b"HTTP/1.1 200 OK", b"HTTP/1.1 404 ", b"HTTP/1.1 304 X", b"HTTP/1.0 200 OK"]))
def test_fast_path_responses_match_full_parser(lines: list[tuple[bytes, bytes, bytes]], first: bytes) -> None:
    block = b"".join((first, b"\r\n", *(part for line in lines for part in (*line, b"\r\n")), b"\r\n"))
    found = HEADS.parse_response(block)
    if found is not None:
        (reply, *_) = ResponseReader(HttpLimits(), REPLIES).receive(block)
        assert isinstance(reply, IncomingResponse)
        assert reply.lives_on
        assert found.length == reply.fields.length
        assert parse_header_lines(found.lines) == parse_header_lines(reply.fields.view.lines)


GATEWAY_FIELDS = [
    *FIELDS,
    (b"Cookie", [b"a=b", b"a=b; %bx=1" % COOKIE_PREFIX.encode(), b"__Host-%bx=1" % COOKIE_PREFIX.encode()]),
    (b"Authorization", [b"Bearer a", b"AWS k:s", b"Bearer b \t"]),
    (b"X-Request-Id", [b"1", b"a b"]),
    (b"X_User", [b"root"]),
    (b"X-Forwarded-For", [b"10.0.0.1", b"10.0.0.2, 10.0.0.3 "]),
    (b"X_Forwarded_For", [b"10.0.0.1"]),
    (b"Destination", [b"/a"]),
    (b"TE", [b"trailers"]),
]


def observe(head: RequestHead) -> object:
    """Returns everything that later stages can read from a request head."""
    names = [name.lower() for name, _ in GATEWAY_FIELDS]
    return (
        (head.host, head.length, head.lines, head.forwarded, bool(head.may_be_sampled)),
        head.may_be_signed and HEADER_MARK in b"".join(head.get_all(b"authorization")),
        (head.may_have_request_id and head.get_all(b"x-request-id")) or [],
        [(head.get(name), head.get_all(name), head.has_any(frozenset({name.replace(b"_", b"-")}))) for name in names],
        head.fields,
    )


def test_seeded_requests_match_full_parser() -> None:
    heads, limits, accepted = FastHeadParser(), HttpLimits(headers_max=4, body_bytes_max=1 << 64), 0
    for block in header_blocks(seed=1, count=8000, required=[b"Host"], fields=GATEWAY_FIELDS):
        found = heads.parse_request(block, limits.headers_max)
        if found is not None:
            accepted += 1
            (request,) = RequestReader(limits, REQUESTS).receive(b"POST / HTTP/1.1\r\n" + block)
            assert isinstance(request, IncomingRequest), block
            assert (request.lives_on, request.fields.is_chunked, request.fields.upgrade) == (True, False, b""), block
            assert observe(found) == observe(request.fields.view), block
    assert accepted > 1000


def test_seeded_responses_match_full_parser() -> None:
    heads, accepted = FastHeadParser(), 0
    starts = [b"HTTP/1.1 200 OK", b"HTTP/1.1 404 ", b"HTTP/1.1 200 a\nb", b"HTTP/1.1 200 \x00", b"HTTP/1.1 204 X"]
    blocks = header_blocks(seed=2, count=8000, required=[b"Content-Length"], fields=GATEWAY_FIELDS)
    for start, block in zip(cycle(starts), blocks):
        data = b"%b\r\n%b" % (start, block)
        found = heads.parse_response(data)
        if found is not None:
            accepted += 1
            (reply,) = ResponseReader(HttpLimits(), REPLIES).receive(data)
            assert isinstance(reply, IncomingResponse), data
            assert (reply.lives_on, reply.fields.is_chunked) == (True, False), data
            expected = reply.fields.view
            assert (found.status, found.lines, found.length) == (expected.status, expected.lines, expected.length), data
            assert found.may_have_request_id == (expected.get(b"x-request-id") is not None), data
    assert accepted > 400


def test_head_cache_is_bounded() -> None:
    heads = FastHeadParser()
    for number in range(3 * CACHE_ENTRIES_MAX):
        block = b"Host: a\r\nConnection: keep-alive\r\nX-Id: %d\r\nContent-Length: 7\r\n\r\n" % number
        head = heads.parse_request(block, 100)
        assert head is not None
        assert head.lines == b"X-Id: %d\r\n" % number
        assert head.length == 7
        assert block not in heads.requests
        assert heads.parse_request(block, 100) is heads.requests[block]
    assert len(heads.requests) <= CACHE_ENTRIES_MAX
    assert heads.parse_request(b"Host: a\r\nX: a\r\nY: b\r\n\r\n", 2) is None
