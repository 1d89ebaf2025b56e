"""Cache metrics, named as in redis_exporter so that existing Redis dashboards and alerts work."""

from collections.abc import Iterator
from itertools import chain

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from services.cache.commands.info import SECTIONS
from services.cache.dispatch.session import NodeBase

GAUGES = {
    "blocked_clients": "blocked_clients",
    "connected_clients": "connected_clients",
    "connected_slaves": "connected_slaves",
    "master_repl_offset": "master_repl_offset",
    "maxclients": "max_clients",
    "maxmemory": "memory_max_bytes",
    "pubsub_channels": "pubsub_channels",
    "pubsub_patterns": "pubsub_patterns",
    "rdb_changes_since_last_save": "rdb_changes_since_last_save",
    "tracking_clients": "tracking_clients",
    "tracking_total_keys": "tracking_total_keys",
    "uptime_in_seconds": "uptime_in_seconds",
    "used_memory": "memory_used_bytes",
    "used_memory_peak": "memory_used_peak_bytes",
    "used_memory_rss": "memory_used_rss_bytes",
}
"""INFO fields and their metric names, without the `redis_` prefix."""
COUNTERS = {
    "acl_access_denied_auth": "acl_access_denied_auth",
    "acl_access_denied_cmd": "acl_access_denied_cmd",
    "client_output_buffer_limit_disconnections": "client_output_buffer_limit_disconnections",
    "client_query_buffer_limit_disconnections": "client_query_buffer_limit_disconnections",
    "evicted_clients": "evicted_clients",
    "evicted_keys": "evicted_keys",
    "expired_keys": "expired_keys",
    "keyspace_hits": "keyspace_hits",
    "keyspace_misses": "keyspace_misses",
    "rejected_connections": "rejected_connections",
    "total_commands_processed": "commands_processed",
    "total_connections_received": "connections_received",
    "total_net_input_bytes": "net_input_bytes",
    "total_net_output_bytes": "net_output_bytes",
    "used_cpu_sys": "cpu_sys_seconds",
    "used_cpu_user": "cpu_user_seconds",
}
"""Monotonic INFO fields. Their metric names end in `_total`."""
SECTIONS_READ = ("server", "clients", "memory", "persistence", "stats", "replication", "cpu")


class CacheMetrics(Collector):
    """A Prometheus collector that exports the fields of the Redis INFO command at scrape time."""

    def __init__(self, node: NodeBase) -> None:
        self._node = node

    def collect(self) -> Iterator[Metric]:
        node = self._node
        fields = dict(chain.from_iterable(SECTIONS[name](node).items() for name in SECTIONS_READ))
        for field, name in GAUGES.items():
            if field in fields:
                yield GaugeMetricFamily(f"redis_{name}", f"The INFO field {field}.", float(str(fields[field])))
        for field, name in COUNTERS.items():
            yield CounterMetricFamily(f"redis_{name}", f"The INFO field {field}.", float(str(fields[field])))
        keys = GaugeMetricFamily("redis_db_keys", "Keys.", labels=("db",))
        expiring = GaugeMetricFamily("redis_db_keys_expiring", "Keys with an expiration time.", labels=("db",))
        for database in node.keyspace.databases:
            keys.add_metric((f"db{database.number}",), len(database))
            expiring.add_metric((f"db{database.number}",), len(database.deadlines))
        calls = CounterMetricFamily("redis_commands", "Commands executed.", labels=("cmd",))
        failed = CounterMetricFamily("redis_commands_failed_calls", "Commands that returned an error.", labels=("cmd",))
        took = HistogramMetricFamily(
            "redis_commands_latencies_usec", "Command latency in microseconds.", labels=("cmd",)
        )
        for command, usage in node.keyspace.statistics.usages.items():
            calls.add_metric((command,), usage.calls)
            failed.add_metric((command,), usage.failed)
            buckets = [(str(float(limit)), float(count)) for limit, count in usage.cumulative_histogram()]
            took.add_metric((command,), [*buckets, ("+Inf", usage.timed)], usage.total_us)
        yield from (keys, expiring, calls, failed, took)
