"""The index of blobs by ID, used to compare drives with the metadata and to find a fragment's blob.

A record exists from the command that first references the blob until its garbage record is dropped.

    for entry in await metadata.query(ListBlobs(after=last_id, until=bytes([first + 1]))): ...
    await metadata.propose(ReplaceBlob(bucket=entry.bucket, old=entry.blob, new=moved, replaced_ms=now_ms))
"""

from collections.abc import Sequence
from heapq import merge
from itertools import islice

from msgspec.msgpack import Decoder
from msgspec.structs import replace

from cluster.replica.commands import Steps
from services.objects.metadata import keys, versions
from services.objects.metadata.interface import Command, Query, ShardState, encode
from services.objects.metadata.uploads import decode_part
from services.objects.records import Blob, BlobIndexEntry

LISTED_MAX = 2000
_ABOVE_ALL_IDS = keys.ABOVE_UTF8_BYTE * 17
"""A bound that is greater than every blob ID, which has 16 bytes."""
_decode = Decoder(BlobIndexEntry).decode


class ListBlobs(Query[list[BlobIndexEntry]], kw_only=True, tag="ListBlobs"):
    """Lists the blobs of all buckets in ID order, including garbage."""

    after: bytes = b""
    until: bytes = _ABOVE_ALL_IDS
    """The exclusive upper bound of the listed blob IDs."""
    limit: int = LISTED_MAX

    def shard(self, shards: int) -> int | None:
        return None

    def answer(self, state: ShardState) -> Steps[list[BlobIndexEntry]]:
        entries: list[BlobIndexEntry] = []
        first_id = self.after + b"\0" if self.after else b""
        cursor: bytes | None = keys.blob(first_id)
        while cursor is not None and len(entries) < self._page_size:
            rows, cursor = state.engine.scan_page(cursor, keys.blob(self.until))
            entries += [_decode(data) for _, data in rows]
            yield
        return entries[: self._page_size]

    def merge(self, answers: Sequence[list[BlobIndexEntry]]) -> list[BlobIndexEntry]:
        return list(islice(merge(*answers, key=lambda entry: entry.blob.id), self._page_size))

    @property
    def _page_size(self) -> int:
        return max(1, min(self.limit, LISTED_MAX))


class CountBlobs(Query[int], kw_only=True, tag="CountBlobs"):
    """Counts the referenced blobs that use any of the given drives. Scans about a million blobs per second."""

    drives: list[int]
    start: bytes = b""
    until: bytes = _ABOVE_ALL_IDS
    """The exclusive upper bound of the counted blob IDs."""

    def shard(self, shards: int) -> int | None:
        return None

    def answer(self, state: ShardState) -> Steps[int]:
        wanted = set(self.drives)
        count = 0
        cursor: bytes | None = keys.blob(self.start)
        while cursor is not None:
            rows, cursor = state.engine.scan_page(cursor, keys.blob(self.until))
            for _, data in rows:
                entry = _decode(data)
                if entry.place and not wanted.isdisjoint(entry.blob.drives):  # Garbage has no place.
                    count += 1
            yield
        return count

    def merge(self, answers: Sequence[int]) -> int:
        return sum(answers)


class FindBlobs(Query[list[BlobIndexEntry]], kw_only=True, tag="FindBlobs"):
    """Looks up blobs by ID, including garbage."""

    ids: list[bytes]

    def shard(self, shards: int) -> int | None:
        return None

    def answer(self, state: ShardState) -> list[BlobIndexEntry]:
        records = [state.get(keys.blob(blob_id)) for blob_id in self.ids]
        return [_decode(data) for data in records if data is not None]

    def merge(self, answers: Sequence[list[BlobIndexEntry]]) -> list[BlobIndexEntry]:
        return [entry for answer in answers for entry in answer]


class ReplaceBlob(Command[bool], kw_only=True, tag="ReplaceBlob"):
    """Replaces the blob record `old` with `new` after a move or a rewrite.

    The old fragments become garbage. Returns False, and changes nothing, unless `old` is the current blob. This check
    fences a delayed move, because a blob never returns to a former drive.
    """

    old: Blob
    new: Blob
    replaced_ms: int

    def apply(self, state: ShardState) -> bool:
        data = state.get(keys.blob(self.old.id))
        entry = None if data is None else _decode(data)
        if entry is None or not entry.place or entry.blob != self.old:
            return False
        if entry.place.startswith(b"p"):  # A part references the blob.
            data = state.get(entry.place)
            if data is None:
                return False
            part = replace(decode_part(data), content=self.new)
            state.put(entry.place, encode(part))
        elif not versions.replace_content(state, entry.place, self.new):
            return False
        former: set[int] = set()
        if self.new.id == self.old.id:
            # Older releases do move blobs back to former drives.
            former = {*entry.former_drives, *self.old.drives}.difference(self.new.drives)
            versions.mark_moved_fragments_garbage(state, self.old, self.new, self.replaced_ms)
        else:
            versions.mark_garbage(state, self.old, self.replaced_ms)
        updated = replace(entry, blob=self.new, former_drives=tuple(sorted(former)))
        state.put(keys.blob(self.new.id), encode(updated))
        return True
