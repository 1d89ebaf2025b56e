"""Tests fault rules on two nodes with a REST API and real admin ports."""

import asyncio
import gc
import json
import weakref
from collections import Counter
from contextlib import AsyncExitStack, suppress

import pytest

from cluster.pipeline import Interceptor
from cluster.pipeline.config import RequestsSection
from cluster.pipeline.faults.config import FaultsSection
from cluster.pipeline.faults.http import HttpFaultSupport
from cluster.pipeline.faults.pages import FaultPages
from cluster.pipeline.permissions import PUBLIC
from cluster.pipeline.request_log import RequestLog
from cluster.pipeline.rest import RestDispatcher
from cluster.pipeline.spans import SpanNames
from cluster.users.tokens import INTERNAL, ROOT, cluster_token
from net.http import Headers, HttpError, HttpLimits, HttpServer, Request, Response, Url
from net.http.address import split_address
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from net.tracing import Tracer
from runtime.real import real_runtime
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.waiting import until

KEY = b"k" * 32


class SeatFaults(HttpFaultSupport):
    def error_codes(self, operation, kind):
        return ("Busy", "Slow") if kind == "error" else ("Internal",)

    def error(self, request, fault):
        return HttpError(503, fault.code)


class Node:
    def __init__(self, name, addresses, booked):
        self.runtime = real_runtime("")
        self.pipeline = new_pipeline()
        net = self.runtime.net
        clock = self.runtime.clock
        self.faults = FaultPages(
            self.pipeline,
            self.runtime,
            name,
            FaultsSection(enabled=True),
            [KEY],
            list_nodes=lambda: addresses,
            tls=lambda: None,
        )
        self.log = RequestLog(
            self.pipeline, SpanNames(Tracer(clock, self.runtime.random)), clock, name, RequestsSection()
        )
        self.log.on_hints_wanted = self.faults.injector.record_kinds
        pages = RestDispatcher(new_pipeline().protocol("admin"))
        api = RestDispatcher(self.pipeline.protocol("seats"))
        self.handler = api
        self.faults.add_routes(pages)
        api.protocol.fault_support = SeatFaults()

        async def book(request, seat):
            booked.append(seat)
            return Response(200, b"booked")

        api.add("PUT /{seat}", "Book", book, PUBLIC.logged_as(lambda parameters: parameters["seat"]))
        self.admin, self.api = (HttpServer(net, clock, "127.0.0.1:0", each, HttpLimits()) for each in (pages, api))

    async def send(self, server, method, path, body=b"", headers=(), within_s=10.0):
        request = prepare_request(Url("http", *split_address(server.address), path), method, headers, body)
        return await fetch(self.runtime.net, request, within_s=within_s, limits=FetchLimits())

    async def book(self, seat, **options):
        try:
            return (await self.send(self.api, "PUT", f"/{seat}", **options)).body.decode().strip()
        except FetchFailed:
            return "no response"

    async def call(self, method, path="", user=ROOT, **body):
        headers = [("authorization", f"Bearer {cluster_token(KEY, user)}")]
        response = await self.send(self.admin, method, f"/faults{path}", json.dumps(body).encode(), headers)
        return json.loads(response.body) if response.status == 200 else f"{response.status} {response.body.decode()}"


@pytest.fixture
def booked():
    return []


@pytest.fixture
async def nodes(booked):
    addresses = {}
    async with AsyncExitStack() as cleanup:
        started = {name: Node(name, addresses, booked) for name in ("a", "b")}
        for name, node in started.items():
            for server in (node.admin, node.api):
                await server.start()
                cleanup.push_async_callback(server.stop, 0)
            cleanup.push_async_callback(node.faults.close)
            cleanup.callback(node.log.close)
            addresses[name] = node.admin.address
        yield list(started.values())


@pytest.mark.parametrize(
    ("fault", "response", "outcome", "is_applied"),
    [
        ("drop-request", "no response", "cancelled", False),
        ("drop-response", "no response", "ok", True),
        ("error", "Busy", "failed", False),
        ("error=slow", "Slow", "failed", False),
        ("error-after", "Internal", "failed", True),
        ("delay=1ms", "booked", "ok", True),
        ("delay-response=1ms", "booked", "ok", True),
    ],
)
async def test_the_effect_of_a_fault(nodes, booked, fault, response, outcome, is_applied):
    node = nodes[1]
    node.log.record_for("test", 60, frozenset({"hints"}))
    await node.call("POST", rule=f"seats:Book:A*#1 {fault}")
    assert [await node.book(seat) for seat in ("B1", "A1", "A2")] == ["booked", response, "booked"]
    assert ("A1" in booked) == is_applied
    entry = json.loads(bytes(node.log.read(0).entries[1]))
    assert entry["fault"].partition("=")[0] == fault.partition("=")[0]
    assert (entry["outcome"], entry["hints"]["is_applied"]) == (outcome, is_applied)
    assert fault.partition("=")[0] in entry["hints"]["kinds"]


