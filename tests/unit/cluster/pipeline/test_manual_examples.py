"""Runs the pipeline's examples in docs/service-requests.md and docs/adding-a-service.md."""

import asyncio
import re
from contextlib import asynccontextmanager, closing
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace

import msgspec
import pytest
from prometheus_client import CollectorRegistry

from cluster.pipeline.config import RequestsSection
from cluster.pipeline.faults.injector import FaultInjector
from cluster.pipeline.faults.messages import NewRule, NodeRule
from cluster.pipeline.log_entry import LogEntry
from cluster.pipeline.request_log import RequestLog
from cluster.users.records import Grant
from net.http import Headers, Request
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.unit.cluster.pipeline.standalone import Recorder, new_pipeline, pipeline_with_users
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.free_ports import free_port
from tests.waiting import until

DOCS = Path(__file__).parents[4] / "docs"


def example(page, heading):
    """Returns the first code block below a heading."""
    return dedent(re.search(rf"## {heading}\n\n(?:\S.*\n)*((?:\n|    .*\n)+)", (DOCS / page).read_text())[1])


def limited_user():
    """Returns a pipeline with users, and the token of a user who may use the names that start with `m`."""
    users = LocalUsers("lock", SystemClock())
    users.set_user("ann", Grant("lock", ("read", "write")).for_prefix(b"m"))
    _, token = users.commit(lambda change: change.add_token("ann"))
    return pipeline_with_users(users), token


async def test_rest_example():
    pipeline, token = limited_user()
    names = {"process": SimpleNamespace(pipeline=pipeline)}
    exec(example("service-requests.md", "A REST API"), names)
    recorder = Recorder(pipeline)
    headers = Headers([("authorization", f"Bearer {token}")])
    for method, path, body in ("GET", "/plans/main", b""), ("GET", "/plans/m2", b""), ("POST", "/swaps", b"main other"):
        await names["api"](Request(method, path, headers, body, "1.1"))
    assert recorder.summary() == [
        ("GetPlan", ["main"], "ok", ""),
        ("GetPlan", ["m2"], "rejected", ""),
        ("SwapPlans", ["main", "other"], "denied", ""),
    ]


@asynccontextmanager
async def line_protocol(pipeline):
    """Starts the example's port, and yields its names with a connection to it."""
    number = free_port()
    process = SimpleNamespace(pipeline=pipeline, net=EventLoopNet(), ports=[])
    names = {"process": process, "address": f"127.0.0.1:{number}"}
    exec(example("adding-a-service.md", "Another protocol"), names)
    await names["port"].start()
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", number)
        with closing(writer):
            yield SimpleNamespace(**names, reader=reader, writer=writer)
    finally:
        await names["port"].stop(0)


async def exchange(seats, data):
    """Sends bytes, and returns the first two words of the next response, or none if the connection closes."""
    seats.writer.write(data)
    line = await seats.reader.readline()
    return line.decode().split()[:2]


def add_rule(pipeline, rule):
    injector = FaultInjector(pipeline, "seats-1", SystemRandomness(), None)
    injector.add("1", NodeRule(NewRule(rule), ""))
    return injector


def test_line_protocol_is_under_80_lines():
    assert len(example("adding-a-service.md", "Another protocol").splitlines()) < 80


async def test_line_protocol_has_the_request_log_and_metrics():
    registry = CollectorRegistry()
    pipeline = new_pipeline(registry)
    log = RequestLog(pipeline, None, SystemClock(), "seats-1", RequestsSection(record=True))
    async with line_protocol(pipeline) as seats:
        assert await exchange(seats, b"ASSIGN 12A ann\nFIND 1") == ["OK", "ann"]
        assert await exchange(seats, b"2A\n\xff\n") == ["OK", "ann"]
        assert await exchange(seats, b"") == ["ERROR", "SYNTAX"]
        assert await exchange(seats, bytes(seats.SeatsCodec.frame_bytes_max + 1)) == []
    entries = [msgspec.json.decode(each, type=LogEntry) for each in log.read(0).entries]
    assert [(each.operation, each.resources, each.outcome, each.code) for each in entries] == [
        ("ASSIGN", ["12A"], "ok", ""),
        ("FIND", ["12A"], "ok", ""),
        ("unknown", [], "rejected", "SYNTAX"),
        ("unknown", [], "rejected", "INVALID_REQUEST"),
    ]
    samples = [sample for family in registry.collect() for sample in family.samples]
    assert sum(sample.value for sample in samples if sample.name == "orrery_requests_total") == 4


@pytest.mark.parametrize(
    ("fault", "response", "outcome", "is_applied"),
    [
        ("drop-request", [], "cancelled", False),
        ("outage", [], "cancelled", False),
        ("drop-response", [], "ok", True),
        ("error", ["ERROR", "TIMEOUT"], "failed", False),
        ("error-after", ["ERROR", "TIMEOUT"], "failed", True),
    ],
)
async def test_line_protocol_has_drops_and_errors(fault, response, outcome, is_applied):
    pipeline = new_pipeline()
    recorder = Recorder(pipeline)
    async with line_protocol(pipeline) as seats:
        add_rule(pipeline, f"seats:ASSIGN:12A {fault}")
        assert await exchange(seats, b"ASSIGN 1A bob\nASSIGN 12A ann\n") == ["OK", "bob"]
        assert await exchange(seats, b"") == response
        assert ("12A" in seats.guests, recorder.requests[1].outcome) == (is_applied, outcome)


@pytest.mark.parametrize(("fault", "is_applied"), [("delay=1h", False), ("delay-response=1h", True), ("silence", True)])
async def test_line_protocol_has_delays(fault, is_applied):
    pipeline = new_pipeline()
    recorder = Recorder(pipeline)
    async with line_protocol(pipeline) as seats:
        injector = add_rule(pipeline, f"seats:ASSIGN {fault}")
        seats.writer.write(b"ASSIGN 12A ann\nFIND 1A\n")
        await until(lambda: injector.statuses()[0].hits)
        assert ("12A" in seats.guests, recorder.requests) == (is_applied, [])
        injector.clear()
        assert await exchange(seats, b"") == ["OK", "ann"]
        assert await exchange(seats, b"") == ["OK", "free"]


async def test_an_outage_closes_idle_connections_of_the_line_protocol():
    pipeline = new_pipeline()
    async with line_protocol(pipeline) as seats:
        assert await exchange(seats, b"FIND 1A\n") == ["OK", "free"]
        add_rule(pipeline, "seats:* outage")
        assert await exchange(seats, b"") == []


async def test_line_protocol_denies_anonymous_clients_in_a_cluster_with_users():
    pipeline, _ = limited_user()
    async with line_protocol(pipeline) as seats:
        assert await exchange(seats, b"ASSIGN m1 ann\n") == ["ERROR", "DENIED"]
        assert not seats.guests


async def test_line_protocol_answers_all_requests_before_a_half_close():
    async with line_protocol(new_pipeline()) as seats:
        seats.writer.write(b"FIND 1A\n" * 200 + b"FIND")
        seats.writer.write_eof()
        assert await seats.reader.read() == b"OK free\n" * 200
