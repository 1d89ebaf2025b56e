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
_MONTH_NUMBERS = {name[:size]: number for number, name in enumerate(_MONTHS, 1) for size in (3, 4, 9)}
_CURRENCY = r"(?:[A-Z]{1,2})?[$¢£¤¥\u20a0-\u20bf]|USD|EUR|GBP|CHF|JPY|CNY|INR|CAD|AUD|BRL|SEK|NOK|DKK|PLN"
_UNIT = re.compile(rf"^([-+(]?)({_CURRENCY}) ?| ?({_CURRENCY}|%)([-)]?)$")
# Postal codes with leading zeros, codes such as 12E345, and integers that a double cannot represent, are text.
_NUMBERS = {
    mark: re.compile(
        rf"(-?)(0|[1-9][0-9]{{0,14}}|[1-9][0-9]{{0,2}}(?:[ '{other}][0-9]{{3}}){{1,4}})"
        rf"(?:[{mark}]([0-9]{{1,30}}))?([eE][+-][0-9]{{1,2}})?"
    )
    for mark, other in (".,", ",.")
}
_IP_ADDRESS = re.compile(r"(?:[012]?[0-9]{1,2}\.){3}[012][0-9]{2}")
_ISO_TIME = r"[0-9]{2}:[0-9]{2}(?::[0-9]{2}(?:\.[0-9]{1,9})?)?(?:Z|[+-][0-9]{2}(?::?[0-9]{2})?)?"
_ISO_DATE = re.compile(rf"[0-9]{{4}}-[0-9]{{2}}(?:-[0-9]{{2}}(?:T{_ISO_TIME})?)?")
_DATE = re.compile(
    r"([0-9]{1,4}|[a-z]{3,9})([-/. ]) ?([0-9]{1,2}|[a-z]{3,9}),?\2 ?([0-9]{1,4})"
    r"(?:(?:,? |t)([0-9]{1,2}):([0-9]{2})(:[0-9]{2}(?:\.[0-9]{1,9})?)?"
    r" ?([ap]m)? ?(z|utc|[+-][0-9]{2}(?::?[0-9]{2})?)?)?"
)


def _plain(cell: str) -> str:
    """Replaces full-width digits, no-break spaces, and typographic signs and apostrophes."""
    if cell.isascii():
        return cell
    text = "".join(each if each in "¹²³" or each.isalpha() else unicodedata.normalize("NFKC", each) for each in cell)
    return text.replace("\N{MINUS SIGN}", "-").replace("\N{RIGHT SINGLE QUOTATION MARK}", "'")


def unit_of(cell: str) -> str:
    """Returns the currency or the percent sign of a number, or an empty string."""
    found = _UNIT.search(_plain(cell))
    return found[2] or found[3] if found else ""


def read_number(mark: str, cell: str) -> int | float | None:
    """Reads a number with the given decimal mark. It can have a unit, thousands separators and an accountant's sign."""
    if not (found := _NUMBERS[mark].fullmatch(cell)):
        text = _UNIT.sub(r"\1\4", _plain(cell), 1)
        text = "-" + text[1:-1] if text[:1] + text[-1:] == "()" else "-" + text[:-1] if text.endswith("-") else text
        if not (found := _NUMBERS[mark].fullmatch(text)):
            return None
    sign, whole, fraction, exponent = found.groups("")
    if not whole.isdigit():
        if len(set(whole[-4::-4])) > 1 or _IP_ADDRESS.fullmatch(whole):
            return None
        whole = whole.replace(whole[-4], "")
    return float(f"{sign}{whole}.{fraction}{exponent}") if fraction or exponent else int(sign + whole)


def read_date(order: str, cell: str) -> str | None:
    """Returns a date in ISO 8601. `order` applies if it starts with two numbers, the first of which is not the year."""
    text = cell
    if not _ISO_DATE.fullmatch(text):
        if not (found := _DATE.fullmatch(_plain(cell).lower())):
            return None
        first, separator, second, third, hour, minute, seconds, period, zone = found.groups("")
        if len(first) == 4 and first.isdigit():
            year = first
            month = second
            day = third
        elif first.isalpha() or (second.isdigit() and order == "mdy" and separator != "."):
            month = first
            day = second
            year = third
        else:
            day = first
            month = second
            year = third
        if (separator == " " and month.isdigit()) or (period and not 1 <= int(hour) <= 12):
            return None
        text = f"{year}-{_MONTH_NUMBERS.get(month, month):0>2}-{day:0>2}"
        if hour:
            hours = int(hour) % 12 + 12 * (period == "pm") if period else int(hour)
            text += f"T{hours:02}:{minute}{seconds or ':00'}{zone.replace('utc', 'z').upper()}"
    try:
        datetime.fromisoformat(text if len(text) > len("YYYY-MM") else text + "-01")
    except ValueError:
        return None
    return text if _ISO_DATE.fullmatch(text) else None


READERS: dict[str, Callable[[str], object]] = {
    **{mark: partial(read_number, mark) for mark in DECIMAL_MARKS},
    **{order: partial(read_date, order) for order in DATE_ORDERS},
    "boolean": lambda cell: {"true": True, "false": False}.get(cell.lower()),
}
"""The ways to read a cell. Each returns None if the cell does not have that form."""
