"""Drive faults, one node at a time: loss, full drives, bit rot and rollback to stale contents."""

import asyncio
from collections.abc import Sequence
from unittest.mock import patch

from lab.sim.cluster import SimCluster
from runtime.sim import SimHost
from runtime.sim.incarnation import OWNER
from services.objects.drives.interface import DriveFull, FragmentName
from services.objects.drives.local import LocalDrive

DAMAGES = 2
RECOVERY_S = 10.0
"""Seconds allowed for repair after each fault, because damage on two nodes at once may be unrecoverable."""
DIRECTORIES = ("drives/0", "drives/1")
FLIPPED_EVERY_BYTES = 20_000
FULL_S = (1.0, 12.0)
"""Minimum and maximum seconds for which a drive stays full before the scenario takes down a node."""


async def inject_drive_faults(cluster: SimCluster) -> None:
    """Repeatedly damages a drive of a random node."""
    random = cluster.world.random
    for _ in range(DAMAGES):
        victim = random.choice(cluster.members)
        directory = random.choice(DIRECTORIES)
        damage = random.choice((_wipe_drive, _inject_bit_rot, _roll_back_drive))
        await damage(cluster, victim, directory)
        await asyncio.sleep(RECOVERY_S)


async def inject_full_drive(cluster: SimCluster) -> None:
    """Fills one drive, so that it cannot be repaired, and then wipes both drives of another node."""
    random = cluster.world.random
    put = LocalDrive.put
    full, lost = random.sample(cluster.members, 2)

    async def put_or_raise_full(
        drive: LocalDrive, name: FragmentName, index: int, data: Sequence[bytes | memoryview]
    ) -> None:
        if drive.directory == DIRECTORIES[0] and OWNER.get().name.partition("#")[0] == full.name:
            raise DriveFull("the drive is full")
        await put(drive, name, index, data)

    full.record_event(f"{DIRECTORIES[0]} is full")
    with patch.object(LocalDrive, "put", put_or_raise_full):
        await asyncio.sleep(random.uniform(*FULL_S))
        await _wipe_drive(cluster, lost, "drives")
    await asyncio.sleep(RECOVERY_S)


async def _wipe_drive(cluster: SimCluster, victim: SimHost, directory: str) -> None:
    victim.kill()
    victim.record_event(f"{directory} is lost")
    await _delete_files(victim, directory)
    cluster.boot(victim)


async def _inject_bit_rot(cluster: SimCluster, victim: SimHost, directory: str) -> None:
    random = cluster.world.random
    disk = victim.disk
    victim.record_event(f"bits flip in {directory}")
    for path in _files_in(victim, directory):
        if path.endswith(".volume"):
            for at in range(random.randrange(FLIPPED_EVERY_BYTES), len(disk.content(path)), FLIPPED_EVERY_BYTES):
                disk.flip_bit(path, 8 * at)


async def _roll_back_drive(cluster: SimCluster, victim: SimHost, directory: str) -> None:
    before = {path: victim.disk.content(path) for path in _files_in(victim, directory)}
    await asyncio.sleep(cluster.world.random.uniform(1, 5))
    victim.kill()
    victim.record_event(f"{directory} is rolled back")
    await _delete_files(victim, directory)
    for path, content in before.items():
        victim.disk.put_file(path, content)
    cluster.boot(victim)


async def _delete_files(victim: SimHost, directory: str) -> None:
    for path in _files_in(victim, directory):
        await victim.disk.remove(path)


def _files_in(host: SimHost, directory: str) -> list[str]:
    return [path for path in host.disk.paths() if path.startswith(f"{directory}/")]
