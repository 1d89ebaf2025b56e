"""Scenarios that add and remove brokers and reassign partitions under client traffic."""

import asyncio
import unittest.mock

from lab.sim.cluster import SimCluster
from lab.sim.faults.network import Isolate
from lab.sim.faults.processes import Kill, Pause
from lab.sim.faults.schedule import inject_swarm_faults
from lab.sim.membership_changes import MembershipOperator
from lab.sim.scenario_config import GuaranteeViolation
from runtime import Runtime
from services.broker.shard import segment_reconciler
from services.broker.simulation.client import RETRY_DELAY_S, SimClient, read_all
from services.broker.simulation.traffic import PARTITIONS, TopicWorkload
from services.broker.wire.client import NoResponseError
from services.broker.wire.messages.cluster import AlterPartitionReassignmentsRequest
from services.broker.wire.messages.topics import ByTopic

FAULTS_S = 25.0
RECONCILE_INTERVAL_S = 0.3
"""Interval in seconds between the brokers' passes to copy and evict segments."""
PAUSE_S_MAX = 0.5
READ_S_MAX = 20.0
JOINING_BROKERS = ("broker-4", "broker-5", "broker-6")
"""The brokers that the scenario adds before it removes the initial brokers one by one."""
FAULT_DURATION_S_MAX = 1.0
"""Maximum duration in seconds of the fault before each membership change."""


async def reassign_partitions(cluster: SimCluster, traffic: TopicWorkload) -> None:
    """Reassigns partitions continuously while injecting a seed-dependent mix of faults."""
    random = cluster.world.random
    addresses = [cluster.address(name) for name in cluster.nodes]

    async def reassign_loop(runtime: Runtime) -> None:
        client = SimClient(runtime.net, addresses, traffic.topic)
        replicas = {number: [1, 2, 3] for number in range(PARTITIONS)}
        while True:
            number = random.randrange(PARTITIONS)
            others = [broker for broker in range(1, len(addresses) + 1) if broker not in replicas[number]]
            # Keep only one of the most recently added replicas.
            replicas[number] = [*random.sample(others, 2), replicas[number][0]]
            partition = AlterPartitionReassignmentsRequest.Partition(number, replicas[number])
            request = AlterPartitionReassignmentsRequest(topics=[ByTopic(traffic.topic, [partition])])
            try:
                response = await client.call(request)
                client.raise_for_error(response.responses[0].partitions[0].error_code)
            except NoResponseError:
                await asyncio.sleep(RETRY_DELAY_S)
            await asyncio.sleep(random.uniform(0, PAUSE_S_MAX))

    operator = cluster.world.host("auditor")
    with unittest.mock.patch.object(segment_reconciler, "RECONCILE_INTERVAL_S", RECONCILE_INTERVAL_S):
        operator.boot(reassign_loop)
        await inject_swarm_faults(cluster, for_s=FAULTS_S)
        operator.kill()
    await _restart_and_read_all(cluster, traffic)


async def _restart_and_read_all(cluster: SimCluster, traffic: TopicWorkload) -> None:
    """Restarts all brokers and reads every partition. Raises GuaranteeViolation if records cannot be read from any
    broker.
    """

    async def read(runtime: Runtime) -> None:
        client = SimClient(runtime.net, [cluster.address(name) for name in cluster.nodes], traffic.topic)
        for partition in range(PARTITIONS):
            try:
                async with asyncio.timeout(READ_S_MAX):
                    await read_all(client, partition)
            except TimeoutError as error:
                raise GuaranteeViolation(f"partition {partition} cannot be read completely from any broker") from error
        client.close()

    cluster.heal()
    for member in cluster.members:
        # Discard all in-memory state.
        member.kill()
    cluster.boot_all()
    await cluster.world.host("auditor").boot(read)


async def replace_brokers(cluster: SimCluster, traffic: TopicWorkload) -> None:
    """Replaces all brokers with new ones while others are isolated, paused or killed."""
    random = cluster.world.random
    changes = MembershipOperator(cluster, "broker")
    with unittest.mock.patch.object(segment_reconciler, "RECONCILE_INTERVAL_S", RECONCILE_INTERVAL_S):
        initial_members = [member.name for member in cluster.members]
        for name in JOINING_BROKERS:
            await _inject_random_fault(cluster)
            cluster.add_member(name, await changes.add(name))
        for name in random.sample(initial_members, len(initial_members)):
            await _inject_random_fault(cluster)
            await changes.remove(name)
            cluster.remove_member(name)
    await _restart_and_read_all(cluster, traffic)


async def _inject_random_fault(cluster: SimCluster) -> None:
    fault_type = cluster.world.random.choice((Kill, Pause, Isolate))
    async with fault_type().on(cluster):
        await asyncio.sleep(cluster.world.random.uniform(0, FAULT_DURATION_S_MAX))
