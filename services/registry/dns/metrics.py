"""DNS server metrics."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from enum import StrEnum

from prometheus_client import CollectorRegistry

from cluster.telemetry.samples import COUNTER, GAUGE, HISTOGRAM, Sample, ScrapeTimeCollector, counter
from cluster.telemetry.series import Distribution
from services.registry.dns.wire import RCODE_NAMES, TYPE_NAMES

SECONDS_BUCKETS = (0.00001, 0.000025, 0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.005, 0.025, 0.1)


class DnsProtocol(StrEnum):
    """The transport protocol of a DNS query."""

    UDP = "udp"
    TCP = "tcp"


class DropReason(StrEnum):
    """The reason why a query or a connection was dropped."""

    NOT_ALLOWED = "not_allowed"
    """The sender is not in `allow_from`."""
    UNANSWERABLE = "unanswerable"
    """The message was a response, or shorter than a header."""
    NOT_SENT = "not_sent"
    CONNECTIONS = "connections"
    IDLE = "idle"
    FRAME = "frame"
    """The length prefix of a message was invalid."""
    FAILED = "failed"
    """An internal server error, which is logged, prevented a response."""


@dataclass(slots=True)
class DnsCounters:
    """The DNS counters of a process since its start."""

    udp_answers: Counter[tuple[int, int]] = field(default_factory=Counter)
    """UDP responses by type and rcode. The type is 0 if the question was unreadable or of an unknown type."""
    tcp_answers: Counter[tuple[int, int]] = field(default_factory=Counter)
    """TCP responses by type and rcode. A separate counter avoids the cost of hashing the protocol in the key."""
    truncated: int = counter("Responses sent with the truncation flag.")
    stale: int = counter("Responses served from stale data while kv was unavailable.")
    plans: int = counter("Response plans built after a cache miss.")
    dropped: Counter[DropReason] = counter("Dropped queries and connections, by reason.", "reason")
    connections: int = counter("Open TCP connections.", kind=GAUGE)
    bytes_received: int = counter("Bytes of queries received.")
    bytes_sent: int = counter("Bytes of responses sent.")
    durations: defaultdict[int, Distribution] = field(
        default_factory=lambda: defaultdict(lambda: Distribution(SECONDS_BUCKETS))
    )
    """The seconds from reading a query to having its response, by the type in `udp_answers`."""

    @property
    def seconds(self) -> Distribution:
        """The durations of all types."""
        total = Distribution(SECONDS_BUCKETS)
        for each in self.durations.values():
            total.merge(each)
        return total

    def response_counts(self) -> dict[tuple[str, str, str], int]:
        """Returns the response counts by type name, rcode name and protocol."""
        return {
            (TYPE_NAMES.get(record_type, "other"), RCODE_NAMES[rcode], protocol.value): count
            for protocol, counted in ((DnsProtocol.UDP, self.udp_answers), (DnsProtocol.TCP, self.tcp_answers))
            for (record_type, rcode), count in counted.items()
        }

    def register(self, registry: CollectorRegistry) -> None:
        labels = ("type", "rcode", "protocol")
        answers = Sample(COUNTER, "answers", "Responses, by type, rcode and protocol.", self.response_counts, labels)
        text = "Seconds from reading a query to having its response."
        seconds = Sample(HISTOGRAM, "seconds", text, lambda: self.seconds)
        ScrapeTimeCollector(registry, "orrery_registry_dns_", self, seconds, answers)
