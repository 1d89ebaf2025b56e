"""Converts the columns of a file to a table's schema, by the rules of Iceberg's "Column Projection".

Struct fields are matched by ID at every depth. pyiceberg's projection is not used: it casts lists and maps with Arrow,
which matches their fields by name, and it rebuilds them without their nulls.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema
from pyiceberg.table.name_mapping import MappedField
from pyiceberg.types import IcebergType, ListType, MapType, NestedField, StructType

from services.tables.client.errors import UnsupportedTableError

_ID_KEYS = (b"PARQUET:field_id", b"iceberg.id")
"""The keys under which Arrow reports a field's ID in Parquet and in ORC."""
_BYTES_TESTS = (
    *(pa.types.is_string, pa.types.is_large_string, pa.types.is_string_view),
    *(pa.types.is_binary, pa.types.is_large_binary, pa.types.is_binary_view, pa.types.is_fixed_size_binary),
)
_LIST_TESTS = (pa.types.is_list, pa.types.is_large_list, pa.types.is_fixed_size_list)
_PROMOTABLE_KINDS = (pa.types.is_integer, pa.types.is_decimal, pa.types.is_time, pa.types.is_date)

NameMapping = Sequence[MappedField] | None
"""The entries of the table's name mapping for one level of the schema, or None if the table has no mapping."""


def index_by_id(fields: Iterable[pa.Field], mapping: NameMapping) -> dict[int, int]:
    """Returns the position of each field ID among a file's columns, or among the fields of one of its structs."""
    positions: dict[int, int] = {}
    for position, field in enumerate(fields):
        metadata = field.metadata or {}
        field_id = next((int(metadata[key]) for key in _ID_KEYS if key in metadata), None)
        if field_id is None:
            if mapping is None:
                raise UnsupportedTableError(f"the field {field.name} has no ID, and the table has no name mapping")
            field_id = next((entry.field_id for entry in mapping if field.name in entry.names), None)
        if field_id in positions:
            raise UnsupportedTableError(f"two fields have the ID {field_id}")
        if field_id is not None:
            positions[field_id] = position
    return positions


