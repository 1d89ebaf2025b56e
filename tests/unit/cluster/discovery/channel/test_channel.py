"""Tests of generated stubs on a balanced channel, over real connections and with both gRPC engines."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest

from cluster.discovery import StaticSource, balanced_channel
from cluster.pb.orrery.rpctest.v1 import rpctest_pb2 as pb
from cluster.pb.orrery.rpctest.v1.rpctest_pb2_grpc import (
    TestServiceServicer as Servicer,
)
from cluster.pb.orrery.rpctest.v1.rpctest_pb2_grpc import (
    TestServiceStub as Stub,
)
from cluster.pb.orrery.rpctest.v1.rpctest_pb2_grpc import (
    add_TestServiceServicer_to_server as add,
)
from net.resilience import EndpointConnectivity, LeastRequest, RoundRobin
from net.rpc import Server, create_server, listen
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.waiting import until

NET = EventLoopNet()
RANDOM = SystemRandomness()
CLOCK = SystemClock()


class NamedServicer(Servicer):
    def __init__(self, name: bytes) -> None:
        self.name = name

    async def EmptyCall(self, request: Any, context: Any) -> pb.Empty:
        return pb.Empty()

    async def UnimplementedCall(self, request: Any, context: Any) -> pb.Empty:
        return pb.Empty()

    async def UnaryCall(self, request: Any, context: Any) -> pb.SimpleResponse:
        return pb.SimpleResponse(payload=pb.Payload(body=self.name))

    async def StreamingOutputCall(self, request: Any, context: Any) -> AsyncIterator[pb.StreamingOutputCallResponse]:
        for _ in range(3):
            yield pb.StreamingOutputCallResponse(payload=pb.Payload(body=self.name))

    async def StreamingInputCall(self, request_iterator: Any, context: Any) -> pb.StreamingInputCallResponse:
        sizes = [len(request.payload.body) async for request in request_iterator]
        return pb.StreamingInputCallResponse(aggregated_payload_size=sum(sizes))

    async def FullDuplexCall(
        self, request_iterator: Any, context: Any
    ) -> AsyncIterator[pb.StreamingOutputCallResponse]:
        async for request in request_iterator:
            yield pb.StreamingOutputCallResponse(payload=request.payload)


async def serve(count: int) -> tuple[list[Server], list[str]]:
    servers = []
    addresses = []
    for number in range(count):
        server = create_server(net=NET)
        servicer: Any = NamedServicer(b"%d" % number)
        add(servicer, server)
        addresses.append(f"127.0.0.1:{await listen(server, '127.0.0.1:0')}")
        await server.start()
        servers.append(server)
    return servers, addresses


async def test_generated_stubs_support_all_call_types() -> None:
    servers, addresses = await serve(3)
    source = StaticSource(addresses)
    async with (
        asyncio.timeout(30),
        balanced_channel(source, RoundRobin(RANDOM), net=NET, random=RANDOM, clock=CLOCK) as channel,
    ):
        stub: Any = Stub(channel)
        pool = channel.pool
        assert isinstance(await stub.EmptyCall(pb.Empty(), timeout=10), pb.Empty)
        await until(lambda: all(each.connectivity is EndpointConnectivity.READY for each in pool))
        bodies = [(await stub.UnaryCall(pb.SimpleRequest())).payload.body for _ in range(9)]
        assert sorted(bodies) == [b"0"] * 3 + [b"1"] * 3 + [b"2"] * 3
        told = [each.payload.body async for each in stub.StreamingOutputCall(pb.StreamingOutputCallRequest())]
        assert len(told) == 3
        requests = [pb.StreamingInputCallRequest(payload=pb.Payload(body=b"x" * 5))] * 4
        assert (await stub.StreamingInputCall(iter(requests))).aggregated_payload_size == 20
        chat = stub.FullDuplexCall()
        await chat.write(pb.StreamingOutputCallRequest(payload=pb.Payload(body=b"hello")))
        assert (await chat.read()).payload.body == b"hello"
        assert pool.in_flight == 1
        await chat.done_writing()
        assert await chat.read() is grpc.aio.EOF
        with pytest.raises(grpc.aio.AioRpcError):
            await channel.unary_unary("/no/such")(b"")
        await until(lambda: not pool.in_flight)
        # Stop one server, then remove another from the endpoint set.
        await servers[0].stop(None)
        await until(lambda: any(each.connectivity is not EndpointConnectivity.READY for each in pool))
        assert {(await stub.UnaryCall(pb.SimpleRequest())).payload.body for _ in range(6)} == {b"1", b"2"}
        source.replace(addresses[1:2])
        assert {(await stub.UnaryCall(pb.SimpleRequest())).payload.body for _ in range(6)} == {b"1"}
    for server in servers:
        await server.stop(None)


async def test_many_concurrent_calls() -> None:
    servers, addresses = await serve(3)
    async with (
        asyncio.timeout(30),
        balanced_channel(StaticSource(addresses), LeastRequest(RANDOM), net=NET, random=RANDOM, clock=CLOCK) as channel,
    ):
        stub: Any = Stub(channel)
        answers = await asyncio.gather(*(stub.UnaryCall(pb.SimpleRequest()) for _ in range(600)))
        assert len(answers) == 600
        assert channel.pool.in_flight == 0
    for server in servers:
        await server.stop(None)
