"""Tests that a node's data moves to other drives before the node is removed."""

import pytest

from cluster.replica.commands import CommandRefused
from services.objects.drives.interface import DriveUsage
from services.objects.metadata.cluster import ListDrives, RegisterDrive
from services.objects.protection.draining import drain_node, drain_refusal_reason
from services.objects.protection.lost_drives import DriveMonitor
from tests.unit.services.objects.protection.small_store import CONTENT, DEFAULT_REDUNDANCY, SmallStore


async def test_node_is_drained_only_if_enough_drives_remain() -> None:
    store = SmallStore()
    await store.create_bucket()
    await store.put("a")
    for record in store.set.drive_records:
        await store.metadata.propose(RegisterDrive(drive=record))
    lost = DriveMonitor(store.metadata, store.set, store.clock, 600, lambda: True, store.check_shards)
    while told := await drain_node("1", store.metadata, store.set, DEFAULT_REDUNDANCY):
        assert "are draining" in told
        for record in await store.metadata.query(ListDrives()):
            store.set_state(record.number, record.state)
        store.clock.now_s += 5
        await store.run_repairs()
        await lost.check_drives()
    assert set((await store.blob("a")).drives) == {1, 2, 5, 6}
    assert await store.read("a") == CONTENT
    with pytest.raises(CommandRefused, match="2 drives would be left, and objects need 3"):
        await drain_node("0", store.metadata, store.set, DEFAULT_REDUNDANCY)


async def test_node_is_not_drained_without_enough_free_space() -> None:
    drives = SmallStore(drives=8).set.drive_records
    usages = {drive.number: DriveUsage(1, used_bytes=5 << 30, free_bytes=2 << 30) for drive in drives}
    assert drain_refusal_reason("3", drives, usages, DEFAULT_REDUNDANCY) == ""
    usages[1] = usages[2] = DriveUsage(1, used_bytes=5 << 30, free_bytes=0)
    text = "the data needs 42.9 GB, and the other drives have space for 40.8 GB"
    assert drain_refusal_reason("3", drives, usages, DEFAULT_REDUNDANCY) == text
