"""Backup, restore and recovery of a service in which no member has all shards."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.placement.recovery import Unrecoverable, execute_recovery, plan_recovery
from cluster.placement.survivors import Survivor
from cluster.replica.member_table import MemberEntry, MemberTable
from cluster.service.members import member_id
from lab.sim.cluster import CLUSTER, MEMBERSHIP
from lab.sim.placement import NODES_MAX, MoveSchedule, fast_moves, placement_settings, zone_of
from plugin.backup.service import ServiceBackup
from plugin.backup.source import PeerClient
from plugin.errors import OperatorError
from runtime.sim import SimHost, SwarmOptions, World, run
from tests.sim.services.documents.cluster import DocumentsCluster, key
from tests.sim.services.test_backup import back_up_wipe_and_restore, boot_idle_runtime

ITEMS = 12


class SixMembers(DocumentsCluster):
    """Six initial members in three zones, and a table whose items are in shards that splits have created."""

    def __init__(self, world: World) -> None:
        super(DocumentsCluster, self).__init__(
            world, {"documents": NODES_MAX}, ["client"], placement_settings("documents")
        )
        self.moves = MoveSchedule(self, "documents")

    @property
    def table(self) -> MemberTable:
        return max(
            (self.services[host.name].table_view.table for host in self.running()), key=lambda each: each.version
        )

    def zone(self, zone: str) -> list[SimHost]:
        return [host for host in self.members if zone_of(host.name) == zone]

    async def write(self, numbers: range) -> None:
        for number in numbers:
            await self.things("PutItem", Item=key(number))

    async def check_items(self, count: int) -> None:
        await self.moves.settle()
        assert (await self.scan()).keys() == set(map(str, range(count)))

    async def recover(self, hosts: list[SimHost]) -> None:
        """Recovers from the data of `hosts`, which must be stopped."""
        members = {member_id(CLUSTER, name): MemberEntry(name, self.address(name, "peer")) for name in self.nodes}
        runtimes = {member_id(CLUSTER, host.name): await boot_idle_runtime(host) for host in hosts}
        try:
            survivors = [await Survivor.read(member, runtime) for member, runtime in runtimes.items()]
            await execute_recovery(await plan_recovery(survivors, members, ""), survivors, lambda group, term: ())
        finally:
            for host in hosts:
                host.kill()


def simulate(scenario: Callable[[SixMembers], Awaitable[None]]) -> None:
    async def main(world: World) -> None:
        cluster = SixMembers(world)
        cluster.boot_all()
        cluster.runtime = await boot_idle_runtime(cluster.clients[0])
        await cluster.moves.settle()
        await cluster.create()
        await cluster.write(range(ITEMS))
        for number in range(3):
            await cluster.split(cluster.routing_key(number))
        await cluster.check_items(ITEMS)
        await scenario(cluster)
        assert not cluster.broken

    with fast_moves():
        run(1, main, options=SwarmOptions())


async def check_that_backup_fails_without_shard(cluster: SixMembers, group: int) -> None:
    for host in cluster.members:
        if member_id(CLUSTER, host.name) in cluster.table.shards[group].voters:
            host.kill()

    async def back_up() -> None:
        runtime = cluster.runtime
        addresses = {name: cluster.address(name, "peer") for name in cluster.nodes}
        net = wrap_with_cluster_auth(MEMBERSHIP, runtime.net, runtime.random)
        source = PeerClient("documents", addresses, net, runtime.clock, runtime.random)
        assert await source.list_groups() == [1, 2, 3, 4]
        with pytest.raises(OperatorError, match=f"cannot read Raft group {group}"):
            await ServiceBackup("documents").back_up_group(source, group, lambda name, pieces: asyncio.sleep(0))
        await source.close()

    await cluster.clients[0].spawn(back_up(), name="backup")


def test_backup_during_moves_has_every_shard_or_fails() -> None:
    """The six restored members begin with all shards, and keep three replicas of each."""

    async def scenario(cluster: SixMembers) -> None:
        groups = set(cluster.table.shards)
        cluster.members[0].kill()
        await cluster.until(lambda: any(each.is_moving for each in cluster.table.shards.values()))
        await back_up_wipe_and_restore(cluster, "documents", lambda: asyncio.sleep(0), kills_member=False)
        await cluster.check_items(ITEMS)
        assert (cluster.table.replicas, set(cluster.table.shards)) == (3, groups)
        await check_that_backup_fails_without_shard(cluster, 2)

    simulate(scenario)


def test_recovery_uses_the_newest_replica_of_each_shard() -> None:
    """One zone survives, and a member whose copies are obsolete. One member alone lacks some shards."""

    async def scenario(cluster: SixMembers) -> None:
        stale = cluster.zone("a")[0]
        survivors = cluster.zone("b")
        stale.kill()
        stale_id = member_id(CLUSTER, stale.name)
        await cluster.until(lambda: all(stale_id not in each.holders for each in cluster.table.shards.values()))
        await cluster.write(range(ITEMS, 2 * ITEMS))
        await asyncio.sleep(1)
        for host in cluster.members:
            host.kill()
            if host not in (stale, *survivors):
                host.wipe()
        with pytest.raises(Unrecoverable, match=rf"no replica is left of shards? \d+.*{survivors[1].name}"):
            await cluster.recover(survivors[:1])
        for _ in range(2):  # An interrupted recovery is repeated.
            await cluster.recover([stale, *survivors])
        cluster.boot_all()
        await cluster.check_items(2 * ITEMS)

    simulate(scenario)


def test_recovery_keeps_an_obsolete_copy_that_is_the_last_one() -> None:
    """The table says that the member has no replicas, so it would delete them."""

    async def scenario(cluster: SixMembers) -> None:
        for host in (stale := cluster.zone("a")):
            host.kill()
        ids = {member_id(CLUSTER, host.name) for host in stale}
        await cluster.until(lambda: all(ids.isdisjoint(each.holders) for each in cluster.table.shards.values()))
        await asyncio.sleep(1)
        newest = min(cluster.running(), key=lambda host: len(cluster.services[host.name].host.replicas))
        assert cluster.table.shards.keys() - cluster.services[newest.name].host.replicas.keys()
        for host in cluster.members:
            host.kill()
            if host not in (newest, *stale):
                host.wipe()
        await cluster.recover([newest, *stale])
        cluster.boot_all()
        await cluster.check_items(ITEMS)

    simulate(scenario)
