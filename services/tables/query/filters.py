"""Converts the Arrow filter that DuckDB pushes into a scan to an Iceberg expression.

The result selects a superset of the rows: a part that has no equivalent becomes "true". The caller applies the Arrow
filter afterwards, so an unknown function can cost time but cannot change a result.
"""

import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg import expressions as iceberg
from pyiceberg.expressions.visitors import bind
from pyiceberg.schema import Schema
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.types import DecimalType

from services.tables.client.file_reader import ALL_ROWS

_NODE = re.compile(r"^(call|field_ref|nested_field_ref|literal|options|end): '(.*)'$", re.MULTILINE)
_COMPARISONS: dict[str, Any] = {
    "equal": iceberg.EqualTo,
    "not_equal": iceberg.NotEqualTo,
    "less": iceberg.LessThan,
    "less_equal": iceberg.LessThanOrEqual,
    "greater": iceberg.GreaterThan,
    "greater_equal": iceberg.GreaterThanOrEqual,
    "is_in": iceberg.In,
    "is_null": iceberg.IsNull,
    "is_valid": iceberg.NotNull,
}


def convert_filter(expression: pc.Expression | None, metadata: TableMetadata) -> iceberg.BooleanExpression:
    """Returns an Iceberg expression that matches at least the rows that `expression` matches."""
    if expression is None or not all(name.isprintable() for name in metadata.schema().column_names):
        return ALL_ROWS
    # pyarrow has no API for the nodes of an expression. Its serialized form is a record batch of the constants, whose
    # metadata lists the nodes in prefix order. The keys repeat, so only the printed schema shows all of them.
    try:
        _, reduce_arguments = expression.__reduce__()
        reader = pa.ipc.open_file(reduce_arguments[0])
        printed_schema = reader.schema.to_string(truncate_metadata=False)
        _, _, printed_metadata = printed_schema.partition("-- schema metadata --")
        nodes = iter(_NODE.findall(printed_metadata))
        tree = _parse(next(nodes), nodes, reader.get_batch(0))
        return _convert(tree, _filterable_columns(metadata))
    except (pa.ArrowException, StopIteration):
        return ALL_ROWS


def _filterable_columns(metadata: TableMetadata) -> Schema:
    """Returns the columns that pyiceberg can filter.

    It takes a dot in a name for a nested column, and fails on a decimal constant that is wider than a file's column.
    """
    types = {(field.field_id, str(field.field_type)) for schema in metadata.schemas for field in schema.fields}
    type_counts = Counter(field_id for field_id, _ in types)
    fields = []
    for field in metadata.schema().fields:
        is_widened_decimal = isinstance(field.field_type, DecimalType) and type_counts[field.field_id] > 1
        if "." not in field.name and not is_widened_decimal:
            fields.append(field)
    return Schema(*fields)


def _parse(node: tuple[str, str], rest: Iterator[tuple[str, str]], constants: pa.RecordBatch) -> Any:
    """Returns a column name, a constant, or a call as a list of the function's name and its arguments."""
    kind, value = node
    if kind == "field_ref":
        return value
    if kind == "nested_field_ref":
        return ["nested", *(_parse(next(rest), rest, constants) for _ in range(int(value)))]
    if kind != "call":
        return constants.column(int(value))[0]
    call = [value]
    while True:
        argument = next(rest)
        argument_kind, _ = argument
        if argument_kind == "end":
            return call
        call.append(_parse(argument, rest, constants))


def _convert(node: Any, schema: Schema) -> iceberg.BooleanExpression:
    match node:
        case ["and_kleene", left, right]:
            return iceberg.And(_convert(left, schema), _convert(right, schema))
        case ["or_kleene", left, right]:
            return iceberg.Or(_convert(left, schema), _convert(right, schema))
        case ["if_else", _, then, pa.Scalar(is_valid=False)]:  # DuckDB guards IN against nulls in this way.
            return _convert(then, schema)
        case [str(function), str(column), *constants] if function in _COMPARISONS:
            try:
                predicate: iceberg.BooleanExpression = _predicate(function, column, constants, schema)
                bind(schema, predicate, case_sensitive=True)
            except (AttributeError, KeyError, OverflowError, TypeError, ValueError):
                return ALL_ROWS
            return predicate
    return ALL_ROWS


def _predicate(function: str, column: str, constants: list[pa.Scalar], schema: Schema) -> Any:
    column_type = schema.find_type(column)
    type_name = str(column_type)
    # Engines disagree about NaN, and Python values cannot represent nanoseconds.
    is_excluded_type = type_name in ("float", "double", "uuid") or "_ns" in type_name
    if is_excluded_type or not column_type.is_primitive:
        return ALL_ROWS
    if function in ("is_null", "is_valid"):
        return _COMPARISONS[function](column)
    (constant,) = constants
    operand = constant["value_set"] if function == "is_in" else constant
    return _COMPARISONS[function](column, operand.as_py())
