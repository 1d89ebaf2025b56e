"""Compaction, snapshot expiry and orphan removal, also while other writers commit."""

from types import SimpleNamespace

import pyarrow.parquet as pq
import pytest
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.manifest import read_manifest_list, write_manifest_list
from pyiceberg.types import StringType

from services.tables.client.errors import UnsupportedTableError
from services.tables.client.scan import Scan
from services.tables.client.snapshots import commit_snapshot
from services.tables.maintenance.compaction import compact, plan_groups
from services.tables.maintenance.expiry import AGE_PROPERTY, COUNT_PROPERTY, expire_snapshots
from services.tables.maintenance.orphans import DELETE_DELAY_MS, FILE_AGE_MS, HOUR_MS, remove_orphans
from services.tables.maintenance.run import maintain
from tests.unit.services.tables.client_fakes import LocalCatalog, append, delete_rows, now_ms, read_ids


@pytest.fixture
def catalog(tmp_path):
    return LocalCatalog(tmp_path)


@pytest.fixture
def table(catalog):
    return catalog.create_table("db.t", properties={AGE_PROPERTY: "1", COUNT_PROPERTY: "1"})


def fill(table):
    return [append(table, number, number + 10) for number in range(5)]


def sweep(catalog, table, after_ms):
    """Runs the two passes that delete a file, and returns the number of deleted files."""
    start_ms = now_ms() + after_ms
    assert remove_orphans(table, catalog.io, catalog.metadata_locations, start_ms)[0] == 0
    assert remove_orphans(table, catalog.io, catalog.metadata_locations, start_ms + DELETE_DELAY_MS - 1)[0] == 0
    return remove_orphans(table, catalog.io, catalog.metadata_locations, start_ms + DELETE_DELAY_MS)[0]


@pytest.mark.parametrize(
    ("sizes_mib", "groups"),
    [
        ([1] * 4, []),
        ([40, *[1] * 5], [[1] * 5]),
        ([100, 50, 50, 50, 1], [[50, 50, 50]]),
        ([3, *[1] * 4], [[3, *[1] * 4]]),
    ],
)
def test_only_rewrites_that_double_a_file_are_planned(sizes_mib, groups):
    files = [SimpleNamespace(spec_id=0, partition=0, file_size_in_bytes=size << 20) for size in sizes_mib]
    planned = plan_groups([SimpleNamespace(file=file, number=at) for at, file in enumerate(files)])
    assert [[task.file.file_size_in_bytes >> 20 for task in group] for group in planned] == groups


@pytest.mark.parametrize("version", ["1", "2"])
def test_compaction_keeps_the_rows_of_a_concurrent_append_and_of_an_older_schema(catalog, version):
    table = catalog.create_table("db.t", properties={"format-version": version})
    fill(table)
    table.update_schema().rename_column("name", "label").commit()
    table.update_schema().add_column("name", StringType()).commit()
    catalog.before_commit.append(lambda: append(catalog.load_table("db.t"), 99))
    assert compact(table, now_ms()) == (5, 1)
    assert read_ids(table) == [*range(5), *range(10, 15), 99]
    assert read_ids(table, row_filter="label = 'n3' AND name IS NULL") == [3]
    summary = table.current_snapshot().summary
    assert (summary.operation.value, summary["total-records"], summary["total-data-files"]) == ("replace", "11", "2")


def test_large_rows_are_read_in_small_batches_and_keep_their_positions(table, monkeypatch):
    monkeypatch.setattr("services.tables.client.file_reader.BATCH_BYTES", 1)
    delete_rows(table, monkeypatch, file=append(table, 1, 2, 3), positions=[1])
    scan = Scan(table.metadata, table.io)
    (task,) = scan.tasks
    assert [batch["id"].to_pylist() for batch in scan.read(task, ["id"]) if len(batch)] == [[1], [3]]


@pytest.mark.parametrize("action", [compact, expire_snapshots])
def test_maintenance_outlasts_a_series_of_appends(catalog, table, action):
    def append_before_commit(remaining=8):
        append(catalog.load_table("db.t"), 99)
        if remaining > 1:
            catalog.before_commit.append(lambda: append_before_commit(remaining - 1))

    fill(table)
    catalog.before_commit.append(append_before_commit)
    assert action(table, now_ms() + HOUR_MS)
    assert read_ids(table).count(99) == 8


def test_compaction_applies_deletes(table, monkeypatch):
    files = fill(table)
    delete_rows(table, monkeypatch, file=files[0], positions=[1])
    delete_rows(table, monkeypatch, ids=[2])
    assert compact(table, now_ms()) == (5, 1)
    scan = Scan(table.metadata, table.io)
    (task,) = scan.tasks
    assert [each for batch in scan.read(task, ["id"]) for each in batch["id"].to_pylist()] == [
        0,
        1,
        11,
        12,
        3,
        13,
        4,
        14,
    ]


