"""The compaction job for one log: reads segment files and writes new ones. It may run in another process.

Existing files are never modified. The output takes effect only when the log installs it.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

import google_crc32c
import msgspec

from runtime import Disk, File
from services.broker.cleaning.filtering import AbortedTransactionIndex, CompactionFilter, LatestOffsetMap, empty_batch
from services.broker.shard.producers import AbortedTransaction
from services.broker.wire.batch import CRC_START, HEADER_BYTES, BatchHeader, iter_batches, parse_header_at
from storage.log import Buffer, Segment

READ_BYTES = 256 << 10
"""Bytes per read. The job yields to the event loop after each read."""
WRITE_BYTES = 1 << 20


class CompactionJob(msgspec.Struct, frozen=True):
    """The complete input of a compaction. Equal jobs over equal files produce identical output."""

    log: str
    """The path prefix of the log's files."""
    sources: list[Segment]
    """The segments to compact, starting with the first segment of the log."""
    dirty_from: int
    """The first dirty offset. Earlier records have already been compacted."""
    aborted: list[AbortedTransaction]
    now_ms: int
    delete_retention_ms: int
    segment_bytes: int
    """The size in bytes up to which compaction merges adjacent segments."""
    keys_max: int
    """Maximum keys held in memory. With more keys, the job stops at an earlier offset."""
    target: str
    """The path prefix of the output files."""


class CompactedSegment(msgspec.Struct, frozen=True):
    """A new segment and the segments that it replaces."""

    sources: list[Segment]
    segment: Segment
    path: str


class CompactionResult(msgspec.Struct, frozen=True):
    """The result of a compaction job."""

    outputs: list[CompactedSegment]
    """The new segments. Unchanged segments are omitted."""
    clean_to: int
    """The offset up to which the log is now compacted, where the next compaction starts."""
    markers_gone: list[int]
    """The offsets of the transaction markers that were removed."""


async def run_compaction(disk: Disk, job: CompactionJob) -> CompactionResult:
    """Compacts the job's segments. Raises OSError and DamagedSegment."""
    aborted = AbortedTransactionIndex(job.aborted)
    newest = LatestOffsetMap(aborted, job.keys_max)
    clean_to = await _build_offset_map(disk, job, newest)
    batch_filter = CompactionFilter(newest, aborted, job.now_ms, job.delete_retention_ms)
    outputs: list[CompactedSegment] = []
    writer: _SegmentWriter | None = None
    for source in job.sources:
        if source.first_offset >= clean_to:
            break
        if writer is not None and writer.size_bytes + source.size_bytes > job.segment_bytes:
            outputs += await writer.finish()
            writer = None
        if writer is None:
            writer = await _SegmentWriter.create(disk, f"{job.target}.{len(outputs)}", source)
        writer.sources.append(source)
        greatest_ms = -1
        async with aclosing(_read_batches(disk, job.log, source)) as batches:
            async for header, batch in batches:
                if google_crc32c.value(bytes(batch[CRC_START:])) != header.crc:
                    raise DamagedSegment(f"{job.log}: the batch at offset {header.base_offset} fails its checksum")
                # Beyond `clean_to`, the latest offsets of keys are unknown.
                is_in_offset_map = header.base_offset < clean_to
                retained = batch_filter.filter(header, batch) if is_in_offset_map else batch
                await writer.add(header, batch, retained)
                greatest_ms = max(greatest_ms, header.max_timestamp)
        if source.timestamp_ms > greatest_ms:  # The records were appended after an advance of the clock.
            writer.raise_timestamp(source.timestamp_ms)
    if writer is not None:
        outputs += await writer.finish()
    return CompactionResult(outputs, clean_to, batch_filter.removed_markers)


class DamagedSegment(Exception):
    """A segment file does not match its metadata."""


async def _build_offset_map(disk: Disk, job: CompactionJob, newest: LatestOffsetMap) -> int:
    """Adds each key's latest offset in the uncompacted range to `newest`. Returns the first offset not covered."""
    clean_to = job.dirty_from
    for source in job.sources:
        if source.end <= job.dirty_from:
            continue
        async with aclosing(_read_batches(disk, job.log, source)) as batches:
            async for header, batch in batches:
                if header.base_offset >= job.dirty_from:
                    if not newest.add(header, batch):
                        return clean_to
                    clean_to = header.base_offset + header.last_offset_delta + 1
        clean_to = source.end
    return clean_to


