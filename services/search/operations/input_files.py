"""Reads documents from JSON Lines and CSV files. Every error in the content names its line."""

import codecs
import csv
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Any

import msgspec

from plugin.errors import OperatorError
from services.search.errors import SearchError
from services.search.options import decode_json

RECORD_CHARACTERS_MAX = 8 << 20
ID_BYTES_MAX = 512
DELIMITERS = ",;\t|"
_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # This mark starts with the mark of UTF-16LE.
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
METADATA_ID = "_id"
# Postal codes with leading zeros, codes such as 12E345, and integers that a double cannot represent, are text.
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]{0,14})(?:([.,])[0-9]{1,30})?([eE][+-][0-9]{1,2})?")
_UNDECODABLE = "\udc80"
# A decoder works ahead of the current line. It therefore marks invalid bytes, and the line reader reports them.
codecs.register_error("orrery-mark", lambda error: (_UNDECODABLE, getattr(error, "end", 0)))


@dataclass(frozen=True, slots=True)
class InputDocument:
    """A document and the line on which it starts. `id` is empty if the file has no ID field."""

    line: int
    id: str
    source: bytes


def detect_encoding(start: bytes) -> str:
    """Returns the encoding of a file from its first four bytes."""
    for mark, encoding in _BYTE_ORDER_MARKS:
        if start.startswith(mark):
            return encoding
    return "utf-16-be" if start[:1] == b"\0" else "utf-16-le" if start[1:2] == b"\0" else "utf-8"


def _field_name(column: str) -> str:
    """Returns the field for a CSV column. In a field name, a dot would separate the names of nested objects."""
    return column.strip().strip(".").replace(".", "_")


