"""Hedging: an unusually slow request is also sent to a second server, and the first successful response wins."""

import asyncio

from net.resilience import HedgeDelay
from services.gateway.proxy.exchange import Exchange, Handler, Responder
from services.gateway.proxy.heads import ResponseHead
from services.gateway.proxy.upstream import Upstream
from services.gateway.upstreams.request_copy import DISCARD_SINK, DiscardSink, ExchangeCopy


class HedgingHandler:
    """The hedging `Handler` of one route. `HedgeDelay` determines when to hedge."""

    def __init__(self, share: float, upstream: Upstream, handler: Handler) -> None:
        self.delay = HedgeDelay(share)
        self.handler = handler
        self.upstream = upstream

    def handle(self, exchange: Exchange) -> None:
        if exchange.is_upgrade or not self.upstream.is_retryable(exchange):
            self.handler.handle(exchange)
        else:
            _HedgedRequest(self, exchange)


class _HedgedRequest(Responder):
    """A request with up to two concurrent attempts. It is the `Responder` of the original exchange."""

    def __init__(self, hedge: HedgingHandler, exchange: Exchange) -> None:
        self._hedge = hedge
        self._exchange = exchange
        self._running: list[ExchangeCopy] = []
        self._clock = exchange.client.proxy.clock
        self._begun_s = self._clock.monotonic_s()
        exchange.responder = self
        self._timer = asyncio.get_running_loop().call_later(hedge.delay.delay_s, self._send_hedge)
        self._send_attempt(ExchangeCopy(exchange, exchange.client))

    def _send_attempt(self, copy: ExchangeCopy) -> None:
        self._running.append(copy)
        copy.reply = _AttemptSink(self, copy)
        self._hedge.handler.handle(copy)

    def _send_hedge(self) -> None:
        first = self._running[0]
        if self._hedge.upstream.try_acquire_hedge(first):
            second = ExchangeCopy(self._exchange, self._exchange.client)
            second.tried = first.tried
            self._send_attempt(second)

    def on_response_start(self, copy: ExchangeCopy, head: ResponseHead, data: bytes) -> None:
        """Accepts the first response, unless it is a 5xx and the other attempt is still running."""
        copy.status = head.status
        if head.status >= 500 and len(self._running) > 1:
            self._running.remove(copy)
            copy.reply = DISCARD_SINK
            if copy.spans is not None:
                copy.spans.end_attempt(copy, status=head.status)
            return
        self._timer.cancel()
        self._hedge.delay.record_latency(self._clock.monotonic_s() - self._begun_s)
        for other in self._running:
            if other is not copy:
                other.cancel()
        self._running = [copy]
        exchange = self._exchange
        exchange.copy_result_of(copy)
        copy.reply = exchange.reply
        copy.reply.begin_response(head, data)

    # Called by the client side.

    def set_reading(self, *, reads: bool) -> None:
        for copy in self._running:
            if copy.responder is not None:
                copy.responder.set_reading(reads=reads)

    def cancel(self) -> None:
        self._timer.cancel()
        for copy in self._running:
            copy.cancel()

    def on_timeout(self) -> None:
        # Only the copies record activity.
        self._exchange.touched_s = max(copy.touched_s for copy in self._running)
        if self._exchange.client.proxy.now_s - self._exchange.touched_s > self._exchange.timeout_s:
            for copy in tuple(self._running):
                if copy.responder is not None:
                    copy.responder.on_timeout()


class _AttemptSink(DiscardSink):
    """The `ResponseSink` of one attempt of a hedged request, used until the response starts."""

    def __init__(self, race: _HedgedRequest, copy: ExchangeCopy) -> None:
        self._race = race
        self._copy = copy

    def begin_response(self, head: ResponseHead, data: bytes = b"") -> None:
        self._race.on_response_start(self._copy, head, data)
