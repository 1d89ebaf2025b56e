from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest

from net.rpc import RpcOptions, create_channel, create_server, listen
from runtime.real import EventLoopNet, SystemRandomness


async def test_port_in_use_error_names_port() -> None:
    first = create_server(net=EventLoopNet())
    second = create_server(net=EventLoopNet())
    port = await listen(first, "127.0.0.1:0")
    with pytest.raises(OSError, match=str(port)):
        await listen(second, f"127.0.0.1:{port}")
    await first.stop(None)
    await second.stop(None)


class SizedResponseHandler(grpc.GenericRpcHandler):
    """Responds with the requested number of bytes, as one message or as a stream of two."""

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> "grpc.RpcMethodHandler[Any, Any]":
        async def one(request: bytes, context: object) -> bytes:
            return bytes(int(request))

        async def two(request: bytes, context: object) -> AsyncIterator[bytes]:
            yield bytes(int(request))
            yield bytes(int(request))

        if handler_call_details.method == "/test.Large/One":
            return grpc.unary_unary_rpc_method_handler(one)
        return grpc.unary_stream_rpc_method_handler(two)


@pytest.mark.parametrize("calling", ["orrery", "grpcio"])
async def test_request_size_limit_does_not_limit_responses(calling: str) -> None:
    limit = 1024 * 1024
    server = create_server(RpcOptions(message_bytes_max=limit), net=EventLoopNet())
    server.add_generic_rpc_handlers([SizedResponseHandler()])
    port = await listen(server, "127.0.0.1:0")
    await server.start()
    channel: grpc.aio.Channel = create_channel(f"127.0.0.1:{port}", net=EventLoopNet(), random=SystemRandomness())
    if calling == "grpcio":
        channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.max_receive_message_length", -1)])
    async with channel:
        one: Any = channel.unary_unary("/test.Large/One")
        two: Any = channel.unary_stream("/test.Large/Two")
        size = 20 * limit
        assert len(await one(b"%d" % size)) == size
        assert [len(answer) async for answer in two(b"%d" % size)] == [size, size]
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await one(b"%*d" % (limit + 1, 1))
        assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    await server.stop(None)


async def test_channel_enforces_response_size_limit() -> None:
    net = EventLoopNet()
    random = SystemRandomness()
    server = create_server(net=net)
    server.add_generic_rpc_handlers([SizedResponseHandler()])
    port = await listen(server, "127.0.0.1:0")
    options = RpcOptions(answer_bytes_max=1024)
    async with create_channel(f"127.0.0.1:{port}", options, net=net, random=random) as channel:
        one: Any = channel.unary_unary("/test.Large/One")
        assert len(await one(b"1024")) == 1024
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await one(b"1025")
        assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    await server.stop(None)
