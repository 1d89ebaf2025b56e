"""Reads documents from JSON Lines and CSV files. Every error in the content names its line."""

import codecs
import csv
import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain, islice
from json import detect_encoding
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from plugin.errors import OperatorError
from services.search.errors import SearchError
from services.search.operations.cells import DATE_ORDERS, DECIMAL_MARKS
from services.search.operations.columns import Column, Field
from services.search.operations.csv_layout import (
    CODE_FENCE,
    SAMPLE_LINES,
    detect_delimiter,
    detect_header,
    first_content_line,
)
from services.search.options import decode_json

RECORD_CHARACTERS_MAX = 8 << 20
ID_BYTES_MAX = 512
"""The limit of the service. Importing it from the store would slow the start of the command."""
FIELDS_MAX = 1000
"""The number of fields whose types are inferred, and therefore of warnings."""
METADATA_ID = "_id"
_TOTAL = re.compile(r"(?:grand |sub)?totals?:?|sum:?|summe:?|gesamt:?", re.IGNORECASE)
_UNDECODABLE = "\udc80"
# A decoder works ahead of the current line. It therefore marks invalid bytes, and the line reader reports them.
codecs.register_error("orrery-mark", lambda error: (_UNDECODABLE, getattr(error, "end", 0)))


@dataclass(frozen=True, slots=True)
class InputDocument:
    """A document and the line on which it starts. `id` is empty if the file has no ID field."""

    line: int
    id: str
    source: bytes


class _Record(NamedTuple):
    """A row of a CSV file, or a line of a JSON Lines file."""

    line: int
    fields: dict[str, Any]
    json: bytes = b""
    """The original text of a JSON record."""


def _field_name(column: str) -> str:
    """Returns the field for a CSV column. In a field name, a dot would separate the names of nested objects."""
    return column.strip().strip(".").replace(".", "_")


