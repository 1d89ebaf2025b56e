"""Tests that a drive is declared lost only when its node is running without it."""

from services.objects.drives.interface import DriveAbsent, DriveUnavailable, DriveUsage
from services.objects.metadata.cluster import ListDrives, RegisterDrive
from services.objects.protection.lost_drives import DriveMonitor
from services.objects.records import DriveState
from tests.unit.services.objects.local_metadata import ReplicatedMetadata
from tests.unit.services.objects.memory_drive import MemoryDrive
from tests.unit.services.objects.protection.small_store import CONTENT, SmallStore


class FailingDrive(MemoryDrive):
    def __init__(self, error: OSError) -> None:
        super().__init__()
        self.error = error

    async def usage(self) -> DriveUsage:
        raise self.error


async def gone_drives(metadata: ReplicatedMetadata) -> list[int]:
    return [drive.number for drive in await metadata.query(ListDrives()) if drive.state is DriveState.GONE]


async def test_absent_drive_of_running_node_is_declared_lost() -> None:
    store = SmallStore()
    for number, error in ((2, DriveAbsent()), (3, DriveUnavailable())):
        store.drives[number] = FailingDrive(error)
        store.set_state(number, DriveState.ACTIVE)
    for record in store.set.drive_records:
        await store.metadata.propose(RegisterDrive(drive=record))
    lost = DriveMonitor(store.metadata, store.set, store.clock, 600, lambda: True, store.check_shards)
    await lost.check_drives()
    store.clock.now_s += 599
    await lost.check_drives()
    assert await gone_drives(store.metadata) == []
    store.clock.now_s += 2
    await lost.check_drives()
    assert await gone_drives(store.metadata) == [2], "the node of drive 3 may come back with it"


async def test_drained_drive_is_removed_once_unreferenced() -> None:
    store = SmallStore()
    await store.create_bucket()
    await store.put("a")
    for record in store.set.drive_records:
        await store.metadata.propose(RegisterDrive(drive=record))
    await store.run_repairs()
    store.set_state(4, DriveState.DRAINING)
    store.drives[4].is_dead = True
    lost = DriveMonitor(store.metadata, store.set, store.clock, 600, lambda: True, store.check_shards)
    await lost.check_drives()
    assert await gone_drives(store.metadata) == []
    await store.run_repairs()
    # Simulates a writer that has not yet seen the draining state.
    store.set_state(4, DriveState.ACTIVE)
    store.drives[4].is_dead = False
    store.set.record_success(4)
    await store.put("b")
    store.set_state(4, DriveState.DRAINING)
    await lost.check_drives()
    assert await gone_drives(store.metadata) == []
    await store.run_repairs()
    assert 4 not in (await store.blob("b")).drives
    store.has_all_shards = False
    await lost.check_drives()
    assert await gone_drives(store.metadata) == [], "other shards may refer to it"
    store.has_all_shards = True
    await lost.check_drives()
    assert await gone_drives(store.metadata) == [4]
    assert await store.read("a") == await store.read("b") == CONTENT
