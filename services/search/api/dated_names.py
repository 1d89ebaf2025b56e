"""Date math in index names, as in `<logs-{now/d}>` and `<logs-{now/M{yyyy.MM|+01:00}}>`."""

import re

from services.search.api.name_patterns import PATTERNS_MAX
from services.search.errors import SearchError
from services.search.mapping.dates import check_format, format_date, parse_date_math, time_zone

_DEFAULT_FORMAT = "yyyy.MM.dd"
_PLACEHOLDER = re.compile(r"\{(?P<math>[^{}]{1,100})(?:\{(?P<format>[^{}|]{0,100})(?:\|(?P<zone>[^{}]{1,100}))?\})?\}")
_BRACES_PER_PLACEHOLDER = 2


def resolve_dated_names(expression: str, now_ms: int) -> str:
    """Replaces the date math in a comma-separated list of names. Raises SearchError."""
    if expression.count("{") > _BRACES_PER_PLACEHOLDER * PATTERNS_MAX:
        raise SearchError("parse_exception", f"a list of indexes can have at most {PATTERNS_MAX} dates")
    return ",".join(_resolve_name(name, now_ms) for name in expression.split(","))


def _resolve_name(name: str, now_ms: int) -> str:
    if not (name.startswith("<") and name.endswith(">")):
        return name
    return _PLACEHOLDER.sub(lambda placeholder: _render_date(placeholder, now_ms), name[1:-1])


def _render_date(placeholder: re.Match[str], now_ms: int) -> str:
    math = placeholder["math"]
    date_format = check_format(placeholder["format"] or _DEFAULT_FORMAT)
    zone = time_zone(placeholder["zone"] or "")
    try:
        date = parse_date_math(math, date_format, zone, False, now_ms)
        return format_date(date, date_format, zone)
    except ValueError:
        raise SearchError("parse_exception", f"invalid date math [{math}] in an index name") from None
