"""Serializes the entire state as a stream of frames, and reads it back. The format is in
proto/orrery/kv/v1/snapshot.proto.

A snapshot is consistent while commands continue to be applied: the engine provides a snapshot of the records,
compaction is pinned so that the index can still determine which are logically present, and the small remainder (leases,
members) is copied immediately. Replicas in the same logical state write the same bytes, regardless of how much garbage
each has reclaimed.
"""

from collections.abc import AsyncIterator, Iterator, Mapping
from struct import Struct

from google.protobuf.message import DecodeError

from cluster.pb.orrery.kv.v1 import snapshot_pb2 as pb
from cluster.pb.orrery.kv.v1.command_pb2 import MemberAttributes
from cluster.pb.orrery.kv.v1.snapshot_pb2 import LeaseTable as LeaseTableMessage
from services.kv.mvcc.leases import TTL_MAX_S, Lease, LeaseTable
from services.kv.mvcc.revision import is_record_key, revision_start_key
from services.kv.mvcc.store import MvccStore, RecordStorage
from storage.engine import Snapshot

FORMAT_VERSION = 1
FRAME_BYTES_TARGET = 256 * 1024
"""The size in bytes at which a snapshot frame is closed. A single record may exceed it."""
FRAME_BYTES_MAX = 64 * 1024 * 1024
LEASES_PER_FRAME = 4096
RECORD_COST_BYTES = 100
"""Overhead added to each record's size, so that a frame of tiny records is also quick to build."""

_LENGTH = Struct(">I")


def write_snapshot(store: MvccStore, members: Mapping[int, MemberAttributes]) -> Iterator[bytes]:
    """Returns the chunks of a snapshot taken at this call. The caller must exhaust or close the iterator."""
    header = pb.SnapshotHeader(
        version=FORMAT_VERSION,
        revision=store.revision,
        compact_revision=store.compact_revision,
        lessor_epoch=store.leases.epoch,
    )
    frames = [pb.SnapshotFrame(header=header)]
    leases = [
        LeaseTableMessage.Lease(id=lease.id, ttl_s=lease.ttl_s, remaining_ttl_s=lease.remaining_ttl_s)
        for lease in store.leases
    ]
    for start in range(0, len(leases), LEASES_PER_FRAME):
        table = LeaseTableMessage(leases=leases[start : start + LEASES_PER_FRAME])
        frames.append(pb.SnapshotFrame(leases=table))
    if members:
        sorted_members = [members[member_id] for member_id in sorted(members)]
        frames.append(pb.SnapshotFrame(members=pb.MemberTable(members=sorted_members)))
    # Capture the state now, rather than when the first chunk is requested.
    store.pin_revision()
    return _SnapshotChunks(store, _snapshot_frames(store, frames, len(leases), len(members)))


def encode_frame(frame: pb.SnapshotFrame) -> bytes:
    """Serializes a snapshot frame and prefixes it with its length."""
    data = frame.SerializeToString()
    return _LENGTH.pack(len(data)) + data


def decode_chunk(chunk: bytes) -> pb.SnapshotFrame:
    """Decodes the frame in a snapshot chunk. Raises DecodeError."""
    return pb.SnapshotFrame.FromString(chunk[_LENGTH.size :])


class _SnapshotChunks(Iterator[bytes]):
    """An iterator of snapshot chunks that unpins the store exactly once, even if iteration never starts."""

    def __init__(self, store: MvccStore, frames: Iterator[pb.SnapshotFrame]) -> None:
        self._store: MvccStore | None = store
        """The pinned store, or None once the iterator is closed."""
        self._snapshot_frames = frames

    def __next__(self) -> bytes:
        try:
            frame = next(self._snapshot_frames)
        except StopIteration:
            self.close()
            raise
        return encode_frame(frame)

    def close(self) -> None:
        """Releases the snapshot's pin on the store, so that compaction can remove old revisions. Idempotent."""
        if self._store is not None:
            self._store.unpin_revision()
            self._store = None
            self._snapshot_frames = iter(())

    def __del__(self) -> None:
        self.close()


def _snapshot_frames(
    store: MvccStore, leading_frames: list[pb.SnapshotFrame], leases: int, members: int
) -> Iterator[pb.SnapshotFrame]:
    compact_revision = store.compact_revision
    snapshot = store.engine.snapshot()
    end = revision_start_key(store.revision + 1)

    def generate() -> Iterator[pb.SnapshotFrame]:
        yield from leading_frames
        revisions = 0
        size = 0
        frame = pb.Revisions()
        for key, record in records_after_compaction(store, snapshot, end, compact_revision):
            frame.keys.append(key)
            frame.values.append(record)
            revisions += 1
            size += len(record) + RECORD_COST_BYTES
            if size >= FRAME_BYTES_TARGET:
                yield pb.SnapshotFrame(revisions=frame)
                frame = pb.Revisions()
                size = 0
        if frame.keys:
            yield pb.SnapshotFrame(revisions=frame)
        yield pb.SnapshotFrame(trailer=pb.SnapshotTrailer(revisions=revisions, leases=leases, members=members))
        snapshot.close()

    return generate()