async def _read_batches(disk: Disk, log: str, segment: Segment) -> AsyncGenerator[tuple[BatchHeader, memoryview], None]:
    """Yields a segment's batches. Raises DamagedSegment, possibly only after the last batch has been yielded."""
    size_bytes = segment.size_bytes
    path = segment.data_name(log)
    position = 0
    checksum = 0
    length = READ_BYTES
    file = await disk.open(path)
    try:
        while position < size_bytes:
            data = memoryview(await file.pread(min(length, size_bytes - position), position))
            # Yield explicitly, because reads from the page cache do not.
            await asyncio.sleep(0)
            end = 0
            for header, start in iter_batches(data):
                end = start + header.size
                # A rewritten batch gets a new checksum, which would hide the damage.
                if google_crc32c.value(bytes(data[start + CRC_START : end])) != header.crc:
                    raise DamagedSegment(f"{path}: the batch at {position + start} fails its checksum")
                checksum = google_crc32c.extend(checksum, bytes(data[start : start + HEADER_BYTES]))
                yield header, data[start:end]
            if not end:
                # The batch is larger than the read, or the data is invalid.
                batch_bytes = parse_header_at(data).size if len(data) >= HEADER_BYTES else 0
                needs_larger_read = len(data) < batch_bytes <= size_bytes - position
                if not needs_larger_read:
                    raise DamagedSegment(f"{path}: there is no batch at {position}")
                length = batch_bytes
                continue
            position += end
            length = READ_BYTES
        if checksum != segment.sum:
            raise DamagedSegment(f"{path}: these are not the batches that were written")
    finally:
        await file.close()


class _SegmentWriter:
    """Writes the retained batches of adjacent segments to one new segment."""

    def __init__(self, disk: Disk, file: File, path: str, revision: int) -> None:
        self.sources: list[Segment] = []
        self.size_bytes = 0
        self._disk = disk
        self._file = file
        self._path = path
        self._revision = revision
        self._parts: list[Buffer] = []
        self._buffered_bytes = 0
        self._checksum = 0
        self._first_timestamp_ms = -1
        self._max_timestamp_ms = -1
        self._removed_last_batch: BatchHeader | None = None
        """The header of the latest batch if it was removed, or else None. `finish` replaces it with an empty batch."""
        self._has_changed = False
        """Whether the output differs from the concatenation of its sources."""

    @staticmethod
    async def create(disk: Disk, path: str, first: Segment) -> "_SegmentWriter":
        return _SegmentWriter(disk, await disk.open(path, create=True), path, first.revision + 1)

    async def add(self, header: BatchHeader, batch: memoryview, retained: Buffer | None) -> None:
        """Writes the retained part of a batch, which is None if the whole batch is removed."""
        # A removal counts only once another batch follows, because `finish` restores an empty last batch.
        if self._removed_last_batch is not None:
            self._has_changed = True
        if retained is None:
            self._removed_last_batch = header
            return
        self._removed_last_batch = None
        if retained is not batch:
            self._has_changed = True
        self._write(retained)
        if self._buffered_bytes >= WRITE_BYTES:
            await self._flush()

    def raise_timestamp(self, timestamp_ms: int) -> None:
        """Makes retention count from `timestamp_ms` or later."""
        self._max_timestamp_ms = max(self._max_timestamp_ms, timestamp_ms)

    def _write(self, batch: Buffer) -> None:
        timestamp_ms = parse_header_at(batch).max_timestamp
        if not self.size_bytes:
            self._first_timestamp_ms = timestamp_ms
        self.raise_timestamp(timestamp_ms)
        self._checksum = google_crc32c.extend(self._checksum, bytes(batch[:HEADER_BYTES]))
        self._parts.append(batch)
        self._buffered_bytes += len(batch)
        self.size_bytes += len(batch)

    async def _flush(self) -> None:
        await self._file.pwrite([b"".join(self._parts)], self.size_bytes - self._buffered_bytes)
        self._parts = []
        self._buffered_bytes = 0

    async def finish(self) -> list[CompactedSegment]:
        """Closes the file and returns the new segment, or an empty list if it would equal its only source."""
        if self._removed_last_batch is not None:
            # Keep an empty batch, or a consumer at this offset would wait forever.
            empty = empty_batch(self._removed_last_batch)
            if self._removed_last_batch.record_count:
                self._has_changed = True
            self._write(empty)
        await self._flush()
        await self._file.close()
        if not self._has_changed and len(self.sources) == 1:
            await self._disk.remove(self._path)
            return []
        segment = Segment(
            first_offset=self.sources[0].first_offset,
            end=self.sources[-1].end,
            size_bytes=self.size_bytes,
            sum=self._checksum,
            first_timestamp_ms=self._first_timestamp_ms,
            timestamp_ms=self._max_timestamp_ms,
            revision=self._revision,
        )
        return [CompactedSegment(self.sources, segment, self._path)]
