"""Converts the values of a query's result to Python objects and to text."""

import json
import math
from datetime import timedelta
from typing import Any

import msgspec
import pyarrow as pa

_encoder = msgspec.json.Encoder(enc_hook=str)


def python_values(column: pa.ChunkedArray) -> list[Any]:
    """Returns the values of a column, as text if Python has no exact type for them."""
    if pa.types.is_decimal(column.type) and column.type.scale == 0:  # DuckDB's sums of integers have this type.
        return [None if value is None else int(value) for value in column.to_pylist()]
    if pa.types.is_interval(column.type):
        return [None if value is None else _format_interval(value) for value in column.to_pylist()]
    try:
        return list(column.to_pylist())
    except (OverflowError, ValueError):  # Python cannot represent nanoseconds, or years after 9999.
        return list(column.cast(pa.string()).to_pylist())


def _format_interval(interval: pa.MonthDayNano) -> str:
    months = f"{interval.months} months " if interval.months else ""
    rest = timedelta(days=interval.days, microseconds=interval.nanoseconds // 1000)
    return f"{months}{rest}"


def replace_non_finite(value: object) -> object:
    """Converts NaN and infinities to strings, as PostgreSQL does. JSON has no such numbers, and null would be wrong."""
    if isinstance(value, dict):
        return {name: replace_non_finite(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [replace_non_finite(item) for item in value]
    if isinstance(value, float) and not math.isfinite(value):
        return json.dumps(value)
    return value


def format_value(value: object) -> str:
    """Returns the text of a cell. A list or struct is JSON."""
    if isinstance(value, list | dict):
        return _encoder.encode(replace_non_finite(value)).decode()
    if value is None:
        return "NULL"
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    return str(value)
