import asyncio
import json
import random
from typing import Any
from urllib.parse import urlencode

import numpy as np
import pytest

from net.http.message import Headers, Request, Response
from net.rpc.response_budget import ResponseBudget
from runtime.real.runtime import SystemClock
from services.telemetry.api import prometheus
from services.telemetry.api.prometheus import MetricMetadata, PrometheusApi
from services.telemetry.histogram import Histogram
from services.telemetry.promql import Engine, QueryLimits
from services.telemetry.series import Exemplar
from tests.unit.cluster.pipeline.standalone import new_dispatcher
from tests.unit.services.telemetry.promql.memory_source import MemorySource
from tests.waiting import until

KV = {"__name__": "up", "job": "kv"}
CACHE = {"__name__": "up", "job": "cache"}


class FixedClock(SystemClock):
    def wall_s(self) -> float:
        return 60.25


class Client:
    """Sends requests to the API's routes without a connection."""

    def __init__(self, method: str = "GET", samples_max: int = 1_000_000) -> None:
        self.source = MemorySource().load("1m", 'up{job="kv"} 1 0.5 1\nup{job="cache"} _ 0\nlate{"a.b"="c"} _x60 1')
        self._method = method
        self._router = new_dispatcher("prometheus")
        clock = FixedClock()
        engine = Engine(self.source, clock, QueryLimits(samples_max=samples_max))
        self.budget = ResponseBudget()
        PrometheusApi(engine, self.source, clock, self.budget).add_routes(self._router)

    async def send(self, path: str, form: str) -> Response:
        if self._method == "GET":
            return await self._router(Request("GET", f"/api/v1/{path}?{form}", Headers(), b"", "1.1"))
        headers = Headers([("content-type", "application/x-www-form-urlencoded; charset=UTF-8")])
        return await self._router(Request("POST", f"/api/v1/{path}", headers, form.encode(), "1.1"))

    async def call(self, path: str, **parameters: Any) -> tuple[int, Any]:
        pairs = {"match[]" if name == "match" else name: value for name, value in parameters.items()}
        response = await self.send(path, urlencode(pairs, doseq=True))
        assert response.content_type == "application/json"
        body = response.body
        return response.status, json.loads(body if isinstance(body, bytes) else b"".join([each async for each in body]))

    async def data(self, path: str, **parameters: Any) -> Any:
        status, body = await self.call(path, **parameters)
        assert (status, body["status"], body.keys()) == (200, "success", {"status", "data"})
        return body["data"]


@pytest.fixture(params=["GET", "POST"])
def client(request: pytest.FixtureRequest) -> Client:
    return Client(request.param)


@pytest.mark.parametrize(
    ("parameters", "kind", "result"),
    [
        ({"query": 'up{job="kv"}'}, "vector", [{"metric": KV, "value": [60.25, "0.5"]}]),
        ({"query": "up", "time": "1970-01-01T01:00:01.5+01:00"}, "vector", [{"metric": KV, "value": [1.5, "1"]}]),
        ({"query": "up", "time": 70, "lookback_delta": "5s"}, "vector", []),
        ({"query": "1+1", "time": -4.5, "timeout": "1m"}, "scalar", [-4.5, "2"]),
        ({"query": '"<\\"\\xff"', "time": 4}, "string", [4, '<"\ufffd']),
        ({"query": 'up{job="kv"}[2m]'}, "matrix", [{"metric": KV, "values": [[0, "1"], [60, "0.5"]]}]),
    ],
)
async def test_instant_query(client: Client, parameters: dict[str, Any], kind: str, result: Any) -> None:
    assert await client.data("query", **parameters) == {"resultType": kind, "result": result}


async def test_range_query(client: Client) -> None:
    assert (await client.data("query_range", query="up", start=0, end=130, step="1m"))["result"] == [
        {"metric": CACHE, "values": [[60, "0"], [120, "0"]]},
        {"metric": KV, "values": [[0, "1"], [60, "0.5"], [120, "1"]]},
    ]


async def test_value_formats() -> None:
    texts = ["0", "-0", "100", "0.1", "0.00001", "1e-07", "10000000000000000", "1e+21", "NaN", "+Inf", "-Inf", "10.05"]
    client = Client()
    client.source.load("1s", "formats " + " ".join(texts))
    (series,) = (await client.data("query", query="formats[1h]"))["result"]
    assert [text for _, text in series["values"]] == texts


async def test_listings(client: Client) -> None:
    assert await client.data("series", match=["up", '{job="kv"}']) == [CACHE, KV]
    assert await client.data("series", match="up", start=100, end="292277025-08-18T07:12:54.999999999Z") == [KV]
    assert await client.data("labels") == ["__name__", "a.b", "job"]
    assert await client.data("labels", end=600) == await client.data("labels", match="up") == ["__name__", "job"]
    assert await client.data("label/__name__/values") == ["late", "up"]
    assert await client.data("label/U__a_2e_b/values") == await client.data("label/a.b/values") == ["c"]
    assert await client.data("label/job/values", match="late") == []
    assert (await client.data("status/buildinfo"))["version"].startswith("3.")