class InputFile:
    """A file of documents. Call `validate` before `documents`. Methods raise OperatorError and OSError."""

    def __init__(
        self, path: Path, *, file_format: str = "", encoding: str = "", delimiter: str = "", id_field: str = ""
    ) -> None:
        """Detects the format, encoding and delimiter unless they are given."""
        with path.open("rb") as file:
            self._encoding = encoding or detect_encoding(file.read(4))
        try:
            "".encode(self._encoding)
        except (LookupError, UnicodeError):
            raise OperatorError(f"unknown encoding {encoding}", code=2) from None
        self.warnings: list[str] = []
        """The probable misreadings that `validate` found. Each names its line."""
        self._path = path
        self._delimiter = "\t" if delimiter == "\\t" else delimiter
        if len(self._delimiter) > 1 or self._delimiter in ('"', "\r", "\n"):
            raise OperatorError("--delimiter must be one character other than a quote or a line break", code=2)
        self._id_field = id_field
        self._column_types: dict[str, type] = {}
        self._decimal_marks = "."
        self._record_characters = 0
        if not file_format and path.suffix.lower() not in (".csv", ".tsv"):
            first = next((text.lstrip() for text in self._lines() if text.strip()), "")
            if first.startswith(("{", "[")) or path.suffix.lower() in (".json", ".jsonl", ".ndjson"):
                file_format = "jsonl"
        self._is_csv = file_format != "jsonl"

    def validate(self) -> int:
        """Reads the whole file, infers the types of CSV columns, and returns the number of documents."""
        count, marks, numbers, texts = 0, dict[str, str](), Counter[str](), Counter[str]()
        doubts: dict[str, tuple[int, str]] = {}
        for line, fields, _ in self._records():
            count += 1
            self._document_id(line, fields)
            if not self._is_csv:
                self._check_numbers(line, "", fields)
                continue
            for name, value in fields.items():
                number = None if name == _field_name(self._id_field) else _NUMBER.fullmatch(value.strip())
                mark = number and number[1]
                if not number or (mark and (mark not in self._decimal_marks or marks.setdefault(name, mark) != mark)):
                    self._column_types[name] = str
                    texts[name] += 1
                    doubts.setdefault(name, (line, value[:40]))
                    continue
                numbers[name] += 1
                if self._column_types.get(name, int) is int:
                    self._column_types[name] = float if mark or number[2] else int
                    if "," in self._decimal_marks and value[-4:-3] == ".":
                        self._warn(line, f"the dot in {value} in column {name} is read as a decimal point")
        for name, (line, value) in doubts.items():
            if numbers[name] >= texts[name]:
                self._warn(line, f"column {name} is loaded as text, because {value!r} is not a plain number")
        return count

    def _check_numbers(self, line: int, path: str, value: Any) -> None:
        """Warns about a fraction in a field that dynamic mapping declares an integer because of its first value."""
        if isinstance(value, dict):
            for key, each in value.items():
                self._check_numbers(line, f"{path}.{key}", each)
        elif isinstance(value, list):
            for each in value:
                self._check_numbers(line, path, each)
        elif type(value) in (int, float) and self._column_types.setdefault(path, type(value)) is int and value % 1:
            self._column_types[path] = float
            problem = f"field {path[1:]} starts with an integer, so searches treat {value} as {int(value)}"
            self._warn(line, f"{problem}, unless the index already maps the field as float or double")

    def _warn(self, line: int, problem: str) -> None:
        self.warnings.append(str(self._error(line, problem)))

    def documents(self) -> Iterator[InputDocument]:
        """Yields the documents in the order of the file."""
        for line, fields, source in self._records():
            document_id = self._document_id(line, fields)
            # The index rejects a document that contains its metadata field.
            has_metadata = self._id_field in ("", METADATA_ID) and fields.pop(METADATA_ID, None) is not None
            if self._is_csv:
                try:
                    typed = {name: self._converted(name, value) for name, value in fields.items()}
                except ValueError:
                    raise self._error(line, "the file changed while it was being loaded") from None
                yield InputDocument(line, document_id, msgspec.json.encode(typed))
            elif has_metadata:
                raw = msgspec.json.decode(source, type=dict[str, msgspec.Raw])  # Decoding would round the numbers.
                yield InputDocument(line, document_id, msgspec.json.encode({name: raw[name] for name in fields}))
            else:
                yield InputDocument(line, document_id, source)

    def _converted(self, column: str, value: str) -> Any:
        kind = self._column_types.get(column, str)
        return kind(value.replace(",", ".") if kind is float else value)

    def _error(self, line: int, problem: str) -> OperatorError:
        return OperatorError(f"{self._path}, line {line}: {problem}", code=2)

    def _document_id(self, line: int, fields: dict[str, Any]) -> str:
        if not (name := self._id_field or METADATA_ID * (METADATA_ID in fields)):
            return ""
        value = fields.get(_field_name(name) if self._is_csv else name)
        if isinstance(value, dict):  # mongoexport writes an ObjectId as an object.
            value = value.get("$oid")
        if type(value) not in (str, int) or not 0 < len(str(value).encode()) <= ID_BYTES_MAX:
            raise self._error(line, f"field {name} must be an integer or text of 1 to {ID_BYTES_MAX} bytes")
        return str(value)

    def _lines(self) -> Iterator[str]:
        """Yields each line with its line break. The caller resets `_record_characters` after each record."""
        number = self._record_characters = 0
        with self._path.open(encoding=self._encoding, errors="orrery-mark", newline="") as file:
            while True:
                number += 1
                try:
                    text = file.readline(RECORD_CHARACTERS_MAX + 1)
                except UnicodeError:  # The `utf-16` codec raises this error if the byte order mark is missing.
                    text = _UNDECODABLE
                if not text:
                    return
                if _UNDECODABLE in text or "\0" in text:
                    problem = f"the text is not valid {self._encoding}; name its encoding, such as --encoding cp1252"
                    raise self._error(number, problem)
                self._record_characters += len(text)
                if self._record_characters > RECORD_CHARACTERS_MAX:
                    raise self._error(number, f"the record is longer than {RECORD_CHARACTERS_MAX} characters")
                # Each part of a concatenated JSON Lines file can start with a byte order mark.
                yield text.removeprefix("\ufeff") if len(text) == self._record_characters else text

    def _records(self) -> Iterator[tuple[int, dict[str, Any], bytes]]:
        """Yields the line number and the fields of each record, and the original text of a JSON record."""
        return self._csv_records() if self._is_csv else self._json_records()

    def _json_records(self) -> Iterator[tuple[int, dict[str, Any], bytes]]:
        for line, text in enumerate(self._lines(), 1):
            self._record_characters = 0
            if not (source := text.strip().encode()):
                continue
            try:
                fields = decode_json(source)
            except SearchError as error:
                raise self._error(line, f"expected one JSON object per line: {error.reason}") from None
            if not isinstance(fields, dict):
                raise self._error(line, "expected one JSON object per line; `jq -c '.[]'` converts an array")
            yield line, fields, source

    def _csv_records(self) -> Iterator[tuple[int, dict[str, Any], bytes]]:
        lines, delimiter, skipped, first = self._lines(), self._delimiter, 0, ""
        for first in lines:
            if hint := re.fullmatch(r'sep=([^"\r\n])[\r\n]*', first):  # Excel's declaration of the delimiter.
                delimiter = delimiter or hint[1]
            elif first.strip():
                break
            skipped += 1
        else:
            return
        # A quoted column name can contain line breaks and delimiters.
        header_lines, quotes = [first], first.count('"')
        while quotes % 2 and (text := next(lines, "")):
            header_lines.append(text)
            quotes += text.count('"')
        delimiter = delimiter or max(DELIMITERS, key="".join("".join(header_lines).split('"')[::2]).count)
        csv.field_size_limit(RECORD_CHARACTERS_MAX)
        # Spreadsheets separate values with semicolons in the locales that have a decimal comma.
        self._decimal_marks = ".," if delimiter == ";" else "."
        is_padded = 0 < first.count(delimiter) == first.count(delimiter + " ")
        reader = csv.reader(chain(header_lines, lines), delimiter=delimiter, skipinitialspace=is_padded, strict=True)
        names: list[str] = []
        line = skipped + 1
        try:
            for row in reader:
                self._record_characters = 0
                if not names:
                    names = [_field_name(name) for name in row]
                    if "" in names[1:-1] and not self._column_types:
                        self._warn(line, "the header has unnamed columns; if this line is a title, remove it")
                    if len(set(filter(None, names))) != len(names) - names.count(""):
                        raise self._error(line, "the header has two columns with the same name")
                elif any(cell.strip() for cell in row):
                    yield line, self._csv_fields(line, names, row), b""
                line = skipped + reader.line_num + 1
        except csv.Error as error:
            raise self._error(line, f"a quoted value is not closed correctly ({error})") from None

    def _csv_fields(self, line: int, names: list[str], row: list[str]) -> dict[str, str]:
        if len(row) < len(names) or any(row[len(names) :]):
            raise self._error(line, f"the header has {len(names)} columns, but this row has {len(row)}")
        # pandas and R write an index column without a name.
        columns = enumerate(zip(names, row, strict=False), 1)
        return {name or f"column_{number}": value for number, (name, value) in columns if value}
