"""Adding and removing brokers, and the allocation of broker IDs."""

import asyncio

import pytest

from cluster.replica import CommandRefused
from cluster.service.member_client import MemberClient
from lab.sim.cluster import SimCluster
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.broker.simulation.client import SimClient
from services.broker.wire.messages.cluster import ConfigValue, CreateTopicsRequest, MetadataRequest


def test_ids_are_not_reused_and_removal_respects_min_isr() -> None:
    """An ID is not reused even if the new broker has the name of a removed one."""

    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"broker": 3}, ("operator",))
        cluster.boot_all()

        async def main(runtime: Runtime) -> None:
            channels = [cluster.channel(runtime, f"broker-{number}", "peer") for number in (1, 2)]
            members = MemberClient("broker", channels, runtime.random)
            client = SimClient(runtime.net, [cluster.address("broker-1")], "")

            async def numbers(count: int) -> list[int]:
                """Waits until there are `count` brokers. As in Kafka, a broker's list can lag behind a change."""
                async with asyncio.timeout(10):
                    while len(brokers := (await client.call(MetadataRequest())).brokers) != count:
                        await asyncio.sleep(0.1)
                return sorted(broker.node_id for broker in brokers)

            for expected in ([1, 2, 3, 4], [1, 2, 3, 5]):
                cluster.add_member("broker-4", f"{await members.add('broker-4', 'broker-4:9093'):x}")
                assert await numbers(4) == expected
                await members.remove("broker-4")
                assert await numbers(3) == [1, 2, 3]
                cluster.remove_member("broker-4")
                world.host("broker-4").wipe()

            configs = [ConfigValue("min.insync.replicas", "2")]
            topic = CreateTopicsRequest.Topic("t", 1, -1, configs=configs)
            await client.call(CreateTopicsRequest([topic]))
            await members.remove("broker-3")
            with pytest.raises(CommandRefused, match="topic t needs more brokers than would be left"):
                await members.remove("broker-2")
            assert await numbers(2) == [1, 2]

        await world.host("operator").boot(main)

    run(1, scenario, options=SwarmOptions())
