"""Tests that full redundancy is restored automatically after any drive failure."""

import asyncio

import pytest

from services.objects.drives.interface import DriveFull, FragmentName
from services.objects.metadata.objects import DeleteObject
from services.objects.metadata.repair_state import (
    GetScanProgress,
    ListDamageReports,
    SetScanProgress,
    repair_shard_for_blob,
)
from services.objects.protection.comparison import ORPHAN_AGE_MS
from services.objects.protection.repairs import BACKOFF_S_MAX
from services.objects.records import Blob, DriveState
from tests.unit.services.objects.protection.small_store import CONTENT, SmallStore
from tests.waiting import until

KEYS = [str(number) for number in range(8)]


@pytest.fixture
async def store() -> SmallStore:
    made = SmallStore()
    await made.create_bucket()
    for key in KEYS:
        await made.put(key, CONTENT if key > "3" else CONTENT[:20_000])
    await made.run_repairs()
    return made


async def test_reported_damage_is_repaired_and_report_cleared(store: SmallStore) -> None:
    blob = await store.blob("7")
    drive = store.drives[blob.drives[0]]
    name = FragmentName(blob.id, 0)
    drive.damaged.add(name)
    assert await store.read("7") == CONTENT
    assert store.reported == {blob.id}
    assert name not in drive.shards
    await store.record_reports()
    await store.run_repairs()
    assert name in drive.shards
    assert [await store.metadata.query(ListDamageReports(number=number)) for number in range(2)] == [[], []]


async def test_report_is_kept_until_drive_returns(store: SmallStore) -> None:
    blob = await store.blob("7")
    drive = store.drives[blob.drives[0]]
    drive.shards.clear()
    drive.is_dead = True
    store.reported.add(blob.id)
    await store.record_reports()
    await store.run_repairs()
    assert await store.metadata.query(ListDamageReports(number=repair_shard_for_blob(blob.id, 2)))
    drive.is_dead = False
    store.set.record_success(blob.drives[0])
    await store.run_repairs()
    assert not await store.missing_fragments(*KEYS)
    assert not await store.metadata.query(ListDamageReports(number=repair_shard_for_blob(blob.id, 2)))


async def test_reported_blob_whose_repair_fails_is_retried_with_backoff(store: SmallStore) -> None:
    blob = await store.blob("7")
    name = FragmentName(blob.id, 0)
    removed = {number: store.drives[number].shards.pop(name) for number in blob.drives[1:]}
    store.reported.add(blob.id)
    await store.record_reports()
    for _ in range(30):
        await store.run_repairs()
        store.clock.now_s += 1
    assert store.repairs.failed == 6, "after 0, 1, 2, 4, 8 and 16 s"
    for number in blob.drives[1 : blob.data_shards]:
        store.drives[number].shards[name] = removed[number]
    store.clock.now_s += 2
    await store.run_repairs()
    assert not await store.missing_fragments(*KEYS)


async def test_retries_of_a_reported_blob_do_not_keep_a_scan_from_ending(store: SmallStore) -> None:
    blob = await store.blob("7")
    for number in blob.drives[1:]:
        del store.drives[number].shards[FragmentName(blob.id, 0)]
    store.reported.add(blob.id)
    await store.record_reports()
    store.clock.now_s += 3601
    number = repair_shard_for_blob(blob.id, 2)
    for _ in range(2):  # A retry is due in each step.
        await store.scanners[number].step()
        (scan,) = await store.metadata.query(GetScanProgress(number=number))
        running = asyncio.create_task(store.repairs.run())
        await until(lambda: not len(store.repairs))
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        store.clock.now_s += BACKOFF_S_MAX
    assert scan.is_finished


async def test_a_retry_still_counts_a_blob_for_its_draining_drive(store: SmallStore) -> None:
    blob = await store.blob("7")
    for number in blob.drives[1:]:
        del store.drives[number].shards[FragmentName(blob.id, 0)]
    store.add_drive()
    store.set_state(blob.drives[0], DriveState.DRAINING)
    store.reported.add(blob.id)
    await store.record_reports()
    for _ in range(3):
        await store.run_repairs()
        assert store.scanners[repair_shard_for_blob(blob.id, 2)].pending_by_drive[blob.drives[0]] == 1
        store.clock.now_s += 2


