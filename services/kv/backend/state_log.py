"""An in-memory state with an on-disk log of its changes: a `cluster.replica.interface.DurableState`.

Writing the full state at every Raft log compaction would cost time proportional to its size. Records are immutable and
the newest have the greatest keys, so the changes since the last checkpoint are the tail of the engine. Only that tail
is written, and startup reads it back in write order.

The log (`storage.wal`) holds groups of frames:

    Begin           whether the group adds to the earlier ones or replaces them
    RowsFrame       records and their key index rows, sorted by key, so that loading needs no parsing
    LeasesFrame     leases that were granted, ended, or given a new TTL
    Commit          the Raft log index of the group, the revisions, and the remaining state

A group without its Commit was interrupted by a crash and is ignored. Records that a compaction removed from memory stay
in the log until they outweigh the live data; then a full group replaces all earlier ones.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import TypeAlias

import msgspec
from google.protobuf.message import DecodeError

from cluster.pb.orrery.kv.v1.command_pb2 import MemberAttributes
from cluster.telemetry.series import Distribution
from runtime import Disk, Runtime
from runtime.decode_errors import DECODE_ERRORS
from runtime.process import gc_paused
from services.kv.backend.records import BatchedRecords
from services.kv.backend.state import COMMIT_BUCKETS_S, DamagedState
from services.kv.mvcc.index_builder import IndexRows, KeyIndexBuilder, batch_records
from services.kv.mvcc.leases import Lease, LeaseTable
from services.kv.mvcc.revision import is_tombstone, revision_start_key
from services.kv.mvcc.snapshots import read_snapshot
from services.kv.mvcc.store import MvccStore
from storage.atomic_file import replace_file
from storage.engine import EngineMetric, Snapshot
from storage.garbage import is_worth_rewriting
from storage.memory import MemoryEngine
from storage.wal import Wal, WalCorrupted
from structures.btree import BTreeBuilder

FORMAT_VERSION = 2
REMOVAL_MARKER_FILE = "removed"
"""The name of the marker file whose presence makes all other files in the directory obsolete."""
SEGMENT_BYTES = 16 << 20
"""The segment size of the state log in bytes. Only entire segments are dropped."""
APPEND_BYTES = 1 << 20
"""Number of bytes that are buffered before they are appended to the log in one write."""
FRAME_ROWS = 4000
"""The maximum rows in one state log frame, which limits sorting and writing to a few milliseconds."""
FRAME_LEASES_MAX = 20_000
GARBAGE_ROWS_MIN = 100_000
"""The number of obsolete rows that the state log may hold without cleanup, however small the state is."""
GARBAGE_BYTES_MIN = 32 << 20
"""The bytes of obsolete data that the state log may hold without cleanup, however small the state is."""
RECLAIM_RECORDS_PER_ENTRY = 8
"""The number of compacted records to scan for deletion per applied log entry."""


class BeginFrame(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The state log frame that starts an atomic group of frames."""

    version: int
    whole: bool
    """Whether this group of frames holds the full state and, once complete, replaces all earlier groups."""


