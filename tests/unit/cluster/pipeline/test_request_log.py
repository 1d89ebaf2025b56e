"""Tests the request log, its admin page, and the patterns that select its entries."""

import json
import random
import time

import pytest

from cluster.pipeline import DENIED, OK, REJECTED, ClientRequest, request_log
from cluster.pipeline.config import RequestsSection
from cluster.pipeline.log_page import RequestLogPage
from cluster.pipeline.names import format_resource
from cluster.pipeline.request_log import RequestLog
from cluster.pipeline.request_pattern import RequestPattern
from cluster.pipeline.spans import SpanNames
from cluster.users.tokens import INTERNAL, ROOT, cluster_token
from net.http import Headers, HttpError, Request
from net.tracing import Tracer
from runtime.real import SystemClock, SystemRandomness
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.waiting import until

KEY = b"k" * 32


class InternalRequest(ClientRequest):
    claims_internal = True


class Node:
    def __init__(self, **settings):
        self.pipeline = new_pipeline()
        self.tracer = Tracer(SystemClock(), SystemRandomness())
        self.log = RequestLog(self.pipeline, SpanNames(self.tracer), SystemClock(), "n-1", RequestsSection(**settings))
        self.put = self.pipeline.protocol("seats").operation("Put", is_write=True)

    def send(self, *resources, outcome=OK, message="", user="", kind=ClientRequest):
        request = kind(self.put, "127.0.0.1:9")
        request.user = user
        for resource in resources:
            request.require("write", resource)
        if message:
            request.set_error("Taken", message)
        request.finish(outcome)

    def entries(self, start=0):
        return [json.loads(bytes(each)) for each in self.log.read(start).entries]

    async def get(self, query, name=ROOT, keys=(KEY,)):
        headers = Headers([("authorization", f"Bearer {cluster_token(KEY, name)}")])
        response = await RequestLogPage(self.log, keys)(Request("GET", f"/requests?{query}", headers, b"", "1.1"))
        return json.loads(response.body)


async def test_the_log_records_only_while_a_reader_has_a_lease():
    node = Node()
    node.send("before")
    node.log.record_for("first", 600)
    node.log.record_for("second", 0.001)
    node.log.record_for("first", 0)
    assert node.pipeline.is_active
    node.send("during")
    await until(lambda: not node.pipeline.is_active)
    node.send("after")
    assert [(each["resources"], each["access"], each["node"]) for each in node.entries()] == [
        (["during"], "write", "n-1")
    ]


async def test_messages_and_spans_are_recorded_only_on_request():
    node = Node(record=True)
    node.tracer.is_enabled = True
    node.send(outcome=REJECTED, message="the value 'private' is taken")
    node.log.record_for("reader", 600, frozenset({"messages", "traces"}))
    node.send(outcome=REJECTED, message="shown")
    node.log.close()
    plain, detailed = node.entries()
    assert (plain["code"], plain["message"], plain["trace_id"], detailed["message"]) == ("Taken", "", "", "shown")
    assert [(span.name, span.trace_id) for span in node.tracer.finished] == [("seats.Put", detailed["trace_id"])]


def test_only_root_and_unidentified_clients_can_claim_to_be_internal():
    node = Node(record=True)
    for user in "", ROOT, "ann":
        node.send(user=user, kind=InternalRequest)
    node.send(user=INTERNAL)
    node.send(outcome=DENIED, kind=InternalRequest)
    assert [(each["user"], each["outcome"]) for each in node.entries()] == [("ann", OK), ("", DENIED)]


def test_entries_and_the_buffer_are_bounded(monkeypatch):
    monkeypatch.setattr(request_log, "BUFFER_BYTES_MAX", 100_000)
    monkeypatch.setattr(request_log, "PAGE_BYTES_MAX", 30_000)
    node = Node(record=True)
    for _ in range(100):
        node.send(*(b"%d\xff" % number * 100_000 for number in range(20)), "\ud800")
    page = node.log.read(0)
    assert (page.end, len(page.entries)) == (100, 3)
    assert 100 - page.first == 100_000 // len(page.entries[0])
    assert [(len(each["resources"]), each["has_more_resources"]) for each in node.entries(99)] == [(16, True)]
    assert node.entries(100) == node.entries(10**30) == []


