import random

import pytest

from cluster.service.free_space import DiskSection
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from services.objects.drives.interface import DriveFull, FragmentName
from services.objects.drives.opening import InvalidDriveError, OpenedDrive, last_drive_id, open_drive

NAME = FragmentName(bytes(16), 0)


async def opened(disk: SimDisk, cluster: str = "a", seed: int = 1) -> OpenedDrive:
    randomness = SeededRandomness(random.Random(seed))
    return await open_drive(
        Runtime(SystemClock(), randomness, disk, EventLoopNet()), "drives/0", cluster, DiskSection()
    )


async def test_drive_keeps_its_id_and_empty_disk_gets_new_one() -> None:
    disk = SimDisk(random.Random(1), capacity_bytes=1 << 30)
    first = await opened(disk)
    assert first.capacity_bytes == 1 << 30
    await first.drive.put(NAME, 0, [b"shard"])
    await first.drive.close()
    again = await opened(disk)
    assert (again.id, again.capacity_bytes) == (first.id, 1 << 30)
    assert await again.drive.find_missing([NAME]) == []
    assert (await opened(SimDisk(random.Random(2)), seed=2)).id != first.id


async def test_drive_of_another_cluster_is_rejected_unchanged() -> None:
    disk = SimDisk(random.Random(1))
    first = await opened(disk)
    with pytest.raises(InvalidDriveError, match="belongs to cluster a"):
        await opened(disk, "b")
    assert (await opened(disk)).id == first.id


async def test_unlabeled_data_is_not_treated_as_empty_disk() -> None:
    disk = SimDisk(random.Random(1))
    await (await opened(disk)).drive.put(NAME, 0, [b"shard"])
    disk.put_file("drives/0/drive.json", b"{")
    with pytest.raises(InvalidDriveError, match="cannot be read"):
        await opened(disk)
    await disk.remove("drives/0/drive.json")
    with pytest.raises(InvalidDriveError, match="lost its label"):
        await opened(disk)


async def test_failed_mount_is_not_treated_as_empty_disk() -> None:
    disk = SimDisk(random.Random(1))
    disk.mounted = {"drives/0"}
    await opened(disk)
    disk.mounted.clear()
    await disk.remove("drives/0/drive.json")
    with pytest.raises(InvalidDriveError, match="no disk is mounted"):
        await opened(disk)
    await disk.remove("drives/0.mounted")
    await opened(disk)


@pytest.mark.parametrize("content", [b"\xff" * 32, bytes(32), b"abc"])
async def test_damaged_id_file_is_rewritten(content: bytes) -> None:
    disk = SimDisk(random.Random(1))
    first = await opened(disk)
    disk.put_file("drives/0.id", content)
    assert (await opened(disk)).id == first.id == await last_drive_id(disk, "drives/0")


async def test_io_error_on_id_file_does_not_affect_the_drive() -> None:
    disk = SimDisk(random.Random(1))
    first = await opened(disk)
    disk.fail_reads = 1
    assert await last_drive_id(disk, "drives/0") is None
    await disk.remove("drives/0.id")
    disk.capacity_bytes = disk.used_bytes
    assert (await opened(disk)).id == first.id


@pytest.mark.parametrize("damaged", [b"x" * 32, b"abc", b"ab", b""])
async def test_label_with_invalid_id_is_rejected(damaged: bytes) -> None:
    disk = SimDisk(random.Random(1))
    original = (await opened(disk)).id.hex().encode()
    disk.put_file("drives/0/drive.json", disk.content("drives/0/drive.json").replace(original, damaged))
    with pytest.raises(InvalidDriveError, match="cannot be read"):
        await opened(disk)


async def test_small_drive_reserves_a_tenth_of_its_disk() -> None:
    disk = SimDisk(random.Random(1), capacity_bytes=10 << 20)
    drive = (await opened(disk)).drive
    shard = bytes(2 << 20)
    for stripe in range(1, 5):
        await drive.put(NAME._replace(stripe=stripe), 0, [shard])
    with pytest.raises(DriveFull):
        await drive.put(NAME, 0, [bytes(3 << 19)])
