"""Raft groups that are added and removed while a service runs."""

import asyncio
from contextlib import suppress

import pytest

from cluster.raft.driver.removal import GroupRemoved
from cluster.replica import ReplicaError, host
from cluster.replica.commands import encode
from cluster.replica.interface import ReplicaStopped
from tests.sim.cluster.shard_service import Append, Lists, ListsCluster
from tests.sim.cluster.test_range_shards import service, simulate  # noqa: F401

GROUP = 9
DIRECTORY = "extra/9"


async def add_busy_group(cluster: ListsCluster) -> dict:
    """Opens a group on all members. Each member writes to it and takes snapshots until its replica stops."""
    shards = {}

    async def write(name: str) -> None:
        lists = cluster.services[name]
        shard = shards[name] = await lists.shard_store.open(GROUP, DIRECTORY, Lists)
        while not lists.host.is_removed(GROUP):
            with suppress(ReplicaError):
                await shard.replica.propose(encode(Append(b"a", 1)), timeout_s=1)
            if GROUP in lists.host.replicas and not lists.host.is_removed(GROUP):
                lists.host.raft.snapshots.take_snapshot(shard.replica.group)
            await asyncio.sleep(0.05)

    for member in cluster.members:
        member.spawn(write(member.name), name="writer")
    await cluster.until(lambda: len(shards) == 3 and all(each.state.index > 10 for each in shards.values()), "writes")
    return shards


async def files_of_group(cluster: ListsCluster, member) -> list[str]:
    async def walk(path: str) -> list[str]:
        disk = cluster.services[member.name].process.runtime.disk
        try:
            names = await disk.list(path)
        except FileNotFoundError:  # The simulated disk reports a file in this way.
            return [path]
        return [file for name in names for file in await walk(f"{path}/{name}")]

    return await member.spawn(walk(DIRECTORY), name="list") + await member.spawn(
        walk(f"raft/snapshots/{GROUP}"), name="list"
    )


async def assert_removed(cluster: ListsCluster, member) -> None:
    lists = cluster.services[member.name]

    async def reopen() -> None:
        with pytest.raises(GroupRemoved):
            await lists.shard_store.open(GROUP, DIRECTORY, Lists)

    await member.spawn(reopen(), name="reopen")
    assert GROUP not in lists.host.raft.groups
    assert not lists.host.raft.has_recovered_group(GROUP)
    assert len(lists.durable_states) == 1
    assert await files_of_group(cluster, member) == []


def test_a_removed_group_stays_removed_while_its_other_members_send_messages():
    async def scenario(cluster: ListsCluster) -> None:
        shards = await add_busy_group(cluster)
        first, *others = sorted(cluster.members, key=lambda each: not shards[each.name].replica.leadership.is_self)
        replicas = cluster.services[first.name].host
        assert await files_of_group(cluster, first)

        async def remove() -> None:
            await asyncio.gather(*(replicas.remove_replica(GROUP, DIRECTORY) for _ in range(2)))
            with pytest.raises(ReplicaStopped):
                await shards[first.name].replica.read_barrier(timeout_s=1)
            with pytest.raises(ValueError, match="cannot be removed"):
                await replicas.remove_replica(1)

        await first.spawn(remove(), name="remove")
        index = shards[others[0].name].state.index
        dropped = replicas.raft.counters.messages_dropped
        await cluster.until(lambda: shards[others[0].name].state.index > index + 10, "writes of the other members")
        assert replicas.raft.counters.messages_dropped > dropped
        assert not shards[first.name].replica.leadership.is_self
        for member in others:
            await member.spawn(cluster.services[member.name].host.remove_replica(GROUP, DIRECTORY), name="remove")
        for member in cluster.members:
            await assert_removed(cluster, member)

    simulate(scenario)


@pytest.mark.parametrize("step", [host.TOMBSTONE_WRITTEN, host.STATE_DELETED])
def test_the_next_start_completes_an_interrupted_removal(step):
    async def scenario(cluster: ListsCluster) -> None:
        await add_busy_group(cluster)
        victim = cluster.members[0]
        before = cluster.services[cluster.members[0].name]
        cluster.world.sites.arm(victim, step)
        for member in cluster.members:
            member.spawn(cluster.services[member.name].host.remove_replica(GROUP, DIRECTORY), name="remove")
        await cluster.until(lambda: victim.process is None, "the crash")
        cluster.world.sites.disarm(step)
        cluster.heal()
        await cluster.until(lambda: cluster.services.get(victim.name, before) is not before, "the restart")
        await cluster.settle()
        await assert_removed(cluster, victim)

    simulate(scenario)
