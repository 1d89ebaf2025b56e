"""The actions of `orrery lsm`. Each returns a JSON object, lines of text, and whether it succeeded."""

from dataclasses import asdict

from runtime import Disk
from runtime.real import SystemClock, SystemRandomness
from storage.lsm.catalog import TableMeta, group_into_runs, table_name
from storage.lsm.columns import Entry, ExpiringValue, MergeOperands
from storage.lsm.merge_windows import iter_merge_windows
from storage.lsm.repair import EngineReport, read_manifest_or_copy, repair_engine, verify_engine
from storage.lsm.table_reader import BlockCache, TableReader

ActionResult = tuple[dict[str, object], list[str], bool]
TEXT_CHARACTERS_MAX = 60


async def dump(disk: Disk, path: str) -> ActionResult:
    """Lists all SSTables in the manifest, newest first."""
    reading, damage = await read_manifest_or_copy(disk, path)
    tables = [meta for run in group_into_runs(list(reading.catalog.tables.values())) for meta in run]
    lines = [f"{'table':>10} {'level':>5} {'run':>8} {'bytes':>12} {'entries':>10} {'deleted':>8} {'ranges':>6}  keys"]
    lines += [
        f"{meta.number:>10} {meta.level:>5} {meta.run:>8} {meta.size_bytes:>12} {meta.entries:>10} "
        f"{meta.deletions:>8} {meta.range_deletes:>6}  {_format_bytes(meta.low)} .. {_format_bytes(meta.high)}"
        for meta in tables
    ]
    document: dict[str, object] = {
        "path": path,
        "operator": reading.catalog.operator or None,
        "next_number": reading.catalog.next_number,
        "tables": [_table_meta_to_json(meta) for meta in tables],
        "manifest_damage": damage,
    }
    return document, lines + [f"damage: {problem}" for problem in damage], not damage


async def dump_table(disk: Disk, path: str, number: int, limit: int) -> ActionResult:
    """Lists the first `limit` entries of the SSTable with file number `number`. Raises Corruption."""
    table_path = f"{path}/{table_name(number)}"
    reader = await TableReader.open(await disk.open(table_path), table_path, BlockCache(0))
    pairs: list[tuple[bytes, Entry]] = []
    try:
        for low, high in iter_merge_windows([reader], None, None):
            columns = reader.read(low, high)
            pairs += zip(columns.keys, columns.entries, strict=True)
            if len(pairs) >= limit:
                break
        range_deletes = reader.range_deletes
    finally:
        await reader.close()
    pairs = pairs[:limit]
    document: dict[str, object] = {
        "path": table_path,
        "range_deletes": [{"low": low.hex(), "high": high.hex()} for low, high in range_deletes],
        "entries": [{"key": key.hex(), **_entry_to_json(entry)} for key, entry in pairs],
    }
    lines = [f"range deleted: {_format_bytes(low)} .. {_format_bytes(high)}" for low, high in range_deletes]
    lines += [f"{_format_bytes(key)} = {_format_entry(entry)}" for key, entry in pairs]
    return document, lines, True


async def stats(disk: Disk, path: str) -> ActionResult:
    """Returns statistics for each level of an LSM engine."""
    reading, damage = await read_manifest_or_copy(disk, path)
    metas = list(reading.catalog.tables.values())
    levels = []
    for level in sorted({meta.level for meta in metas}):
        level_tables = [meta for meta in metas if meta.level == level]
        levels.append(
            {
                "level": level,
                "runs": len({meta.run for meta in level_tables}),
                "tables": len(level_tables),
                "bytes": sum(meta.size_bytes for meta in level_tables),
                "entries": sum(meta.entries for meta in level_tables),
                "deletions": sum(meta.deletions for meta in level_tables),
                "oldest_ms": min(meta.created_ms for meta in level_tables),
            }
        )
    lines = [f"{'level':>5} {'runs':>5} {'tables':>7} {'bytes':>14} {'entries':>12} {'deleted':>10}"]
    lines += [
        f"{row['level']:>5} {row['runs']:>5} {row['tables']:>7} {row['bytes']:>14} {row['entries']:>12} "
        f"{row['deletions']:>10}"
        for row in levels
    ]
    total = {
        "bytes": sum(meta.size_bytes for meta in metas),
        "entries": sum(meta.entries for meta in metas),
        "tables": len(metas),
    }
    lines.append(f"{total['tables']} tables, {total['bytes']} bytes, {total['entries']} entries")
    document: dict[str, object] = {
        "path": path,
        "operator": reading.catalog.operator or None,
        "levels": levels,
        **total,
        "manifest_bytes": reading.size_bytes,
        "manifest_damage": damage,
    }
    return document, lines + [f"damage: {problem}" for problem in damage], not damage


