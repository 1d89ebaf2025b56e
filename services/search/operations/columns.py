"""Infers the type of a CSV column or a JSON field from all of its values."""

import re
import sys
import unicodedata
from collections.abc import Collection
from typing import Any, NamedTuple

from services.search.mapping.dates import DEFAULT_FORMAT, parse_date
from services.search.operations.cells import CHARACTERS_MAX, DATE_ORDERS, DECIMAL_MARKS, READERS, unit_of

TEXT_MAPPING = {"type": "text", "fields": {"keyword": {"type": "keyword", "ignore_above": 256}}}
"""The mapping that a dynamic text field gets."""
_LOCAL_DATES = f"{DEFAULT_FORMAT}||yyyy-M-d[ H:mm[:ss]]||yyyy/M/d[ H:mm[:ss]]||d.M.yyyy[ H:mm[:ss]]"
DATE_FORMATS = {"dmy": f"{_LOCAL_DATES}||d/M/yyyy[ H:mm[:ss]]", "mdy": f"{_LOCAL_DATES}||M/d/yyyy[ H:mm[:ss]]"}
"""The formats of a column whose dates are converted to ISO 8601. A query can then use the form of the file."""
_INTEGER_TYPES = ("long", "integer", "short", "byte")
_SERIAL_DATES = range(10_000, 60_000)
"""The numbers with which spreadsheets represent the days from 1927 to 2064."""
_RECENT_SERIAL_DATES = range(36_526, 49_675)
"""The days from 2000 to 2035, which cause a warning whatever the name of the column is."""
_DATE_NAME = re.compile(
    r"date|datum|fecha|born|birth|publish|release|creat|modif|expir|[a-z]{2}[a-df-z]ed$|(?:^|[ _])(?:due|day|at|on)$",
    re.IGNORECASE,
)
_ALMOST_TYPED = re.compile(r"-?[0-9][0-9.,]* [^\W\d]{1,3}|[0-9]{1,2}([-/.])[0-9]{1,2}\1[0-9]{2}(?: [0-9:]+)?")
"""A number with a unit that is not a currency, or a date with two digits for the year."""
_POSSIBLE_DATE = re.compile(r"[0-9]{4}[-/][0-9]")
_INTEGER = re.compile(r"-?[0-9]{1,18}")
_DECIMAL = re.compile(r"-?[0-9]{1,18}(?:\.[0-9]+)?")
_VERSION = re.compile(r"[0-9]{1,4}\.([0-9]{1,2})")
_COMBINING = re.compile("[\u0300-\u036f\u1160-\u11ff\u3099\u309a]")


class Example(NamedTuple):
    """A value that shows a problem."""

    line: int
    value: Any

    def __str__(self) -> str:
        return repr(self.value)[:50]


Problem = tuple[int, str]
"""The line and the text of a warning."""


