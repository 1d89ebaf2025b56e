"""Merges LSM layers and writes the sorted entries to new SSTables that form one sorted run."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass
from itertools import chain

from runtime import Disk, File
from runtime.failpoints import failpoint, register
from storage.engine import MergeOperator
from storage.lsm.catalog import TableMeta, table_name
from storage.lsm.columns import KeyEntryColumns, LsmLayer
from storage.lsm.merge import MergePurpose, merge_column_batches
from storage.lsm.table_writer import TableWriter
from storage.lsm.tables import TableDirectory
from structures.range_set import RangeSet

WRITE_BYTES = 1 << 20
UNCHECKED_BYTES_MAX = 4 << 20
"""The bytes that a compaction may write however full the disk is, so that one which mostly drops data can finish."""
HEADROOM_BYTES_MAX = 64 << 20
"""The free bytes that a compaction leaves to flushes and logs."""
HEADROOM_DIVISOR = 20
"""The divisor of a small disk's size that gives its headroom."""

BEFORE_TABLE_SYNC = register("lsm.table.before_sync")


class RunDoesNotFit(Exception):
    """A run would have filled the disk. Its files have been removed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TablePlacement:
    """The level, sorted run and creation time of the tables that a flush or compaction writes."""

    level: int
    run: int
    now_ms: int
    headroom_share: float = 0
    """The share of the headroom that must stay free, or RunDoesNotFit is raised. With 0, the run can fill the disk."""


async def spare_bytes(disk: Disk, path: str, headroom_share: float = 1) -> float:
    """Returns the free space that a compaction may use. It is negative on a nearly full disk."""
    headroom_bytes = min(HEADROOM_BYTES_MAX, await disk.total_bytes(path) // HEADROOM_DIVISOR)
    return await disk.free_bytes(path) - headroom_bytes * headroom_share


async def write_merged_run(
    tables: TableDirectory,
    layers: Sequence[LsmLayer],
    sources: Sequence[AsyncGenerator[KeyEntryColumns, None]],
    place: TablePlacement,
    *,
    operator: MergeOperator | None,
    bottom: bool,
) -> list[TableMeta]:
    """Merges `layers` (newest first) into new tables. `sources` yield each layer's columns, and are closed."""
    range_deletes = [layer.range_deletes for layer in layers]
    merged = merge_column_batches(
        sources,
        range_deletes,
        purpose=MergePurpose.BOTTOM if bottom else MergePurpose.MIDDLE,
        operator=operator,
        now_ms=place.now_ms,
    )
    retained_deletes = RangeSet(() if bottom else chain.from_iterable(range_deletes))
    async with AsyncExitStack() as exit_stack:
        # Close the generators explicitly, so that a cancelled task does not leave them to the loop's finalizer.
        for stream in (*sources, merged):
            await exit_stack.enter_async_context(aclosing(stream))
        return await build_run(tables, merged, retained_deletes, place)


async def build_run(
    tables: TableDirectory, merged: AsyncIterator[KeyEntryColumns], range_deletes: RangeSet, place: TablePlacement
) -> list[TableMeta]:
    """Writes and syncs tables, or none for empty input. Runs on the event loop in slices of a few milliseconds.

    `range_deletes` are clipped to the tables that cover their keys, so the tables of a run never overlap.
    """
    metas: list[TableMeta] = []
    low: bytes | None = None
    pending: _PendingTable | None = None
    finished_bytes = 0
    next_check_bytes = UNCHECKED_BYTES_MAX
    try:
        async for columns in merged:
            if not columns.keys:
                continue
            if pending is not None and pending.writer.size_bytes >= tables.options.table_bytes_max:
                high = columns.keys[0]
                metas.append(await pending.finish(range_deletes.ranges_within(low, high)))
                pending = None
                low = high
                finished_bytes += metas[-1].size_bytes
            if pending is None:
                pending = await _PendingTable.create(tables, place)
            for parts in pending.writer.add(columns):
                await pending.buffer_parts(parts)
                written_bytes = finished_bytes + pending.writer.written_bytes
                if place.headroom_share and written_bytes > next_check_bytes:
                    next_check_bytes = written_bytes + WRITE_BYTES
                    if await spare_bytes(tables.disk, tables.path, place.headroom_share) < 0:
                        raise RunDoesNotFit
        last_range_deletes = range_deletes.ranges_within(low, None)
        if pending is None and last_range_deletes:
            pending = await _PendingTable.create(tables, place)
        if pending is not None:
            metas.append(await pending.finish(last_range_deletes))
            pending = None
    except RunDoesNotFit:
        assert pending is not None
        abandoned, pending = pending, None
        await abandoned.file.close()
        for number in (*(meta.number for meta in metas), abandoned.number):
            await tables.disk.remove(f"{tables.path}/{table_name(number)}")
        await tables.disk.sync_directory(tables.path)  # A file system can hold the blocks until then.
        raise
    finally:
        if pending is not None:
            await pending.file.close()
    if metas:
        await tables.disk.sync_directory(tables.path)
    return metas


class _PendingTable:
    """A table that is being written."""

    def __init__(self, number: int, file: File, writer: TableWriter, place: TablePlacement) -> None:
        self.file = file
        self.writer = writer
        self.number = number
        self._placement = place
        self._parts: list[bytes] = []
        self._parts_bytes = 0
        self._offset = 0

    @staticmethod
    async def create(tables: TableDirectory, place: TablePlacement) -> "_PendingTable":
        number = tables.allocate_file_number()
        writer = TableWriter(
            table_id=tables.new_table_id(),
            block_bytes=tables.options.block_bytes,
            operator=tables.operator,
            created_ms=place.now_ms,
        )
        file = await tables.disk.open(f"{tables.path}/{table_name(number)}", create=True)
        return _PendingTable(number, file, writer, place)

    async def finish(self, range_deletes: list[tuple[bytes, bytes]]) -> TableMeta:
        writer = self.writer
        writer.add_range_deletes(range_deletes)
        for parts in writer.finish():
            await self.buffer_parts(parts)
        failpoint(BEFORE_TABLE_SYNC)
        await self._flush_buffer(sync=True)
        await self.file.close()
        properties = writer.properties
        lows = []
        highs = []
        if range_deletes:
            first_low, _ = range_deletes[0]
            _, last_high = range_deletes[-1]
            lows.append(first_low)
            highs.append(last_high)
        if properties.count:
            lows.append(properties.smallest)
            highs.append(properties.largest + b"\0")
        return TableMeta(
            number=self.number,
            table_id=properties.table_id,
            level=self._placement.level,
            run=self._placement.run,
            size_bytes=writer.written_bytes,
            entries=properties.count,
            low=min(lows),
            high=max(highs),
            range_deletes=properties.range_deletes,
            deletions=properties.deletions,
            expiring=properties.expiring > 0,
            created_ms=self._placement.now_ms,
        )

    async def buffer_parts(self, parts: list[bytes]) -> None:
        """Buffers the writer's output, and writes it once WRITE_BYTES have accumulated."""
        self._parts += parts
        self._parts_bytes += sum(map(len, parts))
        if self._parts_bytes >= WRITE_BYTES:
            await self._flush_buffer(sync=False)
        else:
            # Yield to other tasks between slices.
            await asyncio.sleep(0)

    async def _flush_buffer(self, *, sync: bool) -> None:
        parts = self._parts
        size = self._parts_bytes
        self._parts = []
        self._parts_bytes = 0
        await self.file.pwrite(parts, self._offset, sync=sync)
        self._offset += size
