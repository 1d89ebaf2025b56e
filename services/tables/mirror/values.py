"""Decodes the value of a record to the cells of the declared columns.

The strict decoding is that of release 0.4, and must not change. The extended decoding accepts more values.
"""

from collections.abc import Sequence
from datetime import UTC, date, datetime
from typing import Annotated, Any

import msgspec
from msgspec.structs import astuple

from runtime.decode_errors import DECODE_ERRORS
from services.tables.mirror.cells import convert_cell
from services.tables.mirror.columns import STRICT_TYPES, Column
from services.tables.mirror.envelopes import CONNECT_FIELDS, EVENT_FIELDS, Unwrapped, unwrap

VALUE_ERRORS = (*DECODE_ERRORS, ValueError, ArithmeticError)
"""The errors that a value causes if it does not fit the columns."""
_NO_DATA = "the value has no data in any of the declared fields"
_STRICT_TYPES: dict[str, Any] = {
    "boolean": bool | None,
    "int": Annotated[int, msgspec.Meta(ge=-(2**31), le=2**31 - 1)] | None,
    "long": Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)] | None,
    "double": float | None,
    "string": str | None,
    "date": date | None,
    "timestamptz": Annotated[datetime, msgspec.Meta(tz=True)] | None,
    "json": msgspec.Raw,
}
_decode_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode

Cells = tuple[Any, ...]


class StrictDecoder:
    """Reads top-level fields that have exactly the JSON type of their column."""

    def __init__(self, columns: Sequence[Column]) -> None:
        self._paths = {column.path for column in columns}
        self._conversions = [
            (f"f{index}", _to_utc if column.kind == "timestamptz" else _to_text)
            for index, column in enumerate(columns)
            if column.kind in ("timestamptz", "json")
        ]
        fields = [
            (f"f{index}", _STRICT_TYPES[column.kind], msgspec.field(default=None, name=column.path))
            for index, column in enumerate(columns)
        ]
        self._decode = msgspec.json.Decoder(msgspec.defstruct("Row", fields, gc=False)).decode
        """Decodes a value to a struct whose field `f<index>` is the cell of the column at that index."""
        self._nulls = (None,) * len(columns)

    def decode(self, value: bytes) -> Cells:
        """Raises one of VALUE_ERRORS."""
        row = self._decode(value)
        for field, convert in self._conversions:
            cell = getattr(row, field)
            if cell is not None:
                setattr(row, field, convert(cell))
        cells = astuple(row)
        if cells == self._nulls:
            # A row of nulls looks like a tombstone. It is accepted only if the value has fields, and all are declared.
            names = _decode_fields(value).keys()
            if not names or not names <= self._paths:
                raise ValueError(_NO_DATA)
        return cells


class ExtendedDecoder:
    """Reads fields at any depth and inside envelopes. Its last cell is the operation of a change event."""

    def __init__(self, columns: Sequence[Column]) -> None:
        self._columns = columns
        self._paths = {column.path for column in columns}
        is_flat = len(self._paths) == len(columns) and all(map(_has_strict_form, columns))
        self._fast_decoder = StrictDecoder(columns) if is_flat else None
        """A faster decoder, whose result is the same for any value that it accepts and that has no envelope."""
        envelope_fields = CONNECT_FIELDS | EVENT_FIELDS
        roots = [column.path.partition(".")[0] for column in columns]
        self._row_indexes = [index for index, root in enumerate(roots) if root not in envelope_fields]
        """The positions of the columns that no envelope can fill."""

    def decode(self, value: bytes) -> Cells:
        """Raises one of VALUE_ERRORS."""
        if self._fast_decoder is not None:
            try:
                cells = self._fast_decoder.decode(value)
            except VALUE_ERRORS:
                pass
            else:
                # A value in one of these columns shows that the record has no envelope.
                for index in self._row_indexes:
                    if cells[index] is not None:
                        return (*cells, None)
        content = unwrap(value)
        if content.row is None and self._row_indexes:
            raise ValueError("the envelope contains no row")
        cells = tuple([_read_cell(content, column) for column in self._columns])
        if cells.count(None) == len(cells):
            names = content.row.fields.keys() if content.row else None
            if not names or not names <= self._paths:
                raise ValueError(_NO_DATA)
        return (*cells, content.operation)

    def rejected_cells(self, value: bytes) -> Cells:
        """Returns the cells of a value that does not fit. They keep the operation, so that a deletion is visible."""
        try:
            operation = unwrap(value).operation
        except VALUE_ERRORS:
            operation = None
        nulls = (None,) * len(self._columns)
        return (*nulls, operation)


def _read_cell(content: Unwrapped, column: Column) -> Any:
    try:
        raw, schema = content.find(column.path)
        return convert_cell(raw, column, schema, is_change_event=content.operation is not None)
    except ArithmeticError:
        raise ValueError(f"{column.path}: the number is out of range") from None
    except VALUE_ERRORS as error:
        raise ValueError(f"{column.path}: {error}") from None


def _has_strict_form(column: Column) -> bool:
    return column.kind in STRICT_TYPES and {".", '"', "\\"}.isdisjoint(column.path)


def _to_utc(time: datetime) -> datetime:
    """Raises OverflowError if the time is outside the years 1 to 9999 in UTC."""
    return time.astimezone(UTC)


def _to_text(raw: msgspec.Raw) -> str | None:
    text = str(memoryview(raw), "utf-8")
    return None if text == "null" else text
