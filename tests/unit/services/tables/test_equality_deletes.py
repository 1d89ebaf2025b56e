"""Equality deletes: their cost, their order, and keys that are nested or dropped."""

import random
from collections import Counter

import pyarrow as pa
import pytest
from pyiceberg.schema import Schema
from pyiceberg.types import LongType, NestedField, StringType, StructType

from services.tables.client import equality_deletes
from services.tables.client.scan import Scan
from services.tables.maintenance.compaction import compact
from tests.unit.services.tables.client_fakes import LocalCatalog, append, delete_rows, now_ms


@pytest.fixture
def catalog(tmp_path):
    return LocalCatalog(tmp_path)


def read(table, column, *, newest_first=False):
    scan = Scan(table.refresh().metadata, table.io)
    tasks = scan.tasks[:: -1 if newest_first else 1]
    return [each for task in tasks for batch in scan.read(task, [column]) for each in batch[column].to_pylist()]


def write_upserts(table, monkeypatch, commits):
    """Commits random appends and deletes by either column, and returns the IDs that remain."""
    generator = random.Random(1)
    live = []
    for _ in range(commits):
        append(table, *(added := generator.sample(range(20), 5)))
        deleted = generator.sample(range(20), 3)
        key = generator.choice(["id", "name"])
        delete_rows(table, monkeypatch, ids=deleted if key == "id" else [f"n{each}" for each in deleted], key=key)
        live = [each for each in live + added if each not in deleted]
    return live


def write_nested_keys(catalog, monkeypatch):
    """Returns a table with deletes by a struct's field, after which the IDs 0, 3 and 4 remain."""
    user = StructType(NestedField(3, "name", StringType()), NestedField(4, "number", LongType()))
    table = catalog.create_table("db.nested", Schema(NestedField(1, "id", LongType()), NestedField(2, "user", user)))
    for number in range(5):
        row = {"id": number, "user": {"name": "a", "number": None if number == 2 else number} if number else None}
        table.append(pa.Table.from_pylist([row], table.schema().as_arrow()))
    delete_rows(table, monkeypatch, ids=[None, 1], key="user.number")
    return table


@pytest.mark.slow
def test_a_scan_computes_each_key_once_per_set_of_key_columns(catalog, monkeypatch):
    live = write_upserts(table := catalog.create_table("db.t"), monkeypatch, 10)
    keys = Counter()
    convert = equality_deletes._comparable_values

    def count_keys(column):
        keys[column.type] += len(column)
        return convert(column)

    monkeypatch.setattr(equality_deletes, "_comparable_values", count_keys)
    assert read(table, "id") == live
    assert 0 < keys.total() <= 2 * 10 * 5 + 10 * 3
    assert sorted(read(table, "id", newest_first=True)) == sorted(live)
    assert (compact(table, now_ms()), read(table, "id")) == ((10, 1), live)


def test_a_delete_applies_after_its_key_column_is_dropped_and_its_name_is_reused(catalog, monkeypatch):
    table = catalog.create_table("db.t")
    live = [f"n{each}" for each in write_upserts(table, monkeypatch, 5)]
    table.update_schema().delete_column("id").commit()
    table.update_schema().add_column("id", LongType()).commit()
    assert read(table, "name") == live
    assert (compact(table, now_ms()), read(table, "name"), set(read(table, "id"))) == ((5, 1), live, {None})


@pytest.mark.parametrize("dropped", ["user.name", "user.number", "user"])
def test_a_delete_by_a_nested_field(catalog, monkeypatch, dropped):
    table = write_nested_keys(catalog, monkeypatch)
    table.update_schema().delete_column(dropped).commit()
    assert read(table, "id") == [0, 3, 4]
    assert (compact(table, now_ms()), read(table, "id")) == ((5, 1), [0, 3, 4])