async def verify(disk: Disk, path: str) -> ActionResult:
    """Verifies an LSM engine's manifest and tables completely, and returns the report."""
    report = await verify_engine(disk, path)
    return _report_to_json(report), _format_report(report), report.is_intact


async def repair(disk: Disk, path: str) -> ActionResult:
    """Repairs the LSM storage engine and reports the lost data."""
    report = await repair_engine(disk, path, clock=SystemClock(), random=SystemRandomness())
    document = {
        "before": _report_to_json(report.before),
        "manifest_replaced": report.manifest_replaced,
        "dropped": report.dropped,
        "rewritten": report.rewritten,
    }
    lines = _format_report(report.before)
    lines += [f"dropped: {name}: no data was recoverable" for name in report.dropped]
    lines += [
        f"rewritten: {name}: values that its lost part deleted or overwrote may reappear" for name in report.rewritten
    ]
    lines.append("repaired" if report.manifest_replaced else "nothing to repair")
    return document, lines, True


def _report_to_json(report: EngineReport) -> dict[str, object]:
    damages = [asdict(damage) for table in report.tables for damage in table.damages]
    return {
        "path": report.path,
        "whole": report.is_intact,
        "tables": len(report.tables),
        "keys": sum(table.keys for table in report.tables),
        "manifest_damage": report.manifest_damage,
        "missing": report.missing,
        "strays": report.strays,
        "damages": damages,
    }


def _format_report(report: EngineReport) -> list[str]:
    lines = [f"manifest: {problem}" for problem in report.manifest_damage]
    lines += [f"missing: {name}" for name in report.missing]
    for table in report.tables:
        lines += [f"{damage.path}: offset {damage.offset}: {damage.block}: {damage.what}" for damage in table.damages]
        if table.damage_count > len(table.damages):
            lines.append(f"{table.path}: and {table.damage_count - len(table.damages)} more")
    lines += [f"stray: {name} (the next opening removes it)" for name in report.strays]
    keys = sum(table.keys for table in report.tables)
    lines.append(f"{len(report.tables)} tables, {keys} readable keys: {'whole' if report.is_intact else 'DAMAGED'}")
    return lines


def _table_meta_to_json(meta: TableMeta) -> dict[str, object]:
    return {
        "number": meta.number,
        "level": meta.level,
        "run": meta.run,
        "bytes": meta.size_bytes,
        "entries": meta.entries,
        "deletions": meta.deletions,
        "range_deletes": meta.range_deletes,
        "expiring": meta.expiring,
        "created_ms": meta.created_ms,
        "low": meta.low.hex(),
        "high": meta.high.hex(),
    }


def _entry_to_json(entry: Entry) -> dict[str, object]:
    if entry is None:
        return {"deleted": True}
    if isinstance(entry, MergeOperands):
        return {"operands": [operand.hex() for operand in entry.operands]}
    if isinstance(entry, ExpiringValue):
        return {"value": entry.value.hex(), "expires_ms": entry.expires_ms}
    return {"value": entry.hex()}


def _format_entry(entry: Entry) -> str:
    if entry is None:
        return "(deleted)"
    if isinstance(entry, MergeOperands):
        return "operands " + ", ".join(map(_format_bytes, entry.operands))
    if isinstance(entry, ExpiringValue):
        return f"{_format_bytes(entry.value)} until {entry.expires_ms} ms"
    return _format_bytes(entry)


def _format_bytes(data: bytes) -> str:
    shown = repr(data)[2:-1]  # Strips the `b` and the quotes.
    return shown if len(shown) <= TEXT_CHARACTERS_MAX else shown[:TEXT_CHARACTERS_MAX] + "..."
