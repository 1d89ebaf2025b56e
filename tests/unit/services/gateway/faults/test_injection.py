"""Request faults at a proxy on real sockets: their interaction with the route's stages, streams and large bodies."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import grpc
import pytest

from cluster.pipeline.faults.injector import FaultInjector
from cluster.pipeline.faults.messages import Claim, NewRule, NodeRule
from net.resilience import BreakerOptions, BulkheadOptions
from runtime.real import SystemRandomness
from services.gateway.caching.options import CacheOptions
from services.gateway.faults import relay
from services.gateway.faults.services import ServiceFaults
from services.gateway.faults.support import DELAYED_BYTES_MAX
from services.gateway.fixed_responses import FixedResponseOptions
from services.gateway.routing.route import Route
from services.gateway.upstreams.faults import FaultOptions
from tests.unit.cluster.pipeline.standalone import Recorder
from tests.unit.services.gateway.http2.client import GET, http2_client
from tests.unit.services.gateway.http2.test_grpc import payload, pb, running_grpc_gateway, stubs
from tests.unit.services.gateway.proxy.local_proxy import LocalProxy, read_head, respond_with, running_proxy
from tests.waiting import until

OK = b"HTTP/1.1 200 OK\r\ncache-control: max-age=9999\r\ncontent-length: 10\r\n\r\n0123456789"
CHUNKED = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n"
CLOSING_GET = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"
LARGE_BYTES = 2 * DELAYED_BYTES_MAX
FAULTS = ["drop-request", "drop-response", "error", "error-after", "delay=1ms", "delay-response=1ms", "partial"]


@asynccontextmanager
async def rule_at(run: LocalProxy, rule: str, claim_remotely=None) -> AsyncIterator[FaultInjector]:
    injector = FaultInjector(run.proxy.pipeline, "gateway", SystemRandomness(), claim_remotely)
    injector.add("r", NodeRule(NewRule(rule), "counter" if claim_remotely else ""))
    try:
        yield injector
    finally:
        await injector.close()


def hits(injector: FaultInjector) -> int:
    return injector.statuses()[0].hits


def post(length: int) -> bytes:
    return b"POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: %d\r\n\r\n" % length


def store_bodies(bodies: list[bytes]):
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            length = (await read_head(reader)).partition(b"content-length: ")[2].partition(b"\r\n")[0]
            bodies.append(await reader.readexactly(int(length or 0)))
            writer.write(OK)

    return serve


@pytest.mark.parametrize("fault", FAULTS)
async def test_a_fault_is_not_retried_or_counted_against_the_upstream(fault: str) -> None:
    seen: list[bytes] = []
    options = {"breaker": BreakerOptions(), "bulkhead": BulkheadOptions(running_max=1)}
    async with running_proxy(respond_with(OK, seen), Route(path="/*", upstream="u", hedge_share=0.5), **options) as run:
        async with rule_at(run, f"http:GET {fault}") as injector:
            for _ in range(30):
                await run.request(CLOSING_GET)
            assert hits(injector) == 30
        assert len(seen) == (0 if fault in ("drop-request", "error") else 30)
        assert (await run.request(CLOSING_GET)).endswith(b"0123456789")
        assert (run.upstream.retry_count, run.upstream.ejections, run.upstream.failures) == (0, 0, {})
        assert run.upstream.servers[0].in_flight == 0


@pytest.mark.parametrize("fault", FAULTS)
async def test_the_cache_neither_stores_nor_hides_a_fault(fault: str) -> None:
    async with running_proxy(respond_with(OK), Route(path="/*", upstream="u", cache=CacheOptions())) as run:
        for _ in ("miss", "hit"):
            async with rule_at(run, f"http:GET {fault}") as injector:
                assert (await run.request(CLOSING_GET)).endswith(b"0123456789") == fault.startswith("delay")
                assert hits(injector) == 1
            assert (await run.request(CLOSING_GET)).endswith(b"0123456789")


@pytest.mark.parametrize("fault", ["drop-response", "error-after", "delay=1h", "delay-response=1ms", "partial"])
async def test_a_large_request_body_reaches_the_upstream(fault: str) -> None:
    bodies: list[bytes] = []
    body = bytes(range(256)) * (LARGE_BYTES // 256)
    async with running_proxy(store_bodies(bodies)) as run, rule_at(run, f"http:POST {fault}") as injector:
        await run.request(post(len(body)) + body)
        assert bodies == [body]
        assert hits(injector) == (fault != "delay=1h")
        assert run.proxy.held_bytes == 0


@pytest.mark.parametrize(("sent", "stored"), [(b"abcd", [b"abcd"]), (b"ab", [])])
async def test_a_delayed_request_outlives_its_client_if_it_is_complete(sent: bytes, stored: list[bytes]) -> None:
    bodies: list[bytes] = []
    async with running_proxy(store_bodies(bodies)) as run, rule_at(run, "http:POST delay=1h") as injector:
        _, writer = await run.connect()
        writer.write(post(4) + sent)
        await until(lambda: run.proxy.held_bytes == len(sent))
        writer.close()
        await until(lambda: run.proxy.statuses[0])
        assert (bodies, hits(injector)) == ([], len(stored))
        injector.clear()
        await until(lambda: run.proxy.held_bytes == 0)
        assert bodies == stored


async def test_a_delayed_request_without_a_client_has_the_routes_timeout() -> None:
    ended = asyncio.Event()

    async def never_respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        ended.set()

    route = Route(path="/*", upstream="u", timeout_ms=20, deadline_ms=10)
    async with running_proxy(never_respond, route) as run, rule_at(run, "http:GET delay=1h") as injector:
        assert (await run.request(CLOSING_GET)).startswith(b"HTTP/1.1 504")
        injector.clear()
        await until(ended.is_set)


@pytest.mark.parametrize("fault", ["delay=600ms", "delay-response=600ms"])
async def test_a_delay_does_not_count_against_the_routes_timeout(fault: str) -> None:
    route = Route(path="/*", upstream="u", timeout_ms=300)
    async with running_proxy(respond_with(OK), route) as run, rule_at(run, f"http:GET {fault}"):
        assert (await run.request(CLOSING_GET)).endswith(b"0123456789")


@pytest.mark.parametrize(("fault", "size"), [("delay-response=50ms", LARGE_BYTES), ("partial", LARGE_BYTES // 2)])
async def test_a_large_response(fault: str, size: int) -> None:
    response = b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (LARGE_BYTES, bytes(LARGE_BYTES))
    async with running_proxy(respond_with(response)) as run, rule_at(run, f"http:GET {fault}"):
        assert (await run.request(CLOSING_GET)).partition(b"\r\n\r\n")[2] == bytes(size)


@pytest.mark.parametrize("end", [b"0\r\n\r\n", b""])
@pytest.mark.parametrize(
    ("fault", "ending"), [("partial", b"\r\n\r\n2\r\nab\r\n"), ("error-after", b"injected fault\n")]
)
async def test_a_response_without_a_length(monkeypatch, fault: str, ending: bytes, end: bytes) -> None:
    monkeypatch.setattr(relay, "STREAM_WAIT_S", 0.02)
    serve = respond_with(CHUNKED + b"4\r\nabcd\r\n" + end)
    async with running_proxy(serve) as run, rule_at(run, f"http:GET {fault}"):
        assert (await run.request(CLOSING_GET)).endswith(ending)
        await until(lambda: run.upstream.servers[0].in_flight == 0)


@pytest.mark.parametrize("response", [b"HTTP/1.1 204 No Content\r\n\r\n", CHUNKED + b"0\r\n\r\n"])
async def test_partial_is_withdrawn_without_a_body(response: bytes) -> None:
    async with running_proxy(respond_with(response)) as run, rule_at(run, "http:GET partial") as injector:
        async with http2_client(run.proxy.address) as client:
            reply = await client.request(GET)
        assert (reply.status, reply.code, hits(injector)) == (response[9:12], None, 0)


@pytest.mark.parametrize("fault", ["delay=20ms", "delay-response=20ms"])
async def test_a_delayed_bidirectional_stream_continues(fault: str) -> None:
    async with (
        running_grpc_gateway() as run,
        rule_at(run, f"http:POST {fault}") as injector,
        grpc.aio.insecure_channel(run.proxy.address) as channel,
    ):
        call = stubs.TestServiceStub(channel).FullDuplexCall(timeout=30)
        for body in (b"a", b"b"):
            await call.write(pb.StreamingOutputCallRequest(payload=payload(body)))
            assert (await call.read()).payload.body == body
        await call.done_writing()
        assert (await call.code(), hits(injector)) == (grpc.StatusCode.OK, 1)


async def test_a_delayed_grpc_error_keeps_its_outcome() -> None:
    async with (
        running_grpc_gateway() as run,
        rule_at(run, "http:POST delay-response=1ms"),
        grpc.aio.insecure_channel(run.proxy.address) as channel,
    ):
        recorder = Recorder(run.proxy.pipeline)
        call = stubs.TestServiceStub(channel).UnaryCall(pb.SimpleRequest(response_status=pb.EchoStatus(code=9)))
        assert await call.code() == grpc.StatusCode.FAILED_PRECONDITION
    assert [(each.status, each.fault.is_applied) for each in recorder.requests] == [(412, False)]


async def test_a_request_that_ends_while_it_is_numbered_gets_no_fault() -> None:
    seen: list[bytes] = []
    claim = asyncio.get_running_loop().create_future()
    route = Route(path="/*", upstream="u", deadline_ms=10)
    async with (
        running_proxy(respond_with(OK, seen), route) as run,
        rule_at(run, "http:GET#1 drop-response", lambda *_: claim) as injector,
    ):
        assert (await run.request(CLOSING_GET)).startswith(b"HTTP/1.1 504")
        claim.set_result(Claim(is_hit=True, is_exhausted=True))
        await until(lambda: not run.proxy._requests._faults._choosing)
        assert (hits(injector), run.upstream.servers[0].in_flight, seen) == (0, 0, [])


async def test_a_request_is_not_forwarded_after_its_deadline() -> None:
    seen: list[bytes] = []
    routes = (
        Route(path="/first", upstream="u"),
        Route(path="/expired", upstream="u", deadline_ms=1, faults=FaultOptions(delay_ms=50)),
        Route(path="/next", upstream="u", faults=FaultOptions(delay_ms=150)),
    )
    async with running_proxy(respond_with(OK, seen), *routes) as run:
        # An idle connection gets a request at once. One that is still being opened checks the request again.
        await run.request(CLOSING_GET.replace(b"/ ", b"/first "))
        responses = await run.request(
            b"GET /expired HTTP/1.1\r\nhost: a\r\n\r\n" + CLOSING_GET.replace(b"/ ", b"/next ")
        )
    assert [head.split()[1] for head in seen] == [b"/first", b"/next"]
    assert re.findall(rb"HTTP/1.1 (\d+)", responses) == [b"504", b"200"]


async def test_http_rules_skip_cluster_services_and_the_gateways_own_responses() -> None:
    routes = Route(path="/*", upstream="u"), Route(path="/own", answer=FixedResponseOptions(status=200))
    async with running_proxy(respond_with(OK), *routes, service="kv") as run, rule_at(run, "*:* error") as injector:
        for path in (b"/ ", b"/own "):
            assert (await run.request(CLOSING_GET.replace(b"/ ", path))).startswith(b"HTTP/1.1 200")
        assert injector.statuses()[0].matches == 0


@pytest.mark.parametrize(("rule", "is_relayed"), [("etcd:Put error", True), ("redis:SET error", False)])
async def test_a_service_that_may_inject_faults_does_not_trip_its_breaker(rule: str, is_relayed: bool) -> None:
    serve = respond_with(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 4\r\n\r\nbusy")
    async with running_proxy(serve, service="kv", breaker=BreakerOptions()) as run, rule_at(run, rule):
        run.upstream.service_faults = ServiceFaults(run.proxy.pipeline, are_marked=False)
        responses = [await run.request(CLOSING_GET) for _ in range(50)]
        assert responses[-1].endswith(b"busy") == is_relayed
