"""Native histograms and exemplars, from OTLP requests to query results."""

import math
import random
from fractions import Fraction
from typing import Any

import numpy as np
import pytest
import zstandard

from services.telemetry.histogram import BUCKETS_MAX, to_references
from services.telemetry.promql import Engine
from services.telemetry.series import Exemplar, Matcher
from services.telemetry.tsdb import exemplars, queues, writer
from tests.unit.services.telemetry.tsdb.fakes import NOW_MS, LocalStore, local_store, series
from tests.unit.services.telemetry.tsdb.test_otlp import CUMULATIVE, DELTA, attributes, export, points

TRACE = {"trace_id": b"\x01" * 16, "span_id": b"\x02" * 8}
TRACE_LABELS = (("span_id", "02" * 8), ("trace_id", "01" * 16))


def observed(values: list[float], scale: int, offset_ms: int = 0, temporality: int = CUMULATIVE, **more: Any) -> Any:
    """Returns the metric `h` with the buckets that OpenTelemetry's specification assigns to the values."""
    sides = {}
    for name, magnitudes in (("positive", [v for v in values if v > 0]), ("negative", [-v for v in values if v < 0])):
        if indexes := [math.ceil(math.log2(each) * 2**scale) - 1 for each in magnitudes]:
            sides[name] = {"offset": min(indexes), "bucket_counts": np.bincount(np.array(indexes) - min(indexes))}
    point = points(offset_ms, count=len(values), sum=sum(values), scale=scale, zero_count=values.count(0), **sides)
    point["data_points"][0].update(more)
    return {"name": "h", "exponential_histogram": {"aggregation_temporality": temporality, **point}}


async def values_of(store: LocalStore, query: str, offset_ms: int = 0) -> list[Any]:
    return [value for _, value in (await Engine(store, store).instant(query, NOW_MS + offset_ms)).value.samples]


async def exemplars_of(store: LocalStore, start_ms: int = 0, end_ms: int = NOW_MS) -> Any:
    found, is_complete = await store.select_exemplars([[Matcher("__name__", "!=", "")]], start_ms, end_ms)
    assert is_complete
    return found


@pytest.mark.parametrize("scale", [-1, 0, 3, 8, 10])
async def test_quantiles_are_within_one_bucket_of_the_observations(scale: int) -> None:
    pick = random.Random(scale)
    values = sorted([0.0] * 50 + [pick.choice([-1, 1, 1]) * pick.uniform(1, 3.9) for _ in range(951)])
    async with local_store() as store:
        assert await store.ingest_otlp(export(observed(values, scale))) == (0, "")
        assert await values_of(store, "histogram_count(h)") == [1001]
        assert await values_of(store, "histogram_sum(h)") == [sum(values)]
        for quantile in (0.01, 0.25, 0.5, 0.99):
            (estimate,) = await values_of(store, f"histogram_quantile({quantile}, h)")
            assert abs(math.log2(estimate / values[round(quantile * 1000)])) <= 2.0 ** -min(scale, 8)
        assert (await store.metadata())["h"] == [("histogram", "", "")]


async def test_rates_of_processes_with_different_and_changing_scales_add_up() -> None:
    async with local_store() as store:
        for instance, history in {
            "a": [([3], 5), ([3, 100], 2), ([3, 100, 100], 0)],
            "b": [([5], 4), ([5, 6], 4), ([7], 6)],
        }.items():
            for minute, (values, scale) in enumerate(history):
                metric = observed(values, scale, minute * 60_000, attributes=attributes({"i": instance}))
                await store.ingest_otlp(export(metric))
            await store.maintenance.seal_head()
        store.restart()
        (total,) = await values_of(store, "sum(increase(h[2m1ms]))", 120_000)
        assert [each.tolist() for each in total.buckets()] == [[4, 64], [8, 128], pytest.approx([2, 2], rel=1e-4)]


async def test_deltas_are_added_once_across_retries_snapshots_and_seals() -> None:
    async with local_store() as store:
        steps = [([], 20, store.install_snapshot), ([3] * 5, 4, store.maintenance.seal_head), ([], -4, store.maintain)]
        for step, (values, scale, action) in enumerate([*steps, ([100] * 2, 1, store.install_snapshot)]):
            for _ in range(2):
                assert await store.ingest_otlp(export(observed(values, scale, step, DELTA))) == (0, "")
                await action()
        (total,) = await values_of(store, "h", 10)
        assert (total.schema, total.count, total.sum, total.counts.tolist()) == (1, 7, 215, [5, 2])
        await store.ingest_otlp(export(*[observed([3], 1, 20, DELTA)] * 70))
        assert await values_of(store, "histogram_count(h)", 200) == [77]


