"""Tests the responder at the wire level: sizes, truncation, EDNS, response caching and malformed input."""

import random
from collections import Counter
from collections.abc import Sequence

import dns.edns
import dns.flags
import dns.message
import dns.opcode
import dns.rcode
import dns.rdataclass
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from services.registry.dns.config import DnsSection
from services.registry.dns.metrics import DnsProtocol, DropReason
from services.registry.dns.responder import PLAN_REUSE_FACTOR
from services.registry.domain import Health, Weights
from services.registry.interface import Endpoint
from tests.unit.services.registry.dns.harness import DnsHarness, is_truncated, rcode, texts

TYPES = ("A", "AAAA", "SRV", "TXT", "ANY", "SOA", "NS", "CNAME", "PTR", "TYPE65")


def harness_with(instances: int, config: DnsSection | None = None) -> DnsHarness:
    book = DnsHarness(config)
    book.add_node("n1", "10.0.0.1", {"key": "value"})
    for number in range(instances):
        book.add_instance("n1", "web", f"10.1.{number >> 8}.{number & 255}", 8000 + number, name=f"web-{number}")
    return book


def test_response_preserves_question_case() -> None:
    """Clients that randomize case against spoofing expect the same case in the question and the answer names."""
    book = harness_with(2)
    response = book.query("WeB.sErVicE.coNSul")
    assert str(response.question[0].name) == "WeB.sErVicE.coNSul."
    assert str(response.answer[0].name) == "WeB.sErVicE.coNSul."


@pytest.mark.slow
def test_answer_order_is_randomized() -> None:
    book = harness_with(5)
    first = Counter(texts(book.query("web.service.consul"))[0] for _ in range(500))
    assert len(first) == 5
    assert min(first.values()) > 50


@pytest.mark.slow
def test_the_first_address_follows_the_weights() -> None:
    book = DnsHarness()
    book.add_node("n1", "10.0.0.1")
    book.add_instance("n1", "web", "10.1.0.1", name="a", weights=Weights(passing=1))
    book.add_instance("n1", "web", "10.1.0.2", name="b", weights=Weights(passing=9))
    first = Counter(texts(book.query("web.service.consul"))[0] for _ in range(500))
    assert first["10.1.0.2"] > 400


def test_answers_are_limited_without_edns() -> None:
    book = harness_with(20)
    seen: set[str] = set()
    for _ in range(100):
        response = book.query("web.service.consul", edns=False)
        assert len(texts(response)) == 3
        assert not is_truncated(response)
        seen.update(texts(response))
    assert len(seen) == 20
    assert len(texts(book.query("web.service.consul", edns=False, protocol=DnsProtocol.TCP))) == 20


def test_unlimited_answers_fill_512_bytes() -> None:
    book = harness_with(100, DnsSection(answers_without_edns_max=0))
    query = dns.message.make_query("web.service.consul", "A")
    data = book.response_bytes(query)
    response = dns.message.from_wire(data, ignore_trailing=False)
    assert 496 < len(data) <= 512
    assert len(texts(response)) == (512 - 12 - 24) // 16
    assert is_truncated(response)


@pytest.mark.parametrize("record_type", ["A", "SRV"])
@pytest.mark.parametrize(("payload", "limit"), [(100, 512), (512, 512), (1000, 1000), (4096, 1232)])
def test_truncation_keeps_what_fits(record_type: str, payload: int, limit: int) -> None:
    book = harness_with(300)
    query = dns.message.make_query("web.service.consul", record_type, use_edns=0, payload=payload)
    data = book.response_bytes(query)
    response = dns.message.from_wire(data, ignore_trailing=False)
    assert len(data) <= limit
    assert len(data) > limit - 60
    assert is_truncated(response)
    assert response.edns == 0
    assert book.counters.truncated == 1
    full = book.query("web.service.consul", record_type, protocol=DnsProtocol.TCP)
    assert len(texts(full)) == 300
    assert not is_truncated(full)
    assert set(texts(response)) < set(texts(full))


def test_omitting_additional_records_does_not_set_tc() -> None:
    """RFC 2181, section 9: omitting additional records does not set TC."""
    book = harness_with(9)
    response = book.query("web.service.consul", "SRV", payload=512)
    assert len(texts(response)) == 9
    assert 0 < len(response.additional) < 9
    assert not is_truncated(response)


def test_truncation_can_be_switched_off() -> None:
    response = harness_with(300, DnsSection(truncate=False)).query("web.service.consul")
    assert 60 < len(texts(response)) < 80
    assert not is_truncated(response)


@pytest.mark.slow
def test_tcp_response_fills_maximum_message_size() -> None:
    book = harness_with(5000)
    query = dns.message.make_query("web.service.consul", "SRV")
    data = book.response_bytes(query, DnsProtocol.TCP)
    response = dns.message.from_wire(data, ignore_trailing=False)
    assert 65_400 < len(data) <= 65_535
    assert not is_truncated(response)
    small = harness_with(700).query("web.service.consul", "SRV", protocol=DnsProtocol.TCP)
    assert len(small.answer[0]) == 700
    # Names beyond the range of a compression pointer get no additional records.
    assert 0 < len(small.additional) < 700


