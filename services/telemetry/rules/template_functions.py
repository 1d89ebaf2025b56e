"""The functions of Go's templates and those that Prometheus adds, except for the ones that need an evaluation's state.

Each raises ValueError for an invalid argument, and TypeError for a wrong number of arguments.
"""

import html
import operator
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache, partial
from ipaddress import ip_address
from typing import Any
from urllib.parse import quote_plus

from services.telemetry.promql import QueryError, parse_duration
from services.telemetry.promql.literals import compile_pattern, quote
from services.telemetry.rules import formatting
from services.telemetry.rules.formatting import TEXT_CHARACTERS_MAX, Struct, Value, check_length, to_text

PATTERN_COST_MAX = 4_000_000
"""Maximum product of a pattern's instructions and the characters that one function call may search."""

_HOST_AND_PORT = re.compile(r"\[([^\[\]]*+)\]:([^:]*+)|([^:\[\]]*+):([^:]*+)")
_GROUP_REFERENCE = re.compile(r"\$(?:(\$)|(\w++)|\{(\w++)\})")
_WORD_START = re.compile(r"(?<![\w'])\w")


def _is_number(value: Value) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _text(value: Value) -> str:
    if not isinstance(value, str):
        raise ValueError(f"expected a string, but got {quote(to_text(value)[:64])}")
    return value


def _samples(value: Value) -> list[Struct]:
    if not isinstance(value, list):
        raise ValueError("expected the result of a query")
    return value


def _labels_of(sample: Value) -> Mapping[str, Value]:
    labels = sample.fields["Labels"] if isinstance(sample, Struct) else None
    if not isinstance(labels, Mapping):
        raise ValueError("expected a sample of a query's result")
    return labels


def _value_of(sample: Value) -> Value:
    _labels_of(sample)  # Raises ValueError unless it is a sample.
    assert isinstance(sample, Struct)
    return sample.fields["Value"]


def _first(result: Value) -> Value:
    if not _samples(result):
        raise ValueError("first() called on vector with no elements")
    return _samples(result)[0]


def _index(item: Value, *keys: Value) -> Value:
    for key in keys:
        if isinstance(item, Mapping):
            item = item.get(to_text(key), "")
        elif isinstance(item, list) and isinstance(key, int) and 0 <= key < len(item):
            item = item[key]
        else:
            raise ValueError(f"cannot index the value with {quote(to_text(key)[:64])}")
    return item


def _slice(item: Value, start: Value = 0, end: Value = None) -> Value:
    if isinstance(item, str | list):
        end = len(item) if end is None else end
        if isinstance(start, int) and isinstance(end, int) and 0 <= start <= end <= len(item):
            return item[start:end]
    raise ValueError("slice needs a string or a list, and indexes within it")


def _length(item: Value) -> int:
    if not isinstance(item, str | list | Mapping):
        raise ValueError("len needs a string, a list or a map")
    return len(item.encode() if isinstance(item, str) else item)


def _compare(compare: Callable[[Any, Any], bool], left: Value, right: Value) -> bool:
    """Compares two values of one type. Unlike in Go, an integer can be compared with a float."""
    are_numbers = _is_number(left) and _is_number(right)
    are_strings = isinstance(left, str) and type(left) is type(right)
    is_boolean_equality = isinstance(left, bool) and isinstance(right, bool) and compare in (operator.eq, operator.ne)
    if not (are_numbers or are_strings or is_boolean_equality):
        raise ValueError("incompatible types for comparison")
    return compare(left, right)


def _print(*values: Value) -> str:
    """Joins values, with a space between two of them if neither is a string."""
    parts = []
    follows_non_string = False
    for value in values:
        is_string = isinstance(value, str)
        if follows_non_string and not is_string:
            parts.append(" ")
        parts.append(to_text(value))
        follows_non_string = not is_string
    return "".join(parts)


_compile = lru_cache(maxsize=8)(partial(compile_pattern, captures=True))


def _pattern_for(expression: Value, text: Value) -> Any:
    pattern = _compile(_text(expression))
    if pattern.programsize * len(_text(text)) > PATTERN_COST_MAX:
        raise ValueError("the regular expression is too complex for the length of its text")
    return pattern


def search_cost(expression: str, characters: int) -> int:
    """Returns the product of a pattern's instructions and a text's length. Raises ValueError for an invalid pattern."""
    return int(_compile(expression).programsize) * characters


