"""Tests draining servers that are removed from an upstream or partitioned, in virtual time."""

import asyncio

import pytest

from net.resilience import Endpoint, EndpointHealth, EndpointSet
from tests.unit.services.gateway.simulated import SimDeployment, run_scenario

ROUTES = """
[upstreams.shop]
addresses = ["a:80", "b:80"]
[[routes]]
path = "/*"
upstream = "shop"
"""


def test_removed_server_finishes_requests_and_gets_no_more() -> None:
    async def scenario(town: SimDeployment) -> None:
        town["a"].delay_s = town["b"].delay_s = 3.0
        asking = [asyncio.create_task(town.request(from_host=f"client-{number}")) for number in range(8)]
        await asyncio.sleep(0.5)
        running = len(town["a"].heads)
        assert 0 < running < 8
        town.routes = ROUTES.replace('"a:80", ', "")
        await town.reload()
        assert [(await each).status for each in asking] == [200] * 8
        town["b"].delay_s = 0.0
        assert [(await town.request()).body for _ in range(5)] == [b"b "] * 5
        assert len(town["a"].heads) == running
        assert town["a"].open == 0

    run_scenario(ROUTES, "ab", scenario)


@pytest.mark.parametrize(
    ("service", "is_partitioned", "status"), [("kv", True, 502), ("kv", False, 200), ("application", True, 200)]
)
def test_request_to_a_partitioned_node_of_the_cluster_fails(service: str, is_partitioned: bool, status: int) -> None:
    async def scenario(deployment: SimDeployment) -> None:
        publish = deployment.services[service].publish
        net = deployment.world.net
        publish(EndpointSet.from_endpoints([Endpoint("a:80")]))
        deployment["a"].delay_s = 10.0
        request = asyncio.create_task(deployment.request(method="POST", body=b"x"))
        await asyncio.sleep(0.5)
        if is_partitioned:
            net.isolate("a")
        publish(EndpointSet.from_endpoints([Endpoint("a:80", health=EndpointHealth.UNHEALTHY)]))
        await asyncio.sleep(4)
        assert request.done() == (status == 502)
        net.heal()
        assert (await request).status == status

    run_scenario(ROUTES.replace('addresses = ["a:80", "b:80"]', f'service = "{service}"'), "a", scenario)
