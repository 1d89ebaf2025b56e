"""Removes a backup repository's own objects from a snapshot of the metadata shard that has their bucket.

Otherwise each backup into the cluster's own object store would contain all earlier ones.
"""

from collections import Counter as Totals
from collections.abc import AsyncIterator

from msgspec.msgpack import Decoder, decode, encode

from cluster.raft.driver.snapshots import SnapshotStore
from cluster.replica.record_machine import decode_snapshot_records
from plugin.backup.files import InClusterRepository, read_stream_from_disk
from runtime import Disk
from services.objects.metadata import keys, versions
from services.objects.records import BlobIndexEntry, Bucket, InlineData, Parts
from storage.merge_operators import CounterOperator

_known = Decoder(BlobIndexEntry)


class RowFilter:
    """Drops all object versions under some key prefixes. Pass all rows to `collect_excluded_references` before
    `filter`.
    """

    def __init__(self, excluded: InClusterRepository) -> None:
        self._excluded = excluded
        self._number = 0
        self._versions: tuple[bytes, ...] = ()
        """The key prefixes of the metadata rows that hold excluded object versions."""
        self._dropped: tuple[bytes, ...] = ()
        self._contents: set[bytes] = set()
        """The keys of the metadata rows that hold the data of inline objects excluded from the backup."""
        self._uploads: set[bytes] = set()
        self._totals = Totals[bytes]()

    def collect_excluded_references(self, key: bytes, value: bytes) -> None:
        """Records the metadata rows that an excluded object version refers to. Call it for each row in key order."""
        if key == keys.bucket(self._excluded.bucket):
            number = self._number = decode(value, type=Bucket).number
            prefixes = [prefix.encode() for prefix in self._excluded.prefixes]
            present = [keys.current_version_key(number, prefix) for prefix in prefixes]
            older = [keys.noncurrent_version_key(number, b"")[: keys.KEY_OFFSET] + prefix for prefix in prefixes]
            pointers = [
                row(number, prefix)
                for row in (keys.latest_delete_marker_key, keys.null_version_key)
                for prefix in prefixes
            ]
            self._versions = (*present, *older)
            # Reports of missing fragments are obsolete after a restore, which writes all fragments again.
            self._dropped = (*self._versions, *pointers, keys.repair_report_key(b""))
        elif key.startswith(self._versions):
            version = versions.decode_version(value)
            kind = versions.MARKERS_AND_UPLOADS if version.content is None else versions.VERSIONS
            self._totals[keys.counter(self._number, kind)] += 1
            self._totals[keys.counter(self._number, versions.BYTES)] += version.size
            if isinstance(version.content, InlineData | Parts):
                self._contents.add(keys.content(version.sequence))
            if isinstance(version.content, Parts):
                self._uploads.add(version.content.upload)

    def filter(self, key: bytes, value: bytes) -> bytes | None:
        """Returns the value of a metadata row to store in the filtered backup, or None to drop the row."""
        if key in self._totals:
            return CounterOperator.encode(CounterOperator.decode(value) - self._totals[key])
        is_dropped = key.startswith(self._dropped) or key in self._contents or self._is_excluded_upload(key)
        if key.startswith(keys.blob(b"")):
            owner = _known.decode(value).place
            is_dropped = owner.startswith(self._versions) or self._is_excluded_upload(owner)
        return None if is_dropped else value

    def _is_excluded_upload(self, key: bytes) -> bool:
        """Whether `key` is the row of an excluded multipart object's upload, or of one of its parts."""
        upload = key[1:]
        part = key[1:-2]
        return (upload in self._uploads and key == keys.upload(upload)) or (
            part in self._uploads and key[:-2] == keys.part(part)[:-2]
        )


async def filter_snapshot(scratch: Disk, path: str, excluded: InClusterRepository) -> AsyncIterator[bytes]:
    """Yields the snapshot file at `path` without the excluded objects. Raises ReplicaCorrupted, OSError."""
    store = SnapshotStore(scratch, "filtered")
    rows = RowFilter(excluded)
    group, meta = await store.read_header(path)
    chunks = store.read(path, group, meta)
    sessions = await anext(chunks)
    async for chunk in chunks:
        for key, value in decode_snapshot_records(chunk):
            rows.collect_excluded_references(key, value)
    await scratch.make_directory(f"filtered/{group}")
    async with store.writer(group, meta) as writer:
        await writer.add(sessions)
        chunks = store.read(path, group, meta)
        await anext(chunks)
        async for chunk in chunks:
            filtered = [(key, rows.filter(key, value)) for key, value in decode_snapshot_records(chunk)]
            await writer.add(encode([row for row in filtered if row[1] is not None]))
    async for piece in read_stream_from_disk(scratch, store.path(group, meta)):
        yield piece
    await store.remove(group, meta)
