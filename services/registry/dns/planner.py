"""Builds the answer plan for a name and type from the catalogue. It is read-only and never blocks."""

from collections.abc import Sequence
from ipaddress import ip_address

from net.http.address import split_address
from runtime import Clock
from services.registry.catalogue import MemoryCatalogue
from services.registry.dns import wire
from services.registry.dns.answer_plan import (
    EMPTY,
    NAME_ERROR,
    REFUSAL,
    AnswerPlan,
    AnswerRecord,
    Dependencies,
    NameSuffixes,
    address_records,
    cumulative_weights,
    host_name_weights,
    srv_records,
)
from services.registry.dns.config import DnsSection
from services.registry.dns.names import (
    BuiltinNameKind,
    IpAddressName,
    NameParser,
    NodeName,
    ParsedName,
    ReverseName,
    ServiceName,
    ascii_lower,
    node_name,
    parse_host,
    parse_ip,
)
from services.registry.domain import Health, RegistryNode
from services.registry.interface import Endpoint, WatchTopic, WatchTopicKind

CNAME_ADDRESSES_MAX = 8
"""Maximum number of address records sent with a CNAME whose target is in this server's domain."""
VALUE_ONLY_PREFIX = "rfc1035-"
"""The prefix of metadata keys whose TXT records contain only the value, as in Consul."""
TEXTS_MAX = 64

REFRESH_S = 3600
RETRY_S = 600
EXPIRE_S = 86_400
"""The SOA refresh, retry and expire timers in seconds. They have no effect without zone transfers."""

REVERSE_TABLE_AGE_S_MAX = 1.0
"""Maximum age of the reverse lookup table. Rebuilding it scans the whole catalogue, and failover does not use PTR
records.
"""
REVERSE_NAMES_MAX = 16
"""The maximum number of names in a reverse (PTR) lookup. On a laptop, all services share one address."""

_ALL = WatchTopic(WatchTopicKind.ALL)
_NODES = WatchTopic(WatchTopicKind.NODES)
_SERVER = b"\x02ns"
_MAILBOX = b"\x0ahostmaster"
_ADDRESS_BYTES = {wire.TYPE_A: 4, wire.TYPE_AAAA: 16}
_CNAME_QUERY_TYPES = frozenset({wire.TYPE_A, wire.TYPE_AAAA, wire.TYPE_CNAME})
"""The query types that return a CNAME for an address that is a host name."""


