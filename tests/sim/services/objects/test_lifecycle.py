"""Lifecycle rules keep being applied after the loss of any process."""

import asyncio

from lab.sim.cluster import SimCluster
from net.http.fetch import FetchFailed, FetchLimits, FetchResponse, fetch, prepare_request
from net.http.url import parse_url
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.objects.records import AccessKey
from services.objects.xml_documents import parse
from tests.unit.services.objects.api.s3.client import signature_headers

KEY = AccessKey(id="orrery", secret="simulated secret", user="root", created_ms=0)
DAY_S = 10.0
"""Length of a lifecycle day, in seconds."""
WITHIN_S = 60.0
RULES = (
    b"<LifecycleConfiguration><Rule><ID>1</ID><Prefix>old/</Prefix><Status>Enabled</Status>"
    b"<Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>"
)
SETTINGS = {
    "objects": {
        "objects.lifecycle_day_s": DAY_S,
        "objects.root_access_key": KEY.id,
        "objects.root_secret_key": KEY.secret,
    }
}


async def s3_request(runtime: Runtime, node: str, method: str, target: str, body: bytes = b"") -> FetchResponse:
    headers = signature_headers(KEY, method, target, {"host": f"{node}:9000"}, runtime.clock.wall_s())
    request = prepare_request(parse_url(f"http://{node}:9000{target}"), method, list(headers.items()), body)
    return await fetch(runtime.net, request, within_s=10, limits=FetchLimits())


async def request_until_success(
    runtime: Runtime, node: str, method: str, target: str, body: bytes = b""
) -> FetchResponse:
    """Retries a request until it succeeds, because there may temporarily be no leader."""
    async with asyncio.timeout(WITHIN_S):
        while True:
            try:
                reply = await s3_request(runtime, node, method, target, body)
                if reply.status < 300:
                    return reply
            except FetchFailed:
                pass
            await asyncio.sleep(0.5)


async def list_keys(runtime: Runtime, node: str, bucket: str) -> list[str | None]:
    listed = parse((await request_until_success(runtime, node, "GET", f"/{bucket}")).body, "ListBucketResult")
    return [each.child_text("Key") for each in listed.find_all("Contents")]


def test_objects_expire_after_loss_of_any_node() -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"objects": 3}, ["client"], SETTINGS)
        cluster.boot_all()
        nodes = [member.name for member in cluster.members]
        # Several buckets, so that each process leads the shard of one.
        buckets = [f"bucket-{number}" for number in range(6)]

        async def main(runtime: Runtime) -> None:
            for bucket in buckets:
                await request_until_success(runtime, nodes[0], "PUT", f"/{bucket}")
                await request_until_success(runtime, nodes[0], "PUT", f"/{bucket}?lifecycle", RULES)
            for lost in cluster.members:
                witness = next(name for name in nodes if name != lost.name)
                for bucket in buckets:
                    for key in ("old/a", "new"):
                        await request_until_success(runtime, witness, "PUT", f"/{bucket}/{key}", b"x")
                assert await list_keys(runtime, witness, buckets[0]) == ["new", "old/a"]
                lost.kill()
                for bucket in buckets:
                    async with asyncio.timeout(WITHIN_S):
                        while await list_keys(runtime, witness, bucket) != ["new"]:
                            await asyncio.sleep(1)
                cluster.boot(lost)

        await cluster.clients[0].boot(main)
        cluster.heal()

    run(1, scenario, options=SwarmOptions())


def test_one_skewed_clock_does_not_expire_objects() -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"objects": 3}, ["client"], SETTINGS)
        wrong = cluster.members[2]
        wrong.clock.step(3600)
        cluster.boot_all()
        buckets = [f"bucket-{number}" for number in range(6)]

        async def main(runtime: Runtime) -> None:
            node = cluster.members[0].name
            for bucket in buckets:
                await request_until_success(runtime, node, "PUT", f"/{bucket}")
                await request_until_success(runtime, node, "PUT", f"/{bucket}?lifecycle", RULES)
                await request_until_success(runtime, node, "PUT", f"/{bucket}/old/a", b"x")
            await asyncio.sleep(6 * DAY_S)
            assert [await list_keys(runtime, node, bucket) for bucket in buckets] == [["old/a"]] * len(buckets)
            wrong.clock.step(-3600)
            async with asyncio.timeout(WITHIN_S):
                while any([await list_keys(runtime, node, bucket) for bucket in buckets]):
                    await asyncio.sleep(1)

        await cluster.clients[0].boot(main)
        cluster.heal()

    run(1, scenario, options=SwarmOptions())
