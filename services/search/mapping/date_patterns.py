"""OpenSearch's named date formats and the patterns of Java's `DateTimeFormatter`, in English and with ISO weeks."""

import re
from contextlib import suppress
from datetime import date, datetime, timedelta, tzinfo
from functools import lru_cache
from typing import Any

from services.search.engine.deadline import check_deadline
from services.search.errors import unsupported

_OPTIONAL_SECTIONS_MAX = 8
_MONTHS = (
    "January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November",
    "December",
)  # fmt: skip
_DAYS = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
_MONTH_NUMBERS = {name[:3]: number for number, name in enumerate(_MONTHS, 1)}
_ZONE = r"(?P<zone>Z|[+-]\d\d(?::?\d\d)?|UTC|GMT)"
_ISO_TEXT = (
    r"(?P<y>\d{4})(?:-(?P<M>\d\d)(?:-(?P<d>\d\d)(?:T(?P<H>\d\d)(?::(?P<m>\d\d)(?::(?P<s>\d\d)"
    r"(?:[.,](?P<S>\d{1,9}))?)?)?ZONE?)?)?)?"
)
_ISO_ZONE = r"(?P<zone>[+-]\d\d(?:\d\d|:\d\d(?::\d\d)?)?|[A-Z][A-Za-z0-9_/:+-]{0,40})"
_FIRST_FORMAT_ISO = re.compile(_ISO_TEXT.replace("ZONE", _ZONE))
_ISO = re.compile(_ISO_TEXT.replace("ZONE?", f"{_ISO_ZONE}?|T"))
_UNPADDED_ISO = re.compile(_ISO_TEXT.replace(r"\d\d", r"\d\d?").replace("ZONE", _ISO_ZONE))
_ISO_NAMES = (
    "date_optional_time", "date_optional_time_nanos", "date_time", "iso8601", "rfc3339_lenient",
    "dateOptionalTime", "strictDateOptionalTime", "dateTime", "strictDateTime",  # These are from Elasticsearch 7.
)  # fmt: skip
_DATES = {
    "date": "yyyy-MM-dd",
    "ordinal_date": "yyyy-DDD",
    "week_date": "YYYY-'W'ww-e",
    "basic_date": "yyyyMMdd",
    "basic_ordinal_date": "yyyyDDD",
    "basic_week_date": "YYYY'W'wwe",
}
_TIMES = {"time": "HH:mm:ss.SSSXXX", "time_no_millis": "HH:mm:ssXXX"}
_CLOCKS = {
    "hour": "HH",
    "hour_minute": "HH:mm",
    "hour_minute_second": "HH:mm:ss",
    "hour_minute_second_millis": "HH:mm:ss.SSS",
    "hour_minute_second_fraction": "HH:mm:ss.SSS",
}
_NAMED = {
    "year_month_day": "yyyy-MM-dd",
    "year_month": "yyyy-MM",
    "year": "yyyy",
    "weekyear": "YYYY",
    "weekyear_week": "YYYY-'W'ww",
    "weekyear_week_day": "YYYY-'W'ww-e",
    **_DATES,
    **_CLOCKS,
    **{f"date_{name}": f"yyyy-MM-dd'T'{clock}" for name, clock in _CLOCKS.items()},
    **{
        prefix + name: start + (time.replace(":", "") if prefix.startswith("basic") else time)
        for prefix, start in {"": "", "basic_": "", "t_": "'T'", "basic_t_": "'T'"}.items()
        | {(f"{name}_", f"{day}'T'") for name, day in _DATES.items()}
        for name, time in _TIMES.items()
    },
}
_PIECE = re.compile(r"'[^']{0,16}'|[XZ]{1,5}|([A-Za-z])\1*|.", re.DOTALL)
_WIDTHS = {"y": (1, 2, 4), "Y": (4,), "D": (1, 2, 3), "e": (1,), "S": range(1, 10), **dict.fromkeys("MdHhmsw", (1, 2))}
"""The supported numbers of repetitions of each numeric letter."""
_WORDS = {
    "MMM": f"(?P<month>{'|'.join(_MONTH_NUMBERS)})",
    "MMMM": f"(?P<month>{'|'.join(_MONTHS)})",
    **dict.fromkeys(("E", "EE", "EEE"), f"(?:{'|'.join(name[:3] for name in _DAYS)})"),
    "EEEE": f"(?:{'|'.join(_DAYS)})",
    "a": "(?P<a>AM|PM)",
    **dict.fromkeys(("X", "XX", "XXX", "Z", "ZZ", "ZZZ", "x", "xx", "xxx", "z", "zz", "zzz"), _ZONE),
    **dict.fromkeys(("XXXX", "XXXXX", "ZZZZZ", "xxxx", "xxxxx"), _ZONE),
    "VV": r"(?P<V>[A-Za-z0-9_/:+-]{1,64})",  # The name of a zone. The offset before it decides.
}
_DEFAULTS = (1970, 1, 1, 0, 0, 0)
_HIGHEST_DEFAULTS = (1970, 1, 1, 23, 59, 59)


@lru_cache(256)
def _pieces(name: str) -> list[str]:
    pieces = [match[0] for match in _PIECE.finditer(_NAMED.get(name.removeprefix("strict_"), name))]
    return ["y" * len(piece) if piece[0] == "u" else piece for piece in pieces]


