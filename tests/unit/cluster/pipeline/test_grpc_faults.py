"""The faults of gRPC calls, in a server without ports."""

import asyncio

import grpc
import grpc.aio
import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from cluster.pipeline.faults.fault import WITHHELD_BYTES_MIN
from cluster.pipeline.faults.injector import FaultInjector
from cluster.pipeline.faults.messages import NewRule, NodeRule
from cluster.pipeline.grpc_faults import CallContext
from cluster.pipeline.permissions import WRITE
from net.bearer import INTERNAL_CLIENT
from net.http.body import ConnectionDropped
from runtime.real import SystemRandomness
from tests.unit.cluster.pipeline.standalone import Recorder, intercepted_server, new_pipeline

HINT = (("leader", "node-2"),)


class Shop:
    """A service whose methods record that they ran. `Reject` and `RejectStream` then fail."""

    def __init__(self, rule):
        self.calls = []
        pipeline = new_pipeline(permissions={"Shop/Wait": WRITE.blocking()})
        self.server = intercepted_server(pipeline)
        self.recorder = Recorder(pipeline)
        handlers = {
            "Buy": grpc.unary_unary_rpc_method_handler(self._buy),
            "Wait": grpc.unary_unary_rpc_method_handler(self._buy),
            "Reject": grpc.unary_unary_rpc_method_handler(self._reject),
            "RejectStream": grpc.unary_stream_rpc_method_handler(self._reject),
            "List": grpc.unary_stream_rpc_method_handler(lambda *_: iter("abc")),
        }
        self.server.add_registered_method_handlers("test.Shop", handlers)
        self.injector = FaultInjector(pipeline, "node", SystemRandomness(), None)
        self.injector.add("1", NodeRule(NewRule(rule), ""))

    async def _buy(self, request, context):
        self.calls.append(context.time_remaining())
        await context.send_initial_metadata(HINT)
        return request

    async def _reject(self, _, context):
        await context.abort(grpc.StatusCode.NOT_FOUND, "sold out", HINT)

    def call(self, method, **options):
        return self.server.call_unary(f"/test.Shop/{method}", "book", **options)


@pytest.mark.parametrize("fault", ["delay=1ms", "delay-response=1ms"])
async def test_a_delay_keeps_the_status_and_the_metadata(fault):
    shop = Shop(f"grpc:* {fault}")
    response, context = await shop.call("Buy")
    assert (response, context.initial_metadata) == ("book", HINT)
    with pytest.raises(grpc.aio.AioRpcError, match="sold out") as raised:
        await shop.call("Reject")
    assert tuple(raised.value.trailing_metadata()) == HINT


async def test_a_dropped_response_hides_an_error_but_the_log_has_it():
    shop = Shop("grpc:* drop-response")
    with pytest.raises(ConnectionDropped):
        await shop.call("Reject")
    assert shop.recorder.summary() == [("Shop/Reject", [], "rejected", "NOT_FOUND")]
    assert not shop.recorder.requests[0].fault.is_applied


async def test_only_a_call_that_does_not_block_is_applied_after_its_deadline():
    shop = Shop("grpc:* delay=100s")
    for method in "Wait", "Buy":
        with pytest.raises(grpc.aio.AioRpcError, match="DEADLINE_EXCEEDED"):
            await shop.call(method, timeout_s=0.01)
    shop.injector.clear()
    async with asyncio.timeout(10):
        while not shop.calls:
            await asyncio.sleep(0)
    await shop.injector.close()
    assert shop.calls == [None]


async def test_delayed_calls_have_a_size_limit(monkeypatch):
    monkeypatch.setattr("cluster.pipeline.faults.fault.LATE_BYTES_MAX", 100)
    shop = Shop("grpc:* delay=100s")
    with pytest.raises(grpc.aio.AioRpcError, match="DEADLINE_EXCEEDED"):
        await shop.server.call_unary("/test.Shop/Buy", BytesValue(value=bytes(100)), timeout_s=0.01)
    assert (await shop.call("Buy", timeout_s=5))[0] == "book"
    await shop.injector.close()


@pytest.mark.parametrize(("request_bytes", "counted"), [(0, WITHHELD_BYTES_MIN), (1 << 20, 8 << 20)])
async def test_a_withheld_call_counts_what_was_received(monkeypatch, request_bytes, counted):
    monkeypatch.setattr(CallContext, "request_bytes", request_bytes)
    shop = Shop("grpc:* delay-response=100s")
    call = asyncio.create_task(shop.call("Buy"))
    while not shop.injector._delays.withheld_bytes:
        await asyncio.sleep(0)
    assert shop.injector._delays.withheld_bytes == counted
    await shop.injector.close()
    await call


async def test_a_delayed_stream_keeps_its_order():
    stream = Shop("grpc:* delay-response=1ms").server.call_streaming("/test.Shop/List", "all")
    assert [each async for each in stream] == ["a", "b", "c"]


async def test_a_stream_without_a_response_is_no_hit():
    shop = Shop("grpc:* drop-response")
    with pytest.raises(grpc.aio.AioRpcError, match="sold out"):
        await anext(shop.server.call_streaming("/test.Shop/RejectStream", "book"))
    assert shop.injector.statuses()[0].hits == 0


async def test_internal_calls_get_no_faults():
    response, _ = await Shop("grpc:* error").call("Buy", metadata=(("user-agent", INTERNAL_CLIENT),))
    assert response == "book"
