"""Reads a CSV cell as a number, a date or a boolean, in the forms that spreadsheets save."""

import re
import unicodedata
from collections.abc import Callable
from datetime import datetime
from functools import partial

CHARACTERS_MAX = 64
"""The length of the longest cell that can be other than text."""
DECIMAL_MARKS = (".", ",")
DATE_ORDERS = ("dmy", "mdy")
_MONTHS = (
    "january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november",
    "december",
)  # fmt: skip
_MONTH_NUMBERS = {name[:length]: number for number, name in enumerate(_MONTHS, 1) for length in (3, 4, None)}
"""The number of each month, by its name and by the first three or four letters of its name."""
_CURRENCY = r"(?:[A-Z]{1,2})?[$¢£¤¥\u20a0-\u20bf]|USD|EUR|GBP|CHF|JPY|CNY|INR|CAD|AUD|BRL|SEK|NOK|DKK|PLN"
_UNIT = re.compile(rf"^(?P<opening>[-+(]?)(?P<prefix>{_CURRENCY}) ?| ?(?P<suffix>{_CURRENCY}|%)(?P<closing>[-)]?)$")
"""A unit before or after a number, with the sign that can stand outside it."""
_IP_ADDRESS = re.compile(r"(?:[012]?[0-9]{1,2}\.){3}[012][0-9]{2}")
_ISO_TIME = r"[0-9]{2}:[0-9]{2}(?::[0-9]{2}(?:\.[0-9]{1,9})?)?(?:Z|[+-][0-9]{2}(?::?[0-9]{2})?)?"
_ISO_DATE = re.compile(rf"[0-9]{{4}}-[0-9]{{2}}(?:-[0-9]{{2}}(?:T{_ISO_TIME})?)?")
_DATE = re.compile(
    r"(?P<first>[0-9]{1,4}|[a-z]{3,9})(?P<separator>[-/. ]) ?"
    r"(?P<second>[0-9]{1,2}|[a-z]{3,9}),?(?P=separator) ?(?P<third>[0-9]{1,4})"
    r"(?:(?:,? |t)(?P<hour>[0-9]{1,2}):(?P<minute>[0-9]{2})(?P<seconds>:[0-9]{2}(?:\.[0-9]{1,9})?)?"
    r" ?(?P<period>[ap]m)? ?(?P<zone>z|utc|[+-][0-9]{2}(?::?[0-9]{2})?)?)?"
)
"""A lower-case date of three parts in any order, with an optional time."""
_BOOLEANS = {"true": True, "false": False}


def _number_pattern(decimal_mark: str, thousands_mark: str) -> re.Pattern[str]:
    """Excludes postal codes with leading zeros, codes such as 12E345, and integers that a double cannot represent."""
    ungrouped = "0|[1-9][0-9]{0,14}"
    grouped = f"[1-9][0-9]{{0,2}}(?:[ '{thousands_mark}][0-9]{{3}}){{1,4}}"
    return re.compile(f"(-?)({ungrouped}|{grouped})(?:[{decimal_mark}]([0-9]{{1,30}}))?([eE][+-][0-9]{{1,2}})?")


_NUMBERS = {".": _number_pattern(".", ","), ",": _number_pattern(",", ".")}


def _plain(cell: str) -> str:
    """Replaces full-width digits, no-break spaces, and typographic signs and apostrophes."""
    if cell.isascii():
        return cell
    text = "".join(map(_plain_character, cell))
    return text.replace("\N{MINUS SIGN}", "-").replace("\N{RIGHT SINGLE QUOTATION MARK}", "'")


def _plain_character(character: str) -> str:
    if character.isalpha() or character in "¹²³":  # A footnote or an exponent must not become a digit.
        return character
    return unicodedata.normalize("NFKC", character)


def unit_of(cell: str) -> str:
    """Returns the currency or the percent sign of a number, or an empty string."""
    match = _UNIT.search(_plain(cell))
    if match is None:
        return ""
    return match["prefix"] or match["suffix"]


def read_number(mark: str, cell: str) -> int | float | None:
    """Reads a number with the given decimal mark. It can have a unit, thousands separators and an accountant's sign."""
    pattern = _NUMBERS[mark]
    match = pattern.fullmatch(cell) or pattern.fullmatch(_bare_number(cell))
    if match is None:
        return None
    sign, whole, fraction, exponent = match.groups("")
    if not whole.isdigit():
        separators = set(whole[-4::-4])  # Each is followed by three digits.
        if len(separators) > 1 or _IP_ADDRESS.fullmatch(whole):
            return None
        whole = whole.replace(separators.pop(), "")
    if fraction or exponent:
        return float(f"{sign}{whole}.{fraction}{exponent}")
    return int(sign + whole)


def _bare_number(cell: str) -> str:
    """Removes the unit, and converts the negative forms `(1)` and `1-` to `-1`."""
    text = _UNIT.sub(r"\g<opening>\g<closing>", _plain(cell), count=1)
    if text.startswith("(") and text.endswith(")"):
        return "-" + text[1:-1]
    if text.endswith("-"):
        return "-" + text[:-1]
    return text


def read_date(order: str, cell: str) -> str | None:
    """Returns a date in ISO 8601. `order` applies if it starts with two numbers, the first of which is not the year."""
    text = cell if _ISO_DATE.fullmatch(cell) else _to_iso_date(order, cell)
    if text is None or not _ISO_DATE.fullmatch(text):
        return None
    has_day = len(text) > len("YYYY-MM")
    try:
        datetime.fromisoformat(text if has_day else f"{text}-01")
    except ValueError:
        return None
    return text


def _to_iso_date(order: str, cell: str) -> str | None:
    """Rearranges the parts of a date as in ISO 8601. The result can be invalid."""
    match = _DATE.fullmatch(_plain(cell).lower())
    if match is None:
        return None
    parts = match.group("first", "second", "third")
    first, second, _ = parts
    separator = match["separator"]
    allows_month_first = order == "mdy" and separator != "."
    if len(first) == len("YYYY") and first.isdigit():
        year, month, day = parts
    elif first.isalpha() or (second.isdigit() and allows_month_first):
        month, day, year = parts
    else:
        day, month, year = parts
    if separator == " " and month.isdigit():
        return None
    date = f"{year}-{_MONTH_NUMBERS.get(month, month):0>2}-{day:0>2}"
    if not match["hour"]:
        return date
    time = _to_iso_time(match)
    return None if time is None else f"{date}T{time}"


def _to_iso_time(match: re.Match[str]) -> str | None:
    hour = int(match["hour"])
    if period := match["period"]:
        if not 1 <= hour <= 12:
            return None
        hour %= 12
        if period == "pm":
            hour += 12
    seconds = match["seconds"] or ":00"
    zone = (match["zone"] or "").replace("utc", "z").upper()
    return f"{hour:02}:{match['minute']}{seconds}{zone}"


READERS: dict[str, Callable[[str], object]] = {
    **{mark: partial(read_number, mark) for mark in DECIMAL_MARKS},
    **{order: partial(read_date, order) for order in DATE_ORDERS},
    "boolean": lambda cell: _BOOLEANS.get(cell.lower()),
}
"""The ways to read a cell. Each returns None if the cell does not have that form."""
