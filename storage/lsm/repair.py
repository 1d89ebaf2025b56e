"""Verifies an entire engine, and repairs a corrupt one so that it opens again.

Only the corrupt parts are lost: a table with bad blocks is rewritten from its good blocks. This may resurrect data that
the lost blocks had deleted or overwritten, so the report names the table. A corrupt manifest is replaced by its copy.
If both are lost, the age order of the tables is unknown and repair fails rather than guessing.
"""

from dataclasses import dataclass, field

from runtime import Clock, Disk, Randomness
from storage.engine import Corruption
from storage.lsm.catalog import Catalog, TableMeta, VersionEdit, table_number
from storage.lsm.manifest import COPY_DIRECTORY, DIRECTORY, ManifestScan, read_manifest, replace_manifest
from storage.lsm.options import LsmOptions
from storage.lsm.run_builder import TablePlacement, build_run
from storage.lsm.table_reader import BlockCache
from storage.lsm.tables import TableDirectory
from storage.lsm.verify import TableReport, TableVerifier, verify_table
from structures.range_set import RangeSet


@dataclass(slots=True)
class EngineReport:
    """The result of verifying an engine."""

    path: str
    manifest_damage: list[str] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)
    """Tables that are in the manifest but missing from the directory."""
    tables: list[TableReport] = field(default_factory=list)
    strays: list[str] = field(default_factory=list)
    """Table files that are not in the manifest. They are harmless, and the next open removes them."""

    @property
    def is_intact(self) -> bool:
        return not self.manifest_damage and not self.missing and all(table.is_intact for table in self.tables)


@dataclass(slots=True)
class RepairReport:
    """The result of repairing an LSM engine's files."""

    before: EngineReport
    manifest_replaced: bool = False
    dropped: list[str] = field(default_factory=list)
    """Tables from which nothing could be recovered."""
    rewritten: list[str] = field(default_factory=list)
    """Tables that were rewritten without their corrupt parts."""


async def read_manifest_or_copy(disk: Disk, path: str) -> tuple[ManifestScan, list[str]]:
    """Returns the manifest, or its copy if that is more complete, and the errors in both. Raises Corruption."""
    damage: list[str] = []
    scans: list[ManifestScan] = []
    for directory in (DIRECTORY, COPY_DIRECTORY):
        try:
            scan = await read_manifest(disk, f"{path}/{directory}")
        except FileNotFoundError:
            damage.append(f"{path}/{directory}: missing")
            continue
        if scan.damage is not None:
            damage.append(scan.damage)
        if scan.known:
            scans.append(scan)
    if not scans:
        raise Corruption(path, 0, "; ".join([*damage, "neither the manifest nor its copy is readable"]))
    intact = [scan for scan in scans if scan.damage is None]
    if intact:
        return intact[0], damage
    # File numbers only increase, so the log with the higher next number is the more recent.
    return max(scans, key=lambda scan: scan.catalog.next_number), damage


async def verify_engine(disk: Disk, path: str) -> EngineReport:
    """Verifies every byte of the manifest and tables, read-only. Raises Corruption if no manifest is readable."""
    scan, damage = await read_manifest_or_copy(disk, path)
    report = EngineReport(path, manifest_damage=damage)
    file_names = await disk.list(path)
    for meta in scan.catalog.tables.values():
        if meta.name not in file_names:
            report.missing.append(meta.name)
            continue
        table_path = f"{path}/{meta.name}"
        file = await disk.open(table_path)
        try:
            report.tables.append(await verify_table(file, table_path, table_id=meta.table_id))
        finally:
            await file.close()
    known = {meta.name for meta in scan.catalog.tables.values()}
    report.strays = [name for name in file_names if table_number(name) is not None and name not in known]
    return report


async def repair_engine(disk: Disk, path: str, *, clock: Clock, random: Randomness) -> RepairReport:
    """Repairs an engine, which no other process may have open. Raises Corruption if no manifest is readable."""
    # Never split a rewritten table, whatever its size.
    options = LsmOptions(table_bytes_max=1 << 62)
    before = await verify_engine(disk, path)
    report = RepairReport(before)
    scan, _damage = await read_manifest_or_copy(disk, path)
    catalog = scan.catalog
    damaged = {table.path.rpartition("/")[2]: table for table in before.tables if not table.is_intact}
    first_number = catalog.next_number
    for name in before.strays:
        stray_number = table_number(name)
        if stray_number is not None:
            first_number = max(first_number, stray_number + 1)
    tables = TableDirectory(disk, path, BlockCache(0), random, first_number, options, catalog.operator or "")
    removed: list[int] = []
    added: list[TableMeta] = []
    for meta in catalog.tables.values():
        if meta.name in before.missing:
            removed.append(meta.number)
            report.dropped.append(meta.name)
        elif meta.name in damaged:
            removed.append(meta.number)
            salvaged = await _salvage_table(tables, meta, damaged[meta.name])
            added += salvaged
            if salvaged:
                report.rewritten.append(meta.name)
            else:
                report.dropped.append(meta.name)
    if not removed and not before.manifest_damage:
        return report
    repaired = Catalog(dict(catalog.tables), catalog.next_number, catalog.operator)
    repaired.apply(VersionEdit(removed=tuple(removed), added=tuple(added), next_number=tables.next_number))
    await replace_manifest(
        disk, path, repaired, clock=clock, random=random, segment_bytes=options.manifest_segment_bytes
    )
    report.manifest_replaced = True
    return report


async def _salvage_table(tables: TableDirectory, meta: TableMeta, damage: TableReport) -> list[TableMeta]:
    """Writes a new table from the readable parts of a corrupt one. The next engine start removes the old file."""
    path = f"{tables.path}/{meta.name}"
    file = await tables.disk.open(path)
    try:
        verifier = TableVerifier(file, path, table_id=meta.table_id)
        ranges = RangeSet(damage.range_deletes or ())
        placement = TablePlacement(level=meta.level, run=meta.run, now_ms=meta.created_ms)
        return await build_run(tables, verifier.readable_columns(), ranges, placement)
    finally:
        await file.close()
