"""Trace context propagates unchanged from an incoming call to the outgoing calls that its handler makes."""

import sys
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import grpc
import grpc.aio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from net.rpc.grpc import Channel, Server
from net.trace_context import CURRENT_TRACE, STATE_BYTES_MAX, TraceContext, parse_trace_context, parse_xray_context
from runtime.real import EventLoopNet, SystemRandomness

TRACE = "0af7651916cd43dd8448eb211c80319c"
PARENT = "b7ad6b7169203331"


def test_specification_example_round_trips() -> None:
    context = parse_trace_context(f"00-{TRACE}-{PARENT}-01", "rojo=00f067aa0ba902b7")
    assert context == TraceContext(TRACE, PARENT, 1, "rojo=00f067aa0ba902b7")
    assert context.metadata() == (
        ("traceparent", f"00-{TRACE}-{PARENT}-01"),
        ("tracestate", "rojo=00f067aa0ba902b7"),
    )


@pytest.mark.parametrize(
    "broken",
    [
        "",
        f"00-{TRACE}-{PARENT}",
        f"ff-{TRACE}-{PARENT}-01",
        f"00-{TRACE.upper()}-{PARENT}-01",
        f"00-{'0' * 32}-{PARENT}-01",
        f"00-{TRACE}-{'0' * 16}-01",
        f"00-{TRACE}-{PARENT}-01-more",
        f"00-{TRACE}-{PARENT}-01\n",
    ],
)
def test_malformed_traceparent_is_ignored(broken: str) -> None:
    assert parse_trace_context(broken) is None


def test_future_version_is_parsed_by_known_fields() -> None:
    context = parse_trace_context(f"cc-{TRACE}-{PARENT}-01-what-comes")
    assert context is not None
    assert context.metadata() == (("traceparent", f"00-{TRACE}-{PARENT}-01"),)


def test_a_long_state_is_dropped_and_the_trace_kept() -> None:
    context = parse_trace_context(f"00-{TRACE}-{PARENT}-00", "a" * (STATE_BYTES_MAX + 1))
    assert context == TraceContext(TRACE, PARENT)


@given(st.text(max_size=80), st.text(max_size=10))
def test_any_text_is_read_or_refused(traceparent: str, tracestate: str) -> None:
    parse_trace_context(traceparent, tracestate)


async def test_trace_propagates_only_to_nested_calls() -> None:
    """Makes three calls on the same worker: with a trace, without one, and with one that the servicer overrides."""
    net = EventLoopNet()
    random = SystemRandomness()
    seen: list[dict[str, str | bytes]] = []

    async def inner(request: bytes, context: Any) -> bytes:
        seen.append({key: value for key, value in context.invocation_metadata() if key.startswith("trace")})
        return request

    back = Server(net)
    front = Server(net)
    back.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler("t.T", {"Inner": grpc.unary_unary_rpc_method_handler(inner)})]
    )
    onwards = Channel(f"127.0.0.1:{await back.listen('127.0.0.1', 0)}", net, random)

    async def outer(request: bytes, context: Any) -> object:
        named = [("traceparent", "mine")] if request == b"named" else None
        return await onwards.unary_unary("/t.T/Inner")(request, metadata=named)

    front.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler("t.T", {"Outer": grpc.unary_unary_rpc_method_handler(outer)})]
    )
    channel = Channel(f"127.0.0.1:{await front.listen('127.0.0.1', 0)}", net, random)
    call = channel.unary_unary("/t.T/Outer")
    traced = [("traceparent", f"00-{TRACE}-{PARENT}-01"), ("tracestate", "a=1"), ("tracestate", "b=2")]
    await call(b"", metadata=traced)
    await call(b"")
    await call(b"named", metadata=traced)
    assert seen == [
        {"traceparent": f"00-{TRACE}-{PARENT}-01", "tracestate": "a=1,b=2"},
        {},
        {"traceparent": "mine"},
    ]
    assert CURRENT_TRACE.get() is None
    for closing in (channel, onwards):
        await closing.close()
    for server in (front, back):
        await server.stop(None)


async def test_calls_carry_the_current_opentelemetry_span(monkeypatch: pytest.MonkeyPatch) -> None:
    net = EventLoopNet()

    async def echo(request: object, context: Any) -> bytes:
        return str(dict(context.invocation_metadata()).get("traceparent", "")).encode()

    server = Server(net)
    handlers: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
        "Unary": grpc.unary_unary_rpc_method_handler(echo),
        "Stream": grpc.stream_unary_rpc_method_handler(echo),
    }
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("t.T", handlers)])
    context = SimpleNamespace(
        trace_id=int(TRACE, 16), span_id=int(PARENT, 16), trace_flags=1, trace_state={}, is_valid=True
    )
    span = SimpleNamespace(get_span_context=lambda: context, end_time=None)
    async with Channel(f"127.0.0.1:{await server.listen('127.0.0.1', 0)}", net, SystemRandomness()) as channel:
        call = channel.unary_unary("/t.T/Unary")
        assert await call(b"") == b""
        monkeypatch.setitem(sys.modules, "opentelemetry.trace", SimpleNamespace(get_current_span=lambda: span))
        assert await call(b"") == f"00-{TRACE}-{PARENT}-01".encode()
        assert await channel.stream_unary("/t.T/Stream")([b""]) == b""
        span.end_time = 1
        assert await call(b"") == b""
    await server.stop(None)


def test_xray_header() -> None:
    root = "Root=1-5759E988-bd862e3fe1be46a994272793"
    parent = "Parent=53995c3f42cd8ad8"
    context = TraceContext("5759e988bd862e3fe1be46a994272793", "53995c3f42cd8ad8")
    assert parse_xray_context(f"{root};{parent};Sampled=0") == context
    assert parse_xray_context(f"Sampled=1; {parent}; Lineage=a:1; {root}") == replace(context, flags=1)
    for header in ("", f"{root};Sampled=1", f"{root}0;{parent}", f"{root.replace('=1', '=2')};{parent}"):
        assert parse_xray_context(header) is None
