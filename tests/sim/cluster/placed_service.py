"""The lists service with replica placement, and a cluster in which a test chooses the moves and cuts single groups."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from msgspec import Struct

from cluster.placement.allocator import Move, Plan
from cluster.placement.config import PlacementSection
from cluster.replica import Command, Query, ReplicaError
from cluster.service.config import ReplicatedConfig
from cluster.service.placed import PlacedService
from lab.sim.cluster import SimCluster
from lab.sim.placement import MoveSchedule, placement_settings
from tests.sim.cluster import shard_service
from tests.sim.cluster.shard_service import MANUAL, Append, Lists, ListsCluster, Read, Violation

TABLE = 1
SHARD = 2
KEY = b"m"


class Catalog(Struct):
    """The state of the first group, which stays on all members."""


class Nothing(Command[Catalog, None]):
    pass


class NoQuery(Query[Catalog, None]):
    pass


class PlacedSection(PlacementSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    listen: str
    advertise: str


class PlacedConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    lists: PlacedSection

    @property
    def endpoints(self) -> Mapping[str, str]:
        return {"lists": self.lists.advertise}


class PlacedLists(PlacedService[PlacedConfig]):
    name = "lists"

    async def open(self) -> None:
        await super().open()
        await self.replicate(TABLE, Catalog())
        self.lists = await self.replicate_ranges(SHARD, "lists", Lists, policy=MANUAL)

    def start_tasks(self, scope) -> None:
        super().start_tasks(scope)
        scope.spawn(self.lists.run(), name="lists")


SPEC = replace(shard_service.SPEC, service=f"{__name__}:PlacedLists", config=f"{__name__}:PlacedConfig")


class PlacedCluster(SimCluster):
    """Nodes are given by number. Node N and node N + 3 share a zone."""

    until = ListsCluster.until
    call = ListsCluster.call

    def __init__(self, world, nodes=6, **settings):
        own = {f"lists.{name}": value for name, value in settings.items()}
        super().__init__(world, {"lists": nodes}, settings={"lists": own, **placement_settings("lists")})
        self.moves = MoveSchedule(self, "lists")
        self.written = []
        self.cut = set()
        """The Raft groups whose messages are dropped, each with a source and a target."""
        self._requested = []

    def on_open(self, service):
        self.moves.watch(service)
        send = service.transport.send
        own = int(service.identity.member.name[-1])

        def filtered(target, messages):
            other = int(service.identity.names.get(target, "0")[-1])
            send(target, [each for each in messages if (each.group, own, other) not in self.cut])

        service.transport.send = filtered

    def host(self, node):
        return self.world.host(f"lists-{node}")

    def service(self, node):
        return self.services[f"lists-{node}"]

    def id(self, node):
        return self.service(node).identity.member.id

    def replica(self, node, group=SHARD):
        return self.services[name].host.replicas.get(group) if (name := f"lists-{node}") in self.services else None

    def table(self):
        return max((each.table_view.table for each in self.services.values()), key=lambda table: table.version)

    def voters(self, group=SHARD):
        names = next(iter(self.services.values())).identity.names
        return sorted(int(names[each][-1]) for each in self.table().shards[group].voters)

    def isolate(self, group, inside, outside=range(1, 7)):
        """Drops one group's messages between two sets of nodes."""
        pairs = [(a, b) for a in inside for b in outside if b not in inside]
        self.cut |= {(group, *pair) for a, b in pairs for pair in ((a, b), (b, a))}

    def reconnect(self, group):
        self.cut = {each for each in self.cut if each[0] != group}

    def plan(self, _nodes, shards, _replicas):
        """Takes the place of the allocator."""
        voters = {shard.group: shard.voters for shard in shards}
        return Plan([move for move in self._requested if move.sources[0] in voters[move.group]])

    async def start_move(self, sources, target=0, group=SHARD):
        self._requested = [Move(group, target and self.id(target), tuple(map(self.id, sources)), "test")]
        await self.until(lambda: sources[0] not in self.voters(group), "the move to start")
        self._requested = []

    async def move(self, sources, target=0):
        await self.start_move(sources, target)
        await self.until(lambda: not self.table().shards[SHARD].is_moving, "the move to complete")

    async def start(self):
        """Starts with a shard on nodes 1 to 3, which node 1 leads. Node 4 runs the allocator."""
        self.boot_all()
        await self.until(lambda: len(self.services) == len(self.members) and self.table().replicas, "placement")
        await self.move([4, 5, 6])
        await self.until(lambda: not any(map(self.replica, (4, 5, 6))), "the surplus replicas to be deleted")
        await self.elect(1)
        await self.elect(4, TABLE)

    async def elect(self, node, group=SHARD):
        while not self.replica(node, group).leadership.is_self:
            await self.call(self.host(node), lambda: self.replica(node, group).transfer_leadership(self.id(node)))
            await asyncio.sleep(0.3)

    async def run(self, node, request):
        """Returns the result of a request in a node's process, or its ReplicaError."""

        async def call():
            try:
                return await request(self.service(node).lists)
            except ReplicaError as error:
                return error

        return await self.host(node).spawn(call(), name="request")

    async def write(self, node, key=KEY):
        value = len(self.written) + 1
        if isinstance(await self.run(node, lambda lists: lists.propose(key, Append(key, value))), ReplicaError):
            raise Violation(f"node {node} does not accept a write")
        self.written.append(value)

    async def audit(self, *nodes):
        """Checks that the nodes read exactly the acknowledged writes."""
        if self.broken:
            raise Violation("; ".join(self.broken))
        for node in nodes:
            if (found := await self.run(node, lambda lists: lists.query(KEY, Read(KEY)))) != self.written:
                raise Violation(f"node {node} reads {found!r} instead of {self.written}")

    async def within(self, seconds, condition):
        """Waits for a condition that need not come true."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.until(condition, "")
