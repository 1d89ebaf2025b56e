"""The queue of unreferenced data that the collector has yet to delete from the drives.

found = await metadata.query(ListGarbage(number=shard, before_ms=now_ms - GRACE_MS))
...                                                                  # delete the fragments
await metadata.propose(DropGarbage(number=shard, records=[garbage.record for garbage in found]))
"""

from msgspec.msgpack import Decoder
from msgspec.structs import replace

from cluster.replica.commands import Steps
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata import keys
from services.objects.metadata.interface import Command, Query, ShardState
from services.objects.metadata.uploads import PART_NUMBER_MAX, decode_part
from services.objects.records import Blob, BlobIndexEntry, Parts, UnreferencedBlob

LISTED_MAX = 1000
ID_BYTES = 16
_decode_known = Decoder(BlobIndexEntry).decode
_content: Decoder[Blob | Parts] = Decoder(Blob | Parts)


class ListGarbage(Query[list[UnreferencedBlob]], kw_only=True, tag="ListGarbage"):
    """Lists the oldest garbage of a shard."""

    number: int
    before_ms: int
    limit: int = LISTED_MAX
    held: tuple[bytes, ...] = ()
    """IDs of blobs and uploads to skip because they are still being read."""

    def shard(self, shards: int) -> int:
        return self.number

    def answer(self, state: ShardState) -> Steps[list[UnreferencedBlob]]:
        limit = min(self.limit, LISTED_MAX)
        held = set(self.held)
        found: list[UnreferencedBlob] = []
        rest: bytes | None = keys.garbage(0)
        while rest is not None:
            rows, rest = state.engine.scan_page(rest, keys.garbage(self.before_ms))
            for record, data in rows:
                if len(found) >= limit:
                    return found
                if record[keys.GARBAGE_ID_OFFSET : keys.GARBAGE_ID_OFFSET + ID_BYTES] in held:
                    continue
                content = _content.decode(data)
                if isinstance(content, Blob):
                    found.append(UnreferencedBlob(record, _without_reused_drives(state, record, content)))
                    continue
                parts = state.scan(keys.part(content.upload), keys.part(content.upload, PART_NUMBER_MAX + 1))
                for key, part in parts:
                    if len(found) >= limit:
                        return found
                    blob = decode_part(part).content
                    found.append(UnreferencedBlob(key, blob if isinstance(blob, Blob) else None))
                # Listed last, so that the upload is dropped only after all its parts.
                found.append(UnreferencedBlob(record, None))
            yield
        return found


def _without_reused_drives(state: ShardState, record: bytes, blob: Blob) -> Blob:
    """Returns the blob without those of its former drives to which an older release has moved it back."""
    data = state.get(keys.blob(blob.id)) if record.endswith(keys.FORMER_DRIVES_SUFFIX) else None
    if data is None:
        return blob
    used = _decode_known(data).blob.drives
    return replace(blob, drives=tuple(drive for drive in blob.drives if drive not in used))


class DropGarbage(Command[None], kw_only=True, tag="DropGarbage"):
    """Removes garbage records. `records` must hold keys that `ListGarbage` returned, in the order returned."""

    number: int
    records: list[bytes]

    def shard(self, shards: int) -> int:
        return self.number

    def apply(self, state: ShardState) -> None:
        if any(record[:1] not in (b"g", b"p") for record in self.records):
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "The key is not a garbage record.")
        for record in self.records:
            if record.startswith(b"p"):
                data = state.get(record)
                content = None if data is None else decode_part(data).content
                if isinstance(content, Blob):
                    state.delete(keys.blob(content.id))
            elif not record.endswith(keys.FORMER_DRIVES_SUFFIX):
                # A no-op for an upload.
                state.delete(keys.blob(record[keys.GARBAGE_ID_OFFSET :]))
            state.delete(record)
