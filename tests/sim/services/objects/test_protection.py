"""The object store repairs itself after drive failure, drive loss, bit rot, and a node returning with stale data.

Method: no repair is requested. After each fault, metadata and drives are verified until they are consistent. Finally,
every object must be readable with any one node down.
"""

import asyncio
from typing import TYPE_CHECKING

import grpc
import grpc.aio

from cluster.pb.orrery.objects.v1 import objects_pb2 as pb
from cluster.pb.orrery.objects.v1.objects_pb2_grpc import AdminStub
from lab.sim.cluster import SimCluster
from runtime import Runtime
from runtime.sim import SimHost, SwarmOptions, World, run
from storage.volume.writer import BEFORE_WRITE
from tests.sim.services.objects.test_lifecycle import KEY, request_until_success

if TYPE_CHECKING:
    from cluster.pb.orrery.objects.v1.objects_pb2_grpc import AdminAsyncStub

WITHIN_S = 300.0
SETTINGS = {
    "objects": {
        "objects.root_access_key": KEY.id,
        "objects.root_secret_key": KEY.secret,
        "objects.check_interval_s": 20.0,
        "objects.drive_lost_s": 20.0,
    }
}
SIZES = (50_000, 300_000)
"""Sizes that are replicated and erasure-coded, respectively."""


def content(name: str, size: int) -> bytes:
    return (name.encode() * size)[:size]


async def lose_drive(host: SimHost, directory: str) -> None:
    for path in host.disk.paths():
        if path.startswith(f"{directory}/"):
            await host.disk.remove(path)


def inject_bit_rot(host: SimHost, directory: str) -> int:
    """Flips bits in all volumes of a drive, and returns their number."""
    flipped = 0
    for path in host.disk.paths():
        if path.startswith(f"{directory}/") and path.endswith(".volume"):
            for at in range(10_000, len(host.disk.content(path)), 100_000):
                host.disk.flip_bit(path, 8 * at)
                flipped += 1
    return flipped


async def list_problems(admin: "AdminAsyncStub") -> list[str]:
    """Returns all verification findings and drive problems."""
    found = [str(told.finding) async for told in admin.Verify(pb.VerifyRequest()) if told.HasField("finding")]
    drives = (await admin.Drives(pb.DrivesRequest())).drives
    active = [drive for drive in drives if drive.state == pb.DriveState.ACTIVE and drive.reachable]
    found += [f"{len(active)} drives"] if len(active) != 6 else []
    return found + [f"drive {drive.number} lacks {drive.lacking}" for drive in drives if drive.lacking]


def test_store_repairs_itself_after_each_fault() -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"objects": 3}, ["client"], SETTINGS)
        cluster.boot_all()
        first, second, third = cluster.members
        names: list[tuple[str, int]] = []

        async def put(runtime: Runtime, when: str) -> None:
            for number in range(4):
                for size in SIZES:
                    name = f"{when}-{number}-{size}"
                    await request_until_success(runtime, first.name, "PUT", f"/data/{name}", content(name, size))
                    names.append((name, size))

        async def main(runtime: Runtime) -> None:
            admin = AdminStub(cluster.channel(runtime, first.name, "grpc"))

            async def wait_until_repaired() -> None:
                last: list[str] = []
                try:
                    async with asyncio.timeout(WITHIN_S):
                        while True:
                            try:
                                last = await list_problems(admin)
                                if not last:
                                    return
                            except grpc.aio.AioRpcError as error:
                                last = [str(error.details())]
                            await asyncio.sleep(5)
                except TimeoutError:
                    raise AssertionError(f"still not whole: {last[:5]}") from None

            await request_until_success(runtime, first.name, "PUT", "/data")
            await wait_until_repaired()
            await put(runtime, "before")
            world.sites.arm(first, BEFORE_WRITE, lambda: setattr(first.disk, "fail_syncs", 1))
            await put(runtime, "failing")
            world.sites.disarm(BEFORE_WRITE)
            await wait_until_repaired()
            assert first.boots == 1
            third.kill()
            await put(runtime, "meanwhile")
            for name, _ in names[:4]:
                await request_until_success(runtime, first.name, "DELETE", f"/data/{name}")
            del names[:4]
            cluster.boot(third)
            await wait_until_repaired()
            assert inject_bit_rot(first, "drives/0")
            await asyncio.sleep(40)
            await wait_until_repaired()
            second.kill()
            await lose_drive(second, "drives/1")
            cluster.boot(second)
            await wait_until_repaired()
            for lost in (second, third):
                lost.kill()
                reader = next(host.name for host in cluster.members if host is not lost)
                for name, size in names:
                    reply = await request_until_success(runtime, reader, "GET", f"/data/{name}")
                    assert reply.body == content(name, size)
                cluster.boot(lost)
                await wait_until_repaired()

        await cluster.clients[0].boot(main)
        cluster.heal()

    run(1, scenario, options=SwarmOptions())
