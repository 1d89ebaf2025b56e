"""Seeded tables with nested schemas, schema changes and deletes, and a model of their rows.

The model keeps each struct as a dict by field ID. It writes its files with pyarrow alone, as another engine would.
"""

import math
import random
import struct
from decimal import Decimal
from itertools import count
from uuid import UUID

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg import types
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table.name_mapping import create_mapping_from_schema
from pyiceberg.table.update import AddSchemaUpdate, SetCurrentSchemaUpdate
from pyiceberg.transforms import IdentityTransform
from pyiceberg.typedef import Record
from pyiceberg.types import ListType, MapType, NestedField, StructType

from services.tables.client.data_files import new_location
from services.tables.client.snapshots import commit_snapshot
from tests.unit.services.tables.client_fakes import delete_rows, now_ms

FILES = 8
DEPTH_MAX = 3
NAMES = ("a", "b", "c", "d", "key", "value", "element", "x y", "é")
FLOATS = [0.0, -0.0, 1.5, math.nan, math.inf, -math.inf, struct.unpack("f", struct.pack("f", 0.1))[0]]
TIMES_US = [0, -1, 1_700_000_000_123_456, -(2**62), 2**62]
VALUES = {
    types.BooleanType(): [False, True],
    types.IntegerType(): [0, 7, -(2**31), 2**31 - 1],
    types.LongType(): [0, 7, -(2**63), 2**63 - 1],
    types.FloatType(): FLOATS,
    types.DoubleType(): [*FLOATS, 5e-324, 1.7976931348623157e308],
    types.DecimalType(5, 2): [Decimal("0.00"), Decimal("-999.99"), Decimal("999.99")],
    types.DecimalType(12, 2): [Decimal("0.01"), Decimal("-9999999999.99")],
    types.DecimalType(38, 2): [Decimal("-0.01"), Decimal("9" * 36 + ".99"), Decimal("-" + "9" * 36 + ".99")],
    types.DateType(): [0, -1, 20_000, -1_000_000, 5_000_000],
    types.TimeType(): [0, 86_399_999_999],
    types.TimestampType(): TIMES_US,
    types.TimestamptzType(): TIMES_US,
    types.StringType(): ["", "a", "é\0", "\U0010ffff" * 20, "z" * 5000],
    types.BinaryType(): [b"", b"\0", b"\xff" * 20],
    types.FixedType(2): [b"\0\0", b"\xff\x01"],
    types.UUIDType(): [bytes(16), b"\xff" * 16, bytes(range(16))],
}
PROMOTIONS = {
    types.IntegerType(): types.LongType(),
    types.FloatType(): types.DoubleType(),
    types.DecimalType(5, 2): types.DecimalType(12, 2),
    types.DecimalType(12, 2): types.DecimalType(38, 2),
}
ROW_ID = 1
PARTITION_SOURCE = 2


