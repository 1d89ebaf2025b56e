"""The cache directives, conditions and range of a request (RFC 9111, 5.2.1; RFC 9110, 13 and 14)."""

from collections.abc import Iterable
from math import inf

from services.gateway.caching.directives import SECONDS_MAX, join_repeated_headers, parse_directives, parse_seconds

_READ = frozenset(
    {
        b"authorization",
        b"cache-control",
        b"if-match",
        b"if-modified-since",
        b"if-none-match",
        b"if-range",
        b"if-unmodified-since",
        b"range",
    }
)


class RequestDirectives:
    """A request's cache directives and conditions. Most requests have none, so the defaults are class attributes."""

    is_bypass = False
    is_conditional = False
    must_be_stored = False
    """Whether the request has `only-if-cached`, so that only a stored response may answer it."""
    age_s_max = inf
    fresh_s_min = 0
    """`min-fresh`: seconds for which the response must remain fresh."""
    stale_s_max = 0
    """The `max-stale` directive: the maximum staleness in seconds that the client accepts."""
    none_match: bytes | None = None
    modified_since: bytes | None = None
    range: bytes | None = None
    if_range: bytes | None = None

    def __init__(self, fields: dict[bytes, bytes], *, is_obeyed: bool) -> None:
        """Parses the caching headers in `fields`. Ignores Cache-Control unless `is_obeyed` is true."""
        get = fields.get
        self.none_match = get(b"if-none-match")
        self.modified_since = get(b"if-modified-since")
        self.range = get(b"range")
        self.if_range = get(b"if-range")
        self.is_conditional = self.none_match is not None or self.modified_since is not None or self.range is not None
        # Only the origin server may evaluate these two (RFC 9111, 4.3.2).
        self.is_bypass = b"if-match" in fields or b"if-unmodified-since" in fields
        if not is_obeyed or b"cache-control" not in fields:
            return
        directives = parse_directives(fields[b"cache-control"])
        self.is_bypass |= b"no-store" in directives
        self.must_be_stored = b"only-if-cached" in directives
        if b"no-cache" in directives:
            self.age_s_max = -1
        elif b"max-age" in directives:
            self.age_s_max = parse_seconds(directives[b"max-age"]) or 0
        self.fresh_s_min = parse_seconds(directives.get(b"min-fresh", b"")) or 0
        if b"max-stale" in directives:
            stale_s = parse_seconds(directives[b"max-stale"])
            self.stale_s_max = SECONDS_MAX if stale_s is None else stale_s


NO_DIRECTIVES = RequestDirectives({}, is_obeyed=False)


def parse_request_directives(fields: Iterable[tuple[bytes, bytes]], *, is_obeyed: bool) -> RequestDirectives:
    """Parses a request's headers. Names must be in lower case."""
    found = join_repeated_headers(field for field in fields if field[0] in _READ)
    return RequestDirectives(found, is_obeyed=is_obeyed) if found else NO_DIRECTIVES
