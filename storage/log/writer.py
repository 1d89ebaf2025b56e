"""Writes appended batches to files in large background writes, and syncs them for checkpoints.

Invariants:
- Each log's batches are written in order, and at most one round of writes runs at a time.
- A file is created when its first batch is written. It is dirty from before a write until a sync that starts after it.
- After any failure the state of the files is unknown (see `runtime.disk`), so nothing more is written and every call
  raises.
"""

import asyncio
import errno
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from itertools import groupby
from operator import attrgetter

from runtime import Disk, SyncFailed
from runtime.failpoints import failpoint, register
from storage.log.framing import Buffer
from storage.log.reading import SegmentReader
from storage.log.tail import BATCH_OVERHEAD_BYTES, Batch, LogTailCache
from storage.open_files import FilePool

WRITE_BYTES_MAX = 4 << 20
"""The maximum size of one write in bytes, unless a single batch is larger."""
WRITE_THRESHOLD_BYTES = 2 << 20
"""The average buffered bytes per log that starts a write. Using a quarter of the memory limit also does."""
WRITEBACK_BYTES_MAX = 32 << 20
"""The disk's writeback backlog at which large writes bypass the page cache even if reads are expected. A checkpoint
must write the backlog, and the owner's log grows in memory meanwhile.
"""
BYPASS_S = 5.0
"""Seconds for which writes keep bypassing the page cache after the backlog was at WRITEBACK_BYTES_MAX."""
YIELD_BYTES = 1 << 20
SYNCS_MAX = 2
"""Maximum concurrent file syncs. It is well below the disk's thread count, so a write-ahead log never waits for one."""

BEFORE_WRITE = register("log.before_write")
AFTER_WRITE = register("log.after_write")
BEFORE_SYNC = register("log.before_sync")
BEFORE_SYNC_DIRECTORY = register("log.before_sync_directory")
BEFORE_REMOVE = register("log.before_remove")
BEFORE_ADOPT = register("log.before_adopt")
BEFORE_RENAME = register("log.before_rename")

_path = attrgetter("path")


