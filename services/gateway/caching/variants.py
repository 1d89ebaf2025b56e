"""Selects variants by the headers that Vary names (RFC 9111, 4.1), and parses Accept-* preferences."""

from functools import lru_cache

_PREFERENCES = frozenset({b"accept-encoding", b"accept-language"})
REMEMBERED_BYTES_MAX = 256


def parse_vary(value: bytes) -> tuple[bytes, ...]:
    """Returns the header names in a Vary value, lower-cased and sorted."""
    return tuple(sorted({name.strip() for name in value.lower().split(b",")} - {b""}))


def selecting_header_values(names: tuple[bytes, ...], lines: bytes) -> tuple[bytes | None, ...]:
    """Returns the request's normalized values of the named headers, with None for absent ones.

    `lines` are the headers sent upstream, including those in which the gateway reports the client's address or
    identity.
    """
    lower = b"\n" + lines.lower()
    return tuple(_find_header_value(b"\n%b:" % name, lines, lower) for name in names)


def _find_header_value(start: bytes, lines: bytes, lower: bytes) -> bytes | None:
    """Returns the combined values of a header. `start` is its name between a line feed and a colon."""
    values: list[bytes] = []
    position = lower.find(start)
    while position >= 0:
        begin = position + len(start) - 1  # `lower` is offset by one byte.
        end = lines.find(b"\r", begin)
        values.append(lines[begin:end].strip())
        position = lower.find(start, end)
    if not values:
        return None
    name = start[1:-1]
    return _normalize_value(name, b",".join(values))


def _normalize_value(name: bytes, value: bytes) -> bytes:
    return _normalize_vary_header(name, value) if len(value) <= REMEMBERED_BYTES_MAX else value


@lru_cache(maxsize=1024)
def _normalize_vary_header(name: bytes, value: bytes) -> bytes:
    if name in _PREFERENCES:
        # Order is irrelevant among equal weights (RFC 9110, 12.5.4).
        ordered = sorted(parse_preferences(value).items(), key=lambda item: (-item[1], item[0]))
        return b",".join(b"%b;%d" % item for item in ordered)
    if b'"' in value:  # White space in a quoted string is significant.
        return value
    return b",".join(part.strip() for part in value.split(b","))


def parse_preferences(value: bytes) -> dict[bytes, int]:
    """Parses Accept-Encoding or Accept-Language (RFC 9110, 12.4) into weights in thousandths, by lower-case name. 0
    means not acceptable.
    """
    weights: dict[bytes, int] = {}
    for member in value.lower().split(b","):
        name, _, parameters = member.partition(b";")
        name = name.strip()
        if name:
            qvalue = parameters.partition(b"q=")[2].strip()
            weights[name] = _parse_qvalue(qvalue) if qvalue else 1000
    return weights


def _parse_qvalue(weight: bytes) -> int:
    """Parses an HTTP quality value (`q=`) with up to three decimals. Returns 0 if it is invalid."""
    whole, _, rest = weight.partition(b".")
    digits = whole + rest[:3].ljust(3, b"0")
    if not digits.isdigit() or len(digits) != 4:
        return 0
    return min(int(digits), 1000)
