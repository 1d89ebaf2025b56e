"""Matches and renders dates with the patterns of Java's `DateTimeFormatter`, in English and with ISO weeks.

A pattern is a sequence of pieces: a repeated letter such as `yyyy`, a quoted text, a bracket around an optional
section, or a literal character. For parsing, it is converted to a regular expression with a group for each component.
"""

import re
from datetime import date, datetime, timedelta, tzinfo
from functools import lru_cache
from typing import Any, NamedTuple

from services.search.engine.deadline import check_deadline
from services.search.errors import SearchError, unsupported
from services.search.mapping.date_formats import ISO_FORMATS, NAMED_FORMATS

_OPTIONAL_SECTIONS_MAX = 8
"""Each optional section can double the time for which `re` backtracks, and that cannot be interrupted."""
_MONTHS = (
    "January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November",
    "December",
)  # fmt: skip
_DAYS = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
_SHORT_MONTHS = tuple(name[:3] for name in _MONTHS)
_SHORT_DAYS = tuple(name[:3] for name in _DAYS)
_PIECE = re.compile(r"'[^']{0,16}'|[XZ]{1,5}|([A-Za-z])\1*|.", re.DOTALL)

_ZONE = r"(?P<zone>Z|[+-]\d\d(?::?\d\d)?|UTC|GMT)"
_ISO_ZONE = r"(?P<zone>[+-]\d\d(?:\d\d|:\d\d(?::\d\d)?)?|[A-Z][A-Za-z0-9_/:+-]{0,40})"
_ZONE_PIECES = (
    "X", "XX", "XXX", "XXXX", "XXXXX", "x", "xx", "xxx", "xxxx", "xxxxx", "Z", "ZZ", "ZZZ", "ZZZZZ", "z", "zz", "zzz",
)  # fmt: skip
_TEXT_PIECES = {
    "[": "(?:",
    "]": ")?",
    "MMM": f"(?P<month_name>{'|'.join(_SHORT_MONTHS)})",
    "MMMM": f"(?P<month_name>{'|'.join(_MONTHS)})",
    **dict.fromkeys(("E", "EE", "EEE"), f"(?:{'|'.join(_SHORT_DAYS)})"),
    "EEEE": f"(?:{'|'.join(_DAYS)})",
    "a": "(?P<half_day>AM|PM)",
    **dict.fromkeys(_ZONE_PIECES, _ZONE),
    "VV": r"(?P<zone_name>[A-Za-z0-9_/:+-]{1,64})",
}
"""The regular expression of each piece that is neither a number nor a literal."""


class _Number(NamedTuple):
    """A letter that stands for a number. The width of a piece is the number of times that it repeats the letter."""

    group: str
    widths: tuple[int, ...]
    digits: int = 2
    """The digits that a piece accepts even if it is narrower."""


_NUMBERS = {
    "y": _Number("year", (1, 2, 4), digits=4),
    "Y": _Number("week_year", (4,)),
    "M": _Number("month", (1, 2)),
    "w": _Number("week", (1, 2)),
    "D": _Number("day_of_year", (1, 2, 3), digits=3),
    "d": _Number("day", (1, 2)),
    "e": _Number("day_of_week", (1,)),
    "H": _Number("hour", (1, 2)),
    "h": _Number("clock_hour", (1, 2)),
    "m": _Number("minute", (1, 2)),
    "s": _Number("second", (1, 2)),
    "S": _Number("fraction", tuple(range(1, 10))),
}


def _iso_pattern(number: str, zone: str, *, accepts_empty_time: bool = False) -> re.Pattern[str]:
    """Returns a pattern for ISO 8601 in which everything after the year is optional."""
    second = rf"(?::(?P<second>{number})(?:[.,](?P<fraction>\d{{1,9}}))?)?"
    time = rf"T(?P<hour>{number})(?::(?P<minute>{number}){second})?{zone}?"
    if accepts_empty_time:
        time += "|T"
    return re.compile(rf"(?P<year>\d{{4}})(?:-(?P<month>{number})(?:-(?P<day>{number})(?:{time})?)?)?")


_ISO = _iso_pattern(r"\d\d", _ISO_ZONE, accepts_empty_time=True)
_UNPADDED_ISO = _iso_pattern(r"\d\d?", _ISO_ZONE)
_FIRST_FORMAT_ISO = _iso_pattern(r"\d\d", _ZONE)


