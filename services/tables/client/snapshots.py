"""Commits a snapshot to the main branch.

pyiceberg's own writers cannot produce a `replace` snapshot, and they repeat a conflicting commit without asking the
caller. This module makes one attempt and deletes nothing after a failure, because the commit may have succeeded.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from pyiceberg.manifest import (
    DataFile,
    ManifestContent,
    ManifestEntry,
    ManifestEntryStatus,
    ManifestFile,
    write_manifest,
    write_manifest_list,
)
from pyiceberg.table import Table
from pyiceberg.table.refs import MAIN_BRANCH, SnapshotRefType
from pyiceberg.table.snapshots import Operation, Snapshot, SnapshotSummaryCollector, Summary, update_snapshot_summaries
from pyiceberg.table.update import (
    AddSnapshotUpdate,
    AssertCurrentSchemaId,
    AssertRefSnapshotId,
    AssertTableUUID,
    SetPropertiesUpdate,
    SetSnapshotRefUpdate,
    TableUpdate,
)
from pyiceberg.typedef import EMPTY_DICT

from services.tables.client.data_files import is_own_file, new_location
from services.tables.client.manifests import read_manifests, resolve_spec, without_disputed_bounds

COMMIT_ATTEMPTS_MAX = 5
MAINTENANCE_ATTEMPTS_MAX = 30
"""Maintenance conflicts with every append, and a compaction that gives up loses its rewritten files."""
SMALL_MANIFEST_BYTES = 256 << 10
SMALL_MANIFESTS_MAX = 50
"""The number of small manifests at which an append merges them. A compaction always merges them."""


def commit_snapshot(
    table: Table,
    now_ms: int,
    added: Sequence[DataFile],
    replaced: Collection[DataFile] = (),
    summary: Mapping[str, str] = EMPTY_DICT,
    *,
    properties: Mapping[str, str] = EMPTY_DICT,
) -> None:
    """Adds data files, which may replace files with the same rows, sets `properties`, and updates `table`.

    Raises CommitFailedException if the branch has moved or the schema has changed since `table` was loaded.
    """
    metadata = table.metadata
    parent = table.current_snapshot()
    snapshot_id = metadata.new_snapshot_id()
    sequence_number = metadata.next_sequence_number()
    parent_id = parent.snapshot_id if parent else None
    manifests = _write_manifests(table, snapshot_id, added, {file.file_path for file in replaced})
    location = new_location(table, "metadata", "-snapshot.avro")
    output = table.io.new_output(location)
    with write_manifest_list(
        metadata.format_version, output, snapshot_id, parent_id, sequence_number, "deflate"
    ) as writer:
        writer.add_manifests(manifests)

    counts = SnapshotSummaryCollector()
    spec_ids = {file.spec_id for file in (*added, *replaced)}
    specs = {spec_id: resolve_spec(metadata, spec_id) for spec_id in spec_ids}
    for file in added:
        counts.add_file(file, table.schema(), specs[file.spec_id])
    for file in replaced:
        counts.remove_file(file, table.schema(), specs[file.spec_id])
    totals = update_snapshot_summaries(Summary(Operation.APPEND, **counts.build()), _totals(parent))
    operation = "replace" if replaced else "append"
    parent_timestamp_ms = parent.timestamp_ms if parent else 0
    snapshot = Snapshot.model_validate(
        {
            "snapshot-id": snapshot_id,
            "parent-snapshot-id": parent_id,
            "sequence-number": sequence_number,
            "timestamp-ms": max(now_ms, parent_timestamp_ms),
            "manifest-list": location,
            "schema-id": metadata.current_schema_id,
            "summary": {"operation": operation, **totals.additional_properties, **summary},
        }
    )
    _commit_to_main(table, snapshot, parent, properties)


def _commit_to_main(table: Table, snapshot: Snapshot, parent: Snapshot | None, properties: Mapping[str, str]) -> None:
    """Adds a snapshot and moves the main branch from `parent` to it, and updates `table`."""
    metadata = table.metadata
    snapshot_id = snapshot.snapshot_id
    parent_id = snapshot.parent_snapshot_id
    branch = metadata.refs[MAIN_BRANCH].model_dump() if parent else {"type": SnapshotRefType.BRANCH}
    move = SetSnapshotRefUpdate.model_validate(branch | {"ref-name": MAIN_BRANCH, "snapshot-id": snapshot_id})
    is_unchanged = AssertRefSnapshotId.model_validate({"ref": MAIN_BRANCH, "snapshot-id": parent_id})
    has_same_schema = AssertCurrentSchemaId.model_validate({"current-schema-id": metadata.current_schema_id})
    requirements = AssertTableUUID(uuid=metadata.table_uuid), is_unchanged, has_same_schema
    updates: list[TableUpdate] = [AddSnapshotUpdate(snapshot=snapshot), move]
    if properties:
        updates.append(SetPropertiesUpdate(updates=dict(properties)))
    response = table.catalog.commit_table(table, requirements, tuple(updates))
    table.metadata = response.metadata
    table.metadata_location = response.metadata_location


def _totals(snapshot: Snapshot | None) -> dict[str, str] | None:
    """Returns a snapshot's valid totals, or None for no snapshot. pyiceberg takes an empty mapping for zeros."""
    if snapshot is None:
        return None
    fields = snapshot.summary.additional_properties if snapshot.summary else {}
    return {"operation": ""} | {name: value for name, value in fields.items() if value.isdecimal()}


