"""The metrics of a kv member, under the names that etcd's public dashboards use.

Values that can be derived from the member's state are read at scrape time, so they cost nothing in between.

Unlike etcd's, the network byte counts include HTTP/2 framing. `etcd_mvcc_db_total_size_in_bytes` omits the free pages
of `btree`. `etcd_disk_backend_commit_duration_seconds` covers only the waits for the engine to make applied state
durable, and not its background writes.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from math import inf

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric

from cluster.raft.core.types import RecoveryStage
from cluster.raft.driver.transport import PeerCounters
from cluster.replica.interface import Leadership
from cluster.telemetry.samples import COUNTER, GAUGE, HISTOGRAM, Sample, ScrapeTimeCollector
from cluster.telemetry.series import Distribution
from net.rpc.http2.traffic import Http2Traffic
from services.kv.backend.state import COMMIT_BUCKETS_S
from services.kv.node import UserKeysRaftGroup
from services.kv.state_machine import Backend

ROUND_TRIP_BUCKETS_S = tuple(0.0001 * 2**power for power in range(16))
"""The bucket bounds of the peer round-trip time histogram: 0.1 ms to 3.3 s, as in etcd."""


class KvMetrics:
    """The metrics collector of one member."""

    def __init__(self, registry: CollectorRegistry, node: UserKeysRaftGroup) -> None:
        self._node = node
        self._leader = 0
        self._leader_changes = 0
        node.replica.on_leadership(self._on_leadership_change)
        registry.register(self)

    def _on_leadership_change(self, leadership: Leadership) -> None:
        if leadership.leader not in (0, self._leader):
            self._leader = leadership.leader
            self._leader_changes += 1

    def collect(self) -> Iterator[Metric]:
        store = self._node.machine.store
        hub = self._node.hub
        status = self._node.replica.status
        leadership = self._node.replica.leadership
        gauges: tuple[tuple[str, str, float], ...] = (
            ("etcd_server_has_leader", "Whether a leader is known.", leadership.leader != 0),
            ("etcd_server_is_leader", "Whether this member is the leader.", leadership.is_self),
            ("etcd_server_proposals_applied_total", "Log entries applied by this member.", status.applied_index),
            (
                "etcd_server_proposals_pending",
                "Log entries that are not applied yet.",
                status.last_index - status.applied_index,
            ),
            # Report no limit as infinity, because 0 would permanently fire alerts that compare the size with it.
            ("etcd_server_quota_backend_bytes", "Size quota in bytes.", self._node.settings.quota_backend_bytes or inf),
            ("etcd_mvcc_db_total_size_in_bytes", "Bytes of all records.", store.engine.size_bytes),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes of records, excluding garbage.", store.used_bytes),
            ("etcd_debugging_mvcc_keys_total", "Number of live keys.", len(store.live)),
            ("etcd_debugging_mvcc_current_revision", "The current revision.", store.revision),
            ("etcd_debugging_mvcc_compact_revision", "The compacted revision.", store.compact_revision),
            ("etcd_debugging_mvcc_watcher_total", "Watchers.", hub.watcher_count),
            ("etcd_debugging_mvcc_slow_watcher_total", "Watchers that are catching up.", hub.slow_watcher_count),
            ("orrery_kv_leases", "Leases.", len(store.leases)),
        )
        for name, text, value in gauges:
            yield GaugeMetricFamily(name, text, value=float(value))
        counters: tuple[tuple[str, str, int], ...] = (
            ("etcd_server_leader_changes_seen", "Leader changes seen.", self._leader_changes),
            ("etcd_server_proposals_committed", "Log entries committed.", status.commit_index),
            ("etcd_server_proposals_failed", "Failed proposals.", self._node.calls.proposals_failed),
        )
        for name, text, count in counters:
            yield CounterMetricFamily(name, text, value=count)
        yield from backend_samples(self._node.machine.backend)


def backend_samples(backend: Backend | None) -> Iterator[Metric]:
    """Yields the metrics of the kv backend: the commit duration histogram and the storage engine's metrics."""
    # Without a backend there are no commits, but dashboards expect the histogram to exist.
    commits = Distribution(COMMIT_BUCKETS_S) if backend is None else backend.commits
    yield HistogramMetricFamily(
        "etcd_disk_backend_commit_duration_seconds",
        "Seconds taken to make the applied state durable in the engine.",
        buckets=commits.buckets(),
        sum_value=commits.sum_s,
    )
    if backend is not None:
        for measure in backend.metrics():
            family = CounterMetricFamily if measure.is_counter else GaugeMetricFamily
            yield family(f"orrery_{measure.name}", measure.text, value=measure.value)