@pytest.mark.parametrize("conflict", ["position delete", "equality delete", "compaction"])
def test_compaction_fails_if_its_input_changes(catalog, table, monkeypatch, conflict):
    files = fill(table)
    other = catalog.load_table("db.t")
    writers = {
        "position delete": lambda: delete_rows(other, monkeypatch, file=files[0], positions=[0]),
        "equality delete": lambda: delete_rows(other, monkeypatch, ids=[0]),
        "compaction": lambda: compact(other, now_ms()),
    }
    catalog.before_commit.append(writers[conflict])
    with pytest.raises(CommitFailedException):
        compact(table, now_ms())
    assert table.refresh().metadata_location == other.metadata_location


@pytest.mark.parametrize("is_concurrent", [False, True])
def test_compaction_skips_a_file_with_a_position_delete_of_another_spec(catalog, table, monkeypatch, is_concurrent):
    files = fill(table)
    table.update_spec().add_identity("name").commit()
    other = catalog.load_table("db.t")
    catalog.before_commit.append(lambda: delete_rows(other, monkeypatch, file=files[0], positions=[0], spec_id=1))
    if not is_concurrent:
        catalog.before_commit.pop()()
        table.refresh()
    with pytest.raises(UnsupportedTableError, match="deletes rows of another partition"):
        compact(table, now_ms())
    assert table.refresh().metadata_location == other.metadata_location


def test_compaction_keeps_both_entries_of_a_file_that_is_added_twice(catalog, table):
    files = fill(table)
    catalog.before_commit.append(lambda: commit_snapshot(catalog.load_table("db.t"), now_ms(), files[:1]))
    with pytest.raises(CommitFailedException):
        compact(table, now_ms())
    append(table, 99)
    assert compact(table, now_ms()) == (5, 1)
    assert read_ids(table) == [0, *range(5), 10, *range(10, 15), 99]


def test_compaction_does_not_copy_files_of_another_directory(catalog, table):
    commit_snapshot(table, now_ms(), fill(catalog.create_table("db.other")))
    with pytest.raises(UnsupportedTableError, match="outside the table's directory"):
        compact(table, now_ms())


def test_expiry_and_orphan_removal_keep_what_references_and_other_tables_need(catalog, table):
    files = fill(table)
    first, second = (snapshot.snapshot_id for snapshot in table.snapshots()[:2])
    table.manage_snapshots().create_branch(second, "audit").commit()
    commit_snapshot(other := catalog.create_table("db.other"), now_ms(), [files[4]])
    compact(table, now_ms())
    # This tag is created after the expiry has selected its snapshot.
    catalog.before_commit.append(lambda: catalog.load_table("db.t").manage_snapshots().create_tag(first, "v1").commit())
    assert expire_snapshots(table, now_ms() + HOUR_MS) == 3
    assert set(table.refs()) == {"main", "audit", "v1"}
    assert sweep(catalog, table, FILE_AGE_MS + HOUR_MS) > 0
    assert [catalog.path(file.file_path).exists() for file in files] == [True, True, False, False, True]
    assert (read_ids(table, snapshot_id=first), read_ids(table, snapshot_id=second)) == ([0, 10], [0, 1, 10, 11])
    assert (len(read_ids(table)), read_ids(other)) == (10, [4, 14])


def test_a_staged_snapshot_outlives_the_tables_retention(table):
    append(table, 0)
    with table.transaction() as transaction:
        transaction.update_snapshot(branch=None).fast_append().commit()
    assert (expire_snapshots(table, now_ms() + HOUR_MS), len(table.snapshots())) == (0, 2)


def test_orphan_removal_keeps_the_files_of_a_commit_in_flight(catalog, table):
    catalog.before_commit.append(lambda: sweep(catalog, catalog.load_table("db.t"), FILE_AGE_MS - 7 * HOUR_MS))
    append(table, 1)
    assert read_ids(table) == [1]


def test_orphan_removal_keeps_files_that_may_not_belong_to_the_table(catalog, table):
    shared = catalog.create_table("db.shared", location="s3://warehouse/application")
    paths = [catalog.path(f"{shared.location()}/data/a.parquet"), catalog.path(f"{table.location()}/data/notes.csv")]
    for path in paths:
        path.touch()
    for later_ms in (now_ms() + 2 * FILE_AGE_MS, now_ms() + 3 * FILE_AGE_MS):
        results = [maintain(each, catalog.io, catalog.metadata_locations, later_ms) for each in (shared, table)]
        assert ["explicit location" in result.orphan_removal_skipped for result in results] == [True, False]
    assert all(path.exists() for path in paths)


