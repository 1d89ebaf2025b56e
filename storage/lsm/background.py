"""On-demand background tasks for flushes, compactions and the removal of obsolete files.

A flush merges sealed memtables, oldest first, into one run of new files. It syncs the files and their directory,
commits them with one manifest edit, and then releases the memtables. A compaction does the same with tables as input. A
crash between these steps leaves unreferenced files, which are removed on the next open. Any error except
`RunDoesNotFit` fails the engine, because the state of the files is unknown after a failed sync.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Coroutine
from functools import partial

from runtime.failpoints import failpoint, register
from storage.lsm.catalog import VersionEdit, group_into_runs
from storage.lsm.compaction_plan import (
    CompactionBacklog,
    CompactionPlan,
    compute_backlog,
    compute_write_delay_ms,
    pick_compaction,
    pick_full_compaction,
)
from storage.lsm.core import EngineCore
from storage.lsm.manifest import Manifest
from storage.lsm.memtable import Memtable
from storage.lsm.options import LsmOptions
from storage.lsm.run_builder import RunDoesNotFit, TablePlacement, spare_bytes, write_merged_run
from storage.lsm.tables import TableDirectory
from storage.lsm.version import Table, Version, iter_run_chunks

FLUSH_BEGIN = register("lsm.flush.begin")
FLUSH_BUILT = register("lsm.flush.built")
FLUSH_DONE = register("lsm.flush.done")
COMPACT_BEGIN = register("lsm.compact.begin")
COMPACT_BUILT = register("lsm.compact.built")
COMPACT_DONE = register("lsm.compact.done")
BEFORE_REMOVE = register("lsm.before_remove")

SPACE_POLL_INTERVAL_S = 5.0
FULL_COMPACTION_HEADROOM_SHARE = 0.25
"""The share of the headroom that a full compaction leaves. Such a compaction frees the most space."""
_SPACE_TASK = "wait for space"
"""The task during which only a full compaction can start."""

_log = logging.getLogger(__name__)

Work = Callable[[], Coroutine[object, object, None]]


class BackgroundWork:
    """The background tasks of one engine. At most one flush and one compaction run at a time."""

    def __init__(
        self, memory: EngineCore, version: Version, manifest: Manifest, tables: TableDirectory, options: LsmOptions
    ) -> None:
        self.counters = tables.counters
        self._core = memory
        self._version = version
        self._manifest = manifest
        self._tables = tables
        self._options = options
        self._editing = asyncio.Lock()
        self._flushing = asyncio.Lock()
        self._tasks: dict[str, asyncio.Task[None]] = {}
        """The running tasks by name: "flush", "compact", "sweep" and `_SPACE_TASK`."""
        self._checkpoints: defaultdict[Memtable, list[asyncio.Future[Version]]] = defaultdict(list)
        """Pending checkpoint requests by frozen memtable. Each future receives its own reference to the version that
        includes that memtable and nothing newer.
        """
        self._progress = asyncio.Event()
        self._closed = False
        self._runs_merged_before = 0
        """The value of `counters.runs_merged` when the last compaction started."""
        self._compaction_backlog = compute_backlog(version.table_metas, options)
        self._loop = asyncio.get_running_loop()
        self._is_quiet = False
        """Whether the engine is idle: no memtable has been flushed for `quiet_s` seconds."""
        self._quiet_timer = self._loop.call_later(options.quiet_s, self._on_idle)
        tables.on_discard = self._on_table_discarded

    # Called by the engine

    def schedule_flush(self) -> None:
        for memtable in self._core.frozen_memtables():
            memtable.sealed = True
        self._ensure_task_running("flush", self._flush_all)

    async def wait_for_flush(self) -> None:
        """Waits until the currently frozen memtables are durable in tables. Raises OSError."""
        frozen = self._core.frozen_memtables()
        if frozen:
            self.schedule_flush()
            while any(memtable is frozen[0] for memtable in self._core.frozen_memtables()):
                await self.wait_for_progress()
        self._core.raise_if_failed()

    async def checkpoint_version(self) -> Version:
        """Returns a version with the currently frozen memtables and nothing newer. Raises OSError.

        The caller must release the version.
        """
        frozen = self._core.frozen_memtables()
        if not frozen:
            return self._version.acquire_reference()
        newest = frozen[0]
        future: asyncio.Future[Version] = asyncio.get_running_loop().create_future()
        self._checkpoints[newest].append(future)
        self.schedule_flush()
        try:
            while not future.done():
                await self.wait_for_progress()
        except BaseException:
            if not future.cancel():
                future.result().release()
            raise
        return future.result()

    def schedule_compaction(self) -> None:
        if "compact" not in self._tasks and self._pick_compaction() is not None:
            self._ensure_task_running("compact", self._compact_all)

    async def wait_for_compaction(self) -> None:
        """Waits until no compaction is due. Raises OSError."""
        self.schedule_compaction()
        while "compact" in self._tasks:
            await self.wait_for_progress()
        self._core.raise_if_failed()

    async def compact_everything(self) -> None:
        """Merges all tables into one run, if it fits on the disk. Raises OSError, also if the engine is closed.

        The merge is a task of the engine, because a cancelled caller must not interrupt an edit of the manifest.
        """
        await self.wait_for_compaction()
        plan = pick_full_compaction(self._version.table_metas, self._options)
        if plan is not None:
            self._ensure_task_running("compact", partial(self._compact_fully, plan))
            task = self._tasks.get("compact")
            while task is not None and self._tasks.get("compact") is task:
                await self.wait_for_progress()
        self._raise_if_unusable()

    async def wait_for_progress(self) -> None:
        """Waits for background progress. Raises OSError if background work has failed or the engine is closed."""
        self._raise_if_unusable()
        await self._progress.wait()

    def _raise_if_unusable(self) -> None:
        self._core.raise_if_failed()
        if self._closed:
            raise OSError("the engine is closed")

    def set_options(self, options: LsmOptions) -> None:
        self._options = options

    def write_delay_ms(self) -> float:
        """Returns the delay in milliseconds that throttles writes, or infinity if writes are stalled."""
        # A postponed compaction must not stop the deletions that would free the space for it.
        backlog = CompactionBacklog(0, 0) if _SPACE_TASK in self._tasks else self._compaction_backlog
        return compute_write_delay_ms(self.flush_backlog, backlog, self._options)

    @property
    def flush_backlog(self) -> int:
        """Returns the size of the frozen memtables that await a flush, in units of full memtables."""
        frozen_bytes = sum(memtable.bytes_taken for memtable in self._core.frozen_memtables())
        return frozen_bytes // self._options.memtable_bytes_max

    @property
    def backlog(self) -> int:
        """The number of memtables awaiting a flush, plus half the level-0 runs from the compaction trigger up."""
        surplus_runs = max(0, self._compaction_backlog.level0_runs - self._options.level0_tables_compact + 1)
        return self.flush_backlog + surplus_runs // 2

    @property
    def compaction_backlog(self) -> CompactionBacklog:
        return self._compaction_backlog

    def fail(self, failure: OSError) -> None:
        if self._core.failure is None:
            self._core.set_failure(failure)
        self._notify_progress()

    async def close(self) -> None:
        """Cancels the tasks and waits for them. The next open removes their unfinished files."""
        self._closed = True
        self._quiet_timer.cancel()
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        self._notify_progress()

    # Tasks

    def _ensure_task_running(self, name: str, work: Work) -> None:
        if name not in self._tasks and not self._closed and self._core.failure is None:
            task = self._tasks[name] = self._loop.create_task(self._run_or_fail(work), name=f"lsm-{name}")
            task.add_done_callback(partial(self._on_task_done, name))

    def _on_task_done(self, name: str, task: asyncio.Task[None]) -> None:
        del self._tasks[name]
        if task.cancelled():
            # Cancellation other than by `close` means that the process is exiting. A retry would delay that.
            if not self._closed:
                self.fail(OSError("background work was cancelled"))
        elif (error := task.exception()) is not None:
            # This is an engine bug rather than a disk error, but it is equally unsafe to continue.
            failure = OSError(f"background work failed: {error!r}")
            failure.__cause__ = error
            self.fail(failure)
        # Start any work that was requested too late for the finished task.
        if name == "flush" and any(memtable.sealed for memtable in self._core.frozen_memtables()):
            self.schedule_flush()
        self.schedule_compaction()
        self.schedule_cleanup()
        self._notify_progress()

    async def _run_or_fail(self, work: Work) -> None:
        try:
            await work()
        except OSError as error:
            self.fail(error)

    def _notify_progress(self) -> None:
        self._progress.set()
        self._progress = asyncio.Event()

    # Flush

    async def _flush_all(self) -> None:
        while True:
            sealed = [memtable for memtable in self._core.frozen_memtables() if memtable.sealed]
            if not sealed:
                return
            # A checkpoint must not include newer data, so newer memtables are flushed separately.
            checkpoint_positions = [
                position for position, memtable in enumerate(sealed) if memtable in self._checkpoints
            ]
            if checkpoint_positions:
                oldest_checkpoint = checkpoint_positions[-1]
                sealed = sealed[oldest_checkpoint:]
            async with self._flushing:
                await self._flush(sealed)

    async def _flush(self, sealed: list[Memtable]) -> None:
        """Flushes `sealed`: the oldest frozen memtables, ordered newest first."""
        self._reset_idle_timer()
        failpoint(FLUSH_BEGIN)
        bottom = not self._version.tables
        metas = await write_merged_run(
            self._tables,
            sealed,
            [memtable.iter_chunks() for memtable in sealed],
            TablePlacement(level=0, run=self._tables.allocate_file_number(), now_ms=self._core.now_ms()),
            operator=self._core.operator,
            bottom=bottom,
        )
        failpoint(FLUSH_BUILT)
        await self._commit_edit(VersionEdit(added=tuple(metas)), lambda version: self._core.on_flushed(sealed, version))
        for future in self._checkpoints.pop(sealed[0], ()):
            if not future.done():
                future.set_result(self._version.acquire_reference())
        failpoint(FLUSH_DONE)
        self.counters.flushes += 1
        self.counters.flushed_bytes += sum(meta.size_bytes for meta in metas)

    # Compaction

    async def _compact_all(self) -> None:
        while (plan := self._pick_compaction()) is not None:
            deletions = self._count_deletions()
            try:
                await self._compact(plan, headroom_share=1)
            except RunDoesNotFit:
                _log.warning(
                    "a compaction is postponed until there is more free disk space", extra={"path": self._tables.path}
                )
                self._ensure_task_running(_SPACE_TASK, partial(self._wait_for_space, plan, deletions))
                return

    async def _compact_fully(self, plan: CompactionPlan) -> None:
        try:
            await self._compact(plan, headroom_share=FULL_COMPACTION_HEADROOM_SHARE)
        except RunDoesNotFit:
            _log.warning(
                "a full compaction is abandoned; it needs more free disk space", extra={"path": self._tables.path}
            )

    def _count_deletions(self) -> int:
        return sum(meta.deletions + meta.range_deletes for meta in self._version.table_metas)

    async def _wait_for_space(self, plan: CompactionPlan, deletions: int) -> None:
        """Returns when a compaction's inputs fit on the disk, are gone, or may have shrunk through new deletions."""
        size_bytes = sum(meta.size_bytes for meta in plan.inputs)
        while True:
            await asyncio.sleep(SPACE_POLL_INTERVAL_S)
            has_changed = self._count_deletions() != deletions or plan.inputs[0].number not in self._version.tables
            if has_changed:
                return
            if await spare_bytes(self._tables.disk, self._tables.path) > size_bytes:
                return

    def _pick_compaction(self) -> CompactionPlan | None:
        if _SPACE_TASK in self._tasks:
            return None
        runs_merged = self.counters.runs_merged - self._runs_merged_before
        return pick_compaction(
            self._version.table_metas, self._options, runs_merged=runs_merged, is_quiet=self._is_quiet
        )

    def _on_idle(self) -> None:
        self._is_quiet = True
        self.schedule_compaction()

    def _reset_idle_timer(self) -> None:
        self._is_quiet = False
        self._quiet_timer.cancel()
        if not self._closed:
            self._quiet_timer = self._loop.call_later(self._options.quiet_s, self._on_idle)

    async def _compact(self, plan: CompactionPlan, *, headroom_share: float) -> None:
        failpoint(COMPACT_BEGIN)
        self._runs_merged_before = self.counters.runs_merged
        removed = tuple(meta.number for meta in plan.inputs)
        if plan.move:
            await self._trivial_move(plan, removed)
            return
        version = self._version.acquire_reference()
        try:
            runs = [version.sorted_run(metas) for metas in group_into_runs(list(plan.inputs))]
            metas = await write_merged_run(
                self._tables,
                runs,
                [iter_run_chunks(run) for run in runs],
                TablePlacement(level=plan.level, run=0, now_ms=self._core.now_ms(), headroom_share=headroom_share),
                operator=self._core.operator,
                bottom=plan.bottom,
            )
            failpoint(COMPACT_BUILT)
            await self._commit_edit(VersionEdit(added=tuple(metas), removed=removed), self._core.install_version)
        finally:
            version.release()
        failpoint(COMPACT_DONE)
        self.counters.compactions += 1
        self.counters.compaction_read_bytes += sum(meta.size_bytes for meta in plan.inputs)
        self.counters.compaction_written_bytes += sum(meta.size_bytes for meta in metas)

    async def _trivial_move(self, plan: CompactionPlan, removed: tuple[int, ...]) -> None:
        moved = tuple(meta.with_level(plan.level, 0) for meta in plan.inputs)
        await self._commit_edit(VersionEdit(added=moved, removed=removed), self._core.install_version)

    # Commit

    async def _commit_edit(self, edit: VersionEdit, change: Callable[[Version], None]) -> None:
        """Opens the new tables, makes the edit durable, and switches reads to the new version."""
        async with self._editing:
            old_tables = self._version.tables
            opened: dict[int, Table] = {}
            for meta in edit.added:
                if meta.number not in old_tables:
                    opened[meta.number] = await self._tables.open(meta)
            edit = VersionEdit(removed=edit.removed, added=edit.added, next_number=self._tables.next_number)
            await self._manifest.append(edit)
            new_tables = {number: table for number, table in old_tables.items() if number not in edit.removed}
            for meta in edit.added:
                table = opened.get(meta.number) or old_tables[meta.number]
                # Updating a moved table in place is safe, because older versions have already built their runs.
                table.meta = meta
                new_tables[meta.number] = table
            for number in edit.removed:
                old_tables[number].obsolete = number not in new_tables
            self._version = Version(new_tables.values(), self._core.operator, self.counters)
            self._compaction_backlog = compute_backlog(self._version.table_metas, self._options)
            change(self._version)
        self._notify_progress()
        self.schedule_cleanup()
        self.schedule_compaction()

    # Removal

    def schedule_cleanup(self) -> None:
        if self._tables.discarded:
            self._ensure_task_running("sweep", self._clean_up_tables)

    def _on_table_discarded(self) -> None:
        # The last reference may be an iterator that is garbage collected at any time, even during shutdown.
        if not self._closed and not self._loop.is_closed():
            self._loop.call_soon(self.schedule_cleanup)

    async def _clean_up_tables(self) -> None:
        while self._tables.discarded:
            failpoint(BEFORE_REMOVE)
            await self._tables.close_oldest_discarded_table()
