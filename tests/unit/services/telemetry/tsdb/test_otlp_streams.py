"""Different OTLP streams keep all their points, and every sample that is dropped is counted."""

import random
from typing import Any

import msgspec
import pytest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest

from services.telemetry.series import STALE_BITS, Matcher
from services.telemetry.tsdb.commands import AppendSamples
from services.telemetry.tsdb.deltas import RECENT_MS
from tests.unit.services.telemetry.tsdb.fakes import NOW_MS, LocalStore, local_store, series
from tests.unit.services.telemetry.tsdb.test_otlp import DELTA, attributes, delta, export, points

SHOP = {"service.name": "shop", "service.instance.id": "1"}
STORED = (0, "")


def gauge(value: int, offset_ms: int = 0, name: str = "g", labels: dict[str, str] | None = None) -> Any:
    return {"name": name, "gauge": points(offset_ms, as_int=value, attributes=attributes(labels or {}))}


def from_libraries(**metrics: Any) -> bytes:
    scopes = [{"scope": {"name": name}, "metrics": [metric]} for name, metric in metrics.items()]
    entry: Any = {"scope_metrics": scopes}
    return ExportMetricsServiceRequest(resource_metrics=[entry]).SerializeToString()


def set_upgraded(store: LocalStore, is_upgraded: bool) -> None:
    async def supports_streams() -> bool:
        return is_upgraded

    store._supports_streams = supports_streams


async def test_each_scope_has_its_own_series() -> None:
    scope = {"name": "c", "version": "1.2", "attributes": attributes({"db.system": "redis"})}
    entry: Any = {"scope_metrics": [{"scope": scope, "metrics": [gauge(1, labels={"otel.scope.name": "own"})]}]}
    async with local_store(otlp_scope_labels=True) as store:
        assert await store.ingest_otlp(from_libraries(a=gauge(3), b=gauge(7))) == STORED
        await store.ingest_otlp(ExportMetricsServiceRequest(resource_metrics=[entry]).SerializeToString())
        described = {"otel_scope_version": "1.2", "otel_scope_db_system": "redis", "exported_otel_scope_name": "own"}
        assert await store.read() == {
            series("g", otel_scope_name="a"): [3],
            series("g", otel_scope_name="b"): [7],
            series("g", otel_scope_name="c", **described): [1],
        }


async def test_by_default_only_colliding_streams_get_a_label() -> None:
    async with local_store() as store:
        assert await store.ingest_otlp(from_libraries(a=gauge(3), b=gauge(7), c=gauge(1, name="h"))) == STORED
        found = await store.read()
        assert found.pop(series("h")) == [1]
        assert sorted(found.values()) == [[3], [7]]


async def test_by_default_an_upgrade_adds_no_series() -> None:
    async with local_store(active_series_max=2) as store:
        for offset_ms, is_upgraded in ((0, False), (10, True)):
            set_upgraded(store, is_upgraded)
            assert await store.ingest_otlp(from_libraries(a=gauge(3, offset_ms), b=delta(offset_ms, 5))) == STORED
        assert await store.read() == {series("g"): [3, 3], series("c"): [5, 10]}


async def test_streams_that_have_collided_stay_separate_in_different_requests() -> None:
    async with local_store() as store:
        for metrics in ({"a": gauge(3), "b": gauge(7)}, {"a": gauge(4, 5)}, {"b": gauge(8, 5)}):
            assert await store.ingest_otlp(from_libraries(**metrics)) == STORED
        assert sorted((await store.read()).values()) == [[3, 4], [7, 8]]
        await store.ingest_otlp(from_libraries(a=gauge(1, labels={"route": "/"})))
        assert (await store.read())[series("g", route="/")] == [1]


async def test_a_stream_that_gains_a_label_ends_its_previous_series() -> None:
    async with local_store() as store:
        await store.ingest_otlp(from_libraries(a=gauge(3)))
        await store.ingest_otlp(from_libraries(a=gauge(4, 10), b=gauge(7, 10)))
        await store.ingest_otlp(export(gauge(1, name="h"), resource=SHOP))
        await store.ingest_otlp(export(gauge(2, 10, "h", {"job": "own"}), resource=SHOP))
        old = await store.read_bits([Matcher("otel_stream", "=", ""), Matcher("exported_job", "=", "")])
        assert [samples[1:] for samples in old.values()] == [[(NOW_MS + 9, STALE_BITS)]] * 2


async def test_a_point_without_room_for_its_scope_is_stored() -> None:
    labels = {f"a{number}": "x" for number in range(63)}
    async with local_store(otlp_scope_labels=True) as store:
        assert await store.ingest_otlp(from_libraries(a=gauge(3, labels=labels))) == STORED
        assert await store.read() == {series("g", **labels): [3]}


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
    ],
)
async def test_streams_with_equal_translations_are_separated(first: Any, second: Any) -> None:
    async with local_store() as store:
        assert await store.ingest_otlp(export(gauge(3, **first), gauge(7, **second))) == STORED
        assert await store.ingest_otlp(export(gauge(8, 5, **second), gauge(4, 5, **first))) == STORED
        assert sorted((await store.read()).values()) == [[3, 4], [7, 8]]


async def test_an_upgrade_ends_the_series_without_a_scope_and_keeps_its_total() -> None:
    async with local_store(otlp_scope_labels=True) as store:
        for offset_ms, is_upgraded in ((0, False), (10, True), (10, True), (20, True)):
            set_upgraded(store, is_upgraded)
            payload = from_libraries(a=gauge(offset_ms, offset_ms), b=delta(offset_ms, 5))
            assert await store.ingest_otlp(payload) == STORED
        old = await store.read_bits([Matcher("otel_scope_name", "=", "")])
        assert [samples[1:] for samples in old.values()] == [[(NOW_MS + 9, STALE_BITS)]] * 2
        assert await store.read(Matcher("otel_scope_name", "!=", "")) == {
            series("g", otel_scope_name="a"): [10, 20],
            series("c", otel_scope_name="b"): [10, 15],
        }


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
            set_upgraded(store, is_upgraded)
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


async def test_target_info_is_truncated_or_counted() -> None:
    async with local_store() as store:
        await store.ingest_otlp(export(gauge(1), resource=SHOP | {"command": "é" * 5000, "job": "own"}))
        (labels,) = await store.read(Matcher("__name__", "=", "target_info"))
        assert (dict(labels)["command"], dict(labels)["exported_job"]) == ("é" * 505 + "...[truncated]", "own")
        await store.ingest_otlp(export(gauge(2, 1), resource={f"a{number}": "x" for number in range(300)} | SHOP))
        assert await store.read(Matcher("__name__", "=", "g")) == {series("g", job="shop", instance="1"): [1, 2]}
        assert store.counters.rejected_samples == {"target_info_too_large": 1}