async def test_bucket_bounds_are_correctly_rounded_so_that_replicas_agree() -> None:
    """The sum of deltas with different zero thresholds stores a bucket bound as its threshold."""
    async with local_store() as store:
        await store.ingest_otlp(
            export(observed([], 8, count=512, positive={"offset": -256, "bucket_counts": [1] * 512}))
        )
        (stored,) = await values_of(store, "h")
    for index, bound in enumerate(stored.buckets()[1].tolist(), -255):
        below, above = [(Fraction(bound) + Fraction(math.nextafter(bound, end))) / 2 for end in (0, math.inf)]
        assert below**256 < Fraction(2) ** index < above**256


async def test_a_retry_is_no_conflict_and_another_value_is() -> None:
    async with local_store() as store:
        for values, rejected in (([3], 0), ([3], 0), ([3, 3], 1)):
            assert (await store.ingest_otlp(export(observed(values, 0))))[0] == rejected
        assert await values_of(store, "histogram_count(h)") == [1]
        assert store.dropped() == {("samples", "conflicting_value"): 1}


async def test_a_large_request_spans_commands_and_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, "PART_HISTOGRAM_BYTES", 3000)
    monkeypatch.setattr(queues, "RECORD_BYTES_MAX", 200)
    metrics = [observed([n], 2, -(10**8) * (n % 7 == 0), attributes=attributes({"n": str(n)})) for n in range(1, 100)]
    async with local_store() as store:
        assert (await store.ingest_otlp(export({"name": "g", "gauge": points(as_int=1)}, *metrics)))[0] == 14
        samples = (await Engine(store, store).instant("histogram_sum(h)", NOW_MS)).value.samples
        assert dict(samples) == {(("n", str(n)),): n for n in range(1, 100) if n % 7}


async def test_too_many_buckets_lower_the_resolution_and_invalid_points_are_counted() -> None:
    wide = observed([], 8, count=5000, positive={"bucket_counts": [1] * 5000})
    outside = observed([], 0, 1, count=1, positive={"offset": 2**31 - 1, "bucket_counts": [1]})
    async with local_store() as store:
        assert (await store.ingest_otlp(export(wide, outside, observed([], -5, 2))))[0] == 2
        (stored,) = await values_of(store, "h", 5)
        assert (stored.schema, stored.counts.sum()) == (5, 5000)
        assert len(stored.counts) <= BUCKETS_MAX
        assert store.dropped() == {("samples", "invalid_point"): 2}


async def test_the_result_of_a_recording_rule_is_within_the_bucket_limit() -> None:
    async with local_store() as store:
        for n in range(3):
            buckets = {"offset": 1000 * n, "bucket_counts": [1] * 1000}
            await store.ingest_otlp(
                export(observed([], 8, count=1000, positive=buckets), resource={"service.name": f"s{n}"})
            )
        (total,) = await values_of(store, "sum(h)")
        await store.append([(series("total"), NOW_MS, total)])
        (stored,) = await values_of(store, "total")
        assert (len(total.counts), len(stored.counts), stored.counts.sum()) == (3000, 750, 3000)


async def test_a_stale_marker_ends_a_histogram_and_a_float_cannot_refer_to_one() -> None:
    async with local_store() as store:
        await store.ingest_otlp(export(observed([3], 0), observed([], 0, 5, flags=1)))
        await store.append([(series("x"), NOW_MS, float(to_references([0])[0]))])
        assert await values_of(store, "h", 5) == []
        assert math.isnan(*await values_of(store, "x"))


async def test_downsampling_keeps_the_samples_around_a_reset() -> None:
    # The count falls at the first reset. At the second, only a bucket does.
    history = [[3] * count for count in (1, 2, 9, 1, 2, 3)] + [[100] * count for count in (4, 5, 6)]
    async with local_store() as store:
        for step, values in enumerate(history):
            await store.ingest_otlp(export(observed(values, 0, 1000 * (step - len(history)))))
        queries = ("resets(h[1m])", "count_over_time(h[1m])")
        assert [await values_of(store, each) for each in queries] == [[2], [9]]
        for _ in range(2):
            store.now_ms += 16 * 86_400_000
            await store.maintain()
        assert [await values_of(store, each) for each in queries] == [[2], [6]]


