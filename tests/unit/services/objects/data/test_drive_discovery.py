"""Tests that processes discover each other's drives, and rediscover them after an outage."""

import asyncio
import errno
import shutil
from pathlib import Path

import pytest

from runtime import SyncFailed
from services.objects.data.drive_discovery import DriveDiscovery
from services.objects.data.interface import Redundancy
from services.objects.errors import S3Error
from services.objects.records import Blob
from storage.volume import VolumeStore
from tests.unit.services.objects.data.test_blobs import body, random_bytes
from tests.unit.services.objects.local_cluster import Cluster, running_cluster
from tests.waiting import until

pytestmark = pytest.mark.slow

DEFAULT_REDUNDANCY = Redundancy()


async def read(running: Cluster, name: str, blob: Blob) -> bytes:
    pieces = running.services[name].data.read(blob, 0, blob.size)
    return b"".join([bytes(piece) async for piece in pieces])


async def can_read(running: Cluster, name: str, blob: Blob) -> bool:
    try:
        await read(running, name, blob)
    except S3Error:
        return False
    return True


async def test_blobs_are_readable_on_other_nodes_during_outage(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as running:
        first, second, third = running.services
        content = random_bytes(3_000_000)
        blob = await running.services[first].data.write(body(content), None, DEFAULT_REDUNDANCY)
        assert (blob.data_shards, len(blob.drives)) == (4, 6)
        assert await read(running, second, blob) == content
        await running.stop(third)
        assert await read(running, second, blob) == content
        while_away = await running.services[second].data.write(body(content), None, DEFAULT_REDUNDANCY)
        assert while_away.data_shards < 4, "a narrower code over what is left"
        running.start(third)
        await running.wait_for_drives(6)
        assert await read(running, third, blob) == content
        assert await read(running, third, while_away) == content
        again = await running.services[third].data.write(body(content), None, DEFAULT_REDUNDANCY)
        assert sorted(again.drives) == [1, 2, 3, 4, 5, 6], "a drive that comes back keeps its number"


@pytest.mark.parametrize("first_does", ["read", "write"])
async def test_request_before_discovery_triggers_drive_lookup(
    first_does: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = asyncio.Event()

    async def never_look(*_: object) -> None:
        started.set()
        await asyncio.Event().wait()

    async with running_cluster(tmp_path) as running:
        first, _, third = running.services
        content = random_bytes(3_000_000)
        blob = await running.services[first].data.write(body(content), None, DEFAULT_REDUNDANCY)
        await running.stop(third)
        monkeypatch.setattr(DriveDiscovery, "run", never_look)
        running.start(third)
        await started.wait()
        if first_does == "write":
            blob = await running.services[third].data.write(body(content), None, DEFAULT_REDUNDANCY)
            assert len(blob.drives) == 6
        assert await read(running, third, blob) == content


async def test_disk_moved_to_another_node_is_discovered(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as running:
        first, second, third = running.services
        content = random_bytes(3_000_000)
        blob = await running.services[first].data.write(body(content), None, Redundancy(6, 0))
        await running.stop(third)
        (tmp_path / third / "drives/1").rename(tmp_path / second / "drives/2")
        running.start(third)
        await running.stop(second)
        running.start(second)
        await running.wait_for_drives(7)
        await until(lambda: can_read(running, first, blob))
        assert await read(running, first, blob) == content


async def test_drive_with_io_error_at_startup_is_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: object, **__: object) -> None:
        raise SyncFailed(errno.EIO, "sync failed")

    async with running_cluster(tmp_path) as running:
        first, _, third = running.services
        content = random_bytes(3_000_000)
        blob = await running.services[first].data.write(body(content), None, Redundancy(6, 0))
        await running.stop(third)
        with monkeypatch.context() as patch:
            patch.setattr(VolumeStore, "open", fail)
            running.start(third)
            await until(lambda: third in running.services and running.services[third].drives.drive_records)
            assert "drives/1 cannot be opened: [Errno 5] sync failed" in running.services[third].notices()
            assert not await can_read(running, first, blob)
        await until(lambda: can_read(running, first, blob))
        assert await read(running, first, blob) == await read(running, third, blob) == content
        assert not any("cannot be opened" in notice for notice in running.services[third].notices())


async def test_only_one_copy_of_a_drive_is_used(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as running:
        first, second, third = running.services
        await running.stop(second)
        shutil.copytree(tmp_path / third / "drives/1", tmp_path / second / "drives/2")
        running.start(second)
        await until(lambda: any(f"is also on {second}" in notice for notice in running.services[third].notices()))
        await running.wait_for_drives(6)
        content = random_bytes(3_000_000)
        blob = await running.services[third].data.write(body(content), None, Redundancy(6, 0))
        assert await read(running, second, blob) == content
        await until(lambda: can_read(running, first, blob))
        assert not list((tmp_path / third / "drives/1").glob("*.volume"))
