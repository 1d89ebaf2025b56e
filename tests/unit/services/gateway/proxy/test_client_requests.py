"""The description of the gateway's requests to the pipeline."""

import asyncio
from unittest.mock import patch

import grpc
import pytest
from prometheus_client import CollectorRegistry

from cluster.pipeline.spans import SpanNames
from services.gateway.caching.options import CacheOptions
from services.gateway.fixed_responses import FixedResponseOptions
from services.gateway.limits.options import RateLimitOptions
from services.gateway.proxy import client_requests
from services.gateway.proxy.exchange import Exchange, Filter
from services.gateway.proxy.fast_path import FastHeadParser
from services.gateway.proxy.heads import RequestHead
from services.gateway.routing.route import Route
from tests.unit.cluster.pipeline.standalone import Recorder, new_pipeline
from tests.unit.services.gateway.http2.client import http2_client
from tests.unit.services.gateway.http2.test_grpc import pb, running_grpc_gateway, stubs
from tests.unit.services.gateway.proxy.local_proxy import LocalProxy, read_head, respond_with, running_proxy
from tests.unit.services.gateway.proxy.test_request_spans import ROUTES as TRACED_ROUTES
from tests.unit.services.gateway.proxy.test_request_spans import SAMPLED, TRACE, enable_tracing
from tests.unit.services.gateway.simulated import SimDeployment, run_scenario
from tests.waiting import until

CACHEABLE = b"HTTP/1.1 200 OK\r\ncache-control: max-age=9999\r\ncontent-length: 0\r\n\r\n"
ROUTES = (
    Route(path="/shop/*", upstream="u"),
    Route(path="/cached", upstream="u", cache=CacheOptions()),
    Route(path="/limited", upstream="u", rate_limits=(RateLimitOptions(quota=1, window_s=3600),)),
    Route(path="/closed", answer=FixedResponseOptions(status=503)),
)
REQUESTS = [
    ("GET /shop/7?token=secret", ("GET", ["/shop/*", "/shop/7"], "ok", "")),
    ("PUT http://localhost/shop/8?a", ("PUT", ["/shop/*", "/shop/8"], "ok", "")),
    ("PROPFIND /shop/9", ("unknown", ["/shop/*", "/shop/9", b"PROPFIND"], "ok", "")),
    ("GET /other", ("GET", ["/other"], "rejected", "NO_ROUTE")),
    ("GET http://ann:secret@localhost/", ("GET", [], "rejected", "BAD_REQUEST")),
    ("POST /limited", ("POST", ["/limited"], "ok", "")),
    ("POST /limited", ("POST", ["/limited"], "rejected", "TOO_MANY_REQUESTS")),
    ("GET /closed", ("GET", ["/closed"], "failed", "FIXED_RESPONSE")),
    ("GET / /", ("unknown", [], "rejected", "BAD_REQUEST")),
]


async def send(run: LocalProxy, line: str, *headers: str) -> bytes:
    lines = [f"{line} HTTP/1.1", "host: localhost", *headers, "connection: close", "", ""]
    return await run.request("\r\n".join(lines).encode())


async def test_requests_are_described() -> None:
    async with running_proxy(respond_with(CACHEABLE), *ROUTES) as run:
        recorder = Recorder(run.proxy.pipeline)
        for line, _ in REQUESTS:
            await send(run, line, "user-agent: orrery-internal")
    assert recorder.summary() == [expected for _, expected in REQUESTS]
    assert [each.operation.is_write for each in recorder.requests[:2]] == [False, True]
    assert (recorder.requests[3].status, recorder.requests[3].message) == (404, "no route matches this request")
    assert not any(each.claims_internal or each.connection.endswith(":0") for each in recorder.requests)


@pytest.mark.parametrize("is_recording", [False, True])
async def test_counts_do_not_depend_on_the_log(is_recording: bool) -> None:
    registry = CollectorRegistry()
    async with running_proxy(respond_with(CACHEABLE), *ROUTES, pipeline=new_pipeline(registry)) as run:
        if is_recording:
            Recorder(run.proxy.pipeline)
        with patch.object(client_requests, "ProxiedRequest", wraps=client_requests.ProxiedRequest) as created:
            for line, _ in REQUESTS:
                await send(run, line)
    assert created.called == is_recording
    samples = [each for family in registry.collect() for each in family.samples]
    counts = {tuple(each.labels.values()): each.value for each in samples if each.name == "orrery_requests_total"}
    assert counts == {("http", name, outcome, code): 1 for _, (name, _, outcome, code) in REQUESTS}
    assert sum(each.value for each in samples if each.name == "orrery_request_seconds_count") == len(REQUESTS)


async def test_requests_for_cluster_services_are_reported_only_if_the_gateway_responds() -> None:
    async with running_proxy(respond_with(CACHEABLE), *ROUTES, service="kv") as run:
        recorder = Recorder(run.proxy.pipeline)
        for line in ("GET /shop/7", "GET /cached", "GET /cached", "POST /limited", "POST /limited"):
            await send(run, line)
    assert recorder.summary() == [
        ("GET", ["/cached"], "ok", ""),
        ("POST", ["/limited"], "rejected", "TOO_MANY_REQUESTS"),
    ]


