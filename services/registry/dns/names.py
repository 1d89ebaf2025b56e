"""Parses query names, and builds the names of addresses and nodes. The scheme is Consul's, parsed from the right:

    [<tag>.]<service>.service[.<datacenter>].<domain>        instances of a service
    _<service>._<tag or tcp>.service[.<datacenter>].<domain> the same in RFC 2782 syntax
    <node>.node[.<datacenter>].<domain>                      a node
    <hex>.addr[.<datacenter>].<domain>                       a hex-encoded address, used as an SRV target
    ns.<domain>                                              the name server
    <address>.in-addr.arpa, <address>.ip6.arpa               reverse lookup

Tags and node names may contain dots. All names are parsed in lower case.
"""

from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TypeAlias

from services.registry.dns.wire import NAME_BYTES_MAX, ROOT, encode_name, join_name, split_name

IP: TypeAlias = IPv4Address | IPv6Address

_SERVICE = b"service"
_NODE = b"node"
_ADDRESS = b"addr"
_KINDS = frozenset({_SERVICE, _NODE, _ADDRESS})
_ANY_TAG = frozenset({"tcp", "udp"})
"""The protocol labels that may take a service tag's position in a DNS name. They match all instances."""
_IN_ADDR = (b"in-addr", b"arpa")
_IP6 = (b"ip6", b"arpa")
_IPV4_OCTETS = 4
_IPV4_HEX_DIGITS = 8
_IPV6_HEX_DIGITS = 32
_HEX_DIGITS = frozenset("0123456789abcdef")
CACHE_ENTRIES_MAX = 16_384
"""The capacity of each cache of parsed addresses and names. An entry takes about 300 bytes."""


@dataclass(frozen=True, slots=True)
class ServiceName:
    """A parsed DNS name that selects a service's instances: those with `tag`, or all if it is empty."""

    service: str
    tag: str


@dataclass(frozen=True, slots=True)
class NodeName:
    """A parsed DNS name that refers to a registry node."""

    node: str


@dataclass(frozen=True, slots=True)
class IpAddressName:
    """A name that encodes an IP address."""

    ip: IP


@dataclass(frozen=True, slots=True)
class ReverseName:
    """A DNS name for the reverse (PTR) lookup of an IP address."""

    ip: IP


class BuiltinNameKind(Enum):
    """The kinds of DNS name that the server answers without a lookup in the service catalogue."""

    APEX = "apex"
    """The zone apex: the registry's DNS domain itself."""
    SERVER = "server"
    """The name server itself, `ns.<domain>`."""
    BETWEEN = "between"
    """An empty non-terminal: a name with no records but with descendants. It must not return NXDOMAIN (RFC 8020)."""
    NOTHING = "nothing"
    """A name within the registry's DNS domain that cannot exist."""
    FOREIGN = "foreign"
    """A name outside the registry's DNS domain."""


ParsedName: TypeAlias = ServiceName | NodeName | IpAddressName | ReverseName | BuiltinNameKind


class NameParser:
    """Parses query names within the served domains."""

    def __init__(self, domains: tuple[bytes, ...], datacenter: str) -> None:
        """Initializes a parser for names under `domains` (wire format, lower case). The longest match wins."""
        self._domains = sorted((tuple(split_name(domain)) for domain in domains), key=len, reverse=True)
        self._datacenter = datacenter.lower().encode()

    def parse(self, name: bytes) -> tuple[ParsedName, int]:
        """Parses a lower-case wire-format name. Returns what it queries and the byte length of its domain suffix."""
        labels = split_name(name)
        for domain in self._domains:
            domain_start = len(labels) - len(domain)
            if domain_start >= 0 and tuple(labels[domain_start:]) == domain:
                # Each label has a length byte, and a zero byte ends the name.
                domain_bytes = sum(map(len, domain)) + len(domain) + 1
                return self._parse_in_domain(labels[:domain_start]), domain_bytes
        return _parse_reverse_name(labels), 0

    def _parse_in_domain(self, labels: list[bytes]) -> ParsedName:
        if not labels:
            return BuiltinNameKind.APEX
        if labels == [b"ns"]:
            return BuiltinNameKind.SERVER
        # The datacenter may come last, also as `dc1.dc`. A service or node can still have the same name.
        if labels[-1] == b"dc" and len(labels) > 1 and labels[-2] == self._datacenter:
            labels = labels[:-1]
        elif labels == [b"dc"]:
            return BuiltinNameKind.BETWEEN
        if labels[-1] == self._datacenter:
            labels = labels[:-1]
            if not labels:
                return BuiltinNameKind.BETWEEN
        kind = labels[-1]
        rest = labels[:-1]
        if kind not in _KINDS:
            return BuiltinNameKind.NOTHING
        if not rest:
            return BuiltinNameKind.BETWEEN
        try:
            texts = [label.decode() for label in rest]
        except UnicodeDecodeError:
            return BuiltinNameKind.NOTHING
        if kind == _SERVICE:
            return _parse_service_name(texts)
        if kind == _NODE:
            return NodeName(".".join(texts))
        return _parse_address_name(texts)


