"""Reads segment files, either through a sparse index or by scanning from the start."""

import asyncio
import errno
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from itertools import count

import google_crc32c

from runtime import Disk
from runtime.failpoints import failpoint, register
from storage.engine import Corruption
from storage.log.framing import BatchHeader, Framing
from storage.log.index import INTERVAL_BYTES, SparseIndex
from storage.log.segment import EMPTY_EXTENT, Segment, SegmentExtent
from storage.open_files import FilePool

SCAN_BYTES = 512 << 10
BATCHES_PER_YIELD = 512
"""Batches to verify between yields to the event loop."""

BEFORE_INDEX = register("log.before_index")


class LogCorrupted(Corruption):
    """A durable part of a log is missing or corrupt. A peer's copy can replace it."""

    def __init__(self, log: str, segment: Segment, path: str, position: int, what: str) -> None:
        super().__init__(path, position, what)
        self.log = log
        self.segment = segment
        """The corrupt segment, which must be replaced with a peer's copy."""


RemoteSegmentRead = Callable[[str, Segment, int, int], Awaitable[bytes]]
"""Reads a chunk of a log's segment from a peer, given its position and length. Raises OSError."""


class SegmentNotLocal(OSError):
    """The segment is stored only on peers."""


class SegmentReader:
    """Locates record batches in a log store's segment files, using an LRU cache of segment indexes."""

    def __init__(self, disk: Disk, directory: str, files: FilePool, framing: Framing, index_bytes_max: int) -> None:
        self.directory = directory
        self.framing = framing
        self.corruptions: dict[str, LogCorrupted] = {}
        """Detected corruption that has not been repaired, by file path."""
        self.read_remote: RemoteSegmentRead | None = None
        """A callback that reads sealed segments stored only on peers, or None if all segments are local."""
        self.remote_paths: dict[str, str] = {}
        """The log name of each segment that is stored only on peers, by file path."""
        self._disk = disk
        self._files = files
        self._index_bytes_max = index_bytes_max
        self._index_bytes = 0
        self._indexes: OrderedDict[tuple[str, Segment], SparseIndex] = OrderedDict()
        self._loading: dict[tuple[str, Segment], asyncio.Task[SparseIndex]] = {}
        self._unsaved: dict[tuple[str, Segment], SparseIndex] = {}

    async def read(
        self, log: str, segment: Segment, written: int, index: SparseIndex, offset: int, bytes_max: int, before: int
    ) -> memoryview | None:
        """Returns complete batches from `offset` up to `before` or `bytes_max`, or None if the segment ends earlier.

        `written` is the segment's size on disk. Raises LogCorrupted and OSError.
        """
        if not written:
            return None
        # `data` holds the file's bytes from `position`. The current batch is at `at` in `data`, and should start with
        # the offset `expected`.
        expected, position = index.find(offset)
        data = b""
        at = 0
        is_compacted = segment.revision != 0

        def parse_current_header() -> BatchHeader:
            head = self.framing.parse_header(data, at)
            # The batch checksum does not cover the first offset, so check it against the previous batch. Compaction
            # leaves gaps.
            if head is None or head.first_offset < expected or (head.first_offset > expected and not is_compacted):
                raise self.corruption_error(log, segment, position + at, f"there is no batch with offset {expected}")
            if is_compacted and head.last_offset >= segment.end:
                raise self.corruption_error(log, segment, position + at, "a batch is beyond the segment's end")
            return head

        async def verify_skipped() -> None:
            """Verifies the batch before a gap or the segment's end. No later offset confirms its last offset."""
            if skipped is not None:
                batch_position, batch_bytes = skipped
                content = await self._read_bytes(log, segment, batch_position, batch_bytes)
                if len(content) < batch_bytes or not self.framing.is_intact(content, 0, batch_bytes):
                    raise self.corruption_error(log, segment, batch_position, "a batch fails its checksum")

        # Skip the batches that end before `offset`.
        skipped: tuple[int, int] | None = None  # The position and size of the last skipped batch.
        while True:
            if at + self.framing.header_bytes > len(data):
                position += at
                at = 0
                data = await self._read_bytes(
                    log, segment, position, min(INTERVAL_BYTES + bytes_max, written - position)
                )
            head = parse_current_header()
            if head.last_offset >= offset:
                break
            skipped = position + at, min(head.size_bytes, written - position - at)
            at += head.size_bytes
            expected = head.last_offset + 1
            if position + at >= written:
                await verify_skipped()
                return None
        if head.first_offset > offset:
            await verify_skipped()
        if at + head.size_bytes > len(data):
            position += at
            at = 0
            data = await self._read_bytes(log, segment, position, min(head.size_bytes, written - position))
            if len(data) < head.size_bytes:
                raise self.corruption_error(log, segment, position, "a batch is cut short")
        # Verify the batches to return.
        start = at
        stop = min(len(data), start + max(bytes_max, head.size_bytes))
        for number in count(1):
            if at + head.size_bytes > stop:
                break
            if not self.framing.is_intact(data, at, head.size_bytes):
                raise self.corruption_error(
                    log, segment, position + at, f"the batch at offset {expected} fails its checksum"
                )
            if head.last_offset >= before:  # The checksum covers the last offset, so it is verified first.
                break
            at += head.size_bytes
            expected = head.last_offset + 1
            if at + self.framing.header_bytes > stop:
                break
            head = parse_current_header()
            if not number % BATCHES_PER_YIELD:
                await asyncio.sleep(0)
        batches = memoryview(data)[start:at]
        if is_compacted and position + at < written:
            # After a gap, only the next batch shows whether the last one's first offset is too high.
            if at + self.framing.header_bytes > len(data):
                position = position + at
                at = 0
                data = await self._read_bytes(log, segment, position, self.framing.header_bytes)
            parse_current_header()
        return batches

    async def get_index(self, log: str, segment: Segment) -> SparseIndex:
        """Returns the index of a fully written segment. Raises LogCorrupted and OSError."""
        key = log, segment
        index = self._indexes.get(key)
        if index is not None:
            self._indexes.move_to_end(key)
            return index
        loading = self._loading.get(key)
        if loading is None:
            loading = self._loading[key] = asyncio.get_running_loop().create_task(
                self._load_index(key), name="log-index"
            )
            # Waiters receive any exception. Retrieve it here in case they have all been cancelled.
            loading.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
        return await asyncio.shield(loading)

    async def _load_index(self, key: tuple[str, Segment]) -> SparseIndex:
        log, segment = key
        try:
            index = self._unsaved.get(key)
            if index is None:
                try:
                    content = await self._disk.read(self._index_path(log, segment))
                except FileNotFoundError:
                    content = b""
                index, covered = SparseIndex.decode(content)
                if covered != segment.extent:
                    index = self._unsaved[key] = await self._complete_index(log, segment, index, covered)
            self._cache_index(key, index)
            return index
        finally:
            del self._loading[key]

    async def _complete_index(
        self, log: str, segment: Segment, index: SparseIndex, covered: SegmentExtent
    ) -> SparseIndex:
        if EMPTY_EXTENT.size_bytes < covered.size_bytes < segment.size_bytes:
            try:
                index.extend(await self.scan(log, segment, known=covered))
                return index
            except LogCorrupted:
                # The index may belong to different contents, so scan the entire segment.
                pass
        return await self.scan(log, segment)

    def queue_index_save(self, log: str, segment: Segment, index: SparseIndex) -> None:
        """Queues an index for `save_indexes`. The index may grow in the meantime."""
        self._unsaved[log, segment] = index

    def on_segment_sealed(self, log: str, segment: Segment, index: SparseIndex) -> None:
        self.queue_index_save(log, segment, index)
        self._cache_index((log, segment), index)

    async def save_indexes(self) -> None:
        """Writes the segment indexes that are not yet saved to their index files. Raises OSError."""
        for key, index in tuple(self._unsaved.items()):
            failpoint(BEFORE_INDEX)
            log, segment = key
            await self._files.replace(self._index_path(log, segment), index.encode(segment.extent))
            self._unsaved.pop(key, None)

    def evict_segment(self, log: str, segment: Segment) -> None:
        key = log, segment
        self.remote_paths.pop(self.path(*key), None)
        self._unsaved.pop(key, None)
        index = self._indexes.pop(key, None)
        if index is not None:
            self._index_bytes -= index.size_bytes

    def close(self) -> None:
        """Cancels the index loads in progress."""
        for loading in self._loading.values():
            loading.cancel()

    def _cache_index(self, key: tuple[str, Segment], index: SparseIndex) -> None:
        self._indexes[key] = index
        self._index_bytes += index.size_bytes
        while self._index_bytes > self._index_bytes_max and len(self._indexes) > 1:
            _key, evicted = self._indexes.popitem(last=False)
            self._index_bytes -= evicted.size_bytes

    async def scan(
        self, log: str, segment: Segment, *, path: str = "", known: SegmentExtent = EMPTY_EXTENT, check: bool = False
    ) -> SparseIndex:
        """Scans a segment batch by batch and returns its index.

        Reads the file at `path` instead if given, and skips the `known` prefix. With `check`, verifies every batch's
        checksum. Raises LogCorrupted if the contents do not match `segment`.
        """
        framing = self.framing
        index = SparseIndex()
        position, checksum, greatest_ms = known
        length = SCAN_BYTES
        while position < segment.size_bytes:
            read_bytes = min(length, segment.size_bytes - position)
            data = await self._read_bytes(log, segment, position, read_bytes, path)
            if len(data) < read_bytes:
                raise self.corruption_error(log, segment, position + len(data), "the file is cut short")
            length = SCAN_BYTES
            at = 0
            while at + framing.header_bytes <= len(data):
                head = framing.parse_header(data, at)
                if head is None or position + at + head.size_bytes > segment.size_bytes:
                    raise self.corruption_error(log, segment, position + at, "there is no batch")
                if check:
                    if at + head.size_bytes > len(data):
                        # The next read starts at this batch and covers all of it.
                        length = max(SCAN_BYTES, head.size_bytes)
                        break
                    if not framing.is_intact(data, at, head.size_bytes):
                        raise self.corruption_error(log, segment, position + at, "a batch fails its checksum")
                if position + at >= index.next_position:
                    index.add(head.first_offset, position + at, greatest_ms)
                checksum = google_crc32c.extend(checksum, data[at : at + framing.header_bytes])
                greatest_ms = max(greatest_ms, head.timestamp_ms)
                at += head.size_bytes
            else:
                if not at:
                    raise self.corruption_error(log, segment, position, "the last batch is cut short")
            position += at
            if position < segment.size_bytes:
                await asyncio.sleep(0)  # Reads from the page cache do not yield.
        if (position, checksum) != (segment.size_bytes, segment.sum):
            raise self.corruption_error(log, segment, 0, "these are not the batches that were appended")
        return index

    def path(self, log: str, segment: Segment) -> str:
        return f"{self.directory}/{segment.data_name(log)}"

    def corruption_error(self, log: str, segment: Segment, position: int, what: str) -> LogCorrupted:
        return LogCorrupted(log, segment, self.path(log, segment), position, what)

    def _index_path(self, log: str, segment: Segment) -> str:
        return f"{self.directory}/{segment.index_name(log)}"

    async def _read_bytes(self, log: str, segment: Segment, position: int, length: int, path: str = "") -> bytes:
        path = path or self.path(log, segment)
        if path in self.remote_paths and self.read_remote is not None:
            try:
                return await self.read_remote(log, segment, position, length)
            except OSError as error:
                raise self.corruption_error(
                    log, segment, position, f"reading it from a peer failed: {error}"
                ) from error
        try:
            return await self._files.read(path, length, position)
        except FileNotFoundError as error:
            raise self.corruption_error(log, segment, position, "the file is missing") from error
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            raise self.corruption_error(log, segment, position, "the disk cannot read it") from error
