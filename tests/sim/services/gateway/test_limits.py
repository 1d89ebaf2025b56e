"""A simulated rate limit across two gateways holds while one gateway, and then kv, is down.

`ORRERY_LIMIT_SEEDS=50` runs more seeds than the default of one.
"""

import asyncio
import os
from pathlib import Path

import pytest

from lab.sim.cluster import SimCluster
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from net.http.url import parse_url
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run

ROUTES = """
[[routes]]
path = "/limited"
answer = {}
rate_limits = [{quota = 10, by = "route"}]
"""


@pytest.mark.parametrize("seed", range(int(os.environ.get("ORRERY_LIMIT_SEEDS", "1"))))
def test_shared_rate_limit_is_accurate_within_5_percent(seed: int, tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(ROUTES)
    settings = {"gateway": {"gateway.routes_file": str(tmp_path / "routes.toml")}}
    admitted: list[str] = []

    async def ask(runtime: Runtime, gateway: str) -> None:
        """Sends about 15 requests per second."""
        request = prepare_request(parse_url(f"http://{gateway}:8080/limited"))
        while True:
            try:
                if (await fetch(runtime.net, request, within_s=1, limits=FetchLimits())).status == 200:
                    admitted.append(gateway)
            except FetchFailed:
                pass  # The gateway is down.
            await asyncio.sleep(runtime.random.random() / 7.5)

    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"kv": 1, "gateway": 2}, ["client-1", "client-2"], settings)
        cluster.boot_all()
        await asyncio.sleep(5)  # Wait until all processes are ready.
        for number, client in enumerate(cluster.clients, 1):
            client.boot(lambda runtime, number=number: ask(runtime, f"gateway-{number}"))  # type: ignore[misc]
        for name in ("gateway-2", "kv-1"):
            await asyncio.sleep(15)
            host = world.host(name)
            host.crash()
            await asyncio.sleep(10)
            cluster.boot(host)
        await asyncio.sleep(10)

    run(seed, scenario, options=SwarmOptions())
    assert 570 <= len(admitted) <= 630 + 10  # Allow for the burst.
    assert min(map(admitted.count, ("gateway-1", "gateway-2"))) > 150
