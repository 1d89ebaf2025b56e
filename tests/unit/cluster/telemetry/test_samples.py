from collections import Counter
from dataclasses import dataclass

from prometheus_client import CollectorRegistry, generate_latest

from cluster.telemetry.samples import GAUGE, Sample, ScrapeTimeCollector, counter, histogram
from cluster.telemetry.series import Distribution


def test_histogram_buckets_are_cumulative() -> None:
    times = Distribution((0.001, 0.002, 8.192))
    for seconds in (0.0005, 0.001, 0.0011, 9.0):
        times.add(seconds)
    assert times.buckets() == [("0.001", 2), ("0.002", 3), ("8.192", 3), ("+Inf", 4)]
    assert abs(times.sum_s - 9.0026) < 1e-9


@dataclass(slots=True)
class ExampleMetrics:
    whole: int = counter("Whole ones.", name="all")
    parts: Counter[tuple[str, str]] = counter("Parts.", "side", "kind")
    waits: dict[str, Distribution] = histogram("Seconds.", (1.0,), "kind")
    untold: int = 7


def test_metric_fields_and_callbacks_are_exported() -> None:
    registry = CollectorRegistry()
    counted = ExampleMetrics()
    ScrapeTimeCollector(registry, "t_", counted, Sample(GAUGE, "now", "The present.", lambda: 3))
    counted.whole += 2
    counted.parts["left", "a"] += 1
    counted.waits["a"].add(0.5)
    lines = generate_latest(registry).decode().splitlines()
    for line in (
        "t_all_total 2.0",
        't_parts_total{kind="a",side="left"} 1.0',
        't_waits_bucket{kind="a",le="1.0"} 1.0',
        "t_now 3.0",
    ):
        assert line in lines
    assert "untold" not in "".join(lines)
