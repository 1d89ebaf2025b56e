"""Formats numbers with the common patterns of Java's `DecimalFormat`, such as `#.0` and `$#,##0.00`."""

import re
from dataclasses import dataclass
from decimal import ROUND_HALF_EVEN, Context, Decimal
from functools import lru_cache
from math import isfinite

from services.search.errors import unsupported
from services.search.mapping.limits import FORMAT_LENGTH_MAX

_AFFIX = r"(?>'[^']+'|[^#0-9.,;'E\u2030\u00a4])*+"
"""Quoted text, and the characters that have no special meaning or only that of a percentage."""
_PATTERN = re.compile(
    rf"(?P<prefix>{_AFFIX})"
    r"(?=\.?[#0])(?P<integer>[#,]*+[0,]*+)"
    r"(?:(?P<point>\.)(?P<required>0*)(?P<optional>#*))?"
    rf"(?P<suffix>{_AFFIX})"
)
_CONTEXT = Context(prec=1000, rounding=ROUND_HALF_EVEN)
"""The precision covers the 309 digits of the largest float, and the fraction of the longest pattern."""


@dataclass(frozen=True, slots=True)
class _NumberFormat:
    prefix: str
    suffix: str
    is_percentage: bool
    integer_digits_min: int
    fraction_digits_min: int
    fraction_digits_max: int
    group_size: int
    """The digits between two commas, or 0 if they are not grouped."""


@lru_cache(256)
def _parse(pattern: str) -> _NumberFormat:
    match = _PATTERN.fullmatch(pattern) if len(pattern) <= FORMAT_LENGTH_MAX else None
    if match is None or match["integer"].endswith(","):
        raise unsupported(f"the number format [{pattern}]")
    parts = match.groupdict("")
    integer = parts["integer"]
    integer_digits_min = integer.count("0")
    if integer and parts["point"] and not parts["required"]:  # Java reads the pattern `#.#` as `0.#`.
        integer_digits_min = max(integer_digits_min, 1)
    _, comma, last_group = integer.rpartition(",")
    unquoted_affixes = (parts["prefix"] + parts["suffix"]).split("'")[::2]
    return _NumberFormat(
        prefix=parts["prefix"].replace("'", ""),
        suffix=parts["suffix"].replace("'", ""),
        is_percentage=any("%" in text for text in unquoted_affixes),
        integer_digits_min=integer_digits_min,
        fraction_digits_min=len(parts["required"]),
        fraction_digits_max=len(parts["required"]) + len(parts["optional"]),
        group_size=len(last_group) if comma else 0,
    )


def check_number_format(pattern: str) -> str:
    """Returns `pattern`. Raises SearchError if it is not supported."""
    _parse(pattern)
    return pattern


def format_number(value: float, pattern: str) -> str:
    """Formats a number. Raises SearchError if the pattern is not supported."""
    number_format = _parse(pattern)
    if number_format.is_percentage:
        value *= 100
    sign = "-" if value < 0 else ""
    digits = _format_magnitude(abs(value), number_format) if isfinite(value) else "\N{INFINITY}"
    return f"{sign}{number_format.prefix}{digits}{number_format.suffix}"


def _format_magnitude(magnitude: float, number_format: _NumberFormat) -> str:
    last_place = Decimal(1).scaleb(-number_format.fraction_digits_max)
    rounded = _CONTEXT.quantize(Decimal(magnitude), last_place)
    integer, _, fraction = f"{rounded:f}".partition(".")
    integer = integer.lstrip("0").zfill(number_format.integer_digits_min)
    fraction = fraction.rstrip("0").ljust(number_format.fraction_digits_min, "0")
    if number_format.group_size:
        integer = _grouped(integer, number_format.group_size)
    if fraction:
        return f"{integer}.{fraction}"
    return integer or "0"


def _grouped(digits: str, size: int) -> str:
    """Inserts a comma before each group of `size` digits, counted from the right."""
    groups = []
    while digits:
        groups.append(digits[-size:])
        digits = digits[:-size]
    return ",".join(reversed(groups))
