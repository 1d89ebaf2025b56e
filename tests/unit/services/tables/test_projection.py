"""The reading and rewriting of particular files: renamed nested fields, defaults, other encodings and bad types."""

import json
import math
from datetime import date, datetime

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyarrow import orc
from pyiceberg import types
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.transforms import IdentityTransform
from pyiceberg.typedef import Record
from pyiceberg.types import ListType, MapType, NestedField, StructType

from services.tables.client.data_files import new_location, write_data_file
from services.tables.client.projection import Projection
from services.tables.client.snapshots import commit_snapshot
from services.tables.maintenance.compaction import compact
from services.tables.operations import table_commands
from services.tables.query.description import describe_table
from services.tables.query.engine import run_query
from tests.unit.services.tables.client_fakes import SCHEMA, LocalCatalog, append, delete_rows, now_ms

ID = NestedField(1, "id", types.LongType())


@pytest.fixture
def catalog(tmp_path):
    return LocalCatalog(tmp_path)


def query(catalog, sql):
    return [tuple(row.values()) for row in run_query(catalog, sql, str(catalog.root)).to_pylist()]


def column(name, kind, field_id, key="PARQUET:field_id"):
    return pa.field(name, kind, metadata={key: str(field_id)})


def add_file(table, rows, file_format=FileFormat.PARQUET, **options):
    location = new_location(table, "data", f".{file_format.value.lower()}")
    with table.io.new_output(location).create() as stream:
        (pq if file_format == FileFormat.PARQUET else orc).write_table(rows, stream, **options)
    file = DataFile.from_args(
        content=DataFileContent.DATA,
        file_path=location,
        file_format=file_format,
        partition=Record(),
        record_count=len(rows),
        file_size_in_bytes=len(table.io.new_input(location)),
    )
    file.spec_id = 0
    commit_snapshot(table, now_ms(), [file])


def test_missing_fields_have_their_initial_defaults_and_partition_values():
    stored = NestedField(3, "x", types.LongType())
    added = NestedField(4, "day", types.DateType(), required=True, initial_default="2030-01-31")
    old = Schema(NestedField(1, "items", ListType(2, StructType(stored), element_required=False)))
    new = Schema(
        NestedField(1, "items", ListType(2, StructType(added, stored), element_required=False)),
        NestedField(5, "place", StructType(NestedField(6, "region", types.StringType(), initial_default="none"))),
    )
    batch = pa.record_batch([[[{"x": 0}], None, [None, {"x": 1}]]], schema=schema_to_pyarrow(old))
    assert Projection(new, None, {6: "eu"}).apply(batch[1:]).to_pylist() == [
        {"items": None, "place": {"region": "eu"}},
        {"items": [None, {"day": date(2030, 1, 31), "x": 1}], "place": {"region": "eu"}},
    ]


def test_renamed_nested_fields_and_null_collections_survive_a_compaction(catalog):
    items = ListType(6, StructType(NestedField(7, "qty", types.LongType())), element_required=False)
    ring = ListType(9, StructType(NestedField(10, "x", types.LongType())), element_required=False)
    carts = NestedField(2, "carts", MapType(4, types.StringType(), 5, items, value_required=False))
    rings = NestedField(3, "rings", ListType(8, ring, element_required=False))
    table = catalog.create_table("db.t", Schema(ID, carts, rings))

    def rows(quantity, longitude):
        return [
            (1, [("web", [{quantity: 3}])], [[{longitude: 1}]]),
            (2, None, None),
            (3, [], []),
            (4, [("web", None), ("shop", [])], [None, []]),
        ]

    stored = pa.table([*map(list, zip(*rows("qty", "x"), strict=True))], schema=schema_to_pyarrow(table.schema()))
    for _ in range(5):
        add_file(table, stored)
    with table.refresh().update_schema() as update:
        update.rename_column("carts.value.element.qty", "quantity")
        update.rename_column("rings.element.element.x", "longitude")
    expected = [row for row in rows("quantity", "longitude") for _ in range(5)]
    assert query(catalog, "FROM db.t ORDER BY id") == expected
    assert compact(table, now_ms()) == (5, 1)
    assert query(catalog, "FROM db.t ORDER BY id") == expected


