"""etcd's snapshot files: a bbolt database followed by its SHA-256.

    key     KeyValue records by revision, as in kv's own engine
    lease   leases by id, 8 bytes big-endian
    meta    finishedCompactRev and scheduledCompactRev, encoded as record keys; consistent_index

kv writes the member buckets empty, and does not import them. `auth/snapshot_buckets.py` converts the auth buckets.
"""

import hashlib
import os
from collections.abc import Generator, Iterator, Mapping
from functools import partial
from typing import BinaryIO, NamedTuple

from google.protobuf.message import DecodeError

from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from cluster.pb.orrery.kv.v1.snapshot_pb2 import LeaseTable, Revisions, SnapshotFrame, SnapshotHeader, SnapshotTrailer
from services.kv.mvcc.leases import TTL_MAX_S
from services.kv.mvcc.revision import is_record_key, is_tombstone, main_revision, record_key, revision_start_key
from services.kv.mvcc.snapshots import (
    FORMAT_VERSION,
    FRAME_BYTES_TARGET,
    LEASES_PER_FRAME,
    encode_frame,
    records_after_compaction,
)
from services.kv.mvcc.store import MvccStore
from storage.bolt import BadBoltFile, BoltFile, Records, write_file

COMPACTED = b"finishedCompactRev"
COMPACTING = b"scheduledCompactRev"
EMPTY = (b"alarm", b"auth", b"authRoles", b"authUsers", b"cluster", b"members", b"members_removed")
"""The buckets that are written without records, unless the caller supplies the auth buckets."""
SUM_BYTES = 32
"""The size of the SHA-256 checksum at the end of the file."""
SECTOR_BYTES = 512
"""The sector size. etcd's tools detect a trailing checksum from the file size modulo this value."""
READ_BYTES = 1 << 20
REVISION_MAX = 1 << 62
"""The highest accepted revision. It leaves room in an int64 for the revision bump of a restore."""


def write_etcd_file(
    store: MvccStore, index: int, auth: Mapping[bytes, list[tuple[bytes, bytes]]] | None = None
) -> Generator[bytes, None, None]:
    """Yields the store, which is at log index `index`, as chunks of an etcd snapshot file.

    An empty chunk lets the caller yield to other tasks. The caller must exhaust or close the iterator.
    """
    compact_revision = store.compact_revision
    end = revision_start_key(store.revision + 1)
    leases = []
    for lease in store.leases:
        lease_key = lease.id.to_bytes(8, "big", signed=True)
        leases.append((lease_key, _encode_lease(lease.id, lease.ttl_s, lease.remaining_ttl_s)))
    leases.sort()
    meta = [(b"consistent_index", index.to_bytes(8, "big"))]
    if compact_revision >= 0:
        meta.append((COMPACTED, record_key(compact_revision, 0)))
    store.pin_revision()
    snapshot = store.engine.snapshot()
    digest = hashlib.sha256()
    try:
        # Each bucket is a function that returns its records.
        buckets: dict[bytes, Records] = dict.fromkeys(EMPTY, tuple)
        buckets[b"key"] = partial(records_after_compaction, store, snapshot, end, compact_revision)
        buckets |= {b"lease": lambda: leases, b"meta": lambda: meta}
        buckets |= {name: records.copy for name, records in (auth or {}).items()}
        for chunk in write_file(buckets):
            digest.update(chunk)
            yield chunk
    finally:
        snapshot.close()
        store.unpin_revision()
    yield digest.digest()


def _encode_lease(lease_id: int, ttl_s: int, remaining_ttl_s: int) -> bytes:
    """Encodes a leasepb.Lease, which has the same fields as kv's lease message."""
    return LeaseTable.Lease(id=lease_id, ttl_s=ttl_s, remaining_ttl_s=remaining_ttl_s).SerializeToString()


def check_etcd_file(file: BinaryIO) -> None:
    """Verifies the SHA-256 checksum at the end of an etcd snapshot file. Raises BadBoltFile."""
    size = file.seek(0, os.SEEK_END)
    if size % SECTOR_BYTES != SUM_BYTES:
        raise BadBoltFile("the file has no checksum at its end; create it with `etcdctl snapshot save`")
    file.seek(0)
    digest = hashlib.sha256()
    remaining_bytes = size - SUM_BYTES
    while remaining_bytes:
        chunk = file.read(min(remaining_bytes, READ_BYTES))
        digest.update(chunk)
        remaining_bytes -= len(chunk)
    if file.read() != digest.digest():
        raise BadBoltFile("the file's checksum does not match its content")