def _replace_all(expression: Value, replacement: Value, text: Value) -> str:
    """Replaces the matches as Go's `Regexp.ReplaceAllString` does."""
    pattern = _pattern_for(expression, text)
    text = _text(text)
    template = _text(replacement)
    groups = {str(number): number for number in range(pattern.groups + 1)} | dict(pattern.groupindex)
    references = [*_GROUP_REFERENCE.finditer(template)]
    result = ""
    previous_end = -1
    cost = 0
    for match in pattern.finditer(text):
        # The search for each match can read the rest of the text.
        search_cost_max = pattern.programsize * (len(text) - match.start())
        copy_cost_max = TEXT_CHARACTERS_MAX * (1 + len(references))
        cost += search_cost_max + copy_cost_max
        if cost > 4 * PATTERN_COST_MAX:
            raise ValueError("the regular expression has too many matches")
        if match.end() == previous_end:  # An empty match directly after another one does not count.
            continue
        result = result + text[max(0, previous_end) : match.start()]
        position = 0
        for reference in references:
            dollar_sign, name, braced_name = reference.groups("")
            group = groups.get(name or braced_name)
            value = dollar_sign  # It is empty unless the reference is `$$`.
            if group is not None:
                value = match.group(group) or ""
            result = check_length(result + template[position : reference.start()] + value)
            position = reference.end()
        result = check_length(result + template[position:])
        previous_end = match.end()
    return result + text[max(0, previous_end) :]


def _split_port(address: Value) -> tuple[str, str]:
    text = _text(address)
    match = _HOST_AND_PORT.fullmatch(text)
    if match is None:
        return text, ""
    ipv6_host, ipv6_port, host, port = match.groups("")
    return ipv6_host or host, ipv6_port or port


def _strip_domain(address: Value) -> str:
    host, port = _split_port(address)
    with suppress(ValueError):
        ip_address(host)
        return _text(address)
    short_host, _, _ = host.partition(".")
    return f"{short_host}:{port}" if port else short_host


def _parse_duration(value: Value) -> float:
    """Returns a duration, which may be negative, in seconds."""
    text = _text(value)
    try:
        seconds = parse_duration(text.removeprefix("-")) / 1000
    except QueryError as error:
        raise ValueError(error.message) from None
    return -seconds if text.startswith("-") else seconds


def _escape_html(*values: Value) -> str:
    """Escapes text with the numeric entities that Go uses for quotes."""
    escaped = html.escape(_print(*values), quote=False)
    return escaped.replace('"', "&#34;").replace("'", "&#39;")


def _label(name: Value, sample: Value) -> Value:
    return _labels_of(sample).get(_text(name), "")


def _sort_by_label(name: Value, result: Value) -> Value:
    return sorted(_samples(result), key=lambda sample: str(_label(name, sample)))


FUNCTIONS: dict[str, Callable[..., Value]] = {
    **{name: partial(_compare, getattr(operator, name)) for name in ("ne", "lt", "le", "gt", "ge")},
    "eq": lambda left, right, *more: any(_compare(operator.eq, left, other) for other in (right, *more)),
    "not": operator.not_,
    "len": _length,
    "index": _index,
    "slice": _slice,
    "print": _print,
    "printf": formatting.printf,
    "println": lambda *values: " ".join(map(to_text, values)) + "\n",
    "html": _escape_html,
    "urlquery": lambda *values: quote_plus(_print(*values)),
    "urlQueryEscape": lambda text: quote_plus(_text(text)),
    "first": _first,
    "label": _label,
    "value": _value_of,
    "strvalue": lambda sample: _labels_of(sample).get("__value__", ""),
    "sortByLabel": _sort_by_label,
    "args": lambda *values: {f"arg{index}": value for index, value in enumerate(values)},
    "humanize": formatting.humanize,
    "humanize1024": formatting.humanize_1024,
    "humanizeDuration": formatting.humanize_duration,
    "humanizePercentage": formatting.humanize_percentage,
    "humanizeTimestamp": formatting.humanize_timestamp,
    "toTime": formatting.humanize_timestamp,
    "parseDuration": _parse_duration,
    "title": lambda text: _WORD_START.sub(lambda match: match[0].title(), _text(text)),
    "toLower": lambda value: to_text(value).lower(),
    "toUpper": lambda value: to_text(value).upper(),
    "safeHtml": _text,
    "stripPort": lambda address: _split_port(address)[0],
    "stripDomain": _strip_domain,
    "match": lambda expression, text: _pattern_for(expression, text).search(text) is not None,
    "reReplaceAll": _replace_all,
    "graphLink": lambda expression: f"/graph?g0.expr={quote_plus(_text(expression))}&g0.tab=0",
    "tableLink": lambda expression: f"/graph?g0.expr={quote_plus(_text(expression))}&g0.tab=1",
}
