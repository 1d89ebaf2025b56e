"""Tests the lifecycle expirer on the real state machine, with a manual clock."""

import asyncio

import pytest
from msgspec.structs import replace

from cluster.replica.commands import Command, Query, ResultT
from services.objects.expirer import LifecycleExpirer
from services.objects.metadata.buckets import CreateBucket, DeleteBucket, SetBucketSetting, SetVersioning
from services.objects.metadata.interface import ShardState
from services.objects.metadata.objects import DeleteObject, ListVersions, PutObject
from services.objects.metadata.uploads import BeginUpload, ListUploads
from services.objects.records import InlineData, Retention, Upload, Version, Versioning
from services.objects.rules.lifecycle import DAY_MS, SETTING
from tests.unit.services.objects.local_metadata import ReplicatedMetadata, local_metadata

RULES = b"""<LifecycleConfiguration>
<Rule><ID>1</ID><Prefix>old/</Prefix><Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>
<Rule><ID>2</ID><Filter/><Status>Enabled</Status>
<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>
<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule>
</LifecycleConfiguration>"""


class ManualClock:
    now_s = 0.0

    def wall_s(self) -> float:
        return self.now_s

    def monotonic_s(self) -> float:
        return self.now_s


def version(modified_ms: int = 0, retention: Retention | None = None) -> Version:
    return Version(modified_ms=modified_ms, owner="o", size=1, etag="e", content=InlineData(b"x"), retention=retention)


@pytest.fixture
async def metadata() -> ReplicatedMetadata:
    made = local_metadata(shards=2)
    for bucket in ("ruled", "free"):
        settings = {SETTING: RULES} if bucket == "ruled" else {}
        await made.propose(CreateBucket(bucket=bucket, owner="o", created_ms=0, settings=settings))
        for key in ("old/a", "new"):
            await made.propose(PutObject(bucket=bucket, key=key, version=version()))
    return made


async def keys(metadata: ReplicatedMetadata, bucket: str = "ruled") -> list[tuple[str, bool]]:
    """Returns the key of each version, and whether the version is a delete marker."""
    listed = (await metadata.query(ListVersions(bucket=bucket))).versions
    return [(each.key, each.version.is_delete_marker) for each in listed]


def expirer(metadata: ReplicatedMetadata, days: float, *, leads: bool = True) -> LifecycleExpirer:
    clock = ManualClock()
    clock.now_s = days * DAY_MS / 1000
    return LifecycleExpirer(metadata, clock, lambda bucket: leads, day_s=DAY_MS / 1000)


async def test_objects_expire_only_under_matching_rules(metadata: ReplicatedMetadata) -> None:
    await expirer(metadata, 0.5).scan_buckets()
    await expirer(metadata, 9, leads=False).scan_buckets()
    assert await keys(metadata) == [("new", False), ("old/a", False)]
    await expirer(metadata, 1).scan_buckets()
    assert await keys(metadata) == [("new", False)]
    assert await keys(metadata, "free") == [("new", False), ("old/a", False)]


async def test_versions_are_hidden_then_deleted_unless_they_are_locked(metadata: ReplicatedMetadata) -> None:
    await metadata.propose(
        CreateBucket(bucket="kept", owner="o", created_ms=0, object_lock=True, settings={SETTING: RULES})
    )
    lock = Retention("COMPLIANCE", 99 * DAY_MS)
    await metadata.propose(PutObject(bucket="kept", key="old/a", version=version()))
    await metadata.propose(PutObject(bucket="kept", key="old/locked", version=version(retention=lock)))
    await expirer(metadata, 1).scan_buckets()
    locked = [("old/locked", True), ("old/locked", False)]
    assert await keys(metadata, "kept") == [("old/a", True), ("old/a", False), *locked]
    await expirer(metadata, 2).scan_buckets()
    assert await keys(metadata, "kept") == [("old/a", True), *locked]
    # The delete marker is the key's only remaining version.
    await expirer(metadata, 3).scan_buckets()
    assert await keys(metadata, "kept") == locked


async def test_many_versions_are_expired_page_by_page(metadata: ReplicatedMetadata) -> None:
    await metadata.propose(SetVersioning(bucket="ruled", state=Versioning.ENABLED))
    await asyncio.gather(
        *(metadata.propose(PutObject(bucket="ruled", key="new", version=version(n))) for n in range(2500))
    )
    await expirer(metadata, 9).scan_buckets()
    assert [each for each in await keys(metadata) if each[0] == "new"] == [("new", False)]


