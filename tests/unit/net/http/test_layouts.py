"""Tests that parsing by cached layout gives the same results as parsing line by line."""

import re

import pytest

from net.http.fields import (
    CACHE_ENTRIES_MAX,
    CACHE_KEY_BYTES_MAX,
    FIELD,
    REQUEST_CONTROL_HEADERS,
    RESPONSE_CONTROL_HEADERS,
    CachingHeaderParser,
)
from net.http.layouts import LAYOUT_FIELDS_MAX, LAYOUTS_MAX, LayoutCache, LayoutHeaderParser, layout_pattern
from net.http.message import Headers, HttpError
from tests.unit.net.http.header_blocks import header_blocks


def parse(parser: CachingHeaderParser[Headers], block: bytes, status: int) -> object:
    try:
        fields = parser.parse(block, status)
    except HttpError as error:
        return error.status, error.message
    return vars(fields) | {"is_new": None, "view": (fields.view.fields, fields.view.may_be_sampled)}


@pytest.mark.parametrize(("names", "status"), [(REQUEST_CONTROL_HEADERS, 0), (RESPONSE_CONTROL_HEADERS, 200)])
def test_layout_parser_matches_line_parser(names: frozenset[bytes], status: int) -> None:
    by_layout = LayoutHeaderParser(names)
    by_line = CachingHeaderParser[Headers](lambda fields: Headers.from_lines(fields.lines), names)
    for block in header_blocks(seed=status, count=4000, required=[b"Host"]):
        assert parse(by_layout, block, status) == parse(by_line, block, status), block


def test_split_accepts_exactly_the_valid_fields() -> None:
    cache = LayoutCache(lambda names, _: names)
    valid = b"Ab: cd"
    for byte in range(256):
        for at in range(len(valid) + 1):
            line = b"%b%c%b" % (valid[:at], byte, valid[at:])
            field = FIELD(line)
            expected = field and ([b"x", field[1].lower()], [b"y", field[2]])
            assert cache.split(b"\r\nX: y\r\n" + line) == expected, line


def test_layout_pattern_accepts_exactly_the_blocks_with_its_layout() -> None:
    cache = LayoutCache(lambda _, prefixes: prefixes)
    prefixes = [b"X.: ", b"A+b:"]
    pattern = re.compile(layout_pattern(prefixes))
    valid = b"X.: y\r\nA+b:cd"
    for byte in range(256):
        for at in range(len(valid) + 1):
            for replaced in (0, 1):
                lines = b"%b%c%b" % (valid[:at], byte, valid[at + replaced :])
                split = cache.split(b"\r\n" + lines)
                found = pattern.fullmatch(lines + b"\r\n\r\n")
                assert (found and list(found.groups())) == (split[1] if split and split[0] == prefixes else None), lines


def test_only_repeated_blocks_are_worth_caching() -> None:
    parser = LayoutHeaderParser(REQUEST_CONTROL_HEADERS)
    assert [parser.parse(b"X: %d\r\n\r\n" % number).is_new for number in (1, 2, 1)] == [True, True, False]


def test_cache_is_bounded() -> None:
    cache = LayoutCache(lambda names, _: names)
    assert cache.split(b"\r\na: b" * LAYOUT_FIELDS_MAX) is not None
    assert cache.split(b"\r\na: b" * (LAYOUT_FIELDS_MAX + 1)) is None
    assert cache.split(b"\r\n%b: b" % (b"a" * CACHE_KEY_BYTES_MAX)) is None
    for number in range(2 * CACHE_ENTRIES_MAX):
        head = b"\r\nx-%d: a" % number
        assert cache.split(head) is not None
        assert not cache.is_repeated(head)
        assert len(cache._layouts) <= LAYOUTS_MAX
        assert len(cache._block_hashes) <= CACHE_ENTRIES_MAX
