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

_index_entry_decoder = Decoder(BlobIndexEntry)


class RowFilter:
    """Drops all object versions under some key prefixes. Pass all rows to `collect_excluded_references` before
    `filter`.
    """

    def __init__(self, excluded: InClusterRepository) -> None:
        self._excluded = excluded
        self._bucket_number = 0
        self._version_prefixes: tuple[bytes, ...] = ()
        """The key prefixes of the metadata rows that hold excluded object versions."""
        self._dropped_prefixes: tuple[bytes, ...] = ()
        """The key prefixes of the rows to drop: the versions, the pointers to them, and all damage reports."""
        self._content_keys: set[bytes] = set()
        """The keys of the metadata rows that hold the data of inline objects excluded from the backup."""
        self._uploads: set[bytes] = set()
        """The upload IDs of the excluded multipart objects."""
        self._excluded_totals = Totals[bytes]()
        """The amount to subtract from each of the bucket's usage counters, by the counter's key."""

    def collect_excluded_references(self, key: bytes, value: bytes) -> None:
        """Records the metadata rows that an excluded object version refers to. Call it for each row in key order."""
        if key == keys.bucket(self._excluded.bucket):
            number = decode(value, type=Bucket).number
            self._bucket_number = number
            prefixes = [prefix.encode() for prefix in self._excluded.prefixes]
            current = [keys.current_version_key(number, prefix) for prefix in prefixes]
            noncurrent_start = keys.noncurrent_version_key(number, b"")[: keys.KEY_OFFSET]
            noncurrent = [noncurrent_start + prefix for prefix in prefixes]
            pointers = [keys.latest_delete_marker_key(number, prefix) for prefix in prefixes]
            pointers += [keys.null_version_key(number, prefix) for prefix in prefixes]
            self._version_prefixes = (*current, *noncurrent)
            # Reports of missing fragments are obsolete after a restore, which writes all fragments again.
            self._dropped_prefixes = (*self._version_prefixes, *pointers, keys.repair_report_key(b""))
        elif key.startswith(self._version_prefixes):
            version = versions.decode_version(value)
            kind = versions.MARKERS_AND_UPLOADS if version.content is None else versions.VERSIONS
            self._excluded_totals[keys.counter(self._bucket_number, kind)] += 1
            self._excluded_totals[keys.counter(self._bucket_number, versions.BYTES)] += version.size
            if isinstance(version.content, InlineData | Parts):
                self._content_keys.add(keys.content(version.sequence))
            if isinstance(version.content, Parts):
                self._uploads.add(version.content.upload)

    def filter(self, key: bytes, value: bytes) -> bytes | None:
        """Returns the value of a metadata row to store in the filtered backup, or None to drop the row."""
        if key in self._excluded_totals:
            return CounterOperator.encode(CounterOperator.decode(value) - self._excluded_totals[key])
        is_dropped = (
            key.startswith(self._dropped_prefixes) or key in self._content_keys or self._is_excluded_upload(key)
        )
        if key.startswith(keys.blob(b"")):
            owner = _index_entry_decoder.decode(value).place
            is_dropped = owner.startswith(self._version_prefixes) or self._is_excluded_upload(owner)
        return None if is_dropped else value

    def _is_excluded_upload(self, key: bytes) -> bool:
        """Whether `key` is the row of an excluded multipart object's upload, or of one of its parts."""
        # Both keys consist of a type byte and the upload ID. That of a part ends with a two-byte part number.
        upload_id = key[1:]
        if upload_id in self._uploads and key == keys.upload(upload_id):
            return True
        upload_id = key[1:-2]
        return upload_id in self._uploads and key[:-2] == keys.part(upload_id)[:-2]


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
        await anext(chunks)  # Skips the sessions.
        async for chunk in chunks:
            filtered = [(key, rows.filter(key, value)) for key, value in decode_snapshot_records(chunk)]
            await writer.add(encode([(key, value) for key, value in filtered if value is not None]))
    async for piece in read_stream_from_disk(scratch, store.path(group, meta)):
        yield piece
    await store.remove(group, meta)
