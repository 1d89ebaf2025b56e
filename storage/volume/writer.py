"""Appends records to the active volume with group commit: records that arrive during a sync share the next one."""

import asyncio
import errno
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import cast

from runtime import Clock, Disk, File, Randomness, SyncFailed
from runtime.disk import is_out_of_space
from runtime.failpoints import failpoint, register
from storage.volume.needle import NEEDLE, VOLUME_ID_BYTES, Buffer, NeedleRecord, VolumeHeader
from storage.volume.volume_index import Volume, VolumeIndex
from structures.buffers import coalesce_buffers

VOLUMES_MAX = 1 << 16
VOLUME_SUFFIX = ".volume"
NEW_SUFFIX = ".new"
WRITE_BYTES_MAX = 2 << 20
"""The target bytes per disk write. It bounds the delay for later records and other logs on the device."""
FREE_SPACE_CHECK_BYTES = 64 << 20
FREE_SPACE_CHECK_S = 1.0
"""The maximum age in seconds of the cached free disk space, from which the writer deducts its writes."""

BEFORE_WRITE = register("volume.write.before")
AFTER_WRITE = register("volume.write.after")
CREATED = register("volume.created")


class VolumesFull(OSError):
    """The disk's free space has fallen to the reserved minimum. The write did not take effect."""

    def __init__(self, path: str) -> None:
        super().__init__(errno.ENOSPC, "not enough free space for more needles", path)


@dataclass(frozen=True, slots=True)
class VolumeOptions:
    """The limits of a `VolumeStore`."""

    volume_bytes_max: int = 512 << 20
    """The size in bytes at which a volume is sealed. It must be below 4 GiB."""
    volume_needles_max: int = 1 << 18
    """Needle count at which a volume is sealed. It bounds recovery, which scans the headers of one volume."""
    reserve_bytes: int = 512 << 20
    """Free space reserved for deletions and the vacuum. It must fit a volume's live needles, or a full disk can never
    be emptied.
    """
    open_files_max: int = 64


@dataclass(slots=True)
class _PendingAppend:
    record: NeedleRecord
    data: Sequence[Buffer]
    """The bytes that follow the needle's header: the checksums and the payload."""
    done: "asyncio.Future[None]"