class RowsFrame(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A log frame with kv records in revision order, and their index rows sorted by user key."""

    rows: IndexRows
    records: list[bytes]
    places: list[int]
    """The index in `rows` of each record's row, in the order of `records`."""

    @property
    def names(self) -> list[bytes]:
        return [self.rows.names[place] for place in self.places]


class LeasesFrame(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Granted leases as (ID, TTL, remaining TTL) in seconds, and the IDs of ended leases."""

    granted: list[tuple[int, int, int]]
    ended: list[int]


class CommitFrame(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The state log frame that ends an atomic group. It holds all state other than records and leases."""

    index: int
    revision: int
    compact_revision: int
    lessor_epoch: int
    note: bytes
    members: list[bytes]
    """The members' attributes, each a serialized MemberAttributes."""


Frame: TypeAlias = BeginFrame | RowsFrame | LeasesFrame | CommitFrame

_encode = msgspec.msgpack.Encoder().encode
_decoder: msgspec.msgpack.Decoder[Frame] = msgspec.msgpack.Decoder(Frame)


class LoggedMemoryEngine(MemoryEngine):
    """In-memory kv records. Compacted tombstones are kept until the state log has recorded their removal."""

    __slots__ = ("copy", "removed_bytes", "removed_tombstones")

    def __init__(self) -> None:
        super().__init__()
        self.copy: BatchedRecords | None = None
        """The engine to which records are being moved, or None. Removals are also applied to that engine."""
        self.removed_tombstones: dict[bytes, bytes] = {}
        """Tombstones that a compaction removed since the log was last written."""
        self.removed_bytes = 0
        """The size of the records that compactions removed since the log was last rewritten."""

    def delete(self, key: bytes) -> None:
        if is_tombstone(key):
            self.removed_tombstones[key] = self.get(key) or b""
        if self.copy is not None:
            self.copy.delete(key)
        size_bytes = self._size_bytes
        super().delete(key)
        self.removed_bytes += size_bytes - self._size_bytes

    def scan_with_tombstones(self, low: bytes | None, high: bytes) -> tuple[Snapshot, Iterator[tuple[bytes, bytes]]]:
        """Returns a snapshot and its records with low <= key < high, merged with the removed tombstones in
        that range.
        """
        snapshot = self.snapshot()
        records = snapshot.scan(low, high)
        if low is None or not self.removed_tombstones:
            return snapshot, records
        tombstones = sorted((key, record) for key, record in self.removed_tombstones.items() if low <= key < high)
        return snapshot, merge(records, tombstones)


class LoggedState:
    """A member's key-value state, held in memory and persisted in an append-only log of changes."""

    def __init__(self, wal: Wal, runtime: Runtime, replay: "_LogReplay", store: MvccStore) -> None:
        """Creates the state from `replay`, the result of replaying the log. Callers use `open` instead."""
        commit = replay.commit
        self.commits = Distribution(COMMIT_BUCKETS_S)
        self.store = store
        self.members = replay.members
        self.index = commit.index
        self.replica_metadata = commit.note
        self.wal = wal
        self._clock = runtime.clock
        self._index = commit.index
        """The applied Raft log index that the next commit records."""
        self._note: Callable[[], bytes] = lambda: commit.note
        """A function that returns the replica's metadata as of `_index`."""
        self._leases_changed: dict[int, None] = {}
        self._written_revision = commit.revision
        self._written_rows = replay.rows
        """The number of record and lease rows in the log, including garbage."""
        self._must_rewrite = False
        """Whether `mark_garbage` has requested that the next `persist` write the full state."""
        self._writing = asyncio.Lock()

    @staticmethod
    async def open(
        runtime: Runtime,
        directory: str,
        *,
        keep: bool = True,
        progress: Callable[[int, int], None] = lambda done, total: None,
    ) -> "LoggedState":
        """Opens the state log and loads its state; if `keep` is false, deletes the log first.

        `progress` is called with the bytes read and the total bytes. Raises DamagedState, OSError.
        """
        if not keep:
            await remove_state_log(runtime.disk, directory)
        try:
            wal, records = await Wal.open(
                runtime.disk, directory, random=runtime.random, clock=runtime.clock, segment_bytes_max=SEGMENT_BYTES
            )
            replay = _LogReplay()
            bytes_read = 0
            with gc_paused():
                async for _, payload in records:
                    await replay.apply_frame(_decoder.decode(payload))
                    bytes_read += len(payload)
                    progress(bytes_read, wal.bytes_total)
                store = await replay.build_store()
        except WalCorrupted as damage:
            raise DamagedState(str(damage)) from damage
        except (*DECODE_ERRORS, DecodeError, ValueError, IndexError) as error:
            raise DamagedState(f"the log of the state has invalid content: {error}") from error
        return LoggedState(wal, runtime, replay, store)

    # ---- for the state machine

    def mark_lease_dirty(self, lease_id: int) -> None:
        self._leases_changed[lease_id] = None

    def mark_member_dirty(self, member_id: int) -> None:
        """Does nothing, because every commit writes all members."""

    async def read_snapshot(self, chunks: AsyncIterator[bytes]) -> tuple[MvccStore, dict[int, MemberAttributes]]:
        """Reads a snapshot. `commit_restore` then durably replaces the old state with it. Raises ValueError."""
        self.store, self.members = await read_snapshot(LoggedMemoryEngine(), chunks)
        return self.store, self.members

    def metrics(self) -> Iterable[EngineMetric]:
        yield EngineMetric("kv_state_log_bytes", "Size of the state log in bytes.", self.wal.bytes_total)
        yield EngineMetric("kv_state_log_rows", "Rows in the state log, including garbage.", self._written_rows)

    # ---- DurableState

    def record_applied(self, index: int, note: Callable[[], bytes]) -> None:
        if index > self._index:
            self.store.reclaim_history(RECLAIM_RECORDS_PER_ENTRY * (index - self._index))
        self._index = index
        self._note = note

    async def commit_restore(self, index: int, note: bytes) -> None:
        """Durably replaces the old state with the restored one."""
        self._index = index
        self._note = lambda: note
        await self._write_frame_group(whole=True)

    async def persist(self) -> None:
        await self._write_frame_group(whole=self._must_rewrite or self._is_mostly_garbage())

    def mark_garbage(self) -> bool:
        """Makes the next `persist` rewrite the log if enough of it has been compacted. Returns whether it will."""
        garbage_bytes = min(self.engine.removed_bytes, self.wal.bytes_total)
        self._must_rewrite = is_worth_rewriting(garbage_bytes, garbage_bytes + self.engine.size_bytes)
        return self._must_rewrite

    @property
    def must_pause(self) -> bool:
        """Whether applying must pause for the disk: always False, because only `persist` writes to it."""
        return False

    async def pause(self) -> None:
        """Does nothing: this backend never delays the caller."""

    async def close(self) -> None:
        """Closes the log without making pending changes durable. Call `persist` first to keep them."""
        await self.wal.close()

    def _is_mostly_garbage(self) -> bool:
        engine = self.engine
        live_rows = engine.count + len(self.store.leases)
        has_excess_rows = self._written_rows > 2 * live_rows + GARBAGE_ROWS_MIN
        has_excess_bytes = self.wal.bytes_total > 2 * engine.size_bytes + GARBAGE_BYTES_MIN
        return has_excess_rows or has_excess_bytes

    @property
    def engine(self) -> LoggedMemoryEngine:
        engine = self.store.engine
        assert isinstance(engine, LoggedMemoryEngine)
        return engine

    async def _write_frame_group(self, *, whole: bool) -> None:
        """Appends the changes since the last group or, if `whole`, the full state, which replaces earlier groups."""
        begin_s = self._clock.monotonic_s()
        async with self._writing:
            # Capture a consistent state before the first await, because later batches may be applied during the write.
            store = self.store
            first_lsn = self.wal.next_lsn
            leases_changed, self._leases_changed = self._leases_changed, {}
            lease_ids = [lease.id for lease in store.leases] if whole else leases_changed
            leases = _build_lease_frames(store.leases, lease_ids)
            commit = CommitFrame(
                self._index,
                store.revision,
                store.compact_revision,
                store.leases.epoch,
                self._note(),
                [member.SerializeToString() for member in self.members.values()],
            )
            rows = 0
            engine = self.engine
            low = None if whole else revision_start_key(self._written_revision + 1)
            high = revision_start_key(commit.revision + 1)
            snapshot, records = engine.scan_with_tombstones(low, high)
            removed_tombstones, engine.removed_tombstones = engine.removed_tombstones, {}
            if whole:
                self.wal.start_new_segment()
                self._must_rewrite = False
                engine.removed_bytes = 0
            try:
                frames = [_encode(BeginFrame(FORMAT_VERSION, whole))]
                async for frame in _iter_rows_frames(records):
                    frames.append(_encode(frame))
                    rows += len(frame.records)
                    if sum(map(len, frames)) >= APPEND_BYTES:
                        await self.wal.append(frames)
                        frames = []
                await self.wal.append([*frames, *map(_encode, leases), _encode(commit)])
            except BaseException:
                # Restore the pending changes for the next attempt.
                self._leases_changed = leases_changed | self._leases_changed
                engine.removed_tombstones = removed_tombstones | engine.removed_tombstones
                raise
            finally:
                snapshot.close()
            rows += sum(len(frame.granted) + len(frame.ended) for frame in leases)
            self._written_revision = commit.revision
            self._written_rows = rows if whole else self._written_rows + rows
            if whole:
                await self.wal.drop_before(first_lsn)
        self.commits.add(self._clock.monotonic_s() - begin_s)


class _LogReplay:
    """Rebuilds the store at startup by replaying the frames of the state log."""

    def __init__(self) -> None:
        self.commit = CommitFrame(index=0, revision=1, compact_revision=-1, lessor_epoch=0, note=b"", members=[])
        self.members: dict[int, MemberAttributes] = {}
        self.rows = 0
        self._group: list[Frame] = []
        """The frames since the last Begin, which take effect at the Commit. Empty outside a group."""
        self._reset()

    def _reset(self) -> None:
        self.rows = 0
        self._index = KeyIndexBuilder()
        self._records: BTreeBuilder[bytes, bytes] = BTreeBuilder()
        self._records_bytes = 0
        self._leases: dict[int, tuple[int, int, int]] = {}

    async def apply_frame(self, frame: Frame) -> None:
        """Replays the next frame of the state log. Raises ValueError if the log is invalid."""
        if isinstance(frame, BeginFrame):
            if frame.version != FORMAT_VERSION:
                raise ValueError(f"the log of the state has format {frame.version}; known is {FORMAT_VERSION}")
            self._group = []
        elif not self._group:
            # The log was truncated in the middle of an obsolete group.
            return
        self._group.append(frame)
        if isinstance(frame, CommitFrame):
            group, self._group = self._group, []
            await self._apply_group(group)
            self.commit = frame

    async def _apply_group(self, group: list[Frame]) -> None:
        for frame in group:
            await asyncio.sleep(0)
            if isinstance(frame, RowsFrame):
                self._index.add(frame.rows)
                names = frame.names
                if names != sorted(names):
                    raise ValueError("records out of order")
                self._records.add(names, frame.records)
                self._records_bytes += sum(map(len, names)) + sum(map(len, frame.records))
                self.rows += len(frame.records)
            elif isinstance(frame, LeasesFrame):
                for lease_id, ttl_s, remaining_ttl_s in frame.granted:
                    self._leases[lease_id] = (lease_id, ttl_s, remaining_ttl_s)
                for lease_id in frame.ended:
                    self._leases.pop(lease_id, None)
                self.rows += len(frame.granted) + len(frame.ended)
            elif isinstance(frame, BeginFrame) and frame.whole:
                self._reset()

    async def build_store(self) -> MvccStore:
        """Returns the store as of the last commit. Raises ValueError."""
        commit = self.commit
        if commit.revision < 1 or not -1 <= commit.compact_revision <= commit.revision:
            raise ValueError("invalid revisions")
        engine = LoggedMemoryEngine.from_tree(self._records.finish(), self._records_bytes)
        store = MvccStore(engine, LeaseTable())
        store.restore_revisions(commit.revision, commit.compact_revision)
        store.leases.epoch = commit.lessor_epoch
        for lease in self._leases.values():
            store.leases.add(Lease(*lease))
        await self._index.finish(store)
        members = map(MemberAttributes.FromString, commit.members)
        self.members = {member.id: member for member in members}
        return store


async def list_files(disk: Disk, directory: str) -> list[str]:
    """Returns the names in a directory, or an empty list if it does not exist."""
    return await disk.list(directory) if await disk.exists(directory) else []


async def state_log_exists(disk: Disk, directory: str) -> bool:
    """Returns whether a state log exists. Completes the removal of a log that a crash left partly removed."""
    names = await list_files(disk, directory)
    if REMOVAL_MARKER_FILE in names:
        await remove_state_log(disk, directory)
        return False
    return bool(names)


async def remove_state_log(disk: Disk, directory: str) -> None:
    """Removes a state log."""
    if not await list_files(disk, directory):
        return
    # Mark the removal first, because a partial log could be mistaken for an older state.
    await replace_file(disk, f"{directory}/{REMOVAL_MARKER_FILE}", b"")
    # An earlier listing could contain the marker's temporary file, left by a crash and replaced just now.
    for name in await list_files(disk, directory):
        if name != REMOVAL_MARKER_FILE:
            await disk.remove(f"{directory}/{name}")
    await disk.sync_directory(directory)
    await disk.remove(f"{directory}/{REMOVAL_MARKER_FILE}")
    await disk.sync_directory(directory)


def _build_rows_frame(rows: IndexRows, records: list[bytes]) -> RowsFrame:
    by_key, places = rows.sorted_by_key()
    return RowsFrame(by_key, records, places)


async def _iter_rows_frames(records: Iterable[tuple[bytes, bytes]]) -> AsyncIterator[RowsFrame]:
    """Yields state log frames for `records`, with index rows sorted so that startup need not sort them."""
    rows = IndexRows([], [], [], [], [])
    frame_records = list[bytes]()
    size = 0
    for names, values in batch_records(records):
        rows.extend(IndexRows.from_records(names, values))
        frame_records += values
        size += sum(map(len, values))
        if len(frame_records) >= FRAME_ROWS or size >= APPEND_BYTES:
            yield _build_rows_frame(rows, frame_records)
            rows = IndexRows([], [], [], [], [])
            frame_records = []
            size = 0
        await asyncio.sleep(0)
    if frame_records:
        yield _build_rows_frame(rows, frame_records)


def _build_lease_frames(table: LeaseTable, changed: Iterable[int]) -> list[LeasesFrame]:
    frames = []
    ids = iter(changed)
    while part := list(islice(ids, FRAME_LEASES_MAX)):
        frame = LeasesFrame(granted=[], ended=[])
        for lease_id in part:
            lease = table.get(lease_id)
            if lease is None:
                frame.ended.append(lease_id)
            else:
                frame.granted.append((lease.id, lease.ttl_s, lease.remaining_ttl_s))
        frames.append(frame)
    return frames