def test_edns() -> None:
    book = harness_with(1)
    assert book.query("web.service.consul", edns=False).edns == -1
    query = dns.message.make_query("web.service.consul", "A", use_edns=0, want_dnssec=True)
    response = dns.message.from_wire(book.response_bytes(query))
    assert (response.edns, response.payload) == (0, 1232)
    assert response.ednsflags & dns.flags.DO
    query = dns.message.make_query("web.service.consul", "A", use_edns=1)
    response = dns.message.from_wire(book.response_bytes(query))
    assert rcode(response) == "BADVERS"
    assert response.edns == 0
    assert not response.answer


def test_classes() -> None:
    book = harness_with(1)
    for record_class in (dns.rdataclass.CH, dns.rdataclass.NONE, dns.rdataclass.ANY):
        query = dns.message.make_query("web.service.consul", "A", rdclass=record_class)
        assert rcode(dns.message.from_wire(book.response_bytes(query))) == "REFUSED"


def test_flags() -> None:
    book = harness_with(1)
    query = dns.message.make_query("web.service.consul", "A", flags=dns.flags.CD | dns.flags.AD)
    response = dns.message.from_wire(book.response_bytes(query))
    assert response.flags == dns.flags.QR | dns.flags.AA | dns.flags.CD


def test_formerr_and_notimp_responses() -> None:
    book = harness_with(1)
    good = dns.message.make_query("web.service.consul", "A", id=0x4321).to_wire()
    answer = book.responder.respond(good + b"x", DnsProtocol.UDP)
    assert answer == bytes.fromhex("4321810100000000") + bytes(4)
    notify = dns.message.make_query("web.service.consul", "SOA", id=0x4321)
    notify.set_opcode(dns.opcode.NOTIFY)
    answer = book.responder.respond(notify.to_wire(), DnsProtocol.UDP)
    assert answer == bytes.fromhex("4321a10400000000") + bytes(4)


def test_a_response_gets_no_answer() -> None:
    book = harness_with(1)
    response = book.query("web.service.consul")
    assert book.responder.respond(response.to_wire(), DnsProtocol.UDP) is None
    assert book.responder.respond(b"short", DnsProtocol.UDP) is None
    assert book.counters.dropped == {DropReason.UNANSWERABLE: 2}


def test_servfail_before_catalog_is_ready() -> None:
    book = DnsHarness(ready=False)
    response = book.query("web.service.consul")
    assert rcode(response) == "SERVFAIL"
    assert [option.to_text() for option in response.options] == ["EDE 14 (Not Ready)"]


def test_stale_answers_have_extended_error() -> None:
    book = harness_with(1)
    assert book.query("web.service.consul").options == ()
    book.clock.now_s += 60
    assert [option.to_text() for option in book.query("web.service.consul").options] == ["EDE 3 (Stale Answer)"]
    nothing = book.query("nope.service.consul")
    assert rcode(nothing) == "NXDOMAIN"
    assert [option.to_text() for option in nothing.options] == ["EDE 19 (Stale NXDOMAIN Answer)"]
    assert book.query("web.service.consul", edns=False).edns == -1
    assert book.query("example.com").options == ()
    assert book.counters.stale == 3


def test_answers_are_cached_until_service_changes() -> None:
    book = harness_with(3)
    book.add_instance("n1", "api", "10.5.0.1")
    for _ in range(10):
        book.query("web.service.consul")
    assert book.counters.plans == 1
    book.add_instance("n1", "api", "10.5.0.2")
    assert texts(book.query("web.service.consul"))
    assert book.counters.plans == 1, "another service's change is none of its business"
    book.add_instance("n1", "web", "10.9.9.9", name="web-9")
    assert "10.9.9.9" in texts(book.query("web.service.consul"))
    book.remove("n1", "web-9")
    assert "10.9.9.9" not in texts(book.query("web.service.consul"))
    book.set_health("n1", "web-0", Health.CRITICAL)
    assert "10.1.0.0" not in texts(book.query("web.service.consul"))
    book.add_node("n1", "10.0.0.77")
    assert texts(book.query("n1.node.consul")) == ["10.0.0.77"]
    book.add_node("n1", "10.0.0.78")
    assert texts(book.query("n1.node.consul")) == ["10.0.0.78"]


def test_answer_cache_is_bounded_and_skips_unknown_names() -> None:
    book = harness_with(3, DnsSection(cached_answers_max=4))
    for number in range(50):
        book.query(f"x{number}.service.consul")
        book.query(f"{number:08x}.addr.consul")
    assert len(book.responder.cached_plans) == 0
    for number in range(20):
        book.add_instance("n1", f"s{number}", "10.0.0.1")
        assert texts(book.query(f"s{number}.service.consul")) == ["10.0.0.1"]
        assert len(book.responder.cached_plans) <= 4


