"""The cache of the series of OTLP data points."""

import random
import sys
from typing import Any

import pytest
from opentelemetry.proto.metrics.v1.metrics_pb2 import NumberDataPoint

from services.telemetry.tsdb import otlp_series
from services.telemetry.tsdb.otlp import OtlpConverter
from services.telemetry.tsdb.otlp_series import Metric, Origin, PointTranslator, Scope
from tests.unit.services.telemetry.tsdb.fakes import series
from tests.unit.services.telemetry.tsdb.test_otlp import ExportMetricsServiceRequest, attributes, export, points


def random_request(rng: random.Random) -> bytes:
    """Returns a request that differs from most others in only a few properties."""

    def pick(usual: Any, *others: Any) -> Any:
        return usual if rng.random() < 0.75 else rng.choice(others)

    value = pick({"string_value": "1"}, {"int_value": 1}, {"string_value": ""}, {"string_value": "x" * 5000})
    point = {"attributes": [{"key": pick("a.b", "a_b", "job", "le"), "value": value}], "flags": pick(0, 1)}
    bounds = pick([1.0], [0.0], [-0.0], [1.0, 2.0], [])
    kind = pick("histogram", "sum", "gauge", "summary")
    if kind == "histogram":
        point |= {"count": 3, "sum": pick(2.0, None), "explicit_bounds": bounds}
        point["bucket_counts"] = pick([1] * (len(bounds) + 1), [])
    elif kind == "summary":
        point["quantile_values"] = [{"quantile": each, "value": 1} for each in bounds]
    else:
        point["as_int"] = 1
    data = points(**point) | ({"aggregation_temporality": pick(1, 2)} if kind in ("histogram", "sum") else {})
    if kind == "sum":
        data["is_monotonic"] = pick(True, False)
    metric = {"name": pick("m.n", "m_n"), "unit": pick("", "s", "{x}"), kind: data}
    scope = {"scope": {"name": pick("a", "b"), "version": pick("1", "2")}, "metrics": [metric]}
    entry: Any = {"resource": {"attributes": attributes({"service.name": pick("a", "")})}, "scope_metrics": [scope]}
    return ExportMetricsServiceRequest(resource_metrics=[entry]).SerializeToString()


async def convert(translator: PointTranslator, request: bytes) -> object:
    converter = OtlpConverter(translator, range(2**62))
    batch = await converter.convert(request)
    return batch.labels, batch.values.tobytes(), converter.groups


@pytest.mark.slow
async def test_cached_series_equal_computed_ones() -> None:
    rng = random.Random(1)
    shared = PointTranslator()
    for _ in range(2000):
        request = random_request(rng)
        assert await convert(shared, request) == await convert(PointTranslator(), request)


async def test_cache_is_limited(monkeypatch) -> None:
    monkeypatch.setattr(otlp_series, "CACHE_BYTES_MAX", 20_000)
    rng = random.Random(1)
    translator = PointTranslator()
    for _ in range(200):
        await convert(translator, random_request(rng))
    assert 0 < len(translator._cache) < 20


def memory_bytes(cache: dict[Any, Any]) -> int:
    """Returns the size of a dictionary of nested tuples. A shared object counts once."""
    sizes = {id(cache): sys.getsizeof(cache)}
    pending = [*cache, *cache.values()]
    while pending:
        each = pending.pop()
        sizes[id(each)] = sys.getsizeof(each)
        if isinstance(each, tuple):
            pending += each
    return sum(sizes.values())


@pytest.mark.parametrize("attribute_count", [1, 6, 60])
def test_estimate_covers_the_memory_of_the_cache(attribute_count: int) -> None:
    translator = PointTranslator()
    metric = Metric(Origin({"job": "shop"}, Scope("a", 1, 1), b""), "g", "g", "", "gauge", is_delta=False)
    for number in range(100):
        labels = attributes({f"key.{each}": f"value-{number}-{each}" for each in range(attribute_count)})
        translator.translate(NumberDataPoint(as_int=1, attributes=labels), metric, is_stale=False)
    assert translator._bytes / 2 < memory_bytes(translator._cache) <= translator._bytes


async def test_the_buckets_of_a_point_share_their_name() -> None:
    histogram = points(count=0, explicit_bounds=range(10), bucket_counts=[0] * 11)
    converter = OtlpConverter(PointTranslator(), range(2**62))
    batch = await converter.convert(export({"name": "h" * 3000, "histogram": histogram}))
    assert len({id(dict(labels)["__name__"]) for labels in batch.labels}) == 2


async def test_the_labels_of_a_point_are_not_sorted_for_each_bucket(monkeypatch) -> None:
    sizes = list[int]()
    make_labels = otlp_series.make_labels

    def counting_make_labels(pairs: Any) -> Any:
        sizes.append(len(pairs))
        return make_labels(pairs)

    monkeypatch.setattr(otlp_series, "make_labels", counting_make_labels)
    labels = {f"{prefix}{each}": "v" for prefix in "Aaz" for each in range(10)}
    histogram = points(count=0, attributes=attributes(labels), explicit_bounds=range(99), bucket_counts=[0] * 100)
    converter = OtlpConverter(PointTranslator(), range(2**62))
    batch = await converter.convert(export({"name": "h", "histogram": histogram}))
    assert batch.labels[1:] == [series("h_bucket", le=str(bound), **labels) for bound in (*range(99), "+Inf")]
    assert sum(sizes) < 2 * len(batch.labels)
