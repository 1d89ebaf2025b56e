"""The conversion of OTLP metrics."""

import random
from contextlib import suppress
from typing import Any

import pytest
from google.protobuf.message import DecodeError
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest

from services.telemetry.records.wire import InvalidPayload, PayloadTooLarge
from services.telemetry.series import STALE_BITS, Matcher
from services.telemetry.tsdb import otlp
from services.telemetry.tsdb.otlp_names import translate_metric_name
from tests.unit.services.telemetry.tsdb.fakes import NOW_MS, local_store, series

DELTA = 1
CUMULATIVE = 2


def attributes(values: dict[str, str]) -> list[Any]:
    return [{"key": key, "value": {"string_value": value}} for key, value in values.items()]


def points(offset_ms: int = 0, **fields: Any) -> dict[str, Any]:
    return {"data_points": [{"time_unix_nano": (NOW_MS + offset_ms) * 10**6, **fields}]}


def export(*metrics: Any, resource: dict[str, str] | None = None) -> bytes:
    entry: Any = {"resource": {"attributes": attributes(resource or {})}, "scope_metrics": [{"metrics": metrics}]}
    return ExportMetricsServiceRequest(resource_metrics=[entry]).SerializeToString()


TYPED = [
    *attributes({"a.b": "1", "a_b": "2", "0x": "y"}),
    {"key": "ok", "value": {"bool_value": False}},
    {"key": "list", "value": {"array_value": {"values": [{"int_value": 1}, {"string_value": "z"}]}}},
]
HISTOGRAM = points(count=6, sum=4.5, explicit_bounds=[0.5, 1], bucket_counts=[1, 2, 3])
ALL_TYPES = export(
    {"name": "g", "gauge": points(as_double=1.5, attributes=TYPED)},
    {"name": "c", "description": "Help.", "unit": "By", "sum": {"is_monotonic": True, **points(as_int=7)}},
    {"name": "h", "histogram": {"aggregation_temporality": CUMULATIVE, **HISTOGRAM}},
    {"name": "s", "summary": points(count=2, sum=3, quantile_values=[{"quantile": 0.5, "value": 1}])},
    {"name": "e", "exponential_histogram": points(count=1, positive={"bucket_counts": [1]}, exemplars=[{"as_int": 2}])},
)


@pytest.mark.parametrize(
    ("name", "unit", "kind", "expected"),
    [
        ("http.server.request.duration", "s", "histogram", "http_server_request_duration_seconds"),
        ("system.network.io", "By", "counter", "system_network_io_bytes_total"),
        ("requests.total", "{request}", "counter", "requests_total"),
        ("cpu.utilization", "1", "gauge", "cpu_utilization_ratio"),
        ("sent_bytes", "By/s", "gauge", "sent_bytes_per_second"),
        ("2xx..count", "", "gauge", "_2xx_count"),
        ("...", "s", "gauge", ""),
    ],
)
def test_metric_names(name: str, unit: str, kind: str, expected: str) -> None:
    assert translate_metric_name(name, unit, kind) == expected


async def test_every_type_is_converted() -> None:
    async with local_store() as store:
        assert await store.ingest_otlp(ALL_TYPES) == (0, "")
        assert store.read_histogram(0).count == 1
        assert await store.read(Matcher("__name__", "!=", "e")) == {
            series("g", a_b="1;2", key_0x="y", ok="false", list='[1,"z"]'): [1.5],
            series("c_bytes_total"): [7],
            **{series("h_bucket", le=le): [count] for le, count in (("0.5", 1), ("1", 3), ("+Inf", 6))},
            **{series(name): [value] for name, value in {"h_count": 6, "h_sum": 4.5, "s_count": 2, "s_sum": 3}.items()},
            series("s", quantile="0.5"): [1],
        }
        assert (await store.metadata())["c_bytes_total"] == [("counter", "Help.", "bytes")]
        assert store.counters.rejected_samples == {}


async def test_resource_becomes_job_instance_and_target_info() -> None:
    resource = {"service.name": "cart", "service.namespace": "shop", "service.instance.id": "1", "host.name": "a"}
    async with local_store() as store:
        await store.ingest_otlp(export({"name": "g", "gauge": points(flags=1)}, resource=resource))
        found = await store.read_bits()
        assert found.pop(series("g", job="shop/cart", instance="1")) == [(NOW_MS, STALE_BITS)]
        assert [*found] == [series("target_info", job="shop/cart", instance="1", host_name="a")]


