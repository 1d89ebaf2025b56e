"""Counts the data that this process has received and not stored, by kind and reason."""

from collections.abc import Mapping

from prometheus_client import CollectorRegistry, Counter

from cluster.pb.orrery.telemetry.v1 import telemetry_pb2 as pb
from cluster.pipeline import ClientRequest
from cluster.pipeline.core import Interceptor
from cluster.pipeline.outcomes import DENIED, FAILED, REJECTED
from runtime import Clock

PARTIAL_WRITE = "rejected_samples"
"""The error code of a remote write request whose other samples were stored. The rejected ones are counted singly."""
MESSAGE_CHARACTERS_MAX = 300
_REQUEST_KINDS = {
    "TraceService/Export": "trace_requests",
    "LogsService/Export": "log_requests",
    "MetricsService/Export": "metric_requests",
    "write": "remote_write_requests",
}
"""The kind of data in each write operation. The contents of a rejected request are unknown, so it counts as one."""
_HTTP_REASONS = {408: "timeout", 413: "too_large", 415: "unsupported_media_type"}
_GRPC_REASONS = {"RESOURCE_EXHAUSTED": "too_large", "DEADLINE_EXCEEDED": "timeout"}
_OUTCOME_REASONS = {REJECTED: "invalid", DENIED: "denied", FAILED: "unavailable"}


class DropCounters(Interceptor):
    """The counts and the last message of each reason. As an interceptor, it sees requests that reach no handler."""

    needs_every_request = True
    """gRPC calls reach the interceptors only while one needs every request."""

    def __init__(self, clock: Clock, registry: CollectorRegistry) -> None:
        self._clock = clock
        self._metric = Counter(
            "orrery_telemetry_dropped",
            "Items and whole requests that were received and not stored.",
            ("kind", "reason"),
            registry=registry,
        )
        self.entries: dict[tuple[str, str], pb.DroppedData] = {}
        """The totals since the process started, by kind and reason."""

    def add(self, kind: str, counts: Mapping[str, int], messages: Mapping[str, str]) -> None:
        """Counts dropped items. Both mappings have reasons as keys, which clients must not be able to choose."""
        for reason, count in counts.items():
            self._metric.labels(kind, reason).inc(count)
            entry = self.entries.setdefault((kind, reason), pb.DroppedData(kind=kind, reason=reason))
            entry.count += count
            entry.last_time_ns = max(0, int(self._clock.wall_s() * 1e9))
            entry.last_message = messages[reason][:MESSAGE_CHARACTERS_MAX].encode(errors="replace").decode()

    def on_finish(self, request: ClientRequest) -> None:
        reason = _OUTCOME_REASONS.get(request.outcome)
        if not reason or request.code == PARTIAL_WRITE:
            return
        kind = _REQUEST_KINDS.get(request.operation.name)
        if not kind:
            return
        reason = _HTTP_REASONS.get(request.status) or _GRPC_REASONS.get(request.code, reason)
        message = request.message or request.code or f"status {request.status}"
        self.add(kind, {reason: 1}, {reason: message})
