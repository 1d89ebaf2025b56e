"""Date math in index names, as in `<logs-{now/d}>` and `<logs-{now/M{yyyy.MM|+01:00}}>`."""

import re

from services.search.errors import SearchError
from services.search.mapping.dates import check_format, format_date, parse_date_math, time_zone

PLACEHOLDERS_MAX = 100
_DEFAULT_FORMAT = "yyyy.MM.dd"
_PLACEHOLDER = re.compile(r"\{([^{}]{1,100})(?:\{([^{}|]{0,100})(?:\|([^{}]{1,100}))?\})?\}")


def resolve_dated_names(expression: str, now_ms: int) -> str:
    """Replaces the date math in a comma-separated list of names. Raises SearchError."""

    def render(match: re.Match[str]) -> str:
        pattern = check_format(match[2] or _DEFAULT_FORMAT)
        zone = time_zone(match[3] or "")
        try:
            return format_date(parse_date_math(match[1], pattern, zone, False, now_ms), pattern, zone)
        except ValueError:
            raise SearchError("parse_exception", f"invalid date math [{match[1]}] in an index name") from None

    if expression.count("{") > 2 * PLACEHOLDERS_MAX:
        raise SearchError("parse_exception", f"a list of indexes can have at most {PLACEHOLDERS_MAX} dates")
    return ",".join(
        _PLACEHOLDER.sub(render, name[1:-1]) if name.startswith("<") and name.endswith(">") else name
        for name in expression.split(",")
    )
