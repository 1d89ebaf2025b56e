"""Infers the type of a CSV column or a JSON field from all of its values.

A reading is one way to parse a cell, named by a key of `READERS`: a decimal mark, a date order or `boolean`.
"""

import re
import sys
import unicodedata
from collections.abc import Collection
from enum import Enum, auto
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
_ASK_DECIMAL_MARK = "is ambiguous; add --decimal-mark . or --decimal-mark ,"
_COMBINING = re.compile("[\u0300-\u036f\u1160-\u11ff\u3099\u309a]")


class Example(NamedTuple):
    """A value that shows a problem."""

    line: int
    value: Any

    def __str__(self) -> str:
        return repr(self.value)[:50]


class Problem(NamedTuple):
    """A warning about a line of the file."""

    line: int
    text: str


class _Finding(Enum):
    """The kinds of cells of which a column keeps the first example."""

    FIRST = auto()
    TEXT = auto()
    """No reading fits the cell."""
    CONFLICT = auto()
    """A reading fits the cell, but none that fits the earlier cells."""
    AMBIGUOUS = auto()
    """The remaining readings give different values."""
    UNUSUAL = auto()
    """A number that could be a phone number or a footnote."""
    PADDED = auto()
    """A number whose fraction ends with a zero, as a version can."""


class Field:
    """The values of one field, as the index receives them."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._first: Any = None
        """The first value, from which the index would derive the type."""
        self._has_text = False
        """Whether a value is a string that the index cannot convert to the type of the first value."""
        self._fraction: Example | None = None
        """The first number that is not an integer."""
        self._imprecise: Example | None = None
        """The first number that a 32-bit float would round."""

    def add(self, line: int, value: Any) -> None:
        if self._first is None:
            self._first = value
        if type(value) is str:
            self._has_text = self._has_text or not self._is_coerced(value)
        elif type(value) in (int, float):
            if self._fraction is None and value % 1 != 0:
                self._fraction = Example(line, value)
            if self._imprecise is None and not _fits_float32(value):
                self._imprecise = Example(line, value)

    def _is_coerced(self, text: str) -> bool:
        """Returns whether the index reads a string as a date, a number or a boolean, like the first value."""
        if type(self._first) is str:
            return _is_date(text)
        if type(self._first) is bool:
            return text in ("", "true", "false")
        number = _INTEGER if type(self._first) is int else _DECIMAL
        return not text or number.fullmatch(text) is not None

    def mapping(self) -> dict[str, Any] | None:
        """Returns a mapping if the one that the index would derive from the first value does not fit all values."""
        if self._has_text:
            is_derived_as_text = type(self._first) is str and not _POSSIBLE_DATE.match(self._first)
            return None if is_derived_as_text else TEXT_MAPPING
        return {"type": "double"} if self.has_floats else None

    @property
    def has_floats(self) -> bool:
        return self._fraction is not None or type(self._first) is float

    def check(self, mapped_type: str) -> Problem | None:
        """Returns a warning if a field of that type does not index a number as it is written."""
        if mapped_type in _INTEGER_TYPES and self._fraction is not None:
            line = self._fraction.line
            effect = f"treat {self._fraction} as {int(self._fraction.value)}"
        elif mapped_type in ("float", "half_float") and self._imprecise is not None:
            line = self._imprecise.line
            effect = f"round {self._imprecise}"
        else:
            return None
        return Problem(line, f"the index maps {self.name} as {mapped_type}, so searches {effect}; map it as double")


def _fits_float32(number: float) -> bool:
    """Returns whether a number has at most seven significant digits."""
    return abs(number) <= sys.float_info.max and float(f"{number:.7g}") == number


def _is_date(text: str) -> bool:
    if len(text) > CHARACTERS_MAX or not _POSSIBLE_DATE.match(text):
        return False
    if text[len("YYYY")] == "/":
        return READERS["dmy"](text) is not None
    try:
        parse_date(text, DEFAULT_FORMAT)
    except ValueError:
        return False
    return True


def _read(cell: str, readings: Collection[str]) -> dict[str, Any]:
    """Returns the value of a cell for each of the readings that fits it."""
    is_word = cell.isalpha() and cell.lower() not in ("true", "false")
    if is_word or len(cell) > CHARACTERS_MAX:
        return {}
    values = {}
    for reading in readings:
        if (value := READERS[reading](cell)) is not None:
            values[reading] = value
    return values


def _is_almost_typed(cell: str) -> bool:
    return len(cell) <= CHARACTERS_MAX and _ALMOST_TYPED.fullmatch(cell) is not None


class Column:
    """The readings that fit all cells of a column. Call `add` for each cell, then `decide`, then `convert`."""

    def __init__(self, name: str, readings: Collection[str]) -> None:
        self.name = name
        self.readings = list(readings)
        """The readings that fit every cell so far."""
        self.reading = ""
        """The chosen key of `READERS`, or an empty string for text."""
        self._typed_count = 0
        """The cells that have, or almost have, the form of a number, a date or a boolean."""
        self._text_count = 0
        self._is_float = False
        self._is_reformatted = False
        """Whether a cell is neither a plain number nor a date in ISO 8601."""
        self._is_serial = True
        """Whether every number so far can be a spreadsheet's date."""
        self._serial_dates = _SERIAL_DATES if _DATE_NAME.search(name) else _RECENT_SERIAL_DATES
        self._fraction_lengths: set[int] = set()
        """The numbers of digits after the dot, in the cells that could be versions."""
        self._units: dict[str, Example] = {}
        """The first cell with each currency or percent sign."""
        self._examples: dict[_Finding, Example] = {}

    def add(self, line: int, cell: str) -> None:
        example = Example(line, cell)
        values = _read(cell, self.readings)
        is_typed = bool(values or _read(cell, READERS))
        if is_typed or _is_almost_typed(cell):
            self._typed_count += 1
        else:
            self._text_count += 1
        if not self._examples:
            self._examples[_Finding.FIRST] = example
        if not is_typed:
            self._examples.setdefault(_Finding.TEXT, example)
        elif not values:
            self._examples.setdefault(_Finding.CONFLICT, example)
        elif len(set(values.values())) > 1:
            self._examples.setdefault(_Finding.AMBIGUOUS, example)
        self.readings = list(values)
        if values:
            is_unchanged = cell in values.values() or _DECIMAL.fullmatch(cell)
            if not is_unchanged:
                self._is_reformatted = True
        if numbers := [values[mark] for mark in DECIMAL_MARKS if mark in values]:
            self._add_number(example, numbers)

    def _add_number(self, example: Example, numbers: list[int | float]) -> None:
        """Records the form of a cell. `numbers` has its value for each decimal mark that fits."""
        cell = example.value
        if all(type(number) is float for number in numbers):
            self._is_float = True
        if self._is_serial and int(numbers[0]) not in self._serial_dates:
            self._is_serial = False
        is_bare = cell[0].isdigit() and cell[-1].isdigit()
        unit = "" if is_bare else unit_of(cell)
        if unit:
            self._units.setdefault(unit, example)
        elif " " in cell or cell.endswith((")", "-")):
            self._examples.setdefault(_Finding.UNUSUAL, example)
        elif version := _VERSION.fullmatch(cell):
            fraction = version[1]
            self._fraction_lengths.add(len(fraction))
            if len(fraction) > 1 and fraction.endswith("0"):
                self._examples.setdefault(_Finding.PADDED, example)

    def decide(self, known: Collection[str], *, has_decimal_commas: bool) -> Problem | None:
        """Chooses the reading, and returns a warning if there is one.

        `known` has each reading that is the only one to fit some column of the file. These readings are preferred.
        """
        preferred = [reading for reading in self.readings if reading in known]
        choices = preferred or self.readings
        if not choices:
            return self._explain_text()
        if len(self._units) > 1:
            first_unit, second_unit, *_ = self._units
            return self._as_text(self._units[second_unit], f"does not have the unit {first_unit}")
        if choices == [","] and not has_decimal_commas:
            first = self._examples[_Finding.FIRST]
            return self._as_text(first, "can have a decimal comma; if so, add --decimal-mark ,")
        self.reading = choices[0]
        return self._resolve_ambiguity(choices, has_decimal_commas) or self._check_numbers()

    def _explain_text(self) -> Problem | None:
        """Returns a warning if no reading fits, although at least half of the cells are typed."""
        example = self._examples.get(_Finding.TEXT) or self._examples.get(_Finding.CONFLICT)
        if example is None or self._typed_count < self._text_count:
            return None
        return self._as_text(example, "is not a number, date or boolean in the form of the column's other values")

    def _resolve_ambiguity(self, choices: list[str], has_decimal_commas: bool) -> Problem | None:
        """Changes the reading, or returns a warning, if a cell has several possible values."""
        example = self._examples.get(_Finding.AMBIGUOUS)
        if example is None:
            return None
        has_comma = "," in example.value
        if len(choices) == 1:
            # The other columns have decimal points, but the delimiter suggests decimal commas.
            could_be_decimal_comma = has_decimal_commas and has_comma and "," in self.readings
            if self.reading == "." and could_be_decimal_comma:
                return self._as_text(example, _ASK_DECIMAL_MARK)
            return None
        if self.reading in DATE_ORDERS:
            return self._as_text(example, "is ambiguous; add --date-order dmy or --date-order mdy")
        # Both decimal marks fit the column.
        if has_comma and not has_decimal_commas:
            return self._as_text(example, _ASK_DECIMAL_MARK)
        if has_comma:
            self.reading = ","
        elif has_decimal_commas:
            return Problem(example.line, f"the dot in {example.value} in column {self.name} is read as a decimal point")
        return None

    def _check_numbers(self) -> Problem | None:
        """Returns a warning if the column's numbers lose a unit, or can be meant as something else."""
        loaded = f"column {self.name} is loaded as numbers"
        if self._units:
            [(unit, with_unit)] = self._units.items()
            return Problem(with_unit.line, f"{loaded}, without the unit {unit}")
        example = self._examples.get(_Finding.UNUSUAL)
        # A spreadsheet pads all fractions or none, so 1.10 beside 1.9 is probably a version.
        if example is None and len(self._fraction_lengths) > 1:
            example = self._examples.get(_Finding.PADDED)
        if example is not None:
            return Problem(example.line, f"{loaded}, {example} as {self.convert(example.value)}")
        if self._is_serial and self.reading in DECIMAL_MARKS:
            first = self._examples[_Finding.FIRST]
            return Problem(first.line, f"{loaded}, but {first} can be a spreadsheet's date")
        return None

    def _as_text(self, example: Example, problem: str) -> Problem:
        self.reading = ""
        return Problem(example.line, f"column {self.name} is loaded as text, because {example} {problem}")

    def mapping(self) -> dict[str, Any] | None:
        """Returns the mapping of a converted date column, with which queries can use the form of its cells."""
        if self.reading in DATE_ORDERS and self._is_reformatted:
            return {"type": "date", "format": DATE_FORMATS[self.reading]}
        return None

    def convert(self, cell: str) -> Any:
        """Returns the JSON value of a cell, or None if the cell does not have the column's form."""
        if not self.reading:
            has_combining_marks = not cell.isascii() and _COMBINING.search(cell)
            return unicodedata.normalize("NFC", cell) if has_combining_marks else cell
        value = READERS[self.reading](cell)
        return float(value) if self._is_float and type(value) is int else value