async def test_nth_counts_across_nodes_and_skips_internal_requests(nodes):
    a, b = nodes
    (rule,) = (await b.call("POST", rule="seats:*#3 error"))["rules"]
    assert await a.book("0", headers=[("user-agent", INTERNAL)]) == "booked"
    assert [await node.book("1") for node in (b, a, b, a, b)] == ["booked", "booked", "Busy", "booked", "booked"]
    (removed,) = (await a.call("DELETE", f"/{rule['id']}"))["rules"]
    assert (removed["matches"], removed["hits"], removed["nodes"]) == (5, 1, ["a", "b"])
    assert not any(node.pipeline.is_active or node.pipeline.fault_injector for node in nodes)


async def test_a_seed_selects_the_same_requests_on_any_nodes(nodes):
    runs = []
    for order in (nodes * 10, nodes[::-1] * 10):
        await nodes[0].call("POST", rule="seats:Book error", probability=0.5, seed=7)
        runs.append([await node.book("1") for node in order])
        await nodes[0].call("DELETE")
    assert runs[0] == runs[1]
    assert set(runs[0]) == {"booked", "Busy"}


async def test_a_request_gets_no_fault_while_the_counter_is_down(nodes):
    a, b = nodes
    await a.call("POST", rule="seats:Book#1 error")
    await a.admin.stop(0)
    assert await b.book("1") == "booked"
    listed = await b.call("GET")
    assert (listed["rules"][0]["uncounted"], list(listed["failures"])) == (1, ["a"])


def slow_down_claims(node, wait):
    """Makes each of a node's calls to a counter await `wait()` first. Returns the list of these calls."""
    call = node.faults._call
    calls = []

    async def call_slowly(address, method, path, body):
        if "claim" in path:
            calls.append(path)
            await wait()
        return await call(address, method, path, body)

    node.faults._call = call_slowly
    return calls


async def test_nth_is_exact_in_a_burst(nodes):
    a, b = nodes
    for rule in ("seats:Book#1500 error=Slow", "seats:Book#2000 error=Busy"):
        await a.call("POST", rule=rule)
    slow_down_claims(b, lambda: asyncio.sleep(0.02))
    burst = [node.handler(Request("PUT", "/1", Headers(), b"", "1.1")) for node in [a, b, b, b] * 500]
    bodies = Counter(each.body.strip() for each in await asyncio.gather(*burst))
    assert bodies == {b"booked": 1998, b"Slow": 1, b"Busy": 1}
    assert [(each["matches"], each["uncounted"]) for each in (await a.call("GET"))["rules"]] == [(2000, 0)] * 2


async def test_a_silent_counter_stalls_requests_only_once(nodes, monkeypatch):
    monkeypatch.setattr("cluster.pipeline.faults.counters.CLAIM_S_MAX", 0.05)
    a, b = nodes
    for _ in range(2):
        await a.call("POST", rule="seats:Book#1 error")
    calls = slow_down_claims(b, (resumed := asyncio.Event()).wait)
    assert await asyncio.gather(*(b.book("1") for _ in range(10))) == ["booked"] * 10
    assert await b.book("1") == "booked"
    assert (len(calls), [each.uncounted for each in b.faults.injector.statuses()]) == (1, [11, 11])
    monkeypatch.undo()
    resumed.set()
    await a.call("POST", rule="seats:Book#1 error=Slow")
    assert await b.book("1") == "Slow"


async def test_a_rule_with_nth_takes_precedence_and_names_only_one_request(nodes):
    node = nodes[1]
    for rule in ("Book error=Busy", "Book#2 error=Slow", "Book#2 drop-request", "Book#3 error-after"):
        await node.call("POST", rule=f"seats:{rule}")
    assert [await node.book("1") for _ in range(4)] == ["Busy", "Slow", "Internal", "Busy"]
    assert [each["hits"] for each in (await node.call("GET"))["rules"]] == [2, 1, 0, 1]


async def test_a_delayed_request_is_applied_after_its_client_has_left(nodes, booked):
    node = nodes[0]
    await node.call("POST", rule="seats:Book#1 delay=1h")
    first = asyncio.create_task(node.book("first"))
    await until(lambda: node.faults.injector.statuses()[0].hits)
    first.cancel()
    await node.api.stop(0)
    assert not booked
    await node.call("DELETE")
    assert booked == ["first"]


async def test_a_node_that_forwards_a_protocol_gets_its_rules(nodes):
    forwarder, owner = nodes
    forwarder.pipeline.protocols.clear()
    assert (await owner.call("POST", rule="seats:Book error"))["rules"][0]["nodes"] == ["b"]
    forwarder.pipeline.forwarded_protocols = frozenset({"seats"})
    await owner.call("DELETE")
    assert (await owner.call("POST", rule="seats:Book#1 delay=1s"))["rules"][0]["nodes"] == ["a", "b"]
    assert [node.faults.injector.has_forwarded_rules for node in nodes] == [True, False]
    assert forwarder.faults.injector.longest_delay_s == 1


