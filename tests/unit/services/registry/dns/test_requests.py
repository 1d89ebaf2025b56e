"""The descriptions of DNS queries in the pipeline."""

import pytest

from services.registry.dns.metrics import DnsProtocol
from services.registry.dns.server import ClientAllowlist, UdpEndpoint
from tests.unit.cluster.pipeline.standalone import Recorder
from tests.unit.services.registry.dns.harness import DnsHarness

EXPECTED = [
    ("A", ["n1.node.consul"], "ok", ""),
    ("SRV", ["n2.node.consul"], "rejected", "NXDOMAIN"),
    ("unknown", ["n1.node.consul", "TYPE65"], "ok", ""),
    ("unknown", [], "rejected", "FORMERR"),
    ("unknown", [], "rejected", "unanswerable"),
    ("unknown", [], "denied", "not_allowed"),
]


@pytest.mark.parametrize("is_active", [False, True])
def test_queries_are_counted_once_and_described_while_the_pipeline_is_active(is_active: bool) -> None:
    book = DnsHarness()
    book.add_node("n1", "10.0.0.1")
    recorder = Recorder(book.pipeline)
    if not is_active:
        recorder.needs_every_request = False
        book.pipeline.install(recorder)
    book.query("N1.node.consul")
    book.query("n2.node.consul", "SRV")
    book.query("n1.node.consul", "TYPE65")
    book.responder.respond(bytes(12), DnsProtocol.TCP)
    book.responder.respond(b"short", DnsProtocol.UDP)
    UdpEndpoint(book.responder, ClientAllowlist(()), book.counters).datagram_received(b"", ("::1", 53, 0, 0))
    assert recorder.summary() == (EXPECTED if is_active else [])
    assert not is_active or recorder.requests[-1].connection == "[::1]:53"
    for operation, _, outcome, code in EXPECTED:
        labels = {"protocol": "dns", "operation": operation}
        assert book.metrics.get_sample_value("orrery_requests_total", labels | {"outcome": outcome, "code": code}) == 1
    assert book.metrics.get_sample_value("orrery_request_seconds_count", {"protocol": "dns", "operation": "A"}) == 1


def test_servfail_is_a_failure() -> None:
    book = DnsHarness(ready=False)
    recorder = Recorder(book.pipeline)
    book.query("web.service.consul")
    assert recorder.summary() == [("A", ["web.service.consul"], "failed", "SERVFAIL")]