@pytest.mark.parametrize(
    ("resource", "text"),
    [
        ("é\ud800", "é\\ud800"),
        (b"a\xff", "a\\xff"),
        ((b"a", b"a\0"), "a"),
        ((b"a/", b"a0"), "a/*"),
        ((b"\0", b""), "*"),
        ((b"a", b"z"), "a..z"),
        ((b"a", b""), "a.."),
    ],
)
def test_resources_as_text(resource, text):
    assert format_resource(resource) == text


@pytest.mark.parametrize(
    ("query", "options", "status"),
    [
        ("record_s=5", {"name": INTERNAL}, 403),
        ("record_s=5", {"keys": [b"other"]}, 403),
        ("record_s=5", {"keys": []}, 403),
        ("record_s=nan", {}, 400),
        ("record_s=1e9", {}, 400),
        ("record_s=5&details=bodies", {}, 400),
        ("record_s=5&details=messages%0A", {}, 400),
        ("start=-1", {}, 400),
        ("x=1&" * 20, {}, 400),
    ],
)
async def test_the_page_needs_root_and_valid_parameters(query, options, status):
    node = Node()
    with pytest.raises(HttpError) as raised:
        await node.get(query, **options)
    assert (raised.value.status, node.pipeline.is_active) == (status, False)


async def test_fuzzed_queries_are_served_or_rejected():
    source = random.Random(1)
    node = Node()
    pieces = ["start", "reader", "record_s", "details", "=", "=", "&", "1", "-", ".", "e", "%ff", "traces", "9" * 30]
    statuses = set()
    for _ in range(3000):
        try:
            statuses.add(200 if await node.get("".join(source.choices(pieces, k=source.randrange(6)))) else 0)
        except HttpError as error:
            statuses.add(error.status)
    node.log.close()
    assert statuses == {200, 400}


@pytest.mark.parametrize(
    ("pattern", "is_match"),
    [
        ("", True),
        ("REDIS", True),
        ("redis:set", True),
        ("redis::user:1", True),
        ("*:S?T:user:*", True),
        ("redis:SET:[a]", True),
        ("redis:SET:USER:*", False),
        ("redis:GET", False),
        ("s3", False),
    ],
)
def test_patterns(pattern, is_match):
    assert RequestPattern.parse(pattern).matches("redis", "SET", ["[a]", "user:1"]) == is_match


@pytest.mark.parametrize(
    ("pattern", "message"),
    [("mysql", "there are: s3"), ("s3:PutObjct", "did you mean PutObject"), ("x" * 2000, "at most")],
)
def test_a_pattern_that_can_never_match_is_rejected(pattern, message):
    with pytest.raises(ValueError, match=message):
        RequestPattern.parse(pattern).validate({"s3": ["PutObject"]})


def test_fuzzed_patterns_match_or_are_rejected():
    source = random.Random(1)
    results = set()
    for _ in range(3000):
        pattern = RequestPattern.parse("".join(source.choices(":*?[]!-\\a\n", k=source.randrange(12))))
        results.add(pattern.matches("a", "a", ["a" * 200]))
    assert results == {True, False}


async def test_a_resource_of_another_type_does_not_fail_the_request():
    node = Node(record=True)
    node.send(12, ("a", "b"))
    assert node.entries()[0]["resources"] == ["12", "('a', 'b')"]


async def test_health_checks_are_logged_only_if_they_fail():
    node = Node(record=True)
    watch = node.pipeline.protocol("health").operation("Health/Watch")
    for outcome in "received", "cancelled", "ok", "failed":
        ClientRequest(watch, "127.0.0.1:9").finish(outcome)
    assert [each["outcome"] for each in node.entries()] == ["failed"]


async def test_a_pause_between_the_readings_of_the_clocks_does_not_move_a_request(monkeypatch):
    node = Node(record=True)
    start_s = time.time()
    early_readings = [start_s - 60]
    monkeypatch.setattr(SystemClock, "wall_s", lambda _: early_readings.pop() if early_readings else time.time())
    node.send("seat")
    [entry] = node.entries()
    assert (early_readings, entry["time"] > start_s - 1) == ([], True)
