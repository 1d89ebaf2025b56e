"""Tests that every referenced blob is indexed by ID, and can be replaced wherever it is currently referenced."""

from msgspec.structs import replace

from services.objects.metadata.blob_index import FindBlobs, ListBlobs, ReplaceBlob
from services.objects.metadata.buckets import CreateBucket
from services.objects.metadata.garbage import DropGarbage, ListGarbage
from services.objects.metadata.objects import DeleteObject, GetObject, GetParts, PutObject
from services.objects.metadata.uploads import BeginUpload, CompletedPart, CompleteUpload, PutPart
from services.objects.records import Blob, Content, Part, UnreferencedBlob, Upload, Version
from tests.unit.services.objects.local_metadata import ReplicatedMetadata, local_metadata

ETAG = "0" * 32


def blob(number: int, *drives: int) -> Blob:
    return Blob(bytes([number]) * 16, 5, 1 << 20, 1, drives or (1, 2))


def version(content: Content | None) -> Version:
    return Version(modified_ms=1, owner="ann", size=5, etag="e", content=content)


async def metadata_with(*, versions: bool) -> ReplicatedMetadata:
    made = local_metadata(shards=3)
    for bucket in ("a", "b", "c", "d"):
        await made.propose(CreateBucket(bucket=bucket, owner="ann", created_ms=1, object_lock=versions))
    return made


async def indexed_blobs(metadata: ReplicatedMetadata, **query: object) -> list[tuple[int, bool]]:
    """Returns the first byte of each blob's ID, and whether the blob is referenced."""
    found = await metadata.query(ListBlobs(**query))  # type: ignore[arg-type]  # of its fields
    return [(each.blob.id[0], bool(each.place)) for each in found]


async def drop_garbage(metadata: ReplicatedMetadata) -> list[UnreferencedBlob]:
    found: list[UnreferencedBlob] = []
    for number in range(3):
        garbage = await metadata.query(ListGarbage(number=number, before_ms=1000))
        await metadata.propose(DropGarbage(number=number, records=[each.record for each in garbage]))
        found += garbage
    return found


async def test_blobs_are_listed_in_order_until_garbage_collected() -> None:
    metadata = await metadata_with(versions=False)
    for number in (9, 3, 200, 4):
        await metadata.propose(PutObject(bucket="abcd"[number % 4], key=str(number), version=version(blob(number))))
    assert await indexed_blobs(metadata) == [(3, True), (4, True), (9, True), (200, True)]
    assert await indexed_blobs(metadata, after=blob(3).id, until=bytes([200])) == [(4, True), (9, True)]
    assert await indexed_blobs(metadata, limit=1, after=blob(4).id) == [(9, True)]
    await metadata.propose(DeleteObject(bucket="a", key="4", deleted_ms=5, owner="ann"))
    assert await indexed_blobs(metadata) == [(3, True), (4, False), (9, True), (200, True)]
    await drop_garbage(metadata)
    assert await indexed_blobs(metadata) == [(3, True), (9, True), (200, True)]


async def test_blob_of_noncurrent_version_can_be_replaced() -> None:
    metadata = await metadata_with(versions=True)
    first = await metadata.propose(PutObject(bucket="a", key="k\0", version=version(blob(1))))
    assert await metadata.propose(ReplaceBlob(bucket="a", old=blob(1), new=blob(1, 1, 3), replaced_ms=5))
    await metadata.propose(PutObject(bucket="a", key="k\0", version=version(blob(2))))
    assert not await metadata.propose(ReplaceBlob(bucket="a", old=blob(1), new=blob(3), replaced_ms=5)), "it has moved"
    assert await metadata.propose(ReplaceBlob(bucket="a", old=blob(1, 1, 3), new=blob(3), replaced_ms=6))
    found = await metadata.query(GetObject(bucket="a", key="k\0", version_id=first.id))
    assert found.version is not None
    assert found.version.content == blob(3)
    left = [each.blob for each in await drop_garbage(metadata)]
    assert left == [blob(1, 2), blob(1, 1, 3)], "what it had on the drive that it left, and then the rest"
    assert await indexed_blobs(metadata) == [(2, True), (3, True)]


async def test_blob_moved_back_to_drive_is_not_garbage_there() -> None:
    metadata = await metadata_with(versions=False)
    await metadata.propose(PutObject(bucket="a", key="k", version=version(blob(1))))
    await metadata.propose(ReplaceBlob(bucket="a", old=blob(1), new=blob(1, 1, 3), replaced_ms=5))
    await metadata.propose(ReplaceBlob(bucket="a", old=blob(1, 1, 3), new=blob(1), replaced_ms=6))
    assert [each.blob for each in await drop_garbage(metadata)] == [replace(blob(1), drives=()), blob(1, 3)]
    assert await metadata.query(FindBlobs(ids=[blob(1).id, bytes(16)]))


async def test_part_blobs_are_indexed_during_and_after_upload() -> None:
    metadata = await metadata_with(versions=False)
    upload = Upload(id=b"u" * 16, key="k", started_ms=1, template=version(None))
    await metadata.propose(BeginUpload(bucket="a", upload=upload))
    for number, data in ((1, 4), (2, 6), (1, 5)):
        part = Part(number=number, modified_ms=2, size=5 << 20, etag=ETAG, content=blob(data))
        await metadata.propose(PutPart(bucket="a", upload=upload.id, part=part))
    assert await indexed_blobs(metadata) == [(4, False), (5, True), (6, True)]
    assert await metadata.propose(ReplaceBlob(bucket="a", old=blob(5), new=blob(7), replaced_ms=5))
    parts = [CompletedPart(1, ETAG)]
    await metadata.propose(CompleteUpload(bucket="a", key="k", upload=upload.id, parts=parts, modified_ms=6))
    assert [part.content for part in await metadata.query(GetParts(bucket="a", upload=upload.id, numbers=(1,)))] == [
        blob(7)
    ]
    await drop_garbage(metadata)
    assert await indexed_blobs(metadata) == [(7, True)]
    await metadata.propose(DeleteObject(bucket="a", key="k", deleted_ms=7, owner="ann"))
    await drop_garbage(metadata)
    assert await indexed_blobs(metadata) == []
