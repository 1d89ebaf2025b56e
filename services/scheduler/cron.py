"""Parses Unix and EventBridge cron expressions, and finds the local times that they match."""

import re
from calendar import monthrange
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import date, datetime
from typing import NamedTuple

YEAR_MAX = 2199
SATURDAY = 5
SUNDAY = 6
"""Weekdays are numbered as in `datetime`, from Monday = 0."""

_ITEM = re.compile(r"(?:(\*)|([0-9A-Z]{1,4})(?:-([0-9A-Z]{1,4}))?)(?:/([0-9]{1,4}))?")


class _Field(NamedTuple):
    name: str
    low: int
    high: int
    names: Sequence[str] = ()
    """The names of the values, starting with that of `low`."""

    def error(self, reason: str) -> ValueError:
        return ValueError(f"invalid {self.name} field: {reason}")

    def value(self, text: str) -> int:
        if text in self.names:
            return self.low + self.names.index(text)
        if not (text.isascii() and text.isdigit() and self.low <= int(text) <= self.high):
            raise self.error(f"{text!r} is not a value from {self.low} to {self.high}")
        return int(text)

    def values(self, text: str) -> tuple[int, ...]:
        """Returns the sorted values of a list of ranges. A descending range wraps around, as in FRI-MON."""
        values: set[int] = set()
        for item in text.split(","):
            if (match := _ITEM.fullmatch(item)) is None:
                raise self.error(f"{item!r} is not a value, a range or a step")
            star, first, last, step = match.groups()
            low = self.low if star else self.value(first)
            high = self.value(last) if last else self.high if star or step else low
            if step and int(step) == 0:
                raise self.error("the step must be at least 1")
            end = min(self.high, self.low + len(self.names) - 1) if self.names else self.high
            span = range(low, high + 1) if low <= high else [*range(low, end + 1), *range(self.low, high + 1)]
            values.update(span[:: int(step or 1)])
        return tuple(sorted(values))


_WEEKDAY_NAMES = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")
_MINUTE = _Field("minute", 0, 59)
_HOUR = _Field("hour", 0, 23)
_DAY = _Field("day-of-month", 1, 31)
_MONTH = _Field("month", 1, 12, ("JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"))
_UNIX_WEEKDAY = _Field("day-of-week", 0, 7, _WEEKDAY_NAMES)
_AWS_WEEKDAY = _Field("day-of-week", 1, 7, _WEEKDAY_NAMES)
_YEAR = _Field("year", 1970, YEAR_MAX)
_ALL_DAYS = tuple(range(1, 32))


@dataclass(frozen=True, slots=True)
class Cron:
    """A parsed cron expression."""

    minutes: Sequence[int]
    hours: Sequence[int]
    days: Sequence[int]
    """Days of the month. Zero is the last day, and negative numbers count back from it."""
    months: Sequence[int]
    weekdays: Sequence[int]
    years: Sequence[int] = range(_YEAR.low, YEAR_MAX + 1)
    either_day: bool = False
    """Whether a date must match only one of `days` and `weekdays`, as in Unix cron when both are restricted."""
    nearest_weekday: bool = False
    """Whether a Saturday or Sunday in `days` moves to the nearest weekday of the same month (`W`)."""
    occurrence: int = 0
    """The occurrence of the weekday in its month: 1 to 5 (`#`), -1 for the last (`L`), or 0 for all."""

    def matches_from(self, start: datetime) -> Iterator[datetime]:
        """Yields the matching local times at or after the minute of `start`, in order."""
        for day in self._dates_from(start.date()):
            earliest = (start.hour, start.minute) if day == start.date() else (0, 0)
            for hour in self.hours:
                if hour >= earliest[0]:
                    for minute in self.minutes:
                        if (hour, minute) >= earliest:
                            yield datetime(day.year, day.month, day.day, hour, minute)  # noqa: DTZ001 - a local time

    def _dates_from(self, start: date) -> Iterator[date]:
        for year in self.years:
            if year >= start.year:
                for month in self.months:
                    if (year, month) >= (start.year, start.month):
                        for day in self._days_of_month(year, month):
                            if (found := date(year, month, day)) >= start:
                                yield found

    def _days_of_month(self, year: int, month: int) -> list[int]:
        first_weekday, length = monthrange(year, month)
        days = {day if day > 0 else length + day for day in self.days if -length < day <= length}
        if self.nearest_weekday:
            days = {_nearest_weekday(day, (first_weekday + day - 1) % 7, length) for day in days}
        by_weekday = [day for day in range(1, length + 1) if (first_weekday + day - 1) % 7 in self.weekdays]
        if self.occurrence:
            by_weekday = by_weekday[-1:] if self.occurrence < 0 else by_weekday[self.occurrence - 1 : self.occurrence]
        return sorted(days.union(by_weekday) if self.either_day else days.intersection(by_weekday))


