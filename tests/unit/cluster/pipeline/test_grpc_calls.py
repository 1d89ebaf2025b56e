"""Tests the descriptions of gRPC calls on a real connection."""

import asyncio

import grpc
import pytest

from cluster.pipeline.grpc_calls import GrpcInterceptor
from cluster.pipeline.permissions import READ, WRITE
from net.bearer import as_internal
from net.rpc.factories import create_channel, create_server, listen
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.unit.cluster.pipeline.standalone import Recorder, new_pipeline
from tests.waiting import until

PERMISSIONS = {"S/Put": WRITE.on(bytes), "S/Watch": READ.checked_by_servicer().on(bytes)}


async def put(request, context):
    if request == b"taken":
        await context.abort(grpc.StatusCode.ALREADY_EXISTS, "it is taken")
    return request


async def watch(requests, context):
    async for request in requests:
        await context.write(request)


@pytest.fixture
async def served():
    pipeline = new_pipeline(permissions=PERMISSIONS)
    interceptor = GrpcInterceptor(pipeline, SystemClock())
    server = create_server(net=EventLoopNet(), metrics=interceptor.metrics)
    interceptor.attach(server)
    handlers = {"Put": grpc.unary_unary_rpc_method_handler(put), "Watch": grpc.stream_stream_rpc_method_handler(watch)}
    server.add_registered_method_handlers("p.S", handlers)
    address = f"127.0.0.1:{await listen(server, '127.0.0.1:0')}"
    async with create_channel(address, net=as_internal(EventLoopNet()), random=SystemRandomness()) as channel:
        yield pipeline, server, channel
    await server.stop(0)


async def test_the_fast_path_steps_aside_and_returns(served):
    pipeline, server, channel = served
    call = channel.unary_unary("/p.S/Put")
    await call(b"before")
    assert server.find("/p.S/Put", ()).behavior is put
    recorder = Recorder(pipeline)
    await call(b"a")
    for path in "/p.S/Put", "/p.S/Missing":
        with pytest.raises(grpc.aio.AioRpcError):
            await channel.unary_unary(path)(b"taken")
    pipeline.remove(recorder)
    await call(b"after")
    assert server.find("/p.S/Put", ()).behavior is put
    assert recorder.summary() == [
        ("S/Put", [b"a"], "ok", ""),
        ("S/Put", [b"taken"], "rejected", "ALREADY_EXISTS"),
        ("unknown", [], "rejected", "UNIMPLEMENTED"),
    ]
    failed = recorder.requests[1]
    assert (failed.message, failed.claims_internal, failed.connection[:10]) == ("it is taken", True, "127.0.0.1:")


async def test_messages_of_an_earlier_stream_are_reported(served):
    pipeline, _, channel = served
    stream = channel.stream_stream("/p.S/Watch")()
    await stream.write(b"before")
    await stream.read()
    recorder = Recorder(pipeline)
    for message in b"", b"key":
        await stream.write(message)
        await stream.read()
    assert recorder.summary() == [("S/Watch", [b"key"], "received", "")]
    stream.cancel()


async def test_a_stream_is_reported_when_it_opens_and_when_it_ends(served):
    pipeline, _, channel = served
    recorder = Recorder(pipeline)
    stream = channel.stream_stream("/p.S/Watch")()
    await asyncio.wait_for(stream.write(b""), 30)
    await stream.read()
    stream.cancel()
    await until(lambda: len(recorder.requests) == 2)
    assert [each.outcome for each in recorder.requests] == ["received", "cancelled"]
