"""Queries and compaction must return the rows of a model, for random nested schemas and schema changes.

`TABLE_SEEDS=300` runs more seeds.
"""

import os

import pyarrow as pa
import pytest
from pyiceberg.conversions import from_bytes
from pyiceberg.schema import Schema
from pyiceberg.types import DoubleType, FloatType, NestedField, StructType

from services.tables.client.scan import Scan
from services.tables.maintenance.compaction import compact
from services.tables.query.engine import run_query
from tests.unit.services.tables.client_fakes import LocalCatalog, now_ms
from tests.unit.services.tables.random_tables import RandomTable

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(int(os.environ.get("TABLE_SEEDS", "6"))))
def test_queries_return_the_models_rows_before_and_after_compaction(tmp_path, seed):
    model = RandomTable(catalog := LocalCatalog(tmp_path), seed)
    if seed % 2:
        model.drop_partition_column()

    def query(condition):
        return model.comparable_rows(run_query(catalog, f"FROM {model.name} WHERE {condition}", str(tmp_path)))

    def check():
        rows = model.expected_rows()
        assert query("true") == rows
        assert query("id >= 10") == [row for row in rows if row["id"] >= 10]
        for name in list(rows[0])[1:3]:
            assert query(f'"{name}" IS NULL') == [row for row in rows if row[name] is None]

    check()
    assert compact(model.table, now_ms())[0] >= 5
    check()
    check_statistics(model)


def check_statistics(model):
    """Checks that the new file's statistics cover its values. Scans would otherwise skip rows."""
    scan = Scan(model.table.metadata, model.table.io)
    task = scan.tasks[-1]
    fields = model.table.schema().fields
    ids = {number for batch in scan.read(task, ["id"]) for number in batch["id"].to_pylist()}
    for field in (each for each in fields if each.field_type.is_primitive):
        values = [row[field.name] for row in model.expected_rows() if row["id"] in ids]
        nulls = None if str(field.field_type) == "uuid" else values.count(None)  # UUID columns have no statistics.
        assert task.file.null_value_counts.get(field.field_id) == nulls
        if field.field_id in task.file.lower_bounds:
            bounds = task.file.lower_bounds, task.file.upper_bounds
            lower, upper = (from_bytes(field.field_type, each[field.field_id]) for each in bounds)
            for value in set(values) - {None} - ({"nan"} if isinstance(lower, float) else set()):
                assert lower <= (float(value) if isinstance(lower, float) else value) <= upper


def test_compacted_file_counts_its_nan_values(tmp_path):
    """Without the counts, Spark's `DELETE WHERE x < 1000` drops the whole file."""
    nan = float("nan")
    point = StructType(NestedField(4, "y", FloatType()))
    schema = Schema(NestedField(1, "x", DoubleType()), NestedField(2, "z", DoubleType()), NestedField(3, "p", point))
    table = LocalCatalog(tmp_path).create_table("shop.points", schema)
    rows = [{"x": nan, "z": 1.0, "p": None}, {"x": nan, "z": None, "p": {"y": nan}}, {"x": 1.0, "p": {"y": None}}]
    for _ in range(5):
        table.append(pa.Table.from_pylist(rows, schema.as_arrow()))
    assert compact(table, now_ms())[0] == 5
    (task,) = Scan(table.refresh().metadata, table.io).tasks
    assert dict(task.file.nan_value_counts) == {1: 10, 2: 0, 4: 5}