async def test_deltas_accumulate_once_across_retries_restarts_and_seals() -> None:
    async with local_store() as store:
        for step, action in enumerate((store.install_snapshot, store.maintenance.seal_head, store.install_snapshot)):
            data = {"aggregation_temporality": DELTA, "is_monotonic": True, **points(step, as_int=5)}
            histogram = {"aggregation_temporality": DELTA, **points(step, count=2)}
            for _ in range(2):
                payload = export({"name": "c", "sum": data}, {"name": "h", "histogram": histogram})
                assert await store.ingest_otlp(payload) == (0, "")
                await action()
        assert await store.read(Matcher("le", "=", "")) == {
            series("c_total"): [5, 10, 15],
            series("h_count"): [2, 4, 6],
        }


def delta(offset_ms: int, value: int) -> Any:
    return {"name": "c", "sum": {"aggregation_temporality": DELTA, **points(offset_ms, as_int=value)}}


async def test_deltas_with_one_time_in_a_request_are_added() -> None:
    async with local_store() as store:
        for _ in range(2):
            assert await store.ingest_otlp(export(delta(5, 1), delta(5, 2))) == (0, "")
        assert await store.read() == {series("c"): [1, 3]}


@pytest.mark.parametrize("second_ms", [-1000, 0, 1, 1000])
@pytest.mark.parametrize("is_one_request", [False, True])
async def test_deltas_of_5_and_2_add_up_to_7(second_ms: int, is_one_request: bool) -> None:
    metrics = [delta(0, 5), delta(second_ms, 2)]
    async with local_store() as store:
        for payload in 2 * ([export(*metrics)] if is_one_request else [*map(export, metrics)]):
            assert await store.ingest_otlp(payload) == (0, "")
        assert (await store.read())[series("c")][-1] == 7


async def test_large_metric_is_parsed_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(otlp, "PIECE_BYTES_MAX", 100)
    data_points = [points(number, as_int=1)["data_points"][0] for number in range(20)]
    data_points += points(as_int=1, attributes=attributes({"a": "x" * 100}))["data_points"]
    data = {"data_points": data_points, "aggregation_temporality": DELTA, "is_monotonic": True}
    async with local_store() as store:
        result = await store.ingest_otlp(export({"name": "c", "unit": "s", "sum": data}))
        assert result == (1, "a data point exceeds 100 bytes")
        assert await store.read() == {series("c_seconds_total"): [*range(1, 21)]}


async def test_request_with_too_many_points_stores_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(otlp, "REQUEST_WORK_MAX", 5000)
    async with local_store() as store:
        with pytest.raises(PayloadTooLarge):
            await store.ingest_otlp(export(delta(0, 1), {"name": "g", "gauge": {"data_points": [{}] * 1000}}))
        assert not await store.read()


async def test_invalid_utf8_rejects_only_its_metric() -> None:
    payload = export({"name": "BAD", "gauge": points(as_int=1)}, delta(0, 1)).replace(b"BAD", b"\xff\xff\xff")
    async with local_store() as store:
        assert await store.ingest_otlp(payload) == (1, "a metric has text that is not valid UTF-8")
        assert await store.read() == {series("c"): [1]}


async def test_invalid_points_are_rejected_and_the_rest_are_kept() -> None:
    payload = export(
        {"name": "", "gauge": points(as_int=1)},
        {"name": "empty", "gauge": points()},
        {"name": "long", "gauge": points(as_int=1, attributes=attributes({"a" * 5000: "x"}))},
        {"name": "old", "gauge": points(-(10**8), as_int=1)},
        {"name": "h", "histogram": points(explicit_bounds=[1], bucket_counts=[1])},
        {"name": "valid", "gauge": points(as_int=0)},
    )
    async with local_store() as store:
        assert (await store.ingest_otlp(payload))[0] == 5
        assert await store.read() == {series("valid"): [0]}


@pytest.mark.slow
async def test_mutated_requests_raise_only_decode_errors() -> None:
    pick = random.Random(1)
    accepted = 0
    async with local_store() as store:
        for _ in range(400):
            payload = bytearray(ALL_TYPES)
            payload[pick.randrange(len(payload))] = pick.randrange(256)
            with suppress(DecodeError, InvalidPayload):
                await store.ingest_otlp(bytes(payload))
                accepted += 1
        await store.maintenance.seal_head()
    assert 50 < accepted < 400