class RandomTable:
    """A table in `catalog` whose files have different schemas, and that needs a compaction."""

    def __init__(self, catalog, seed: int) -> None:
        self._random = random.Random(seed)
        self._ids = count(3)
        self.name = f"db.t{seed}"
        self._rows = []
        source = NestedField(PARTITION_SOURCE, "part", self._random.choice(list(VALUES)))
        schema = Schema(NestedField(ROW_ID, "id", types.LongType()), source, *self._new_struct(DEPTH_MAX).fields)
        fields = [PartitionField(PARTITION_SOURCE, 1000, IdentityTransform(), "part")] * self._chance(0.5)
        self.table = catalog.create_table(self.name, schema, partition_spec=PartitionSpec(*fields))
        self._ids = count(self.table.metadata.last_column_id + 1)
        self._row_ids = count()
        partitions = self._random.sample([None, *VALUES[source.field_type]], 2)
        if is_imported := self._chance(0.3):
            mapping = create_mapping_from_schema(self.table.schema()).model_dump_json()
            self.table.transaction().set_properties({"schema.name-mapping.default": mapping}).commit_transaction()
        for number in range(FILES):
            self._append(partitions[number == 1], has_ids=not is_imported or number > 0)
            if self._chance(0.6):
                self._set_schema(self._change_struct(self.table.schema().as_struct(), DEPTH_MAX).fields)

    def drop_partition_column(self) -> None:
        if self.table.spec().fields:
            self.table.update_spec().remove_field("part").commit()
        self._set_schema([each for each in self.table.schema().fields if each.field_id != PARTITION_SOURCE])

    def expected_rows(self) -> list[dict]:
        """Returns the model's rows, in the form of `comparable_rows`."""
        return [_comparable(self.table.schema().as_struct(), row) for row in self._rows]

    def comparable_rows(self, rows: pa.Table) -> list[dict]:
        """Returns a reader's rows as Python values that distinguish NULL, empty, NaN and -0.0, ordered by `id`."""
        kind = self.table.schema().as_struct()
        assert rows.column_names == [field.name for field in kind.fields]
        values = [_comparable(kind, _from_arrow(kind, row)) for row in rows.to_struct_array()] if len(rows) else []
        return sorted(values, key=lambda row: row["id"])

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _new_struct(self, depth: int) -> StructType:
        names = self._random.sample(NAMES, self._random.randint(1, 3))
        return StructType(
            *(NestedField(next(self._ids), name, self._new_type(depth), self._chance(0.2)) for name in names)
        )

    def _new_type(self, depth: int):
        match self._random.randrange(4) if depth else 0:
            case 1:
                return self._new_struct(depth - 1)
            case 2:
                return ListType(next(self._ids), self._new_type(depth - 1), self._chance(0.2))
            case 3:
                key = self._new_struct(0) if self._chance(0.2) else self._new_type(0)
                return MapType(next(self._ids), key, next(self._ids), self._new_type(depth - 1), self._chance(0.2))
        return self._random.choice([*VALUES, *PROMOTIONS])

    def _new_value(self, kind, is_required: bool):
        if not is_required and self._chance(0.2):
            return None
        if isinstance(kind, StructType):
            return {field.field_id: self._new_value(field.field_type, field.required) for field in kind.fields}
        length = range(self._random.randrange(3))
        if isinstance(kind, ListType):
            return [self._new_value(kind.element_type, kind.element_required) for _ in length]
        if isinstance(kind, MapType):
            keys = [self._new_value(kind.key_type, True) for _ in length]
            keys = {repr(key).replace("-0.0", "0.0"): key for key in keys}.values()
            return [(key, self._new_value(kind.value_type, kind.value_required)) for key in keys]
        return self._random.choice(VALUES[kind])

    def _change_struct(self, kind: StructType, depth: int, *, is_key: bool = False) -> StructType:
        """Promotes, renames, swaps, reorders, drops and adds fields. A map's key keeps its set of fields."""
        pinned = [field for field in kind.fields if field.field_id in (ROW_ID, PARTITION_SOURCE)]
        fields = [field for field in kind.fields if field not in pinned]
        if len(fields) > 1 and not is_key and self._chance(0.2):
            fields.pop(self._random.randrange(len(fields)))
        names = [field.name for field in fields]
        if self._chance(0.3):
            names = self._random.sample(names if self._chance(0.5) else NAMES, len(names))
        fields = [
            NestedField(
                each.field_id, name, self._change_type(each.field_type, depth), each.required and self._chance(0.9)
            )
            for each, name in zip(fields, names, strict=True)
        ]
        if not is_key and len(fields) < 5 and self._chance(0.3):
            unused = [name for name in (*(field.name for field in kind.fields * 3), *NAMES) if name not in names]
            name = self._random.choice([name for name in unused if name in NAMES])
            fields.append(NestedField(next(self._ids), name, self._new_type(max(depth - 1, 0))))
        if self._chance(0.3):
            self._random.shuffle(fields)
        pinned = [NestedField(each.field_id, each.name, self._change_type(each.field_type, 0)) for each in pinned]
        return StructType(*pinned, *fields)

    def _change_type(self, kind, depth: int, *, is_key: bool = False):
        if isinstance(kind, StructType):
            return self._change_struct(kind, depth - 1, is_key=is_key)
        if isinstance(kind, ListType):
            return ListType(kind.element_id, self._change_type(kind.element_type, depth - 1), kind.element_required)
        if isinstance(kind, MapType):
            key = self._change_type(kind.key_type, 0, is_key=True)
            value = self._change_type(kind.value_type, depth - 1)
            return MapType(kind.key_id, key, kind.value_id, value, kind.value_required)
        return PROMOTIONS.get(kind, kind) if self._chance(0.2) else kind

    def _set_schema(self, fields) -> None:
        updates = AddSchemaUpdate(schema=Schema(*fields)), SetCurrentSchemaUpdate(schema_id=-1)
        self.table.catalog.commit_table(self.table, (), updates)
        self.table.refresh()

    def _append(self, partition_value, *, has_ids: bool) -> None:
        table = self.table
        schema = self.table.schema()
        partition = Record(*[partition_value] * len(table.spec().fields))
        rows = [self._new_value(schema.as_struct(), True) for _ in range(self._random.randint(2, 6))]
        for row in rows:
            row[ROW_ID] = next(self._row_ids)
            row[PARTITION_SOURCE] = partition_value if partition else row[PARTITION_SOURCE]
        if partition and self._chance(0.3):
            schema = Schema(*(field for field in schema.fields if field.field_id != PARTITION_SOURCE))
        arrow_type = pa.struct(schema_to_pyarrow(schema, include_field_ids=has_ids))
        batch = pa.RecordBatch.from_struct_array(_to_arrow(schema.as_struct(), arrow_type, rows))
        location = new_location(table, "data", ".parquet")
        with table.io.new_output(location).create() as stream:
            options = {"store_schema": self._chance(0.5), "store_decimal_as_integer": self._chance(0.5)}
            pq.write_table(pa.table(batch), stream, row_group_size=3, compression="zstd", **options)
        file = DataFile.from_args(
            content=DataFileContent.DATA,
            file_path=location,
            file_format=FileFormat.PARQUET,
            partition=partition,
            record_count=len(rows),
            file_size_in_bytes=len(table.io.new_input(location)),
        )
        file.spec_id = 0
        commit_snapshot(table, now_ms(), [file])
        if self._chance(0.25):
            position = self._random.randrange(len(rows))
            row_id = rows.pop(position)[ROW_ID]
            deletes = {"ids": [row_id]} if self._chance(0.5) else {"file": file, "positions": [position]}
            delete_rows(table, pytest.MonkeyPatch(), partition=partition, **deletes)
        self._rows += rows


