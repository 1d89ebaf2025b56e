"""Runs the maintenance actions on one table."""

from msgspec import Struct
from pyiceberg.table import Table

from services.tables.client.catalog import CatalogClient
from services.tables.maintenance.compaction import compact
from services.tables.maintenance.expiry import expire_snapshots
from services.tables.maintenance.orphans import remove_orphans


class MaintenanceResult(Struct, frozen=True):
    """The effects of one maintenance run."""

    compacted_files: int
    written_files: int
    expired_snapshots: int = 0
    deleted_files: int = 0
    marked_files: int = 0
    """The number of unreferenced files that a later run will delete."""


def maintain(catalog: CatalogClient, table: Table, now_ms: int, *, with_orphans: bool = True) -> MaintenanceResult:
    """Compacts files, expires snapshots and removes orphans. Iceberg's `gc.enabled=false` turns the last two off."""
    compacted, written = compact(table, now_ms)
    if table.properties.get("gc.enabled", "true").lower() != "true":
        return MaintenanceResult(compacted, written)
    expired = expire_snapshots(table, now_ms)
    deleted, marked = remove_orphans(table, catalog.io, catalog.metadata_locations, now_ms) if with_orphans else (0, 0)
    return MaintenanceResult(compacted, written, expired, deleted, marked)
