"""A single log: appends to its active segment, reads from memory or files, and deletes old segments.

A log's state depends only on its owner's calls, never on time or on the writer's progress. See `segment.py`.
"""

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, field
from operator import attrgetter

import google_crc32c

from storage.log.framing import Buffer
from storage.log.index import SparseIndex
from storage.log.reading import LogCorrupted, SegmentReader
from storage.log.segment import LogState, Segment
from storage.log.tail import Batch, LogTailCache
from storage.log.writer import LogWriter

_first_offset = attrgetter("first_offset")
TIMESTAMP_SCAN_BYTES = 64 << 10

SAVE_INDEX_BYTES = 1 << 20
"""Growth of the active segment after which a checkpoint saves its index, which bounds the scan after a restart."""


class OffsetOutOfRange(LookupError):
    """The offset is before the log's start or after its end."""


@dataclass(slots=True)
class _ActiveSegment:
    """The segment that receives appends. Its first fields match those of `Segment`."""

    first_offset: int
    size_bytes: int
    sum: int
    first_timestamp_ms: int
    timestamp_ms: int
    path: str
    unindexed: Segment | None
    """The part of the segment that existed when the log was opened, until the first read indexes it."""
    saved_bytes: int
    """The segment's size when its index was last saved."""
    index: SparseIndex = field(default_factory=SparseIndex)

    def to_segment(self, end: int) -> Segment:
        return Segment(self.first_offset, end, self.size_bytes, self.sum, self.first_timestamp_ms, self.timestamp_ms)


