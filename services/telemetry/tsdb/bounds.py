"""The labels `le` and `quantile`, whose values are numbers with several spellings.

A scrape stores `le="1.0"`. OTLP stores `le="1"`, and remote write and the scrapes of release 0.4 keep the sender's
spelling. A matcher selects a series by any of them.
"""

import math
import re

from services.telemetry.promql.literals import format_shortest, format_value

BOUND_LABELS = {"histogram": "le", "summary": "quantile"}
"""The label that holds a number, by metric type."""
_DECIMAL_POINT = re.compile(r"(?<!\\)\.(?=\d)")


def normalize_bound(text: str) -> str:
    """Formats a number as a float, as Prometheus 3 does: 1 is `1.0`. Returns any other text unchanged."""
    number = _parse_number(text)
    if number is None:
        return text
    shortest = format_shortest(number or 0.0)
    is_whole = math.isfinite(number) and "." not in shortest and "e" not in shortest
    return f"{shortest}.0" if is_whole else shortest


def other_spellings(text: str) -> set[str]:
    """Returns the other forms in which exporters write a number, such as `1e+06` and `1000000.0` for `1000000`."""
    number = _parse_number(text)
    if number is None or not math.isfinite(number):
        return set()
    return {normalize_bound(text), format_value(number), repr(number)} - {text}


def escape_decimal_points(pattern: str) -> str:
    """Returns a pattern for `other_spellings`. Without the escapes, `1.0` would select the bucket `100.0` as `100`."""
    return _DECIMAL_POINT.sub(r"\\.", pattern)


def _parse_number(text: str) -> float | None:
    try:
        return None if "_" in text else float(text)
    except ValueError:
        return None
