"""Tests multipart uploads and the garbage that they leave for the collector."""

from base64 import b64encode
from hashlib import md5

import pytest
from awscrt import checksums

from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import CreateBucket, DeleteBucket, GetUsage
from services.objects.metadata.garbage import DropGarbage, ListGarbage
from services.objects.metadata.objects import DeleteObject, GetObject, GetParts
from services.objects.metadata.uploads import (
    PART_BYTES_MIN,
    AbortUpload,
    BeginUpload,
    CompletedPart,
    CompleteUpload,
    ListParts,
    ListUploads,
    PutPart,
)
from services.objects.records import Blob, Checksum, Part, Parts, Upload, Version, make_upload_id
from tests.unit.services.objects.local_metadata import ReplicatedMetadata, local_metadata

FOREVER_MS = 1 << 50


def blob(number: int) -> Blob:
    return Blob(number.to_bytes(16, "big"), PART_BYTES_MIN, 1 << 20, 4, (1, 2, 3, 4, 5, 6))


def part(number: int, *, size: int = PART_BYTES_MIN, data: int = 0) -> Part:
    crc = number.to_bytes(4, "big")
    return Part(
        number=number,
        modified_ms=10,
        size=size,
        etag=md5(crc, usedforsecurity=False).hexdigest(),
        content=blob(data or number),
        checksum=Checksum("CRC32", b64encode(crc).decode()),
    )


def completed_part(number: int) -> CompletedPart:
    return CompletedPart(number, part(number).etag)


async def begin(metadata: ReplicatedMetadata, key: str = "k", started_ms: int = 1) -> bytes:
    upload = Upload(
        id=make_upload_id(started_ms, bytes(10)),
        key=key,
        started_ms=started_ms,
        template=Version(modified_ms=0, owner="ann", headers={"content-type": "video/mp4"}),
        checksum_algorithm="CRC32",
    )
    await metadata.propose(BeginUpload(bucket="b", upload=upload))
    return upload.id


def completion(upload: bytes, *numbers: int, key: str = "k") -> CompleteUpload:
    return CompleteUpload(
        bucket="b", key=key, upload=upload, parts=[completed_part(each) for each in numbers], modified_ms=20
    )


async def drain_garbage(metadata: ReplicatedMetadata) -> set[int]:
    """Drops all garbage records and returns the numbers of their blobs."""
    found: set[int] = set()
    while some := await metadata.query(ListGarbage(number=0, before_ms=FOREVER_MS, limit=3)):
        found |= {int.from_bytes(each.blob.id, "big") for each in some if each.blob is not None}
        await metadata.propose(DropGarbage(number=0, records=[each.record for each in some]))
    return found


@pytest.fixture
async def metadata() -> ReplicatedMetadata:
    made = local_metadata()
    await made.propose(CreateBucket(bucket="b", owner="ann", created_ms=1))
    return made


async def test_completed_object_consists_of_listed_parts(metadata: ReplicatedMetadata) -> None:
    upload = await begin(metadata)
    for number in (1, 2, 3, 5):
        await metadata.propose(PutPart(bucket="b", upload=upload, part=part(number)))
    await metadata.propose(PutPart(bucket="b", upload=upload, part=part(5, size=7, data=50)))
    assert (await metadata.query(GetUsage(bucket="b"))).bytes == 3 * PART_BYTES_MIN + 7
    stored = await metadata.propose(completion(upload, 1, 3, 5))
    digests = b"".join(bytes.fromhex(part(number).etag) for number in (1, 3, 5))
    assert stored.etag == f"{md5(digests, usedforsecurity=False).hexdigest()}-3"
    crc = checksums.combine_crc32(checksums.combine_crc32(1, 3, PART_BYTES_MIN), 5, 7)
    assert stored.checksum == Checksum("CRC32", b64encode(crc.to_bytes(4, "big")).decode())
    assert stored.headers == {"content-type": "video/mp4"}
    found = (await metadata.query(GetObject(bucket="b", key="k"))).version
    assert found is not None
    assert found.content == Parts(upload, (1, 3, 5), (PART_BYTES_MIN, PART_BYTES_MIN, 7))
    assert [each.number for each in await metadata.query(GetParts(bucket="b", upload=upload, numbers=(3, 5)))] == [3, 5]
    assert await metadata.propose(completion(upload, 1, 3, 5)) == stored, "repeated"
    with pytest.raises(S3Error, match="NoSuchUpload"):
        await metadata.propose(completion(upload, 1, 3))
    assert (await metadata.query(GetUsage(bucket="b"))).bytes == 2 * PART_BYTES_MIN + 7
    assert await drain_garbage(metadata) == {2, 5}
    await metadata.propose(DeleteObject(bucket="b", key="k", deleted_ms=30, owner="ann"))
    assert await drain_garbage(metadata) == {1, 3, 50}
    await metadata.propose(DeleteBucket(bucket="b"))
    left = [key for key, _ in metadata.shards[0].machine.state.engine.scan() if key[:1] != b"\xff"]
    assert left == [], "nothing is left of it"


