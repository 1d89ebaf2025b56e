"""Tests that the layout-based fast path parses message heads exactly as the full parser does."""

from itertools import cycle

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.oidc.options import COOKIE_PREFIX
from net.http import HttpLimits
from net.http.fields import CACHE_ENTRIES_MAX
from net.http.reader import IncomingRequest, IncomingResponse, RequestReader, ResponseReader
from services.gateway.proxy import fast_path
from services.gateway.proxy.fast_path import USES_BEFORE_COMPILING, FastHeadParser
from services.gateway.proxy.heads import (
    HEADER_MARK,
    RequestHead,
    parse_header_lines,
    request_head_cache,
    response_head_cache,
)
from tests.unit.net.http.header_blocks import FIELDS, header_blocks
from tests.unit.services.gateway.proxy.local_proxy import read_head, respond_with, running_proxy

SPECIAL = b"Content-Length content-length Connection TE Host Transfer-Encoding Upgrade Forwarded".split()
NAMES = st.sampled_from([*SPECIAL, b"Accept", b"X-A", b"Expect", b"Via ", b"", b"x\x00"])
VALUES = st.sampled_from([b"", b"a", b" b ", *b"keep-alive close chunked 5 05 +5 5,5 \x7f \xe9".split()])
LINES = st.lists(st.tuples(NAMES, st.sampled_from([b":", b": ", b":\t"]), VALUES), max_size=5)
HEADS = FastHeadParser()
"""Shared by all examples, to check that cached lines from one do not affect another."""
REQUESTS = request_head_cache()
REPLIES = response_head_cache()


@given(LINES, st.sampled_from([b"Host: a", b"host:b:80", b"Host: a b", b"X: y"]), st.integers(0, 5))
def test_fast_path_requests_match_full_parser(fields: list[tuple[bytes, bytes, bytes]], host: bytes, at: int) -> None:
    lines = [b"".join(field) for field in fields]
    block = b"\r\n".join((*lines[:at], host, *lines[at:], b"", b""))
    found = HEADS.parse_request(block, 100)
    if found is not None:
        (request, *_) = RequestReader(HttpLimits(), REQUESTS).receive(b"POST / HTTP/1.1\r\n" + block)
        assert isinstance(request, IncomingRequest)
        assert request.keep_alive
        expected = request.fields.view
        assert (found.host, found.length) == (expected.host, expected.length)
        assert parse_header_lines(found.lines) == parse_header_lines(expected.lines)
        assert (request.fields.is_chunked, request.fields.upgrade, expected.forwarded) == (False, b"", [])


@given(LINES, st.sampled_from([b"HTTP/1.1 200 OK", b"HTTP/1.1 404 ", b"HTTP/1.1 304 X", b"HTTP/1.0 200 OK"]))
def test_fast_path_responses_match_full_parser(lines: list[tuple[bytes, bytes, bytes]], first: bytes) -> None:
    block = b"".join((first, b"\r\n", *(part for line in lines for part in (*line, b"\r\n")), b"\r\n"))
    found = HEADS.parse_response(block[:-4])
    if found is not None:
        (reply, *_) = ResponseReader(HttpLimits(), REPLIES).receive(block)
        assert isinstance(reply, IncomingResponse)
        assert reply.keep_alive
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
    heads = FastHeadParser()
    limits = HttpLimits(headers_max=4, body_bytes_max=1 << 64)
    accepted = 0
    for block in header_blocks(seed=1, count=8000, required=[b"Host"], fields=GATEWAY_FIELDS):
        found = heads.parse_request(block, limits.headers_max)
        if found is not None:
            accepted += 1
            (request,) = RequestReader(limits, REQUESTS).receive(b"POST / HTTP/1.1\r\n" + block)
            assert isinstance(request, IncomingRequest), block
            assert (request.keep_alive, request.fields.is_chunked, request.fields.upgrade) == (True, False, b""), block
            assert observe(found) == observe(request.fields.view), block
    assert accepted > 1000