def _is_iso(name: str) -> bool:
    return name.removeprefix("strict_") in ISO_FORMATS


@lru_cache(256)
def _pieces(name: str) -> list[str]:
    """Splits a named format or a pattern into pieces. The proleptic year `u` becomes `y`."""
    pattern = NAMED_FORMATS.get(name.removeprefix("strict_"), name)
    pieces = [match[0] for match in _PIECE.finditer(pattern)]
    return [piece.replace("u", "y") if piece.startswith("u") else piece for piece in pieces]


def _unsupported_format(name: str) -> SearchError:
    return unsupported(f"the date format [{name}]")


@lru_cache(256)
def date_pattern(name: str) -> re.Pattern[str]:
    """Returns the regular expression of one format. Raises SearchError if the format is not supported."""
    if _is_iso(name):
        return _UNPADDED_ISO if name.startswith("date") else _ISO
    check_deadline()
    pieces = _pieces(name)
    if pieces.count("[") > _OPTIONAL_SECTIONS_MAX:
        raise _unsupported_format(name)
    if "VV" in pieces:
        # The name of a zone is not evaluated, so every date must have an offset before it.
        preceding = pieces[: pieces.index("VV")]
        if "[" in preceding or not any(piece in _ZONE_PIECES for piece in preceding):
            raise _unsupported_format(name)
    expression = "".join(_piece_expression(piece, name) for piece in pieces)
    try:
        return re.compile(expression)
    except re.error:  # The brackets are not balanced, or a component occurs twice.
        raise _unsupported_format(name) from None


def _piece_expression(piece: str, name: str) -> str:
    """Returns the regular expression for one piece of the format `name`."""
    if piece in _TEXT_PIECES:
        return _TEXT_PIECES[piece]
    if piece == "yy":
        return r"(?P<short_year>\d{2})"
    letter = piece[0]
    if not (letter.isascii() and letter.isalpha()):
        return re.escape(piece.strip("'"))
    number = _NUMBERS.get(letter)
    width = len(piece)
    if number is None or width not in number.widths:
        raise _unsupported_format(name)
    is_named = name.removeprefix("strict_") in NAMED_FORMATS
    if is_named and number.group == "fraction":
        return r"(?P<fraction>\d{1,9})"
    requires_padding = not is_named or name.startswith(("strict_", "basic"))
    fewest = 1 if width == 2 and not requires_padding else width
    most = max(width, number.digits)
    return rf"(?P<{number.group}>\d{{{fewest},{most}}})"


def match_first_format(name: str, text: str) -> re.Match[str] | None:
    """Matches a date as the first index format does: with padded numbers, and with a zone's name only for `z`."""
    if _is_iso(name):
        pattern = _FIRST_FORMAT_ISO
    elif name in NAMED_FORMATS:
        pattern = date_pattern(f"strict_{name}")
    else:
        pattern = date_pattern(name)
    match = pattern.fullmatch(text)
    if match is None:
        return None
    has_zone_name = match.groupdict().get("zone") in ("UTC", "GMT")
    if has_zone_name and "z" not in name:
        return None
    return match


def matched_time(groups: dict[str, Any], zone: tzinfo, round_up: bool) -> datetime:
    """Returns the time, in whole seconds, that the groups of a `date_pattern` describe. Raises ValueError.

    With `round_up`, a missing hour, minute or second has its highest value.
    """
    day = _matched_day(groups)
    default_hour = 23 if round_up else 0
    default_sixtieth = 59 if round_up else 0
    hour = int(groups.get("hour") or default_hour)
    minute = int(groups.get("minute") or default_sixtieth)
    second = int(groups.get("second") or default_sixtieth)
    if groups.get("clock_hour"):
        clock_hour = int(groups["clock_hour"])
        if not 1 <= clock_hour <= 12:
            raise ValueError("the hour must be between 1 and 12")
        hour = clock_hour % 12
        if groups.get("half_day") == "PM":
            hour += 12
    return datetime(day.year, day.month, day.day, hour, minute, second, 0, zone)


