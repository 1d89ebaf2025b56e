"""All logs of one owner, in one directory.

The owner has its own write-ahead log, the Raft log, and applies it with `Log.append`, which only buffers the data. The
owner periodically takes a checkpoint:

    checkpoint = store.capture_checkpoint()   # in the same event-loop iteration as the rest of its state
    await store.persist()
    ...                                  # stores `checkpoint.states` durably, with the matching log index
    await store.finish_checkpoint(checkpoint)

After a crash, the owner opens the store with the states from its last checkpoint. File contents beyond those states are
truncated, and replayed from the write-ahead log.
"""

from collections.abc import AsyncIterable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from runtime import Disk
from storage.log.framing import Framing
from storage.log.log import Log
from storage.log.reading import LogCorrupted, RemoteSegmentRead, SegmentNotLocal, SegmentReader
from storage.log.segment import EMPTY_EXTENT, LogOptions, LogState, Segment, SegmentExtent, validate_log_state
from storage.log.writer import LogWriter
from storage.open_files import FilePool

INCOMING_SUFFIX = ".incoming"


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The segment metadata of all logs at one point in time, and the files that it makes obsolete."""

    states: Mapping[str, LogState]
    obsolete: tuple[str, ...]
    """Files that can be removed once this checkpoint is durable."""


class MissingSegment(NamedTuple):
    """A segment, or the end of one, that must be fetched from a peer."""

    log: str
    segment: Segment
    position: int
    """The byte offset in the segment from which to fetch. Earlier bytes are already stored locally."""


class LogStore:
    """Creates, opens, persists and drops logs. Construct it with `open`."""

    def __init__(self, disk: Disk, files: FilePool, reader: SegmentReader, writer: LogWriter) -> None:
        self._disk = disk
        self._files = files
        self._reader = reader
        self._writer = writer
        self.logs: dict[str, Log] = {}
        self.directory = reader.directory
        """The directory of the segment files. Sealed segments may be read directly after `pause`."""
        self.persist = writer.persist
        self.pause = writer.write
        self.close = writer.close

    @staticmethod
    async def open(
        disk: Disk,
        directory: str,
        framing: Framing,
        states: Mapping[str, LogState],
        *,
        memory_bytes_max: int = 64 << 20,
        index_bytes_max: int = 8 << 20,
        files_max: int = 128,
        elsewhere: RemoteSegmentRead | None = None,
    ) -> "LogStore":
        """Opens the logs in `states` as of a checkpoint, and removes all other files in the directory.

        With `elsewhere`, sealed segments may be missing locally and are read from a peer; see `remove_local_copies`.
        `memory_bytes_max` limits unwritten batches plus the cache of recently written ones. Raises OSError.
        """
        await disk.make_directory(directory)
        parent = directory
        while parent:
            # Any ancestor directory may be new, and its entry is stored in its parent.
            parent = parent.rpartition("/")[0]
            await disk.sync_directory(parent or ".")
        files = FilePool(disk, files_max)
        reader = SegmentReader(disk, directory, files, framing, index_bytes_max)
        reader.read_remote = elsewhere
        store = LogStore(disk, files, reader, LogWriter(disk, files, reader, memory_bytes_max))
        for unknown in await store._open_logs(states):
            await disk.remove(f"{directory}/{unknown}")
        return store

    @property
    def corrupt_segments(self) -> list[LogCorrupted]:
        """The segments found to be missing or corrupt and not yet reinstalled. Their logs still accept appends, but
        should be read from a peer.
        """
        corruptions = self._reader.corruptions
        for path, damage in tuple(corruptions.items()):
            log = self.logs.get(damage.log)
            segments = () if log is None else log.capture_state().segments
            is_in_use = any(self._reader.path(damage.log, segment) == path for segment in segments)
            if not is_in_use:
                del corruptions[path]
        return list(corruptions.values())

    async def verify_log(self, name: str) -> None:
        """Verifies all local sealed segments of a log, and records corruption in `corrupt_segments`. Raises OSError."""
        for segment in self.local_segments(name):
            try:
                await self._reader.scan(name, segment, check=True)
            except LogCorrupted as damage:
                self._reader.corruptions[damage.path] = damage

    async def verify_segment(self, name: str, segment: Segment) -> None:
        """Verifies a segment that this or another replica has captured. Raises LogCorrupted and OSError."""
        try:
            await self._reader.scan(name, segment, check=True)
        except LogCorrupted:
            if name in self.logs:
                await self.verify_log(name)
            raise

    def create(self, name: str, options: LogOptions = LogOptions(), *, start: int = 0) -> Log:  # noqa: B008  # frozen
        """Creates an empty log. A name must never be reused, even after `drop`. Raises ValueError."""
        first = Segment(start, start)
        state = LogState(start, (first,), options)
        validate_log_state(name, state)
        if name in self.logs or first.data_name(name) in self._writer.obsolete:
            raise ValueError(f"the log name {name!r} is or was already in use")
        log = self.logs[name] = Log(name, state, self._writer, self._reader)
        return log

    def drop(self, name: str) -> None:
        """Drops a log. Its files are removed after the next checkpoint. Raises KeyError."""
        self.logs.pop(name).discard()

    def capture_checkpoint(self) -> Checkpoint:
        """Returns the start offset and segment list of every log. Store them only after `persist` has returned."""
        states = {name: log.capture_state() for name, log in self.logs.items()}
        return Checkpoint(states, tuple(self._writer.obsolete))

    async def finish_checkpoint(self, checkpoint: Checkpoint) -> None:
        """Removes the checkpoint's obsolete files, once `checkpoint.states` is durable. Raises SyncFailed."""
        for name, state in checkpoint.states.items():
            if name in self.logs:
                self.logs[name].save_index(state.segments[-1])
        await self._writer.remove(checkpoint.obsolete)
        # Also write the indexes, since this may be the last write before the process exits.
        await self._writer.write()

    @property
    def has_obsolete_files(self) -> bool:
        """Whether the next checkpoint will remove files."""
        return bool(self._writer.obsolete)

    def expect_reads_while(self, condition: Callable[[], bool]) -> None:
        """Declares when new batches are likely to be read. At other times, large writes bypass the page cache."""
        self._writer.expects_reads = condition

    @property
    def must_pause(self) -> bool:
        """Returns whether the caller should await `pause` before it appends more batches."""
        return self._writer.must_pause

    # Segments stored only on peers

    def local_segments(self, name: str) -> list[Segment]:
        return [segment for segment in self._sealed_segments(name) if not self._is_remote(name, segment)]

    def _sealed_segments(self, name: str) -> tuple[Segment, ...]:
        return self.logs[name].capture_state().segments[:-1]

    @property
    def remote_segments(self) -> dict[str, list[Segment]]:
        """The sealed segments stored only on peers, by log name. `install_segment` makes one local again."""
        names = dict.fromkeys(self._reader.remote_paths.values())
        return {
            name: [segment for segment in self._sealed_segments(name) if self._is_remote(name, segment)]
            for name in names
        }

    def size_bytes(self, name: str) -> int:
        segments = self.logs[name].capture_state().segments
        return sum(segment.size_bytes for segment in segments if not self._is_remote(name, segment))

    def _is_remote(self, name: str, segment: Segment) -> bool:
        return self._reader.path(name, segment) in self._reader.remote_paths

    async def remove_local_copies(self, name: str, segments: Sequence[Segment]) -> None:
        """Removes the local files of sealed segments, which are then read from peers. Raises SyncFailed."""
        self._reader.remote_paths.update((self._reader.path(name, segment), name) for segment in segments)
        names = [segment.data_name(name) for segment in segments]
        self._writer.obsolete.update(dict.fromkeys(names))
        await self._writer.remove(tuple(names))

    # Copying from a peer. Equal segments have identical bytes on all replicas.

    def missing_segments(self, states: Mapping[str, LogState]) -> list[MissingSegment]:
        """Returns the segments that must be copied here before the logs can be restored. Raises ValueError."""
        missing: list[MissingSegment] = []
        for name, state in states.items():
            validate_log_state(name, state)
            local_segments = self._intact_segments(name)
            for segment in state.segments:
                local = local_segments.get(segment.data_name(name))
                if not segment.size_bytes or local == segment:
                    continue
                position = 0
                if local is not None and local.size_bytes < segment.size_bytes:
                    position = local.size_bytes
                missing.append(MissingSegment(name, segment, position))
        return missing

    def _intact_segments(self, name: str) -> dict[str, Segment]:
        """Returns a log's segments by file name, excluding those known to be corrupt."""
        log = self.logs.get(name)
        if log is None:
            return {}
        corruptions = self._reader.corruptions
        segments = log.capture_state().segments
        intact = (segment for segment in segments if self._reader.path(name, segment) not in corruptions)
        return {segment.data_name(name): segment for segment in intact}

    async def read_segment(self, name: str, segment: Segment, position: int, length: int) -> bytes:
        """Reads a chunk of a captured segment for a peer. Returns empty bytes at the end of the segment.

        Raises OSError: FileNotFoundError if the segment was removed, or SegmentNotLocal if only other peers store it.
        """
        if self._is_remote(name, segment):
            raise SegmentNotLocal(f"{name} at {segment.first_offset} is not kept here")
        log = self.logs.get(name)
        if log is not None and log.has_unwritten_data:
            await self._writer.write()
        length = min(length, segment.size_bytes - position)
        return await self._files.read(self._reader.path(name, segment), length, position)

    async def install_segment(
        self, name: str, segment: Segment, pieces: AsyncIterable[bytes], position: int = 0
    ) -> None:
        """Receives a segment's contents from `position` onward, verifies the segment and makes it durable.

        The segment replaces a corrupt one, or is unused until `restore` or `Log.replace` refers to it. `position` is 0
        or comes from `missing_segments`. Raises LogCorrupted if the contents do not match `segment`, ValueError and
        OSError.
        """
        # A valid state ends with an active segment.
        empty_active = Segment(segment.end, segment.end)
        validate_log_state(name, LogState(segment.first_offset, (segment, empty_active)))
        path = self._reader.path(name, segment)
        known = EMPTY_EXTENT
        if position:
            # Append to the local file. After a crash, the added bytes are truncated again.
            local = self._intact_segments(name).get(segment.data_name(name))
            if local is not None:
                known = local.extent
            if known.size_bytes != position:
                raise ValueError(f"{name}: there are not {position} bytes of {segment}")
            await self._writer.write()
        else:
            path += INCOMING_SUFFIX
            await self._files.replace(path, b"")
        async for chunk in pieces:
            if position + len(chunk) > segment.size_bytes:
                raise self._reader.corruption_error(
                    name, segment, position, "received more bytes than the segment's size"
                )
            await self._files.write(path, [chunk], position, len(chunk))
            position += len(chunk)
        await self.install_file(name, segment, path, known)

    async def install_file(self, name: str, segment: Segment, path: str, known: SegmentExtent = EMPTY_EXTENT) -> None:
        """Verifies a file in the store's directory, skipping the `known` prefix, and makes it the segment's file.

        Raises LogCorrupted if the contents do not match, and OSError.
        """
        target = self._reader.path(name, segment)
        await self._reader.scan(name, segment, path=path, known=known, check=True)
        await self._writer.install_file(path, target, segment.size_bytes)
        self._reader.corruptions.pop(target, None)
        self._reader.remote_paths.pop(target, None)

    async def restore(self, states: Mapping[str, LogState]) -> None:
        """Replaces all logs with those of a peer's checkpoint. All its segments must be installed (see
        `missing_segments`).

        No appends may run concurrently, and existing `Log` objects become invalid. The owner must store `states` as its
        next checkpoint. Raises OSError.
        """
        await self._writer.write()
        for unneeded in await self._open_logs(states):
            self._writer.obsolete[unneeded] = None

    async def _open_logs(self, states: Mapping[str, LogState]) -> list[str]:
        """Opens the logs, and returns the names of the files that belong to none of them."""
        for name, state in states.items():
            validate_log_state(name, state)
        self.logs = {name: Log(name, state, self._writer, self._reader) for name, state in states.items()}
        corruptions = self._reader.corruptions
        remote_paths = self._reader.remote_paths
        corruptions.clear()
        remote_paths.clear()
        unknown = dict.fromkeys(await self._disk.list(self._reader.directory))
        for name, state in states.items():
            for segment in state.segments:
                if not segment.size_bytes:
                    continue
                is_sealed = segment is not state.segments[-1]
                if segment.data_name(name) in unknown:
                    if not is_sealed:
                        await self._truncate_to_checkpoint(name, segment)
                elif is_sealed and self._reader.read_remote is not None:
                    remote_paths[self._reader.path(name, segment)] = name
                else:
                    damage = self._reader.corruption_error(name, segment, 0, "the file is missing")
                    corruptions[damage.path] = damage
                unknown.pop(segment.data_name(name), None)
                unknown.pop(segment.index_name(name), None)
        return list(unknown)

    async def _truncate_to_checkpoint(self, name: str, segment: Segment) -> None:
        path = self._reader.path(name, segment)
        # Read one byte past the expected end: a small read is cheaper than querying the size.
        last_bytes = await self._files.read(path, 2, segment.size_bytes - 1)
        if not last_bytes:
            self._reader.corruptions[path] = self._reader.corruption_error(
                name, segment, segment.size_bytes, "the file is cut short"
            )
        elif len(last_bytes) > 1:
            await self._files.truncate(path, segment.size_bytes)