async def test_retention_deletes_histograms_and_exemplars_by_age_and_size() -> None:
    async with local_store(retention_s=100, downsampled_retention_s=200, retention_bytes=4000) as store:
        for step in range(60):
            await store.ingest_otlp(export(observed([3], 0, step - 60, exemplars=[{"as_int": 3, **TRACE}])))
        await store.maintain()
        (kept,) = await values_of(store, "count_over_time(h[1m])")
        assert 10 < kept < 60
        assert [each.time_ms for each in (await exemplars_of(store))[series("h")]] == [NOW_MS - 1]
        for seconds, has_histograms in ((101, True), (100, False)):
            store.now_ms += seconds * 1000
            await store.maintain()
            store.restart()
            assert (store.state.exemplars.totals.size_bytes, bool(await values_of(store, "h"))) == (0, has_histograms)
        assert store.state.histograms.totals.size_bytes == 0


async def test_replicas_that_compress_differently_delete_the_same_records(monkeypatch: pytest.MonkeyPatch) -> None:
    async with local_store(retention_bytes=4000) as leader, local_store() as follower:
        for store in (leader, follower):
            for step in range(60):
                await store.ingest_otlp(export(observed([*range(1, 50)], 3, step - 60)))
            monkeypatch.setattr(queues, "_compress", zstandard.ZstdCompressor(write_checksum=True, level=-99).compress)
        assert leader.state.histograms.totals.size_bytes != follower.state.histograms.totals.size_bytes
        command = leader.maintenance._queue_retention(leader.state)
        for store in (leader, follower, follower):  # A repeated command has no effect.
            await store.shard.propose(command)
        assert 0 < leader.state.histograms.totals.first == follower.state.histograms.totals.first < 60


async def test_exemplars_belong_to_their_bucket_and_are_returned_once() -> None:
    found = [{"as_double": value, "time_unix_nano": (NOW_MS - 5) * 10**6, **TRACE} for value in (0.5, 0.7, 9)]
    histogram = points(count=3, explicit_bounds=[0.5, 1], bucket_counts=[1, 1, 1], exemplars=found)
    counter = points(as_int=1, exemplars=[{"as_int": 4, "filtered_attributes": attributes({"user.id": "7"})}])
    payload = export({"name": "h", "histogram": histogram}, {"name": "c", "sum": counter})
    async with local_store() as store:
        for _ in range(2):
            assert await store.ingest_otlp(payload) == (0, "")
            store._exemplars._written.clear()  # The retry reaches another member.
        await store.install_snapshot()
        expected = {
            series("h_bucket", le=le): [Exemplar(NOW_MS - 5, value, TRACE_LABELS)]
            for le, value in (("0.5", 0.5), ("1", 0.7), ("+Inf", 9))
        }
        assert await exemplars_of(store, end_ms=NOW_MS - 5) == expected
        assert await exemplars_of(store, NOW_MS - 4) == {series("c"): [Exemplar(NOW_MS, 4, (("user_id", "7"),))]}


async def test_exemplars_whose_values_have_the_same_hash_are_distinct() -> None:
    gauge = points(as_int=1, exemplars=[{"as_int": -1}, {"as_int": -2}])
    async with local_store() as store:
        assert await store.ingest_otlp(export({"name": "g", "gauge": gauge})) == (0, "")
        assert [each.value for each in (await exemplars_of(store))[series("g")]] == [-1, -2]


async def test_exemplars_whose_labels_have_the_same_hash_are_distinct() -> None:
    sent = [{"as_int": 1, "filtered_attributes": attributes({"user": text})} for text in ("ab", "\u6261")]
    async with local_store() as store:
        assert await store.ingest_otlp(export({"name": "g", "gauge": points(as_int=1, exemplars=sent)})) == (0, "")
        assert len((await exemplars_of(store))[series("g")]) == 2


async def test_exemplar_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    large = {"as_int": 1, "filtered_attributes": attributes({"prompt": "x" * 2000})}
    sent = [large, large | TRACE, {"time_unix_nano": 2**63}, {"as_int": 2}]
    payload = export(
        {"name": "c", "sum": points(as_int=1, exemplars=sent)},
        {"name": "invalid", "sum": points(exemplars=[TRACE])},
        {"name": "old", "sum": points(-(10**8), as_int=1, exemplars=[TRACE])},
    )
    async with local_store() as store:
        await store.ingest_otlp(payload)
        assert await exemplars_of(store) == {series("c"): [(NOW_MS, 1, TRACE_LABELS), (NOW_MS, 2, ())]}
        reasons = ("too_large", "labels_removed", "invalid_time", "invalid_point", "unknown_series")
        assert {r: count for (kind, r), count in store.dropped().items() if kind == "exemplars"} == dict.fromkeys(
            reasons, 1
        )
        monkeypatch.setattr(exemplars, "QUERY_EXEMPLARS_MAX", 1)
        assert not (await store.select_exemplars([[Matcher("__name__", "=", "c")]], 0, NOW_MS))[1]
