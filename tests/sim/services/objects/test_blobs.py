"""Acknowledged blobs survive process crashes and power loss.

Method: three simulated hosts with two drives each write blobs while hosts are killed or lose power in turn. Then every
acknowledged blob is read, missing fragments are rebuilt, and all blobs are read again with each host down.
"""

import asyncio
import random

import pytest

from net.rpc.bulk import BulkChannel, BulkServer
from net.rpc.factories import create_server, listen
from net.rpc.response_budget import ResponseBudget
from runtime import Runtime
from runtime.sim import SimHost, World, run
from services.objects.data import blobs as blobs_module
from services.objects.data.blobs import BlobStore
from services.objects.data.drive_set import DriveSet
from services.objects.data.interface import Redundancy
from services.objects.drives.interface import FragmentDrive
from services.objects.drives.local import LocalDrive
from services.objects.drives.remote import RemoteDrive, drive_handlers
from services.objects.errors import S3Error
from services.objects.records import Blob, Drive
from storage.volume import VolumeStore

NAMES = ("first", "second", "third")
STRIPE = 20_000
FAULTS = 6


class BlobCluster:
    """The simulated hosts and the acknowledged blobs."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.hosts = [world.host(name) for name in NAMES]
        self.blobs: dict[str, BlobStore] = {}
        """The blob store of each running host."""
        self.acknowledged: list[tuple[Blob, bytes]] = []

    async def serve(self, runtime: Runtime, name: str) -> None:
        mine: dict[int, FragmentDrive] = {}
        drives = DriveSet()
        for number in range(6):
            node = NAMES[number // 2]
            if node == name:
                directory = f"drives/{number}"
                opened = await VolumeStore.open(runtime.disk, directory, clock=runtime.clock, random=runtime.random)
                mine[number] = LocalDrive(opened)
            channel = BulkChannel(f"{node}:80", net=runtime.net, random=runtime.random)
            record = Drive(number=number, id=b"", node=node, zone=node, capacity_bytes=1)
            drives.put(record, mine.get(number) or RemoteDrive(channel, number, runtime.disk), is_local=node == name)
        server = create_server(net=runtime.net)
        BulkServer(server, drive_handlers(mine, {}))
        await listen(server, f"{name}:80")
        self.blobs[name] = BlobStore(drives, runtime.random, ResponseBudget(1 << 20), lambda *_: None)
        while True:
            await drives.probe()
            await asyncio.sleep(0.5)

    def boot(self, host: SimHost) -> None:
        host.boot(lambda runtime: self.serve(runtime, host.name))

    async def write_continuously(self, host: SimHost, source: random.Random) -> None:
        """Writes blobs until the host stops."""
        while True:
            content = source.randbytes(source.choice([500, 30_000, STRIPE, 100_000]))
            rest = memoryview(content)

            async def fill(buffer: memoryview) -> int:
                nonlocal rest
                size = min(len(buffer), len(rest))
                buffer[:size] = rest[:size]
                rest = rest[size:]
                return size

            try:
                blob = await self.blobs[host.name].write(fill, None, Redundancy(4, 2))
                self.acknowledged.append((blob, content))
            except S3Error:
                pass
            await asyncio.sleep(source.uniform(0, 0.5))

    async def check(self, host: SimHost) -> None:
        """Reads and verifies every acknowledged blob through `host`."""

        async def read() -> None:
            for blob, content in self.acknowledged:
                chunks = self.blobs[host.name].read(blob, 0, blob.size)
                assert b"".join([bytes(chunk) async for chunk in chunks]) == content

        await host.spawn(read(), name="read")

    async def rebuild(self, host: SimHost) -> None:
        async def work() -> None:
            for blob, _ in self.acknowledged:
                await self.blobs[host.name].rebuild(blob, {})

        await host.spawn(work(), name="rebuild")


@pytest.mark.parametrize("seed", [1, 2])
def test_acknowledged_blobs_survive_crashes(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blobs_module, "STRIPE_BYTES", STRIPE)
    source = random.Random(seed)

    async def scenario(world: World) -> None:
        store = BlobCluster(world)

        async def start(host: SimHost) -> None:
            store.blobs.pop(host.name, None)
            store.boot(host)
            while host.name not in store.blobs:
                await asyncio.sleep(0.1)

        for host in store.hosts:
            await start(host)
            host.spawn(store.write_continuously(host, source), name="write")
        for _ in range(FAULTS):
            await asyncio.sleep(source.uniform(0, 2))
            host = source.choice(store.hosts)
            source.choice([host.kill, host.crash])()
            await asyncio.sleep(source.uniform(0, 4))
            await start(host)
            host.spawn(store.write_continuously(host, source), name="write")
        for host in store.hosts:
            host.kill()
            await start(host)
        await asyncio.sleep(30)
        assert len(store.acknowledged) > 20
        await store.check(store.hosts[0])
        await store.rebuild(store.hosts[1])
        for away, reader in ((0, 1), (1, 2), (2, 0)):
            store.hosts[away].kill()
            await store.check(store.hosts[reader])
            await start(store.hosts[away])
            await asyncio.sleep(30)

    run(seed, scenario)
