"""Tests busy, old and closed upstream connections, in virtual time."""

import asyncio

import pytest

from services.gateway.routing.document import InvalidRouteFile, parse_routes
from tests.unit.services.gateway.simulated import SimDeployment, run_scenario

ROUTES = """
[upstreams.shop]
addresses = ["a:80"]
connections_max = 2
pool = {%s}
[[routes]]
path = "/*"
upstream = "shop"
"""
TWO_SERVERS = ROUTES.replace('"a:80"]', '"a:80", "b:80"]\nbalancing = {method = "round_robin"}')


async def start_clients(
    deployment: SimDeployment, *numbers: int, body: bytes = b""
) -> list["asyncio.Task[tuple[int, bytes, float]]"]:
    """Starts one client per number, in order, each requesting the path `/NUMBER`."""

    async def ask(number: int) -> tuple[int, bytes, float]:
        began_s = deployment.world.virtual_s
        reply = await deployment.request(f"/{number}", "POST" if body else "GET", body, from_host=f"client-{number}")
        return reply.status, reply.body, deployment.world.virtual_s - began_s

    asking = []
    for number in numbers:
        asking.append(asyncio.create_task(ask(number)))
        await asyncio.sleep(0.01)
    return asking


def test_requests_wait_for_a_connection_and_get_it_in_order() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        server = deployment["a"]
        server.delay_s = 0.2
        body = bytes(300_000)
        asking = await start_clients(deployment, *range(9), body=body)
        assert (server.open, deployment.upstreams["shop"].pending_count) == (2, 7)
        assert {(await each)[0] for each in asking} == {200}
        assert [int(head.split()[1][1:]) for head in server.heads] == list(range(9))
        assert server.accepted == 2
        assert server.body == 9 * body
        assert (deployment.upstreams["shop"].pending_count, deployment.upstreams["shop"].servers[0].in_flight) == (0, 0)

    run_scenario(ROUTES % "wait_s = 5", "a", scenario)


def test_pool_timeout_and_overflow_return_503() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["a"].delay_s = 1.0
        asking = await start_clients(deployment, *range(5))
        results = [await each for each in asking]
        assert [status for status, _, _ in results] == [200, 200, 503, 503, 503]
        assert b"all connections were busy for 0.3 s" in results[2][1]
        assert results[2][2] == pytest.approx(0.3, abs=0.02)
        assert b"too many requests wait" in results[4][1]
        assert results[4][2] < 0.02
        assert deployment.upstreams["shop"].failures == {"busy": 2, "overflow": 1}

    run_scenario(ROUTES % "wait_s = 0.3, waiting_max = 2", "a", scenario)


def test_requests_prefer_server_with_free_connections() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["a"].delay_s = 3.0
        deployment["b"].delay_s = 0.05
        asking = await start_clients(deployment, *range(40))
        results = [await each for each in asking]
        assert {status for status, _, _ in results} == {200}
        assert sum(body == b"a " for _, body, _ in results) == 2
        assert max(waited_s for _, body, waited_s in results if body == b"b ") < 1.0
        assert deployment["b"].accepted == 2

    run_scenario(TWO_SERVERS % "wait_s = 2", "ab", scenario)


def test_recovered_server_serves_queued_requests() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["b"].status = 500
        for _ in range(10):
            await deployment.request()
        assert [server.state for server in deployment.upstreams["shop"].servers] == ["well", "ejected"]
        deployment["b"].status = 200
        deployment["a"].delay_s = 20.0
        results = [await each for each in (await start_clients(deployment, *range(4)))[2:]]
        assert [(status, body) for status, body, _ in results] == [(200, b"b ")] * 2

    run_scenario(TWO_SERVERS % "wait_s = 8", "ab", scenario)


def test_queue_time_does_not_count_against_server() -> None:
    """The attempt timeout is 0.3 s, and all but the first requests queue for longer than that."""

    async def scenario(deployment: SimDeployment) -> None:
        deployment["a"].delay_s = deployment["b"].delay_s = 0.25
        results = [await each for each in await start_clients(deployment, *range(32))]
        assert {status for status, _, _ in results} == {200}
        assert deployment.upstreams["shop"].ejections == deployment.upstreams["shop"].retry_count == 0
        deployment["a"].delay_s = 9.0
        results = [await each for each in await start_clients(deployment, *range(8))]
        assert {(status, body) for status, body, _ in results} == {(200, b"b ")}
        assert max(waited_s for _, _, waited_s in results) < 3.0

    run_scenario(TWO_SERVERS % "wait_s = 5" + "retries = {attempt_ms = 300}", "ab", scenario)


def test_hashed_requests_wait_for_their_server() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["a"].delay_s = deployment["b"].delay_s = 0.1
        results = [await each for each in await start_clients(deployment, *range(8))]
        assert len({body for _, body, _ in results}) == 1
        assert {status for status, _, _ in results} == {200}

    run_scenario(
        (TWO_SERVERS % "").replace("round_robin", 'ring_hash", load_max = 100.0, header = "host'), "ab", scenario
    )


def test_client_disconnect_frees_queue_slot() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["a"].delay_s = 0.5
        asking = await start_clients(deployment, 0, 1, 2)
        deployment.world.host("client-2").kill()
        await asyncio.sleep(0.1)
        assert deployment.upstreams["shop"].pending_count == 0
        asking += await start_clients(deployment, 3)
        assert [(await asking[number])[0] for number in (0, 1, 3)] == [200] * 3
        assert len(deployment["a"].heads) == 3

    run_scenario(ROUTES % "waiting_max = 1", "a", scenario)


def test_queued_requests_survive_connection_resets() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        deployment["a"].delay_s = 0.2
        asking = await start_clients(deployment, *range(6))
        deployment["a"].resets = True
        await asyncio.sleep(0.2)
        deployment["a"].resets = False
        assert {(await each)[0] for each in asking[2:]} == {200}

    run_scenario(ROUTES % "wait_s = 5", "a", scenario)


def test_expired_connection_closes_after_its_request() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        server = deployment["a"]
        server.delay_s = 3.0
        assert (await deployment.request()).status == 200
        assert (await deployment.request()).status == 200
        assert (server.accepted, server.left) == (2, 0)
        server.delay_s = 0.1
        for _ in range(30):
            assert (await deployment.request()).status == 200
        assert server.accepted in (5, 6)

    run_scenario(ROUTES % "lifetime_s = 1", "a", scenario)


def test_a_server_that_closes_idle_connections_early_loses_no_request() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        server = deployment["a"]
        server.keeps_s = 0.5
        for pause_ms in range(490, 510):
            assert (await deployment.request()).status == 200
            await asyncio.sleep(pause_ms / 1000)
        assert 2 < server.accepted < 21

    run_scenario(ROUTES % "", "a", scenario)


def test_pool_options_are_rejected_for_http_2() -> None:
    with pytest.raises(InvalidRouteFile, match=r"line 5: .* pool: requests share"):
        parse_routes(ROUTES.replace("connections_max = 2", 'protocol = "h2"') % "wait_s = 5")
