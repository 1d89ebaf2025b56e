"""A simulated gateway discovers upstreams through the registry, and survives the loss of one server."""

import asyncio

from lab.sim.cluster import SimCluster
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from net.http.url import parse_url
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run

URL = parse_url("http://gateway-1:8080/registry/v1/catalog/services")
REGISTERED = {"registration.enabled": True, "registration.endpoints": ("registry-1:8500", "registry-2:8500")}


async def status(runtime: Runtime) -> int:
    try:
        return (await fetch(runtime.net, prepare_request(URL), within_s=10, limits=FetchLimits())).status
    except FetchFailed:
        return 0  # The gateway has not started yet.


def test_requests_succeed_after_upstream_crash() -> None:
    async def scenario(world: World) -> None:
        settings = {"registry": REGISTERED}
        cluster = SimCluster(world, {"kv": 1, "registry": 2, "gateway": 1}, ["client"], settings)
        cluster.boot_all()

        async def ask(runtime: Runtime) -> None:
            while await status(runtime) != 200:
                await asyncio.sleep(0.5)
            await asyncio.sleep(5)  # Wait until the gateway has discovered both.
            next(member for member in cluster.members if member.name == "registry-1").crash()
            assert [await status(runtime) for _ in range(20)] == [200] * 20

        async with asyncio.timeout(120):
            await cluster.clients[0].boot(ask)

    run(3, scenario, options=SwarmOptions())
