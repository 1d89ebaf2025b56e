"""gRPC server metrics, with the names of the go-grpc ecosystem so that its dashboards work.

`grpc_server_started_total{grpc_type,grpc_service,grpc_method}`,
`grpc_server_handled_total{grpc_type,grpc_service,grpc_method,grpc_code}` and
`grpc_server_handling_seconds{grpc_type,grpc_service,grpc_method}` (go-grpc-middleware, providers/prometheus). Stream
messages are not counted.

Prometheus's own counters take locks, so a call only increments plain integers, which become samples at scrape time. Not
thread-safe.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import accumulate

import grpc
from google.protobuf.descriptor import FileDescriptor
from prometheus_client.metrics_core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from net.rpc.grpc.server.context import CallContext
from net.rpc.grpc.status import FailureCause

BUCKETS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
COUNTED_BUCKETS_S = (*BUCKETS_S, 30.0, 60.0)
"""The bounds of `MethodSeries.buckets`. Only the shared request metrics export those above BUCKETS_S."""
METHODS_MAX = 1024
"""The maximum number of gRPC methods with their own metric series. Unregistered methods get none."""

_CODE_NAMES = {code: "".join(word.capitalize() for word in code.name.split("_")) for code in grpc.StatusCode}
_OK = grpc.StatusCode.OK
_CODE_NAMES[_OK] = "OK"
_CODE_NAMES[grpc.StatusCode.CANCELLED] = "Canceled"  # Go's spelling


class MethodSeries:
    """The counters of one method."""

    def __init__(self, kind: str, path: str) -> None:
        service, _, name = path.lstrip("/").rpartition("/")
        self.labels = [kind, service, name]
        self.started = 0
        self.succeeded = 0
        self.failed = Counter[tuple[grpc.StatusCode, FailureCause | None]]()
        """The number of failed calls by code and cause. Successes have their own counter to avoid the lookup."""
        self.seconds = 0.0
        self.buckets = [0] * (len(COUNTED_BUCKETS_S) + 1)

    def record_completion(self, call: CallContext, code: grpc.StatusCode, took_s: float) -> None:
        if code is _OK:
            self.succeeded += 1
        else:
            self.failed[code, call.failure_cause] += 1
        self.seconds += took_s
        self.buckets[bisect_left(COUNTED_BUCKETS_S, took_s)] += 1


class GrpcSeries(Collector):
    """The metric counters of all gRPC methods of a process."""

    def __init__(self, on_new_method: Callable[[str], object] = lambda path: None) -> None:
        self._on_new_method = on_new_method
        self._methods: dict[str, MethodSeries] = {}
        self.get = self._methods.get

    def register_methods(self, file: FileDescriptor) -> None:
        """Creates the metric series of all methods in a .proto file, so that they exist before the first call."""
        for service in file.services_by_name.values():
            for method in service.methods:
                path = f"/{service.full_name}/{method.name}"
                self.get_or_create(
                    path, streams_requests=method.client_streaming, streams_responses=method.server_streaming
                )

    def get_or_create(self, path: str, *, streams_requests: bool, streams_responses: bool) -> MethodSeries | None:
        """Returns a gRPC method's metric series, creating them if needed, or None if METHODS_MAX methods exist."""
        series = self._methods.get(path)
        if series is None and len(self._methods) < METHODS_MAX:
            if streams_requests:
                kind = "bidi_stream" if streams_responses else "client_stream"
            else:
                kind = "server_stream" if streams_responses else "unary"
            series = self._methods[path] = MethodSeries(kind, path)
            self._on_new_method(path)
        return series

    def describe(self) -> Iterator[Metric]:
        """Returns the metric families without samples, for registration."""
        return iter(_metric_families())

    def collect(self) -> Iterator[Metric]:
        started, handled, seconds = families = _metric_families()
        for series in self._methods.values():
            started.add_metric(series.labels, series.started)
            counts = Counter({_OK: series.succeeded})
            for (code, _), count in series.failed.items():
                counts[code] += count
            for code, count in counts.items():
                handled.add_metric([*series.labels, _CODE_NAMES[code]], count)
            if not (series.succeeded or series.failed):
                continue
            cumulative_counts = accumulate(series.buckets)
            buckets = list(zip(map(str, BUCKETS_S), cumulative_counts, strict=False))
            buckets.append(("+Inf", sum(series.buckets)))
            seconds.add_metric(series.labels, buckets, series.seconds)
        return iter(families)


def _metric_families() -> tuple[CounterMetricFamily, CounterMetricFamily, HistogramMetricFamily]:
    labels = ["grpc_type", "grpc_service", "grpc_method"]
    return (
        CounterMetricFamily("grpc_server_started", "RPCs started on the server.", labels=labels),
        CounterMetricFamily(
            "grpc_server_handled",
            "RPCs completed on the server, regardless of success or failure.",
            labels=[*labels, "grpc_code"],
        ),
        HistogramMetricFamily(
            "grpc_server_handling_seconds", "Response latency in seconds of RPCs handled by the server.", labels=labels
        ),
    )
