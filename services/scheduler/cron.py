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
LAST_DAY = 0
"""The last day of a month in `Cron.days`."""
LAST_OCCURRENCE = -1
"""The last occurrence of a weekday in `Cron.occurrence`."""

_LEAP_YEAR = 2024

_ITEM = re.compile(r"(?:(\*)|([0-9A-Z]{1,4})(?:-([0-9A-Z]{1,4}))?)(?:/([0-9]{1,4}))?")


class _Field(NamedTuple):
    """A field of a cron expression, with its inclusive range of values."""

    name: str
    low: int
    high: int
    names: Sequence[str] = ()
    """The names of the values, starting with that of `low`."""

    def error(self, reason: str) -> ValueError:
        return ValueError(f"invalid {self.name} field: {reason}")

    def value(self, text: str) -> int:
        """Parses a number or a name. Raises ValueError."""
        if text in self.names:
            return self.low + self.names.index(text)
        is_number = text.isascii() and text.isdigit()
        if not is_number or not self.low <= int(text) <= self.high:
            raise self.error(f"{text!r} is not a value from {self.low} to {self.high}")
        return int(text)

    def values(self, text: str) -> tuple[int, ...]:
        """Returns the sorted values of a list of ranges. A descending range wraps around, as in FRI-MON."""
        values: set[int] = set()
        for item in text.split(","):
            values.update(self._item_values(item))
        return tuple(sorted(values))

    def _item_values(self, item: str) -> Sequence[int]:
        """Returns the values of `*`, `FIRST` or `FIRST-LAST`, each with an optional `/STEP`."""
        match = _ITEM.fullmatch(item)
        if match is None:
            raise self.error(f"{item!r} is not a value, a range or a step")
        star, first_text, last_text, step_text = match.groups()
        first = self.low if star else self.value(first_text)
        if last_text:
            last = self.value(last_text)
        elif star or step_text:
            last = self.high
        else:
            last = first
        step = int(step_text or 1)
        if step == 0:
            raise self.error("the step must be at least 1")
        if first <= last:
            return range(first, last + 1, step)
        end = self.high
        if self.names:
            # In Unix cron, both 0 and 7 are Sunday. A range that wraps around must count it once.
            end = min(end, self.low + len(self.names) - 1)
        wrapped = [*range(first, end + 1), *range(self.low, last + 1)]
        return wrapped[::step]


_WEEKDAY_NAMES = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")
_MINUTE = _Field("minute", 0, 59)
_HOUR = _Field("hour", 0, 23)
_DAY = _Field("day-of-month", 1, 31)
_DAYS_BEFORE_LAST = _Field("day-of-month", 1, 30)
_MONTH = _Field("month", 1, 12, ("JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"))
_UNIX_WEEKDAY = _Field("day-of-week", 0, 7, _WEEKDAY_NAMES)
_AWS_WEEKDAY = _Field("day-of-week", 1, 7, _WEEKDAY_NAMES)
_OCCURRENCE = _Field("day-of-week", 1, 5)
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
            for hour, minute in self._times_from(*earliest):
                yield datetime(day.year, day.month, day.day, hour, minute)  # noqa: DTZ001 - a local time

    def _times_from(self, first_hour: int, first_minute: int) -> Iterator[tuple[int, int]]:
        for hour in self.hours:
            if hour < first_hour:
                continue
            for minute in self.minutes:
                if hour > first_hour or minute >= first_minute:
                    yield hour, minute

    def _dates_from(self, start: date) -> Iterator[date]:
        for year, month in self._months_from(start):
            for day in self._days_of_month(year, month):
                candidate = date(year, month, day)
                if candidate >= start:
                    yield candidate

    def _months_from(self, start: date) -> Iterator[tuple[int, int]]:
        for year in self.years:
            if year < start.year:
                continue
            for month in self.months:
                if year > start.year or month >= start.month:
                    yield year, month

    def _days_of_month(self, year: int, month: int) -> list[int]:
        """Returns the matching days of one month, in order."""
        first_weekday, length = monthrange(year, month)

        def weekday_of(day: int) -> int:
            return (first_weekday + day - 1) % 7

        by_number = set()
        for day in self.days:
            number = day if day > 0 else length + day
            if not 1 <= number <= length:
                continue
            if self.nearest_weekday:
                number = _nearest_weekday(number, weekday_of(number), length)
            by_number.add(number)

        by_weekday = [day for day in range(1, length + 1) if weekday_of(day) in self.weekdays]
        if self.occurrence == LAST_OCCURRENCE:
            by_weekday = by_weekday[-1:]
        elif self.occurrence:
            by_weekday = by_weekday[self.occurrence - 1 : self.occurrence]

        if self.either_day:
            return sorted(by_number.union(by_weekday))
        return sorted(by_number.intersection(by_weekday))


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
        minutes=_MINUTE.values(minute),
        hours=_HOUR.values(hour),
        days=(LAST_DAY,) if day == "L" else _DAY.values(day),
        months=_MONTH.values(month),
        weekdays=_from_monday(_UNIX_WEEKDAY.values(weekday), _UNIX_WEEKDAY),
        either_day=not day.startswith("*") and not weekday.startswith("*"),
    )
    return _require_existing_day(cron)


