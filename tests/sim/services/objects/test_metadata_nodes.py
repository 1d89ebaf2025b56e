"""Clusters in which only the members in `objects.metadata_nodes` have replicas."""

import asyncio

import pytest

from cluster.replica.commands import CommandRefused
from cluster.replica.member_table import RemoveMember
from cluster.service.member_client import MemberClient
from cluster.service.members import member_id
from lab.sim.cluster import SimCluster
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.objects.main import ObjectsService
from services.objects.metadata.cluster import DeleteAccessKey, GetAccessKey, PutAccessKey, PutUser
from services.objects.metadata.placed import CACHE_AGE_S_MAX
from services.objects.records import AccessKey, User
from services.objects.simulation.client import KEY

METADATA_NODES = ("objects-1", "objects-2", "objects-3")
SETTINGS = {"objects.root_secret_key": KEY.secret, "objects.shards": 2, "objects.metadata_nodes": METADATA_NODES}


def test_every_member_rejects_the_removal_of_a_metadata_node_before_draining_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    drained = []

    async def drain(service, member) -> str:
        drained.append(member.name)
        return ""

    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"objects": 4}, ["operator"], {"objects": SETTINGS})
        cluster.boot_all()
        await asyncio.sleep(20)  # Simulated time, in which the groups elect their leaders.

        async def remove(runtime: Runtime) -> None:
            for asked in ("objects-2", "objects-4"):  # With and without replicas.
                members = MemberClient("objects", [cluster.channel(runtime, asked, "peer")], runtime.random)
                with pytest.raises(CommandRefused, match="objects-1 cannot be removed"):
                    await members.table.propose(RemoveMember(member_id("simulated", "objects-1")))
            assert drained == []
            members = MemberClient("objects", [cluster.channel(runtime, "objects-2", "peer")], runtime.random)
            await members.remove("objects-4")
            assert set(drained) == {"objects-4"}

        await world.host("operator").boot(remove)
        for name in METADATA_NODES:
            assert cluster.services[name].info_sections() == {"replicas": [*METADATA_NODES], "missing_replicas": []}

    monkeypatch.setattr(ObjectsService, "still_needed", drain)
    run(1, scenario, options=SwarmOptions())


def test_a_node_without_replicas_leaves_a_metadata_node_that_has_missed_a_revocation() -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"objects": 4}, [], {"objects": SETTINGS})
        cluster.boot_all()
        await asyncio.sleep(20)
        names = [member.name for member in cluster.services["objects-4"]._metadata_members()]
        query = GetAccessKey(id="key")

        async def call(node, request):
            async def send():
                return await request(cluster.services[node]._metadata)

            return await world.host(node).spawn(send(), name="request")

        await call(names[1], lambda metadata: metadata.propose(PutUser(user=User(id="ann", name="ann"))))
        key = AccessKey(id="key", secret="secret", user="ann", created_ms=0)
        await call(names[1], lambda metadata: metadata.propose(PutAccessKey(key=key)))
        assert await call("objects-4", lambda metadata: metadata.query(query))
        victim = names.pop(cluster.services["objects-4"]._metadata._next % 3)
        world.net.partition([victim], names)
        await asyncio.sleep(5)
        await call(names[0], lambda metadata: metadata.propose(DeleteAccessKey(id="key")))
        await asyncio.sleep(CACHE_AGE_S_MAX)
        assert await call("objects-4", lambda metadata: metadata.query(query, fresh=False)) is None

    run(1, scenario, options=SwarmOptions())
