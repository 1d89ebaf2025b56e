"""Tests that a remote drive behaves like a local one."""

import asyncio
import random
from collections.abc import AsyncIterator

import pytest

from net.rpc.bulk import BulkChannel, BulkError, BulkServer
from net.rpc.factories import create_server, listen
from runtime.real import EventLoopNet, SystemRandomness
from runtime.sim import SimDisk
from services.objects.drives import remote
from services.objects.drives.interface import (
    DriveFull,
    DriveUnavailable,
    FragmentCorrupted,
    FragmentMissing,
    FragmentName,
)
from services.objects.drives.remote import GET, RemoteDrive, drive_handlers
from tests.unit.services.objects.memory_drive import MemoryDrive

DISK = SimDisk(random.Random(1))
FIRST = FragmentName(b"a" * 16, 0)
SECOND = FragmentName(b"b" * 16, 70_000)


class Node:
    def __init__(self, channel: BulkChannel, drives: dict[int, MemoryDrive], numbered: asyncio.Event) -> None:
        self.channel = channel
        self.drives = drives
        self.numbered = numbered
        self.local = drives[3]
        self.remote = RemoteDrive(channel, 3, DISK)


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    drives = {3: MemoryDrive()}
    numbered = asyncio.Event()
    numbered.set()
    net = EventLoopNet()
    port = create_server(net=net)
    bulk = BulkServer(port, drive_handlers(drives, {3: "/disks/0"}, numbered))
    channel = BulkChannel(f"127.0.0.1:{await listen(port, '127.0.0.1:0')}", net=net, random=SystemRandomness())
    yield Node(channel, drives, numbered)
    await channel.close()
    bulk.close()
    await port.stop(None)


async def test_all_operations_work_remotely(node: Node) -> None:
    drive = node.remote
    long = bytes(range(256)) * 4000
    await drive.put(FIRST, 5, [b"ab", memoryview(b"cdef")])
    await drive.put(SECOND, 0, [long])
    assert await drive.get(FIRST, 5) == b"abcdef"
    assert await drive.get(FIRST, 5, 2, 3) == b"cde"
    assert await drive.get(SECOND, 0) == long
    assert (
        await drive.list_fragments(None, 10) == [(FIRST, 0), (SECOND, 0)] == await node.local.list_fragments(None, 10)
    )
    assert await drive.list_fragments(FIRST, 10) == [(SECOND, 0)]
    assert await drive.list_fragments(None, 1) == [(FIRST, 0)]
    assert await drive.digests() == await node.local.digests()
    absent = FragmentName(FIRST.blob, 1)
    assert await drive.find_missing([FIRST, absent]) == [absent]
    await drive.delete([FIRST, absent])
    assert list(node.local.shards) == [SECOND]
    assert await drive.directory() == "/disks/0"


async def test_drive_errors_are_propagated(node: Node) -> None:
    with pytest.raises(FragmentMissing):
        await node.remote.get(FIRST, 0)
    await node.remote.put(FIRST, 0, [b"abc"])
    with pytest.raises(FragmentMissing):
        await node.remote.get(FIRST, 1)
    node.local.damaged.add(FIRST)
    with pytest.raises(FragmentCorrupted):
        await node.remote.get(FIRST, 0)
    node.local.is_full = True
    with pytest.raises(DriveFull):
        await node.remote.put(SECOND, 0, [b"abc"])
    node.local.is_dead = True
    with pytest.raises(DriveUnavailable, match="dead"):
        await node.remote.digests()
    with pytest.raises(DriveUnavailable, match="not here"):
        await RemoteDrive(node.channel, 4, DISK).digests()
    with pytest.raises(BulkError, match="not a request") as raised:
        await node.channel.call(GET, b"nonsense", timeout_s=20)
    assert raised.value.is_definite


async def test_request_waits_until_node_has_drive_numbers(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(remote, "NUMBERED_S_MAX", 60)
    node.numbered.clear()
    new = RemoteDrive(node.channel, 4, DISK)
    putting = asyncio.create_task(new.put(FIRST, 0, [b"abc"]))
    await asyncio.create_task(node.remote.digests())  # Sent after the put, on the same connection.
    node.drives[4] = MemoryDrive()
    node.numbered.set()
    await putting
    assert await new.get(FIRST, 0) == b"abc"
    node.numbered.clear()
    monkeypatch.setattr(remote, "NUMBERED_S_MAX", 0.01)
    with pytest.raises(DriveUnavailable, match="not here"):
        await RemoteDrive(node.channel, 5, DISK).digests()


async def test_a_drive_that_cannot_be_reached_is_unavailable(node: Node) -> None:
    channel = BulkChannel("127.0.0.1:1", net=EventLoopNet(), random=SystemRandomness())
    for _ in range(2):
        with pytest.raises(DriveUnavailable):
            await RemoteDrive(channel, 3, DISK).find_missing([FIRST])
    await channel.close()
