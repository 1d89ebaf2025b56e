"""Converts a DuckDB relation to an Arrow table. DuckDB itself formats the values that the conversion would change."""

from collections.abc import Iterator

import duckdb
import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType

SQL_TYPE = b"sql_type"
"""The key of DuckDB's name for a column's type, in the metadata of the column's field."""
_NOT_IN_ARROW = frozenset(("uhugeint", "bignum", "bit", "time with time zone"))
_CONTAINERS = frozenset(("list", "array", "struct", "map"))
_EXACT_IN_JSON = frozenset(("boolean", "tinyint", "smallint", "integer", "bigint", "double", "uuid", "varchar", "blob"))


def to_arrow(relation: duckdb.DuckDBPyRelation, *, is_for_display: bool) -> pa.Table:
    """Returns the rows of a relation. A column is text if Arrow does not have its type.

    With `is_for_display`, every column is text except for binary values, and containers that JSON represents exactly.
    """
    names = relation.columns
    types = relation.types
    are_text = [_needs_text(each, is_for_display=is_for_display) for each in types]
    if any(are_text):
        columns = (f"#{number}::VARCHAR" if is_text else f"#{number}" for number, is_text in enumerate(are_text, 1))
        relation = relation.project(", ".join(columns))
    table = relation.to_arrow_table()
    fields = [
        field.with_name(name).with_metadata({SQL_TYPE: str(sql_type)})
        for field, name, sql_type in zip(table.schema, names, types, strict=True)
    ]
    return pa.Table.from_arrays(table.columns, schema=pa.schema(fields))


def _needs_text(column_type: DuckDBPyType, *, is_for_display: bool) -> bool:
    elements = set(_element_types(column_type))
    if not is_for_display:
        return not elements.isdisjoint(_NOT_IN_ARROW)
    return not elements <= _EXACT_IN_JSON if column_type.id in _CONTAINERS else column_type.id != "blob"


def _element_types(column_type: DuckDBPyType) -> Iterator[str]:
    """Yields the ID of a type or, for a container, the IDs of its elements at any depth."""
    if column_type.id not in _CONTAINERS:
        yield column_type.id
        return
    for _, child in column_type.children:
        if isinstance(child, DuckDBPyType):  # An array also lists its size.
            yield from _element_types(child)
