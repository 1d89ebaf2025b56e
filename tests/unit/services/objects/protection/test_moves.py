"""Two nodes move the same blob, and one of them is late."""

import asyncio

import msgspec
import pytest

from net.rpc.response_budget import ResponseBudget
from runtime.real import SystemRandomness
from services.objects.data.blobs import BlobStore
from services.objects.drives.interface import FragmentName
from services.objects.metadata.blob_index import FindBlobs, ReplaceBlob
from services.objects.protection.comparison import ORPHAN_AGE_MS
from services.objects.protection.repairs import RepairQueue
from services.objects.records import Blob, BlobIndexEntry, DriveState
from tests.unit.services.objects.protection.small_store import CONTENT, DEFAULT_REDUNDANCY, SmallStore
from tests.waiting import until


@pytest.fixture
async def store():
    """A store with the object `k` on drives 1 to 6."""
    store = SmallStore()
    await store.create_bucket()
    await store.put("k")
    await store.run_repairs()
    return store


def replace_drives(store, *numbers):
    for number in numbers:
        store.set_state(number, DriveState.DRAINING)
    return [store.add_drive() for _ in numbers]


async def assert_fully_redundant(store):
    for pair in zip(*[iter((await store.blob("k")).drives)] * 2, strict=True):
        for number in pair:
            store.drives[number].is_dead = True
        assert await store.read("k") == CONTENT
        for number in pair:
            store.drives[number].is_dead = False
            store.set.record_success(number)


class LateMover:
    """Another node, which pauses between planning a move and writing it."""

    def __init__(self, store):
        self.data = BlobStore(store.set, SystemRandomness(), ResponseBudget(1 << 24), lambda *_: None)
        self.is_paused = False
        self.resume = asyncio.Event()
        self._rebuild = self.data.rebuild
        self.data.rebuild = self._rebuild_later
        self._repairs = RepairQueue(store.metadata, self.data, store.set, DEFAULT_REDUNDANCY, store.clock, 1e12)

    async def _rebuild_later(self, *arguments):
        self.is_paused = True
        await self.resume.wait()
        return await self._rebuild(*arguments)

    async def start(self, blob):
        task = asyncio.create_task(self._repairs._repair_blob(blob.id, rebalances=False))
        await until(lambda: self.is_paused)
        return task


@pytest.mark.parametrize("is_collected", [False, True])
async def test_a_late_mover_removes_nothing_at_any_step(store, is_collected):
    blob = await store.blob("k")
    late = LateMover(store)
    replace_drives(store, 1, 2, 3)
    moving = await late.start(blob)
    await store.run_repairs()
    committed = await store.blob("k")
    assert committed.id == blob.id
    if is_collected:
        await store.collect_garbage()
    late.resume.set()
    while not moving.done():
        assert all(FragmentName(blob.id, 0) in store.drives[number].shards for number in committed.drives)
        await asyncio.sleep(0)
    await moving
    assert await store.blob("k") == committed
    await assert_fully_redundant(store)


async def test_a_late_mover_cannot_commit_after_the_blob_has_moved_away_and_back(store):
    blob = await store.blob("k")
    late = LateMover(store)
    (new,) = replace_drives(store, 1)
    moving = await late.start(blob)
    await store.run_repairs()
    store.set_state(1, DriveState.ACTIVE)
    store.set_state(new, DriveState.DRAINING)
    await store.run_repairs()
    returned = await store.blob("k")
    assert (set(returned.drives), returned.id == blob.id) == (set(blob.drives), False)
    late.resume.set()
    await moving
    await store.collect_garbage()
    assert await store.blob("k") == returned
    await assert_fully_redundant(store)


async def test_a_different_fragment_of_an_abandoned_move_is_not_committed(store):
    blob = await store.blob("k")
    (new,) = replace_drives(store, 1)
    await store.data.rebuild(blob, {2: new})
    await store.run_repairs()
    assert 1 not in (await store.blob("k")).drives
    await assert_fully_redundant(store)


async def test_an_abandoned_move_is_deleted_only_after_it_can_no_longer_commit(store):
    blob = await store.blob("k")
    spare = store.add_drive()
    store.set_state(spare, DriveState.DRAINING)
    moved = await store.data.rebuild(blob, {1: spare})
    store.clock.now_s += 2 * ORPHAN_AGE_MS / 1000
    await store.run_repairs()
    assert not await store.metadata.propose(ReplaceBlob(bucket="b", old=blob, new=moved, replaced_ms=1))
    await store.collect_garbage()
    store.clock.now_s += 3601
    await store.run_repairs()
    assert not any(name.blob == blob.id for drive in store.drives.values() for name in drive.shards)
    await assert_fully_redundant(store)


async def test_fragments_that_the_collector_missed_are_deleted_without_a_rewrite(store):
    blob = await store.blob("k")
    replace_drives(store, 1)
    await store.run_repairs()
    (known,) = await store.metadata.query(FindBlobs(ids=[blob.id]))
    assert known.former_drives == (1,)
    store.clock.now_s += 2 * ORPHAN_AGE_MS / 1000
    await store.run_repairs()
    assert (store.drives[1].shards, await store.blob("k")) == ({}, known.blob)


def test_blob_records_are_compatible_with_release_0_3():
    class Released(msgspec.Struct, array_like=True):
        blob: Blob
        bucket: str = ""
        place: bytes = b""

    blob = Blob(bytes(16), 1, 2, 1, (1, 2))
    codec = msgspec.msgpack
    assert codec.decode(codec.encode(Released(blob, "b", b"p")), type=BlobIndexEntry) == BlobIndexEntry(blob, "b", b"p")
    assert codec.decode(codec.encode(BlobIndexEntry(blob, "b", b"p", (3,))), type=Released) == Released(blob, "b", b"p")
