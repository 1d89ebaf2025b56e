"""Fault injection, to test how clients handle a slow or failing route."""

import asyncio
from typing import Annotated

import msgspec
from msgspec import Meta

from runtime import Randomness
from services.gateway.proxy.error_codes import INJECTED_FAULT
from services.gateway.proxy.exchange import Exchange, Filter, GatewayResponse


class FaultOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A route's fault injection settings for tests, such as `faults = {delay_ms = 500, delay_share = 0.1}`."""

    delay_ms: Annotated[int, Meta(ge=0, le=600_000)] = 0
    """Milliseconds by which a request is delayed."""
    delay_share: Annotated[float, Meta(ge=0, le=1)] = 1.0
    """Fraction of requests that are delayed."""
    abort_status: Annotated[int, Meta(ge=400, le=599)] = 503
    """The HTTP status code of an injected error response."""
    abort_share: Annotated[float, Meta(ge=0, le=1)] = 0.0
    """The fraction of requests that fail with `abort_status`."""


class FaultFilter(Filter):
    """Delays or fails the configured fractions of requests."""

    def __init__(self, options: FaultOptions, random: Randomness) -> None:
        self._options = options
        self._random = random

    def on_request(self, exchange: Exchange) -> "GatewayResponse | asyncio.Future[GatewayResponse | None] | None":
        options = self._options
        random = self._random
        answer = (
            GatewayResponse(options.abort_status, "injected fault", code=INJECTED_FAULT)
            if random.random() < options.abort_share
            else None
        )
        if not options.delay_ms or random.random() >= options.delay_share:
            return answer
        loop = asyncio.get_running_loop()
        held: asyncio.Future[GatewayResponse | None] = loop.create_future()
        loop.call_later(options.delay_ms / 1000, _end_delay, held, answer)
        return held


def _end_delay(held: "asyncio.Future[GatewayResponse | None]", answer: GatewayResponse | None) -> None:
    if not held.done():  # The client may have disconnected.
        held.set_result(answer)