def test_expensive_answer_rebuilds_are_rate_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    book = harness_with(3)
    plain = book.catalogue.endpoints

    def slow(service: str) -> Sequence[Endpoint]:
        book.clock.now_s += 0.02
        return plain(service)

    monkeypatch.setattr(book.catalogue, "endpoints", slow)
    assert len(texts(book.query("web.service.consul"))) == 3
    book.add_instance("n1", "web", "10.9.9.9", name="web-9")
    assert len(texts(book.query("web.service.consul"))) == 3
    book.clock.now_s += 0.02 * PLAN_REUSE_FACTOR
    assert len(texts(book.query("web.service.consul"))) == 4
    assert book.counters.plans == 2


def test_internal_error_is_servfail_and_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    book = harness_with(1)

    def broken(service: str) -> Sequence[Endpoint]:
        raise RuntimeError("a fault of the catalogue")

    monkeypatch.setattr(book.catalogue, "endpoints", broken)
    query = dns.message.make_query("web.service.consul", "A")
    assert rcode(dns.message.from_wire(book.response_bytes(query))) == "SERVFAIL"
    assert "a fault of the catalogue" in caplog.text
    assert book.counters.dropped[DropReason.FAILED] == 1


def test_counters() -> None:
    book = harness_with(1)
    book.query("web.service.consul")
    book.query("web.service.consul", "SRV", protocol=DnsProtocol.TCP)
    book.query("x.service.consul", "TYPE65")
    book.responder.respond(bytes(12), DnsProtocol.UDP)
    assert book.counters.udp_answers == {(1, 0): 1, (0, 3): 1, (0, 1): 1}
    assert book.counters.tcp_answers == {(33, 0): 1}
    assert sum(book.counters.response_counts().values()) == 4
    assert sum(book.counters.seconds.counts) == 4


LABELS = st.lists(
    st.one_of(
        st.sampled_from(
            ["web", "WEB", "blue", "service", "node", "addr", "dc1", "n1", "_web", "_tcp", "0a000001", "ns"]
        ),
        st.text("abc_-1", min_size=1, max_size=6),
    ),
    max_size=6,
)


@pytest.fixture(scope="module")
def busy() -> DnsHarness:
    book = harness_with(40)
    book.add_instance("n1", "web", "target.example.com", name="alias", tags=("blue",))
    book.add_instance("n1", "blue", "web.service.consul", name="blue")
    return book


@given(LABELS, st.sampled_from(["consul", "orrery", "example"]), st.sampled_from(TYPES), st.sampled_from([-1, 0, 1]),
       st.integers(0, 5000), st.sampled_from(DnsProtocol))  # fmt: skip
@settings(max_examples=300, deadline=None)
def test_any_query_gets_parsable_response(
    busy: DnsHarness, labels: list[str], domain: str, record_type: str, edns: int, payload: int, protocol: DnsProtocol
) -> None:
    query = dns.message.make_query(".".join([*labels, domain]), record_type, use_edns=edns, payload=payload)
    data = busy.response_bytes(query, protocol)
    response = dns.message.from_wire(data, ignore_trailing=False)
    assert query.is_response(response)
    assert rcode(response) in ("NOERROR", "NXDOMAIN", "REFUSED", "BADVERS")
    assert (response.edns >= 0) == (edns >= 0)
    if protocol is DnsProtocol.UDP:
        assert len(data) <= (512 if edns < 0 else max(512, min(payload, 1232)))
    negative = not response.answer and rcode(response) in ("NOERROR", "NXDOMAIN")
    assert bool(response.authority) == (negative and not is_truncated(response))


@given(st.binary(max_size=300))
@settings(deadline=None)
def test_arbitrary_bytes_get_parsable_response_or_none(busy: DnsHarness, data: bytes) -> None:
    response = busy.responder.respond(data, DnsProtocol.UDP)
    assert busy.counters.dropped[DropReason.FAILED] == 0
    if response is not None:
        assert response[:2] == data[:2]
        assert dns.message.from_wire(response, ignore_trailing=False).flags & dns.flags.QR


@given(st.integers(0, 2**32), st.data())
@settings(max_examples=200, deadline=None)
def test_mutated_queries_get_an_answer_or_none(busy: DnsHarness, seed: int, data: st.DataObject) -> None:
    query = bytearray(dns.message.make_query("web.service.consul", "SRV", use_edns=0).to_wire())
    source = random.Random(seed)
    for _ in range(data.draw(st.integers(1, 4))):
        query[source.randrange(len(query))] = source.randrange(256)
    response = busy.responder.respond(bytes(query), DnsProtocol.UDP)
    assert busy.counters.dropped[DropReason.FAILED] == 0
    if response is not None:
        assert len(response) <= 1232
