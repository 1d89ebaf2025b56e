"""The LSM engine, which combines the memtables, the on-disk tables and the background tasks."""

import asyncio
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from math import inf

from runtime import Clock, Disk, Randomness
from runtime.failpoints import failpoint, register
from storage.engine import EngineMetric, MergeOperator
from storage.lsm.background import BackgroundWork
from storage.lsm.catalog import Catalog, VersionEdit
from storage.lsm.columns import entry_size
from storage.lsm.core import STEP_BYTES, EngineCore
from storage.lsm.garbage import estimate_garbage_bytes
from storage.lsm.manifest import Manifest, replace_manifest
from storage.lsm.memtable import Memtable
from storage.lsm.options import LsmOptions
from storage.lsm.table_reader import BlockCache
from storage.lsm.tables import TableDirectory
from storage.lsm.version import ReadView, Version
from structures.generation_cache import GenerationCache

BACKLOG_MAX = 3
"""The highest backlog level for write throttling. After every STEP_BYTES, a writer waits 1, 2 or 4 times `slowdown_ms`,
by level. Flushing STEP_BYTES takes about 6 ms, so flushes keep up once one or two memtables are waiting. Only yielding
to the event loop would not slow the writer enough.
"""

SAMPLES_PER_LAYER = 128
"""The approximate number of keys that `sample_keys` takes from each table."""
SAMPLES_PER_MEMTABLE = 1024
"""A memtable is not sorted, so its sample is random. The error of this sample's median is about 1.5% of the keys."""

BEFORE_LINK = register("lsm.checkpoint.before_link")
BEFORE_MANIFEST = register("lsm.checkpoint.before_manifest")