class LogWriter:
    """The background writer shared by all logs of a store."""

    def __init__(self, disk: Disk, files: FilePool, reader: SegmentReader, memory_bytes_max: int) -> None:
        self._disk = disk
        self._files = files
        self._reader = reader
        self._memory_bytes_max = memory_bytes_max
        self._memory_bytes = 0
        self._waiting_bytes = 0
        self._waiting: dict[LogTailCache, None] = {}
        """The tails that have unwritten batches. `_waiting_bytes` is the memory size of those batches."""
        self._recent: deque[LogTailCache] = deque()
        """The `LogTailCache` (the end of a log) to which each in-memory batch belongs, in append order."""
        self._dirty: dict[str, None] = {}
        """The paths of the files that the next `persist` must sync."""
        self.obsolete: dict[str, None] = {}
        """Names of files that no log uses any more, but that the last checkpoint may still refer to."""
        self._names_changed = False
        """Whether a file was created, so that the next `persist` must sync the directory."""
        self._writing = asyncio.Lock()
        self._syncing = asyncio.Lock()
        self._background: asyncio.Task[None] | None = None
        self.failure: SyncFailed | None = None
        self.expects_reads: Callable[[], bool] = lambda: True
        self._bypass_until_s = float("-inf")

    @property
    def must_pause(self) -> bool:
        """True if unwritten batches take more than half of the memory limit."""
        return self._waiting_bytes * 2 > self._memory_bytes_max

    def on_append(self, tail: LogTailCache, size_bytes: int) -> None:
        """Accounts for a batch just appended to `tail`, and starts a background write if enough is buffered."""
        size_bytes += BATCH_OVERHEAD_BYTES
        self._recent.append(tail)
        self._waiting[tail] = None
        self._memory_bytes += size_bytes
        self._waiting_bytes += size_bytes
        threshold_bytes = min(len(self._waiting) * WRITE_THRESHOLD_BYTES, self._memory_bytes_max // 4)
        if self._background is None and self._waiting_bytes > threshold_bytes:
            self._background = self._spawn(self._write_pending)
            self._background.add_done_callback(self._on_background_done)

    async def write(self) -> None:
        """Writes all currently buffered batches. Raises SyncFailed."""
        await asyncio.shield(self._spawn(self._write_pending))

    async def persist(self) -> None:
        """Makes all earlier appends durable. Raises SyncFailed, after which the process must stop."""
        await asyncio.shield(self._spawn(self._persist))

    async def remove(self, names: tuple[str, ...]) -> None:
        """Removes obsolete files. Raises SyncFailed."""
        await asyncio.shield(self._spawn(partial(self._remove, names)))

    async def install_file(self, source: str, target: str, size_bytes: int) -> None:
        """Syncs a segment of `size_bytes` received from a peer, and renames it to `target`. Raises SyncFailed."""
        await asyncio.shield(self._spawn(partial(self._install_file, source, target, size_bytes)))

    async def close(self) -> None:
        """Waits for running work and closes the files. Unwritten batches are discarded."""
        if self.failure is None:
            self.failure = SyncFailed(errno.EBADF, "the logs are closed")
        self._reader.close()
        async with self._syncing, self._writing:
            self._files.close()

    def _spawn(self, work: Callable[[], Coroutine[object, object, None]]) -> "asyncio.Task[None]":
        """Runs `work` in a task that outlives cancelled callers, since a partial write would corrupt log state."""
        task = asyncio.get_running_loop().create_task(self._run_or_fail(work), name="log-writer")
        # The error is stored in `failure` and raised to every later caller.
        task.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
        return task

    def _on_background_done(self, _: "asyncio.Task[None]") -> None:
        self._background = None

    async def _run_or_fail(self, work: Callable[[], Coroutine[object, object, None]]) -> None:
        finished = False
        failure = SyncFailed(errno.EIO, "the log writer was interrupted during an operation")
        try:
            if self.failure is not None:
                raise self.failure
            await work()
            finished = True
        except SyncFailed as error:
            failure = error
            raise
        except OSError as error:
            failure = SyncFailed(error.errno, f"the logs could not be written: {error}")
            raise failure from error
        finally:
            if not finished and self.failure is None:
                self.failure = failure

    async def _write_pending(self) -> None:
        async with self._writing:
            waiting, self._waiting = self._waiting, {}
            bytes_since_yield = 0
            for tail in waiting:
                batches = tail.unwritten_batches()
                for path, group in groupby(batches, _path):
                    bytes_since_yield += await self._write_segment(path, list(group))
                tail.mark_written(len(batches))
                self._waiting_bytes -= sum(batch.size_bytes + BATCH_OVERHEAD_BYTES for batch in batches)
                self._evict_written_batches()
                if bytes_since_yield > YIELD_BYTES:
                    bytes_since_yield = 0
                    await asyncio.sleep(0)
            await self._reader.save_indexes()

    async def _write_segment(self, path: str, batches: list[Batch]) -> int:
        if batches[0].position == 0:
            await self._files.create(path)
            self._names_changed = True
        self._dirty[path] = None
        parts: list[Buffer] = []
        start = end = batches[0].position
        for batch in batches:
            if end - start + batch.size_bytes > WRITE_BYTES_MAX and parts:
                await self._write_parts(path, parts, start, end)
                parts = []
                start = end
            parts += batch.parts
            end += batch.size_bytes
        await self._write_parts(path, parts, start, end)
        return end - batches[0].position

    async def _write_parts(self, path: str, parts: list[Buffer], start: int, end: int) -> None:
        failpoint(BEFORE_WRITE)
        await self._files.write(path, parts, start, end - start, cache=self._should_cache())
        failpoint(AFTER_WRITE)

    def _should_cache(self) -> bool:
        """Returns whether the next write should go through the page cache."""
        now_s = asyncio.get_running_loop().time()
        if self._disk.pending_writeback_bytes() >= WRITEBACK_BYTES_MAX:
            self._bypass_until_s = now_s + BYPASS_S
        return self.expects_reads() and now_s >= self._bypass_until_s

    def _evict_written_batches(self) -> None:
        while self._memory_bytes > self._memory_bytes_max and self._recent:
            size_bytes = self._recent[0].evict_oldest()
            if size_bytes < 0:  # The oldest batch is not written yet.
                return
            self._recent.popleft()
            self._memory_bytes -= size_bytes + BATCH_OVERHEAD_BYTES

    async def _persist(self) -> None:
        async with self._syncing:
            await self._write_pending()
            dirty = list(self._dirty)
            self._dirty = {}
            names_changed, self._names_changed = self._names_changed, False
            for number in range(0, len(dirty), SYNCS_MAX):
                failpoint(BEFORE_SYNC)
                await asyncio.gather(*map(self._files.sync, dirty[number : number + SYNCS_MAX]))
            if names_changed:
                failpoint(BEFORE_SYNC_DIRECTORY)
                await self._disk.sync_directory(self._reader.directory)

    async def _remove(self, names: tuple[str, ...]) -> None:
        async with self._syncing:
            for name in names:
                if name not in self.obsolete:
                    continue
                failpoint(BEFORE_REMOVE)
                path = f"{self._reader.directory}/{name}"
                self._files.close_file(path)
                self._dirty.pop(path, None)
                try:
                    await self._disk.remove(path)
                except FileNotFoundError:
                    pass
                del self.obsolete[name]

    async def _install_file(self, source: str, target: str, size_bytes: int) -> None:
        async with self._writing:
            failpoint(BEFORE_ADOPT)
            if source != target:
                await self._copy_tail(target, source, size_bytes)
            await self._files.sync(source)
            if source != target:
                failpoint(BEFORE_RENAME)
                self._files.close_file(source)
                self._files.close_file(target)
                await self._disk.rename(source, target)
            failpoint(BEFORE_SYNC_DIRECTORY)
            await self._disk.sync_directory(self._reader.directory)

    async def _copy_tail(self, source: str, target: str, position: int) -> None:
        """Copies `source` from `position` onward, for an active segment that grew while it was being fetched."""
        try:
            while chunk := await self._files.read(source, WRITE_BYTES_MAX, position):
                await self._files.write(target, [chunk], position, len(chunk))
                position += len(chunk)
        except FileNotFoundError:
            pass
