"""Converts between PromQL's literals and values: durations, strings, numbers and regular expressions."""

import json
import math
import re
from decimal import Decimal
from typing import Any

import numpy as np
import re2

from services.telemetry.promql.errors import QueryError, parse_error
from services.telemetry.promql.limits import DURATION_MS_MAX
from services.telemetry.series import Labels
from structures.memoize import memoize
from structures.regexp_cost import check_compile_time

CAPTURE_GROUPS_MAX = 100
PATTERN_MEMORY_BYTES_MAX = 1024 * 1024
"""Maximum memory of a compiled regular expression. It also bounds the compilation time."""

_UNITS_MS = {"y": 31_536_000_000, "w": 604_800_000, "d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}
_DURATION = re.compile("".join(f"(?:([0-9]{{1,16}}){unit})?" for unit in _UNITS_MS))
_ESCAPE = re.compile(rb"\\(?:([0-3][0-7]{2})|x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(.))", re.DOTALL)
_ESCAPED = dict(zip(b"abfnrtv\\", b"\a\b\f\n\r\t\v\\", strict=True))


def parse_duration(text: str) -> int:
    """Returns a duration such as `1h30m` in milliseconds. Raises QueryError."""
    if text == "0":
        return 0
    match = _DURATION.fullmatch(text)
    if not text or match is None:
        raise QueryError("bad_data", f"not a valid duration string: {quote(text[:64])}")
    counts = match.groups(default="0")
    total_ms = sum(int(count) * unit_ms for count, unit_ms in zip(counts, _UNITS_MS.values(), strict=True))
    if total_ms > DURATION_MS_MAX:
        raise QueryError("bad_data", "duration out of range")
    return total_ms


def unquote(literal: str) -> str:
    """Returns the value of a string literal, which has Go's escape sequences unless it is in backticks."""
    delimiter = literal[0]
    body = literal[1:-1]
    if delimiter == "`" or "\\" not in body:
        return body

    def unescape(match: re.Match[bytes]) -> bytes:
        octal, hexadecimal, short_unicode, long_unicode, other = match.groups()
        if octal:
            return bytes([int(octal, 8)])
        if hexadecimal:
            return bytes([int(hexadecimal, 16)])
        if other is None:
            code = int(short_unicode or long_unicode, 16)
            is_surrogate = 0xD800 <= code < 0xE000
            if code > 0x10FFFF or is_surrogate:
                raise parse_error("escape sequence is an invalid Unicode code point")
            return chr(code).encode()
        if other[0] not in _ESCAPED and other != delimiter.encode():
            raise parse_error(f"unknown escape sequence '\\{other.decode(errors='replace')}'")
        return bytes([_ESCAPED.get(other[0], other[0])])

    return _ESCAPE.sub(unescape, body.encode()).decode(errors="surrogateescape")


def is_utf8(text: str) -> bool:
    """Returns whether `text` can be encoded as UTF-8."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def quote(text: str) -> str:
    """Returns `text` as a double-quoted literal for a message. The result is valid UTF-8."""
    quoted = json.dumps(text, ensure_ascii=False)
    return quoted.encode(errors="surrogateescape").decode(errors="backslashreplace")


def format_labels(labels: Labels) -> str:
    """Returns a label set as Prometheus prints it in messages."""
    return "{" + ", ".join(f"{name}={quote(value)}" for name, value in labels) + "}"


def format_value(value: float) -> str:
    """Returns the shortest decimal representation of a sample value, without an exponent."""
    if not math.isfinite(value):
        if math.isnan(value):
            return "NaN"
        return "+Inf" if value > 0 else "-Inf"
    text = repr(value)
    return np.format_float_positional(value, trim="-") if "e" in text else text.removesuffix(".0")


@memoize(48, weigh=lambda pattern, **_: 8 * len(pattern))  # Each entry can also take PATTERN_MEMORY_BYTES_MAX.
def compile_pattern(pattern: str, *, captures: bool = False) -> Any:
    """Compiles an RE2 pattern in which a dot also matches a newline. Raises ValueError with RE2's reason.

    Without `captures`, only named groups capture.
    """
    check_compile_time(pattern)
    options = re2.Options()
    options.dot_nl = True
    options.log_errors = False
    options.max_mem = PATTERN_MEMORY_BYTES_MAX
    options.never_capture = not captures
    try:
        compiled = re2.compile(pattern, options)
    except re2.error as error:
        reason = error.args[0]
        raise ValueError(reason.decode(errors="replace") if isinstance(reason, bytes) else reason) from None
    re2.purge()  # The module caches 128 patterns of any size.
    if compiled.groups > CAPTURE_GROUPS_MAX:  # `max_mem` does not cover the positions that a match keeps for each.
        raise ValueError(f"more than {CAPTURE_GROUPS_MAX} capture groups")
    return compiled


def format_shortest(value: float) -> str:
    """Formats a number like Go's `%g`, with the fewest digits that identify it."""
    if not math.isfinite(value) or value == 0 or 1e-4 <= abs(value) < 1e6:
        return format_value(value)
    digits = Decimal(repr(value)).normalize().as_tuple().digits
    return f"{value:.{len(digits) - 1}e}"