class AnswerPlanner:
    """Computes the DNS records that answer a query from the service catalogue."""

    def __init__(self, catalogue: MemoryCatalogue, clock: Clock, config: DnsSection) -> None:
        self._catalogue = catalogue
        self._config = config
        self._name_parser = NameParser(
            tuple(wire.encode_name(domain).lower() for domain in config.domains), config.datacenter
        )
        self._parents = NodeParentDomains(catalogue)
        self._reverse = ReverseDnsTable(catalogue, clock)
        self._datacenter = wire.encode_name(ascii_lower(config.datacenter)).removesuffix(wire.ROOT)
        self._server_ips = _server_ips(config)

    def plan(self, name: bytes, record_type: int, *, is_stale: bool) -> tuple[AnswerPlan, int]:
        """Returns the records that answer a lower-case wire-format name, and the byte length of its domain suffix."""
        parsed, domain_bytes = self._name_parser.parse(name)
        if record_type in wire.TRANSFER_TYPES:
            return REFUSAL, domain_bytes
        domain = name[len(name) - domain_bytes :]
        return self._plan_name(parsed, name, domain, record_type, is_stale=is_stale, follow=True), domain_bytes

    def is_plan_valid(self, plan: AnswerPlan) -> bool:
        """Returns whether a cached plan is still valid. O(its dependencies)."""
        revision_of = self._catalogue.last_change_revision
        return all(revision_of(topic) == revision for topic, revision in plan.dependencies)

    def soa_record(self, name_bytes: int, domain_bytes: int, *, is_stale: bool) -> bytes:
        """Returns the domain's SOA record, for a query name of `name_bytes` bytes that ends in that domain."""
        # RFC 2308, section 3: both its TTL and its minimum field give the negative caching time.
        ttl_s = self._effective_ttl_s(self._config.negative_ttl_s, is_stale)
        domain = wire.compression_pointer(wire.HEADER_BYTES + name_bytes - domain_bytes)
        serial = self._catalogue.last_change_revision(_ALL) & 0xFFFF_FFFF
        timers = (serial, REFRESH_S, RETRY_S, EXPIRE_S, ttl_s)
        return domain + wire.soa_record(_SERVER + domain, _MAILBOX + domain, timers, ttl_s)

    def _effective_ttl_s(self, ttl_s: int, is_stale: bool) -> int:
        return min(ttl_s, self._config.stale_ttl_s) if is_stale else ttl_s

    def _plan_name(
        self, parsed: ParsedName, name: bytes, domain: bytes, record_type: int, *, is_stale: bool, follow: bool
    ) -> AnswerPlan:
        """Plans the answer for a parsed name. With `follow`, a CNAME includes the addresses of its target."""
        node_ttl_s = self._effective_ttl_s(self._config.node_ttl_s, is_stale)
        match parsed:
            case ServiceName():
                return self._plan_service(parsed, name, domain, record_type, is_stale=is_stale, follow=follow)
            case NodeName(node):
                return self._plan_node(node, name, record_type, node_ttl_s, is_stale=is_stale, follow=follow)
            case IpAddressName(ip):
                return AnswerPlan(wire.RCODE_NOERROR, _address_records((ip.packed,), record_type, node_ttl_s))
            case BuiltinNameKind.SERVER:
                return AnswerPlan(wire.RCODE_NOERROR, _address_records(self._server_ips, record_type, node_ttl_s))
            case BuiltinNameKind.APEX:
                return self._plan_apex(name, record_type, node_ttl_s, is_stale=is_stale)
            case ReverseName(ip):
                return self._plan_ptr(ip.packed, record_type, node_ttl_s)
            case BuiltinNameKind.BETWEEN:
                return EMPTY
            case BuiltinNameKind.NOTHING:
                return NAME_ERROR
            case BuiltinNameKind.FOREIGN:
                return REFUSAL

    # Services

    def _plan_service(
        self, parsed: ServiceName, name: bytes, domain: bytes, record_type: int, *, is_stale: bool, follow: bool
    ) -> AnswerPlan:
        revision_of = self._catalogue.last_change_revision
        topic = WatchTopic(WatchTopicKind.SERVICE, parsed.service)
        dependencies: Dependencies = ((topic, revision_of(topic)),)
        healthy = [endpoint for endpoint in self._catalogue.endpoints(parsed.service) if self._is_servable(endpoint)]
        endpoints = [endpoint for endpoint in healthy if _has_tag(endpoint, parsed.tag)] if parsed.tag else healthy
        if not endpoints:
            return EMPTY if _is_empty_non_terminal(parsed, healthy) else NAME_ERROR
        ttl_s = self._effective_ttl_s(self._config.get_service_ttl_s(parsed.service), is_stale)
        choices: Sequence[AnswerRecord] = ()
        has_aliases = False
        if record_type == wire.TYPE_SRV:
            choices = srv_records(endpoints, self._name_suffixes(domain), ttl_s)
        elif record_type in wire.ADDRESS_TYPES:
            choices = address_records(endpoints, _ADDRESS_BYTES[record_type], ttl_s)
        elif record_type == wire.TYPE_ANY:
            # RFC 8482, section 4.1: respond with one of the available RRsets.
            choices = address_records(endpoints, _ADDRESS_BYTES[wire.TYPE_A], ttl_s)
            if not choices:
                choices = address_records(endpoints, _ADDRESS_BYTES[wire.TYPE_AAAA], ttl_s)
        is_unanswered_any = record_type == wire.TYPE_ANY and not choices
        if record_type in _CNAME_QUERY_TYPES or is_unanswered_any:
            aliases = [
                self._cname_record(host, weight, name, record_type, ttl_s, is_stale=is_stale, follow=follow)
                for host, weight in host_name_weights(endpoints).items()
                if host.lower() != name
            ]
            has_aliases = bool(aliases)
            if aliases:
                choices = [*choices, *aliases]
            if any(self._is_served_name(choice.record[choice.target_at :]) for choice in aliases):
                # The alias's target can change independently.
                dependencies = ((_ALL, revision_of(_ALL)),)
        return AnswerPlan(
            wire.RCODE_NOERROR,
            choices,
            may_be_partial=True,
            has_aliases=has_aliases,
            weights=cumulative_weights(choices),
            dependencies=dependencies,
            is_kept=True,
        )

    def _is_servable(self, endpoint: Endpoint) -> bool:
        health = endpoint.health
        return health is Health.PASSING or (health is Health.WARNING and not self._config.only_passing)

    def _name_suffixes(self, domain: bytes) -> NameSuffixes:
        rest = self._datacenter + domain
        return NameSuffixes(node=b"\x04node" + rest, address=b"\x04addr" + rest)

    def _is_served_name(self, host: bytes) -> bool:
        parsed, _ = self._name_parser.parse(host.lower())
        return parsed is not BuiltinNameKind.FOREIGN

    def _cname_record(
        self, host: bytes, weight: int, name: bytes, record_type: int, ttl_s: int, *, is_stale: bool, follow: bool
    ) -> AnswerRecord:
        """Builds a CNAME, with its target's addresses if this server serves the target (RFC 1034, section 4.3.2)."""
        following: tuple[bytes, ...] = ()
        if follow and record_type in wire.ADDRESS_TYPES:
            target = host.lower()
            parsed, domain_bytes = self._name_parser.parse(target)
            if isinstance(parsed, ServiceName | NodeName | IpAddressName) or parsed is BuiltinNameKind.SERVER:
                domain = target[len(target) - domain_bytes :]
                plan = self._plan_name(parsed, target, domain, record_type, is_stale=is_stale, follow=False)
                addresses = [choice for choice in plan.choices[:CNAME_ADDRESSES_MAX] if not choice.is_alias]
                owner_bytes = len(wire.QUESTION_POINTER)
                following = tuple(address.record[owner_bytes:] for address in addresses)
        record = wire.QUESTION_POINTER + wire.encode_name_record(wire.TYPE_CNAME, host, ttl_s)
        target_at = len(wire.QUESTION_POINTER) + wire.TARGET_OFFSET
        return AnswerRecord(record, weight, target_at, following=following, is_alias=True)

    # Nodes

    def _plan_node(
        self, folded: str, name: bytes, record_type: int, ttl_s: int, *, is_stale: bool, follow: bool
    ) -> AnswerPlan:
        view = self._catalogue.node(folded)
        if view is None:
            return EMPTY if self._parents.is_parent_domain(folded) else NAME_ERROR
        node = view.node
        revision_of = self._catalogue.last_change_revision
        topic = WatchTopic(WatchTopicKind.NODE, folded)
        dependencies: Dependencies = ((topic, revision_of(topic)),)
        ip = parse_ip(node.address)
        host = parse_host(node.address)
        accepts_cname = record_type in _CNAME_QUERY_TYPES or record_type == wire.TYPE_ANY
        choices: tuple[AnswerRecord, ...] = ()
        has_aliases = False
        if record_type == wire.TYPE_TXT:
            choices = _txt_records(node, ttl_s)
        elif ip is not None:
            choices = _address_records((ip,), record_type, ttl_s)
        elif accepts_cname and host is not None and host.lower() != name:
            choices = (self._cname_record(host, 1, name, record_type, ttl_s, is_stale=is_stale, follow=follow),)
            has_aliases = True
            if self._is_served_name(host):
                dependencies = ((_ALL, revision_of(_ALL)),)
        return AnswerPlan(wire.RCODE_NOERROR, choices, has_aliases=has_aliases, dependencies=dependencies, is_kept=True)

    # The zone apex and reverse lookups

    def _plan_apex(self, name: bytes, record_type: int, ttl_s: int, *, is_stale: bool) -> AnswerPlan:
        if record_type in (wire.TYPE_SOA, wire.TYPE_ANY):
            record = self.soa_record(len(name), len(name), is_stale=is_stale)
            return AnswerPlan(wire.RCODE_NOERROR, (AnswerRecord(record),))
        if record_type == wire.TYPE_NS:
            server_name = _SERVER + wire.QUESTION_POINTER
            record = wire.QUESTION_POINTER + wire.encode_name_record(wire.TYPE_NS, server_name, ttl_s)
            addresses = tuple(wire.address_record(ip, ttl_s) for ip in self._server_ips)
            target_at = len(wire.QUESTION_POINTER) + wire.TARGET_OFFSET
            return AnswerPlan(wire.RCODE_NOERROR, (AnswerRecord(record, target_at=target_at, additional=addresses),))
        return EMPTY

    def _plan_ptr(self, packed: bytes, record_type: int, ttl_s: int) -> AnswerPlan:
        """Plans PTR records. Refuses addresses that are not in the catalogue, so that resolvers try another server."""
        names = self._reverse.names(packed)
        if not names:
            return REFUSAL
        if record_type not in (wire.TYPE_PTR, wire.TYPE_ANY):
            return REFUSAL
        domain = wire.encode_name(self._config.domains[0])
        suffixes = {"node": b"\x04node" + self._datacenter + domain, "service": b"\x07service" + domain}
        targets = [node_name(name, suffixes[kind]) for kind, name in names]
        choices = [
            AnswerRecord(wire.QUESTION_POINTER + wire.encode_name_record(wire.TYPE_PTR, target, ttl_s))
            for target in targets
            if target is not None
        ]
        return AnswerPlan(wire.RCODE_NOERROR, choices) if choices else REFUSAL