def test_compiled_layouts_match_full_parser(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fast_path, "USES_BEFORE_COMPILING", 1)
    heads = FastHeadParser()
    limits = HttpLimits(body_bytes_max=1 << 64)
    layout = None
    accepted = 0
    for block in header_blocks(seed=3, count=4000, required=[b"Host", b"X-Request-Id"], fields=GATEWAY_FIELDS):
        data = b"POST /a?b HTTP/1.1\r\n" + block
        found = layout.pattern.match(data + b"X: body\r\n\r\n") if layout and layout.pattern else None
        if found and (head := heads.build_request(layout, found.groups()[2:])):
            accepted += 1
            (request,) = RequestReader(limits, REQUESTS).receive(data)
            assert isinstance(request, IncomingRequest), block
            assert (found[1], found[2], found.end()) == (request.method, request.target, len(data)), block
            assert (request.keep_alive, request.fields.is_chunked, request.fields.upgrade) == (True, False, b""), block
            assert observe(head) == observe(request.fields.view), block
        elif head := heads.parse_request(block, limits.headers_max):
            layout = head.layout
    assert accepted > 300


def test_only_a_frequent_layout_is_compiled() -> None:
    heads = FastHeadParser()
    for number in range(1, USES_BEFORE_COMPILING + 1):
        head = heads.parse_request(b"Host: a\r\nX-Request-Id: %d\r\n\r\n" % number, 100)
        assert (head.layout.pattern is not None) == (number == USES_BEFORE_COMPILING)


def test_layouts_that_become_frequent_together_are_compiled_one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fast_path, "USES_BEFORE_COMPILING", 10)
    heads = FastHeadParser()
    blocks = [b"Host: a\r\nX-Request-Id: 1\r\nX-%d: a\r\n\r\n" % number for number in range(5)]
    compiled = [sum(heads.parse_request(block, 100).layout.pattern is not None for block in blocks) for _ in range(20)]
    assert compiled[8:11] == [0, 1, 1]
    assert compiled[-1] == len(blocks)


@pytest.mark.parametrize(
    ("target", "host", "value", "status"),
    [
        (b"/b", b"b", b"2 ", 200),
        (b"/" + b"b" * 100, b"a", b"2", 414),
        (b"/b", b"a", b"2" * 300, 431),
        (b"/b", b"a/b", b"2", 400),
        (b"/b", b"a", b"2\nContent-Length: 1", 400),
        (b"/b#c", b"a", b"2", 400),
    ],
)
async def test_compiled_layouts_keep_all_checks(
    monkeypatch: pytest.MonkeyPatch, target: bytes, host: bytes, value: bytes, status: int
) -> None:
    monkeypatch.setattr(fast_path, "USES_BEFORE_COMPILING", 1)
    request = b"GET %b HTTP/1.1\r\nHost: %b\r\nX-Request-Id: %b\r\n\r\n"
    seen = []
    serve = respond_with(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", seen)
    async with running_proxy(serve, limits=HttpLimits(target_bytes_max=100, header_bytes_max=300)) as run:
        reader, writer = await run.connect()
        writer.write(request % (b"/a", b"a", b"1"))
        await read_head(reader)
        monkeypatch.setattr(run.proxy.plain_heads, "parse_request", lambda *_: None)
        if status == 200:
            monkeypatch.setattr(RequestReader, "receive", None)  # Only the pattern can parse the request.
        writer.write(request % (target, host, value))
        assert (await read_head(reader)).startswith(b"HTTP/1.1 %d " % status)
        writer.close()
    assert len(seen) == 1 + (status == 200)
    assert status != 200 or seen[1].startswith(b"GET /b HTTP/1.1\r\nhost: b\r\nX-Request-Id: 2 \r\n")


def test_seeded_responses_match_full_parser() -> None:
    heads = FastHeadParser()
    accepted = 0
    starts = [b"HTTP/1.1 200 OK", b"HTTP/1.1 404 ", b"HTTP/1.1 200 a\nb", b"HTTP/1.1 200 \x00", b"HTTP/1.1 204 X"]
    blocks = header_blocks(seed=2, count=8000, required=[b"Content-Length"], fields=GATEWAY_FIELDS)
    for start, block in zip(cycle(starts), blocks):
        data = b"%b\r\n%b" % (start, block)
        found = heads.parse_response(data[:-4])
        if found is not None:
            accepted += 1
            (reply,) = ResponseReader(HttpLimits(), REPLIES).receive(data)
            assert isinstance(reply, IncomingResponse), data
            assert (reply.keep_alive, reply.fields.is_chunked) == (True, False), data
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
