"""Mapping between HTTP headers and call metadata, as in grpc-gateway.

`Authorization` becomes `authorization`; `Grpc-Metadata-X` becomes `x`; standard HTTP headers become
`grpcgateway-<name>`; the peer and the requested host become `x-forwarded-for` and `x-forwarded-host`. Other headers are
dropped. In responses, initial metadata `x` becomes `Grpc-Metadata-X`.
"""

import binascii
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote

from net.http import Headers
from net.rpc.grpc.metadata import Datum, Pairs, parse_timeout_s
from structures.memoize import memoize

_PREFIX = "grpc-metadata-"
_PERMANENT = frozenset(
    (
        "accept", "accept-charset", "accept-language", "accept-ranges", "authorization", "cache-control",
        "content-type", "cookie", "date", "expect", "from", "host", "if-match", "if-modified-since", "if-none-match",
        "if-schedule-tag-match", "if-unmodified-since", "max-forwards", "origin", "pragma", "referer", "user-agent",
        "via", "warning",
    )
)  # fmt: skip
TRACE_FIELDS = frozenset(("traceparent", "tracestate"))
"""W3C trace context headers, which pass through unchanged because gRPC servers expect these names."""


class HeaderError(ValueError):
    """An HTTP header cannot be converted to gRPC metadata."""


class Peer(NamedTuple):
    """The address of the client."""

    host: str
    """The client's host, or empty if unknown."""
    name: str


@lru_cache(maxsize=1024)
def parse_peer(address: str) -> Peer:
    """Parses a client's `host:port`."""
    host, _, port = address.rpartition(":")
    if not host:
        return Peer("", "unknown")
    if host.startswith("["):
        return Peer(host[1:-1], f"ipv6:%5B{host[1:-1]}%5D:{port}")
    return Peer(host, f"ipv4:{host}:{port}")


class CallParameters(NamedTuple):
    """The call parameters derived from a request's headers."""

    metadata: Pairs
    timeout_s: float | None
    """The `Grpc-Timeout` in seconds, or None if absent."""


def _weigh_headers(headers: Headers, _: str) -> int:
    """Estimates the bytes of the headers and of the metadata that is copied from them."""
    return sum([3 * (len(name) + len(value)) + 300 for name, value in headers.fields])


@memoize(1024, weigh=_weigh_headers)
def parse_call_parameters(headers: Headers, client: str) -> CallParameters:
    """Returns the gRPC metadata and timeout for a request's headers; `client` is the client's host. Raises HeaderError
    for an invalid timeout or invalid base64.
    """
    return CallParameters(_headers_to_metadata(headers, client), _parse_timeout_s(headers))


def _headers_to_metadata(headers: Headers, client: str) -> Pairs:
    pairs: list[Datum] = []
    host = ""
    forwarded: list[str] = []
    for name, value in headers:
        if name == "authorization":
            pairs.append(("authorization", value))
        if name in _PERMANENT:
            pairs.append((f"grpcgateway-{name}", value))
        elif name in TRACE_FIELDS:
            pairs.append((name, value))
        elif name.startswith(_PREFIX) and len(name) > len(_PREFIX):
            key = name[len(_PREFIX) :]
            pairs.append((key, _decode_binary_metadata(key, value) if key.endswith("-bin") else value))
        elif name == "x-forwarded-for":
            forwarded.append(value)
        elif name == "x-forwarded-host":
            host = value
        if name == "host" and not host:
            host = value
    if host:
        pairs.append(("x-forwarded-host", host))
    if client:
        forwarded.append(client)
    if forwarded:
        pairs.append(("x-forwarded-for", ", ".join(forwarded)))
    return tuple(pairs)


def _parse_timeout_s(headers: Headers) -> float | None:
    value = headers.get("grpc-timeout")
    if value is None:
        return None
    try:
        return parse_timeout_s(value.encode("latin-1"))
    except ValueError:
        raise HeaderError(f"invalid grpc-timeout: {value}") from None


def metadata_to_headers(metadata: Iterable[Datum]) -> list[tuple[str, str]]:
    """Converts initial metadata to response headers. Text that is not valid in a header is percent-encoded."""
    fields = []
    for key, value in metadata:
        if isinstance(value, bytes):
            text = binascii.b2a_base64(value, newline=False).decode("ascii").rstrip("=")
        else:
            text = value if value.isascii() and value.isprintable() else quote(value)
        fields.append((f"grpc-metadata-{key}", text))
    return fields


def _decode_binary_metadata(key: str, value: str) -> bytes:
    plain = value.rstrip("=")
    try:
        return binascii.a2b_base64(plain + "=" * (-len(plain) % 4), strict_mode=True)
    except ValueError:
        raise HeaderError(f"invalid value of binary metadata {key}") from None