async def test_metadata(client: Client) -> None:
    first = MetricMetadata("gauge", "Up.", "")
    second = MetricMetadata("gauge", "Other.", "")
    client.source.families = {"up": [first, second], "late": [second]}
    assert await client.data("metadata", metric="up", limit_per_metric=1) == {
        "up": [{"type": "gauge", "help": "Up.", "unit": ""}]
    }
    assert list(await client.data("metadata")) == ["late", "up"]
    assert list(await client.data("metadata", limit=1)) == ["late"]
    assert await client.data("metadata", metric="nothing") == {}


async def test_warnings(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    client.source.barrier_warnings = ["no quorum"]
    _, body = await client.call("query", query="quantile by (job) (2, up)", limit=1)
    assert len(body["data"]["result"]) == 1
    assert body["warnings"] == [
        "no quorum",
        "PromQL warning: quantile value should be between 0 and 1, got 2",
        "results truncated due to limit",
    ]
    _, body = await client.call("label/job/values", limit=1)
    assert (body["data"], body["warnings"]) == (["cache"], ["no quorum", "results truncated due to limit"])
    monkeypatch.setattr(prometheus, "LISTED_MAX", 1)
    assert (await client.call("label/job/values"))[1] == body


@pytest.mark.parametrize(
    ("path", "parameters", "status", "error_type", "message"),
    [
        ("query", {}, 400, "bad_data", 'invalid parameter "query": parse error'),
        ("query", {"query": "1", "time": "nan"}, 400, "bad_data", 'cannot parse "nan" to a valid timestamp'),
        ("query", {"query": "1", "limit": -1}, 400, "bad_data", "limit must be non-negative"),
        ("query", {"query": b"\xff"}, 400, "bad_data", "error parsing form values"),
        ("query", {"query": "up + on () up"}, 422, "execution", "many-to-many matching not allowed"),
        ("query", {"query": "up", "timeout": -1}, 503, "timeout", "query timed out"),
        ("query_range", {"query": "1", "end": 1, "step": 1}, 400, "bad_data", 'invalid parameter "start"'),
        ("query_range", {"query": "1", "start": 2, "end": 1, "step": 1}, 400, "bad_data", "before start time"),
        ("query_range", {"query": "1", "start": 0, "end": 1, "step": 0}, 400, "bad_data", "zero or negative"),
        ("query_range", {"query": "1", "start": 0, "end": 1e9, "step": 1}, 400, "bad_data", "11,000 points"),
        ("query_range", {"query": "up[1m]", "start": 0, "end": 1, "step": 1}, 400, "bad_data", '"range vector"'),
        ("series", {}, 400, "bad_data", "no match[] parameter provided"),
        ("series", {"match": "sum(up)"}, 400, "bad_data", 'invalid parameter "match[]"'),
        ("labels", {"match": ["up"] * 200}, 400, "bad_data", "error parsing form values"),
    ],
)
async def test_errors(
    client: Client, path: str, parameters: dict[str, Any], status: int, error_type: str, message: str
) -> None:
    actual_status, body = await client.call(path, **parameters)
    assert (actual_status, body["status"], body["errorType"]) == (status, "error", error_type)
    assert message in body["error"]


async def test_large_results_are_complete() -> None:
    client = Client()
    client.source.load("1m", "\n".join(f'many{{i="{index:04}"}} {index}' for index in reversed(range(2000))))
    assert [each["i"] for each in await client.data("series", match="many")] == [f"{index:04}" for index in range(2000)]
    samples = (await client.data("query", query="sort(many)"))["result"]
    assert [each["value"][1] for each in samples] == list(map(str, range(2000)))
    (series,) = (await client.data("query_range", query="time()", start=0, end=10_000, step=1))["result"]
    assert series["values"] == [[second, str(second)] for second in range(10_001)]


async def test_unread_responses_are_bounded() -> None:
    client = Client(samples_max=15_000)
    form = "query=time()&start=0&end=10000&step=1"
    body = (await client.send("query_range", form)).body
    assert len(await anext(body)) < 3 * prometheus.CHUNK_BYTES
    assert (await client.send("query_range", form)).status == 503
    assert (await client.send("query", "query=up")).status == 200
    await body.aclose()
    assert (await client.send("query_range", form)).status == 200


async def test_random_parameters_get_a_json_response(client: Client) -> None:
    rng = random.Random(1)
    names = ["query", "time", "start", "end", "step", "timeout", "limit", "lookback_delta", "match", "metric"]
    values = [
        "up",
        "0",
        "1",
        "60",
        "-1",
        "1e18",
        "1e400",
        "nan",
        "5m",
        "292y",
        "9" * 5000,
        "0000-00-00T00:00:00Z",
        "\0",
    ]
    paths = ["query", "query_range", "series", "labels", "label/U___d800__ffffff_/values", "metadata"]
    statuses = set()
    for _ in range(1000):
        parameters = {"query": "up", "start": 0, "end": 60, "step": 15, "match": "up"}
        parameters.update({name: rng.choice(values) for name in rng.sample(names, 2)})
        statuses.add((await client.call(rng.choice(paths), **parameters))[0])
    assert {200, 400} <= statuses <= {200, 400, 503}


async def test_native_histograms_have_the_format_of_prometheus(client: Client) -> None:
    client.source.load("1m", "h 5 {{count:6 sum:2.5 z_bucket:1 z_bucket_w:0.001 buckets:[2 0] n_buckets:[3]}} {{}}")
    buckets = [[1, "-1", "-0.5", "3"], [3, "-0.001", "0.001", "1"], [0, "0.5", "1", "2"]]
    first = [60, {"count": "6", "sum": "2.5", "buckets": buckets}]
    empty = [120, {"count": "0", "sum": "0"}]
    metric = {"metric": {"__name__": "h"}}
    result = (await client.data("query", query='h or up{job="kv"}', time=60))["result"]
    assert result == [metric | {"histogram": first}, {"metric": KV, "value": [60, "0.5"]}]
    for start, floats in ((0, {"values": [[0, "5"]]}), (60, {})):
        result = (await client.data("query_range", query="h", start=start, end=120, step=60))["result"]
        assert result == [metric | floats | {"histograms": [first, empty]}]


async def test_exemplars_of_all_selectors_in_a_query(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    exemplars = [Exemplar(time_ms, 0.5, (("trace_id", "a"),)) for time_ms in (2500, 1000, 9000)]
    client.source.exemplars = {tuple(labels.items()): exemplars for labels in (KV, CACHE, {"__name__": "other"})}
    query = 'topk(scalar(up{job="kv"}), 1 + max_over_time(rate(up{job="cache"}[1m])[5m:]))'
    listed = [{"labels": {"trace_id": "a"}, "value": "0.5", "timestamp": time_s} for time_s in (1, 2.5)]
    expected = [{"seriesLabels": labels, "exemplars": listed} for labels in (CACHE, KV)]
    assert await client.data("query_exemplars", query=query, start=0, end=5) == expected
    assert await client.data("query_exemplars", query="1") == []
    assert (await client.call("query_exemplars", query="up{"))[0] == 400
    assert (await client.call("query_exemplars", query="up", start=2, end=1))[0] == 400
    monkeypatch.setattr(prometheus, "EXEMPLAR_BYTES_MAX", 250)
    _, body = await client.call("query_exemplars", query=query, start=0, end=5)
    assert (body["data"], body["warnings"]) == (expected[:1], ["results truncated due to limit"])


async def test_exemplars_wait_for_the_response_budget(client: Client) -> None:
    client.budget.charge(client.budget.bytes_max)
    call = asyncio.create_task(client.data("query_exemplars", query="up"))
    await until(lambda: client.budget.waiting_count == 1)
    client.budget.release(client.budget.bytes_max)
    assert (await call, client.budget.held) == ([], 0)


def wide_histogram(count: float) -> Histogram:
    """Returns a histogram with 100 buckets, which counts as 182 samples."""
    keys = np.arange(2**20, 2**20 + 100, dtype="<i4")
    counts = np.full(100, count / 100, "<f8")
    return Histogram(0, count, 1.0, 0.0, 0.0, keys.tobytes(), counts.tobytes())


async def test_a_histogram_counts_at_each_step_that_repeats_it() -> None:
    client = Client(samples_max=10_000)
    client.source.add({"__name__": "h"}, [(0, wide_histogram(100)), (20_000, wide_histogram(200))])
    (series,) = (await client.data("query_range", query="h", start=0, end=39, step=1))["result"]
    assert [(time, each["count"]) for time, each in series["histograms"]] == [
        (time, "100" if time < 20 else "200") for time in range(40)
    ]
    assert (await client.call("query_range", query="h", start=0, end=99, step=1))[0] == 422
    assert (await client.call("query", query="h[100s:1s]", time=100))[0] == 422


async def test_an_instant_selector_loads_only_the_last_histogram() -> None:
    client = Client(samples_max=10_000)
    client.source.add({"__name__": "h"}, [(second * 1000, wide_histogram(second)) for second in range(1, 200)])
    assert (await client.data("query", query="histogram_count(h)", time=150))["result"][0]["value"] == [150, "150"]
    (series,) = (await client.data("query_range", query="histogram_count(h)", start=0, end=500, step=100))["result"]
    assert series["values"] == [[100, "100"], [200, "199"], [300, "199"], [400, "199"]]


async def test_the_timeout_limits_the_encoding_but_not_a_slow_client(monkeypatch: pytest.MonkeyPatch) -> None:
    client = Client()
    now_s = 0.0
    encoding_s = 0.0

    def encode_value(_: object) -> Any:
        nonlocal now_s
        for _ in range(5):
            now_s += encoding_s
            yield bytes(prometheus.CHUNK_BYTES)

    async def read_slowly() -> None:
        nonlocal now_s
        async for _ in (await client.send("query", "query=up")).body:
            now_s += 100

    monkeypatch.setattr(prometheus, "encode_value", encode_value)
    monkeypatch.setattr(FixedClock, "monotonic_s", lambda _: now_s)
    await read_slowly()
    encoding_s = 20
    with pytest.raises(ConnectionAbortedError, match="response encoding"):
        await read_slowly()
