"""Tests gRPC calls in virtual time while an upstream silently becomes unreachable."""

import asyncio
from collections import Counter
from typing import Any

import grpc.aio
import pytest

from cluster.pb.orrery.rpctest.v1 import rpctest_pb2 as pb
from cluster.pb.orrery.rpctest.v1 import rpctest_pb2_grpc as stubs
from net.rpc import create_channel, create_server, listen
from runtime import Runtime
from tests.unit.services.gateway.http2.test_grpc import Servicer
from tests.unit.services.gateway.simulated import SimDeployment, run_scenario

ROUTES = """
[upstreams.calls]
addresses = ["a:90", "b:90", "c:90"]
protocol = "h2"
[[routes]]
path = "/*"
timeout_ms = 86_400_000
upstream = "calls"
"""


async def serve(runtime: Runtime) -> None:
    server = create_server(net=runtime.net)
    make: Any = Servicer
    stubs.add_TestServiceServicer_to_server(make(), server)
    await listen(server, "0.0.0.0:90")
    await asyncio.Event().wait()


@pytest.mark.slow
def test_partitioned_upstream_fails_few_calls() -> None:
    """The server is partitioned for a minute, and the gateway is not notified."""
    codes = Counter[str]()
    watched: list[str] = []

    async def call(runtime: Runtime) -> None:
        async with create_channel("gateway:80", net=runtime.net, random=runtime.random) as channel:
            stub = stubs.TestServiceStub(channel)
            watches: list[Any] = [stub.FullDuplexCall() for _ in range(6)]
            for watch in watches:
                await watch.write(pb.StreamingOutputCallRequest(payload=pb.Payload(body=b"a")))
                await watch.read()
            for _ in range(1000):
                try:
                    await stub.UnaryCall(pb.SimpleRequest(), timeout=6)
                    codes["OK"] += 1
                except grpc.aio.AioRpcError as error:
                    codes[error.code().name] += 1
                await asyncio.sleep(0.1)
            for watch in watches:
                watched.append((await watch.code()).name if watch.done() else "runs")
                watch.cancel()

    async def scenario(town: SimDeployment) -> None:
        world = town.world
        for name in "abc":
            world.host(name).boot(serve)
        calling = world.host("client").boot(call)
        await asyncio.sleep(5)
        world.net.clog("gateway", "a", both=True)
        await asyncio.sleep(60)
        world.net.unclog("gateway", "a", both=True)
        await calling

    run_scenario(ROUTES, "", scenario)
    assert sum(codes.values()) == 1000
    assert codes["OK"] >= 998, codes
    assert Counter(watched) == {"runs": 4, "UNAVAILABLE": 2}
