"""Assigns each request the ID that its upstream request, its response and its access log line share.

A well-formed X-Request-Id from the client is kept, as with Envoy's `preserve_external_request_id`: replacing it would
break the client's own correlation, and any signature that covers the header. Other requests get a new UUIDv7.

The ID is added to a response only as it is written to the client, so a cached or coalesced response carries the ID of
the request that receives it.
"""

import re

from runtime import Clock, Randomness
from services.gateway.proxy.exchange import Exchange
from services.gateway.proxy.heads import REQUEST_ID
from structures.ids import Uuid7Generator

_WELL_FORMED = re.compile(rb"[A-Za-z0-9._:+/=@|-]{1,128}").fullmatch


class RequestIds:
    """Assigns request IDs: keeps a client's well-formed X-Request-Id, or else generates a UUIDv7."""

    def __init__(self, clock: Clock, random: Randomness) -> None:
        self._next = Uuid7Generator(clock.wall_s, random.bytes).next

    def assign(self, exchange: Exchange) -> None:
        """Keeps a valid X-Request-Id or generates one, and sets it in the exchange's ID and header lines."""
        head = exchange.head
        lines = head.lines
        if head.may_have_request_id:
            values = head.get_all(REQUEST_ID)
            if len(values) == 1 and _WELL_FORMED(values[0]):
                exchange.request_id = exchange.reply_id = values[0]
                exchange.lines = lines
                return
            kept = (line for line in lines.splitlines(keepends=True) if line.partition(b":")[0].lower() != REQUEST_ID)
            lines = b"".join(kept)
        exchange.request_id = exchange.reply_id = request_id = self._next().encode()
        # The line comes first, so that `http2.heads.encode_request` can cache the encoding of the others.
        exchange.lines = b"".join((b"x-request-id: ", request_id, b"\r\n", lines))