def _address_records(ips: tuple[bytes, ...], record_type: int, ttl_s: int) -> tuple[AnswerRecord, ...]:
    if record_type == wire.TYPE_ANY and ips:
        size = len(ips[0])
    elif record_type in _ADDRESS_BYTES:
        size = _ADDRESS_BYTES[record_type]
    else:
        return ()
    return tuple(AnswerRecord(wire.QUESTION_POINTER + wire.address_record(ip, ttl_s)) for ip in ips if len(ip) == size)


def _txt_records(node: RegistryNode, ttl_s: int) -> tuple[AnswerRecord, ...]:
    records = []
    for key, value in sorted(node.metadata.items())[:TEXTS_MAX]:
        text = value if key.startswith(VALUE_ONLY_PREFIX) else f"{key}={value}"
        records.append(AnswerRecord(wire.QUESTION_POINTER + wire.txt_record(text, ttl_s)))
    return tuple(records)


def _has_tag(endpoint: Endpoint, tag: str) -> bool:
    return any(ascii_lower(instance_tag) == tag for instance_tag in endpoint.instance.tags)


def _is_empty_non_terminal(parsed: ServiceName, healthy: list[Endpoint]) -> bool:
    """Returns whether the name is an empty non-terminal: the parent of a dotted tag or of an RFC 2782 service name."""
    if not parsed.tag:
        return parsed.service.startswith("_")
    end = f".{parsed.tag}"
    return any(ascii_lower(tag).endswith(end) for endpoint in healthy for tag in endpoint.instance.tags)


