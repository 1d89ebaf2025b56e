"""Every point of a resource joins with `target_info`."""

import pytest

from services.telemetry.promql import Engine
from tests.unit.services.telemetry.tsdb.fakes import NOW_MS, local_store
from tests.unit.services.telemetry.tsdb.test_otlp import attributes, export, points

SHOP = {"service.name": "shop", "service.instance.id": "1", "host.name": "a"}
JOIN = "g * on (job, instance) group_left (host_name) target_info"


@pytest.mark.parametrize(
    ("resource", "labels", "omitted"),
    [
        ({"process.command_args": "x" * 100_000}, {}, 0),
        ({f"k8s.pod.label.{number}": "value" for number in range(300)}, {}, 240),
        ({f"{number}{'k' * 1000}": "value" for number in range(10)}, {}, 6),
        ({"service.name": "s" * 3000, "service.instance.id": "i" * 3000}, {}, 0),
        ({"service.instance.id": "i" * 1500}, {"query": "q" * 5000}, 0),
    ],
)
async def test_resources_and_points_of_any_size(resource: dict[str, str], labels: dict[str, str], omitted: int) -> None:
    metric = {"name": "g", "gauge": points(as_int=7, attributes=attributes(labels))}
    async with local_store() as store:
        assert await store.ingest_otlp(export(metric, resource=SHOP | resource)) == (0, "")
        ((joined, value),) = (await Engine(store, store).instant(JOIN, NOW_MS)).value.samples
        assert (dict(joined)["host_name"], value) == ("a", 7)
        assert store.dropped() == ({("resource_attributes", "too_large"): omitted} if omitted else {})


async def test_points_at_any_time_of_a_request() -> None:
    offsets_s = [-(10**5), -3000, -2999, -2900, -2860, -2000, *range(-1500, 0, 60), 10**5]
    metrics = [{"name": "g", "gauge": points(offset_s * 1000, as_int=7)} for offset_s in offsets_s]
    async with local_store() as store:
        assert (await store.ingest_otlp(export(*metrics, resource=SHOP)))[0] == 2
        span = (NOW_MS - 3_600_000, NOW_MS + 600_000, 1000)
        engine = Engine(store, store)
        (alone,), (joined,) = [(await engine.range(query, *span)).value.series for query in ("g", JOIN)]
        assert joined.times_ms.tolist() == alone.times_ms.tolist()


async def test_attributes_of_a_resource_without_a_service_are_counted() -> None:
    async with local_store() as store:
        await store.ingest_otlp(export({"name": "g", "gauge": points(as_int=7)}, resource={"host.name": "a"}))
        assert store.dropped() == {("resource_attributes", "no_service"): 1}
