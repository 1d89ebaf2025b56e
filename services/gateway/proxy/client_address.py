"""Determines a request's original client address, scheme and host.

Forwarding headers from trusted proxies are used and passed to the servers, extended with this hop. Those from any other
peer are dropped.
"""

import re
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import NamedTuple

from net.http.address import parse_ip
from net.http.fields import CACHE_KEY_BYTES_MAX, is_host
from services.gateway.proxy.heads import DESTINATION, Fields
from structures.memoize import memoize

PREFIX = b"x-forwarded-prefix"
OUTGOING_FORWARDING_HEADERS = frozenset(
    {b"forwarded", b"via", b"x-forwarded-for", b"x-forwarded-host", b"x-forwarded-proto", b"x-real-ip", PREFIX}
)
"""The forwarding headers that this gateway sends to servers."""
_SCHEMES = {b"http": "http", b"https": "https", b"ws": "http", b"wss": "https"}
_UNKNOWN = b"unknown"
_PAIR = re.compile(rb'(for|host|proto)=(?:"([^"]*)"|([^";,\s]*))', re.IGNORECASE)


class OriginalClient(NamedTuple):
    """The original client, as reported by trusted proxies."""

    address: str
    """The client's address without a port; empty if trusted proxies report none."""
    scheme: str
    """The client's scheme: `http` or `https`."""
    host: bytes
    """The requested host, including any port."""
    prefix: bytes
    """The path prefix that trusted proxies removed from the client's original request."""
    lines: bytes
    """The CRLF-terminated forwarding headers to send to upstream servers, excluding X-Forwarded-Prefix."""


def parse_host_header(host: str) -> str:
    """Returns the name in a Host header, in lower case and without the port."""
    host = host.lower()
    return host.partition("]")[0] + "]" if host.startswith("[") else host.partition(":")[0].rstrip(".")


@lru_cache(maxsize=4096)
def client_from_peer_address(peer: str, host: bytes, scheme: str, version: bytes) -> OriginalClient:
    """Returns the original client of a request that came directly from `peer`. `version` is its HTTP version."""
    address = _normalize_ip(peer)
    elements = _forwarded_element(address, host, scheme)
    lines = _forwarding_header_lines([address.encode() or _UNKNOWN], elements, address, host, scheme, version)
    return OriginalClient(address, scheme, host, b"", lines)


def resolve_original_client(
    peer: str, host: bytes, scheme: str, version: bytes, forwarding_headers: Fields, trusts: Callable[[str], bool]
) -> OriginalClient:
    """Returns the original client of a trusted proxy's request, as given by its `forwarding_headers`."""
    find = (
        _resolve_proxied_client
        if sum(len(value) for _, value in forwarding_headers) <= CACHE_KEY_BYTES_MAX
        else _resolve_proxied_client.__wrapped__
    )
    return find(peer, host, scheme, version, tuple(forwarding_headers), trusts)


def _weigh_proxied_client(_peer: str, _host: bytes, _scheme: str, _version: bytes, headers: Fields, _: object) -> int:
    """Estimates the bytes of a cache entry. The result repeats the host, of up to 260 bytes, for each hop."""
    values = b",".join([value for _name, value in headers])
    return 4 * len(values) + 320 * (values.count(b",") + 4)


@memoize(1024, weigh=_weigh_proxied_client)
def _resolve_proxied_client(
    peer: str, host: bytes, scheme: str, version: bytes, forwarding_headers: Fields, trusts: Callable[[str], bool]
) -> OriginalClient:
    headers: dict[bytes, bytes] = {}
    for name, value in forwarding_headers:
        headers[name] = headers[name] + b", " + value if name in headers else value
    pairs = [(name.lower(), quoted or plain) for name, quoted, plain in _PAIR.findall(headers.get(b"forwarded", b""))]
    first = dict(reversed(pairs))
    scheme = _SCHEMES.get((_first_value(headers, b"x-forwarded-proto") or first.get(b"proto", b"")).lower(), scheme)
    named = _first_value(headers, b"x-forwarded-host") or first.get(b"host", b"")
    host = named if is_host(named) else host
    prefix = b"".join(value.rstrip(b"/") for name, value in forwarding_headers if name == PREFIX)
    # Prefer X-Forwarded-For: most proxies set only that, and pass on a client's forged Forwarded header.
    forwarded = headers.get(b"forwarded", b"") if b"x-forwarded-for" not in headers else b""
    nodes = [value for name, value in pairs if name == b"for"]
    hops = nodes if forwarded else [hop.strip() for hop in headers.get(b"x-forwarded-for", b"").split(b",")]
    if hops == [b""]:
        hops = []
    # Each proxy appends its peer, so read from the end up to the first untrusted address. Earlier entries may have been
    # forged by the client.
    address = last = _normalize_ip(peer)
    for hop in reversed(hops):
        address = _normalize_ip(hop.decode("latin-1"))
        if not address or not trusts(address):
            break
    earlier = (
        [forwarded]
        if forwarded
        else [_forwarded_element(_normalize_ip(hop.decode("latin-1")), host, scheme) for hop in hops]
    )
    elements = b", ".join((*earlier, _forwarded_element(last, host, scheme)))
    lines = _forwarding_header_lines([*hops, last.encode() or _UNKNOWN], elements, address, host, scheme, version)
    others = (
        b"%b: %b\r\n" % field
        for field in forwarding_headers
        if field[0] not in OUTGOING_FORWARDING_HEADERS and field[0] != DESTINATION
    )
    return OriginalClient(address, scheme, host, prefix, lines + b"".join(others))


def _first_value(told: dict[bytes, bytes], name: bytes) -> bytes:
    return told.get(name, b"").partition(b",")[0].strip()


def _forwarded_element(address: str, host: bytes, scheme: str) -> bytes:
    """Returns the `Forwarded` element of one hop (RFC 7239). Servers differ in which element they read, so all have the
    same host and protocol.
    """
    node = b'"[%b]"' % address.encode() if ":" in address else address.encode() or _UNKNOWN
    quoted = host.replace(b"\\", b"").replace(b'"', b"")
    return b'for=%b;host="%b";proto=%b' % (node, quoted, scheme.encode())


def _forwarding_header_lines(
    hops: Sequence[bytes], elements: bytes, address: str, host: bytes, scheme: str, version: bytes
) -> bytes:
    real = b"x-real-ip: %b\r\n" % address.encode() if address else b""
    return (
        b"x-forwarded-for: %b\r\nx-forwarded-host: %b\r\nx-forwarded-proto: %b\r\nforwarded: %b\r\n%bvia: %b orrery\r\n"
    ) % (b", ".join(hops), host, scheme.encode(), elements, real, version)


@memoize(4096, weigh=len)
def _normalize_ip(hop: str) -> str:
    """Returns an entry's IP address without its port, unmapping IPv4-mapped addresses. Empty if it is invalid."""
    if hop.startswith("["):
        hop = hop[1:].partition("]")[0]
    elif hop.count(":") == 1:
        hop = hop.partition(":")[0]
    try:
        return str(parse_ip(hop))
    except ValueError:
        return ""
