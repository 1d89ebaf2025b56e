"""A batch of rows has a bounded size, even if the file stores a repeated value only once."""

from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg.manifest import DataFile, FileFormat
from pyiceberg.schema import Schema, assign_fresh_schema_ids
from pyiceberg.typedef import Record
from pyiceberg.types import NestedField, StringType

from services.tables.client import file_reader, value_sizes
from services.tables.client.scan import Scan
from tests.unit.services.tables.client_fakes import LocalCatalog, append, delete_rows

ROWS = 4000
TEXT = "x" * 10_000
BYTES_MAX = 1 << 20
PREFIXES = {"use_dictionary": False, "column_encoding": "DELTA_BYTE_ARRAY"}
COLUMNS = {
    "text": (pa.array([TEXT] * ROWS), {}),
    "prefixes": (pa.array([TEXT] * ROWS), PREFIXES),
    "after nulls": (pa.array([None] * 500 + ["a"] * 500 + [TEXT] * ROWS), {}),
    "late prefixes": (pa.array(["a"] * 500 + [TEXT] * 500), PREFIXES),
    "uneven lists": (pa.array([[]] * 50_000 + [[TEXT] * 3] * 200), {}),
    "uneven values": (pa.array(["a"] * 50_000 + [TEXT] * 500), {"use_dictionary": False}),
    "only nulls": (pa.array([None] * ROWS, pa.string()), {}),
    "fixed": (pa.array([TEXT.encode()] * ROWS, pa.binary(len(TEXT))), {}),
    "list": (pa.array([[]] * 500 + [[TEXT]] * ROWS), {}),
    "map": (pa.array([[("k", TEXT)]] * ROWS, pa.map_(pa.string(), pa.string())), {}),
    "struct": (pa.array([{"a": Decimal(1), "b": TEXT}] * ROWS), {}),
    "numbers": (pa.array([[0] * 200] * ROWS), {}),
}


def read(tmp_path, monkeypatch, column, options, *added_fields):
    monkeypatch.setattr(file_reader, "DECODED_BYTES_MAX", BYTES_MAX)
    monkeypatch.setattr(value_sizes, "SMALL_BYTES", BYTES_MAX // 4)
    monkeypatch.setattr(value_sizes, "UNEVEN_BYTES_MAX", BYTES_MAX)
    catalog = LocalCatalog(tmp_path)
    rows = pa.table({"v": column})
    schema = assign_fresh_schema_ids(catalog._convert_schema_if_needed(rows.schema))
    table = catalog.create_table("db.t", schema)
    table.transaction().set_properties(
        {"schema.name-mapping.default": table.schema().name_mapping.model_dump_json()}
    ).commit_transaction()
    location = f"{table.location()}/data/a.parquet"
    with table.io.new_output(location).create() as stream:
        pq.write_table(rows, stream, **options)
    file = DataFile.from_args(file_path=location, file_format=FileFormat.PARQUET, partition=Record())
    file.spec_id = 0
    reader = file_reader.FileReader(table.metadata, table.io)
    batches = [batch for _, batch in reader.read(file, Schema(*schema.fields, *added_fields))]
    assert [value for batch in batches for value in batch["v"].to_pylist()] == column.to_pylist()
    return max(batch.nbytes for batch in batches)


@pytest.mark.slow
@pytest.mark.parametrize("name", COLUMNS)
def test_repeated_values_are_read_in_small_batches(tmp_path, monkeypatch, name):
    assert read(tmp_path, monkeypatch, *COLUMNS[name]) < 1.1 * BYTES_MAX


def test_a_long_default_is_read_in_small_batches(tmp_path, monkeypatch):
    added = NestedField(2, "added", StringType(), initial_default=TEXT)
    assert BYTES_MAX / 2 < read(tmp_path, monkeypatch, pa.array(range(ROWS)), {}, added) < 1.1 * BYTES_MAX


def test_missing_columns_are_filled_in_small_batches(tmp_path, monkeypatch):
    added = [NestedField(at, f"c{at}", StringType()) for at in range(2, 200)]
    assert read(tmp_path, monkeypatch, pa.array(range(ROWS)), {}, *added) < 1.1 * BYTES_MAX


def test_the_paths_of_position_deletes_are_not_held_in_memory(tmp_path, monkeypatch):
    table = LocalCatalog(tmp_path).create_table("db.t")
    monkeypatch.setattr(file_reader, "BATCH_ROWS", 30)
    monkeypatch.setattr(file_reader, "DELETE_BATCH_ROWS", 50)
    delete_rows(table, monkeypatch, file=append(table, *range(200)), positions=[*range(199, 0, -1), 7, 1 << 40])
    scan = Scan(table.metadata, table.io)
    sizes = []
    (task,) = scan.tasks
    iter_batches = pq.ParquetFile.iter_batches

    def measure(*arguments, **options):
        for batch in iter_batches(*arguments, **options):
            sizes.append(len(batch))
            yield batch

    monkeypatch.setattr(pq.ParquetFile, "iter_batches", measure)
    assert [each for batch in scan.read(task, ["id"]) for each in batch["id"].to_pylist()] == [0]
    assert max(sizes) == file_reader.DELETE_BATCH_ROWS


def test_position_deletes_of_other_files_remove_nothing(tmp_path, monkeypatch):
    table = LocalCatalog(tmp_path).create_table("db.t")
    kept = append(table, 1, 2)
    delete_rows(table, monkeypatch, file=append(table, 3, 4), positions=[0])
    (deletes,) = Scan(table.metadata, table.io).position_deletes
    assert file_reader.FileReader(table.metadata, table.io).deleted_positions(deletes, kept) == []
