"""Tests hedging slow requests to a second server, in virtual time."""

import pytest

from tests.unit.services.gateway.simulated import SimDeployment, run_scenario

ROUTES = """
[upstreams.shop]
addresses = ["a:80", "b:80"]
balancing = {method = "round_robin"}
[[routes]]
path = "/*"
upstream = "shop"
hedge_share = 0.05
"""


def test_first_response_wins_and_other_attempt_is_cancelled() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["a"].delay_s = 3.0
        for _ in range(4):
            began_s = deployment.world.virtual_s
            assert (await deployment.request()).body == b"b "
            assert deployment.world.virtual_s - began_s < 0.2
        assert deployment["a"].left == len(deployment["a"].heads) >= 2

    run_scenario(ROUTES, "ab", scenario)


def test_non_idempotent_request_is_not_hedged() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["a"].delay_s = deployment["b"].delay_s = 1.0
        assert (await deployment.request(method="POST", body=b"x")).status == 200
        assert len(deployment["a"].heads) + len(deployment["b"].heads) == 1

    run_scenario(ROUTES, "ab", scenario)


@pytest.mark.parametrize(("status", "seen"), [(200, 200), (500, 500)])
def test_failed_attempt_waits_for_other_attempt(status: int, seen: int) -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["a"].delay_s = deployment["b"].delay_s = 0.5
        deployment["a"].status = 500
        deployment["b"].status = status
        assert {(await deployment.request()).status for _ in range(2)} == {seen}
        assert len(deployment["a"].heads) == len(deployment["b"].heads) == 2

    run_scenario(ROUTES, "ab", scenario)


def test_hedge_rate_is_limited_when_all_servers_are_slow() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["a"].delay_s = deployment["b"].delay_s = 0.4
        for _ in range(200):
            assert (await deployment.request()).status == 200
        assert len(deployment["a"].heads) + len(deployment["b"].heads) < 200 * 1.2 + 20

    run_scenario(ROUTES, "ab", scenario)
