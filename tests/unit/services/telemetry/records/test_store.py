import asyncio
import random

import pytest

from cluster.pb.orrery.telemetry.v1 import telemetry_pb2 as pb
from cluster.replica import ReadTimeout
from services.telemetry.api.admin import TraceNotFound
from services.telemetry.records import state
from services.telemetry.records.filters import InvalidQuery
from services.telemetry.records.store import STALE_WARNING
from services.telemetry.traces import queries
from tests.unit.services.telemetry.records.local_stores import MS, NOW_NS, local_stores, log, span


@pytest.fixture(autouse=True)
def small_segments(monkeypatch):
    monkeypatch.setattr(state, "SEGMENT_BATCHES_MAX", 4)


async def found(stores, **filters):
    response = await stores.api.search_traces(pb.SearchTracesRequest(**filters))
    return {int(trace.trace_id, 16) for trace in response.traces}


async def get_trace(stores, number):
    return await stores.api.get_trace(pb.GetTraceRequest(trace_id=f"{number:x}"))


async def test_a_trace_is_assembled_from_late_and_repeated_spans():
    async with local_stores() as stores:
        child = span(7, 2, 1, "query", start_ms=2, duration_ms=30, status=2, tags={"rows": 3})
        await stores.add_spans("db", child)
        for other in range(100, 110):
            await stores.add_spans("noise", span(other))
        await stores.add_spans("web", span(7, 1, name="GET /"))
        await stores.add_spans("db", child)
        await stores.add_logs("db", log("slow", 7, 2), log("other", 8), log("no trace"))
        trace = await get_trace(stores, 7)
        assert [(each.service, each.name, each.status) for each in trace.spans] == [
            ("web", "GET /", "unset"),
            ("db", "query", "error"),
        ]
        assert dict(trace.spans[1].attributes) == {"rows": "3"}
        assert trace.resources[trace.spans[1].resource].attributes["host.name"] == "db-host"
        assert [(each.body, each.span_id) for each in trace.logs] == [("slow", trace.spans[1].span_id)]
        (summary,) = (await stores.api.search_traces(pb.SearchTracesRequest(service="db"))).traces
        assert (summary.name, summary.span_count, summary.error_count, summary.duration_ns) == ("GET /", 2, 1, 32 * MS)
        calls = (await stores.api.list_dependencies(pb.ListDependenciesRequest())).dependencies
        assert list(calls) == [pb.Dependency(parent="web", child="db", call_count=1, error_count=1)]
        with pytest.raises(TraceNotFound):
            await get_trace(stores, 9)


async def test_different_spans_with_one_id_are_kept_and_retries_are_not():
    async with local_stores() as stores:
        for _ in range(2):
            await stores.add_spans("web", span(7, 1), span(7, 2, 1, kind="SPAN_KIND_CLIENT"), span(7, 3, 2))
            await stores.add_spans("db", span(7, 2, 1, kind="SPAN_KIND_SERVER", status=2), span(7, 4, 2))
            await stores.add_spans("disk", span(7, 5, 2))
            await stores.add_spans("web", span(8, tags={"attempt": 1}), span(8, tags={"attempt": 2}))
            await stores.add_spans("web", span(9, kind="SPAN_KIND_CLIENT"))
            await stores.add_spans("db", span(9, kind="SPAN_KIND_SERVER"))
        expected = {7: 6, 8: 2, 9: 2}
        assert {trace: len((await get_trace(stores, trace)).spans) for trace in expected} == expected
        summaries = (await stores.api.search_traces(pb.SearchTracesRequest())).traces
        assert {int(each.trace_id, 16): each.span_count for each in summaries} == expected
        assert len((await stores.get("/api/traces/7"))[1]["data"][0]["spans"]) == 6
        assert list((await stores.api.list_dependencies(pb.ListDependenciesRequest())).dependencies) == [
            pb.Dependency(parent="web", child="db", call_count=2, error_count=1),
            pb.Dependency(parent="db", child="disk", call_count=1),
        ]


async def test_the_spans_of_different_batches_share_their_resource():
    async with local_stores() as stores:
        for number in range(1, 6):
            await stores.add_spans("web", span(7, number))
        async with stores.traces.query() as scanner:
            (spans,) = await queries.load_traces(scanner, [(7).to_bytes(16)], with_data=True)
        assert (len(spans), len({id(each.origin.resource) for each in spans})) == (5, 1)


async def test_an_empty_store_has_no_dependencies():
    async with local_stores() as stores:
        assert not (await stores.api.list_dependencies(pb.ListDependenciesRequest())).dependencies


