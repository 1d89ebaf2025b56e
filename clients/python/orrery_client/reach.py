"""Resolves a cluster's addresses and TLS settings."""

import os
import ssl
from dataclasses import dataclass
from typing import Unpack

from net.bearer import with_token
from net.http.address import check_address
from runtime import ClientTlsOptions, Clock, Net, Randomness, Stream, StreamFactory
from runtime.real import EventLoopNet, SystemClock, SystemRandomness

GATEWAY = "ORRERY_GATEWAY_URL"
"""The environment variable with the gateway's address, which serves all services."""
_CERTIFICATES = ("ORRERY_CA_FILE", "ORRERY_CERTIFICATE_FILE", "ORRERY_KEY_FILE")


class TlsStreams(EventLoopNet):
    """Connections with TLS."""

    __slots__ = ("_context",)

    def __init__(self, context: ssl.SSLContext) -> None:
        self._context = context

    async def connect(
        self, protocol_factory: StreamFactory, host: str, port: int, **tls: Unpack[ClientTlsOptions]
    ) -> Stream:
        context = tls.get("tls") or self._context
        name = tls.get("server_hostname") or host
        return await super().connect(protocol_factory, host, port, tls=context, server_hostname=name)


@dataclass(frozen=True, slots=True)
class Reach:
    """The addresses of a service, and the network, clock and randomness that its client uses."""

    addresses: tuple[str, ...]
    net: Net
    clock: Clock
    random: Randomness


def reach(address: str | None, variable: str) -> Reach:
    """Parses a comma-separated list of `host:port`, each optionally prefixed with `http://` or `https://`.

    `address` defaults to the environment variable named by `variable`, then to the gateway's address. Raises ValueError
    if the address is missing or invalid.
    """
    text = address or os.environ.get(variable) or os.environ.get(GATEWAY)
    if not text:
        raise ValueError(f'no address: give one, or run eval "$(orrery env)", which sets {variable} and {GATEWAY}')
    authority, certificate, key = (os.environ.get(name) for name in _CERTIFICATES)
    addresses = []
    is_secure = False
    for each in text.split(","):
        scheme, has_scheme, rest = each.strip().rpartition("://")
        if scheme not in ("", "http", "https"):
            raise ValueError(f"{each.strip()!r}: an address must start with http://, https:// or the host")
        is_secure |= scheme == "https" or (not has_scheme and bool(authority))
        addresses.append(check_address(rest.rstrip("/")))
    net = EventLoopNet()
    if is_secure:
        context = ssl.create_default_context(cafile=authority)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Certificates that release 0.4 issued fail this check.
        context.set_alpn_protocols(["h2"])
        if certificate and key:
            context.load_cert_chain(certificate, key)
        net = TlsStreams(context)
    return Reach(
        tuple(addresses), with_token(net, os.environ.get("ORRERY_TOKEN", "")), SystemClock(), SystemRandomness()
    )
