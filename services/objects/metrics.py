"""Prometheus metrics of the object store, computed at scrape time."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.replica.shards import Shard
from cluster.telemetry.series import Distribution, labelled_metric_family
from services.objects.metadata.interface import ShardState
from services.objects.protection.repair_scanner import RepairScanner
from services.objects.protection.repairs import RepairQueue
from services.objects.protection.scrubber import Scrubber


class RepairMetrics(Collector):
    """Metrics for scrubbing and repair."""

    def __init__(
        self,
        registry: CollectorRegistry,
        repairs: RepairQueue | None,
        scanners: Sequence[RepairScanner],
        scrubbers: Sequence[Scrubber],
    ) -> None:
        """Registers the repair metrics. `repairs` is None in a process without metadata replicas."""
        self._repairs = repairs
        self._scanners = scanners
        self._scrubbers = scrubbers
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        yield CounterMetricFamily(
            "orrery_objects_shards_damaged",
            "Corrupt fragments found by scrubbing.",
            sum(each.damaged for each in self._scrubbers),
        )
        if self._repairs is None:
            return
        yield GaugeMetricFamily(
            "orrery_objects_blobs_to_repair",
            "Blobs queued for repair or relocation on this process.",
            len(self._repairs),
        )
        leading = [each for each in self._scanners if each.is_leader]
        text = "Blobs of this process's repair scans that have missing fragments on a drive or must move off it."
        lacking = sum((each.pending_by_drive for each in leading), Counter[int]())
        samples = [(str(drive), number) for drive, number in lacking.items()]
        yield labelled_metric_family(
            GaugeMetricFamily, "orrery_objects_drive_blobs_to_repair", text, ("drive",), samples
        )
        spare = GaugeMetricFamily(
            "orrery_objects_blobs_endangered",
            "Degraded blobs of this process's repair scans, by how many more fragments they can lose (-1: unreadable)."
            " Absent while the count is in progress.",
            labels=("spare",),
        )
        counted = [each.degraded_count_by_redundancy for each in leading]
        if counted and None not in counted:
            total = sum(filter(None, counted), Counter[int]())
            for left in sorted({-1, 0, *total}):
                spare.add_metric((str(left),), total[left])
        yield spare
        yield CounterMetricFamily(
            "orrery_objects_blobs_repaired", "Blobs repaired or moved by this process.", self._repairs.repaired.total()
        )
        yield CounterMetricFamily(
            "orrery_objects_repaired_bytes",
            "Bytes of the blobs repaired or moved by this process.",
            self._repairs.repaired_bytes,
        )
        yield CounterMetricFamily(
            "orrery_objects_repairs_failed", "Repairs that failed and must be retried.", self._repairs.failed
        )
        yield CounterMetricFamily(
            "orrery_objects_shards_orphaned",
            "Orphaned fragments that were deleted.",
            sum(each.orphans for each in self._scanners),
        )


class ShardMetrics(Collector):
    """Metrics for the metadata shards and their storage engines."""

    def __init__(self, registry: CollectorRegistry, shards: Sequence[Shard[ShardState]]) -> None:
        self._shards = shards
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        replicas = {str(number): shard.replica for number, shard in enumerate(self._shards)}
        applied = [(number, replica.status.applied_index) for number, replica in replicas.items()]
        text = "Last Raft index of a metadata shard applied by this process."
        yield labelled_metric_family(CounterMetricFamily, "orrery_objects_metadata_applied", text, ("shard",), applied)
        leads = [(number, replica.leadership.is_self) for number, replica in replicas.items()]
        text = "Whether this process leads a metadata shard."
        yield labelled_metric_family(GaugeMetricFamily, "orrery_objects_metadata_leads", text, ("shard",), leads)
        families: dict[str, CounterMetricFamily | GaugeMetricFamily] = {}
        for number, shard in enumerate(self._shards):
            for measure in shard.disk.metrics():
                kind = CounterMetricFamily if measure.is_counter else GaugeMetricFamily
                family = families.setdefault(
                    measure.name, kind(f"orrery_{measure.name}", measure.text, labels=("shard",))
                )
                family.add_metric((str(number),), measure.value)
        yield from families.values()


BUCKETS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 60.0)


class RequestCounters(Collector):
    """S3 request metrics by operation."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.bytes_in = 0
        self.bytes_out = 0
        """Response body bytes, counted when the response starts."""
        self._answers: Counter[tuple[str, int]] = Counter()
        self._durations = defaultdict[str, Distribution](lambda: Distribution(BUCKETS_S))
        registry.register(self)

    def record_response(self, operation: str, status: int, took_s: float) -> None:
        """Counts a response. `took_s` is the time to its first byte."""
        self._answers[operation, status] += 1
        self._durations[operation].add(took_s)

    def collect(self) -> Iterator[Metric]:
        text, labels = "S3 requests handled, by operation and status.", ("operation", "status")
        yield labelled_metric_family(
            CounterMetricFamily, "orrery_objects_s3_requests", text, labels, self._answers.items()
        )
        durations = HistogramMetricFamily(
            "orrery_objects_s3_request_seconds",
            "Seconds from the request head to the response head.",
            labels=("operation",),
        )
        for operation, taken in self._durations.items():
            durations.add_metric((operation,), taken.buckets(), taken.sum_s)
        yield durations
        yield CounterMetricFamily(
            "orrery_objects_s3_received_bytes", "S3 request body bytes received.", value=self.bytes_in
        )
        yield CounterMetricFamily("orrery_objects_s3_sent_bytes", "S3 response body bytes sent.", value=self.bytes_out)