def _matched_day(groups: dict[str, Any]) -> date:
    """Returns the day that is given by its month, by its week, or by its number in the year."""
    year = int(groups.get("year") or 1970)
    if short_year := groups.get("short_year"):
        year = 2000 + int(short_year)
    month = groups.get("month")
    if month_name := groups.get("month_name"):
        month = _SHORT_MONTHS.index(month_name[:3]) + 1
    week_year = groups.get("week_year")
    week = groups.get("week")
    day_of_year = groups.get("day_of_year")

    if week_year and month:  # `YYYY` is a common mistake for `yyyy`.
        return date(int(week_year), int(month), int(groups.get("day") or 1))
    has_only_week = week and not month and not day_of_year
    if week_year or has_only_week:
        return date.fromisocalendar(int(week_year or year), int(week or 1), int(groups.get("day_of_week") or 1))
    if day_of_year:
        day = date(year, 1, 1) + timedelta(days=int(day_of_year) - 1)
        if day.year != year:
            raise ValueError("the day is not in the year")
        return day
    return date(year, int(month or 1), int(groups.get("day") or 1))


def render_date(name: str, moment: datetime, year: int, nanos: int) -> str:
    """Formats a time. `year` replaces its year, whose range is limited, and `nanos` is the fraction of its second."""
    fraction = f"{nanos:09}"
    if _is_iso(name):
        return _render_iso(moment, year, fraction, has_nanos=name.endswith("_nanos"))
    date_pattern(name)  # It rejects an unsupported format.
    return "".join([_render_piece(piece, moment, year, fraction) for piece in _pieces(name)])


def _render_iso(moment: datetime, year: int, fraction: str, *, has_nanos: bool) -> str:
    year_text = f"{year:04}" if 0 <= year <= 9999 else f"{year:+05}"
    digits = fraction[:3]
    if has_nanos:
        digits += fraction[3:].rstrip("0")
    month_to_second, offset = _split_isoformat(moment)
    return f"{year_text}{month_to_second}.{digits}{offset.replace('+00:00', 'Z')}"


def _split_isoformat(moment: datetime) -> tuple[str, str]:
    """Returns the parts `-MM-ddTHH:mm:ss` and `+HH:mm` of a time."""
    text = moment.isoformat(timespec="seconds")
    return text[4:19], text[19:]


def _render_piece(piece: str, moment: datetime, year: int, fraction: str) -> str:
    letter = piece[0]
    if piece in _TEXT_PIECES:
        return _render_text(piece, moment)
    if letter not in _NUMBERS:
        return piece.strip("'")
    if letter == "S":
        return fraction[: len(piece)]
    if piece == "yy":
        return f"{year % 100:02}"
    return str(_component(letter, moment, year)).zfill(len(piece))


def _component(letter: str, moment: datetime, year: int) -> int:
    """Returns the number that a letter of `_NUMBERS` stands for, except for the fraction."""
    match letter:
        case "y":
            return year
        case "Y":
            return moment.isocalendar().year + year - moment.year
        case "w":
            return moment.isocalendar().week
        case "D":
            return moment.timetuple().tm_yday
        case "e":
            return moment.isoweekday()
        case "h":
            return moment.hour % 12 or 12
    # The other groups have the names of the attributes of `datetime`.
    number: int = getattr(moment, _NUMBERS[letter].group)
    return number


def _render_text(piece: str, moment: datetime) -> str:
    match piece:
        case "[" | "]":
            return ""
        case "MMM":
            return _SHORT_MONTHS[moment.month - 1]
        case "MMMM":
            return _MONTHS[moment.month - 1]
        case "E" | "EE" | "EEE":
            return _SHORT_DAYS[moment.weekday()]
        case "EEEE":
            return _DAYS[moment.weekday()]
        case "a":
            return "AM" if moment.hour < 12 else "PM"
    return _render_zone(piece, moment)


def _render_zone(piece: str, moment: datetime) -> str:
    if piece in ("x", "xx", "xxxx", "Z", "ZZ", "ZZZ"):
        return moment.strftime("%z")
    _, offset = _split_isoformat(moment)
    if piece in ("xxx", "xxxxx"):
        return offset
    offset = offset.replace("+00:00", "Z")
    if piece == "VV":
        return getattr(moment.tzinfo, "key", offset)
    return offset