class Projection:
    """Converts the batches of one file. Raises UnsupportedTableError if a column cannot have the table's type."""

    def __init__(self, schema: Schema, mapping: NameMapping, partition_values: Mapping[int, Any]) -> None:
        """`partition_values` has the file's identity partition values, by the ID of their source field."""
        self._schema = schema
        self._mapping = mapping
        self._partition_values = partition_values
        self._arrow_schema = schema_to_pyarrow(schema)

    def apply(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        columns = self._project_fields(
            batch.schema, batch.columns, len(batch), self._schema.fields, self._arrow_schema, self._mapping
        )
        return pa.RecordBatch.from_arrays(columns, schema=self._arrow_schema)

    def _project_fields(
        self,
        stored: Iterable[pa.Field],
        arrays: Sequence[pa.Array],
        length: int,
        fields: Sequence[NestedField],
        targets: Iterable[pa.Field],
        mapping: NameMapping,
    ) -> list[pa.Array]:
        """Returns an array for each of the table's `fields`, whose Arrow equivalents are `targets`.

        `stored` and `arrays` are the file's fields and values at the same level, and `length` is the number of rows.
        """
        positions = index_by_id(stored, mapping)
        columns = []
        for field, target in zip(fields, targets, strict=True):
            if field.field_id in positions:
                array = arrays[positions[field.field_id]]
                columns.append(self._convert(array, field, target.type, mapping))
            else:
                columns.append(self._fill(field, target.type, length))
        return columns

    def _fill(self, field: NestedField, target: pa.DataType, length: int) -> pa.Array:
        """Returns the values of a field that the file lacks."""
        kind = field.field_type
        if isinstance(kind, StructType) and (field.initial_default is not None or self._has_partition_value(kind)):
            children = self._project_fields((), (), length, kind.fields, target, None)
            return pa.StructArray.from_arrays(children, type=target)
        value = self._partition_values.get(field.field_id, field.initial_default)
        if value is None:
            if field.required:
                raise UnsupportedTableError(f"the required field {field.name} is missing")
            return pa.nulls(length, target)
        if isinstance(target, pa.BaseExtensionType):
            stored = pa.scalar(getattr(value, "bytes", value), target.storage_type)
            return pa.ExtensionArray.from_storage(target, pa.repeat(stored, length))
        return pa.repeat(pa.scalar(value, target), length)

    def _has_partition_value(self, kind: IcebergType) -> bool:
        return isinstance(kind, StructType) and any(
            self._partition_values.get(field.field_id) is not None or self._has_partition_value(field.field_type)
            for field in kind.fields
        )

    def _convert(self, array: pa.Array, field: NestedField, target: pa.DataType, siblings: NameMapping) -> pa.Array:
        """Converts a stored array to the type of `field`. `siblings` is the name mapping of the field's level."""
        kind = field.field_type
        source = array.type
        if pa.types.is_null(source):
            return pa.nulls(len(array), target)
        if kind.is_primitive:
            return _promote(array, field, target)
        mapping = siblings
        if siblings:
            child_mappings = (entry.fields for entry in siblings if entry.field_id == field.field_id)
            mapping = next(child_mappings, [])
        nulls = array.is_null() if array.null_count else None
        if isinstance(kind, StructType) and pa.types.is_struct(source):
            arrays = [array.field(position) for position in range(source.num_fields)]
            children = self._project_fields(source, arrays, len(array), kind.fields, target, mapping)
            if not children:
                empty_structs: list[object] = [{} if is_valid else None for is_valid in array.is_valid().to_pylist()]
                return pa.array(empty_structs, target)
            return pa.StructArray.from_arrays(children, type=target, mask=nulls)
        if isinstance(kind, ListType) and any(test(source) for test in _LIST_TESTS):
            offsets, values = _split(array.cast(pa.large_list(source.value_field)))
            elements = self._convert(values, kind.element_field, target.value_type, mapping)
            return pa.LargeListArray.from_arrays(offsets, elements, target, mask=nulls)
        if isinstance(kind, MapType) and pa.types.is_map(source):
            offsets, entries = _split(array)
            keys = self._convert(entries.field(0), kind.key_field, target.key_type, mapping)
            items = self._convert(entries.field(1), kind.value_field, target.item_type, mapping)
            return pa.MapArray.from_arrays(offsets, keys, items, target, mask=nulls)
        raise _type_mismatch(field, source)


def _split(array: pa.Array) -> tuple[pa.Array, pa.Array]:
    """Returns the offsets, starting at zero, and the values of a list or map array that may be a slice."""
    first = array.offsets[0]
    last = array.offsets[-1]
    return pc.subtract(array.offsets, first), array.values[first.as_py() : last.as_py()]


def _promote(array: pa.Array, field: NestedField, target: pa.DataType) -> pa.Array:
    """Casts a primitive column. Arrow would also convert between unrelated types, such as numbers and strings."""
    if pa.types.is_dictionary(array.type):
        array = array.dictionary_decode()
    if isinstance(array, pa.ExtensionArray):
        array = array.storage
    if isinstance(target, pa.BaseExtensionType):
        return pa.ExtensionArray.from_storage(target, _promote(array, field, target.storage_type))
    source = array.type
    if source == target:
        return array
    if pa.types.is_timestamp(target) and (pa.types.is_timestamp(source) or pa.types.is_date(source)):
        # Imported files may have nanoseconds in a column whose type has microseconds.
        return pc.cast(array, options=pc.CastOptions(target, allow_time_truncate=True))
    if _is_promotable(source, target):
        return array.cast(target)  # This raises if a value does not fit.
    raise _type_mismatch(field, source)


def _is_promotable(source: pa.DataType, target: pa.DataType) -> bool:
    if any(is_kind(source) and is_kind(target) for is_kind in _PROMOTABLE_KINDS):
        return True
    if _is_string_or_binary(source) and _is_string_or_binary(target):
        return True
    are_floats = pa.types.is_floating(source) and pa.types.is_floating(target)
    return bool(are_floats and source.bit_width < target.bit_width)


def _is_string_or_binary(kind: pa.DataType) -> bool:
    return any(test(kind) for test in _BYTES_TESTS)


def _type_mismatch(field: NestedField, source: pa.DataType) -> UnsupportedTableError:
    return UnsupportedTableError(f"the field {field.name} is stored as {source}, but its type is {field.field_type}")