def parse_aws_cron(text: str) -> Cron:
    """Parses the six fields inside EventBridge's `cron()`. Raises ValueError naming the field."""
    minute, hour, day, month, weekday, year = _split(text, "minute hour day-of-month month day-of-week year")
    if [day, weekday].count("?") != 1:
        raise _AWS_WEEKDAY.error("exactly one of day-of-month and day-of-week must be ?")
    days = _parse_aws_days(day)
    weekdays, occurrence = _parse_aws_weekdays(weekday)
    cron = Cron(
        minutes=_MINUTE.values(minute),
        hours=_HOUR.values(hour),
        days=days,
        months=_MONTH.values(month),
        weekdays=_from_monday(weekdays, _AWS_WEEKDAY),
        years=_YEAR.values(year),
        nearest_weekday=day.endswith("W"),
        occurrence=occurrence,
    )
    return _require_existing_day(cron)


def _parse_aws_days(text: str) -> Sequence[int]:
    if text == "?":
        return _ALL_DAYS
    if text in ("L", "LW"):
        return (LAST_DAY,)
    if text.startswith("L-"):
        return (LAST_DAY - _DAYS_BEFORE_LAST.value(text.removeprefix("L-")),)
    if text.endswith("W"):
        return (_DAY.value(text.removesuffix("W")),)
    return _DAY.values(text)


def _parse_aws_weekdays(text: str) -> tuple[Sequence[int], int]:
    """Returns the weekdays, from Sunday = 1, and the value of `Cron.occurrence`."""
    if text == "?":
        return _AWS_WEEKDAY.values("*"), 0
    if text == "L":
        return _AWS_WEEKDAY.values("SAT"), 0
    if "#" in text:
        name, _, occurrence = text.partition("#")
        return (_AWS_WEEKDAY.value(name),), _OCCURRENCE.value(occurrence)
    if text.endswith("L"):
        return (_AWS_WEEKDAY.value(text.removesuffix("L")),), LAST_OCCURRENCE
    return _AWS_WEEKDAY.values(text), 0


def _from_monday(weekdays: Sequence[int], field: _Field) -> tuple[int, ...]:
    """Converts the values of a field that starts with Sunday to the numbers that `datetime` uses."""
    monday = field.low + 1
    return tuple((weekday - monday) % 7 for weekday in weekdays)


def _split(text: str, names: str) -> list[str]:
    fields = text.upper().split()
    expected = len(names.split())
    if len(fields) != expected:
        raise ValueError(f"a cron expression has {expected} fields ({names}), but this one has {len(fields)}")
    return fields


def _require_existing_day(cron: Cron) -> Cron:
    longest = max(monthrange(_LEAP_YEAR, month)[1] for month in cron.months)
    has_existing_day = any(-longest < day <= longest for day in cron.days)
    if not cron.either_day and not has_existing_day:
        raise _DAY.error("the day does not occur in any of the selected months")
    return cron
