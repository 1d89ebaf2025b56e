"""Nodes without a metadata shard serve its requests, and background jobs follow a shard that moves."""

import asyncio
from functools import partial

import pytest

from cluster.replica.shard_router import ShardCall, ShardRouter
from lab.sim.cluster import SimCluster
from lab.sim.placement import MoveSchedule, fast_moves, placement_settings
from net.s3.signature import Credentials
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.objects.errors import S3Error
from services.objects.metadata.cluster import DeleteAccessKey, GetAccessKey, PutAccessKey, PutUser
from services.objects.metadata.placed import CACHE_AGE_S_MAX
from services.objects.metadata.replicated import NAME, RemoteMetadata
from services.objects.records import AccessKey, User
from services.objects.simulation.client import SETTINGS, S3Client, S3RejectedError
from services.objects.simulation.events import EventWorkload
from tests.sim.services.objects.test_lifecycle import DAY_S, RULES, WITHIN_S, list_keys

DENY_UPLOADS = (
    b'{"Statement": [{"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject",'
    b' "Resource": "arn:aws:s3:::data/*"}]}'
)
SECOND_KEY = Credentials("second", "second secret")


async def start_six_nodes(world: World) -> tuple[SimCluster, list[str], list[str]]:
    """Returns a cluster with one shard, the nodes that have it, and the others."""
    settings = {**SETTINGS, "objects.shards": 1, "objects.lifecycle_day_s": DAY_S}
    cluster = SimCluster(
        world, {"objects": 6}, ["client", "webhook"], {"objects": settings, **placement_settings("objects")}
    )
    cluster.boot_all()
    await MoveSchedule(cluster, "objects").settle()
    holders = [name for name in cluster.nodes if cluster.services[name].replicas.shards.by_group]
    return cluster, holders, [name for name in cluster.nodes if name not in holders]


