"""In-process calls behave like calls over a connection, for both the servicer and the caller."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NoReturn, cast

import grpc
import grpc.aio
import pytest
from prometheus_client import CollectorRegistry

from cluster.pb.orrery.rpctest.v1.transcoding_pb2 import Every
from net.rpc.grpc.server.metrics import CallMetrics
from net.rpc.grpc_series import GrpcSeries
from net.rpc.in_process import InProcessContext, InProcessServer
from net.rpc.in_process.calls import READ_AHEAD_MAX
from runtime.real import SystemClock

SERVICE = "orrery.rpctest.v1.Transcoding"
S = f"/{SERVICE}/"
Context = Any
Unary = Callable[[Every, Context], Awaitable[Every]]
Streaming = Callable[[Every, Context], object]


def part(request: Every, context: Context) -> Every:
    return Every(int32_value=request.int32_value + 1)


def calls_to(
    whole: Unary | None = None, stream: Streaming | None = None, metrics: CallMetrics | None = None
) -> InProcessServer:
    calls = InProcessServer(metrics)
    handlers: dict[str, grpc.RpcMethodHandler[Any, Any]] = {"Part": grpc.unary_unary_rpc_method_handler(part)}
    if whole is not None:
        handlers["Whole"] = grpc.unary_unary_rpc_method_handler(cast(Any, whole))
    if stream is not None:
        handlers["Stream"] = grpc.unary_stream_rpc_method_handler(cast(Any, stream))
    calls.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, handlers),))
    return calls


async def test_messages_are_passed_without_copying() -> None:
    seen: list[Every] = []
    request, response = Every(int32_value=1), Every(int32_value=2)

    async def whole(request: Every, context: Context) -> Every:
        seen.append(request)
        assert context.peer() == "ipv4:1.2.3.4:5"
        assert tuple(context.invocation_metadata()) == (("a", "b"),)
        assert 4.0 < context.time_remaining() <= 5.0
        assert context.peer_identities() is None
        assert context.auth_context() == {}
        context.set_trailing_metadata((("c", "d"),))
        return response

    answer, context = await calls_to(whole).call_unary(
        S + "Whole", request, metadata=(("a", "b"),), timeout_s=5.0, peer="ipv4:1.2.3.4:5"
    )
    assert answer is response
    assert seen[0] is request
    assert tuple(context.trailing_metadata()) == (("c", "d"),)
    assert context.done()
    assert not context.cancelled()


async def test_synchronous_handler_is_supported() -> None:
    answer, _ = await calls_to().call_unary(S + "Part", Every(int32_value=1))
    assert answer == Every(int32_value=2)


async def expect_failure(call: Awaitable[object]) -> grpc.aio.AioRpcError:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value


async def test_failures_match_grpc_statuses() -> None:
    async def abort(request: Every, context: Context) -> NoReturn:
        await context.abort(grpc.StatusCode.ABORTED, "why", (("k", "v"),))
        raise AssertionError

    async def set_code(request: Every, context: Context) -> Every:
        context.set_code(grpc.StatusCode.NOT_FOUND)
        context.set_details("nowhere")
        return Every()

    async def abort_with_ok(request: Every, context: Context) -> NoReturn:
        await context.abort(grpc.StatusCode.OK, "fine")
        raise AssertionError

    async def crash(request: Every, context: Context) -> Every:
        raise RuntimeError("a fault")

    async def time_out_itself(request: Every, context: Context) -> Every:
        raise TimeoutError

    for whole, code, details in (
        (abort, grpc.StatusCode.ABORTED, "why"),
        (set_code, grpc.StatusCode.NOT_FOUND, "nowhere"),
        (abort_with_ok, grpc.StatusCode.UNKNOWN, "Cannot abort with StatusCode.OK"),
        (crash, grpc.StatusCode.UNKNOWN, "Unexpected <class 'RuntimeError'>: a fault"),
        (time_out_itself, grpc.StatusCode.UNKNOWN, "Unexpected <class 'TimeoutError'>: "),
    ):
        error = await expect_failure(calls_to(whole).call_unary(S + "Whole", Every(), timeout_s=60))
        assert (error.code(), error.details()) == (code, details)
    assert (await expect_failure(calls_to().call_unary(S + "None", Every()))).code() is grpc.StatusCode.UNIMPLEMENTED
    assert tuple((await expect_failure(calls_to(abort).call_unary(S + "Whole", Every()))).trailing_metadata()) == (
        ("k", "v"),
    )


async def test_deadline_cancels_handler() -> None:
    ended: list[InProcessContext] = []

    async def whole(request: Every, context: Context) -> Every:
        context.add_done_callback(ended.append)
        await asyncio.Event().wait()
        return Every()

    error = await expect_failure(calls_to(whole).call_unary(S + "Whole", Every(), timeout_s=0.01))
    assert error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    assert [context.cancelled() for context in ended] == [False]


async def test_cancelling_caller_cancels_handler() -> None:
    begun = asyncio.Event()
    ended: list[InProcessContext] = []

    async def whole(request: Every, context: Context) -> Every:
        context.add_done_callback(ended.append)
        begun.set()
        await asyncio.Event().wait()
        return Every()

    task = asyncio.create_task(calls_to(whole).call_unary(S + "Whole", Every()))
    await begun.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert [context.cancelled() for context in ended] == [True]


def generate(count: int) -> Streaming:
    async def stream(request: Every, context: Context) -> AsyncIterator[Every]:
        for number in range(count):
            yield Every(int32_value=number)

    return stream


async def write(request: Every, context: Context) -> None:
    for number in range(3):
        await context.write(Every(int32_value=number))


def plain(request: Every, context: Context) -> list[Every]:
    return [Every(int32_value=number) for number in range(3)]


@pytest.mark.parametrize("stream", [generate(3), write, plain])
async def test_all_streaming_handler_styles(stream: Streaming) -> None:
    responses = calls_to(None, stream).call_streaming(S + "Stream", Every())
    assert [response async for response in responses] == [Every(int32_value=number) for number in range(3)]
    await responses.aclose()
    assert responses.context.done()
    assert not responses.context.cancelled()


async def test_stream_read_ahead_is_bounded() -> None:
    made = 0

    async def stream(request: Every, context: Context) -> AsyncIterator[Every]:
        nonlocal made
        while True:
            made += 1
            yield Every(int32_value=made)

    responses = calls_to(None, stream).call_streaming(S + "Stream", Every())
    first = await anext(responses)
    assert isinstance(first, Every)
    for _ in range(100):
        await asyncio.sleep(0)
    assert made <= READ_AHEAD_MAX + 2
    assert await anext(responses) == Every(int32_value=2)
    await responses.aclose()


async def test_closing_stream_cancels_handler() -> None:
    closed = asyncio.Event()

    async def stream(request: Every, context: Context) -> AsyncIterator[Every]:
        try:
            yield Every()
            await asyncio.Event().wait()
        finally:
            closed.set()

    responses = calls_to(None, stream).call_streaming(S + "Stream", Every())
    await anext(responses)
    await responses.aclose()
    assert closed.is_set()
    assert responses.context.cancelled()


async def test_stream_error_follows_sent_messages() -> None:
    async def stream(request: Every, context: Context) -> AsyncIterator[Every]:
        yield Every(int32_value=1)
        raise RuntimeError("a fault")

    responses = calls_to(None, stream).call_streaming(S + "Stream", Every())
    assert await anext(responses) == Every(int32_value=1)
    error = await expect_failure(anext(responses))
    assert error.code() is grpc.StatusCode.UNKNOWN
    await responses.aclose()


async def test_a_stream_ends_at_its_deadline() -> None:
    async def stream(request: Every, context: Context) -> AsyncIterator[Every]:
        await asyncio.Event().wait()
        yield Every()

    responses = calls_to(None, stream).call_streaming(S + "Stream", Every(), timeout_s=0.01)
    assert (await expect_failure(anext(responses))).code() is grpc.StatusCode.DEADLINE_EXCEEDED
    await responses.aclose()
    assert not responses.context.cancelled()


async def test_self_cancelled_handler_reports_cancelled() -> None:
    async def stream(request: Every, context: Context) -> AsyncIterator[Every]:
        if request.int32_value == 0:
            raise asyncio.CancelledError
        yield Every()

    responses = calls_to(None, stream).call_streaming(S + "Stream", Every())
    assert (await expect_failure(anext(responses))).code() is grpc.StatusCode.CANCELLED


async def test_calls_are_counted_in_metrics() -> None:
    async def whole(request: Every, context: Context) -> NoReturn:
        await context.abort(grpc.StatusCode.ABORTED, "why")
        raise AssertionError

    registry = CollectorRegistry()
    series = GrpcSeries()
    registry.register(series)
    calls = calls_to(whole, generate(2), CallMetrics(series, SystemClock()))
    await expect_failure(calls.call_unary(S + "Whole", Every()))
    responses = calls.call_streaming(S + "Stream", Every())
    assert len([response async for response in responses]) == 2

    def handled(kind: str, method: str, code: str) -> float | None:
        labels = {
            "grpc_type": kind,
            "grpc_service": "orrery.rpctest.v1.Transcoding",
            "grpc_method": method,
            "grpc_code": code,
        }
        return registry.get_sample_value("grpc_server_handled_total", labels)

    assert handled("unary", "Whole", "Aborted") == 1
    assert handled("server_stream", "Stream", "OK") == 1