@pytest.mark.parametrize("route", [*ROUTES[:2], Route(path="/hedged", upstream="u", hedge_share=0.1)])
async def test_upstream_failure_has_a_code_and_a_reason(route: Route) -> None:
    async def close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)

    async with running_proxy(close, route, service="kv") as run:
        recorder = Recorder(run.proxy.pipeline)
        await send(run, f"GET {route.path}")
    (request,) = recorder.requests
    assert (request.outcome, request.status, request.code) == ("failed", 502, "UPSTREAM_CLOSED")
    assert request.message.startswith("upstream u: ")


async def test_truncated_response_fails_and_disconnect_cancels() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if b"/shop/short" in await read_head(reader):
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nab")
        else:
            client.close()
            await reader.read()

    async with running_proxy(serve, *ROUTES) as run:
        recorder = Recorder(run.proxy.pipeline)
        for count, path in enumerate((b"short", b"slow"), 1):
            _, client = await run.connect()
            client.write(b"GET /shop/%b HTTP/1.1\r\nhost: localhost\r\n\r\n" % path)
            await until(lambda count=count: len(recorder.requests) == count)
            client.close()
    assert [(each.outcome, each.status) for each in recorder.requests] == [("failed", 200), ("cancelled", 0)]


async def test_denied_request_is_not_kept_if_the_client_leaves_before_the_rejection() -> None:
    class SlowDenial(Filter):
        def on_request(self, exchange: Exchange) -> asyncio.Future[None]:
            exchange.client.proxy.report_denial(exchange)
            client.close()
            return asyncio.get_running_loop().create_future()

    async with running_proxy(respond_with(CACHEABLE), *ROUTES) as run:
        with patch.object(run.proxy.routing.chains[0], "filters", [SlowDenial()]):
            _, client = await run.connect()
            client.write(b"GET /shop/7 HTTP/1.1\r\nhost: localhost\r\n\r\n")
            await until(lambda: run.proxy.statuses[0] == 1)
    assert not run.proxy._requests._in_progress


async def test_websocket_is_reported_when_it_opens_and_closes() -> None:
    accepted = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n"
    async with running_proxy(respond_with(accepted), *ROUTES) as run:
        recorder = Recorder(run.proxy.pipeline)
        reader, writer = await run.connect()
        writer.write(b"GET /shop/ws HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
        await read_head(reader)
        assert [each.outcome for each in recorder.requests] == ["received"]
        writer.close()
        await until(lambda: len(recorder.requests) == 2)
    assert (recorder.requests[1].outcome, recorder.requests[1].status) == ("ok", 101)


async def test_grpc_status_determines_the_outcome() -> None:
    async with running_grpc_gateway() as run, grpc.aio.insecure_channel(run.proxy.address) as channel:
        recorder = Recorder(run.proxy.pipeline)
        stub = stubs.TestServiceStub(channel)
        await stub.UnaryCall(pb.SimpleRequest())
        with pytest.raises(grpc.aio.AioRpcError):
            await stub.UnaryCall(pb.SimpleRequest(response_status=pb.EchoStatus(code=9)))
    assert [(each.outcome, each.status) for each in recorder.requests] == [("ok", 200), ("rejected", 412)]
    assert recorder.requests[0].resources[1].endswith("/UnaryCall")


async def test_internal_marker_is_not_forwarded() -> None:
    heads: list[bytes] = []
    fields = (b"user-agent", b"a orrery-internal"), (b"x-user-agent", b"orrery-internal"), (b"x-a", b"orrery-internal")
    async with running_proxy(respond_with(CACHEABLE, heads)) as run, http2_client(run.proxy.address) as client:
        await send(run, "GET /", *(f"{name.decode().title()}: {value.decode()}" for name, value in fields))
        pseudo = (b":method", b"GET"), (b":scheme", b"http"), (b":authority", b"localhost"), (b":path", b"/")
        await client.request((*pseudo, *fields))
    plain = FastHeadParser().parse_request(b"host: a\r\n%b\r\n" % b"".join(b"%b: %b\r\n" % each for each in fields), 9)
    for lines in (*heads, plain.lines, RequestHead(fields).lines):
        assert b"user-agent" not in lines.lower()
        assert b"x-a: orrery-internal" in lines.lower()


def test_fast_path_checks_each_new_user_agent() -> None:
    parser = FastHeadParser()
    for number, agent in enumerate((b"curl", b"orrery-internal", b"orrery-internal", b"curl")):
        head = parser.parse_request(b"host: a\r\nx-n: %d\r\nuser-agent: %b\r\n\r\n" % (number, agent), 9)
        assert (b"user-agent" in head.lines) == (agent == b"curl")


def test_span_keeps_its_name_and_the_request_has_its_trace() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        tracer = enable_tracing(deployment)
        pipeline = deployment.proxy.pipeline
        pipeline.install(SpanNames(tracer))
        recorder = Recorder(pipeline)
        await deployment.request("/a", headers={"traceparent": SAMPLED})
        assert tracer.finished[-1].name == "GET /*"
        assert recorder.requests[-1].span.context.trace_id == TRACE

    run_scenario(TRACED_ROUTES, "ab", scenario)