async def test_new_version_reusing_expired_id_is_kept() -> None:
    """With versioning suspended, a new object reuses the version ID of the delete marker that it replaces."""
    metadata = local_metadata()
    document = RULES.replace(b"<Days>1</Days>", b"<ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker>")
    await metadata.propose(CreateBucket(bucket="b", owner="o", created_ms=0, settings={SETTING: document}))
    await metadata.propose(SetVersioning(bucket="b", state=Versioning.SUSPENDED))
    for key in ("old/a", "old/b"):
        await metadata.propose(DeleteObject(bucket="b", key=key, deleted_ms=0, owner="o"))
    change = metadata.propose
    empty = replace(version(), size=0)

    async def overtaken(command: Command[ShardState, ResultT]) -> ResultT:
        """Simulates a client write between the listing and the deletion."""
        if isinstance(command, DeleteObject) and command.key == "old/a":
            await change(PutObject(bucket="b", key="old/a", version=replace(empty, modified_ms=DAY_MS)))
        return await change(command)

    metadata.propose = overtaken  # type: ignore[method-assign]
    await expirer(metadata, 1).scan_buckets()
    assert await keys(metadata, "b") == [("old/a", False)]
    # A very recent marker is kept, because it is indistinguishable from a write in progress.
    await change(DeleteObject(bucket="b", key="old/b", deleted_ms=DAY_MS - 1000, owner="o"))
    await expirer(metadata, 1).scan_buckets()
    assert await keys(metadata, "b") == [("old/a", False), ("old/b", True)]


async def test_uploads_are_aborted(metadata: ReplicatedMetadata) -> None:
    for number, started_ms in enumerate((0, 5 * DAY_MS)):
        upload = Upload(id=bytes([number]) * 16, key="a", started_ms=started_ms, template=version())
        await metadata.propose(BeginUpload(bucket="ruled", upload=upload))
    await expirer(metadata, 5).scan_buckets()
    assert [each.started_ms for each in (await metadata.query(ListUploads(bucket="ruled"))).uploads] == [5 * DAY_MS]


async def test_rules_of_a_deleted_bucket_do_not_apply_to_a_new_one(
    metadata: ReplicatedMetadata, monkeypatch: pytest.MonkeyPatch
) -> None:
    rules = RULES.replace(b"<Days>1</Days>", b"<Date>1970-01-02T00:00:00Z</Date>")
    await metadata.propose(CreateBucket(bucket="b", owner="o", created_ms=0, settings={SETTING: rules}))
    query = metadata.query

    async def recreate_then_query(request: Query[ShardState, ResultT], *, fresh: bool = True) -> ResultT:
        if isinstance(request, ListVersions) and request.bucket == "b":
            monkeypatch.undo()
            await metadata.propose(DeleteBucket(bucket="b"))
            await metadata.propose(CreateBucket(bucket="b", owner="o", created_ms=DAY_MS))
            await metadata.propose(SetVersioning(bucket="b", state=Versioning.ENABLED))
            await metadata.propose(PutObject(bucket="b", key="old/a", version=version(2 * DAY_MS)))
        return await query(request, fresh=fresh)

    monkeypatch.setattr(metadata, "query", recreate_then_query)
    await expirer(metadata, 2).scan_buckets()
    assert await keys(metadata, "b") == [("old/a", False)]
    assert await keys(metadata) == [("new", False)], "the scan continues with the other buckets"


@pytest.mark.parametrize("time", ["<Days>0</Days>", "<Days>1</Days>", "<Date>1970-01-02T00:00:00Z</Date>"])
async def test_transitions_delete_nothing(metadata: ReplicatedMetadata, time: str) -> None:
    rules = f"""<LifecycleConfiguration><Rule><Filter/><Status>Enabled</Status><Expiration><Days>50</Days></Expiration>
    <Transition>{time}<StorageClass>GLACIER</StorageClass></Transition>
    <NoncurrentVersionTransition><NoncurrentDays>1</NoncurrentDays><StorageClass>GLACIER</StorageClass>
    </NoncurrentVersionTransition></Rule></LifecycleConfiguration>"""
    await metadata.propose(CreateBucket(bucket="cold", owner="o", created_ms=0, settings={SETTING: rules.encode()}))
    await metadata.propose(SetVersioning(bucket="cold", state=Versioning.ENABLED))
    for _ in range(2):
        await metadata.propose(PutObject(bucket="cold", key="a", version=version()))
    await expirer(metadata, 49).scan_buckets()
    assert await keys(metadata, "cold") == [("a", False)] * 2
    await expirer(metadata, 50).scan_buckets()
    assert await keys(metadata, "cold") == [("a", True), ("a", False), ("a", False)]


async def test_rules_that_were_removed_during_a_scan_do_not_apply(
    metadata: ReplicatedMetadata, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = await keys(metadata)
    query = metadata.query

    async def remove_then_query(request: Query[ShardState, ResultT], *, fresh: bool = True) -> ResultT:
        await metadata.propose(SetBucketSetting(bucket="ruled", name=SETTING, document=None))
        return await query(request, fresh=fresh)

    monkeypatch.setattr(metadata, "query", remove_then_query)
    await expirer(metadata, 2).scan_buckets()
    assert await keys(metadata) == before