def records_after_compaction(
    store: MvccStore, snapshot: Snapshot, end: bytes, compact_revision: int
) -> Iterator[tuple[bytes, bytes]]:
    """Returns the records below key `end` that survive compaction at `compact_revision`. Pin the store first."""
    return (pair for pair in snapshot.scan(None, end) if store.survives_compaction(*pair, compact_revision))


class SnapshotReader:
    """Builds a new store from snapshot bytes, split at any boundaries. Raises ValueError for invalid input.

    Existing state is not modified: the caller installs the result of `finish`.
    """

    def __init__(self, engine: RecordStorage) -> None:
        self._store = MvccStore(engine, LeaseTable())
        self._members: dict[int, MemberAttributes] = {}
        self._buffer = bytearray()
        self._revisions = 0
        self._has_header = False
        self._has_trailer = False

    def feed(self, chunk: bytes) -> None:
        buffer = self._buffer
        buffer += chunk
        while len(buffer) >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer)
            if length > FRAME_BYTES_MAX:
                raise ValueError("a frame of the snapshot is too long")
            if len(buffer) < _LENGTH.size + length:
                return
            data = bytes(buffer[_LENGTH.size : _LENGTH.size + length])
            del buffer[: _LENGTH.size + length]
            try:
                self._apply_frame(pb.SnapshotFrame.FromString(data))
            except DecodeError as error:
                raise ValueError("a frame of the snapshot cannot be decoded") from error

    def finish(self) -> tuple[MvccStore, dict[int, MemberAttributes]]:
        """Returns the store and the members, after the last chunk."""
        if not self._has_trailer or self._buffer:
            raise ValueError("the snapshot is cut off")
        self._store.attach_leases(key for key, _ in self._store.live.items())
        return self._store, self._members

    def _apply_frame(self, frame: pb.SnapshotFrame) -> None:
        part = frame.WhichOneof("part")
        is_in_order = part != "header" if self._has_header else part == "header"
        if self._has_trailer or not is_in_order:
            raise ValueError(f"a snapshot's frame in the wrong place: {part}")
        if part == "header":
            self._apply_header(frame.header)
        elif part == "leases":
            for lease in frame.leases.leases:
                if lease.id == 0 or lease.ttl_s > TTL_MAX_S or self._store.leases.get(lease.id) is not None:
                    raise ValueError("the snapshot has an invalid lease")
                self._store.leases.add(Lease(lease.id, lease.ttl_s, lease.remaining_ttl_s))
        elif part == "members":
            for member in frame.members.members:
                self._members[member.id] = member
        elif part == "revisions":
            self._apply_revisions(frame.revisions)
        elif part == "trailer":
            counts = (self._revisions, len(self._store.leases), len(self._members))
            if counts != (frame.trailer.revisions, frame.trailer.leases, frame.trailer.members):
                raise ValueError("the snapshot's contents do not match its trailer")
            self._has_trailer = True

    def _apply_header(self, header: pb.SnapshotHeader) -> None:
        if header.version != FORMAT_VERSION:
            raise ValueError(f"snapshot format {header.version} is not known here")
        if header.revision < 1 or not -1 <= header.compact_revision <= header.revision:
            raise ValueError("the snapshot's revisions are invalid")
        self._has_header = True
        self._store.init_revisions(header.revision, header.compact_revision)
        self._store.leases.epoch = header.lessor_epoch

    def _apply_revisions(self, revisions: pb.Revisions) -> None:
        if len(revisions.keys) != len(revisions.values):
            raise ValueError("keys and values of a frame do not match")
        for key, record in zip(revisions.keys, revisions.values, strict=True):
            if not is_record_key(key) or key < revision_start_key(1):
                raise ValueError("the snapshot has an invalid record key")
            self._store.load_record(key, record)
            self._revisions += 1


async def read_snapshot(
    engine: RecordStorage, chunks: AsyncIterator[bytes]
) -> tuple[MvccStore, dict[int, MemberAttributes]]:
    """Reads a snapshot into a new store on the empty `engine`. Raises ValueError."""
    reader = SnapshotReader(engine)
    async for chunk in chunks:
        reader.feed(chunk)
    return reader.finish()
