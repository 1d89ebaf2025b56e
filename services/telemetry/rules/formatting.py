"""Formats values as Go's `fmt` package and Prometheus's `humanize` template functions do."""

import math
import re
from collections import deque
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
_VERB = re.compile(
    r"%(?P<flags>[-+ 0]{0,4})(?P<width>[1-9][0-9]?)?(?:\.(?P<precision>[0-9]{0,2}))?(?P<verb>.?)", re.DOTALL
)
_INTEGER_VERBS = "dxXo"
_FLOAT_VERBS = "vfFeEgG"
_DEFAULT_PRECISION = 6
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
    if isinstance(value, Mapping):
        yield "map["
        yield from _item_parts([(f"{name}:", value[name]) for name in sorted(value)], depth)
        yield "]"
    elif isinstance(value, list):
        yield "["
        yield from _item_parts([("", item) for item in value], depth)
        yield "]"
    else:
        yield "{"
        yield from _item_parts([("", field) for field in value.fields.values()], depth)
        yield "}"


def _item_parts(items: list[tuple[str, Value]], depth: int) -> Iterator[str]:
    """Yields the text of a collection's items, each of which has a prefix."""
    separator = ""
    for prefix, item in items:
        yield separator + prefix
        yield from _text_parts(item, depth + 1)
        separator = " "


def _scalar_text(value: str | float | None) -> str:
    if value is None:
        return "<no value>"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        return format_shortest(value)
    return str(value)


def to_number(value: Value) -> float:
    """Converts a template value, which is a number or a numeric string, to a float. Raises ValueError."""
    if not isinstance(value, str | int | float):
        raise ValueError("expected a number, but got a collection")
    try:
        return float(value)
    except ValueError:
        raise ValueError(f"expected a number, but got {quote(str(value)[:64])}") from None


def printf(layout: Value, *arguments: Value) -> str:
    """Formats arguments as Go does, including its notes about those that are missing, extra or of the wrong type."""
    remaining = deque(arguments)

    def replace(directive: re.Match[str]) -> str:
        verb = directive["verb"]
        if verb == "%":
            return "%"
        if not verb:
            return "%!(NOVERB)"
        if not remaining:
            return f"%!{verb}(MISSING)"
        return _format_argument(remaining.popleft(), directive)

    text = _VERB.sub(replace, to_text(layout))
    if remaining:
        text += f"%!(EXTRA {', '.join(map(_describe, remaining))})"
    return text


def _format_argument(value: Value, directive: re.Match[str]) -> str:
    verb = directive["verb"]
    flags = directive["flags"]
    width = directive["width"] or ""
    precision = None
    if directive["precision"] is not None:
        precision = int(directive["precision"] or 0)
    if verb not in _accepted_verbs(value):
        return f"%!{verb}({_describe(value)})"
    if isinstance(value, int | float) and not isinstance(value, bool):
        if verb in _INTEGER_VERBS:
            return f"%{flags}{width}{verb}" % value
        if precision is None and verb in "fFeE":
            precision = _DEFAULT_PRECISION
        if precision is not None and math.isfinite(value):
            conversion = "g" if verb == "v" else verb
            return f"%{flags}{width}.{precision}{conversion}" % value
        text = to_text(value)
    else:
        text = to_text(value)[:precision]
        if verb == "q":
            text = quote(text)
    if "-" in flags:
        return text.ljust(int(width or 0))
    return text.rjust(int(width or 0))


def _accepted_verbs(value: Value) -> str:
    if isinstance(value, bool):
        return "tv"
    if isinstance(value, int):
        return _INTEGER_VERBS + _FLOAT_VERBS
    if isinstance(value, float):
        return _FLOAT_VERBS
    return "sqv"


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
                number *= 1000
                prefix = candidate
        return _format_four_digits(number) + prefix
    return _scale_to_unit_prefix(number, 1000, ("k", "M", "G", "T", "P", "E", "Z", "Y"))


def humanize_1024(value: Value) -> str:
    """Formats a number with a binary prefix: 1048576 is `1Mi`."""
    return _scale_to_unit_prefix(to_number(value), 1024, ("ki", "Mi", "Gi", "Ti", "Pi", "Ei", "Zi", "Yi"))


def _scale_to_unit_prefix(number: float, base: int, prefixes: tuple[str, ...]) -> str:
    prefix = ""
    for candidate in prefixes:
        if math.isfinite(number) and abs(number) >= base:
            number /= base
            prefix = candidate
    return _format_four_digits(number) + prefix


def humanize_duration(value: Value) -> str:
    """Formats a number of seconds as a readable duration: 3725 becomes `1h 2m 5s`."""
    number = to_number(value)
    if not math.isfinite(number):
        return format_value(number)
    if abs(number) < 60:
        return humanize(number) + "s"
    minutes, seconds = divmod(int(abs(number)), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    sign = "-" if number < 0 else ""
    if days:
        return f"{sign}{days}d {hours}h {minutes}m {seconds}s"
    if hours:
        return f"{sign}{hours}h {minutes}m {seconds}s"
    return f"{sign}{minutes}m {seconds}s"


def humanize_percentage(value: Value) -> str:
    """Formats a ratio: 0.1234567 is `12.35%`."""
    return _format_four_digits(to_number(value) * 100) + "%"


def humanize_timestamp(value: Value) -> str:
    """Formats a Unix time in seconds: 0 is `1970-01-01 00:00:00 +0000 UTC`."""
    number = to_number(value)
    if not math.isfinite(number):
        return format_value(number)
    if abs(number) * 1e9 >= 2**63:  # Go stores a time as 64-bit nanoseconds.
        raise ValueError(f"the timestamp {to_text(number)} is out of range")
    time = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=int(number * 1e9 / 1e6))
    return f"{time:%Y-%m-%d %H:%M:%S.%f}".rstrip("0").removesuffix(".") + " +0000 UTC"
