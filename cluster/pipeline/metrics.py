"""The request metrics, which have the same names and labels in all protocols.

Requests are counted in plain numbers, which become samples at scrape time. A few documented metrics of single protocols
are aliases, which are computed from the same numbers.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from prometheus_client.metrics_core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.pipeline.core import ClientProtocol, ClientRequest, Interceptor, Operation, Pipeline
from cluster.pipeline.counts import OperationCounts, Result
from cluster.telemetry.series import Distribution, labelled_metric_family

BUCKETS_S = (
    0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
    30.0, 60.0,
)  # fmt: skip
RESULTS_MAX = 64
"""The maximum number of distinct results of one operation. Further error codes are counted as `other`."""

Label: TypeAlias = Callable[[Operation, Result], object]


class RequestMetrics(Interceptor, Collector):
    """Counts requests and their durations by protocol, operation and result."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline

    def on_finish(self, request: ClientRequest) -> None:
        operation = request.operation
        key = request.outcome, request.status, request.code, request.is_long_poll
        durations = operation.durations.get(key)
        if durations is None:
            if operation.has_own_counts:
                return
            if len(operation.durations) >= RESULTS_MAX and request.code:
                key = request.outcome, request.status, "other", request.is_long_poll
            durations = operation.durations.setdefault(key, Distribution(BUCKETS_S))
        durations.add(request.duration_s)

    def count_writes(self) -> int:
        """Returns the number of finished writes, except for those of operations with their own counts."""
        count = 0
        for protocol in self._pipeline.protocols.values():
            for operation in protocol.operations:
                if operation.durations and operation.is_write:
                    count += sum(sum(durations.counts) for durations in operation.durations.values())
        return count

    def count_own(self) -> int:
        """Returns the number of finished requests whose operations have their own counts."""
        count = 0
        for protocol in self._pipeline.protocols.values():
            for counts in protocol.own_counts():
                count += sum(result_count for _, _, result_count in counts.results)
        return count

    def collect(self) -> Iterator[Metric]:
        totals = Counter[tuple[object, ...]]()
        latencies = defaultdict[tuple[str, ...], Distribution](lambda: Distribution(BUCKETS_S))
        for protocol in self._pipeline.protocols.values():
            for counts in (*protocol.own_counts(), *_pipeline_counts(protocol)):
                for outcome, code, count in counts.results:
                    if count:
                        totals[protocol.name, counts.operation, outcome, code] += count
                if any(counts.bucket_counts):
                    latency = latencies[protocol.name, counts.operation]
                    _add_buckets(latency, BUCKETS_S, counts.bounds_s, counts.bucket_counts, counts.sum_s)
        text = "Finished client requests. The code is the protocol's name for the error."
        labels = ("protocol", "operation", "outcome", "code")
        yield labelled_metric_family(CounterMetricFamily, "orrery_requests", text, labels, totals.items())
        text = "Latency of client requests in seconds, except for long polls and streams."
        yield _histogram_family("orrery_request_seconds", text, ("protocol", "operation"), latencies)


@dataclass(frozen=True, eq=False)
class MetricAlias(Collector):
    """A metric of one protocol that is computed from the pipeline's numbers. Register it in `Process.metrics`."""

    protocol: ClientProtocol
    name: str
    text: str
    labels: Mapping[str, Label]
    bounds_s: Sequence[float] = ()
    """The bounds of a histogram, which must be among BUCKETS_S. Empty for a counter."""
    includes: Callable[[Operation, Result], bool] = lambda _, result: bool(result.status)
    """Returns whether the metric counts these requests. By default, it counts those with an HTTP response."""
    created_s: float | None = None
    """The Unix time to report as `NAME_created`, for a metric that has this series of prometheus_client."""

    def collect(self) -> Iterator[Metric]:
        series = defaultdict[tuple[str, ...], Distribution](lambda: Distribution(self.bounds_s))
        for operation in self.protocol.operations:
            for key, durations in operation.durations.items():
                result = Result(*key)
                if self.includes(operation, result):
                    values = tuple(str(label(operation, result)) for label in self.labels.values())
                    _add_buckets(series[values], self.bounds_s, BUCKETS_S, durations.counts, durations.sum_s)
        family: Metric
        if self.bounds_s:
            family = _histogram_family(self.name, self.text, list(self.labels), series)
        else:
            # A distribution without bounds has a single bucket, which holds the total.
            totals = ((values, durations.counts[0]) for values, durations in series.items())
            family = labelled_metric_family(CounterMetricFamily, self.name, self.text, list(self.labels), totals)
        if self.created_s is not None:
            for values in series:
                family.add_sample(f"{self.name}_created", dict(zip(self.labels, values, strict=True)), self.created_s)
            # OpenMetrics requires the samples of one series to be adjacent.
            family.samples.sort(key=lambda sample: [sample.labels[name] for name in self.labels])
        yield family


def operation_label(operation: Operation, _: Result) -> str:
    """Returns the operation's name, as a label of a `MetricAlias`."""
    return operation.name


def status_label(_: Operation, result: Result) -> int:
    """Returns the HTTP status, as a label of a `MetricAlias`."""
    return result.status


def code_label(_: Operation, result: Result) -> str:
    """Returns the error code, as a label of a `MetricAlias`."""
    return result.code


def _pipeline_counts(protocol: ClientProtocol) -> Iterator[OperationCounts]:
    for operation in protocol.operations:
        for (outcome, status, code, is_long_poll), durations in operation.durations.items():
            error_status = str(status) if status >= 400 else ""
            results = [(outcome, code or error_status, sum(durations.counts))]
            bucket_counts = () if is_long_poll else durations.counts
            yield OperationCounts(operation.name, results, BUCKETS_S, bucket_counts, durations.sum_s)


def _add_buckets(
    target: Distribution,
    target_bounds_s: Sequence[float],
    bounds_s: Sequence[float],
    counts: Sequence[int],
    sum_s: float,
) -> None:
    """Adds a histogram with other bounds. Each of its buckets is counted at its upper bound."""
    for bound_s, count in zip((*bounds_s, float("inf")), counts, strict=True):
        if count:
            target.counts[bisect_left(target_bounds_s, bound_s)] += count
    target.sum_s += sum_s


def _histogram_family(
    name: str, text: str, labels: Sequence[str], series: Mapping[tuple[str, ...], Distribution]
) -> HistogramMetricFamily:
    family = HistogramMetricFamily(name, text, labels=labels)
    for values, durations in series.items():
        family.add_metric(values, durations.buckets(), durations.sum_s)
    return family
