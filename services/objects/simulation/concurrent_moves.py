"""Two nodes move the same blob: a leader is paused after it has planned the move, and its successor completes one."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from unittest.mock import patch

from lab.sim.cluster import SimCluster
from lab.sim.membership_changes import MembershipOperator
from lab.sim.scenario_config import liveness_deadline
from runtime import Runtime
from runtime.sim import SimHost
from runtime.sim.incarnation import OWNER
from services.objects.data.blobs import BlobStore
from services.objects.data.interface import Throttle
from services.objects.drives.interface import FragmentName
from services.objects.errors import S3Error
from services.objects.metadata.blob_index import FindBlobs
from services.objects.metadata.cluster import ListDrives, SetDriveState
from services.objects.metadata.replicated import NAME, RemoteMetadata
from services.objects.records import Blob, DriveState
from services.objects.simulation.audit import CLOCK_JUMP_S

NEWCOMER = "objects-4"
STEP_S_MAX = 120.0
POLL_INTERVAL_S = 0.5


async def inject_stale_move(cluster: SimCluster) -> None:
    """Pauses a leader during a blob move until another node has moved the same blob.

    The paused node is then resumed, and killed before it writes its first fragment. It is still down on return.
    """
    world = cluster.world
    initial_nodes = list(cluster.nodes)
    planned: asyncio.Future[tuple[SimHost, Blob]] = asyncio.get_running_loop().create_future()
    killed = asyncio.Event()
    rebuild = BlobStore.rebuild
    missing = BlobStore._missing_fragments

    async def pause_first_mover(data: BlobStore, blob: Blob, moves: Mapping[int, int], pace: Throttle) -> Blob:
        host = _current_host(cluster)
        if moves and blob.data_shards > 1 and host.name in initial_nodes and not planned.done():
            planned.set_result((host, blob))
            host.pause()
            await asyncio.sleep(0)
        return await rebuild(data, blob, moves, pace)

    async def block_stale_mover(
        data: BlobStore, drive: int, names: list[FragmentName], blob: Blob
    ) -> list[FragmentName]:
        if planned.done() and planned.result() == (_current_host(cluster), blob) and not killed.is_set():
            killed.set()
            await asyncio.Event().wait()
        return await missing(data, drive, names, blob)

    with (
        patch.object(BlobStore, "rebuild", pause_first_mover),
        patch.object(BlobStore, "_missing_fragments", block_stale_mover),
    ):
        member_id = await MembershipOperator(cluster, "objects").add(NEWCOMER)
        world.host(NEWCOMER).clock.step(CLOCK_JUMP_S)
        cluster.add_member(NEWCOMER, member_id)
        async with liveness_deadline(world, STEP_S_MAX, "no blob moves to the new node"):
            mover, blob = await planned
        # Rebalancing waits for the paused node. Draining does not, and it has the same target drives.
        drained = world.random.choice([name for name in initial_nodes if name != mover.name])
        async with liveness_deadline(world, STEP_S_MAX, "no other node moves the blob"):
            await world.host("auditor").boot(partial(_drain_until_blob_moved, cluster, drained, blob))
        mover.resume()
        async with liveness_deadline(world, STEP_S_MAX, "the paused move does not continue"):
            await killed.wait()
        mover.kill()


def _current_host(cluster: SimCluster) -> SimHost:
    return cluster.world.host(OWNER.get().name.partition("#")[0])


async def _drain_until_blob_moved(cluster: SimCluster, node: str, blob: Blob, runtime: Runtime) -> None:
    """Drains the drives of a node until `blob` has moved, and then activates them again."""
    channel = cluster.channel(runtime, node, "peer")
    metadata = RemoteMetadata(NAME, lambda _: channel, [0])
    while True:
        with suppress(S3Error):
            drives = [drive.number for drive in await metadata.query(ListDrives()) if drive.node == node]
            has_moved = all(known.blob != blob for known in await metadata.query(FindBlobs(ids=[blob.id])))
            for number in drives:
                state = DriveState.ACTIVE if has_moved else DriveState.DRAINING
                await metadata.propose(SetDriveState(number=number, state=state))
            if has_moved:
                return
        await asyncio.sleep(POLL_INTERVAL_S)
