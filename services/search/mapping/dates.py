"""Parsing and formatting of dates, date math and calendar arithmetic.

A date is an integer of milliseconds since the epoch.
"""

import calendar
import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from functools import cache, lru_cache
from zoneinfo import available_timezones

from runtime.time_zones import named_zone
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.date_patterns import date_pattern, match_first_format, matched_time, render_date

DEFAULT_FORMAT = "strict_date_optional_time||epoch_millis"
NANOS_FORMAT = "strict_date_optional_time_nanos||epoch_millis"
NANOS_PER_MS = 1_000_000
UNIT_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "H": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_UNIT_MONTHS = {"M": 1, "q": 3, "y": 12}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MS = timedelta(milliseconds=1)
_CYCLE_YEARS = 400
_CYCLE_MS = 146_097 * 86_400_000
"""The period after which the Gregorian calendar repeats."""
_LEAP_YEAR_MS = 366 * UNIT_MS["d"]
_LENGTH_MAX = 200
_EPOCH_SCALE = {"epoch_millis": 1, "epoch_second": 1000}
_COMMON = re.compile(r"\d{4}-\d\d-\d\dT(?!24)\d\d:\d\d:\d\d(?:\.\d{3,6})?(?:Z|[+-]\d\d:[03]0)")
"""The usual form of a timestamp, which `datetime.fromisoformat` parses several times faster."""
_UTC_NAMES = ("", "Z", "UT", "UTC", "GMT")
_OFFSET = re.compile(r"(?:UTC?|GMT)?([+-])(\d\d?)(?::?(\d\d)(?::?(\d\d))?)?")
_SHORT_OFFSET = re.compile(r"[+-]\d\d(?::?\d\d)?")
_JAVA_OFFSET = re.compile(r"(?:UTC?|GMT)?[+-](?:18:00|(?:0\d|1[0-7]):[0-5]\d(?::[0-5]\d)?)")
_NOT_IN_JAVA = ("EST", "MST", "HST", "ROC", "Factory")
_MATH = re.compile(r"(?:([+-]\d{1,9})|/)([yMwdhHms])")


def time_zone(name: str) -> tzinfo:
    """Returns the time zone for an offset such as `+01:00` or an IANA name."""
    try:
        if name in _UTC_NAMES:
            return UTC
        if offset := _OFFSET.fullmatch(name):
            hours, minutes, seconds = (int(each or 0) for each in offset.groups()[1:])
            return timezone(int(offset[1] + "1") * timedelta(hours=hours, minutes=minutes, seconds=seconds))
        return named_zone(name)
    except ValueError:
        raise SearchError(ILLEGAL_ARGUMENT, f"unknown time zone [{name}]") from None


_zone_names = cache(available_timezones)


@lru_cache(1024)
def _zone_of_date(name: str) -> tzinfo:
    """Returns the zone that ends a date. A document can have many dates, and a failed lookup searches the disk."""
    is_plain = name in _UTC_NAMES or _SHORT_OFFSET.fullmatch(name)
    if not (is_plain or _JAVA_OFFSET.fullmatch(name) or (name not in _NOT_IN_JAVA and name in _zone_names())):
        raise ValueError(name)
    return time_zone(name)