class Field:
    """The values of one field, as the index receives them."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._first: Any = None
        self._has_text = False
        self._fraction: Example | None = None
        self._imprecise: Example | None = None

    def add(self, line: int, value: Any) -> None:
        if self._first is None:
            self._first = value
        if type(value) is str:
            self._has_text = self._has_text or not self._is_coerced(value)
        elif type(value) is float and value % 1:
            self._fraction = self._fraction or Example(line, value)
        is_checked = type(value) in (int, float) and self._imprecise is None
        if is_checked and (abs(value) > sys.float_info.max or float(f"{value:.7g}") != value):
            self._imprecise = Example(line, value)

    def _is_coerced(self, text: str) -> bool:
        """Returns whether the index reads a string as a date, a number or a boolean, like the first value."""
        if type(self._first) is str:
            return _is_date(text)
        if type(self._first) is bool:
            return text in ("", "true", "false")
        return not text or (_INTEGER if type(self._first) is int else _DECIMAL).fullmatch(text) is not None

    def mapping(self) -> dict[str, Any] | None:
        """Returns a mapping if the one that the index would derive from the first value does not fit all values."""
        if self._has_text:
            return TEXT_MAPPING if type(self._first) is not str or _POSSIBLE_DATE.match(self._first) else None
        return {"type": "double"} if self.has_floats else None

    @property
    def has_floats(self) -> bool:
        return self._fraction is not None or type(self._first) is float

    def check(self, mapped_type: str) -> Problem | None:
        """Returns a warning if a field of that type does not index a number as it is written."""
        if mapped_type in _INTEGER_TYPES and (example := self._fraction):
            effect = f"treat {example} as {int(example.value)}"
        elif mapped_type in ("float", "half_float") and (example := self._imprecise):
            effect = f"round {example}"
        else:
            return None
        return example.line, f"the index maps {self.name} as {mapped_type}, so searches {effect}; map it as double"


def _is_date(text: str) -> bool:
    if len(text) > CHARACTERS_MAX or not _POSSIBLE_DATE.match(text):
        return False
    if text[4] == "/":
        return READERS["dmy"](text) is not None
    try:
        parse_date(text, DEFAULT_FORMAT)
    except ValueError:
        return False
    return True


class Column:
    """The readings that fit all cells of a column. Call `add` for each cell, then `decide`, then `convert`."""

    def __init__(self, name: str, readings: Collection[str]) -> None:
        self.name = name
        self.readings = list(readings)
        self.reading = ""
        """The chosen key of `READERS`, or an empty string for text."""
        self._typed = self._untyped = 0
        self._is_float = False
        self._is_reformatted = False
        """Whether a cell is neither a plain number nor a date in ISO 8601."""
        self._is_serial = True
        self._serial_dates = _SERIAL_DATES if _DATE_NAME.search(name) else _RECENT_SERIAL_DATES
        self._fraction_lengths: set[int] = set()
        self._units: dict[str, Example] = {}
        self._examples: dict[str, Example] = {}

    def add(self, line: int, cell: str) -> None:
        values = self._read(cell, self.readings)
        is_typed = bool(values or self._read(cell, READERS))
        is_close = is_typed or (len(cell) <= CHARACTERS_MAX and _ALMOST_TYPED.fullmatch(cell) is not None)
        self._typed += is_close
        self._untyped += not is_close
        self._note("first", line, cell)
        if not is_typed:
            self._note("text", line, cell)
        elif not values:
            self._note("conflict", line, cell)
        elif len(set(values.values())) > 1:
            self._note("ambiguous", line, cell)
        self.readings = [*values]
        if values and cell not in values.values() and not _DECIMAL.fullmatch(cell):
            self._is_reformatted = True
        if numbers := [values[mark] for mark in DECIMAL_MARKS if mark in values]:
            self._is_float |= all(type(each) is float for each in numbers)
            self._is_serial = self._is_serial and int(numbers[0]) in self._serial_dates
            if not (cell[0].isdigit() and cell[-1].isdigit()) and (unit := unit_of(cell)):
                self._units.setdefault(unit, Example(line, cell))
            elif " " in cell or cell[-1] in ")-":  # Phone numbers and footnotes can look the same.
                self._note("unusual", line, cell)
            elif found := _VERSION.fullmatch(cell):
                self._fraction_lengths.add(len(found[1]))
                if len(found[1]) > 1 and cell.endswith("0"):
                    self._note("padded", line, cell)

    def _note(self, kind: str, line: int, cell: str) -> None:
        if kind not in self._examples:
            self._examples[kind] = Example(line, cell)

    @staticmethod
    def _read(cell: str, readings: Collection[str]) -> dict[str, Any]:
        if len(cell) > CHARACTERS_MAX or (cell.isalpha() and cell.lower() not in ("true", "false")):
            return {}
        return {name: value for name in readings if (value := READERS[name](cell)) is not None}

    def decide(self, known: Collection[str], *, has_decimal_commas: bool) -> Problem | None:
        """Chooses the reading, and returns a warning. `known` has the only possible readings of the other columns."""
        choices = [each for each in self.readings if each in known] or self.readings
        example = self._examples.get("ambiguous")
        if not choices:
            example = self._examples.get("text") or self._examples.get("conflict")
            if example is None or self._typed < self._untyped:
                return None
            return self._as_text(example, "is not a number, date or boolean in the form of the column's other values")
        if len(self._units) > 1:
            return self._as_text([*self._units.values()][1], f"does not have the unit {next(iter(self._units))}")
        if choices == [","] and not has_decimal_commas:
            return self._as_text(self._examples["first"], "can have a decimal comma; if so, add --decimal-mark ,")
        if choices == ["."] and has_decimal_commas and example and "," in example.value and "," in self.readings:
            return self._as_text(example, "is ambiguous; add --decimal-mark . or --decimal-mark ,")
        self.reading = choices[0]
        if example and len(choices) > 1:
            if self.reading in DATE_ORDERS:
                return self._as_text(example, "is ambiguous; add --date-order dmy or --date-order mdy")
            if "," in example.value and not has_decimal_commas:
                return self._as_text(example, "is ambiguous; add --decimal-mark . or --decimal-mark ,")
            if "," in example.value:
                self.reading = ","
            elif has_decimal_commas:
                return example.line, f"the dot in {example.value} in column {self.name} is read as a decimal point"
        for unit, example in self._units.items():
            return example.line, f"column {self.name} is loaded as numbers, without the unit {unit}"
        # A spreadsheet pads all fractions or none, so 1.10 beside 1.9 is probably a version.
        padded = self._examples.get("padded") if len(self._fraction_lengths) > 1 else None
        if example := self._examples.get("unusual") or padded:
            return example.line, f"column {self.name} is loaded as numbers, {example} as {self.convert(example.value)}"
        if self._is_serial and self.reading in DECIMAL_MARKS:
            example = self._examples["first"]
            return example.line, f"column {self.name} is loaded as numbers, but {example} can be a spreadsheet's date"
        return None

    def _as_text(self, example: Example, problem: str) -> Problem:
        self.reading = ""
        return example.line, f"column {self.name} is loaded as text, because {example} {problem}"

    def mapping(self, *, has_floats: bool) -> dict[str, Any] | None:
        """Returns a mapping with the subfield `keyword` if release 0.4 loaded this typed column as text.

        The subfield of a number or a date has the column's type. As a keyword, it would hold the converted text, and
        a query with the text of a cell would silently match nothing.
        """
        if not (self.reading and self._is_reformatted):
            return None
        if self.reading == "boolean":
            return {"type": "boolean", "fields": {"keyword": {"type": "keyword", "normalizer": "lowercase"}}}
        if self.reading in DATE_ORDERS:
            definition = {"type": "date", "format": DATE_FORMATS[self.reading]}
        else:
            definition = {"type": "double" if has_floats else "long"}
        return definition | {"fields": {"keyword": definition}}

    def convert(self, cell: str) -> Any:
        """Returns the JSON value of a cell, or None if the cell does not have the column's form."""
        if not self.reading:
            return unicodedata.normalize("NFC", cell) if not cell.isascii() and _COMBINING.search(cell) else cell
        value = READERS[self.reading](cell)
        return float(value) if self._is_float and type(value) is int else value
