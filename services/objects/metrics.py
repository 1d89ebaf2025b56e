"""Prometheus metrics of the object store, computed at scrape time."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.replica.shards import Shard
from cluster.telemetry.series import labelled_metric_family
from services.objects.metadata.buckets import GetUsage, ListBuckets
from services.objects.metadata.interface import FIRST_GROUP, ShardState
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
        """Registers the repair metrics. `repairs` is None in a process that never has metadata replicas."""
        self._repairs = repairs
        self._scanners = scanners
        self._scrubbers = scrubbers
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        yield CounterMetricFamily(
            "orrery_objects_shards_damaged",
            "Corrupt fragments found by scrubbing.",
            sum(scrubber.damaged for scrubber in self._scrubbers),
        )
        if self._repairs is None:
            return
        yield GaugeMetricFamily(
            "orrery_objects_blobs_to_repair",
            "Blobs queued for repair or relocation on this process.",
            len(self._repairs),
        )
        leading = [scanner for scanner in self._scanners if scanner.is_leader]
        text = "Blobs of this process's repair scans that have missing fragments on a drive or must move off it."
        pending_by_drive = sum((scanner.pending_by_drive for scanner in leading), Counter[int]())
        samples = [(str(drive), count) for drive, count in pending_by_drive.items()]
        yield labelled_metric_family(
            GaugeMetricFamily, "orrery_objects_drive_blobs_to_repair", text, ("drive",), samples
        )
        endangered = GaugeMetricFamily(
            "orrery_objects_blobs_endangered",
            "Degraded blobs of this process's repair scans, by how many more fragments they can lose (-1: unreadable)."
            " Absent while the count is in progress.",
            labels=("spare",),
        )
        counts_by_scan = [scanner.degraded_count_by_redundancy for scanner in leading]
        if counts_by_scan and None not in counts_by_scan:
            total = sum(filter(None, counts_by_scan), Counter[int]())
            # The series for -1 and 0 are reported even if their count is zero.
            for spare in sorted({-1, 0, *total}):
                endangered.add_metric((str(spare),), total[spare])
        yield endangered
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
            sum(scanner.orphans for scanner in self._scanners),
        )


class ShardMetrics(Collector):
    """Metrics for the metadata shards and their storage engines."""

    def __init__(self, registry: CollectorRegistry, by_group: Mapping[int, Shard[ShardState]]) -> None:
        """Registers the metrics. `by_group` has the local replicas, and is updated in place."""
        self._by_group = by_group
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        shards = {str(group - FIRST_GROUP): shard for group, shard in sorted(self._by_group.items())}
        replicas = {number: shard.replica for number, shard in shards.items()}
        applied = [(number, replica.status.applied_index) for number, replica in replicas.items()]
        text = "Last Raft index of a metadata shard applied by this process."
        yield labelled_metric_family(CounterMetricFamily, "orrery_objects_metadata_applied", text, ("shard",), applied)
        leads = [(number, replica.leadership.is_self) for number, replica in replicas.items()]
        text = "Whether this process leads a metadata shard."
        yield labelled_metric_family(GaugeMetricFamily, "orrery_objects_metadata_leads", text, ("shard",), leads)
        families: dict[str, CounterMetricFamily | GaugeMetricFamily] = {}
        for number, shard in shards.items():
            for measure in shard.disk.metrics():
                kind = CounterMetricFamily if measure.is_counter else GaugeMetricFamily
                family = families.setdefault(
                    measure.name, kind(f"orrery_{measure.name}", measure.text, labels=("shard",))
                )
                family.add_metric((number,), measure.value)
        yield from families.values()


BUCKET_SERIES_MAX = 1000
"""The maximum number of buckets for which one process reports metric series."""


class BucketMetrics(Collector):
    """The size of each bucket. Only the leader of a bucket's metadata shard reports it."""

    def __init__(self, registry: CollectorRegistry, by_group: Mapping[int, Shard[ShardState]]) -> None:
        """Registers the metrics. `by_group` has the local replicas, and is updated in place."""
        self._by_group = by_group
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        text = "Size of all object versions and uploaded parts in a bucket, without redundancy."
        size_bytes = GaugeMetricFamily("orrery_objects_bucket_size_bytes", text, labels=("bucket",))
        text = "Object versions in a bucket, without delete markers."
        versions = GaugeMetricFamily("orrery_objects_bucket_versions", text, labels=("bucket",))
        for _, shard in sorted(self._by_group.items()):
            if not shard.replica.leadership.is_self:
                continue
            state = shard.machine.state
            remaining = BUCKET_SERIES_MAX - len(size_bytes.samples)
            for bucket in ListBuckets(owner="", limit=remaining).answer(state):
                usage = GetUsage(bucket=bucket.name).answer(state)
                size_bytes.add_metric([bucket.name], usage.bytes)
                versions.add_metric([bucket.name], usage.versions)
        yield from (size_bytes, versions)


class S3Metrics(Collector):
    """The traffic of the S3 port."""

    def __init__(self) -> None:
        self.received_bytes = 0
        self.sent_bytes = 0
        """Response body bytes, counted when the response starts."""

    def collect(self) -> Iterator[Metric]:
        text = "S3 request body bytes received."
        yield CounterMetricFamily("orrery_objects_s3_received_bytes", text, self.received_bytes)
        yield CounterMetricFamily("orrery_objects_s3_sent_bytes", "S3 response body bytes sent.", self.sent_bytes)
