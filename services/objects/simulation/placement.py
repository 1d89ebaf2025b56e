"""Metadata replicas move between six nodes in three zones, under client traffic and faults.

A run wipes one disk, with both drives of its node. Every acknowledged object must survive that, but not a second such
loss before it has been repaired.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial

from lab.sim.cluster import SimCluster
from lab.sim.faults.schedule import ALL_FAULTS, inject_faults
from lab.sim.placement import MOVE_FAULTS, NODES_MAX, MoveSchedule, fast_moves, placement_settings
from lab.sim.scenario_config import liveness_deadline
from runtime.sim import World
from services.objects.main import ObjectsService
from services.objects.simulation import audit
from services.objects.simulation.safeguards import use_small_stripes_and_parts

SHARD_COUNTS = (2, 3, 4)
FAULT_KINDS = 6
FAULTS_S = 10.0
HOLD_S_MAX = 2.5
CHANGES_S_MAX = 300.0
SHRINK_SHARE = 0.3
AGING_S = 45.0
"""Seconds after a step of all clocks within which the nodes agree on the new time and start a repair scan."""


@contextmanager
def fast_moves_and_small_stripes() -> Iterator[None]:
    """Applies the patches that every run of this scenario needs."""
    with fast_moves(), use_small_stripes_and_parts():
        yield


class PlacementCluster(SimCluster):
    """Object store nodes in three zones. The seed decides whether there are three or six at first."""

    def __init__(self, world: World, clients: Sequence[str], settings: Mapping[str, object]) -> None:
        common = {
            **settings,
            "objects.shards": world.random.choice(SHARD_COUNTS),
            "objects.tick_ms": 200,  # Heartbeats would otherwise dominate the CPU time of a run.
        }
        nodes = world.random.choice((3, NODES_MAX))
        super().__init__(world, {"objects": nodes}, clients, {"objects": common, **placement_settings("objects")})
        self.moves = MoveSchedule(self, "objects")

    def on_open(self, service: ObjectsService) -> None:
        self.moves.watch(service)

    def add_member(self, name: str, member_id: str) -> None:
        self.world.host(name).clock.step(audit.CLOCK_JUMP_S)  # The other hosts' clocks have been advanced.
        super().add_member(name, member_id)

    async def age_fragments(self) -> None:
        """Advances all clocks, and waits for a scan, which then deletes the fragments for which it finds no blob."""
        for host in (*self.members, *self.clients):
            host.clock.step(audit.CLOCK_JUMP_S)
        await asyncio.sleep(AGING_S)

    async def settle(self) -> None:
        """Sometimes removes three nodes, and waits until no replica moves. Raises GuaranteeViolation."""
        if self.world.random.random() < SHRINK_SHARE:
            await self.world.host("auditor").boot(partial(audit.wait_until_repaired, self))
            await self.moves.shrink()
        await self.moves.settle()


async def move_replicas(cluster: SimCluster) -> None:
    """Grows the cluster, and moves replicas during other faults, the loss of a disk and the loss of a zone."""
    assert isinstance(cluster, PlacementCluster)
    random = cluster.world.random
    moves = cluster.moves
    menu = [*random.sample(ALL_FAULTS, FAULT_KINDS), *MOVE_FAULTS]
    async with liveness_deadline(cluster.world, CHANGES_S_MAX, "the members have not changed"):
        await moves.grow()
        await asyncio.gather(
            inject_faults(cluster, menu, for_s=FAULTS_S, gap_s=1.0, hold_s_max=HOLD_S_MAX),
            moves.drain_at_random(FAULTS_S),
            moves.lose_disk(random.uniform(0, FAULTS_S)),
            moves.lose_zone(random.uniform(0, FAULTS_S), random.uniform(0, 2 * HOLD_S_MAX)),
        )