async def test_aborted_upload_leaves_only_garbage(metadata: ReplicatedMetadata) -> None:
    upload = await begin(metadata)
    for number in (1, 2):
        await metadata.propose(PutPart(bucket="b", upload=upload, part=part(number)))
    with pytest.raises(S3Error):
        await metadata.propose(DeleteBucket(bucket="b"))
    await metadata.propose(AbortUpload(bucket="b", key="k", upload=upload, aborted_ms=30))
    with pytest.raises(S3Error) as refused:
        await metadata.propose(PutPart(bucket="b", upload=upload, part=part(3)))
    assert refused.value.code is ErrorCode.NO_SUCH_UPLOAD
    assert await drain_garbage(metadata) == {1, 2}
    await metadata.propose(DeleteBucket(bucket="b"))


async def test_failed_completion_leaves_upload_unchanged(metadata: ReplicatedMetadata) -> None:
    upload = await begin(metadata)
    await metadata.propose(PutPart(bucket="b", upload=upload, part=part(1, size=5)))
    await metadata.propose(PutPart(bucket="b", upload=upload, part=part(2)))
    for numbers, code in {
        (1, 2): ErrorCode.ENTITY_TOO_SMALL,
        (2, 1): ErrorCode.INVALID_PART_ORDER,
        (2, 3): ErrorCode.INVALID_PART,
    }.items():
        with pytest.raises(S3Error) as refused:
            await metadata.propose(completion(upload, *numbers))
        assert refused.value.code is code
    wrong = Checksum("CRC32", "AAAAAA==")
    with pytest.raises(S3Error) as refused:
        await metadata.propose(
            CompleteUpload(
                bucket="b", key="k", upload=upload, parts=[completed_part(1)], modified_ms=20, expected=wrong
            )
        )
    assert refused.value.code is ErrorCode.BAD_DIGEST
    assert len((await metadata.query(ListParts(bucket="b", upload=upload))).parts) == 2


async def test_an_upload_of_many_parts_is_completed_in_steps(metadata: ReplicatedMetadata) -> None:
    upload = await begin(metadata)
    numbers = range(1, 1_301)
    for number in numbers:
        await metadata.propose(PutPart(bucket="b", upload=upload, part=part(number)))
    page = await metadata.query(ListParts(bucket="b", upload=upload, after=300, limit=5_000))
    assert ([each.number for each in page.parts], page.is_last) == ([*range(301, 1_301)], True)
    assert (await metadata.propose(completion(upload, *numbers))).size == len(numbers) * PART_BYTES_MIN
    await metadata.propose(DeleteObject(bucket="b", key="k", deleted_ms=30, owner="ann"))
    assert len(await drain_garbage(metadata)) == len(numbers)


async def test_uploads_are_listed_by_key_and_start_time(metadata: ReplicatedMetadata) -> None:
    begun = [(key, await begin(metadata, key, started_ms)) for key, started_ms in (("b", 3), ("a/1", 5), ("b", 2))]
    found = list[tuple[str, bytes]]()
    after = ""
    after_upload = b""
    while True:
        query = ListUploads(bucket="b", after=after, after_upload=after_upload, limit=1)
        page = await metadata.query(query)
        found += [(upload.key, upload.id) for upload in page.uploads]
        after = page.next_key
        after_upload = page.next_upload
        if not after:
            break
    assert found == sorted(begun)
    assert (await metadata.query(ListUploads(bucket="b", delimiter="/"))).prefixes == ["a/"]