def test_a_truncated_manifest_stops_compaction_and_orphan_removal(catalog, table):
    files = [*fill(table), append(table, 99)]
    path = catalog.path(table.current_snapshot().manifests(table.io)[0].manifest_path)
    data = path.read_bytes()
    path.write_bytes(data[: data.index(data[-16:]) + 16])  # The header ends with the first sync marker.
    result = maintain(table, catalog.io, catalog.metadata_locations, now_ms() + 2 * FILE_AGE_MS)
    assert "has only 0 of its 1 entries" in result.compaction_skipped
    assert (result.orphan_removal_skipped, result.marked_files) == (result.compaction_skipped, 0)
    assert set(catalog.path(f"{table.location()}/data").iterdir()) == {catalog.path(each.file_path) for each in files}


def test_nothing_is_deleted_while_another_table_is_unreadable_or_gc_is_off(catalog, table):
    (orphan := catalog.path(f"{table.location()}/data/orphan.parquet")).touch()
    later_ms = now_ms() + FILE_AGE_MS + HOUR_MS
    assert maintain(table, catalog.io, catalog.metadata_locations, later_ms).marked_files == 1
    catalog.pointers["db", "broken"] = "s3://warehouse/missing.metadata.json"
    with pytest.raises(FileNotFoundError):
        maintain(table, catalog.io, catalog.metadata_locations, later_ms + DELETE_DELAY_MS)
    del catalog.pointers["db", "broken"]
    table.transaction().set_properties({"gc.enabled": "false"}).commit_transaction()
    maintain(table, catalog.io, catalog.metadata_locations, later_ms + DELETE_DELAY_MS)
    assert orphan.exists()


def test_another_table_cannot_change_the_entry_of_a_manifest(catalog, table):
    def entries(of):
        return list(read_manifest_list(of.io.new_input(of.current_snapshot().manifest_list)))

    other = catalog.create_table("db.other")
    append(table, 1), append(other, 2)
    (entry,) = entries(table)
    snapshot = other.current_snapshot()
    entry[10] = 99
    assert entry.added_rows_count == 99
    with write_manifest_list(
        2, other.io.new_output(snapshot.manifest_list), snapshot.snapshot_id, None, 1, "null"
    ) as out:
        out.add_manifests([entry])
    Scan(other.metadata, other.io)
    append(other, 3), append(table, 4)
    assert [each.added_rows_count for each in entries(table)] == [1, 1]


def test_a_file_has_a_limited_number_of_column_chunks(catalog, table, monkeypatch):
    fill(table)
    files = set(catalog.root.rglob("*"))
    monkeypatch.setattr("services.tables.client.data_files.ROW_GROUP_ROWS", 2)
    monkeypatch.setattr("services.tables.client.data_files.COLUMN_CHUNKS_MAX", 2)
    with pytest.raises(UnsupportedTableError, match="too many columns"):
        compact(table, now_ms())
    assert set(catalog.root.rglob("*")) == files
    monkeypatch.setattr("services.tables.client.data_files.COLUMN_CHUNKS_MAX", 4)
    assert compact(table, now_ms()) == (5, 3)
    assert read_ids(table) == [*range(5), *range(10, 15)]


def test_a_group_that_cannot_shrink_does_not_block_the_others(catalog, table, monkeypatch):
    monkeypatch.setattr("services.tables.client.data_files.ROW_GROUP_ROWS", 2)
    monkeypatch.setattr("services.tables.client.data_files.COLUMN_CHUNKS_MAX", 2)
    kept = {file.file_path for file in fill(table)}
    for number in range(20, 25):
        append(table, number)

    def by_size(tasks):
        return [[task for task in tasks if task.file.record_count == rows] for rows in (1, 2)]

    monkeypatch.setattr("services.tables.maintenance.compaction.plan_groups", by_size)
    assert compact(table, now_ms()) == (5, 3)
    assert kept < {task.file.file_path for task in table.scan().plan_files()}
    assert read_ids(table) == [*range(5), *range(10, 15), *range(20, 25)]
    assert len(list(catalog.root.rglob("*.parquet"))) == 13


def test_a_position_delete_file_without_positions_is_reported(catalog, table, monkeypatch):
    delete_rows(table, monkeypatch, file=fill(table)[0], positions=[1])
    (deletes,) = Scan(table.metadata, table.io).position_deletes
    path = catalog.path(deletes.file_path)
    pq.write_table(pq.read_table(path, columns=["file_path"]), path)
    with pytest.raises(UnsupportedTableError, match="must have the columns file_path and pos"):
        compact(table, now_ms())
