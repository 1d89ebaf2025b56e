"""Removing a member of a service that has several Raft groups."""

import asyncio
from unittest.mock import patch

from cluster.service.member_reconciler import MemberReconciler
from lab.sim.membership_changes import MembershipOperator
from runtime.sim import SwarmOptions, World, run
from services.telemetry.simulation.cluster import TelemetryCluster


def test_a_member_that_missed_its_removal_gives_up_its_leadership() -> None:
    """It leaves the first group while it is down, and becomes the leader of another group before it leaves that one."""
    next_change = MemberReconciler.next_change

    def change_first_group_only(reconciler, replica):
        return next_change(reconciler, replica) if replica is reconciler.first_replica else None

    async def scenario(world: World) -> None:
        cluster = TelemetryCluster(world, [], {})
        cluster.boot_all()
        await asyncio.sleep(5)
        leaving = cluster.members[0]
        member = cluster.services[leaving.name].identity.member.id
        leaving.kill()
        with patch.object(MemberReconciler, "next_change", change_first_group_only):
            removal = asyncio.create_task(MembershipOperator(cluster, "telemetry").remove(leaving.name))
            await asyncio.sleep(10)
            cluster.boot(leaving)
            groups = [cluster.services[host.name].host.replicas[2] for host in cluster.members[1:]]
            async with asyncio.timeout(30):
                while groups[0].leadership.leader != member:
                    for replica in groups:
                        if replica.leadership.is_self:
                            replica.transfer_leadership(member)
                    await asyncio.sleep(0.05)
            assert not removal.done()
        async with asyncio.timeout(30):
            await removal

    run(1, scenario, options=SwarmOptions())
