from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest
from prometheus_client import CollectorRegistry, generate_latest

from net.rpc import create_channel, create_server, listen
from net.rpc.grpc.server.metrics import CallMetrics
from net.rpc.grpc_series import GrpcSeries
from runtime.real import EventLoopNet, SystemClock, SystemRandomness

SERVICE = "test.Echo"


async def unary(request: bytes, context: Any) -> bytes:
    if request == b"abort":
        await context.abort(grpc.StatusCode.NOT_FOUND, "nothing there")
    return request


async def bidi(requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
    async for request in requests:
        yield request


async def test_calls_are_counted() -> None:
    registry = CollectorRegistry()
    series = GrpcSeries()
    registry.register(series)
    net = EventLoopNet()
    server = create_server(net=net, metrics=CallMetrics(series, SystemClock()))
    handlers: dict[str, Any] = {
        "Unary": grpc.unary_unary_rpc_method_handler(unary),
        "Bidi": grpc.stream_stream_rpc_method_handler(bidi),
    }
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, handlers),))
    port = await listen(server, "127.0.0.1:0")
    async with create_channel(f"127.0.0.1:{port}", net=net, random=SystemRandomness()) as channel:
        call: Any = channel.unary_unary(f"/{SERVICE}/Unary")
        for _ in range(3):
            assert await call(b"x") == b"x"
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call(b"abort")
        assert caught.value.code() is grpc.StatusCode.NOT_FOUND
        chat: Any = channel.stream_stream(f"/{SERVICE}/Bidi")
        assert [part async for part in chat(iter([b"1", b"2"]))] == [b"1", b"2"]
        missing: Any = channel.unary_unary(f"/{SERVICE}/None")
        with pytest.raises(grpc.aio.AioRpcError):
            await missing(b"")
    await server.stop(None)

    def value(name: str, **labels: str) -> float | None:
        return registry.get_sample_value(name, {"grpc_service": SERVICE, **labels})

    method = {"grpc_type": "unary", "grpc_method": "Unary"}
    assert value("grpc_server_started_total", **method) == 4
    assert value("grpc_server_handled_total", **method, grpc_code="OK") == 3
    assert value("grpc_server_handled_total", **method, grpc_code="NotFound") == 1
    assert value("grpc_server_handled_total", grpc_type="bidi_stream", grpc_method="Bidi", grpc_code="OK") == 1
    assert value("grpc_server_handling_seconds_count", **method) == 4
    assert value("grpc_server_handling_seconds_bucket", **method, le="10.0") == 4
    assert value("grpc_server_handling_seconds_bucket", **method, le="+Inf") == 4
    assert b"None" not in generate_latest(registry)