@pytest.mark.parametrize("kind", ["delay", "delay-response"])
async def test_clearing_ends_a_delay_that_has_not_started(nodes, monkeypatch, kind):
    async def clear(*_):
        nodes[0].faults.injector.clear()

    monkeypatch.setattr(SeatFaults, "prepare", clear)
    await nodes[0].call("POST", rule=f"seats:Book {kind}=1h")
    assert await nodes[0].book("1") == "booked"


async def test_a_rule_ends_after_its_duration(nodes):
    await nodes[0].call("POST", rule="seats:Book error", duration_s=0.01)
    await until(lambda: not any(node.pipeline.is_active for node in nodes))


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"rule": "seats:Boook error"}, "did you mean Book?"),
        ({"rule": "sets:Book error"}, "no protocol matches 'sets'; there are: seats"),
        ({"rule": "seats:Book stale"}, "no matching operation has the fault stale; they have: drop-request"),
        ({"rule": "seats:Book error=Bussy"}, "did you mean Busy?"),
        ({"rule": "seats:Book error", "probability": 2}, "probability"),
        ({"rule": "seats:Book error", "nth": 2}, "unknown field"),
    ],
)
async def test_a_rule_that_can_never_match_is_rejected(nodes, body, message):
    error = await nodes[0].call("POST", **body)
    assert error.startswith("400")
    assert message in error
    assert not (await nodes[0].call("GET"))["rules"]


async def test_a_resource_is_rejected_if_no_matching_operation_has_one(nodes, monkeypatch):
    monkeypatch.setattr(SeatFaults, "operations_without_resources", frozenset({"Book"}))
    error = await nodes[0].call("POST", rule="seats:Book:1 error")
    assert error.startswith("400")
    assert "no request can match the resource '1': Book has no resource" in error
    assert (await nodes[0].call("POST", rule="seats:Book:* error"))["rules"]


async def test_rules_need_root_and_the_setting(nodes):
    a, b = nodes
    assert (await a.call("POST", user=INTERNAL, rule="seats:Book error")).startswith("403")
    assert (await a.call("GET", user=INTERNAL)).startswith("403")
    b.faults._section = FaultsSection()
    assert "set [faults] enabled" in await b.call("POST", rule="seats:Book error")
    assert "set [faults] enabled" in (await a.call("POST", rule="seats:Book error"))["failures"]["b"]
    assert await b.book("1") == "booked"


async def test_delayed_bodies_have_a_size_limit(nodes, monkeypatch):
    monkeypatch.setattr("cluster.pipeline.faults.fault.LATE_BYTES_MAX", 100)
    node = nodes[0]
    await node.call("POST", rule="seats:Book delay=1h")
    first = asyncio.create_task(node.book("first", body=bytes(100)))
    await until(lambda: node.faults.injector.statuses()[0].hits)
    assert await node.book("second") == "booked"
    await node.call("DELETE")
    assert await first == "booked"


@pytest.mark.parametrize("fault", ["drop-request", "drop-response", "error", "error-after", "delay-response=1ms"])
async def test_a_faulted_request_is_freed_without_the_garbage_collector(nodes, fault):
    class Observer(Interceptor):
        def on_finish(self, request):
            self.request = weakref.ref(request)

    node = nodes[0]
    node.pipeline.install(observer := Observer())
    await node.call("POST", rule=f"seats:Book {fault}")
    gc.disable()
    try:
        with suppress(ConnectionError):
            await node.handler(Request("PUT", "/1", Headers(), b"", "1.1"))
        assert observer.request() is None
    finally:
        gc.enable()


async def test_an_outage_fails_all_matches_from_its_nth_on_all_nodes(nodes, booked):
    a, b = nodes
    await a.call("POST", rule="seats:Book:A*#2 outage")
    await a.call("POST", rule="seats:Book:A*#4 error")
    responses = [await node.book(seat) for node, seat in [(a, "A1"), (b, "A2"), (a, "A3"), (b, "A4"), (b, "A5")]]
    assert responses == ["booked", "no response", "no response", "Busy", "no response"]
    assert (await a.book("B1"), booked) == ("booked", ["A1", "B1"])


async def test_silence_holds_a_response_until_the_rules_are_cleared(nodes, booked):
    node = nodes[0]
    await node.call("POST", rule="seats:Book#1 silence")
    waiting = asyncio.create_task(node.book("A1"))
    await until(lambda: booked)
    assert await node.book("A2") == "booked"
    assert not waiting.done()
    (rule,) = (await node.call("DELETE"))["rules"]
    assert (await waiting, rule["matches"], rule["hits"]) == ("booked", 2, 1)


@pytest.mark.parametrize("fault", ["kill-client", "kill-client-after"])
async def test_a_cluster_without_a_command_rejects_a_kill(nodes, fault):
    response = await nodes[0].call("POST", rule=f"seats:Book {fault}")
    assert response.startswith(f"400 {fault} needs the cluster of `orrery run` or `orrery explore`")
    response = await nodes[0].call("POST", rule=f"seats:Book {fault}", pid=1)
    assert response.startswith("400 Object contains unknown field")