def test_int96_timestamps_and_dictionaries_are_compacted(catalog):
    fields = NestedField(1, "time", types.TimestampType()), NestedField(2, "name", types.StringType())
    table = catalog.create_table("db.t", Schema(*fields))
    time = datetime.fromisoformat("9999-12-31")
    stored = pa.schema([column("time", pa.timestamp("us"), 1), column("name", pa.dictionary("int8", "string"), 2)])
    for _ in range(5):
        add_file(table, pa.table([[time], ["a"]], schema=stored), use_deprecated_int96_timestamps=True)
    assert compact(table, now_ms()) == (5, 1)
    assert query(catalog, "FROM db.t") == [(time, "a")] * 5


def test_queries_read_orc_files(catalog):
    table = catalog.create_table("db.t")
    stored = pa.schema([column("name", pa.int32(), 1, "iceberg.id"), column("id", pa.string(), 2, "iceberg.id")])
    add_file(table, pa.table([[1, 2], ["a", "b"]], schema=stored), FileFormat.ORC)
    assert query(catalog, "FROM db.t WHERE id = 2") == [(2, "b")]


def test_a_file_that_lacks_every_selected_column_keeps_its_rows(catalog):
    append(table := catalog.create_table("db.t"), 1, 2)
    table.update_schema().add_column("added", types.StringType()).commit()
    assert query(catalog, "SELECT added FROM db.t") == [(None,), (None,)]


def test_comparisons_order_nan_as_duckdb_does(catalog):
    table = catalog.create_table("db.t", Schema(ID, NestedField(2, "x", types.DoubleType())))
    table.append(pa.table({"id": [1, 2, 3], "x": [1.0, math.nan, None]}))
    assert query(catalog, "SELECT id FROM db.t WHERE x > 5") == [(2,)]
    assert query(catalog, "SELECT id FROM db.t WHERE x >= 1") == [(1,), (2,)]
    assert query(catalog, "SELECT id FROM db.t WHERE x = 'nan'::double") == [(2,)]
    assert query(catalog, "SELECT id FROM db.t WHERE x < 'nan'::double") == [(1,)]


@pytest.mark.slow
@pytest.mark.parametrize("value", [0.1, math.nan])
def test_partition_values_and_their_deletes_survive_the_drop_of_their_column(catalog, monkeypatch, value):
    spec = PartitionSpec(PartitionField(2, 1000, IdentityTransform(), "x"))
    table = catalog.create_table("db.t", Schema(ID, NestedField(2, "x", types.DoubleType())), partition_spec=spec)
    batch = pa.record_batch([[100, 101, 102], [value] * 3], schema=schema_to_pyarrow(table.schema()))
    commit_snapshot(table, now_ms(), [file := write_data_file(table, 0, Record(value), [batch])])
    delete_rows(table, monkeypatch, ids=[100], partition=Record(value))
    delete_rows(table, monkeypatch, file=file, positions=[1], partition=Record(value))
    table.update_spec().remove_field("x").commit()
    table.update_schema().delete_column("x").commit()
    for number in range(5):
        table.append(pa.table({"id": [number]}))
    assert compact(table, now_ms()) == (5, 1)
    assert query(catalog, "SELECT list(id ORDER BY id) FROM db.t") == [([*range(5), 102],)]
    assert {each["partition"] for each in describe_table(table, table.metadata)["files"]} == {"", f"x={value}"}


@pytest.mark.parametrize(
    ("stored", "reason"),
    [
        (column("id", pa.string(), 1), "the field id is stored as string, but its type is long"),
        (pa.field("id", pa.string()), "the field id has no ID, and the table has no name mapping"),
    ],
)
def test_the_command_reports_a_table_that_it_cannot_rewrite(catalog, monkeypatch, capsys, stored, reason):
    table = catalog.create_table("db.t", SCHEMA, properties={"history.expire.max-snapshot-age-ms": "1"})
    for number in range(5):
        append(table, number)
    add_file(table, pa.table([["007"]], schema=pa.schema([stored])))
    snapshot = table.current_snapshot()
    files = set(catalog.root.rglob("*.parquet"))
    monkeypatch.setattr(table_commands, "local_connection", str)
    monkeypatch.setattr(table_commands, "CatalogClient", lambda _: catalog)
    table_commands.run_table_command("maintain", "", as_json=True, table="db.t")
    result = json.loads(capsys.readouterr().out)
    assert result["compaction_skipped"].endswith(reason)
    assert result["expired_snapshots"] > 0
    table_commands.run_table_command("maintain", "", as_json=False, table="db.t")
    assert capsys.readouterr().out.startswith(f"skipped compaction: {result['compaction_skipped']}\n")
    assert (table.refresh().current_snapshot(), set(catalog.root.rglob("*.parquet"))) == (snapshot, files)
