"""Converts Kafka records to rows. A value that does not fit the columns is kept in `_value`, with an `_error`."""

from collections.abc import Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from confluent_kafka import Message
from pyiceberg import types
from pyiceberg.schema import Schema

from services.tables.mirror.columns import OPERATION_COLUMN, TIMESTAMP_COLUMN
from services.tables.mirror.definition import ERROR_CHARACTERS_MAX, MirrorFailed
from services.tables.mirror.layout import Layout
from services.tables.mirror.topics import INVALID_HEADERS, read_headers
from services.tables.mirror.values import VALUE_ERRORS, ExtendedDecoder, StrictDecoder

TIMESTAMP_MS_MAX = 253_402_300_799_999
"""The end of the year 9999. Many readers cannot represent a later time."""
NO_TIMESTAMP = -1
_HEADER = types.StructType(
    types.NestedField(101, "key", types.StringType()), types.NestedField(102, "value", types.BinaryType())
)
_HEADERS = types.ListType(100, _HEADER, element_required=False)
_FIRST_COLUMN_ID = 1000
"""The first provisional field ID of the columns. It avoids the IDs inside `_HEADERS`."""


def table_schema(layout: Layout) -> Schema:
    """Returns the schema of a mirror's table. The catalog assigns the final field IDs."""
    fields = []
    for field_id, (name, kind) in enumerate(layout.column_types().items(), _FIRST_COLUMN_ID):
        fields.append(types.NestedField(field_id, name, _HEADERS if name == "_headers" else kind))
    return Schema(*fields)


class RowDecoder:
    """Decodes records to batches with a table's Arrow schema. Columns that the mirror does not define are null."""

    def __init__(self, layout: Layout, schema: pa.Schema) -> None:
        columns = layout.columns
        self._schema = schema
        self._names = [column.name for column in columns]
        if layout.is_extended:
            self._names.append(OPERATION_COLUMN)
        self._value_decoder = ExtendedDecoder(columns) if layout.is_extended else StrictDecoder(columns)

    def decode(self, records: Sequence[Message]) -> pa.RecordBatch:
        """Returns one row per record. Raises MirrorFailed if a row has a null in a required column."""
        values = [record.value() for record in records]
        timestamps = [record.timestamp() for record in records]
        times_ms = pa.array([time_ms for _, time_ms in timestamps], pa.int64())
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
            _, time_ms = timestamps[index]
            if not NO_TIMESTAMP <= time_ms <= TIMESTAMP_MS_MAX:
                errors[index] = f"the timestamp {time_ms} is outside the years 1970 to 9999"
            record_headers = read_headers(record)
            if record_headers is not INVALID_HEADERS:
                headers.append(record_headers)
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
        for field, array in zip(self._schema, arrays, strict=True):
            if field.name in columns:
                _check_required(field.name, field, array)
        return pa.RecordBatch.from_arrays(arrays, schema=self._schema)

    def _decode_values(self, values: list[Any], errors: list[str | None]) -> dict[str, Any]:
        """Returns the declared columns, and replaces each value that fits them with None. A tombstone is all null."""
        null_row = (None,) * len(self._names)
        rows = [null_row] * len(values)
        decoder = self._value_decoder
        for index, value in enumerate(values):
            if value is None:
                continue
            try:
                rows[index] = decoder.decode(value)
                values[index] = None
            except VALUE_ERRORS as error:
                errors[index] = str(error)[:ERROR_CHARACTERS_MAX]
                if isinstance(decoder, ExtendedDecoder):
                    rows[index] = decoder.rejected_cells(value)
        columns = zip(*rows, strict=True)
        return dict(zip(self._names, columns, strict=True))


def _check_required(path: str, field: pa.Field, array: pa.Array) -> None:
    if array.null_count and not field.nullable:
        raise MirrorFailed(f"the column {path} is required, but a record has no value for it; make it optional")
    if pa.types.is_large_list(field.type) or pa.types.is_list(field.type):
        _check_required(f"{path}.element", field.type.value_field, array.flatten())
    elif pa.types.is_struct(field.type):
        for child, values in zip(field.type, array.drop_null().flatten(), strict=True):
            _check_required(f"{path}.{child.name}", child, values)
