"""Tests object versions on the real state machine, without a Raft log."""

import pytest

from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import BucketUsage, CreateBucket, DeleteBucket, GetUsage, SetVersioning
from services.objects.metadata.interface import Metadata, WriteCondition
from services.objects.metadata.objects import DeleteObject, DeleteResult, GetObject, ListVersions, PutObject
from services.objects.records import NULL_VERSION, InlineData, Version, Versioning
from tests.unit.services.objects.local_metadata import local_metadata


def version(data: bytes = b"x", etag: str = "e") -> Version:
    return Version(modified_ms=5, owner="ann", size=len(data), etag=etag, content=InlineData(data))


@pytest.fixture
async def metadata() -> Metadata:
    made = local_metadata()
    await made.propose(CreateBucket(bucket="b", owner="ann", created_ms=1))
    return made


async def test_put_object_is_found_with_its_data(metadata: Metadata) -> None:
    await metadata.propose(PutObject(bucket="b", key="k", version=version(b"hello")))
    found = (await metadata.query(GetObject(bucket="b", key="k"))).version
    assert found is not None
    assert found.content == InlineData(b"hello")
    assert found.id == NULL_VERSION


async def test_null_version_is_ordered_among_other_versions(metadata: Metadata) -> None:
    await metadata.propose(PutObject(bucket="b", key="k", version=version(b"old")))
    await metadata.propose(SetVersioning(bucket="b", state=Versioning.ENABLED))
    first = await metadata.propose(PutObject(bucket="b", key="k", version=version()))
    await metadata.propose(SetVersioning(bucket="b", state=Versioning.SUSPENDED))
    await metadata.propose(PutObject(bucket="b", key="k", version=version(b"null again")))
    listed = (await metadata.query(ListVersions(bucket="b"))).versions
    assert [(each.version.id, each.version.size, each.is_latest) for each in listed] == [
        (NULL_VERSION, 10, True),
        (first.id, 1, False),
    ]


async def test_removing_delete_marker_restores_object(metadata: Metadata) -> None:
    await metadata.propose(SetVersioning(bucket="b", state=Versioning.ENABLED))
    put = await metadata.propose(PutObject(bucket="b", key="k", version=version()))
    deleted = await metadata.propose(DeleteObject(bucket="b", key="k", deleted_ms=6, owner="ann"))
    assert deleted.is_marker
    hidden = (await metadata.query(GetObject(bucket="b", key="k"))).version
    assert hidden is not None
    assert hidden.content is None
    gone = await metadata.propose(
        DeleteObject(bucket="b", key="k", version_id=deleted.version_id, deleted_ms=7, owner="ann")
    )
    assert gone == DeleteResult(deleted.version_id, True)
    back = (await metadata.query(GetObject(bucket="b", key="k"))).version
    assert back is not None
    assert back.id == put.id


async def test_a_bucket_is_deleted_only_when_it_is_empty(metadata: Metadata) -> None:
    await metadata.propose(PutObject(bucket="b", key="k", version=version()))
    assert await metadata.query(GetUsage(bucket="b")) == BucketUsage(1, 1)
    with pytest.raises(S3Error) as refused:
        await metadata.propose(DeleteBucket(bucket="b"))
    assert refused.value.code is ErrorCode.BUCKET_NOT_EMPTY
    await metadata.propose(DeleteObject(bucket="b", key="k", deleted_ms=6, owner="ann"))
    await metadata.propose(DeleteBucket(bucket="b"))


@pytest.mark.parametrize(
    ("condition", "there", "absent"),
    [
        (WriteCondition(matches="*"), None, ErrorCode.NO_SUCH_KEY),
        (WriteCondition(matches="e"), None, ErrorCode.NO_SUCH_KEY),
        (WriteCondition(matches="other"), ErrorCode.PRECONDITION_FAILED, ErrorCode.NO_SUCH_KEY),
        (WriteCondition(differs="*"), ErrorCode.PRECONDITION_FAILED, None),
        (WriteCondition(differs="e"), ErrorCode.PRECONDITION_FAILED, None),
        (WriteCondition(differs="other"), None, None),
    ],
)
async def test_conditions(
    metadata: Metadata, condition: WriteCondition, there: ErrorCode | None, absent: ErrorCode | None
) -> None:
    async def put(key: str) -> ErrorCode | None:
        try:
            await metadata.propose(PutObject(bucket="b", key=key, version=version(), condition=condition))
        except S3Error as error:
            return error.code
        return None

    await metadata.propose(PutObject(bucket="b", key="k", version=version()))
    assert await put("k") == there
    assert await put("another") == absent
    await metadata.propose(SetVersioning(bucket="b", state=Versioning.ENABLED))
    await metadata.propose(DeleteObject(bucket="b", key="k", deleted_ms=6, owner="ann"))
    assert await put("k") == absent, "a delete marker counts as absent"