def register_traffic_metrics(
    registry: CollectorRegistry, clients: Http2Traffic, peers: Mapping[int, PeerCounters]
) -> None:
    """Registers the client and peer traffic metrics. They count bytes on the wire, whereas etcd counts only messages.

    `peers` are the transport's counters by member ID.
    """

    def per_peer(read: Callable[[PeerCounters], int]) -> Callable[[], dict[str, int]]:
        return lambda: {f"{member_id:x}": read(counters) for member_id, counters in peers.items()}

    ScrapeTimeCollector(
        registry,
        "etcd_network_",
        None,
        Sample(COUNTER, "client_grpc_received_bytes", "Bytes from clients.", lambda: clients.received_bytes),
        Sample(COUNTER, "client_grpc_sent_bytes", "Bytes to clients.", lambda: clients.sent_bytes),
        Sample(
            COUNTER,
            "peer_received_bytes",
            "Bytes received from a peer.",
            per_peer(lambda peer: peer.traffic.received_bytes),
            ("From",),
        ),
        Sample(COUNTER, "peer_sent_bytes", "Bytes to a peer.", per_peer(lambda peer: peer.traffic.sent_bytes), ("To",)),
        Sample(
            COUNTER,
            "peer_sent_failures",
            "Messages that could not be sent to a peer.",
            per_peer(lambda peer: peer.dropped_queue_full + peer.dropped_disconnected),
            ("To",),
        ),
    )


def register_recovery_metrics(
    registry: CollectorRegistry, stage: Callable[[], RecoveryStage], quarantined: Callable[[], int]
) -> None:
    """Registers the metrics for this member's recovery stage and its quarantined logs."""
    ScrapeTimeCollector(
        registry,
        "orrery_raft_",
        None,
        Sample(
            GAUGE,
            "joining",
            "Whether this member is checking for an earlier log.",
            lambda: stage() is RecoveryStage.JOINING,
        ),
        Sample(
            GAUGE,
            "recovering",
            "Whether this member is rebuilding a lost log.",
            lambda: stage() is RecoveryStage.RECOVERING,
        ),
        Sample(GAUGE, "quarantined_logs", "Number of corrupt logs in quarantine.", quarantined),
    )


def register_round_trip_histogram(registry: CollectorRegistry) -> Callable[[int, float], None]:
    """Registers the heartbeat round-trip histogram. Returns its observer, which takes a member ID and seconds."""
    times = defaultdict[str, Distribution](partial(Distribution, ROUND_TRIP_BUCKETS_S))
    text = "Seconds between a heartbeat and its response."
    peer_times = Sample(HISTOGRAM, "peer_round_trip_time_seconds", text, lambda: times, ("To",))
    ScrapeTimeCollector(registry, "etcd_network_", None, peer_times)
    return lambda member_id, seconds: times[f"{member_id:x}"].add(seconds)


def register_sync_histogram(registry: CollectorRegistry, created_s: float) -> Callable[[float], None]:
    """Registers the WAL sync duration histogram, and returns a function that records a duration in seconds."""
    times = Distribution(COMMIT_BUCKETS_S)
    text = "Seconds taken by a synced write of the log."
    ScrapeTimeCollector(
        registry,
        "etcd_disk_wal_fsync_duration_",
        None,
        Sample(HISTOGRAM, "seconds", text, lambda: times, created_s=created_s),
    )
    return times.add