@lru_cache(256)
def date_pattern(name: str) -> re.Pattern[str]:
    """Returns the regular expression of one format. Raises SearchError if the format is not supported."""
    if name.removeprefix("strict_") in _ISO_NAMES:
        return _UNPADDED_ISO if name.startswith("date") else _ISO
    check_deadline()
    is_named = name.removeprefix("strict_") in _NAMED
    is_unpadded = name in _NAMED and not name.startswith("basic")
    parts = []
    for piece in _pieces(name):
        letter = piece[0]
        width = len(piece)
        if piece in "[]":
            parts.append("(?:" if piece == "[" else ")?")
        elif not (letter.isascii() and letter.isalpha()):
            parts.append(re.escape(piece.strip("'")))
        elif piece in _WORDS and (piece != "VV" or (_ZONE in parts and "(?:" not in parts)):
            parts.append(_WORDS[piece])
        elif width not in _WIDTHS.get(letter, ()):
            raise unsupported(f"the date format [{name}]")
        else:
            fewest = 1 if is_unpadded and width == 2 else width
            most = max(width, {"y": 4, "D": 3}.get(letter, 2))
            fewest, most = (1, 9) if letter == "S" and is_named else (2, 2) if piece == "yy" else (fewest, most)
            parts.append(rf"(?P<{'yy' if piece == 'yy' else letter}>\d{{{fewest},{most}}})")
    if parts.count("(?:") <= _OPTIONAL_SECTIONS_MAX:
        # The brackets are not balanced, or a letter is repeated. Repetition would allow exponential backtracking.
        with suppress(re.error):
            return re.compile("".join(parts))
    raise unsupported(f"the date format [{name}]")


def match_first_format(name: str, text: str) -> re.Match[str] | None:
    """Matches a date as the first index format does: with padded numbers, and with a zone's name only for `z`."""
    pattern = date_pattern(f"strict_{name}" if name in _NAMED or name in _ISO_NAMES else name)
    match = (_FIRST_FORMAT_ISO if pattern is _ISO else pattern).fullmatch(text)
    return None if match and "z" not in name and match.groupdict().get("zone") in ("UTC", "GMT") else match


def matched_time(found: dict[str, Any], zone: tzinfo, round_up: bool) -> datetime:
    """Returns the time, in whole seconds, that the groups of a `date_pattern` describe. Raises ValueError."""
    defaults = _HIGHEST_DEFAULTS if round_up else _DEFAULTS
    y, mo, d, h, m, s = (int(found.get(key) or n) for key, n in zip("yMdHms", defaults, strict=True))
    if found.get("yy"):
        y = 2000 + int(found["yy"])
    if found.get("month"):
        mo = _MONTH_NUMBERS[found["month"][:3]]
    if found.get("h"):
        if not 1 <= int(found["h"]) <= 12:
            raise ValueError("the hour must be between 1 and 12")
        h = int(found["h"]) % 12 + 12 * (found.get("a") == "PM")
    if found.get("Y") and (found.get("M") or found.get("month")):  # A common mistake for `yyyy`.
        y = int(found["Y"])
    elif found.get("Y") or (found.get("w") and not any(map(found.get, ("M", "month", "D")))):
        y, mo, d = date.fromisocalendar(
            int(found.get("Y") or y), int(found.get("w") or 1), int(found.get("e") or 1)
        ).timetuple()[:3]
    elif found.get("D"):
        if (day := date(y, 1, 1) + timedelta(int(found["D"]) - 1)).year != y:
            raise ValueError("the day is not in the year")
        mo = day.month
        d = day.day
    return datetime(y, mo, d, h, m, s, 0, zone)


def render_date(name: str, moment: datetime, year: int, nanos: int) -> str:
    """Formats a time. `year` replaces its year, whose range is limited, and `nanos` is the fraction of its second."""
    iso = moment.isoformat(timespec="seconds")
    fraction = f"{nanos:09}"
    offset = iso[19:].replace("+00:00", "Z")
    if date_pattern(name) in (_ISO, _UNPADDED_ISO):
        digits = fraction[:3] + fraction[3:].rstrip("0") * name.endswith("_nanos")
        return (f"{year:04}" if 0 <= year <= 9999 else f"{year:+05}") + f"{iso[4:19]}.{digits}{offset}"
    week = moment.isocalendar()
    numbers = dict(zip("yMdHms-D", moment.timetuple(), strict=False))
    numbers |= {"y": year, "Y": week.year + year - moment.year, "w": week.week, "e": week.weekday}
    numbers["h"] = moment.hour % 12 or 12

    def render(piece: str) -> str:
        match piece[0]:
            case "M" | "E" if piece in _WORDS:
                word = _MONTHS[moment.month - 1] if piece[0] == "M" else _DAYS[moment.weekday()]
                return word if len(piece) == 4 else word[:3]
            case "S":
                return fraction[: len(piece)]
            case "a":
                return "AM" if moment.hour < 12 else "PM"
            case "X" | "z":
                return offset
            case "V":
                return getattr(moment.tzinfo, "key", offset)
            case "Z" if piece == "ZZZZZ":
                return offset
            case "Z" | "x":
                return iso[19:] if piece in ("xxx", "xxxxx") else moment.strftime("%z")
            case letter if letter in _WIDTHS:
                return f"{year % 100:02}" if piece == "yy" else str(numbers[letter]).zfill(len(piece))
        return piece.strip("[]").strip("'")

    return "".join(map(render, _pieces(name)))
