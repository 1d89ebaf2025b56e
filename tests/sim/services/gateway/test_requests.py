"""Under any fault, each client gets either the response to its own request or none, and no resources leak.

Method: a simulated gateway uses retries, hedging, traffic splitting, mirroring, deadlines, sticky sessions and circuit
breakers on one route. Servers echo the request path. Clients use persistent connections, and some disconnect
mid-request. Servers fail, slow down, die and restart. Finally all faults are healed and the counters are checked.
"""

import asyncio
import contextlib
from collections import Counter

import pytest

from runtime import Runtime
from runtime.sim import World, run
from services.gateway.upstreams.mirror import MirrorHandler
from tests.unit.services.gateway.simulated import SimDeployment

ROUTES = """
[upstreams.shop]
addresses = ["a:80", "b:80", "c:80"]
slow_start_ms = 1000
slow_ms = 300
connect_timeout_ms = 500
health = {path = "/healthz", interval_ms = 700}
breaker = {consecutive_failures = 30, open_s = 0.5}
outliers = {base_ejection_s = 0.5}
[upstreams.next]
addresses = ["d:80", "e:80"]
balancing = {method = "sticky", cookie = "server"}
[[routes]]
path = "/*"
upstream = "shop"
timeout_ms = 2000
deadline_ms = 3000
hedge_share = 0.2
retries = {attempts = 4, attempt_ms = 200, pause_ms = 10, methods = ["GET", "PUT"]}
split = {shares = {next = 0.3}}
mirror = {upstream = "next", share = 0.5}
"""
CLIENTS = 10
FAULTS_S = 8.0


class Client:
    """Sends requests on a persistent connection, and checks that each response matches its request."""

    def __init__(self, number: int, seen: Counter[str]) -> None:
        self._number = number
        self._seen = seen
        self.is_stopped = False

    async def run(self, runtime: Runtime) -> None:
        asked = 0
        while not self.is_stopped:
            with contextlib.suppress(OSError, asyncio.IncompleteReadError):
                reader, writer = await asyncio.open_connection("gateway", 80)
                try:
                    while not self.is_stopped:
                        asked += 1
                        await self._send_request(runtime, f"/{self._number}/{asked}", reader, writer)
                        await asyncio.sleep(runtime.random.random() * 0.1)
                finally:
                    writer.transport.abort()
            self._seen["connections"] += 1

    async def _send_request(
        self, runtime: Runtime, target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        body = b"x" * runtime.random.integer(1, 50_000) if runtime.random.random() < 0.3 else b""
        head = f"{'PUT' if body else 'GET'} {target} HTTP/1.1\r\nHost: gateway\r\nContent-Length: {len(body)}\r\n\r\n"
        writer.write(head.encode())
        for at in range(0, len(body), 20_000):
            writer.write(body[at : at + 20_000])
            await asyncio.sleep(0.001)
        if runtime.random.random() < 0.02:
            raise ConnectionError("this client has lost its patience")
        answer = await reader.readuntil(b"\r\n\r\n")
        length = int(answer.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0])
        text = await reader.readexactly(length)
        status = answer.split()[1].decode()
        self._seen[status] += 1
        if status == "200":
            assert text.decode() == target
        if b"connection: close" in answer:
            raise ConnectionError("the gateway closes")


@pytest.mark.parametrize("seed", [1, 2])
def test_each_client_gets_the_reply_to_its_own_request(seed: int) -> None:
    seen: Counter[str] = Counter()

    async def scenario(world: World) -> None:
        town = SimDeployment(world, ROUTES, "abcde")
        for server in town.servers.values():
            server.echoes = True
        await town.start()
        clients = [Client(number, seen) for number in range(CLIENTS)]
        asking = [world.host(f"client-{each}").boot(client.run) for each, client in enumerate(clients)]
        until_s = world.virtual_s + FAULTS_S
        while world.virtual_s < until_s:
            name = world.random.choice("abcde")
            server = town[name]
            host = world.host(name)
            fault = world.random.choice(["status", "slow", "resets", "kill", "reset", "half open", "clog"])
            if fault == "kill":
                host.kill()
            elif fault == "reset":
                world.net.reset_connections("gateway", name)
            elif fault == "half open":
                world.net.make_half_open("gateway", name)
            elif fault == "clog":
                world.net.clog(name, "gateway")
            else:
                server.status = 503 if fault == "status" else 200
                server.delay_s = 0.4 if fault == "slow" else 0.0
                server.resets = fault == "resets"
            await asyncio.sleep(world.random.uniform(0, 0.5))
            server.status = 200
            server.delay_s = 0.0
            server.resets = False
            world.net.heal()
            if fault == "kill":
                town.boot(name)
        before = seen["200"]
        await asyncio.sleep(3)
        assert seen["200"] > before + 100
        for client in clients:
            client.is_stopped = True
        await asyncio.gather(*asking)
        await asyncio.sleep(10)
        for upstream in town.upstreams.values():
            assert [(server.in_flight, server.state) for server in upstream.servers] == [(0, "well")] * len(
                upstream.servers
            )
        assert town.proxy is not None
        (chain,) = town.proxy.routing.chains
        assert isinstance(chain.handler, MirrorHandler)
        assert not chain.handler.running

    run(seed, scenario)
    assert seen["200"] > 200
