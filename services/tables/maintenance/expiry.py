"""Removes old snapshots from a table's metadata, by Iceberg's retention policy. `orphans.py` deletes their files."""

from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import SnapshotRefType
from pyiceberg.table.update import AssertRefSnapshotId, AssertTableUUID, RemoveSnapshotsUpdate

from services.tables.client.errors import UnsupportedTableError
from services.tables.client.snapshots import MAINTENANCE_ATTEMPTS_MAX

AGE_PROPERTY = "history.expire.max-snapshot-age-ms"
COUNT_PROPERTY = "history.expire.min-snapshots-to-keep"
DEFAULT_AGE_MS = 5 * 86_400_000
"""Iceberg's default. It is also the minimum for staged snapshots, which a writer may still publish."""


def select_expired(metadata: TableMetadata, now_ms: int) -> list[int]:
    """Returns the IDs of the snapshots that no tag names and that no branch retains. It never expires a reference."""
    age_ms = _read_integer(metadata, AGE_PROPERTY, DEFAULT_AGE_MS)
    count = _read_integer(metadata, COUNT_PROPERTY, 1)
    snapshots = {snapshot.snapshot_id: snapshot for snapshot in metadata.snapshots}
    retained = {ref.snapshot_id for ref in metadata.refs.values()}
    published: set[int] = set()
    for ref in metadata.refs.values():
        if ref.snapshot_ref_type != SnapshotRefType.BRANCH:
            continue
        branch_age_ms = ref.max_snapshot_age_ms or age_ms
        branch_count = ref.min_snapshots_to_keep or count
        snapshot = snapshots.get(ref.snapshot_id)
        ancestors = set[int]()
        while snapshot and snapshot.snapshot_id not in ancestors:  # Invalid metadata can have a cycle.
            is_recent = now_ms - snapshot.timestamp_ms <= branch_age_ms
            if is_recent or len(ancestors) < branch_count:
                retained.add(snapshot.snapshot_id)
            ancestors.add(snapshot.snapshot_id)
            snapshot = snapshots.get(snapshot.parent_snapshot_id or -1)
        published |= ancestors

    # A snapshot in no branch's history is staged, and expires only by its age.
    staged_age_ms = max(age_ms, DEFAULT_AGE_MS)
    expired = []
    for snapshot_id, snapshot in snapshots.items():
        if snapshot_id in retained:
            continue
        if snapshot_id in published or now_ms - snapshot.timestamp_ms > staged_age_ms:
            expired.append(snapshot_id)
    return expired


def _read_integer(metadata: TableMetadata, name: str, default: int) -> int:
    try:
        return int(metadata.properties.get(name, default))
    except ValueError:
        raise UnsupportedTableError(f"cannot expire snapshots: the property {name} is not an integer") from None


def expire_snapshots(table: Table, now_ms: int) -> int:
    """Expires snapshots and returns their number. The catalog rejects the commit if a new reference names one."""
    attempt = 1
    while expired := select_expired(table.metadata, now_ms):
        refs = [
            AssertRefSnapshotId.model_validate({"ref": name, "snapshot-id": ref.snapshot_id})
            for name, ref in table.metadata.refs.items()
        ]
        removal = RemoveSnapshotsUpdate.model_validate({"snapshot-ids": expired})
        try:
            table.catalog.commit_table(table, (AssertTableUUID(uuid=table.metadata.table_uuid), *refs), (removal,))
        except CommitFailedException:
            attempt += 1
            if attempt > MAINTENANCE_ATTEMPTS_MAX:
                raise
            table.refresh()
        else:
            table.refresh()
            break
    return len(expired)