class LsmEngine(EngineCore):
    """The LSM-tree `DurableEngine`. Create it with `open`, and use it only on the event loop that opened it."""

    _manifest: Manifest
    _tables: TableDirectory
    _background: BackgroundWork
    _random: Randomness
    _closed = False

    @staticmethod
    async def open(
        disk: Disk,
        path: str,
        *,
        clock: Clock,
        random: Randomness,
        options: LsmOptions | None = None,
        operator: MergeOperator | None = None,
        cache: BlockCache | None = None,
    ) -> "LsmEngine":
        """Opens or creates the engine in the directory `path`.

        `cache` may be shared among engines. Raises Corruption, OSError, or ValueError if the data was written with a
        different merge operator. O(tables).
        """
        options = options or LsmOptions()
        manifest = await Manifest.open(
            disk, path, clock=clock, random=random, segment_bytes=options.manifest_segment_bytes
        )
        tables: TableDirectory | None = None
        try:
            catalog = manifest.catalog
            cache = cache if cache is not None else BlockCache(options.block_cache_bytes)
            operator_name = "" if operator is None else operator.name
            tables = TableDirectory(disk, path, cache, random, catalog.next_number, options, operator_name)
            await tables.remove_orphan_files(catalog.tables, is_new=manifest.is_new)
            await _init_or_verify_operator(manifest, operator_name, path)
            open_tables = [await tables.open(meta) for meta in catalog.tables.values()]
            version = Version(open_tables, operator, tables.counters)
            engine = LsmEngine(version, clock=clock, operator=operator, options=options, counters=tables.counters)
            engine._manifest = manifest
            engine._tables = tables
            engine._random = random
            background = engine._background = BackgroundWork(engine, version, manifest, tables, options)
            engine._flush_wanted = background.schedule_flush
            engine._compaction_wanted = background.schedule_compaction
        except BaseException:
            with suppress(OSError):
                if tables is not None:
                    await tables.close()
                await manifest.close()
            raise
        background.schedule_compaction()
        return engine

    def set_memory_limits(self, memtable_bytes_max: int, row_cache_bytes: int) -> None:
        """Changes the two options of these names, so that several engines can share a budget. Empties the row cache."""
        self._options = replace(self._options, memtable_bytes_max=memtable_bytes_max, row_cache_bytes=row_cache_bytes)
        self._background.set_options(self._options)
        self._rows = GenerationCache(row_cache_bytes)
        self._active.bytes_taken = self._active_bytes
        self._step_bytes = max(1, min(STEP_BYTES, memtable_bytes_max // 4))
        self._set_active_memtable(self._active)
        if self._active.bytes_taken >= memtable_bytes_max:
            self._freeze_memtable()

    def sample_keys(self, low: bytes, high: bytes, *, with_memtables: bool = True) -> Iterator[tuple[bytes, int]]:
        """Yields unordered keys in [low, high), each with the approximate stored bytes that it represents.

        The keys come from table indexes and memtables, so they need not exist and no block is read. Overwritten and
        deleted data counts until it is compacted. `with_memtables=False` saves the traversal of the memtables.
        """
        for table in self._version.tables.values():
            separators = table.reader.separators
            keys = separators[bisect_left(separators, low) : bisect_left(separators, high)]
            stride = len(keys) // SAMPLES_PER_LAYER + 1
            for key in keys[::stride]:
                yield key, stride * table.meta.size_bytes // len(separators)
        if not with_memtables:
            return
        for memtable in (self._active, *self._frozen):
            # The stride is odd because records that are written together often come in pairs.
            stride = (len(memtable.entries) // SAMPLES_PER_MEMTABLE) | 1
            for key, entry in islice(memtable.entries.items(), 0, None, stride):
                if low <= key < high:
                    yield key, stride * (len(key) + entry_size(entry))

    # Backpressure and durability

    async def throttle(self) -> None:
        if self.failure is not None:
            raise self.failure
        if self._turn_due:
            await self._stall_writer()

    async def _stall_writer(self) -> None:
        background = self._background
        begin_s = self._clock.monotonic_s()
        delay_ms = background.write_delay_ms()
        if delay_ms == inf:
            self._counters.stops += 1
            # `_turn_due` stays set in the meantime, so other writers also stop here.
            while background.write_delay_ms() == inf:
                background.schedule_flush()
                background.schedule_compaction()
                await background.wait_for_progress()
        else:
            backlog_level = min(background.backlog, BACKLOG_MAX)
            backlog_ms = self._options.slowdown_ms * (1 << backlog_level) / 2 if backlog_level else 0.0
            await asyncio.sleep(max(delay_ms, backlog_ms) / 1000)
        self._turn_due = False
        self._counters.stall_seconds += self._clock.monotonic_s() - begin_s

    async def flush(self) -> None:
        self.raise_if_failed()
        self._freeze_memtable()
        await self._background.wait_for_flush()

    async def checkpoint(self, path: str) -> None:
        """Creates a copy of the engine's current contents in a new or empty directory on the same disk.

        Costs a flush and one hard link per table. The manifest is written last, so an incomplete checkpoint cannot be
        opened. Raises FileExistsError or OSError.
        """
        disk = self._tables.disk
        tables = self._tables
        background = self._background
        self.raise_if_failed()
        self._freeze_memtable()
        version = await background.checkpoint_version()
        try:
            if await disk.exists(path) and await _contains_files(disk, path):
                raise FileExistsError(f"{path} exists")
            await disk.make_directory(path)
            for meta in version.table_metas:
                failpoint(BEFORE_LINK)
                await disk.link(f"{tables.path}/{meta.name}", f"{path}/{meta.name}")
            await disk.sync_directory(path)
            failpoint(BEFORE_MANIFEST)
            copied = Catalog({meta.number: meta for meta in version.table_metas}, tables.next_number, tables.operator)
            segment_bytes = self._options.manifest_segment_bytes
            await replace_manifest(
                disk, path, copied, clock=self._clock, random=self._random, segment_bytes=segment_bytes
            )
        finally:
            version.release()
            background.schedule_cleanup()

    async def estimate_garbage_bytes(self) -> int:
        def current_layers() -> tuple[Memtable, ReadView]:
            self.raise_if_failed()
            return self._active, self._older

        return await estimate_garbage_bytes(current_layers, self.operator)

    async def compact(self) -> None:
        """Flushes, then merges all tables into one run without obsolete entries, if it fits. Raises OSError."""
        await self.flush()
        await self._background.compact_everything()

    async def wait_until_idle(self) -> None:
        """Waits until no flush or compaction is due. Raises OSError."""
        await self._background.wait_for_flush()
        await self._background.wait_for_compaction()

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        await self._background.close()
        try:
            await self._manifest.close()
        except OSError:
            # Other calls already report a disk failure. Closing only releases resources.
            pass
        finally:
            self.set_failure(OSError("the engine is closed"))
            await self._tables.close()

    def metrics(self) -> Iterator[EngineMetric]:
        cache = self._tables.cache
        files = self._tables.files
        pending_bytes = self._background.compaction_backlog.pending_bytes
        for name, text, value in (
            ("tables", "Tables.", len(self._manifest.catalog.tables)),
            ("open_tables", "Number of tables with an open file.", len(files)),
            ("memtable_bytes", "Size of the active memtable in bytes.", self._active_bytes),
            ("frozen_memtable_bytes", "Size of the memtables waiting to be flushed, in bytes.", self._frozen_bytes),
            ("pending_compaction_bytes", "Compaction backlog in bytes.", pending_bytes),
            ("block_cache_bytes", "Size of the block cache in bytes.", cache.charge_bytes),
        ):
            yield EngineMetric(f"lsm_{name}", text, value)
        yield from self._counters.metrics()
        for name, text, value in (
            ("block_cache_evictions", "Number of blocks evicted from the block cache.", cache.evictions),
            ("tables_reopened", "Number of reads that had to reopen a table file.", files.reopened),
        ):
            yield EngineMetric(f"lsm_{name}", text, value, is_counter=True)


async def _contains_files(disk: Disk, path: str) -> bool:
    """Returns whether `path` is a file, or a directory with a file at any depth."""
    try:
        names = await disk.list(path)
    except (NotADirectoryError, FileNotFoundError):
        return True
    return any([await _contains_files(disk, f"{path}/{name}") for name in names])


async def _init_or_verify_operator(manifest: Manifest, name: str, path: str) -> None:
    """Writes the first manifest edit, or verifies the stored merge operator name. Raises ValueError."""
    stored_name = manifest.catalog.operator
    if manifest.is_new:
        await manifest.append(VersionEdit(whole=True, next_number=1, operator=name))
    elif stored_name != name:
        written = f"the merge operator {stored_name!r}" if stored_name else "no merge operator"
        requested = f"with {name!r}" if name else "without one"
        raise ValueError(f"{path} was written with {written}; it cannot be opened {requested}")
