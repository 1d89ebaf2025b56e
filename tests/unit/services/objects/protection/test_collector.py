from runtime.real import SystemClock
from services.objects.data.active_reads import ActiveReads
from services.objects.metadata.buckets import CreateBucket
from services.objects.metadata.objects import DeleteObject, PutObject
from services.objects.protection.collector import GarbageCollector
from services.objects.records import Blob, Version
from tests.unit.services.objects.local_metadata import local_metadata


async def test_garbage_is_deleted_after_cutoff_unless_being_read() -> None:
    metadata = local_metadata()
    deleted = list[bytes]()

    async def delete(blob: Blob) -> None:
        deleted.append(blob.id)

    await metadata.propose(CreateBucket(bucket="b", owner="ann", created_ms=1))
    for number in range(40):
        blob = Blob(number.to_bytes(16, "big"), 5, 1 << 20, 1, (1, 2))
        version = Version(modified_ms=number, owner="ann", size=5, etag="e", content=blob)
        await metadata.propose(PutObject(bucket="b", key="k", version=version))
    await metadata.propose(DeleteObject(bucket="b", key="k", deleted_ms=100, owner="ann"))
    readers = ActiveReads()
    collector = GarbageCollector(metadata, delete, SystemClock(), lambda: readers.pinned_blob_ids([]))
    with readers.pin(bytes(16)):
        assert await collector.collect(0, before_ms=2) == 0, "a client is still reading it"
    assert await collector.collect(0, before_ms=30) == 29, "each became garbage when the next one came"
    assert await collector.collect(0, before_ms=101) == 11
    assert sorted(deleted) == [number.to_bytes(16, "big") for number in range(40)]
    assert await collector.collect(0, before_ms=101) == 0
