"""Formats numbers with the common patterns of Java's `DecimalFormat`, such as `#.0` and `$#,##0.00`."""

import re
from decimal import ROUND_HALF_EVEN, Context, Decimal
from functools import lru_cache
from math import isfinite

from services.search.errors import unsupported

PATTERN_LENGTH_MAX = 100
_AFFIX = r"((?>'[^']+'|[^#0-9.,;'E\u2030\u00a4])*+)"
_PATTERN = re.compile(_AFFIX + r"(?=\.?[#0])([#,]*+[0,]*+)(?:(\.)(0*)(#*))?" + _AFFIX)
_CONTEXT = Context(prec=1000, rounding=ROUND_HALF_EVEN)


@lru_cache(256)
def _parse(pattern: str) -> tuple[str, ...]:
    if len(pattern) > PATTERN_LENGTH_MAX or not (match := _PATTERN.fullmatch(pattern)) or match[2].endswith(","):
        raise unsupported(f"the number format [{pattern}]")
    return match.groups("")


def check_number_format(pattern: str) -> str:
    """Returns `pattern`. Raises SearchError if it is not supported."""
    _parse(pattern)
    return pattern


def format_number(value: float, pattern: str) -> str:
    """Formats a number. Raises SearchError if the pattern is not supported."""
    prefix, integer, point, required, optional, suffix = _parse(pattern)
    is_percent = "%" in "".join((prefix + suffix).split("'")[::2])
    digits = "\N{INFINITY}"
    if isfinite(value := value * 100 if is_percent else value):
        rounded = _CONTEXT.quantize(Decimal(abs(value)), Decimal(1).scaleb(-len(required + optional)))
        whole, _, fraction = f"{rounded:f}".partition(".")
        # Java reads the pattern `#.#` as `0.#`.
        whole = whole.lstrip("0").zfill(integer.count("0") or int(bool(point and integer and not required)))
        fraction = fraction.rstrip("0").ljust(len(required), "0")
        if "," in integer:
            size = len(integer.rpartition(",")[2])
            whole = ",".join(reversed([whole[max(0, end - size) : end] for end in range(len(whole), 0, -size)]))
        digits = f"{whole}.{fraction}" if fraction else whole or "0"
    return "-" * (value < 0) + prefix.replace("'", "") + digits + suffix.replace("'", "")