def check_format(formats: str) -> str:
    """Returns `formats`. Raises SearchError if one of its alternatives is not supported."""
    if len(formats) > _LENGTH_MAX:
        raise unsupported(f"a date format of more than {_LENGTH_MAX} characters")
    for name in formats.split("||"):
        if name not in _EPOCH_SCALE:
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
    if formats == DEFAULT_FORMAT and not (nanos or round_up) and _COMMON.fullmatch(text):
        with suppress(ValueError):
            return _to_ms(datetime.fromisoformat(text))
    for name in formats.split("||"):
        try:
            if name in _EPOCH_SCALE:
                scale = _EPOCH_SCALE[name]
                ms = int(round(float(text) * scale, 3)) if "." in text else int(text) * scale + round_up * (scale - 1)
                _to_datetime(ms + _LEAP_YEAR_MS * (ms < 0 and not is_first_format), UTC)  # Checks the range.
                shift_ms = 0
                if is_local_epoch and zone is not UTC:
                    shift_ms = _to_ms(_to_datetime(ms, UTC).replace(tzinfo=zone)) - ms
                if nanos and "." in text:
                    return int((Decimal(text) * scale + shift_ms) * NANOS_PER_MS)
                ms += shift_ms
                return ms * NANOS_PER_MS + round_up * (NANOS_PER_MS - 1) if nanos else ms
            if match := match_first_format(name, text) if is_first_format else date_pattern(name).fullmatch(text):
                found = match.groupdict()
                own_zone = _zone_of_date(found["zone"]) if found.get("zone") else zone
                fraction = int((found.get("S") or ("999999999" if round_up else "0")).ljust(9, "0"))
                # `datetime` starts at year 1, and so does `yyyy`, which is the year of the era.
                if is_year_zero := found.get("y") == "0000" and not is_first_format and "yyy" not in name:
                    found["y"] = _CYCLE_YEARS
                ms = _to_ms(matched_time(found, own_zone, round_up)) - is_year_zero * _CYCLE_MS
                return ms * NANOS_PER_MS + fraction if nanos else ms + fraction // NANOS_PER_MS
        except (ValueError, ArithmeticError, SearchError):
            continue
    raise ValueError(f"failed to parse date field [{text}] with format [{formats}]")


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
    rest = 0
    if text.startswith("now"):
        ms = now_ms
        math = text[3:]
    else:
        anchor, separator, math = text.partition("||")
        ms = parse_date(anchor, formats, zone, round_up and not separator, nanos=nanos, is_local_epoch=is_local_epoch)
        ms, rest = divmod(ms, NANOS_PER_MS) if nanos else (ms, 0)
    if len(math) > _LENGTH_MAX or _MATH.sub("", math):
        raise ValueError(f"failed to parse the date math [{math}]")
    for amount, unit in _MATH.findall(math):
        if amount:
            ms = _keep_offset(add_units(ms, int(amount), unit, zone), ms, unit, zone)
        else:
            ms = _keep_offset(round_down(ms, unit, zone), ms, unit, zone)
            rest = 0
            ms = _keep_offset(add_units(ms, 1, unit, zone), ms, unit, zone) - 1 if round_up else ms
    return ms * NANOS_PER_MS + rest if nanos else ms


def _keep_offset(ms: int, previous_ms: int, unit: str, zone: tzinfo) -> int:
    """Resolves a repeated local time as Java does after a calendar operation: with the previous offset, if possible."""
    if unit in "smhH" or zone is UTC:
        return ms
    offset_ms = utc_offset_ms(previous_ms, zone)
    other_ms = ms + utc_offset_ms(ms, zone) - offset_ms
    return other_ms if utc_offset_ms(other_ms, zone) == offset_ms else ms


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
    return 1 if ms > 19 * _CYCLE_MS else -1 if ms < -4 * _CYCLE_MS else 0


def add_units(ms: int, amount: int, unit: str, zone: tzinfo) -> int:
    """Adds calendar units to a date. Days and longer units follow the local time."""
    shift = _cycles(ms) * _CYCLE_MS
    moment = _to_datetime(ms - shift, zone)
    try:
        if unit in _UNIT_MONTHS:
            year, month = divmod(moment.year * 12 + moment.month - 1 + amount * _UNIT_MONTHS[unit], 12)
            day = min(moment.day, calendar.monthrange(year, month + 1)[1])
            return shift + _to_ms(moment.replace(year, month + 1, day))
        return shift + _to_ms(moment + amount * UNIT_MS[unit] * _MS) if unit in "dw" else ms + amount * UNIT_MS[unit]
    except (ValueError, OverflowError):
        raise _out_of_range() from None


def utc_offset_ms(ms: int, zone: tzinfo) -> int:
    """Returns the offset of a time zone from UTC at the given date."""
    return (_to_datetime(ms - _cycles(ms) * _CYCLE_MS, zone).utcoffset() or timedelta()) // _MS


def round_down(ms: int, unit: str, zone: tzinfo) -> int:
    """Returns the start of the calendar unit that contains a date."""
    if unit in "smhH":
        return ms - (ms + utc_offset_ms(ms, zone)) % UNIT_MS[unit]
    shift = _cycles(ms) * _CYCLE_MS
    day = _to_datetime(ms - shift, zone).replace(hour=0, minute=0, second=0, microsecond=0, fold=0)
    if unit in _UNIT_MONTHS:
        return shift + _to_ms(day.replace(month=day.month - (day.month - 1) % _UNIT_MONTHS[unit], day=1))
    return shift + _to_ms(day - timedelta(days=day.weekday() if unit == "w" else 0))


def format_date(date: int, formats: str, zone: tzinfo = UTC, *, nanos: bool = False) -> str:
    """Formats a date with the first of the formats. With `nanos`, the date is in nanoseconds."""
    name = formats.partition("||")[0]
    ms, rest = divmod(date, NANOS_PER_MS) if nanos else (date, 0)
    if name in _EPOCH_SCALE:
        return f"{(Decimal(ms * NANOS_PER_MS + rest) / NANOS_PER_MS / _EPOCH_SCALE[name]).normalize():f}"
    moment = _to_datetime(ms - _cycles(ms) * _CYCLE_MS, zone)
    year = moment.year + _cycles(ms) * _CYCLE_YEARS
    return render_date(name, moment, year, moment.microsecond * 1000 + rest)
