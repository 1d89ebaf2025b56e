"""Tests that every parser excludes trailing whitespace from field values (RFC 9110, 5.5)."""

from collections.abc import Callable

import pytest

from net.http import HttpError, HttpLimits
from net.http.connection import new_request_header_parser
from net.http.inline import SimplePostParser
from net.http.layouts import LAYOUT_FIELDS_MAX
from net.http.message import Headers
from net.http.reader import MessageEnd, RequestReader
from net.http.server import is_public_host

REQUEST = b"POST / HTTP/1.1\r\nHost: 127.0.0.1 \r\nContent-Length: 4\t\r\n%b\r\n\r\nbody"


def receive(data: bytes) -> list:
    return list(RequestReader(HttpLimits(), new_request_header_parser()).receive(data))


def by_layout(line: bytes) -> Headers:
    head, body, _ = receive(REQUEST % line)
    assert body == b"body"
    return head.fields.view


def by_line(line: bytes) -> Headers:
    return by_layout(b"A: b\r\n" * LAYOUT_FIELDS_MAX + line)


def inline(line: bytes) -> Headers:
    return SimplePostParser(HttpLimits()).parse(REQUEST % line).headers


PARSERS = pytest.mark.parametrize("parse", [by_layout, by_line, inline])


@PARSERS
@pytest.mark.parametrize(
    ("sent", "value"), [(b"a  b \t ", "a  b"), (b" \t", ""), (b"\xc3\xa0 ", "\xc3\xa0"), (b"\xc3\x85", "\xc3\x85")]
)
def test_only_spaces_and_tabs_are_stripped(parse: Callable[[bytes], Headers], sent: bytes, value: str) -> None:
    assert parse(b"X: " + sent).get_all("x") == [value]


@PARSERS
def test_handlers_see_the_values_that_the_parser_acts_on(parse: Callable[[bytes], Headers]) -> None:
    headers = parse(b"traceparent: 00-%b-%b-01 " % (b"1" * 32, b"2" * 16))
    assert (headers.get("host"), headers.get("content-length")) == ("127.0.0.1", "4")
    assert not is_public_host(headers.get("host"))
    assert headers.may_be_sampled


def test_trailers_are_stripped() -> None:
    events = receive(b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked \r\n\r\n0\r\nX: a \t\r\n\r\n")
    assert events[-1] == MessageEnd([(b"X", b"a")])


@pytest.mark.parametrize("line", [b"Transfer-Encoding: chunked ", b"Content-Length: 4 ", b"X : a", b"X: a\x0b"])
def test_whitespace_hides_no_framing_conflict_or_malformed_field(line: bytes) -> None:
    assert SimplePostParser(HttpLimits()).parse(REQUEST % line) is None
    (error,) = receive(REQUEST % line)
    assert isinstance(error, HttpError)
    assert error.status == 400
