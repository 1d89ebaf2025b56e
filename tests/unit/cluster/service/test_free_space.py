import random

from prometheus_client import CollectorRegistry

from cluster.service.free_space import POLL_INTERVAL_S_MAX, POLL_INTERVAL_S_MIN, DiskSection, FreeSpaceMonitor
from runtime.sim import SimDisk
from runtime.wait_for_space import WaitForSpaceDisk

MIB = 1 << 20


async def test_disk_full_state_has_reserve_and_hysteresis() -> None:
    disk = SimDisk(random.Random(1))
    registry = CollectorRegistry()
    patient = WaitForSpaceDisk(disk)
    space = FreeSpaceMonitor(patient, DiskSection(kept_free_bytes=8 * MIB, kept_free_share=0.5), registry)
    assert await space.check() == POLL_INTERVAL_S_MAX
    assert space.reject_reason == ""
    patient.waiting = 1
    assert await space.check() == POLL_INTERVAL_S_MIN
    assert space.reject_reason
    patient.waiting = 0
    await space.check()
    assert space.reject_reason == ""
    file = await disk.open("f", create=True)
    await file.truncate(12 * MIB)
    for capacity, refusal in (
        (20 * MIB, ""),
        (20 * MIB - 1, "the disk is full: 7 MiB of 19 MiB are free, and 8 MiB are kept for deletions"),
        (20 * MIB, "the disk is full: 8 MiB of 20 MiB are free, and 8 MiB are kept for deletions"),
        (21 * MIB, ""),
        (13 * MIB, "the disk is full: 1 MiB of 13 MiB are free, and 6 MiB are kept for deletions"),
    ):
        disk.capacity_bytes = capacity
        assert await space.check() == POLL_INTERVAL_S_MIN
        assert space.reject_reason == refusal
    assert registry.get_sample_value("orrery_disk_free_bytes") == MIB
    assert registry.get_sample_value("orrery_disk_kept_free_bytes") == 6.5 * MIB
