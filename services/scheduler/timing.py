"""Parses schedule expressions and computes due times, in milliseconds since the Unix epoch.

| local time | Unix cron with a fixed minute and hour | Unix cron with `*` in either | `cron()` |
|---|---|---|---|
| skipped when clocks go forward | runs at the end of the gap | does not run | does not run |
| repeated when clocks go back | runs the first time | runs both times | runs the first time |
"""

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from typing import TypeAlias

from runtime.durations import parse_duration
from runtime.time_zones import named_zone
from services.scheduler.cron import YEAR_MAX, Cron, parse_aws_cron, parse_unix_cron

EXPRESSION_CHARACTERS_MAX = 256
TIME_MS_MAX = int(datetime(YEAR_MAX + 1, 1, 1, tzinfo=UTC).timestamp()) * 1000
NEVER = 0
"""The due time of a schedule that has no further run."""

_EPOCH = datetime.fromtimestamp(0, UTC)
_MILLISECOND = timedelta(milliseconds=1)
_RATE = re.compile(r"(?P<count>[0-9]{1,9}) (?P<unit>minute|hour|day)s?")
_UNITS_MS = {"minute": 60_000, "hour": 3_600_000, "day": 86_400_000}
_ALIASES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}


@dataclass(frozen=True, slots=True)
class OneTime:
    """A single due time."""

    at_ms: int

    def next_after(self, after_ms: int, anchor_ms: int) -> int:
        return self.at_ms if self.at_ms > after_ms else NEVER


@dataclass(frozen=True, slots=True)
class Interval:
    """Due times at a fixed distance, which does not depend on the time zone."""

    interval_ms: int
    starts_immediately: bool

    def next_after(self, after_ms: int, anchor_ms: int) -> int:
        """Returns the first time after `after_ms` in the series that starts at `anchor_ms`."""
        intervals = max(0, (after_ms - anchor_ms) // self.interval_ms + 1)
        return anchor_ms + intervals * self.interval_ms


@dataclass(frozen=True, slots=True)
class Calendar:
    """The times at which a cron expression matches the local time of a zone."""

    cron: Cron
    zone: tzinfo
    runs_after_gap: bool = False
    """Whether a local time that is skipped when clocks go forward runs at the end of the gap."""
    repeats: bool = False
    """Whether a local time that is repeated when clocks go back runs both times."""

    def next_after(self, after_ms: int, anchor_ms: int) -> int:
        """Returns the first due time after `after_ms`, or NEVER."""
        start = datetime.fromtimestamp(after_ms // 1000, self.zone)
        if self.repeats:
            # In the first pass through a repeated hour, its earlier local times are still to come.
            repetition_ms = _epoch_ms(start.replace(fold=1)) - _epoch_ms(start)
            start -= timedelta(milliseconds=repetition_ms)
        repeated_ms = NEVER  # The earliest second occurrence of a repeated local time that is after `after_ms`.
        for match in self.cron.matches_from(start):
            local = match.replace(tzinfo=self.zone)
            first_ms = _epoch_ms(local)
            second_ms = _epoch_ms(local.replace(fold=1))
            if first_ms > second_ms:  # The local time does not exist (PEP 495).
                if not self.runs_after_gap:
                    continue
                while _epoch_ms(local) > _epoch_ms(local.replace(fold=1)):
                    local += timedelta(minutes=1)
                first_ms = _epoch_ms(local)
            if first_ms > after_ms:
                return first_ms if repeated_ms == NEVER else min(first_ms, repeated_ms)
            if self.repeats and second_ms > after_ms and repeated_ms == NEVER:
                repeated_ms = second_ms
        return repeated_ms


Timing: TypeAlias = OneTime | Interval | Calendar


@lru_cache(maxsize=4096)
def parse_timing(expression: str, time_zone: str) -> Timing:
    """Parses a schedule expression. Raises ValueError with the part that is wrong."""
    if len(expression) > EXPRESSION_CHARACTERS_MAX:
        raise ValueError(f"the expression is longer than {EXPRESSION_CHARACTERS_MAX} characters")
    zone = load_zone(time_zone)
    text = expression.strip()
    if text.endswith(")"):
        function, _, argument = text.removesuffix(")").partition("(")
    else:
        function, _, argument = text.partition(" ")
    if function == "at":
        return OneTime(parse_time(argument.strip(), zone))
    if function == "every":
        interval_ms = parse_duration(argument.strip()) // 1_000_000
        if interval_ms < 1000:
            raise ValueError("the interval must be at least 1s")
        return Interval(interval_ms, starts_immediately=False)
    if function == "rate":
        rate = _RATE.fullmatch(argument.strip())
        if rate is None or int(rate["count"]) == 0:
            raise ValueError("a rate is a positive number of minutes, hours or days, such as rate(5 minutes)")
        return Interval(int(rate["count"]) * _UNITS_MS[rate["unit"]], starts_immediately=True)
    if function == "cron":
        return Calendar(parse_aws_cron(argument), zone)
    text = _ALIASES.get(text, text)
    cron = parse_unix_cron(text)
    minute_and_hour = text.split()[:2]
    has_wildcard = any(field.startswith("*") for field in minute_and_hour)
    return Calendar(cron, zone, runs_after_gap=not has_wildcard, repeats=has_wildcard)


def load_zone(name: str) -> tzinfo:
    """Returns an IANA time zone. Raises ValueError if it is unknown."""
    if name == "UTC":
        return UTC
    return named_zone(name)


def parse_time(text: str, zone: tzinfo) -> int:
    """Parses an ISO 8601 time, which is local to `zone` unless it has an offset. Raises ValueError."""
    try:
        parsed = datetime.fromisoformat(text)
    except ValueError:
        raise ValueError(f"invalid time {text[:40]!r}; use a time such as 2030-01-31T09:00:00") from None
    time_ms = _epoch_ms(parsed if parsed.tzinfo else parsed.replace(tzinfo=zone))
    if not 0 < time_ms < TIME_MS_MAX:
        raise ValueError(f"a time must be in the years 1970 to {YEAR_MAX}")
    return time_ms


def format_time(time_ms: int) -> str:
    """Formats a time as RFC 3339 in UTC, with milliseconds unless they are zero. Returns an empty string for NEVER."""
    if time_ms == NEVER:
        return ""
    precision = "milliseconds" if time_ms % 1000 else "seconds"
    time = _EPOCH + time_ms * _MILLISECOND
    return time.isoformat(timespec=precision).removesuffix("+00:00") + "Z"


def _epoch_ms(time: datetime) -> int:
    return (time - _EPOCH) // _MILLISECOND