async def test_databases_and_queues_are_listed_only_on_request():
    async def edges(**options):
        response = await stores.api.list_dependencies(pb.ListDependenciesRequest(**options))
        return {(each.parent, each.child) for each in response.dependencies}

    queue = {"messaging.system": "kafka", "messaging.destination.name": "mail"}
    async with local_stores() as stores:
        await stores.add_spans("web", span(7, 1, kind="SPAN_KIND_PRODUCER", tags=queue))
        await stores.add_spans("mailer", span(7, 2, 1, kind="SPAN_KIND_CONSUMER", tags=queue))
        await stores.add_spans("mailer", span(7, 3, 2, kind="SPAN_KIND_CLIENT", tags={"db.system.name": "redis"}))
        assert await edges() == {("web", "mailer")}
        assert await edges(include_backends=True) == {
            ("web", "queue:kafka/mail"),
            ("queue:kafka/mail", "mailer"),
            ("mailer", "database:redis"),
        }


@pytest.mark.parametrize("limit", [1, 7, 40])
async def test_each_trace_is_on_exactly_one_page(limit):
    rng = random.Random(limit)
    last_matches = {}
    async with local_stores() as stores:
        for number in range(1, 31):
            service = rng.choice(["web", "web", "db"])
            traces = rng.sample(range(1, 41), 4)
            await stores.add_spans(service, *(span(trace, number) for trace in traces))
            last_matches |= dict.fromkeys(traces if service == "web" else (), number)
        pages = []
        before = ""
        while before or not pages:
            response = await stores.api.search_traces(pb.SearchTracesRequest(service="web", limit=limit, before=before))
            pages.append([int(each.trace_id, 16) for each in response.traces])
            before = response.older_cursor
        assert sorted(trace for page in pages for trace in page) == sorted(last_matches)
        assert all(len(page) == limit for page in pages[:-1])
        arrivals = [number for page in pages for number in sorted(map(last_matches.get, page), reverse=True)]
        assert arrivals == sorted(arrivals, reverse=True)
        assert not await found(stores, before="0")
        with pytest.raises(InvalidQuery, match="cannot be combined"):
            await found(stores, before="1", after="1")


async def test_searches_agree_with_a_linear_scan():
    rng = random.Random(1)
    values = {"GET": "GET", "POST": "POST", "500": 500, "-1": -1, "true": True, "1.5": 1.5, "YWJj": b"abc", "": ""}
    rows = [
        (
            trace,
            rng.choice("ab"),
            rng.choice(["Read", "Write"]),
            rng.randrange(50),
            rng.randrange(3),
            rng.choice([*values]),
        )
        for trace in range(1, 121)
    ]
    async with local_stores() as stores:
        for start in range(0, len(rows), 6):
            await asyncio.gather(
                *(
                    stores.add_spans(service, span(trace, 1, 0, name, trace, duration, status, {"k": values[value]}))
                    for trace, service, name, duration, status, value in rows[start : start + 6]
                )
            )
        assert 20 <= stores.machines["traces"].state.totals().next_batch < 60
        conditions = [
            ({"service": "a"}, lambda row: row[1] == "a"),
            ({"operation": "Read"}, lambda row: row[2] == "Read"),
            ({"text": "wRI"}, lambda row: row[2] == "Write"),
            ({"min_duration_ns": 20 * MS}, lambda row: row[3] >= 20),
            ({"max_duration_ns": 30 * MS}, lambda row: row[3] <= 30),
            ({"status": "unset"}, lambda row: row[4] == 0),
            ({"start_ns": NOW_NS + 40 * MS}, lambda row: row[0] >= 40),
            ({"end_ns": NOW_NS + 90 * MS}, lambda row: row[0] <= 90),
        ]
        by_attribute = [({"attributes": [f"k={text}"]}, lambda row, text=text: row[5] == text) for text in values]
        by_attribute += [({"attributes": ["host.name=b-host", "k=GET"]}, lambda row: row[1::4] == ("b", "GET"))]
        cases = [[each] for each in conditions + by_attribute]
        cases += [[*rng.sample(conditions, 2), rng.choice(by_attribute)] for _ in range(20)]
        for case in cases:
            filters = {name: value for each, _ in case for name, value in each.items()}
            expected = {row[0] for row in rows if all(test(row) for _, test in case)}
            assert await found(stores, limit=1000, **filters) == expected, filters
        assert await found(stores, limit=3) == {118, 119, 120}
        assert await found(stores, text="k") == set()  # Keys are not text.


