"""Tests the maintenance of an upstream that has had no request yet."""

import asyncio
from unittest.mock import patch

from cluster.discovery import StaticSource
from net.resilience import Endpoint
from net.resilience.endpoints import EndpointHealth
from runtime.real import EventLoopNet, SystemRandomness
from services.gateway.proxy.upstream import Upstream
from services.gateway.routing.route import UpstreamSpec
from services.gateway.upstreams.servers import UpstreamServers
from tests.unit.services.gateway.simulated import SimDeployment, run_scenario
from tests.waiting import until

ROUTES = """
[upstreams.shop]
addresses = ["a:80", "b:80"]
health = {path = "/healthz", interval_ms = 100, failures = 1}
[[routes]]
path = "/*"
upstream = "shop"
"""


def test_maintenance_starts_with_the_first_request() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        with patch.object(UpstreamServers, "run_maintenance", return_value=[]) as run_maintenance:
            await asyncio.sleep(5)
            run_maintenance.assert_not_called()
            await deployment.request()
            await asyncio.sleep(1)
            run_maintenance.assert_called()

    run_scenario(ROUTES, "ab", scenario)


def test_server_is_used_again_after_its_health_checks_recover() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        for failing in "ab":
            deployment[failing].status = 500
            await asyncio.sleep(2)
            assert [server.is_usable for server in deployment.upstreams["shop"].servers] == [
                name != failing for name in "ab"
            ]
            deployment[failing].status = 200
            await asyncio.sleep(2)

    run_scenario(ROUTES, "ab", scenario)


async def test_server_is_used_again_after_service_discovery_reports_its_recovery() -> None:
    async with await asyncio.get_running_loop().create_server(asyncio.Protocol, "127.0.0.1", 0) as listener:
        address = f"127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        source = StaticSource([Endpoint(address, health=EndpointHealth.UNHEALTHY)])
        upstream = Upstream("shop", UpstreamSpec(service="shop"), source, EventLoopNet(), SystemRandomness())
        upstream.start()
        (server,) = upstream.servers
        assert server.is_unreachable
        source.replace([address])
        upstream.run_maintenance(100.0)
        await until(lambda: not server.is_unreachable, within_s=5)
        await upstream.close()
