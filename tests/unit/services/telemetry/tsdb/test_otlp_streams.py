"""Different OTLP streams keep all their points, and every sample that is dropped is counted."""

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any
from unittest.mock import patch

import msgspec
import pytest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest

from services.telemetry.promql.limits import LOOKBACK_MS
from services.telemetry.series import STALE_BITS, Matcher
from services.telemetry.tsdb import writer
from services.telemetry.tsdb.commands import AppendSamples, DeleteBlocks
from services.telemetry.tsdb.deltas import RECENT_MS
from services.telemetry.tsdb.otlp import OtlpConverter
from services.telemetry.tsdb.otlp_streams import IDLE_MS, StreamAssigner
from tests.unit.services.telemetry.tsdb.fakes import NOW_MS, local_store, series
from tests.unit.services.telemetry.tsdb.test_otlp import DELTA, attributes, delta, export, points

SHOP = {"service.name": "shop", "service.instance.id": "1"}
STORED = (0, "")


def gauge(value: int, offset_ms: int = 0, name: str = "g", labels: dict[str, str] | None = None) -> Any:
    return {"name": name, "gauge": points(offset_ms, as_int=value, attributes=attributes(labels or {}))}


def from_libraries(**metrics: Any) -> bytes:
    scopes = [{"scope": {"name": name}, "metrics": [metric]} for name, metric in metrics.items()]
    entry: Any = {"scope_metrics": scopes}
    return ExportMetricsServiceRequest(resource_metrics=[entry]).SerializeToString()


def from_version(version: str, metric: Any) -> bytes:
    entry: Any = {"scope_metrics": [{"scope": {"name": "a", "version": version}, "metrics": [metric]}]}
    return ExportMetricsServiceRequest(resource_metrics=[entry]).SerializeToString()


def cumulative(value: int, offset_ms: int, start_ms: int) -> Any:
    return {"name": "c", "sum": points(offset_ms, as_int=value, start_time_unix_nano=(NOW_MS + start_ms) * 10**6)}


@pytest.mark.parametrize("gap_ms", [0, 7])
@pytest.mark.parametrize("delivery", ["one resource", "equal resources", "separate", "concurrent"])
async def test_two_libraries_keep_their_points(delivery: str, gap_ms: int) -> None:
    async with local_store() as store:
        for step, action in enumerate((store.install_snapshot, store.maintenance.seal_head, store.install_snapshot)):
            a = cumulative(100 + step, step * 100, -5)
            b = cumulative(1 + step, step * 100 + gap_ms, 1)
            payloads = [from_libraries(a=a), from_libraries(b=b)][:: -1 if step else 1]
            if delivery == "concurrent":
                results = await asyncio.gather(*map(store.ingest_otlp, payloads))
            else:
                joined = {"one resource": [from_libraries(a=a, b=b)], "equal resources": [b"".join(payloads)]}
                results = [await store.ingest_otlp(each) for each in joined.get(delivery, payloads)]
            assert set(results) == {STORED}
            await action()
        assert await store.read() == {series("c"): [100, 101, 102], series("c", otel_stream="b"): [1, 2, 3]}


async def test_a_claim_from_an_outdated_replica_fails_and_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    async with local_store() as store:
        propose = store._streams._propose

        async def propose_after_another_member(claims: Any) -> bool:
            monkeypatch.undo()
            await store.ingest_otlp(from_libraries(a=gauge(3)))
            return await propose(claims)

        monkeypatch.setattr(store._streams, "_propose", propose_after_another_member)
        assert await store.ingest_otlp(from_libraries(b=gauge(7))) == STORED
        assert await store.read() == {series("g"): [3], series("g", otel_stream="b"): [7]}


async def test_all_series_of_a_histogram_get_the_same_label() -> None:
    async with local_store() as store:
        await store.ingest_otlp(from_libraries(a=gauge(3, name="h_sum")))
        for library, bound in (("b", 1), ("c", 2)):
            data = points(count=1, sum=bound, explicit_bounds=[bound], bucket_counts=[1, 0])
            assert await store.ingest_otlp(from_libraries(**{library: {"name": "h", "histogram": data}})) == STORED
        assert sorted(dict(labels).get("otel_stream", "") for labels in await store.read()) == ["", *"bbbbcccc"]


async def test_a_new_version_of_a_library_continues_its_series() -> None:
    async with local_store() as store:
        for version, offset_ms in (("1", -2 * LOOKBACK_MS), ("2", 0)):
            for metric in (cumulative(int(version), offset_ms, offset_ms - 5), gauge(int(version), offset_ms)):
                assert await store.ingest_otlp(from_version(version, metric)) == STORED
        assert await store.read() == {series("c"): [1, 2], series("g"): [1, 2]}


