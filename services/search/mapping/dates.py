"""Parsing and formatting of dates, date math and calendar arithmetic.

A date is an integer of milliseconds since the epoch.
"""

import calendar
import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from functools import cache, lru_cache
from typing import Any
from zoneinfo import available_timezones

from runtime.time_zones import named_zone
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.date_patterns import date_pattern, match_first_format, matched_time, render_date
from services.search.mapping.limits import FORMAT_LENGTH_MAX

DEFAULT_FORMAT = "strict_date_optional_time||epoch_millis"
NANOS_PER_MS = 1_000_000
UNIT_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "H": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_UNIT_MONTHS = {"M": 1, "q": 3, "y": 12}
_CLOCK_UNITS = ("s", "m", "h", "H")
"""The units that have a fixed length in every time zone."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MS = timedelta(milliseconds=1)
_CYCLE_YEARS = 400
_CYCLE_MS = 146_097 * 86_400_000
"""The period after which the Gregorian calendar repeats."""
_SHIFTED_AFTER_MS = 19 * _CYCLE_MS
_SHIFTED_BEFORE_MS = -4 * _CYCLE_MS
"""The years 9570 and 370. Dates beyond them are moved by one cycle, because `datetime` has only the years 1 to 9999."""
_LEAP_YEAR_MS = 366 * UNIT_MS["d"]
_NANOS_DIGITS = 9
_EPOCH_UNIT_MS = {"epoch_millis": 1, "epoch_second": 1000}
_COMMON = re.compile(r"\d{4}-\d\d-\d\dT(?!24)\d\d:\d\d:\d\d(?:\.\d{3,6})?(?:Z|[+-]\d\d:[03]0)")
"""The usual form of a timestamp, which `datetime.fromisoformat` parses several times faster."""
_UTC_NAMES = ("", "Z", "UT", "UTC", "GMT")
_OFFSET = re.compile(r"(?:UTC?|GMT)?(?P<sign>[+-])(?P<hours>\d\d?)(?::?(?P<minutes>\d\d)(?::?(?P<seconds>\d\d))?)?")
_SHORT_OFFSET = re.compile(r"[+-]\d\d(?::?\d\d)?")
_JAVA_OFFSET = re.compile(r"(?:UTC?|GMT)?[+-](?:18:00|(?:0\d|1[0-7]):[0-5]\d(?::[0-5]\d)?)")
_NOT_IN_JAVA = ("EST", "MST", "HST", "ROC", "Factory")
_MATH = re.compile(r"(?:([+-]\d{1,9})|/)([yMwdhHms])")
"""One operation of date math: an amount and its unit, or a unit to round to."""
_zone_names = cache(available_timezones)


def time_zone(name: str) -> tzinfo:
    """Returns the time zone for an offset such as `+01:00` or an IANA name."""
    if name in _UTC_NAMES:
        return UTC
    try:
        if match := _OFFSET.fullmatch(name):
            parts = match.groupdict("0")
            offset = timedelta(hours=int(parts["hours"]), minutes=int(parts["minutes"]), seconds=int(parts["seconds"]))
            return timezone(-offset if parts["sign"] == "-" else offset)
        return named_zone(name)
    except ValueError:
        raise SearchError(ILLEGAL_ARGUMENT, f"unknown time zone [{name}]") from None


@lru_cache(1024)
def _zone_of_date(name: str) -> tzinfo:
    """Returns the zone that ends a date. Raises ValueError unless Java accepts its name."""
    if name in _UTC_NAMES or _SHORT_OFFSET.fullmatch(name) or _JAVA_OFFSET.fullmatch(name):
        return time_zone(name)
    # The list is checked first, because a failed lookup searches the disk, and a document can have many dates.
    if name in _NOT_IN_JAVA or name not in _zone_names():
        raise ValueError(name)
    return time_zone(name)


def check_format(formats: str) -> str:
    """Returns `formats`. Raises SearchError if one of its alternatives is not supported."""
    if len(formats) > FORMAT_LENGTH_MAX:
        raise unsupported(f"a date format of more than {FORMAT_LENGTH_MAX} characters")
    for name in formats.split("||"):
        if name not in _EPOCH_UNIT_MS:
            date_pattern(name)
    return formats


def parse_date(
    text: str,
    formats: str,
    zone: tzinfo = UTC,
    round_up: bool = False,
    *,
    nanos: bool = False,
    is_first_format: bool = False,
    is_local_epoch: bool = False,
) -> int:
    """Parses a date, or raises ValueError. With `round_up`, missing time components have their highest values.

    With `nanos`, the result is in nanoseconds. `is_first_format` is set for a document of an index in that format.
    With `is_local_epoch`, an epoch time is a local time in `zone`, which is how OpenSearch reads a bound of a range.
    """
    if formats == DEFAULT_FORMAT and not nanos and not round_up and _COMMON.fullmatch(text):
        with suppress(ValueError):
            return _to_ms(datetime.fromisoformat(text))
    for name in formats.split("||"):
        try:
            if name in _EPOCH_UNIT_MS:
                epoch_zone = zone if is_local_epoch else UTC
                return _parse_epoch(text, _EPOCH_UNIT_MS[name], epoch_zone, round_up, nanos, is_first_format)
            match = match_first_format(name, text) if is_first_format else date_pattern(name).fullmatch(text)
            if match:
                # `yyyy` is the year of the era, which starts at 1.
                has_year_zero = not is_first_format and "yyy" not in name
                date_nanos = _matched_nanos(match.groupdict(), zone, round_up, has_year_zero)
                return date_nanos if nanos else date_nanos // NANOS_PER_MS
        except (ValueError, ArithmeticError, SearchError):
            continue
    raise ValueError(f"failed to parse date field [{text}] with format [{formats}]")


def _parse_epoch(text: str, unit_ms: int, zone: tzinfo, round_up: bool, nanos: bool, is_first_format: bool) -> int:
    """Parses a number of units since the epoch, which is a local time in `zone`."""
    has_fraction = "." in text
    if has_fraction:
        ms = int(round(float(text) * unit_ms, 3))  # Rounding to microseconds removes the error of the multiplication.
    else:
        ms = int(text) * unit_ms
        if round_up:
            ms += unit_ms - 1
    # The conversion checks the range. `datetime` lacks the year 0, which only the first format rejects.
    may_be_year_zero = ms < 0 and not is_first_format
    checked_ms = ms + _LEAP_YEAR_MS if may_be_year_zero else ms
    _to_datetime(checked_ms, UTC)
    shift_ms = 0
    if zone is not UTC:
        local_time = _to_datetime(ms, UTC).replace(tzinfo=zone)
        shift_ms = _to_ms(local_time) - ms
    if not nanos:
        return ms + shift_ms
    if has_fraction:
        return int((Decimal(text) * unit_ms + shift_ms) * NANOS_PER_MS)
    start_nanos = (ms + shift_ms) * NANOS_PER_MS
    return start_nanos + NANOS_PER_MS - 1 if round_up else start_nanos


def _matched_nanos(groups: dict[str, Any], zone: tzinfo, round_up: bool, has_year_zero: bool) -> int:
    """Returns the date, in nanoseconds, that the groups of a `date_pattern` describe."""
    if zone_name := groups.get("zone"):
        zone = _zone_of_date(zone_name)
    shift_ms = 0
    if has_year_zero and groups.get("year") == "0000":  # `datetime` starts at year 1.
        groups["year"] = _CYCLE_YEARS
        shift_ms = _CYCLE_MS
    moment = matched_time(groups, zone, round_up)
    nanos = (_to_ms(moment) - shift_ms) * NANOS_PER_MS
    if fraction := groups.get("fraction"):
        return nanos + int(fraction.ljust(_NANOS_DIGITS, "0"))
    if round_up:
        return nanos + int("9" * _NANOS_DIGITS)
    return nanos


def parse_date_math(
    text: str,
    formats: str,
    zone: tzinfo,
    round_up: bool,
    now_ms: int,
    *,
    nanos: bool = False,
    is_local_epoch: bool = False,
) -> int:
    """Parses a date or an expression such as `now-1d/d` or `2024-01-01||+1M`. With `nanos`, returns nanoseconds."""
    extra_nanos = 0  # The part of the date below a millisecond.
    if text.startswith("now"):
        ms = now_ms
        math = text.removeprefix("now")
    else:
        anchor, separator, math = text.partition("||")
        rounds_anchor = round_up and not separator
        ms = parse_date(anchor, formats, zone, rounds_anchor, nanos=nanos, is_local_epoch=is_local_epoch)
        if nanos:
            ms, extra_nanos = divmod(ms, NANOS_PER_MS)
    # Any text that remains after the operations are removed is invalid.
    if len(math) > FORMAT_LENGTH_MAX or _MATH.sub("", math):
        raise ValueError(f"failed to parse the date math [{math}]")
    for amount, unit in _MATH.findall(math):
        if amount:
            ms = _keep_offset(add_units(ms, int(amount), unit, zone), ms, unit, zone)
            continue
        ms = _keep_offset(round_down(ms, unit, zone), ms, unit, zone)
        extra_nanos = 0
        if round_up:
            next_start_ms = _keep_offset(add_units(ms, 1, unit, zone), ms, unit, zone)
            ms = next_start_ms - 1
    return ms * NANOS_PER_MS + extra_nanos if nanos else ms


def _keep_offset(ms: int, previous_ms: int, unit: str, zone: tzinfo) -> int:
    """Resolves a repeated local time as Java does after a calendar operation: with the previous offset, if possible."""
    if unit in _CLOCK_UNITS or zone is UTC:
        return ms
    previous_offset_ms = utc_offset_ms(previous_ms, zone)
    alternative_ms = ms + utc_offset_ms(ms, zone) - previous_offset_ms
    if utc_offset_ms(alternative_ms, zone) == previous_offset_ms:
        return alternative_ms
    return ms


def _out_of_range() -> SearchError:
    return SearchError(ILLEGAL_ARGUMENT, "a date must be between the years 0 and 9999")


def _to_datetime(ms: int, zone: tzinfo) -> datetime:
    try:
        return (_EPOCH + ms * _MS).astimezone(zone)
    except OverflowError:
        raise _out_of_range() from None


def _to_ms(moment: datetime) -> int:
    return (moment - _EPOCH) // _MS


def _cycles(ms: int) -> int:
    """Returns the cycles to subtract from a date near the limits of `datetime`, such as the placeholder 9999-12-31."""
    if ms > _SHIFTED_AFTER_MS:
        return 1
    if ms < _SHIFTED_BEFORE_MS:
        return -1
    return 0


def _add_months(moment: datetime, months: int) -> datetime:
    """Adds months. A day that the resulting month lacks becomes its last day."""
    months_since_year_zero = moment.year * 12 + moment.month - 1
    year, month_index = divmod(months_since_year_zero + months, 12)
    month = month_index + 1
    _, last_day = calendar.monthrange(year, month)
    return moment.replace(year, month, min(moment.day, last_day))


def add_units(ms: int, amount: int, unit: str, zone: tzinfo) -> int:
    """Adds calendar units to a date. Days and longer units follow the local time."""
    shift_ms = _cycles(ms) * _CYCLE_MS
    moment = _to_datetime(ms - shift_ms, zone)
    try:
        if unit in _UNIT_MONTHS:
            return shift_ms + _to_ms(_add_months(moment, amount * _UNIT_MONTHS[unit]))
        if unit in ("d", "w"):
            return shift_ms + _to_ms(moment + amount * UNIT_MS[unit] * _MS)
    except (ValueError, OverflowError):
        raise _out_of_range() from None
    return ms + amount * UNIT_MS[unit]


def utc_offset_ms(ms: int, zone: tzinfo) -> int:
    """Returns the offset of a time zone from UTC at the given date."""
    offset = _to_datetime(ms - _cycles(ms) * _CYCLE_MS, zone).utcoffset()
    assert offset is not None
    return offset // _MS


def round_down(ms: int, unit: str, zone: tzinfo) -> int:
    """Returns the start of the calendar unit that contains a date."""
    if unit in _CLOCK_UNITS:
        local_ms = ms + utc_offset_ms(ms, zone)
        return ms - local_ms % UNIT_MS[unit]
    shift_ms = _cycles(ms) * _CYCLE_MS
    start = _to_datetime(ms - shift_ms, zone).replace(hour=0, minute=0, second=0, microsecond=0, fold=0)
    if unit in _UNIT_MONTHS:
        months_into_unit = (start.month - 1) % _UNIT_MONTHS[unit]
        start = start.replace(month=start.month - months_into_unit, day=1)
    elif unit == "w":
        start -= timedelta(days=start.weekday())
    return shift_ms + _to_ms(start)


def format_date(date: int, formats: str, zone: tzinfo = UTC, *, nanos: bool = False) -> str:
    """Formats a date with the first of the formats. With `nanos`, the date is in nanoseconds."""
    name = formats.partition("||")[0]
    date_nanos = date if nanos else date * NANOS_PER_MS
    if name in _EPOCH_UNIT_MS:
        units = Decimal(date_nanos) / NANOS_PER_MS / _EPOCH_UNIT_MS[name]
        return f"{units.normalize():f}"
    ms = date_nanos // NANOS_PER_MS
    cycles = _cycles(ms)
    moment = _to_datetime(ms - cycles * _CYCLE_MS, zone)
    year = moment.year + cycles * _CYCLE_YEARS
    nanos_of_second = moment.microsecond * 1000 + date_nanos % NANOS_PER_MS
    return render_date(name, moment, year, nanos_of_second)
