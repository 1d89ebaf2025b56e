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
    if host.startswith("["):  # An IPv6 address.
        address, _, _ = host.partition("]")
        return address + "]"
    name, _, _ = host.partition(":")
    return name.rstrip(".")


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
    is_cacheable = sum(len(value) for _, value in forwarding_headers) <= CACHE_KEY_BYTES_MAX
    resolve = _resolve_proxied_client if is_cacheable else _resolve_proxied_client.__wrapped__
    return resolve(peer, host, scheme, version, tuple(forwarding_headers), trusts)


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
    forwarded = headers.get(b"forwarded", b"")
    parameters = [(name.lower(), quoted or plain) for name, quoted, plain in _PAIR.findall(forwarded)]
    first_parameters = dict(reversed(parameters))
    reported_scheme = _first_value(headers, b"x-forwarded-proto") or first_parameters.get(b"proto", b"")
    scheme = _SCHEMES.get(reported_scheme.lower(), scheme)
    reported_host = _first_value(headers, b"x-forwarded-host") or first_parameters.get(b"host", b"")
    if is_host(reported_host):
        host = reported_host
    prefix = b"".join(value.rstrip(b"/") for name, value in forwarding_headers if name == PREFIX)
    # Prefer X-Forwarded-For: most proxies set only that, and pass on a client's forged Forwarded header.
    uses_forwarded = bool(forwarded) and b"x-forwarded-for" not in headers
    if uses_forwarded:
        hops = [value for name, value in parameters if name == b"for"]
    else:
        hops = [hop.strip() for hop in headers.get(b"x-forwarded-for", b"").split(b",")]
    if hops == [b""]:
        hops = []
    # Each proxy appends its peer, so read from the end up to the first untrusted address. Earlier entries may have been
    # forged by the client.
    peer_address = _normalize_ip(peer)
    address = peer_address
    for hop in reversed(hops):
        address = _normalize_ip(hop.decode("latin-1"))
        if not address or not trusts(address):
            break
    if uses_forwarded:
        elements = [forwarded]
    else:
        elements = [_forwarded_element(_normalize_ip(hop.decode("latin-1")), host, scheme) for hop in hops]
    elements.append(_forwarded_element(peer_address, host, scheme))
    hops.append(peer_address.encode() or _UNKNOWN)
    lines = _forwarding_header_lines(hops, b", ".join(elements), address, host, scheme, version)
    other_lines = (
        b"%b: %b\r\n" % (name, value)
        for name, value in forwarding_headers
        if name not in OUTGOING_FORWARDING_HEADERS and name != DESTINATION
    )
    return OriginalClient(address, scheme, host, prefix, lines + b"".join(other_lines))


def _first_value(headers: dict[bytes, bytes], name: bytes) -> bytes:
    first, _, _ = headers.get(name, b"").partition(b",")
    return first.strip()


def _forwarded_element(address: str, host: bytes, scheme: str) -> bytes:
    """Returns the `Forwarded` element of one hop (RFC 7239). Servers differ in which element they read, so all have the
    same host and protocol.
    """
    node = address.encode() or _UNKNOWN
    if ":" in address:
        node = b'"[%b]"' % node
    quoted = host.replace(b"\\", b"").replace(b'"', b"")
    return b'for=%b;host="%b";proto=%b' % (node, quoted, scheme.encode())


def _forwarding_header_lines(
    hops: Sequence[bytes], elements: bytes, address: str, host: bytes, scheme: str, version: bytes
) -> bytes:
    real_ip_line = b"x-real-ip: %b\r\n" % address.encode() if address else b""
    return (
        b"x-forwarded-for: %b\r\nx-forwarded-host: %b\r\nx-forwarded-proto: %b\r\nforwarded: %b\r\n%bvia: %b orrery\r\n"
    ) % (b", ".join(hops), host, scheme.encode(), elements, real_ip_line, version)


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