def _to_arrow(kind, target: pa.DataType, values: list) -> pa.Array:
    """Builds an array of the model's values. `pa.array` cannot build nested UUIDs."""
    mask = pa.array([value is None for value in values], pa.bool_())
    if isinstance(kind, StructType):
        arrays = [
            _to_arrow(field.field_type, child.type, [value and value[field.field_id] for value in values])
            for field, child in zip(kind.fields, target, strict=True)
        ]
        return pa.StructArray.from_arrays(arrays, type=target, mask=mask)
    if isinstance(kind, ListType | MapType):
        offsets = [0]
        items = []
        for value in values:
            items += value or []
            offsets.append(len(items))
        if isinstance(kind, ListType):
            elements = _to_arrow(kind.element_type, target.value_type, items)
            return pa.LargeListArray.from_arrays(offsets, elements, target, mask=mask)
        keys = _to_arrow(kind.key_type, target.key_type, [key for key, _ in items])
        entries = _to_arrow(kind.value_type, target.item_type, [value for _, value in items])
        return pa.MapArray.from_arrays(offsets, keys, entries, target, mask=mask)
    return pa.array(values, target)


def _from_arrow(kind, scalar: pa.Scalar):
    """Converts a reader's value to the model's form."""
    if not scalar.is_valid:
        return None
    if isinstance(kind, StructType):
        assert list(scalar) == [field.name for field in kind.fields]
        return {field.field_id: _from_arrow(field.field_type, scalar[field.name]) for field in kind.fields}
    if isinstance(kind, ListType):
        return [_from_arrow(kind.element_type, each) for each in scalar.values]
    if isinstance(kind, MapType):
        return [(_from_arrow(kind.key_type, each[0]), _from_arrow(kind.value_type, each[1])) for each in scalar.values]
    if isinstance(kind, types.UUIDType):
        return UUID(str(scalar.as_py())).bytes
    return scalar.value if pa.types.is_temporal(scalar.type) else scalar.as_py()


def _comparable(kind, value):
    if value is None:
        return None
    if isinstance(kind, StructType):
        return {field.name: _comparable(field.field_type, value.get(field.field_id)) for field in kind.fields}
    if isinstance(kind, ListType):
        return [_comparable(kind.element_type, each) for each in value]
    if isinstance(kind, MapType):
        return [(_comparable(kind.key_type, key), _comparable(kind.value_type, each)) for key, each in value]
    return repr(value) if isinstance(value, float) else value
