"""Tests gRPC server reflection as grpcurl uses it."""

import grpc.aio
import pytest
from grpc_reflection.v1alpha import reflection_pb2 as pb
from grpc_reflection.v1alpha.reflection_pb2_grpc import ServerReflectionStub

from services.gateway.routing.route import Route
from tests.unit.services.gateway.http2.client import POST, http2_client
from tests.unit.services.gateway.proxy.local_proxy import respond_with, running_proxy

ROUTE = Route(path="/grpc.reflection.v1alpha.ServerReflection/*", docs=True)


async def test_several_reflection_requests_on_one_stream() -> None:
    async with running_proxy(respond_with(b""), ROUTE) as run, grpc.aio.insecure_channel(run.proxy.address) as channel:
        call = ServerReflectionStub(channel).ServerReflectionInfo()
        await call.write(pb.ServerReflectionRequest(list_services="*"))
        names = {each.name for each in (await call.read()).list_services_response.service}
        assert {"etcdserverpb.KV", "orrery.lock.v1.Locks", "orrery.broker.v1.Queues"} <= names
        await call.write(pb.ServerReflectionRequest(file_containing_symbol="orrery.lock.v1.Locks"))
        assert (await call.read()).file_descriptor_response.file_descriptor_proto
        await call.write(pb.ServerReflectionRequest(file_containing_symbol="nothing"))
        assert (await call.read()).error_response.error_code == grpc.StatusCode.NOT_FOUND.value[0]
        await call.done_writing()
        assert await call.read() is grpc.aio.EOF


@pytest.mark.slow
async def test_slow_client_applies_backpressure() -> None:
    question = pb.ServerReflectionRequest(file_containing_symbol="etcdserverpb.KV").SerializeToString()
    sent = (b"\0\0\0\0" + bytes([len(question)]) + question) * 1000
    head = (*POST[:3], (b":path", ROUTE.path[:-1].encode() + b"x"), (b"content-type", b"application/grpc"))
    async with (
        running_proxy(respond_with(b""), ROUTE) as run,
        http2_client(run.proxy.address, window_bytes=65_535) as client,
    ):
        client.consumes_data = False
        reply = client.start_request(head)
        client.send(reply, sent, ends=True)
        await reply.begun.wait()
        assert run.proxy.is_body_paused
        client.consumes_data = True
        client.http2.consume(reply.stream, len(reply.body))
        client.flush()
        await reply.whole.wait()
        assert reply.trailers == {b"grpc-status": b"0"}
        assert len(reply.body) > 1000 * 10_000


@pytest.mark.parametrize("data", [b"\0\0\0\0\1\xff", b"\0\xff\xff\xff\xff"])
async def test_malformed_reflection_request_fails(data: bytes) -> None:
    head = (*POST[:3], (b":path", ROUTE.path[:-1].encode() + b"x"), (b"content-type", b"application/grpc"))
    async with running_proxy(respond_with(b""), ROUTE) as run, http2_client(run.proxy.address) as client:
        assert (await client.request(head, data)).trailers[b"grpc-status"] == b"14"