def test_an_upload_at_a_node_without_replicas_makes_one_metadata_rpc(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[ShardCall] = []
    call = ShardRouter.call

    async def record(router, request, *rest):
        calls.append(request)
        return await call(router, request, *rest)

    async def scenario(world: World) -> None:
        cluster, _, others = await start_six_nodes(world)

        async def main(runtime: Runtime) -> None:
            s3 = S3Client(runtime)
            node = cluster.address(others[0])
            await s3(node, "PUT", "/data")
            monkeypatch.setattr(ShardRouter, "call", record)
            began_s = world.virtual_s
            for number in range(50):
                await s3(node, "PUT", f"/data/{number}", b"x")
            periods = 1 + (world.virtual_s - began_s) // CACHE_AGE_S_MAX
            assert sum(each.action == "propose" for each in calls) == 50
            assert sum(b"GetAccessKey" in each.data or b"GetBucket" in each.data for each in calls) <= 2 * periods < 20

        await world.host("client").boot(main)

    with fast_moves():
        run(1, scenario, options=SwarmOptions())


@pytest.mark.parametrize("is_same_node", [True, False], ids=["same node", "other node"])
def test_a_node_without_replicas_applies_policies_and_revocations(is_same_node: bool) -> None:
    async def scenario(world: World) -> None:
        cluster, holders, others = await start_six_nodes(world)
        changer, delay_s = (others[0], 0) if is_same_node else (holders[0], CACHE_AGE_S_MAX)

        async def main(runtime: Runtime) -> None:
            s3 = S3Client(runtime, SECOND_KEY)
            node = cluster.address(others[0])
            channel = cluster.channel(runtime, changer, "peer")
            metadata = RemoteMetadata(NAME, lambda _: channel, [0])

            async def expect_upload_error(code: str) -> None:
                with pytest.raises(S3RejectedError, match=code):
                    await s3(node, "PUT", "/data/a", b"x")

            # A new key and a new bucket work at once.
            await expect_upload_error("InvalidAccessKeyId")
            key = AccessKey(id=SECOND_KEY.id, secret=SECOND_KEY.secret, user="ann", created_ms=0)
            await metadata.propose(PutUser(user=User(id="ann", name="ann")))
            await metadata.propose(PutAccessKey(key=key))
            await expect_upload_error("NoSuchBucket")
            await s3(cluster.address(changer), "PUT", "/data")
            await s3(node, "PUT", "/data/a", b"x")

            await s3(cluster.address(changer), "PUT", "/data?policy", DENY_UPLOADS)
            await asyncio.sleep(delay_s)
            await expect_upload_error("AccessDenied")

            await metadata.propose(DeleteAccessKey(id=key.id))
            await asyncio.sleep(delay_s)
            await expect_upload_error("InvalidAccessKeyId")

        await world.host("client").boot(main)

    with fast_moves():
        run(1, scenario, options=SwarmOptions())


@pytest.mark.parametrize("cause", ["partition", "full disk"])
def test_a_replica_that_is_behind_does_not_accept_a_revoked_key(cause: str) -> None:
    async def scenario(world: World) -> None:
        cluster, holders, _ = await start_six_nodes(world)
        holders.sort(key=lambda name: cluster.services[name].replicas.leads(0))

        async def main(runtime: Runtime) -> None:
            channel = cluster.channel(runtime, holders[1], "peer")
            metadata = RemoteMetadata(NAME, lambda _: channel, [0])
            key = AccessKey(id=SECOND_KEY.id, secret=SECOND_KEY.secret, user="ann", created_ms=0)
            await metadata.propose(PutUser(user=User(id="ann", name="ann")))
            await metadata.propose(PutAccessKey(key=key))
            await asyncio.sleep(1)
            assert key in await read_key()
            if cause == "partition":
                world.net.partition(holders[:1], holders[1:])
            else:
                disk = world.host(holders[0]).disk
                disk.capacity_bytes = disk.used_bytes
                for _ in range(100):  # These fill the space that the log has allocated.
                    await metadata.propose(PutUser(user=User(id="bob", name="b" * 50_000)))
            await metadata.propose(DeleteAccessKey(id=key.id))
            await asyncio.sleep(CACHE_AGE_S_MAX)
            assert await read_key() == "ServiceUnavailable"

        async def read_key() -> object:
            async def read() -> object:
                try:
                    return await cluster.services[holders[0]]._metadata.query(
                        GetAccessKey(id=SECOND_KEY.id), fresh=False
                    )
                except S3Error as error:
                    return error.code

            return await world.host(holders[0]).spawn(read(), name="read")

        await world.host("client").boot(main)

    with fast_moves():
        run(1, scenario, options=SwarmOptions())


def test_events_and_expiry_continue_after_all_replicas_have_moved() -> None:
    async def scenario(world: World) -> None:
        cluster, holders, others = await start_six_nodes(world)
        events = EventWorkload(lambda: [cluster.address(name) for name in cluster.nodes], "events")
        client = world.host("client")
        node = cluster.address(holders[0])

        async def serve(runtime: Runtime) -> None:
            await events.start_webhook(runtime, "webhook:80")
            await asyncio.Event().wait()

        async def check_expiry(runtime: Runtime) -> None:
            s3 = S3Client(runtime)
            await s3(node, "PUT", "/data")
            await s3(node, "PUT", "/data?lifecycle", RULES)
            for key in ("old/a", "new"):
                await s3(node, "PUT", f"/data/{key}", b"x")
            while await list_keys(runtime, holders[0], "data") != ["new"]:
                await asyncio.sleep(1)

        async def drain(name: str) -> None:
            service = cluster.services[name]
            while any(cluster.services[each].replicas.shards.by_group for each in holders):
                service.local_replicas.drain(service.identity.member.id)
                await asyncio.sleep(0.5)

        world.host("webhook").boot(serve)
        await client.boot(partial(events.configure, "webhook:80"))
        traffic = client.boot(events.run)
        async with asyncio.timeout(3 * WITHIN_S):
            await asyncio.gather(*(world.host(name).spawn(drain(name), name="drain") for name in holders))
            events.stopping = True
            await traffic
            await client.boot(events.audit)
            await client.boot(check_expiry)
        assert all(cluster.services[name].replicas.shards.by_group for name in others)
        assert cluster.broken == []

    with fast_moves():
        run(1, scenario, options=SwarmOptions())
