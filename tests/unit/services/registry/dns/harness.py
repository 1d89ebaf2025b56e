"""DNS test helpers: a writable catalog, a manual clock, and queries encoded and decoded independently by dnspython."""

import random
from collections.abc import Mapping

import dns.edns
import dns.flags
import dns.message
import dns.rcode
import dns.rdatatype
from prometheus_client import CollectorRegistry

from runtime.sim import SeededRandomness
from services.registry.catalogue import MemoryCatalogue
from services.registry.dns.config import DnsSection
from services.registry.dns.metrics import DnsCounters, DnsProtocol
from services.registry.dns.responder import DnsResponder
from services.registry.domain import CheckDefinition, CheckKind, CheckState, Health, Instance, RegistryNode, Weights
from services.registry.records import CheckRecord, Key, KeyKind, Record, RecordUpdate
from tests.unit.cluster.pipeline.standalone import new_pipeline


class ManualClock:
    def __init__(self) -> None:
        self.now_s = 1000.0

    def wall_s(self) -> float:
        return self.now_s

    def monotonic_s(self) -> float:
        return self.now_s


class DnsHarness:
    """A registry catalog and a DNS responder that serves it."""

    def __init__(self, config: DnsSection | None = None, *, ready: bool = True) -> None:
        self.clock = ManualClock()
        self.catalogue = MemoryCatalogue(self.clock)
        self.config = config or DnsSection()
        self.counters = DnsCounters()
        self.random = SeededRandomness(random.Random(7))
        self.metrics = CollectorRegistry()
        self.pipeline = new_pipeline(self.metrics, clock=self.clock)
        self.responder = DnsResponder(
            self.pipeline, self.catalogue, self.clock, self.random, self.config, self.counters
        )
        self.revision = 1
        if ready:
            self.catalogue.reset((), self.revision)

    def put(self, key: Key, value: Record | None) -> None:
        self.revision += 1
        self.catalogue.apply([RecordUpdate(key, value, self.revision)], self.revision)

    def add_node(self, name: str, address: str, metadata: Mapping[str, str] | None = None) -> None:
        self.put(Key(KeyKind.NODE, name), RegistryNode(name, address, dict(metadata or {})))

    def add_instance(
        self,
        node: str,
        service: str,
        address: str = "",
        port: int = 80,
        *,
        name: str = "",
        tags: tuple[str, ...] = (),
        weights: Weights | None = None,
    ) -> None:
        identity = name or service
        instance = Instance(node, identity, service, address, port, tags, {}, weights or Weights())
        self.put(Key(KeyKind.INSTANCE, node, identity), instance)

    def remove(self, node: str, name: str) -> None:
        self.put(Key(KeyKind.INSTANCE, node, name), None)

    def set_health(self, node: str, name: str, health: Health) -> None:
        definition = CheckDefinition(f"check:{name}", "check", CheckKind.TTL, name)
        self.put(Key(KeyKind.CHECK, node, definition.id), CheckRecord(definition, CheckState(health)))

    def mark_fresh(self) -> None:
        self.catalogue.record_kv_contact()

    # Queries

    def response_bytes(self, query: dns.message.Message, protocol: DnsProtocol = DnsProtocol.UDP) -> bytes:
        response = self.responder.respond(query.to_wire(), protocol)
        assert response is not None
        return response

    def query(
        self,
        name: str,
        record_type: str = "A",
        *,
        edns: bool = True,
        payload: int = 1232,
        protocol: DnsProtocol = DnsProtocol.UDP,
    ) -> dns.message.Message:
        query = dns.message.make_query(name, record_type, use_edns=0 if edns else -1, payload=payload)
        response = dns.message.from_wire(self.response_bytes(query, protocol), one_rr_per_rrset=False)
        assert query.is_response(response)
        return response


def texts(response: dns.message.Message) -> list[str]:
    """Returns the data of the answer records as text, in order."""
    return [item.to_text() for rrset in response.answer for item in rrset]


def rcode(response: dns.message.Message) -> str:
    return dns.rcode.to_text(response.rcode())


def is_truncated(response: dns.message.Message) -> bool:
    return bool(response.flags & dns.flags.TC)