class EtcdSnapshotSummary(NamedTuple):
    """The metadata of a snapshot file."""

    revision: int
    compact_revision: int
    """The revision up to which the store was compacted, or -1 if it was never compacted."""
    is_compacting: bool
    """Whether the snapshot was taken while etcd was still deleting compacted records."""


def summarize_etcd_file(file: BinaryIO) -> EtcdSnapshotSummary:
    """Returns the metadata of a snapshot file. Raises BadBoltFile."""
    database = BoltFile(file)
    meta = dict(database.records(b"meta"))
    finished = _parse_revision(meta[COMPACTED]) if COMPACTED in meta else -1
    scheduled = _parse_revision(meta[COMPACTING]) if COMPACTING in meta else -1
    # A compaction deletes records before it is marked as finished, so the history below the scheduled revision has
    # gaps. etcd itself resumes the compaction when it starts.
    compact_revision = max(finished, scheduled)
    last = max((_parse_revision(key) for key, _ in database.records(b"key")), default=1)
    return EtcdSnapshotSummary(
        revision=max(last, compact_revision),
        compact_revision=compact_revision,
        is_compacting=scheduled > finished,
    )


def read_etcd_file(file: BinaryIO) -> Iterator[bytes]:
    """Yields the file's content as chunks of a kv snapshot (`snapshots.py`).

    Raises BadBoltFile for any content that kv would reject when it starts.
    """
    summary = summarize_etcd_file(file)
    database = BoltFile(file)
    header = SnapshotHeader(
        version=FORMAT_VERSION, revision=summary.revision, compact_revision=summary.compact_revision
    )
    yield encode_frame(SnapshotFrame(header=header))
    leases = _read_leases(database)
    for start in range(0, len(leases), LEASES_PER_FRAME):
        yield encode_frame(SnapshotFrame(leases=LeaseTable(leases=leases[start : start + LEASES_PER_FRAME])))
    count = size = 0
    frame = Revisions()
    for key, record in _surviving_records(database, summary):
        frame.keys.append(key)
        frame.values.append(record)
        count += 1
        size += len(record)
        if size >= FRAME_BYTES_TARGET:
            yield encode_frame(SnapshotFrame(revisions=frame))
            frame = Revisions()
            size = 0
    yield encode_frame(SnapshotFrame(revisions=frame))
    yield encode_frame(SnapshotFrame(trailer=SnapshotTrailer(revisions=count, leases=len(leases))))


def _parse_revision(key: bytes) -> int:
    if not is_record_key(key) or main_revision(key) > REVISION_MAX:
        raise BadBoltFile(f"{key[:32].hex()} is not a valid revision")
    return main_revision(key)


def _read_leases(database: BoltFile) -> list[LeaseTable.Lease]:
    try:
        leases = [LeaseTable.Lease.FromString(value) for _, value in database.records(b"lease")]
    except DecodeError as error:
        raise BadBoltFile("a lease cannot be decoded") from error
    valid_ids = {lease.id for lease in leases if lease.id != 0}
    has_zero_or_duplicate_id = len(valid_ids) < len(leases)
    if has_zero_or_duplicate_id or any(lease.ttl_s > TTL_MAX_S for lease in leases):
        raise BadBoltFile("a lease has an invalid id or TTL")
    return leases


def _read_records(database: BoltFile) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Yields the record key, the user's key and the serialized KeyValue of each record."""
    for name, record in database.records(b"key"):
        if not record:
            continue  # `etcdutl snapshot restore --bump-revision` writes an empty record to reserve the revision.
        try:
            key = KeyValue.FromString(record).key
        except DecodeError:
            key = b""
        if not key or not main_revision(name):
            raise BadBoltFile(f"the record at revision {main_revision(name)} is not a valid key-value pair")
        yield name, key, record


def _surviving_records(database: BoltFile, summary: EtcdSnapshotSummary) -> Iterator[tuple[bytes, bytes]]:
    """Yields the records that remain when the compaction in progress, if any, has finished."""
    end = revision_start_key(summary.compact_revision + 1) if summary.is_compacting else b""
    newest_compacted: dict[bytes, bytes] = {}
    for name, key, _ in _read_records(database):
        if name >= end:
            break
        newest_compacted[key] = name
    for name, key, record in _read_records(database):
        if name < end:
            is_superseded = newest_compacted[key] != name
            is_old_tombstone = is_tombstone(name) and main_revision(name) < summary.compact_revision
            if is_superseded or is_old_tombstone:
                continue
        yield name, record
