"""Runs the maintenance actions on one table."""

from collections.abc import Callable, Iterable

from msgspec import Struct
from pyiceberg.table import Table

from services.tables.client.catalog import WarehouseIO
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


def maintain(
    table: Table, io: WarehouseIO, metadata_locations: Callable[[], Iterable[str]] | None, now_ms: int
) -> MaintenanceResult:
    """Compacts files, expires snapshots and, if `metadata_locations` is given, removes orphans.

    Iceberg's table property `gc.enabled=false` turns the last two off.
    """
    compacted, written = compact(table, now_ms)
    if table.properties.get("gc.enabled", "true").lower() != "true":
        return MaintenanceResult(compacted, written)
    expired = expire_snapshots(table, now_ms)
    if metadata_locations is None:
        return MaintenanceResult(compacted, written, expired)
    return MaintenanceResult(compacted, written, expired, *remove_orphans(table, io, metadata_locations, now_ms))