async def test_periodic_scan_finds_unreported_losses(store: SmallStore) -> None:
    store.drives[3].shards.clear()
    await store.run_repairs()
    assert await store.missing_fragments(*KEYS), "it is not due"
    store.clock.now_s += 3601
    await store.run_repairs()
    assert not await store.missing_fragments(*KEYS)
    assert store.repairs.failed == 0


async def test_only_old_unreferenced_fragments_are_deleted(store: SmallStore) -> None:
    async def fill(buffer: memoryview) -> int:
        buffer[:] = CONTENT[: len(buffer)]
        return len(buffer)

    written = await store.data.write(fill, len(CONTENT), store.repairs._usual)
    before = {number: len(drive.shards) for number, drive in store.drives.items()}
    store.clock.now_s += ORPHAN_AGE_MS / 1000 - 1
    await store.run_repairs()
    assert {number: len(drive.shards) for number, drive in store.drives.items()} == before
    # One drive has just received a fragment, so the write may still be in progress.
    store.drives[2].stored_ms = int(store.clock.now_s * 1000)
    store.clock.now_s += 3601
    await store.run_repairs()
    assert {number: len(drive.shards) for number, drive in store.drives.items()} == before
    store.clock.now_s += ORPHAN_AGE_MS / 1000
    store.has_all_shards = False
    await store.run_repairs()
    assert {number: len(drive.shards) for number, drive in store.drives.items()} == before
    store.clock.now_s += 3601
    store.has_all_shards = True
    await store.run_repairs()
    assert not any(name.blob == written.id for drive in store.drives.values() for name in drive.shards)
    assert not await store.missing_fragments(*KEYS)
    assert sum(guardian.orphans for guardian in store.scanners) == len(written.drives)


async def test_fragments_older_than_blob_index_are_not_orphans() -> None:
    store = SmallStore()
    store.clock.now_s += 1
    await store.create_bucket()
    name = FragmentName(bytes(16), 0)
    store.drives[1].shards[name] = 0, b"older than the first walk"
    for _ in range(2):
        await store.run_repairs()
        store.clock.now_s += 2 * ORPHAN_AGE_MS / 1000
    assert name in store.drives[1].shards


async def test_lost_drive_is_rebuilt_onto_new_drive(store: SmallStore) -> None:
    store.drives[1].is_dead = True
    store.set_state(1, DriveState.GONE)
    await store.run_repairs()
    blob = await store.blob("7")
    assert 1 in blob.drives, "no other drive can take its part"
    walks = await store.metadata.query(GetScanProgress())
    assert sum(walk.lacking.get(1, 0) for walk in walks) >= 4
    new = store.add_drive()
    await store.run_repairs()
    assert (await store.blob("7")).id == blob.id, "it has moved, and was not written again"
    assert set((await store.blob("7")).drives) == {2, 3, 4, 5, 6, new}
    assert not await store.missing_fragments(*KEYS)


async def test_with_too_few_drives_a_narrower_code_survives_another_loss(store: SmallStore) -> None:
    for number in (1, 2):
        store.drives[number].is_dead = True
        store.set_state(number, DriveState.GONE)
    await store.run_repairs()
    assert (await store.blob("7")).data_shards == 2
    store.drives[3].is_dead = store.drives[4].is_dead = True
    for key in KEYS:
        assert await store.read(key)


async def test_narrow_blob_is_widened_when_drives_return() -> None:
    store = SmallStore()
    await store.create_bucket()
    for number in (1, 2):
        store.drives[number].is_dead = True
        store.set.record_failure(number, OSError())
    blob = await store.put("a")
    assert len(blob.drives) == 4
    await store.run_repairs()
    assert await store.blob("a") == blob
    for number in (1, 2):
        store.drives[number].is_dead = False
        store.set.record_success(number)
    await store.run_repairs()
    assert len((await store.blob("a")).drives) == 6
    assert await store.read("a") == CONTENT


async def test_drive_is_drained_even_without_spare(store: SmallStore) -> None:
    store.set_state(5, DriveState.DRAINING)
    await store.run_repairs()
    for key in KEYS:
        assert 5 not in (await store.blob(key)).drives
    assert not await store.missing_fragments(*KEYS)
    await store.collect_garbage()
    assert not store.drives[5].shards
    assert not await store.missing_fragments(*KEYS)


async def rebalance(store: SmallStore) -> None:
    walks = await store.metadata.query(GetScanProgress())
    for number, walk in enumerate(walks):
        await store.metadata.propose(SetScanProgress(number=number, walk=walk.start_next_scan(0, rebalances=True)))
    await store.run_repairs()