class InputFile:
    """A file of documents. Call `validate` before `documents`. Methods raise OperatorError and OSError."""

    def __init__(
        self,
        path: Path,
        *,
        file_format: str = "",
        encoding: str = "",
        delimiter: str = "",
        id_field: str = "",
        header_line: int = 0,
        decimal_mark: str = "",
        date_order: str = "",
    ) -> None:
        """Detects the conventions of the file unless they are given."""
        with path.open("rb") as file:
            self._encoding = encoding or detect_encoding(file.read(4))
        try:
            "".encode(self._encoding)
        except (LookupError, UnicodeError):
            raise OperatorError(f"unknown encoding {encoding}", code=2) from None
        self.warnings: list[str] = []
        """The probable misreadings that `validate` found. Each names its line."""
        self.fields: dict[str, Field] = {}
        """The fields that `validate` found, by path."""
        self._path = path
        self._delimiter = "\t" if delimiter == "\\t" else delimiter
        """The CSV delimiter, or an empty string until it is detected."""
        if len(self._delimiter) > 1 or self._delimiter in ('"', "\r", "\n"):
            raise OperatorError("--delimiter must be one character other than a quote or a line break", code=2)
        self._id_field = id_field
        self._id_column = _field_name(id_field or METADATA_ID)
        if not 0 <= header_line <= path.stat().st_size:
            raise OperatorError("--header-line must be the number of a line of the file", code=2)
        self._header_line = header_line
        """The line number of the CSV header, or 0 until it is detected."""
        decimal_marks = (decimal_mark,) if decimal_mark else DECIMAL_MARKS
        date_orders = (date_order,) if date_order else DATE_ORDERS
        self._readings = [*decimal_marks, *date_orders, "boolean"]
        self._columns: dict[str, Column] = {}
        self._verbatim: set[str] = set()
        """The names of the columns that were passed to `keep_as_text`."""
        self._record_characters = 0
        """The characters that have been read since the end of the last record."""
        self._is_csv = (file_format or self._detect_format()) != "jsonl"

    def _detect_format(self) -> str:
        suffix = self._path.suffix.lower()
        if suffix in (".csv", ".tsv"):
            return "csv"
        if suffix in (".json", ".jsonl", ".ndjson"):
            return "jsonl"
        for text in self._lines():
            if text.strip():
                return "jsonl" if text.lstrip().startswith(("{", "[")) else "csv"
        return "csv"

    def validate(self) -> int:
        """Reads the whole file, infers the types of its fields, and returns the number of documents."""
        if self._is_csv:
            self._find_table()
            self._infer_columns()
        count = 0
        for line, fields, _ in self._records():
            count += 1
            self._document_id(line, fields)  # It raises an error if the ID is invalid.
            document = self._converted(line, fields) if self._is_csv else fields
            self._add_value(line, "", document)
        self.fields.pop(METADATA_ID, None)
        return count

    def mapping(self, path: str) -> dict[str, Any] | None:
        """Returns the mapping of a field, or None if the one that the index derives from its first value suffices."""
        field = self.fields[path]
        if path in self._columns:
            return self._columns[path].mapping() or field.mapping()
        return field.mapping()

    def keep_as_text(self, name: str) -> None:
        """Leaves the cells of a column as they are written, except for plain numbers."""
        if name in self._columns:
            self._verbatim.add(name)

    def _find_table(self) -> None:
        """Detects the delimiter and the header line of a CSV file, unless they were given."""
        sample = []
        for text in islice(self._lines(), self._header_line + SAMPLE_LINES):
            self._record_characters = 0
            sample.append(text)
        start = self._header_line or first_content_line(sample)
        self._delimiter = self._delimiter or detect_delimiter(sample, start)
        self._header_line = self._header_line or detect_header(sample, start, self._delimiter)
        if self._header_line != start:
            self.warn(self._header_line, "this line is read as the header; to choose another, add --header-line N")

    def _infer_columns(self) -> None:
        for line, cells, _ in self._records():
            self._add_row(line, cells)
        columns = self._columns.values()
        known = {column.readings[0] for column in columns if len(column.readings) == 1}
        # Spreadsheets separate values with semicolons in the locales that have a decimal comma.
        has_decimal_commas = self._delimiter == ";" or "." not in self._readings
        if not has_decimal_commas:
            known.discard(",")
        for column in columns:
            if problem := column.decide(known, has_decimal_commas=has_decimal_commas):
                self.warn(problem.line, problem.text)

    def _add_row(self, line: int, cells: dict[str, str]) -> None:
        label = next(iter(cells.values()), "")
        if len(cells) > 1 and _TOTAL.fullmatch(label):
            self.warn(line, f"the row {label!r} is loaded as a document; if it has totals, remove it")
        for name, cell in cells.items():
            is_id = name == self._id_column  # An ID stays text.
            if name not in self._columns:
                self._columns[name] = Column(name, () if is_id else self._readings)
            if not is_id:
                self._columns[name].add(line, cell)

    def _add_value(self, line: int, path: str, value: Any) -> None:
        if isinstance(value, dict):
            for key, member in value.items():
                self._add_value(line, f"{path}.{key}" if path else key, member)
        elif isinstance(value, list):
            for element in value:
                self._add_value(line, path, element)
        elif value is not None:
            if path not in self.fields and len(self.fields) < FIELDS_MAX:
                self.fields[path] = Field(path)
            if path in self.fields:
                self.fields[path].add(line, value)

    def warn(self, line: int, problem: str) -> None:
        """Adds a warning, unless it is a repetition."""
        if len(self.warnings) >= FIELDS_MAX:
            return
        text = str(self._error(line, problem))
        if text not in self.warnings:
            self.warnings.append(text)

    def documents(self) -> Iterator[InputDocument]:
        """Yields the documents in the order of the file."""
        for line, fields, original in self._records():
            document_id = self._document_id(line, fields)
            # The index rejects a document that contains its metadata field.
            metadata_id = None
            if self._id_field in ("", METADATA_ID):
                metadata_id = fields.pop(METADATA_ID, None)
            if self._is_csv:
                source = msgspec.json.encode(self._converted(line, fields))
            elif metadata_id is not None:
                raw = msgspec.json.decode(original, type=dict[str, msgspec.Raw])  # Decoding would round the numbers.
                source = msgspec.json.encode({name: raw[name] for name in fields})
            else:
                source = original
            yield InputDocument(line, document_id, source)

    def _converted(self, line: int, cells: dict[str, str]) -> dict[str, Any]:
        values = {}
        for name, cell in cells.items():
            column = self._columns.get(name)
            value = None if column is None else column.convert(cell)
            if value is None:
                raise self._error(line, "the file changed while it was being loaded")
            if name in self._verbatim:
                is_plain_number = type(value) in (int, float) and str(value) == cell
                if not is_plain_number:
                    value = cell
            values[name] = value
        return values

    def _error(self, line: int, problem: str) -> OperatorError:
        return OperatorError(f"{self._path}, line {line}: {problem}", code=2)

    def _document_id(self, line: int, fields: dict[str, Any]) -> str:
        """Returns the ID of a record, or an empty string if it needs none and has none."""
        if not self._id_field and METADATA_ID not in fields:
            return ""
        name = self._id_field or METADATA_ID
        value = fields.get(self._id_column if self._is_csv else name)
        if value is None:
            present = ", ".join(fields)[:200] or "none"
            raise self._error(line, f"the ID field {name} has no value; the record's fields are: {present}")
        if isinstance(value, dict):  # mongoexport writes an ObjectId as an object.
            value = value.get("$oid")
        id_bytes = len(str(value).encode()) if type(value) in (str, int) else 0
        if not 0 < id_bytes <= ID_BYTES_MAX:
            raise self._error(line, f"field {name} must be an integer or text of 1 to {ID_BYTES_MAX} bytes")
        return str(value)

    def _lines(self) -> Iterator[str]:
        """Yields each line with its line break. The caller resets `_record_characters` after each record."""
        self._record_characters = 0
        number = 0
        with self._path.open(encoding=self._encoding, errors="orrery-mark", newline="") as file:
            while True:
                number += 1
                try:
                    text = file.readline(RECORD_CHARACTERS_MAX + 1)
                except UnicodeError:  # The `utf-16` codec raises this error if the byte order mark is missing.
                    text = _UNDECODABLE
                if not text:
                    return
                if "\0" in text:
                    raise self._error(number, "the text has a NUL character; remove it, or name the file's --encoding")
                if _UNDECODABLE in text:
                    problem = f"the text is not valid {self._encoding}; name its encoding, such as --encoding cp1252"
                    raise self._error(number, problem)
                self._record_characters += len(text)
                if self._record_characters > RECORD_CHARACTERS_MAX:
                    raise self._error(number, f"the record is longer than {RECORD_CHARACTERS_MAX} characters")
                # Each part of a concatenated JSON Lines file can start with a byte order mark.
                starts_record = len(text) == self._record_characters
                yield text.removeprefix("\ufeff") if starts_record else text

    def _records(self) -> Iterator[_Record]:
        return self._csv_records() if self._is_csv else self._json_records()

    def _json_records(self) -> Iterator[_Record]:
        for line, text in enumerate(self._lines(), 1):
            self._record_characters = 0
            source = text.strip().encode()
            if not source:
                continue
            try:
                fields = decode_json(source)
            except SearchError as error:
                raise self._error(line, f"expected one JSON object per line: {error.reason}") from None
            if not isinstance(fields, dict):
                raise self._error(line, "expected one JSON object per line; `jq -c '.[]'` converts an array")
            yield _Record(line, fields, source)

    def _csv_records(self) -> Iterator[_Record]:
        lines = self._lines()
        delimiter = self._delimiter
        skipped = self._header_line - 1
        for _ in islice(lines, skipped):
            self._record_characters = 0
        first = next(lines, "")
        csv.field_size_limit(RECORD_CHARACTERS_MAX)
        # Spaces after the delimiter are padding if every delimiter in the header has one.
        is_padded = delimiter in first and first.count(delimiter) == first.count(delimiter + " ")
        reader = csv.reader(chain([first], lines), delimiter=delimiter, skipinitialspace=is_padded, strict=True)
        names: list[str] = []
        line = skipped + 1
        try:
            for row in reader:
                self._record_characters = 0
                if not names:
                    names = self._column_names(line, row)
                elif _has_data(row):
                    yield _Record(line, self._csv_fields(line, names, row))
                line = skipped + reader.line_num + 1
        except csv.Error as error:
            raise self._error(line, f"a quoted value is not closed correctly ({error})") from None

    def _column_names(self, line: int, header: list[str]) -> list[str]:
        names = [_field_name(name) for name in header]
        if "" in names[1:-1]:
            self.warn(line, "the header has unnamed columns; if this line is a title, add --header-line N")
        given_names = [name for name in names if name]
        if len(set(given_names)) != len(given_names):
            raise self._error(line, "the header has two columns with the same name")
        return names

    def _csv_fields(self, line: int, names: list[str], row: list[str]) -> dict[str, str]:
        """Returns the non-empty cells of a row, by field name."""
        extra_cells = row[len(names) :]
        if len(row) < len(names) or any(extra_cells):
            problem = f"the header has {len(names)} columns, but this row has {len(row)}"
            raise self._error(line, f"{problem}; if line {self._header_line} is not the header, add --header-line N")
        fields = {}
        for position, name in enumerate(names):
            cell = row[position]
            if "\n" not in cell and name != self._id_column:
                cell = cell.strip(" \N{NO-BREAK SPACE}")
            if cell:
                # pandas and R write an index column without a name.
                fields[name or f"column_{position + 1}"] = cell
        return fields


def _has_data(row: list[str]) -> bool:
    """Returns whether a row is neither blank nor a code fence."""
    if len(row) == 1 and CODE_FENCE.fullmatch(row[0]):
        return False
    return any(cell.strip() for cell in row)