class VolumeWriter:
    """Writes to the active volume.

    After a failed write or sync, nothing more is written, and every waiter and later call gets SyncFailed.
    """

    def __init__(
        self,
        disk: Disk,
        directory: str,
        volumes: dict[int, Volume],
        options: VolumeOptions,
        clock: Clock,
        random: Randomness,
        on_durable: Callable[[Volume, int, NeedleRecord], None],
        on_full: Callable[[Volume], None],
    ) -> None:
        """Creates the writer. It calls `on_durable` with each record and its location before the append completes, and
        `on_full` with each sealed volume.
        """
        self._disk = disk
        self._directory = directory
        self._volumes = volumes
        self._options = options
        self._clock = clock
        self._random = random
        self._on_durable = on_durable
        self._on_full = on_full
        self.volume: Volume | None = None
        """The active volume, or None if the next write must create one."""
        self._file: File | None = None
        self._pending: list[_PendingAppend] = []
        self._last_append: asyncio.Future[None] | None = None
        self._flusher: asyncio.Task[None] | None = None
        """The task that writes `_pending`, or None while the writer is idle."""
        self._free_bytes = 0
        self._free_space_checked_s = -FREE_SPACE_CHECK_S
        self._written_since_check = 0
        """The needle bytes submitted since `_free_bytes` was read from the disk."""
        self.failure: SyncFailed | None = None
        self._closing = False

    def append(self, record: NeedleRecord, data: Sequence[Buffer] = ()) -> "asyncio.Future[None]":
        """Queues a record. Returns a future, which callers may ignore, that completes when the record is durable.
        Raises SyncFailed. A needle's future may fail with VolumesFull.
        """
        if self.failure is not None:
            raise self.failure
        if self._closing:
            raise RuntimeError("the volumes are closed")
        loop = asyncio.get_running_loop()
        append = _PendingAppend(record, data, loop.create_future())
        self._pending.append(append)
        self._last_append = append.done
        if self._flusher is None:
            self._flusher = loop.create_task(self._flush_or_fail(), name="volume-flush")
        return append.done

    async def wait_durable(self) -> None:
        """Waits until all earlier appends are durable. Raises SyncFailed."""
        if self._last_append is not None:
            await asyncio.wait([self._last_append])
        if self.failure is not None:
            raise self.failure

    async def resume(self, volume: Volume) -> None:
        """Resumes appending to a volume that is not full. Raises OSError."""
        self._file = await self._disk.open(volume.path)
        self.volume = volume

    def seal(self) -> None:
        """Seals the active volume, unless a write is in progress or has failed. The next write creates a volume."""
        if self.volume is None or self._file is None or self._flusher is not None or self.failure is not None:
            return
        self._file.close_blocking()
        self._on_full(self.volume)
        self._file = None
        self.volume = None

    async def truncate_unsynced(self) -> None:
        """Truncates unsynced data after a failure, so that it cannot reappear. Raises OSError."""
        if self._file is not None:
            self._file.close_blocking()
            self._file = None
        if self.volume is not None:
            file = await self._disk.open(self.volume.path)
            try:
                await file.truncate(self.volume.size_bytes)
                await file.sync()
            finally:
                file.close_blocking()

    async def close(self) -> None:
        """Writes the queued records and closes the file."""
        self._closing = True
        if self._flusher is not None:
            await asyncio.wait([self._flusher])
        if self._file is not None:
            await self._file.close()

    async def _flush_or_fail(self) -> None:
        """Runs the flush. If it ends early for any reason, the writer fails permanently."""
        failure = SyncFailed(errno.EIO, "the volume writer was interrupted during a write")
        finished = False
        try:
            await self._flush()
            finished = True
        except OSError as error:
            failure = SyncFailed(error.errno, f"a volume could not be written: {error.strerror}")
        finally:
            self._flusher = None
            if not finished:
                self.failure = failure
                waiting, self._pending = self._pending, []
                _fail_appends(waiting, failure)

    async def _flush(self) -> None:
        while self._pending:
            batch = self._pop_batch()
            try:
                if not await self._has_free_space(batch):
                    needles = [append for append in batch if append.record.kind == NEEDLE]
                    _fail_appends(needles, VolumesFull(self._directory))
                    # Tombstones may use the reserved space.
                    batch = [append for append in batch if append.record.kind != NEEDLE]
                if batch:
                    await self._write_batch(batch)
            except BaseException:
                # Requeue the batch so that it receives the failure with the other records.
                self._pending = batch + self._pending
                raise

    def _pop_batch(self) -> list[_PendingAppend]:
        size = count = 0
        for append in self._pending:
            size += append.record.size_bytes
            count += 1
            if size >= WRITE_BYTES_MAX:
                break
        batch = self._pending[:count]
        self._pending = self._pending[count:]
        return batch

    async def _has_free_space(self, batch: list[_PendingAppend]) -> bool:
        size = sum(append.record.size_bytes for append in batch if append.record.kind == NEEDLE)
        if not size:
            return True
        now_s = self._clock.monotonic_s()
        self._written_since_check += size
        has_written_much = self._written_since_check > FREE_SPACE_CHECK_BYTES
        is_check_old = now_s - self._free_space_checked_s >= FREE_SPACE_CHECK_S
        appears_full = self._free_bytes - self._written_since_check < self._options.reserve_bytes
        if has_written_much or is_check_old or appears_full:
            self._free_bytes = await self._disk.free_bytes(self._directory)
            self._free_space_checked_s = now_s
            self._written_since_check = size
        return self._free_bytes - self._written_since_check >= self._options.reserve_bytes

    async def _write_batch(self, batch: list[_PendingAppend]) -> None:
        volume = self.volume
        file = self._file
        needles = [append for append in batch if append.record.kind == NEEDLE]
        try:
            if volume is None or file is None or (needles and is_full(volume, self._options)):
                volume, file = await self._roll_volume()
            begin = offset = volume.size_bytes
            parts: list[Buffer] = []
            offsets: list[int] = []
            for append in batch:
                offsets.append(offset)
                parts.append(append.record.encode(volume.volume_id, offset, begin))
                parts += append.data
                offset += append.record.size_bytes
            failpoint(BEFORE_WRITE)
            # The disk accepts any buffer, although its interface declares bytes.
            await file.pwrite(coalesce_buffers(cast(list[bytes], parts)), begin, sync=True)
            failpoint(AFTER_WRITE)
        except OSError as error:
            if not is_out_of_space(error):
                raise
            if volume is not None and file is not None:
                # A partial write must not reappear after a later, shorter record.
                await file.truncate(volume.size_bytes)
                await file.sync()
            self._free_space_checked_s = -FREE_SPACE_CHECK_S  # Expires the cached free space.
            _fail_appends(needles or batch, VolumesFull(self._directory))
            if needles and len(needles) < len(batch):
                # The small tombstones may still fit.
                await self._write_batch([append for append in batch if append.record.kind != NEEDLE])
            return
        volume.size_bytes = offset
        for append, record_offset in zip(batch, offsets, strict=True):
            self._on_durable(volume, record_offset, append.record)
            if not append.done.done():
                append.done.set_result(None)

    async def _roll_volume(self) -> tuple[Volume, File]:
        full = self.volume
        full_file = self._file
        volume, file = await create_volume(self._disk, self._directory, self._volumes, self._random)
        self.volume = volume
        self._file = file
        if full is not None and full_file is not None:
            await full_file.close()
            self._on_full(full)
        return volume, file


def is_full(volume: Volume, options: VolumeOptions) -> bool:
    """Returns whether a volume has reached its size or needle limit."""
    needles = volume.contents.count if volume.contents is not None else 0
    return volume.size_bytes >= options.volume_bytes_max or needles >= options.volume_needles_max


async def create_volume(
    disk: Disk, directory: str, volumes: dict[int, Volume], random: Randomness, replaced: Sequence[Volume] = ()
) -> tuple[Volume, File]:
    """Creates an empty volume with the lowest free number. Raises OSError.

    A volume that replaces others has NEW_SUFFIX appended to its name until it is renamed.
    """
    number = next((number for number in range(VOLUMES_MAX) if number not in volumes), None)
    if number is None:
        raise VolumesFull(directory)
    path = f"{directory}/{number:05}{VOLUME_SUFFIX}"
    volume = volumes[number] = Volume(number, path, random.bytes(VOLUME_ID_BYTES), contents=VolumeIndex())
    file: File | None = None
    try:
        if replaced:
            path += NEW_SUFFIX
        if await disk.exists(path):
            # An earlier attempt failed on a full disk.
            await disk.remove(path)
        file = await disk.open(path, create=True)
        header = VolumeHeader(volume.volume_id, tuple(source.volume_id for source in replaced))
        await file.pwrite([header.encode()], 0, sync=True)
        failpoint(CREATED)
        await disk.sync_directory(directory)
    except BaseException:
        del volumes[number]
        if file is not None:
            file.close_blocking()
        raise
    return volume, file


def _fail_appends(appends: Sequence[_PendingAppend], failure: OSError) -> None:
    for append in appends:
        if not append.done.done():
            append.done.set_exception(failure)
            # Mark the exception as retrieved, since a caller may ignore its future.
            append.done.exception()