def _nearest_weekday(day: int, weekday: int, month_length: int) -> int:
    if weekday == SATURDAY:
        return day - 1 if day > 1 else day + 2
    if weekday == SUNDAY:
        return day + 1 if day < month_length else day - 2
    return day


def parse_unix_cron(text: str) -> Cron:
    """Parses the five fields of crontab(5), and `L` as the day of the month. Raises ValueError naming the field."""
    minute, hour, day, month, weekday = _split(text, "minute hour day-of-month month day-of-week")
    cron = Cron(
        _MINUTE.values(minute),
        _HOUR.values(hour),
        (0,) if day == "L" else _DAY.values(day),
        _MONTH.values(month),
        tuple((value - 1) % 7 for value in _UNIX_WEEKDAY.values(weekday)),
        either_day=not day.startswith("*") and not weekday.startswith("*"),
    )
    return _require_existing_day(cron)


def parse_aws_cron(text: str) -> Cron:
    """Parses the six fields inside EventBridge's `cron()`. Raises ValueError naming the field."""
    minute, hour, day, month, weekday, year = _split(text, "minute hour day-of-month month day-of-week year")
    if (day == "?") == (weekday == "?"):
        raise _AWS_WEEKDAY.error("exactly one of day-of-month and day-of-week must be ?")
    days: Sequence[int]
    if day == "?":
        days = _ALL_DAYS
    elif day in ("L", "LW"):
        days = (0,)
    elif day.startswith("L-"):
        days = (-_DAY._replace(high=30).value(day[2:]),)
    else:
        days = (_DAY.value(day[:-1]),) if day.endswith("W") else _DAY.values(day)
    weekdays: Sequence[int]
    occurrence = 0
    if "#" in weekday:
        name, _, number = weekday.partition("#")
        weekdays = (_AWS_WEEKDAY.value(name),)
        occurrence = _Field(_AWS_WEEKDAY.name, 1, 5).value(number)
    elif weekday.endswith("L") and weekday != "L":
        weekdays = (_AWS_WEEKDAY.value(weekday[:-1]),)
        occurrence = -1
    else:
        weekdays = _AWS_WEEKDAY.values({"?": "*", "L": "SAT"}.get(weekday, weekday))
    cron = Cron(
        _MINUTE.values(minute),
        _HOUR.values(hour),
        days,
        _MONTH.values(month),
        tuple((value - 2) % 7 for value in weekdays),
        _YEAR.values(year),
        nearest_weekday=day.endswith("W"),
        occurrence=occurrence,
    )
    return _require_existing_day(cron)


def _split(text: str, names: str) -> list[str]:
    fields = text.upper().split()
    expected = len(names.split())
    if len(fields) != expected:
        raise ValueError(f"a cron expression has {expected} fields ({names}), but this one has {len(fields)}")
    return fields


def _require_existing_day(cron: Cron) -> Cron:
    longest = max(monthrange(2024, month)[1] for month in cron.months)
    if not cron.either_day and not any(-longest < day <= longest for day in cron.days):
        raise _DAY.error("the day does not occur in any of the selected months")
    return cron
