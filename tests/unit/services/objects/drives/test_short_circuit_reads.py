"""Tests that healthy drives of another process on the same host are read directly from disk."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from net.rpc.bulk import BulkChannel, BulkServer
from net.rpc.factories import create_server, listen
from runtime.real import EventLoopNet, real_runtime
from services.objects.drives.interface import FragmentCorrupted, FragmentMissing, FragmentName
from services.objects.drives.local import LocalDrive
from services.objects.drives.remote import RemoteDrive, drive_handlers
from services.objects.drives.short_circuit_reads import ShortCircuitReader
from storage.volume import NeedleAddress, VolumeStore

NAMES = [FragmentName(b"a" * 16, stripe) for stripe in range(3)]
SHARD = bytes(range(256)) * 1000


class ColocatedDrive:
    def __init__(self, folder: Path, local: LocalDrive, remote: RemoteDrive, channel: BulkChannel) -> None:
        self.folder = folder
        self.local = local
        self.remote = remote
        self.channel = channel

    def volume(self) -> Path:
        (path,) = self.folder.glob("**/*.volume")
        return path

    async def read(self, name: FragmentName, start: int = 0, length: int = -1) -> tuple[bytes, int]:
        """Returns the data and the number of bytes received from the other process."""
        before = self.channel.traffic.received_bytes
        data = bytes(await self.remote.get(name, 2, start, length))
        return data, self.channel.traffic.received_bytes - before


@pytest.fixture
async def neighbour(tmp_path: Path) -> AsyncIterator[ColocatedDrive]:
    there = real_runtime(str(tmp_path / "there"))
    here = real_runtime(str(tmp_path / "here"))
    local = LocalDrive(await VolumeStore.open(there.disk, "drives/0", clock=there.clock, random=there.random))
    port = create_server(net=EventLoopNet())
    bulk = BulkServer(port, drive_handlers({3: local}, {}))
    channel = BulkChannel(f"127.0.0.1:{await listen(port, '127.0.0.1:0')}", net=here.net, random=here.random)
    remote = RemoteDrive(channel, 3, here.disk)
    for name in NAMES:
        await remote.put(name, 2, [SHARD])
    yield ColocatedDrive(tmp_path / "there", local, remote, channel)
    await remote.close()
    bulk.close()
    await port.stop(None)
    await local.close()


async def test_colocated_read_fetches_only_locations(neighbour: ColocatedDrive) -> None:
    data, received = await neighbour.read(NAMES[0])
    assert data == SHARD
    assert 0 < received < 1000
    assert await neighbour.read(NAMES[1], 70_000, 9) == (SHARD[70_000:70_009], 0)
    assert await neighbour.read(NAMES[2], 255_000, 9000) == (SHARD[255_000:], 0)
    with pytest.raises(FragmentMissing):
        await neighbour.remote.get(NAMES[1], 3)


async def test_corruption_is_handled_by_owning_process(neighbour: ColocatedDrive) -> None:
    await neighbour.read(NAMES[0])
    path = neighbour.volume()
    content = bytearray(path.read_bytes())
    content[content.index(SHARD) + 5] ^= 1
    path.write_bytes(content)
    with pytest.raises(FragmentCorrupted):
        await neighbour.remote.get(NAMES[0], 2)
    assert await neighbour.local.find_missing(NAMES) == NAMES[:1]
    assert await neighbour.read(NAMES[1]) == (SHARD, 0)


async def test_missing_volume_file_falls_back_to_remote_read(neighbour: ColocatedDrive) -> None:
    await neighbour.read(NAMES[0])
    await neighbour.local.get(NAMES[0], 2)  # The owning process now has the file open.
    path = neighbour.volume()
    path.rename(path.with_suffix(".elsewhere"))
    data, received = await neighbour.read(NAMES[0])
    assert data == SHARD
    assert received > len(SHARD)


async def test_drive_on_another_host_is_detected_by_content(tmp_path: Path) -> None:
    disk = real_runtime(str(tmp_path)).disk
    (tmp_path / "1.volume").write_bytes(SHARD)
    asked = list[FragmentName]()

    async def locate(name: FragmentName, limit: int) -> list[NeedleAddress]:
        asked.append(name)
        return [NeedleAddress(disk.shared_file_path("1.volume"), b"volume 1", 0, 100, 2)] * limit

    near = ShortCircuitReader(disk, locate)
    assert [await near.get(name, 2, 0, -1) for name in (*NAMES, FragmentName(b"b" * 16, 0))] == [None] * 4
    assert asked == NAMES[:1]
