"""Metrics that are read at scrape time, so that counting is a plain addition.

@dataclass(slots=True)
class LockCounters:
    releases: int = counter("Grants that were released.")
    losses: Counter[str] = counter("Grants that ended without a release.", "reason")
    waits: Distribution = histogram("Seconds until a grant.", BOUNDS_S, name="wait_seconds")

Samples(registry, "orrery_lock_", counters, Sample(GAUGE, "views", "Locks that are watched.", lambda: len(views)))
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import field, fields
from functools import partial
from typing import Any, NamedTuple, TypeAlias

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.telemetry.series import Distribution

COUNTER = CounterMetricFamily
GAUGE = GaugeMetricFamily
HISTOGRAM = HistogramMetricFamily


MetricValue: TypeAlias = float | Distribution | Mapping[Any, float] | Mapping[Any, Distribution]
"""A single value, or a mapping from label values (a string or a tuple of strings) to values."""


class Sample(NamedTuple):
    """A metric and the function that reads its value."""

    kind: type[Metric]
    name: str
    text: str
    read: Callable[[], MetricValue]
    labels: tuple[str, ...] = ()
    created_s: float | None = None
    """The Unix time to report as `NAME_created`, for a counter or histogram without labels."""


def counter(text: str, *labels: str, name: str = "", kind: type[Metric] = COUNTER) -> Any:
    """Declares an int metric field, or a `Counter` if it has `labels`. `name` defaults to the field's name."""
    metadata = {"sample": (kind, name, text, labels)}
    if labels:
        return field(default_factory=Counter, metadata=metadata)
    return field(default=0, metadata=metadata)


def histogram(text: str, bounds_s: Sequence[float], *labels: str, name: str = "") -> Any:
    """Declares a histogram dataclass field: a `Distribution` or, with `labels`, a defaultdict of them."""
    new_distribution = partial(Distribution, bounds_s)
    metadata = {"sample": (HISTOGRAM, name, text, labels)}
    if labels:
        return field(default_factory=lambda: defaultdict(new_distribution), metadata=metadata)
    return field(default_factory=new_distribution, metadata=metadata)


def _declared_samples(counters: Any) -> Iterator[Sample]:
    """Yields a sample for each field of a dataclass that is declared with `counter` or `histogram`."""
    for declared in fields(counters):
        if "sample" in declared.metadata:
            kind, name, text, labels = declared.metadata["sample"]
            read = partial(getattr, counters, declared.name)
            yield Sample(kind, name or declared.name, text, read, labels)


class ScrapeTimeCollector(Collector):
    """A collector of metrics with a common name prefix."""

    def __init__(self, registry: CollectorRegistry, prefix: str, counters: Any = None, *samples: Sample) -> None:
        """Exports `samples` and the fields of the dataclass `counters` declared with `counter` or `histogram`."""
        self._prefix = prefix
        self._samples = [*samples]
        if counters is not None:
            self._samples += _declared_samples(counters)
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        for kind, name, text, read, labels, created_s in self._samples:
            family: Any = kind(self._prefix + name, text, labels=labels)  # type: ignore[call-arg]
            reading = read()
            value_by_labels = reading if isinstance(reading, Mapping) else {(): reading}
            for key, value in value_by_labels.items():
                label_values = (key,) if isinstance(key, str) else key
                if isinstance(value, Distribution):
                    family.add_metric(label_values, value.buckets(), value.sum_s)
                else:
                    family.add_metric(label_values, value)
            if created_s is not None:
                family.add_sample(f"{family.name}_created", {}, created_s)
            yield family