async def test_rebalance_to_new_drive_waits_for_all_drives(store: SmallStore) -> None:
    store.drives[1].is_dead = True
    store.set.record_failure(1, OSError())
    new = store.add_drive()
    before = {key: await store.blob(key) for key in KEYS}
    await store.run_repairs()
    assert not store.drives[new].shards
    store.drives[1].is_dead = False
    store.set.record_success(1)
    # A full drive is the usual reason for adding one.
    store.set.record_failure(2, DriveFull())
    await store.run_repairs()
    assert store.drives[new].shards
    assert not any(guardian.status_message for guardian in store.scanners), "nothing was ever in danger"
    after = {key: await store.blob(key) for key in KEYS}
    moved = sum(len(set(after[key].drives) - set(before[key].drives)) for key in KEYS)
    assert moved <= len(store.drives[new].shards) + 2, "others hardly change among themselves"
    # Move the blobs away and back before the collector runs. It must not delete fragments in use.
    store.set_state(new, DriveState.DRAINING)
    await store.run_repairs()
    store.set_state(new, DriveState.ACTIVE)
    await rebalance(store)
    await store.collect_garbage()
    assert not await store.missing_fragments(*KEYS)
    walks = await store.metadata.query(GetScanProgress())
    assert all(walk.is_finished and not walk.rebalances for walk in walks)


async def test_a_late_collector_deletes_nothing_of_a_blob_that_has_moved_back(store: SmallStore) -> None:
    new = store.add_drive()
    await rebalance(store)
    store.set_state(new, DriveState.DRAINING)
    await store.run_repairs()

    async def delete(blob: Blob) -> None:
        """Moves the blobs back between the collector's query and its deletion."""
        if not store.drives[new].shards or store.set.drive_records[-1].state is not DriveState.ACTIVE:
            store.set_state(new, DriveState.ACTIVE)
            await rebalance(store)
        await store.data.delete(blob)

    await store.collect_garbage(delete)
    assert any([new in (await store.blob(key)).drives for key in KEYS])
    assert not await store.missing_fragments(*KEYS)


async def test_deleted_blob_is_neither_repaired_nor_orphaned(store: SmallStore) -> None:
    blob = await store.blob("7")
    await store.metadata.propose(DeleteObject(bucket="b", key="7", deleted_ms=5, owner="ann"))
    store.drives[blob.drives[0]].shards.pop(FragmentName(blob.id, 0))
    store.clock.now_s += 2 * ORPHAN_AGE_MS / 1000
    await store.run_repairs()
    left = [drive for drive in blob.drives if FragmentName(blob.id, 0) in store.drives[drive].shards]
    assert left == list(blob.drives[1:])


async def test_drive_loss_reports_degraded_and_unreadable_counts(store: SmallStore) -> None:
    first = store.scanners[0]

    async def look() -> str:
        store.clock.now_s += 5
        await store.run_repairs()
        await first.step()
        return first.status_message

    assert await look() == ""
    store.drives[1].is_dead = True
    store.set.record_failure(1, OSError())
    await first.step()
    assert first.degraded_count_by_redundancy is not None, "a small store is counted at once"
    blobs = [await store.blob(key) for key in KEYS]
    lost = sum(1 in blob.drives for blob in blobs)
    assert await look() == f"{lost} objects or parts of them lack shards"
    walks = await store.metadata.query(GetScanProgress())
    assert sum(walk.lacking.get(1, 0) for walk in walks) == lost, "an unreachable drive is not reported as empty"
    for number in (2, 3):
        store.drives[number].is_dead = True
        store.set.record_failure(number, OSError())
    unreadable = sum(len({1, 2, 3} & set(blob.drives)) > len(blob.drives) - blob.data_shards for blob in blobs)
    assert f"{unreadable} cannot be read now" in await look()


async def test_drain_progress_is_reported(store: SmallStore) -> None:
    store.set_state(5, DriveState.DRAINING)
    for each in store.scanners:
        await each.step()
    store.clock.now_s += 5
    for each in store.scanners:
        await each.step()
    blobs = [await store.blob(key) for key in KEYS]
    walks = await store.metadata.query(GetScanProgress())
    assert sum(walk.lacking[5] for walk in walks if walk.lacking) == sum(5 in blob.drives for blob in blobs) > 0
    await store.run_repairs()
    store.clock.now_s += 5
    await store.run_repairs()
    walks = await store.metadata.query(GetScanProgress())
    assert not any(walk.lacking for walk in walks)
