"""A truncated manifest or manifest list is not taken for a complete one."""

import json

import pytest
from pyiceberg.manifest import MANIFEST_LIST_FILE_SCHEMAS, read_manifest_list, write_manifest_list

from services.tables.client.errors import UnsupportedTableError
from services.tables.client.manifests import read_manifests
from services.tables.client.snapshots import commit_snapshot
from services.tables.maintenance.orphans import FILE_AGE_MS
from services.tables.maintenance.run import maintain
from tests.unit.services.tables.client_fakes import LocalCatalog, append, now_ms, read_ids


@pytest.fixture
def catalog(tmp_path):
    return LocalCatalog(tmp_path)


def create(catalog, version="2"):
    table = catalog.create_table("db.t", properties={"format-version": version})
    append(table, 1), append(table, 2)
    return table


def rewrite_list(table, *blocks):
    location = table.current_snapshot().manifest_list
    output = table.io.new_output(location)
    snapshot_id = table.current_snapshot().snapshot_id
    with write_manifest_list(table.format_version, output, snapshot_id, None, 2, "null") as writer:
        for block in blocks:
            writer.add_manifests(block)


def list_entries(table):
    return list(read_manifest_list(table.io.new_input(table.current_snapshot().manifest_list)))


def set_summary(catalog, table, summary):
    path = catalog.path(table.metadata_location)
    metadata = json.loads(path.read_text())
    metadata["snapshots"][-1]["summary"] = summary
    path.write_text(json.dumps(metadata))
    table.refresh()


def keep_header(path):
    data = path.read_bytes()
    path.write_bytes(data[: data.index(data[-16:]) + 16])


def orphan_removal_error(catalog, table):
    """Returns why orphan removal was skipped, and checks that it deletes no data file."""
    files = set(catalog.root.rglob("*.parquet"))
    results = [maintain(table, catalog.io, catalog.metadata_locations, now_ms() + n * FILE_AGE_MS) for n in (2, 3)]
    assert set(catalog.root.rglob("*.parquet")) == files
    return results[-1].orphan_removal_skipped


def test_no_prefix_of_a_manifest_list_is_read(catalog):
    table = create(catalog)
    rewrite_list(table, list_entries(table))
    path = catalog.path(table.current_snapshot().manifest_list)
    data = path.read_bytes()
    header_bytes = data.index(data[-16:]) + 16
    for size in (*range(0, header_bytes, 97), *range(header_bytes, len(data))):
        path.write_bytes(data[:size])
        with pytest.raises(UnsupportedTableError, match="truncated"):
            read_manifests(table.metadata, table.io)


@pytest.mark.parametrize("version", ["1", "2"])
@pytest.mark.parametrize("blocks", [0, 1])
def test_a_list_that_ends_after_a_block_stops_orphan_removal(catalog, version, blocks):
    table = create(catalog, version)
    rewrite_list(table, *[list_entries(table)[1:]] * blocks)
    assert "truncated" in orphan_removal_error(catalog, table)


def test_an_empty_list_without_a_summary_stops_orphan_removal(catalog):
    table = create(catalog, "1")
    set_summary(catalog, table, None)
    rewrite_list(table)
    assert "truncated" in orphan_removal_error(catalog, table)


def test_a_truncated_manifest_without_file_counts_stops_orphan_removal(catalog):
    table = create(catalog, "1")
    set_summary(catalog, table, None)
    entries = list_entries(table)
    for position, field in enumerate(MANIFEST_LIST_FILE_SCHEMAS[2].fields):
        if field.name.endswith("_files_count"):
            entries[0][position] = None
    rewrite_list(table, entries)
    assert not orphan_removal_error(catalog, table)
    keep_header(catalog.path(entries[0].manifest_path))
    assert "truncated" in orphan_removal_error(catalog, table)


def test_a_table_with_too_high_a_total_can_be_read_and_written(catalog):
    table = create(catalog)
    set_summary(catalog, table, {"operation": "append", "total-data-files": "3"})
    append(table, 3)
    assert read_ids(table) == [1, 2, 3]


def test_an_empty_snapshot_does_not_stop_orphan_removal(catalog):
    table = catalog.create_table("db.t")
    commit_snapshot(table, now_ms(), [])
    append(table, 1)
    assert not orphan_removal_error(catalog, table)
