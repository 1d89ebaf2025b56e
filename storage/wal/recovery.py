"""Replays a log, and distinguishes a torn tail from corruption."""

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

from runtime import Disk, File
from storage.wal.segment import (
    FRAME_ALIGNMENT,
    FRAME_HEADER_BYTES,
    FRAME_MAGIC,
    SEGMENT_HEADER_BYTES,
    FrameHeader,
    SegmentHeader,
    body_is_valid,
    decode_body,
    decode_frame_header,
    has_zeroed_sector,
)

READ_BYTES = 1 << 20
"""Number of bytes per read of a segment during recovery. A longer frame is read in a single call."""
SUFFIX = ".wal"


class WalCorrupted(Exception):
    """Synced data is corrupt. The log must not be used, and must be rebuilt from the peers."""

    def __init__(self, file: str, offset: int, reason: str) -> None:
        super().__init__(f"{file} at byte {offset}: {reason}")
        self.file = file
        self.offset = offset
        self.reason = reason


@dataclass(slots=True)
class Segment:
    """One file of the write-ahead log."""

    path: str
    header: SegmentHeader
    size: int


def segment_name(first_lsn: int) -> str:
    """Returns a segment's file name. The names sort in log order."""
    return f"{first_lsn:020d}{SUFFIX}"


async def find_segments(disk: Disk, directory: str) -> list[Segment]:
    """Returns all segments in order, first removing a last segment whose creation a crash interrupted.

    Raises WalCorrupted for a corrupt header, or a segment that is misnamed or belongs to another log.
    """
    names = [name for name in await disk.list(directory) if name.endswith(SUFFIX)]
    segments: list[Segment] = []
    for name in names:
        path = f"{directory}/{name}"
        file = await disk.open(path)
        try:
            size = await file.size()
            head = await file.pread(SEGMENT_HEADER_BYTES, 0)
        finally:
            await file.close()
        is_header_unwritten = len(head) < SEGMENT_HEADER_BYTES or not any(head)
        if name == names[-1] and size <= SEGMENT_HEADER_BYTES and is_header_unwritten:
            # Frames are written only after the header is synced, so this segment never had any.
            await disk.remove(path)
            await disk.sync_directory(directory)
            break
        try:
            header = SegmentHeader.decode(head)
        except ValueError as error:
            raise WalCorrupted(path, 0, str(error)) from error
        if name != segment_name(header.first_lsn):
            raise WalCorrupted(path, 0, "the file's name does not fit its header")
        if segments and segments[0].header.log_id != header.log_id:
            raise WalCorrupted(path, 0, "the segment belongs to another log")
        segments.append(Segment(path, header, size))
    if not segments:
        return segments
    is_last_empty = segments[-1].size == SEGMENT_HEADER_BYTES
    has_removed_segments = segments[0].header.first_lsn > 1
    if is_last_empty or has_removed_segments:
        # The previous process may have stopped between creating or removing a segment and syncing the directory. A
        # removed segment that reappeared after the next removal would leave a gap.
        await disk.sync_directory(directory)
    return segments


class RecoveredWal:
    """The recovered records in order: `async for lsn, payload in recovered`. It can be iterated only once.

    It reads one frame at a time, so memory use is bounded by the largest frame. When iteration finishes, any torn tail
    has been truncated and synced, and the Wal accepts appends. Raises WalCorrupted.
    """

    def __init__(
        self,
        disk: Disk,
        segments: list[Segment],
        frame_bytes_max: int,
        done: Callable[[File, int], None],
        *,
        has_lost_power: bool,
    ) -> None:
        self._disk = disk
        self._segments = segments
        self._frame_bytes_max = frame_bytes_max
        self._done = done
        self._has_lost_power = has_lost_power
        self._started = False
        self.next_lsn = segments[0].header.first_lsn

    def __aiter__(self) -> AsyncIterator[tuple[int, bytes]]:
        if self._started:
            raise RuntimeError("a recovered log is read once")
        self._started = True
        return self._replay_records()

    async def drain(self) -> None:
        """Completes recovery, discarding the records."""
        async for _ in self:
            pass

    async def _replay_records(self) -> AsyncIterator[tuple[int, bytes]]:
        last = self._segments[-1]
        for segment in self._segments:
            if segment.header.first_lsn != self.next_lsn:
                raise WalCorrupted(segment.path, 0, f"the segment does not begin at {self.next_lsn}: one is missing")
            file = await self._disk.open(segment.path)
            is_handed_over = False
            try:
                reader = _FrameReader(file, segment, self._frame_bytes_max)
                while (frame := await reader.next_frame()) is not None:
                    header, body = frame
                    if header.first_lsn != self.next_lsn:
                        raise WalCorrupted(segment.path, reader.frame_offset, f"expected record {self.next_lsn}")
                    try:
                        records = decode_body(header, body)
                    except ValueError as error:
                        raise WalCorrupted(segment.path, reader.frame_offset, str(error)) from error
                    lsn = self.next_lsn
                    self.next_lsn += len(records)
                    for record in records:
                        yield lsn, record
                        lsn += 1
                if reader.offset < segment.size:
                    if segment is not last:
                        raise WalCorrupted(segment.path, reader.offset, "damaged before the last segment")
                    await reader.raise_unless_torn(may_be_cut=self._has_lost_power)
                    # Sync the truncation before any append. Otherwise a later crash could restore parts of the old tail
                    # after new frames.
                    await file.truncate(reader.offset)
                    segment.size = reader.offset
                if segment is last:
                    await file.rewrite_and_sync(reader.synced_offset, segment.size)
                    is_handed_over = True
                    self._done(file, self.next_lsn)
            finally:
                if not is_handed_over:
                    await file.close()


