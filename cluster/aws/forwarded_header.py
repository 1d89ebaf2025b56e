"""The header with which a node or the gateway passes the client's address to an AWS port.

Bucket policies, login limits and the audit log depend on that address, so the header is authenticated with the cluster
key. It carries no identity: the owner of the API verifies the client's own signature.

An injected fault must reach the client unchanged, and must not look like a failure of the owner. The owner alone asks
the injector. If a request has FORWARDED_HEADER, the owner reports its fault in the response's FAULT_HEADER:

    DROPPED     Sent with status 502 and no body, instead of closing the connection. The sender closes the client's
                connection without a response.
    INJECTED    Added to the response of any other fault. The sender removes the header and relays the response. If the
                body ends early, it relays the part that has arrived, and then closes the client's connection.

In both cases, the sender neither retries the request nor counts the response against the owner's health. The sender
also has the rule, so it adds its own `FaultInjector.longest_delay_s` to its timeouts when it sends a request.
"""

from collections.abc import Sequence
from enum import StrEnum
from hashlib import blake2b
from hmac import compare_digest

FORWARDED_HEADER = "x-orrery-forwarded"
NO_BUCKET_HEADER = "x-orrery-no-bucket"
"""Marks the response to a request with `Hop.IF_BUCKET` that names no existing bucket."""
FAULT_HEADER = "x-orrery-fault"
DROPPED = "dropped"
INJECTED = "injected"
"""The values of FAULT_HEADER."""


class Hop(StrEnum):
    """The instruction for the port that receives a forwarded request."""

    LAST = "last"
    """Serve the request with the port's own API. This prevents loops."""
    ANY_API = "any"
    """Treat the request like a client's, because the sender has not identified its API."""
    IF_BUCKET = "bucket"
    """Serve the request with S3 if its bucket exists."""


_HOPS = {hop.value: hop for hop in Hop}


class ForwardedHeader:
    """Writes and verifies the header's value, `HOP PEER MAC`. The MAC also covers the request target."""

    def __init__(self, keys: Sequence[bytes] = ()) -> None:
        """Creates the codec for the cluster keys. Without keys, no address is trusted."""
        self._macs = [blake2b(key=key, digest_size=16, person=b"aws-forwarded") for key in keys]

    def encode(self, hop: Hop, peer: str, target: str) -> str:
        claim = f"{hop} {peer}"
        return f"{claim} {_sign(self._macs[0], claim, target) if self._macs else '-'}"

    def decode(self, value: str, target: str) -> tuple[Hop, str]:
        """Returns the hop and the client's `host:port`. An unverified header gives no address, and is the last hop."""
        claim, _, signature = value.rpartition(" ")
        name, _, peer = claim.partition(" ")
        hop = _HOPS.get(name, Hop.LAST)
        if not self._macs:
            return hop, ""
        if signature.isascii() and any(compare_digest(_sign(mac, claim, target), signature) for mac in self._macs):
            return hop, peer
        return Hop.LAST, ""


def _sign(keyed: blake2b, claim: str, target: str) -> str:
    mac = keyed.copy()
    mac.update(f"{claim}\n{target}".encode())
    return mac.hexdigest()