def _server_ips(config: DnsSection) -> tuple[bytes, ...]:
    """Returns the name server's distinct addresses in binary form, without wildcard addresses."""
    hosts = config.addresses or [split_address(address)[0] for address in config.listen]
    packed = [ip.packed for ip in map(ip_address, hosts) if not ip.is_unspecified]
    return tuple(dict.fromkeys(packed))


class ReverseDnsTable:
    """The nodes and services at each address, rebuilt from the catalogue at most once a second."""

    def __init__(self, catalogue: MemoryCatalogue, clock: Clock) -> None:
        self._catalogue = catalogue
        self._clock = clock
        self._names: dict[bytes, dict[tuple[str, str], None]] = {}
        self._index = 0
        """The catalogue revision from which the table was built, or 0 before the first build."""
        self._built_at_s = 0.0

    def names(self, packed: bytes) -> list[tuple[str, str]]:
        """Returns the `("node", name)` and `("service", name)` pairs for a binary IP address, nodes first.

        O(1), except for an O(instances) rebuild at most once a second.
        """
        index = self._catalogue.last_change_revision(_ALL)
        now_s = self._clock.monotonic_s()
        may_rebuild = not self._index or now_s - self._built_at_s >= REVERSE_TABLE_AGE_S_MAX
        if index != self._index and may_rebuild:
            self._rebuild()
            self._index = index
            self._built_at_s = now_s
        return list(self._names.get(packed, ()))

    def _rebuild(self) -> None:
        self._names = {}
        views = self._catalogue.nodes()
        for view in views:
            self._add(view.node.address, "node", view.node.name)
        for view in views:
            for instance in view.instances:
                # The part before a dot would be parsed as a tag, so such a name would not resolve.
                if instance.address and "." not in instance.service:
                    self._add(instance.address, "service", instance.service)

    def _add(self, address: str, kind: str, name: str) -> None:
        packed = parse_ip(address)
        if packed is not None:
            names = self._names.setdefault(packed, {})
            if len(names) < REVERSE_NAMES_MAX:
                names[kind, name] = None


class NodeParentDomains:
    """The empty non-terminals above node names, such as `example.net` for the node `host.example.net`."""

    def __init__(self, catalogue: MemoryCatalogue) -> None:
        self._catalogue = catalogue
        self._parents: set[str] = set()
        self._index = 0

    def is_parent_domain(self, name: str) -> bool:
        """Returns whether `name` is a parent domain of a node's name. O(1), or O(nodes) after a node changes."""
        index = self._catalogue.last_change_revision(_NODES)
        if index != self._index:
            self._index = index
            self._parents = set()
            for view in self._catalogue.nodes():
                rest = ascii_lower(view.node.name)
                while "." in rest:
                    rest = rest.partition(".")[2]
                    self._parents.add(rest)
        return name in self._parents
