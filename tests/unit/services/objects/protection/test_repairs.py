import asyncio

import pytest

from services.objects.data.interface import Throttle
from services.objects.protection import repairs
from services.objects.records import Blob
from tests.unit.services.objects.protection.small_store import SmallStore
from tests.waiting import until


async def test_most_degraded_blob_is_repaired_first_and_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(repairs, "WORKERS", 1)
    store = SmallStore()
    order = list[bytes]()
    await store.create_bucket()
    blobs = [await store.put(str(number)) for number in range(3)]
    rebuild = store.data.rebuild

    async def noting(blob: Blob, moves: dict[int, int], pace: Throttle) -> Blob:
        order.append(blob.id)
        return await rebuild(blob, moves, pace)

    monkeypatch.setattr(store.data, "rebuild", noting)
    for blob, lost in zip(blobs, (0, 2, 1), strict=True):
        for _ in range(2):
            await store.repairs.add(blob, blob.drives[:lost])
    assert len(store.repairs) == 3
    running = asyncio.create_task(store.repairs.run())
    await until(lambda: not len(store.repairs))
    running.cancel()
    assert order == [blobs[1].id, blobs[2].id, blobs[0].id]


async def test_unrepairable_blob_does_not_block_others() -> None:
    store = SmallStore()
    await store.create_bucket()
    lost = await store.put("lost")
    whole = await store.put("whole")
    for number in lost.drives[:3]:
        for name in [name for name in store.drives[number].shards if name.blob == lost.id]:
            del store.drives[number].shards[name]
    await store.repairs.add(lost, lost.drives[:3])
    await store.repairs.add(whole)
    running = asyncio.create_task(store.repairs.run())
    await until(lambda: not len(store.repairs))
    running.cancel()
    assert (store.repairs.failed, store.repairs.repaired.total()) == (1, 1)


async def test_repairs_of_reassigned_range_are_dropped() -> None:
    store = SmallStore()
    await store.create_bucket()
    blobs = [await store.put(str(number)) for number in range(6)]
    for blob in blobs:
        await store.repairs.add(blob)
    await store.repairs.drop_blob_id_range(range(128))
    kept = [blob for blob in blobs if blob.id[0] >= 128]
    assert len(store.repairs) == len(kept)
    for blob in blobs:
        await store.repairs.add(blob)
    running = asyncio.create_task(store.repairs.run())
    await until(lambda: not len(store.repairs))
    running.cancel()
    assert store.repairs.repaired.total() == len(blobs)