class Log:
    """A log of record batches with consecutive offsets. `LogStore` creates and opens logs."""

    def __init__(self, name: str, state: LogState, writer: LogWriter, reader: SegmentReader) -> None:
        self.name = name
        self.options = state.options
        """The log's options. The owner may replace them at any time; new options apply from the next append."""
        self._start = state.start
        self._end = state.end
        self._writer = writer
        self._reader = reader
        self._head_bytes = reader.framing.header_bytes
        self._sealed = state.segments[:-1]
        self._sealed_bytes = sum(segment.size_bytes for segment in self._sealed)
        self._active = self._make_active_segment(state.segments[-1])
        self._tail = LogTailCache(self._end)

    @property
    def start(self) -> int:
        """The log start offset, which is the first readable offset."""
        return self._start

    @property
    def end(self) -> int:
        """The first offset of the next batch to be appended."""
        return self._end

    @property
    def size_bytes(self) -> int:
        """The total size of all segments, including data before `start` in the first one."""
        return self._sealed_bytes + self._active.size_bytes

    @property
    def has_unwritten_data(self) -> bool:
        return self._tail.has_unwritten_data

    def append(self, parts: Sequence[Buffer], last_offset: int, timestamp_ms: int) -> None:
        """Appends one batch, the concatenation of `parts`, with offsets from `end` to `last_offset`.

        The buffers are retained and written later, so the caller must not modify them. `timestamp_ms` is the maximum
        timestamp in the batch header. Raises SyncFailed if an earlier write has failed.
        """
        if self._writer.failure is not None:
            raise self._writer.failure
        first_offset = self._end
        if last_offset < first_offset:
            raise ValueError(f"a batch up to {last_offset} cannot follow one up to {first_offset - 1}")
        size_bytes = sum(map(len, parts))
        active = self._active
        if active.size_bytes:
            is_full = active.size_bytes + size_bytes > self.options.segment_bytes
            if is_full or timestamp_ms - active.first_timestamp_ms >= self.options.segment_ms:
                active = self._roll_segment()
        position = active.size_bytes
        if not position:
            active.first_timestamp_ms = timestamp_ms
        # The header may span several parts.
        head = b"".join([part[: self._head_bytes] for part in parts])
        active.sum = google_crc32c.extend(active.sum, head[: self._head_bytes])
        if position >= active.index.next_position:
            active.index.add(first_offset, position, active.timestamp_ms)
        active.size_bytes = position + size_bytes
        if timestamp_ms > active.timestamp_ms:
            active.timestamp_ms = timestamp_ms
        self._end = last_offset + 1
        self._tail.append(Batch(parts, last_offset, size_bytes, active.path, position))
        self._writer.on_append(self._tail, size_bytes)

    async def read(self, offset: int, bytes_max: int, before: int) -> list[Buffer]:
        """Returns buffers that concatenate to complete batches, starting with the batch that contains `offset`.

        The result ends before the batch that contains offset `before`, and exceeds `bytes_max` only if the first batch
        does. It may end earlier, but is never empty if a batch is available. Does not wait if the batches are in
        memory. Raises OffsetOutOfRange, LogCorrupted and OSError.
        """
        while True:
            if not self._start <= offset <= self._end:
                raise OffsetOutOfRange(f"{self.name}: {offset} is not in {self._start}..{self._end}")
            if offset >= self._tail.start:
                return self._tail.read(offset, bytes_max, before)
            if offset >= before:
                return []
            try:
                segment, index = await self._locate_segment(offset)
                written_bytes = self._tail.first_position_in_segment(self._reader.path(self.name, segment))
                if written_bytes is None:
                    written_bytes = segment.size_bytes
                batches = await self._reader.read(self.name, segment, written_bytes, index, offset, bytes_max, before)
            except LogCorrupted as damage:
                if self._was_segment_removed(offset, damage.segment):
                    continue
                self._reader.corruptions[damage.path] = damage
                raise
            if batches is not None:
                return [batches] if batches else []
            # Compaction removed everything after the offset in this segment.
            offset = segment.end

    async def find_batch_by_timestamp(self, timestamp_ms: int, after: int = 0) -> bytes | None:
        """Returns the first batch from offset `after` with a timestamp at or after `timestamp_ms`, or None.

        Raises LogCorrupted and OSError.
        """
        offset = after
        while True:
            offset = self._skip_older_segments(max(offset, self._start), timestamp_ms)
            if offset >= self._end:
                return None
            try:
                segment, index = await self._locate_segment(offset)
                offset = max(offset, index.scan_start_for_timestamp(timestamp_ms))
                while offset < segment.end:
                    data = b"".join(await self.read(offset, TIMESTAMP_SCAN_BYTES, segment.end))
                    at = 0
                    while at < len(data):
                        head = self._reader.framing.parse_header(data, at)
                        if head is None:
                            raise self._reader.corruption_error(
                                self.name, segment, 0, f"there is no batch at offset {offset}"
                            )
                        if head.timestamp_ms >= timestamp_ms:
                            return data[at : at + head.size_bytes]
                        at += head.size_bytes
                        offset = head.last_offset + 1
            except OffsetOutOfRange:
                # The segment was removed concurrently.
                pass
            except LogCorrupted as damage:
                if not self._was_segment_removed(offset, damage.segment):
                    self._reader.corruptions[damage.path] = damage
                    raise

    def advance_start(self, offset: int, *, files_from: int | None = None) -> None:
        """Advances the log start to `offset`, unless it is already later.

        Segments entirely before the start are removed after the next checkpoint, except that this call keeps those that
        extend past the offset `files_from`. Raises OffsetOutOfRange if `offset` is after the log end.
        """
        if offset > self._end:
            raise OffsetOutOfRange(f"{self.name}: offset {offset} is after the log end, {self._end}")
        if offset > self._start:
            self._start = offset
            if offset == self._end and self._active.size_bytes:
                self._roll_segment()
        keep_from = self._start if files_from is None else min(self._start, files_from)
        count = 0
        for segment in self._sealed:
            if segment.end > keep_from:
                break
            count += 1
        self._discard_segments(self._sealed[:count])
        self._sealed = self._sealed[count:]

    def start_after_time_retention(self, timestamp_ms: int) -> int:
        """Returns the start offset after dropping the leading segments that are entirely older than `timestamp_ms`."""
        return self._skip_older_segments(self._start, timestamp_ms)

    def start_offset_for_size_limit(self, bytes_min: int) -> int:
        """Returns the start offset after dropping as many old segments as possible while retaining `bytes_min`."""
        size_bytes = self.size_bytes
        for segment in self._sealed:
            size_bytes -= segment.size_bytes
            if size_bytes < bytes_min:
                return max(self._start, segment.first_offset)
        return max(self._start, self._active.first_offset)

    def replace_segments(self, old: Sequence[Segment], new: Segment) -> None:
        """Replaces adjacent sealed segments with a compacted segment that `LogStore.install_segment` has stored.

        The swap is atomic: the old files stay valid until the next checkpoint is stored. Raises ValueError if `old` are
        not segments of this log, or if `new` does not cover the same offsets with a higher revision.
        """
        matches = (position for position, segment in enumerate(self._sealed) if segment == old[0])
        at = next(matches, 0)  # Without a match, the next check fails.
        if self._sealed[at : at + len(old)] != tuple(old):
            raise ValueError(f"{self.name}: the segments to replace are not there")
        has_same_offsets = new.first_offset == old[0].first_offset and new.end == old[-1].end
        if not has_same_offsets or new.revision <= old[0].revision:
            raise ValueError(f"{self.name}: {new} does not fit into the place of {old}")
        self._discard_segments(old)
        self._sealed = (*self._sealed[:at], new, *self._sealed[at + len(old) :])
        self._sealed_bytes += new.size_bytes
        self._tail.invalidate_before(new.end)

    def capture_state(self) -> LogState:
        return LogState(self._start, (*self._sealed, self._active.to_segment(self._end)), self.options)

    def save_index(self, stored: Segment) -> None:
        """Schedules a save of the index of `stored`, a prefix of the active segment, once per SAVE_INDEX_BYTES."""
        active = self._active
        is_active = stored.first_offset == active.first_offset
        has_grown = stored.size_bytes - active.saved_bytes >= SAVE_INDEX_BYTES
        is_fully_indexed = active.unindexed is None
        if is_active and has_grown and is_fully_indexed:
            active.saved_bytes = stored.size_bytes
            self._reader.queue_index_save(self.name, stored, active.index)

    def discard(self) -> None:
        """Marks all of the log's files as obsolete, for `LogStore.drop`. The log is then unreadable."""
        self._start = self._end
        self._discard_segments((*self._sealed, self._active.to_segment(self._end)))

    def _make_active_segment(self, segment: Segment) -> _ActiveSegment:
        size_bytes, checksum, timestamp_ms = segment.extent
        return _ActiveSegment(
            segment.first_offset,
            size_bytes,
            checksum,
            segment.first_timestamp_ms,
            timestamp_ms,
            self._reader.path(self.name, segment),
            segment if size_bytes else None,
            size_bytes,
        )

    def _roll_segment(self) -> _ActiveSegment:
        sealed = self._active.to_segment(self._end)
        self._sealed = (*self._sealed, sealed)
        self._sealed_bytes += sealed.size_bytes
        if self._active.unindexed is None:
            self._reader.on_segment_sealed(self.name, sealed, self._active.index)
        self._active = self._make_active_segment(Segment(self._end, self._end))
        return self._active

    def _skip_older_segments(self, offset: int, timestamp_ms: int) -> int:
        """Returns the first offset at or after `offset` whose segment has no timestamps or has a batch at or after
        `timestamp_ms`. Returns the log end offset if there is no such segment.
        """
        for segment in (*self._sealed, self._active.to_segment(self._end)):
            has_no_timestamps = segment.timestamp_ms < 0
            if segment.end > offset and (has_no_timestamps or segment.timestamp_ms >= timestamp_ms):
                return max(offset, segment.first_offset)
        return self._end

    def _was_segment_removed(self, offset: int, segment: Segment) -> bool:
        """Returns whether an apparently corrupt segment was in fact removed or replaced during the read."""
        is_sealed = segment.first_offset < self._active.first_offset
        return offset < self._start or (is_sealed and segment not in self._sealed)

    def _discard_segments(self, segments: Sequence[Segment]) -> None:
        for segment in segments:
            self._sealed_bytes -= segment.size_bytes
            self._reader.evict_segment(self.name, segment)
            for name in (segment.data_name(self.name), segment.index_name(self.name)):
                self._writer.obsolete[name] = None

    async def _locate_segment(self, offset: int) -> tuple[Segment, SparseIndex]:
        """Returns the segment that contains `offset` and its index, loading the index or flushing writes if needed."""
        active = self._active
        if offset >= active.first_offset:
            if active.unindexed is not None:
                prefix_index = await self._reader.get_index(self.name, active.unindexed)
                if active.unindexed is not None:  # Another read may have completed the index during the wait.
                    self._reader.evict_segment(self.name, active.unindexed)
                    prefix_index.extend(active.index)
                    active.index = prefix_index
                    active.unindexed = None
            return active.to_segment(self._end), active.index
        position = bisect_right(self._sealed, offset, key=_first_offset) - 1
        segment = self._sealed[max(0, position)]
        if self._tail.has_unwritten_data and segment.end > self._tail.start:
            # The index may have to be rebuilt from the file.
            await self._writer.write()
        return segment, await self._reader.get_index(self.name, segment)