def total_records(snapshot: Snapshot | None) -> int | None:
    """Returns the number of rows in a snapshot's data files, if its summary has one."""
    totals = _totals(snapshot) or {}
    rows = totals.get("total-records")
    return int(rows) if rows else None


def _write_manifests(
    table: Table, snapshot_id: int, added: Sequence[DataFile], replaced: Collection[str]
) -> list[ManifestFile]:
    """Returns the manifests of the new snapshot: one new manifest per partition spec, and the unchanged ones."""
    previous = read_manifests(table.metadata, table.io)
    # As in compaction, only manifests in the table's own directories are merged.
    small = {manifest for manifest in previous if manifest.manifest_length < SMALL_MANIFEST_BYTES}
    small = {manifest for manifest in small if is_own_file(table, manifest.manifest_path)}
    should_merge = bool(replaced) or len(small) >= SMALL_MANIFESTS_MAX
    merged = small if should_merge else set()
    manifests = []
    carried = defaultdict[int, list[ManifestEntry]](list)  # The entries of rewritten manifests, by spec ID.
    for manifest in previous:
        is_merged = manifest in merged
        may_be_rewritten = is_merged or bool(replaced)
        if manifest.content == ManifestContent.DATA and may_be_rewritten:
            entries = manifest.fetch_manifest_entry(table.io)
            if is_merged or any(entry.data_file.file_path in replaced for entry in entries):
                carried[manifest.partition_spec_id] += entries
                continue
        manifests.append(manifest)
    added_spec_ids = {file.spec_id for file in added}
    carried_spec_ids = {spec_id for spec_id in carried if carried[spec_id]}
    for spec_id in added_spec_ids | carried_spec_ids:
        output = table.io.new_output(new_location(table, "metadata", "-manifest.avro"))
        spec = resolve_spec(table.metadata, spec_id)
        with write_manifest(table.format_version, spec, table.schema(), output, snapshot_id, "deflate") as writer:
            for file in added:
                if file.spec_id == spec_id:
                    writer.add(ManifestEntry.from_args(status=ManifestEntryStatus.ADDED, data_file=file))
            for entry in carried[spec_id]:
                if entry.data_file.file_path in replaced:
                    writer.delete(entry)
                else:
                    writer.existing(entry)
        written = without_disputed_bounds(writer.to_manifest_file(), spec.partition_type(table.schema()))
        manifests.insert(0, written)
    return manifests