def _parse_service_name(labels: list[str]) -> ParsedName:
    if len(labels) == 2:
        service_label, tag_label = labels
        is_rfc_2782 = service_label[0] == "_" and tag_label[0] == "_"
        service = service_label[1:]
        if is_rfc_2782 and service:
            tag = tag_label[1:]
            return ServiceName(service, "" if tag in _ANY_TAG else tag)
    return ServiceName(labels[-1], ".".join(labels[:-1]))


def _parse_address_name(labels: list[str]) -> ParsedName:
    if len(labels) != 1:
        return BuiltinNameKind.NOTHING
    digits = labels[0]
    has_address_length = len(digits) in (_IPV4_HEX_DIGITS, _IPV6_HEX_DIGITS)
    if not has_address_length or not _HEX_DIGITS.issuperset(digits):
        return BuiltinNameKind.NOTHING
    packed = bytes.fromhex(digits)
    return IpAddressName(IPv4Address(packed) if len(packed) == 4 else IPv6Address(packed))


def _parse_reverse_name(labels: list[bytes]) -> ParsedName:
    """Parses a reverse name (RFC 1035, section 3.5; RFC 3596, section 2.5). Only complete addresses are served, not
    their parent zones.
    """
    zone = tuple(labels[-2:])
    parts = labels[:-2]
    try:
        if zone == _IN_ADDR and len(parts) == _IPV4_OCTETS:
            dotted = b".".join(reversed(parts)).decode("ascii")
            return ReverseName(IPv4Address(dotted))
        has_ipv6_length = len(parts) == _IPV6_HEX_DIGITS
        if zone == _IP6 and has_ipv6_length and all(len(part) == 1 for part in parts):
            digits = b"".join(reversed(parts)).decode("ascii")
            return ReverseName(IPv6Address(bytes.fromhex(digits)))
    except ValueError:
        pass
    return BuiltinNameKind.FOREIGN


@lru_cache(CACHE_ENTRIES_MAX)
def parse_ip(text: str) -> bytes | None:
    """Returns an IP address as 4 or 16 bytes, or None for a host name or an address with an IPv6 zone."""
    try:
        ip = ip_address(text)
    except ValueError:
        return None
    return None if "%" in text else ip.packed


@lru_cache(CACHE_ENTRIES_MAX)
def parse_host(text: str) -> bytes | None:
    """Returns a host name in wire format, or None if it is invalid."""
    try:
        name = encode_name(text)
    except ValueError:
        return None
    return name if len(name) > 1 else None


@lru_cache(CACHE_ENTRIES_MAX)
def node_name(node: str, suffix: bytes) -> bytes | None:
    """Returns the DNS name `<node><suffix>` in wire format, or None if that is not a valid name."""
    try:
        if not _fits_name_limit(node, suffix):
            return None
        labels = [label.encode() for label in node.split(".")]
        return join_name(labels).removesuffix(ROOT) + suffix
    except ValueError:
        return None


def _fits_name_limit(node: str, suffix: bytes) -> bool:
    # Each dot becomes a length byte, and the first label needs one more.
    node_bytes = len(node.encode("utf-8", "replace")) + 1
    return node_bytes + len(suffix) <= NAME_BYTES_MAX


def synthetic_name_for_address(packed: bytes, suffix: bytes) -> bytes:
    """Returns `<hex><suffix>` in wire format, a synthetic name for an address."""
    digits = packed.hex().encode()
    return bytes((len(digits),)) + digits + suffix


def ascii_lower(text: str) -> str:
    """Lowercases only ASCII letters, as DNS does (RFC 4343)."""
    return text.lower() if text.isascii() else text.encode("utf-8", "replace").lower().decode()