class _FrameReader:
    """Reads the frames of one segment through a sliding buffer."""

    def __init__(self, file: File, segment: Segment, frame_bytes_max: int) -> None:
        self._file = file
        self._segment = segment
        self._frame_bytes_max = frame_bytes_max
        self._buffer = b""
        self._buffer_offset = 0
        self.offset = SEGMENT_HEADER_BYTES
        """The offset of the next frame. All earlier data is valid."""
        self.frame_offset = SEGMENT_HEADER_BYTES
        self.synced_offset = 0
        """The offset up to which the frames read so far prove a successful sync."""

    async def next_frame(self) -> tuple[FrameHeader, bytes] | None:
        """Returns the next valid frame, or None at the end of the segment or at an invalid frame."""
        head = await self._read_buffered(self.offset, FRAME_HEADER_BYTES)
        header = decode_frame_header(self._segment.header, self.offset, head)
        if header is None or header.body_bytes > self._frame_bytes_max:
            return None
        body = await self._read_buffered(self.offset + FRAME_HEADER_BYTES, header.body_bytes)
        if not body_is_valid(self._segment.header, self.offset, header, body):
            return None
        self.frame_offset = self.offset
        self.synced_offset = header.synced_offset
        self.offset += FRAME_HEADER_BYTES + header.body_bytes
        return header, body

    async def raise_unless_torn(self, *, may_be_cut: bool) -> None:
        """Raises WalCorrupted unless the invalid frame at `offset` could be a torn, unsynced write.

        With `may_be_cut`, a write may be torn at any byte rather than only at sector boundaries, so only a later frame
        can prove corruption.
        """
        if not may_be_cut:
            await self._raise_if_fully_written(self.offset)
        await self._raise_if_synced(self.offset)

    async def _raise_if_fully_written(self, offset: int) -> None:
        """Raises WalCorrupted if the invalid part of the frame at `offset` reached the file completely."""
        head = await self._read_buffered(offset, FRAME_HEADER_BYTES)
        if len(head) != FRAME_HEADER_BYTES:
            return
        if not await self._is_fully_written(head, offset):
            return
        header = decode_frame_header(self._segment.header, offset, head)
        if header is None:
            raise WalCorrupted(self._segment.path, offset, "a frame's header is damaged")
        if header.body_bytes > self._frame_bytes_max:
            raise WalCorrupted(self._segment.path, offset, "a frame is longer than the limit; was it lowered?")
        frame_bytes = FRAME_HEADER_BYTES + header.body_bytes
        frame = await self._read_buffered(offset, frame_bytes)
        if len(frame) != frame_bytes:
            return
        if await self._is_fully_written(frame, offset):
            raise WalCorrupted(self._segment.path, offset, "a frame's checksum is wrong")

    async def _raise_if_synced(self, invalid_offset: int) -> None:
        """Raises WalCorrupted if a later frame records that the frame at `invalid_offset` had been synced."""
        position = invalid_offset + FRAME_ALIGNMENT
        while position < self._segment.size:
            chunk = await self._file.pread(READ_BYTES + FRAME_HEADER_BYTES, position)
            magic_at = chunk.find(FRAME_MAGIC)
            while 0 <= magic_at < READ_BYTES:
                frame_position = position + magic_at
                header = decode_frame_header(
                    self._segment.header, frame_position, chunk[magic_at : magic_at + FRAME_HEADER_BYTES]
                )
                if header is not None and header.synced_offset > invalid_offset:
                    raise WalCorrupted(
                        self._segment.path,
                        invalid_offset,
                        f"a synced frame is damaged, as the frame at {frame_position} proves",
                    )
                magic_at = chunk.find(FRAME_MAGIC, magic_at + 1)
            position += READ_BYTES

    async def _is_fully_written(self, data: bytes, offset: int) -> bool:
        """Returns whether all of `data`, a frame or a frame header at `offset`, reached the file.

        A power loss drops whole sectors. A short write stops at any byte, and leaves the padding from there to the end
        of the file, whereas a complete frame ends with a nonzero byte.
        """
        if has_zeroed_sector(data, offset):
            return False
        if data[-1]:
            return True
        for position in range(offset + len(data), self._segment.size, READ_BYTES):
            if any(await self._read_buffered(position, READ_BYTES)):
                return True
        return False

    async def _read_buffered(self, offset: int, length: int) -> bytes:
        start = offset - self._buffer_offset
        if start < 0 or start + length > len(self._buffer):
            self._buffer = await self._file.pread(max(READ_BYTES, length), offset)
            self._buffer_offset = offset
            start = 0
        return self._buffer[start : start + length]
