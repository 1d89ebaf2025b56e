"""Converts Kafka records to rows. A value that does not fit the columns is kept in `_value`, with an `_error`."""

from collections.abc import Sequence
from datetime import UTC, date, datetime
from typing import Annotated, Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from confluent_kafka import Message
from pyiceberg import types
from pyiceberg.schema import Schema

from services.tables.mirror.definition import ERROR_CHARACTERS_MAX
from services.tables.mirror.topics import INVALID_HEADERS, read_headers

TIMESTAMP_COLUMN = "_timestamp"
TIMESTAMP_MS_MAX = 253_402_300_799_999
"""The end of the year 9999. Many readers cannot represent a later time."""
NO_TIMESTAMP = -1
_HEADER = types.StructType(
    types.NestedField(101, "key", types.StringType()), types.NestedField(102, "value", types.BinaryType())
)
_RECORD_COLUMNS: dict[str, types.IcebergType] = {
    "_partition": types.IntegerType(),
    "_offset": types.LongType(),
    TIMESTAMP_COLUMN: types.TimestamptzType(),
    "_key": types.BinaryType(),
    "_headers": types.ListType(100, _HEADER, element_required=False),
    "_value": types.BinaryType(),
    "_error": types.StringType(),
}
_TYPES: dict[str, tuple[types.IcebergType, Any]] = {
    "boolean": (types.BooleanType(), bool),
    "int": (types.IntegerType(), Annotated[int, msgspec.Meta(ge=-(2**31), le=2**31 - 1)]),
    "long": (types.LongType(), Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]),
    "double": (types.DoubleType(), float),
    "string": (types.StringType(), str),
    "date": (types.DateType(), date),
    "timestamptz": (types.TimestamptzType(), Annotated[datetime, msgspec.Meta(tz=True)]),
    "json": (types.StringType(), msgspec.Raw),
}
"""The Iceberg type and the decoded type of each column type."""
_decode_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def table_schema(columns: Sequence[tuple[str, str]]) -> Schema:
    """Returns the schema of a mirror's table. The catalog assigns the final field IDs."""
    fields = {name: _TYPES[column_type][0] for name, column_type in columns} | _RECORD_COLUMNS
    return Schema(*(types.NestedField(1000 + index, *field) for index, field in enumerate(fields.items())))


class RowDecoder:
    """Decodes records to batches with a table's Arrow schema. Columns that the mirror does not define are null."""

    def __init__(self, columns: Sequence[tuple[str, str]], schema: pa.Schema) -> None:
        self._schema = schema
        self._names = [name for name, _ in columns]
        self._conversions = [
            (f"f{index}", _to_utc if column_type == "timestamptz" else _to_text)
            for index, (_, column_type) in enumerate(columns)
            if column_type in ("timestamptz", "json")
        ]
        fields = [
            (
                f"f{index}",
                msgspec.Raw if kind == "json" else _TYPES[kind][1] | None,
                msgspec.field(default=None, name=name),
            )
            for index, (name, kind) in enumerate(columns)
        ]
        row_type = msgspec.defstruct("Row", fields, gc=False)
        self._decode, self._null_row = msgspec.json.Decoder(row_type).decode, row_type()

    def decode(self, records: Sequence[Message]) -> pa.RecordBatch:
        values = [record.value() for record in records]
        times_ms = pa.array([record.timestamp()[1] for record in records], pa.int64())
        is_valid = pc.and_(pc.greater_equal(times_ms, 0), pc.less_equal(times_ms, TIMESTAMP_MS_MAX))
        columns: dict[str, Any] = {
            "_partition": [record.partition() for record in records],
            "_offset": [record.offset() for record in records],
            TIMESTAMP_COLUMN: pc.if_else(is_valid, times_ms, None).cast(pa.timestamp("ms", "UTC")),
            "_key": [record.key() for record in records],
            "_value": values,
        }
        errors: list[str | None] = [None] * len(records)
        headers = []
        for index, record in enumerate(records):
            if (time_ms := record.timestamp()[1]) > TIMESTAMP_MS_MAX or time_ms < NO_TIMESTAMP:
                errors[index] = f"the timestamp {time_ms} is outside the years 1970 to 9999"
            if (found := read_headers(record)) is not INVALID_HEADERS:
                headers.append(found)
            else:
                headers.append(None)
                errors[index] = "a header name is not valid UTF-8"
        if self._names:
            columns |= self._decode_values(values, errors)
        columns |= {"_headers": headers, "_error": errors}
        arrays = [
            pa.array(columns[field.name], field.type) if field.name in columns else pa.nulls(len(records), field.type)
            for field in self._schema
        ]
        return pa.RecordBatch.from_arrays(arrays, schema=self._schema)

    def _decode_values(self, values: list[Any], errors: list[str | None]) -> dict[str, Any]:
        """Returns the declared columns, and replaces each value that fits them with None. A tombstone is all null."""
        rows = [self._null_row] * len(values)
        for index, value in enumerate(values):
            if value is None:
                continue
            try:
                row = self._decode(value)
                for field, convert in self._conversions:
                    if (cell := getattr(row, field)) is not None:
                        setattr(row, field, convert(cell))
                if row == self._null_row:
                    self._check_null_row(value)
            except (msgspec.DecodeError, ValueError, OverflowError, RecursionError) as error:
                errors[index] = str(error)[:ERROR_CHARACTERS_MAX]
            else:
                rows[index], values[index] = row, None
        return dict(zip(self._names, zip(*map(msgspec.structs.astuple, rows), strict=True), strict=True))

    def _check_null_row(self, value: bytes) -> None:
        """Raises ValueError unless a row of nulls, which looks like a tombstone, represents all of the value."""
        names = _decode_fields(value).keys()
        if not names or names - self._names:
            raise ValueError("the value has no data in any of the declared fields")


def _to_utc(time: datetime) -> datetime:
    """Raises OverflowError if the time is outside the years 1 to 9999 in UTC."""
    return time.astimezone(UTC)


def _to_text(raw: msgspec.Raw) -> str | None:
    return None if (text := str(memoryview(raw), "utf-8")) == "null" else text
