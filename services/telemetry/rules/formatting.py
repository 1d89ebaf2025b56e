"""Formats values as Go's `fmt` package and Prometheus's `humanize` template functions do."""

import math
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TypeAlias

from services.telemetry.promql.literals import format_shortest, format_value, quote

TEXT_CHARACTERS_MAX = 8192
"""Maximum length of a template, of its output and of each intermediate value."""


@dataclass(frozen=True, slots=True)
class Struct:
    """A sample of a query's result, or the data of a template. Both have the fields `Labels` and `Value`."""

    fields: "Mapping[str, Value]"


Value: TypeAlias = str | int | float | bool | Mapping[str, "Value"] | list[Struct] | Struct | None

_NESTING_MAX = 8
_TYPE_NAMES = {str: "string", int: "int", float: "float64", bool: "bool"}
_VERB = re.compile(r"%([-+ 0]{0,4})([1-9][0-9]?)?(?:\.([0-9]{0,2}))?(.?)", re.DOTALL)
_SMALL_PREFIXES = ("m", "u", "n", "p", "f", "a", "z", "y")


def check_length(text: str) -> str:
    """Returns a text. Raises ValueError if it exceeds TEXT_CHARACTERS_MAX."""
    if len(text) > TEXT_CHARACTERS_MAX:
        raise ValueError(f"the result is longer than {TEXT_CHARACTERS_MAX} characters")
    return text


def to_text(value: Value) -> str:
    """Formats a value like Go's `%v`. Raises ValueError if it is too long or too deeply nested."""
    text = ""
    for part in _text_parts(value, 0):
        text = check_length(text + part)
    return text


def _text_parts(value: Value, depth: int) -> Iterator[str]:
    if not isinstance(value, Mapping | list | Struct):
        yield _scalar_text(value)
        return
    if depth == _NESTING_MAX:
        raise ValueError(f"a value is nested more than {_NESTING_MAX} levels deep")
    items: list[tuple[str, Value]]
    if isinstance(value, Mapping):
        opening = "map["
        items = [(f"{name}:", value[name]) for name in sorted(value)]
    elif isinstance(value, list):
        opening = "["
        items = [("", each) for each in value]
    else:
        opening = "{"
        items = [("", each) for each in value.fields.values()]
    yield opening
    for index, (prefix, each) in enumerate(items):
        yield " " * (index > 0) + prefix
        yield from _text_parts(each, depth + 1)
    yield "}" if opening == "{" else "]"


def _scalar_text(value: str | float | None) -> str:
    if value is None:
        return "<no value>"
    if isinstance(value, bool):
        return str(value).lower()
    return format_shortest(value) if isinstance(value, float) else str(value)


def to_number(value: Value) -> float:
    """Converts a template value, which is a number or a numeric string, to a float. Raises ValueError."""
    if not isinstance(value, str | int | float):
        raise ValueError("expected a number, but got a collection")
    try:
        return float(value)
    except ValueError:
        raise ValueError(f"expected a number, but got {quote(str(value)[:64])}") from None


def printf_verbs(layout: str) -> list[str]:
    """Returns the verbs of a format, each of which takes one argument."""
    return [found[4] for found in _VERB.finditer(layout) if found[0] != "%%"]


def printf(layout: Value, *arguments: Value) -> str:
    """Formats arguments as Go does, including its notes about those that are missing, extra or of the wrong type."""
    remaining = [*reversed(arguments)]

    def replace(found: re.Match[str]) -> str:
        flags, width, precision, verb = found.groups()
        if verb in ("%", ""):
            return verb or "%!(NOVERB)"
        if not remaining:
            return f"%!{verb}(MISSING)"
        value = remaining.pop()
        digits = None if precision is None else int(precision or 0)
        if isinstance(value, int | float) and not isinstance(value, bool):
            if isinstance(value, int) and verb in "dxXo":
                return f"%{flags}{width or ''}{verb}" % value
            if verb not in "vfFeEgG":
                return f"%!{verb}({_describe(value)})"
            if math.isfinite(value) and (verb in "fFeE" or digits is not None):
                return f"%{flags}{width or ''}.{6 if digits is None else digits}{verb.replace('v', 'g')}" % value
            text = to_text(value)
        elif verb in ("tv" if isinstance(value, bool) else "sqv"):
            text = quote(to_text(value)[:digits]) if verb == "q" else to_text(value)[:digits]
        else:
            return f"%!{verb}({_describe(value)})"
        return text.ljust(int(width or 0)) if "-" in flags else text.rjust(int(width or 0))

    text = _VERB.sub(replace, to_text(layout))
    return text + (f"%!(EXTRA {', '.join(map(_describe, reversed(remaining)))})" if remaining else "")


def _describe(value: Value) -> str:
    return f"{_TYPE_NAMES.get(type(value), 'interface {}')}={to_text(value)}"


def _format_four_digits(number: float) -> str:
    return f"{number:.4g}" if math.isfinite(number) else format_value(number)


def humanize(value: Value) -> str:
    """Formats a number with a metric prefix: 1234567 is `1.235M`."""
    number = to_number(value)
    prefix = ""
    if number != 0 and abs(number) < 1:
        for candidate in _SMALL_PREFIXES:
            if abs(number) < 1:
                number = number * 1000
                prefix = candidate
        return _format_four_digits(number) + prefix
    return _scale_to_unit_prefix(number, 1000, ("k", "M", "G", "T", "P", "E", "Z", "Y"))


def humanize_1024(value: Value) -> str:
    """Formats a number with a binary prefix: 1048576 is `1Mi`."""
    return _scale_to_unit_prefix(to_number(value), 1024, ("ki", "Mi", "Gi", "Ti", "Pi", "Ei", "Zi", "Yi"))


def _scale_to_unit_prefix(number: float, base: int, prefixes: tuple[str, ...]) -> str:
    prefix = ""
    for candidate in prefixes:
        if base <= abs(number) < math.inf:
            number = number / base
            prefix = candidate
    return _format_four_digits(number) + prefix


def humanize_duration(value: Value) -> str:
    """Formats a number of seconds as a readable duration: 3725 becomes `1h 2m 5s`."""
    number = to_number(value)
    if not math.isfinite(number):
        return format_value(number)
    if abs(number) < 60:
        return humanize(number) + "s"
    whole = int(abs(number))
    parts = [f"{whole // 86_400}d", f"{whole // 3600 % 24}h", f"{whole // 60 % 60}m", f"{whole % 60}s"]
    first = 0 if whole >= 86_400 else 1 if whole >= 3600 else 2
    return ("-" if number < 0 else "") + " ".join(parts[first:])


def humanize_percentage(value: Value) -> str:
    """Formats a ratio: 0.1234567 is `12.35%`."""
    return _format_four_digits(to_number(value) * 100) + "%"


def humanize_timestamp(value: Value) -> str:
    """Formats a Unix time in seconds: 0 is `1970-01-01 00:00:00 +0000 UTC`."""
    number = to_number(value)
    if not math.isfinite(number):
        return format_value(number)
    if abs(number) * 1e9 >= 2**63:
        raise ValueError(f"the timestamp {to_text(number)} is out of range")
    time = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=int(number * 1e9 / 1e6))
    return f"{time:%Y-%m-%d %H:%M:%S.%f}".rstrip("0").removesuffix(".") + " +0000 UTC"