async def test_a_new_version_continues_a_series_whose_start_time_is_the_boot_time() -> None:
    async with local_store() as store:
        for version in (1, 2):
            assert await store.ingest_otlp(from_version(str(version), cumulative(version, version, -(10**8)))) == STORED
        assert await store.read() == {series("c"): [1, 2]}


@pytest.mark.parametrize("interval_ms", [1, LOOKBACK_MS // 2])
@pytest.mark.parametrize("start", ["fixed", "the point's time", "none"])
async def test_concurrent_versions_of_a_library_are_separated(start: str, interval_ms: int) -> None:
    async with local_store() as store:
        for step in range(9):
            store.now_ms = NOW_MS + (at := step * interval_ms)
            metric = gauge(step, at) if start == "none" else cumulative(step, at, -5 if start == "fixed" else at)
            assert await store.ingest_otlp(from_version(str(step % 3), metric)) == STORED
        # The second version looks like an upgrade, until the first one returns.
        assert sorted((await store.read()).values()) == [[0, 1, 4, 7], [2, 5, 8], [3, 6]]


@pytest.mark.parametrize("offsets_ms", [(0, LOOKBACK_MS, LOOKBACK_MS + 1), (0, 1, IDLE_MS + 2)])
async def test_another_library_continues_an_established_or_idle_series(offsets_ms: tuple[int, ...]) -> None:
    async with local_store() as store:
        last_ms = offsets_ms[-1]
        for library, offset_ms in zip("aabab", (*offsets_ms, last_ms + 1, last_ms + 2), strict=True):
            store.now_ms = NOW_MS + offset_ms
            assert await store.ingest_otlp(from_libraries(**{library: gauge(ord(library), offset_ms)})) == STORED
        assert await store.read() == {series("g"): [*b"aabb"], series("g", otel_stream="a"): [*b"a"]}


async def test_delta_histograms_with_different_bounds_have_their_own_buckets() -> None:
    async with local_store() as store:
        for library, bound, count in (("a", 1, 100), ("b", 10, 1), ("c", 1, 5)):
            data = points(count=count, explicit_bounds=[bound], bucket_counts=[count, 0])
            data["aggregation_temporality"] = DELTA
            assert await store.ingest_otlp(from_libraries(**{library: {"name": "h", "histogram": data}})) == STORED
        stored = await store.read()
        assert stored[series("h_bucket", le="+Inf")] == [100, 105]
        assert stored[series("h_bucket", le="+Inf", otel_stream="b")] == [1]


async def test_owners_exist_only_for_stored_series() -> None:
    async with local_store(active_series_max=1) as store:
        for metric in (gauge(1, -2 * IDLE_MS, "old"), gauge(1), gauge(1, name="over_limit")):
            await store.ingest_otlp(export(metric))
        assert [*store.state.owners] == [series("g")]
        await store.maintenance.seal_head()
        for _ in range(2):
            await store.shard.propose(DeleteBlocks([block.id for block in store.state.blocks]))
        store.restart()
        assert not store.state.owners


@pytest.mark.parametrize("limit", ["active_series_max", "metric_series_max"])
async def test_one_request_claims_no_more_series_than_the_limits_allow(limit: str) -> None:
    async with local_store(**{limit: 2}) as store:
        await store.ingest_otlp(export(*(gauge(1, labels={"n": str(number)}) for number in range(5))))
        assert {*store.state.owners} == {*await store.read()}
        assert len(store.state.owners) == 2


@contextmanager
def older_release() -> Iterator[None]:
    """Stores what release 0.4 stored: series without owners, and deltas without IDs."""
    convert = OtlpConverter.convert

    async def convert_without_ids(converter: OtlpConverter, payload: bytes) -> writer.SampleBatch:
        batch = await convert(converter, payload)
        return batch._replace(increment_ids=None)

    with patch.object(OtlpConverter, "convert", convert_without_ids), patch.object(StreamAssigner, "assign"):
        yield


async def test_an_upgrade_adds_no_series() -> None:
    async with local_store(active_series_max=2) as store:
        with older_release():
            assert await store.ingest_otlp(from_libraries(a=gauge(3, 0), b=delta(0, 5))) == STORED
        assert await store.ingest_otlp(from_libraries(a=gauge(3, 10), b=delta(10, 5))) == STORED
        assert await store.read() == {series("g"): [3, 3], series("c"): [5, 10]}


async def test_streams_that_have_collided_stay_separate_in_different_requests() -> None:
    async with local_store() as store:
        for metrics in ({"a": gauge(3), "b": gauge(7)}, {"a": gauge(4, 5)}, {"b": gauge(8, 5)}):
            assert await store.ingest_otlp(from_libraries(**metrics)) == STORED
        assert sorted((await store.read()).values()) == [[3, 4], [7, 8]]
        await store.ingest_otlp(from_libraries(a=gauge(1, labels={"route": "/"})))
        assert (await store.read())[series("g", route="/")] == [1]


def delta_with_job(offset_ms: int, value: int) -> Any:
    data = points(offset_ms, as_int=value, attributes=attributes({"job": "x"}))
    return {"name": "c", "sum": {"aggregation_temporality": DELTA, **data}}


async def test_a_stream_with_a_reserved_attribute_leaves_its_sibling_unchanged() -> None:
    async with local_store() as store:
        await store.ingest_otlp(export(delta(0, 100), gauge(100), resource=SHOP))
        await store.ingest_otlp(export(delta_with_job(10, 1), gauge(1, 10, labels={"job": "x"}), resource=SHOP))
        await store.ingest_otlp(export(delta(20, 10), resource=SHOP))
        assert sorted((await store.read(Matcher("exported_job", "=", ""))).values()) == [[100], [100, 110]]
        assert [*(await store.read(Matcher("exported_job", "=", "x"))).values()] == [[1], [1]]


async def test_a_stream_with_a_reserved_attribute_continues_its_series_of_an_older_release() -> None:
    async with local_store() as store:
        with older_release():
            await store.ingest_otlp(export(delta(0, 5), resource=SHOP))  # It drops the attribute.
        for offset_ms in (10, 10, 20):
            assert await store.ingest_otlp(export(delta_with_job(offset_ms, 5), resource=SHOP)) == STORED
        (old,) = (await store.read_bits([Matcher("exported_job", "=", "")])).values()
        assert old[1:] == [(NOW_MS + 9, STALE_BITS)]
        assert [*(await store.read(Matcher("exported_job", "=", "x"))).values()] == [[10, 15]]


async def test_oversized_attributes_are_truncated_and_stay_distinct() -> None:
    values: list[Any] = [{"string_value": "é" * 2500 + end} for end in "12"]
    values += [{"array_value": {"values": [each]}} for each in values]
    metrics = [
        {"name": "g", "gauge": points(as_int=1, attributes=[{"key": "url", "value": each}, *attributes({"a": "b"})])}
        for each in values
    ]
    async with local_store() as store:
        for library in "aab":
            for metric in metrics:
                assert await store.ingest_otlp(from_libraries(**{library: metric})) == STORED
        found = await store.read(Matcher("a", "=", "b"), Matcher("url", "=~", r"é*\.\.\.\[truncated\][0-9a-f]{16}"))
        assert [*found.values()] == [[1]] * 8


async def test_labels_that_fit_exactly_are_not_truncated() -> None:
    labels = {"a": "x" * (4096 - len("__name__ga"))}
    async with local_store() as store:
        assert await store.ingest_otlp(export(gauge(1, labels=labels))) == STORED
        assert await store.read() == {series("g", **labels): [1]}


async def test_deltas_that_are_retried_in_parts_are_added_once() -> None:
    a = delta(0, 5)
    b = delta(0, 7)
    async with local_store() as store:
        for metrics in ({"a": a, "b": b}, {"b": b}, {"a": a}):
            assert await store.ingest_otlp(from_libraries(**metrics)) == STORED
            assert await store.read() == {series("c"): [5, 12]}


async def test_concurrent_deltas_of_one_series_are_added_once() -> None:
    payloads = [export(delta(number // 2, 2**number)) for number in range(8)]
    async with local_store() as store:
        for _ in range(2):
            assert set(await asyncio.gather(*map(store.ingest_otlp, payloads))) == {STORED}
            assert (await store.read())[series("c")][-1] == 255


async def test_many_equal_deltas_in_a_request_are_all_added() -> None:
    async with local_store() as store:
        for _ in range(2):
            assert await store.ingest_otlp(export(*[delta(0, 1)] * 300)) == STORED
        assert (await store.read())[series("c")][-1] == 300


@pytest.mark.parametrize("name", ["job", "instance", "__name__", "le", "quantile"])
async def test_an_attribute_with_a_reserved_name_is_renamed(name: str) -> None:
    def metric(count: int) -> Any:
        own = {"count": count, "attributes": attributes({name: f"v{count}"})}
        if name == "quantile":
            return {"name": "m", "summary": points(quantile_values=[{"quantile": 0.5, "value": count}], **own)}
        return {"name": "m", "histogram": points(**own)}

    async with local_store() as store:
        assert await store.ingest_otlp(export(metric(3), metric(7), resource=SHOP)) == STORED
        found = await store.read(Matcher("__name__", "=~", "m|m_bucket"), Matcher("job", "=", "shop"))
        assert {dict(labels)[f"exported_{name}"]: each for labels, each in found.items()} == {"v3": [3], "v7": [7]}


async def test_an_attribute_that_conflicts_with_no_label_keeps_its_name() -> None:
    async with local_store() as store:
        await store.ingest_otlp(export(gauge(1, labels={"job": "a", "le": "1"})))
        assert await store.read() == {series("g", job="a", le="1"): [1]}


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"name": "a.b"}, {"name": "a_b"}),
        ({"labels": {"a.b": "1"}}, {"labels": {"a_b": "1"}}),
        ({"labels": {"a": ""}}, {}),
        ({"labels": {"a.b": "x;y", "a_b": "z"}}, {"labels": {"a.b": "x", "a_b": "y;z"}}),
        ({"labels": {"a.b": "", "a_b": "x"}}, {"labels": {"a.b": "x", "a_b": ""}}),
    ],
)
async def test_streams_with_equal_translations_are_separated(first: Any, second: Any) -> None:
    async with local_store() as store:
        assert await store.ingest_otlp(export(gauge(3, **first))) == STORED
        assert await store.ingest_otlp(export(gauge(7, **second))) == STORED
        assert await store.ingest_otlp(export(gauge(8, 5, **second), gauge(4, 5, **first))) == STORED
        assert sorted((await store.read()).values()) == [[3, 4], [7, 8]]


async def test_deltas_of_several_senders_are_added_once_in_any_order() -> None:
    pick = random.Random(1)
    payloads = [export(delta(pick.randrange(20), 2**number)) for number in range(40)] * 2
    pick.shuffle(payloads)
    async with local_store() as store:
        for payload in payloads:
            assert await store.ingest_otlp(payload) == STORED
            if pick.random() < 0.1:
                await store.install_snapshot()
        (totals,) = (await store.read()).values()
        assert (len(totals), totals[-1], totals) == (40, 2**40 - 1, sorted(totals))


async def test_a_delta_that_may_be_a_forgotten_retry_is_rejected_and_counted() -> None:
    infinite = {"name": "c", "sum": {"aggregation_temporality": DELTA, **points(as_double=float("inf"))}}
    async with local_store() as store:
        for metric in (delta(-RECENT_MS - 1, 1), delta(0, 2)):
            await store.ingest_otlp(export(metric))
        assert (await store.ingest_otlp(export(delta(-RECENT_MS - 1, 1), infinite)))[0] == 2
        assert await store.read() == {series("c"): [1, 3]}
        assert store.counters.rejected_samples == {"out_of_order": 1, "invalid_point": 1}


async def test_deltas_without_ids_apply_as_in_older_releases() -> None:
    old = {"type": "TsdbAppend", "epoch": 0, "now_ms": 0, "limits": [1, 1, 1], "new_series": [], "columns": b""}
    encoded = msgspec.msgpack.encode(old | {"increments": [], "descriptions": []})
    assert msgspec.msgpack.decode(encoded, type=AppendSamples).increment_ids == ()
    async with local_store() as store:
        for is_upgraded, metric, rejected in (
            (True, delta(1, 1), 0),
            (False, delta(5, 2), 0),
            (False, delta(5, 4), 0),
            (False, delta(4, 8), 1),
            (True, delta(5, 2), 0),
            (True, delta(6, 16), 0),
        ):
            with nullcontext() if is_upgraded else older_release():
                assert (await store.ingest_otlp(export(metric)))[0] == rejected
        assert await store.read() == {series("c"): [1, 3, 19]}


async def test_another_value_at_the_same_time_is_counted_and_a_retry_is_not() -> None:
    async with local_store() as store:
        assert (await store.append([(series("g"), NOW_MS, 1), (series("g"), NOW_MS, 2)])).conflicts == 1
        for action in (store.install_snapshot, store.maintenance.seal_head, store.install_snapshot):
            await action()
            assert (await store.ingest_otlp(export(gauge(3), gauge(1, name="other"))))[0] == 1
            assert await store.ingest_otlp(export(gauge(1))) == STORED
        assert store.counters.rejected_samples == {"conflicting_value": 4}


async def test_target_info_is_truncated() -> None:
    async with local_store() as store:
        await store.ingest_otlp(export(gauge(1), resource=SHOP | {"command": "é" * 5000, "job": "own"}))
        (labels,) = await store.read(Matcher("__name__", "=", "target_info"))
        assert (dict(labels)["command"], dict(labels)["exported_job"]) == ("é" * 505 + "...[truncated]", "own")