async def test_log_cursors_return_each_record_once():
    async with local_stores() as stores:
        cursor = (await stores.api.search_logs(pb.SearchLogsRequest())).cursor
        for start in range(0, 50, 5):
            await stores.add_logs("web", *(log(str(n), severity=17 if n % 2 else 9) for n in range(start, start + 5)))
        bodies = []
        while (page := await stores.api.search_logs(pb.SearchLogsRequest(after=cursor, limit=7))).logs:
            bodies += [int(each.body) for each in page.logs]
            cursor = page.cursor
        assert bodies == list(range(50))
        newest = (await stores.api.search_logs(pb.SearchLogsRequest(limit=2, min_severity="error"))).logs
        assert [(each.body, each.severity) for each in newest] == [("47", "error"), ("49", "error")]
        older = await stores.api.search_logs(pb.SearchLogsRequest(limit=3, before=newest[0].cursor))
        assert [each.body for each in older.logs] == ["44", "45", "46"]
        request = pb.SearchLogsRequest(after=cursor, wait_ms=30_000, text="NEEDLE")
        waiting = asyncio.create_task(stores.api.search_logs(request))
        await stores.add_logs("web", log("hay"))
        await stores.add_logs("web", log("a needle"))
        assert [each.body for each in (await waiting).logs] == ["a needle"]


async def test_following_traces_skips_none():
    async with local_stores() as stores:
        cursor = (await stores.api.search_traces(pb.SearchTracesRequest())).cursor
        seen = []
        await stores.add_spans("web", *(span(trace, number) for trace in range(1, 8) for number in (1, 2)))
        while (page := await stores.api.search_traces(pb.SearchTracesRequest(after=cursor, limit=3))).traces:
            seen += [int(each.trace_id, 16) for each in page.traces]
            cursor = page.cursor
        assert sorted(seen) == list(range(1, 8))


async def test_retention_by_age_deletes_every_record():
    async with local_stores(retention_s=100) as stores:
        for trace in range(1, 11):
            await stores.add_spans("old" if trace < 5 else "new", span(trace))
            stores.clock.now_s += 10
        stores.clock.now_s += 55
        await stores.traces.apply_retention()
        assert await found(stores) == {7, 8, 9, 10}
        assert (await stores.get("/api/services"))[1]["data"] == ["new"]
        stores.clock.now_s += 1000
        await stores.traces.apply_retention()
        machine = stores.machines["traces"]
        assert [key for key, _ in machine.state.scan(b"", b"\xff")] == [b"t"]
        assert machine.state.totals().stored_bytes == machine.state.totals().records == 0
        for trace in range(20, 26):
            await stores.add_spans("new", span(trace))
        assert await found(stores) == set(range(20, 26))


async def test_retention_by_size_keeps_the_newest():
    async with local_stores(retention_bytes=65536) as stores:
        for trace in range(1, 11):
            await stores.add_spans("web", span(trace, tags={"blob": random.Random(trace).randbytes(20_000)}))
        await stores.traces.apply_retention()
        assert await found(stores) == {8, 9, 10}


async def test_a_restored_snapshot_answers_the_same():
    async with local_stores() as source, local_stores() as target:
        for trace in range(1, 11):
            await source.add_spans("web", span(trace))

        async def chunks():
            for chunk in source.machines["traces"].snapshot():
                yield chunk

        await target.machines["traces"].restore(chunks())
        assert await found(target) == set(range(1, 11))
        assert await get_trace(target, 2) == await get_trace(source, 2)


async def test_incomplete_results_have_warnings(monkeypatch):
    async def no_quorum(timeout_s):
        raise ReadTimeout

    monkeypatch.setattr(queries, "TRACE_SPANS_MAX", 5)
    async with local_stores() as stores:
        await stores.add_spans("web", *(span(1, number) for number in range(1, 9)))
        monkeypatch.setattr(stores.replicas["traces"], "read_barrier", no_quorum)
        trace = await get_trace(stores, 1)
        assert len(trace.spans) == 5
        assert list(trace.warnings) == [STALE_WARNING, "a trace has more than 5 spans; the oldest are omitted"]


@pytest.mark.parametrize(
    "filters",
    [
        {"status": "bad"},
        {"limit": 1001},
        {"after": "x"},
        {"attributes": ["key"]},
        {"attributes": ["a=b"] * 17},
        {"start_ns": 2, "end_ns": 1},
        {"wait_ms": 30_001},
    ],
)
async def test_invalid_searches_are_rejected(filters):
    async with local_stores() as stores:
        with pytest.raises(InvalidQuery):
            await found(stores, **filters)
