"""Forwards a request through a copy of its exchange, so that a fault can separate the client from the upstream."""

import asyncio
from copy import copy

from cluster.pipeline.faults.fault import Fault
from services.gateway.faults.support import ProxiedRequest
from services.gateway.proxy.exchange import Downstream, Responder
from services.gateway.proxy.heads import Fields, ResponseHead

STREAM_WAIT_S = 1.0
"""Seconds that a fault waits for the end of a response that has begun. An event stream may never end."""


class Relay(Responder, Downstream):
    """The `Responder` of a client's exchange, and the `Downstream` of the copy that the route's handler serves.

    It relays both directions unchanged. A subclass overrides the steps below to produce its fault.
    """

    def __init__(self, request: ProxiedRequest, fault: Fault) -> None:
        exchange = request.exchange
        client = exchange.client
        self.proxy = client.proxy
        self.host = client.host
        self.is_trusted = client.is_trusted
        self.certificate_name = client.certificate_name
        self.is_congested = client.is_congested
        self._port = client.port
        self.request = request
        self.fault = fault
        self.exchange = exchange
        self.forwarded = copy(exchange)
        self.forwarded.client = self.forwarded.reply = self
        self.forwarded.chunks = []
        self.has_client = True
        """Whether the client's exchange is in progress. Afterwards its connection may serve another request."""
        self.is_forwarding = False
        """Whether the handler is serving the copy. Afterwards its connection may serve another request."""
        self._head_status = 0
        """The status in the upstream's response head, or 0 until it arrives."""
        self._is_upstream_full = False
        self._is_body_paused = False
        self._stream_timer: asyncio.TimerHandle | None = None

    @property
    def port(self) -> int:
        return self._port

    def start(self) -> None:
        self.exchange.responder = self
        self.begin()
        if self.has_client:
            self.exchange.client.on_responder_assigned()

    def forward(self) -> None:
        """Passes the copy to the route's handler."""
        self._take_body()
        self.forwarded.touched_s = self.proxy.now_s
        self.is_forwarding = True
        self.forwarded.chain.handler.handle(self.forwarded)
        self._update_body_flow()

    def stop_forwarding(self) -> None:
        """Cancels the copy. A callback of the upstream must not call this."""
        if self.is_forwarding:
            self.forwarded.is_disconnected = True
            if self.forwarded.responder is not None:
                self.forwarded.responder.cancel()
            self._finish_forwarding()

    def limit_stream(self) -> None:
        """Calls `on_stream_timeout` unless the response ends soon after the first call. A tunnel never does."""
        if self._stream_timer is None and self.is_forwarding:
            wait_s = 0.0 if self.forwarded.status == 101 else STREAM_WAIT_S
            self._stream_timer = asyncio.get_running_loop().call_later(wait_s, self.on_stream_timeout)

    def set_upstream_reading(self, *, reads: bool) -> None:
        self.is_congested = not reads
        if self.is_forwarding and self.forwarded.responder is not None:
            self.forwarded.touched_s = self.proxy.now_s
            self.forwarded.responder.set_reading(reads=reads)

    def _take_body(self) -> None:
        exchange = self.exchange
        forwarded = self.forwarded
        for chunk in exchange.chunks:
            forwarded.chunks.append(chunk)  # A mirror observes `append`.
        exchange.chunks.clear()
        forwarded.body_bytes = exchange.body_bytes
        forwarded.has_ended = exchange.has_ended
        forwarded.trailers = exchange.trailers

    def _update_body_flow(self) -> None:
        forwarded = self.forwarded
        lacks_reader = forwarded.responder is None and bool(forwarded.chunks) and not forwarded.has_ended
        is_paused = self.is_forwarding and (self._is_upstream_full or lacks_reader)
        if self.has_client and is_paused != self._is_body_paused:
            self._is_body_paused = is_paused
            self.exchange.client.set_body_paused(is_paused)

    def _finish_forwarding(self) -> None:
        self.is_forwarding = False
        if self._stream_timer is not None:
            self._stream_timer.cancel()
        for handler in self.forwarded.chain.watching:
            handler.on_request_end(self.forwarded, self.forwarded.status)
        self.on_forwarding_end()

    # The steps that a fault overrides.

    def begin(self) -> None:
        self.forward()

    def on_head(self, head: ResponseHead, data: bytes) -> None:
        if self.has_client:
            self.exchange.copy_result_of(self.forwarded)
            self.exchange.reply.begin_response(head, data)

    def on_data(self, data: bytes) -> None:
        if self.has_client:
            self.exchange.reply.write(data)

    def on_end(self, trailers: Fields | None) -> None:
        """Handles the end of the upstream's response. `trailers` is None if the response is truncated or missing."""
        if not self.has_client:
            return
        self.has_client = False
        self.exchange.copy_result_of(self.forwarded)
        if self.forwarded.status != self._head_status:  # The status of a gRPC call arrives last.
            self.exchange.status = self.forwarded.status
        if trailers is None:
            self.exchange.reply.abort()
        else:
            self.exchange.reply.end(trailers)

    def on_stream_timeout(self) -> None:
        self.stop_forwarding()

    def on_forwarding_end(self) -> None:
        """Called once when the copy has ended or was cancelled, before any `on_end`."""

    # Called by the client side.

    def on_request_body(self, exchange: object) -> None:
        if not self.is_forwarding:
            self.exchange.chunks.clear()
            return
        self._take_body()
        self.forwarded.touched_s = self.proxy.now_s
        if self.forwarded.responder is not None:
            self.forwarded.responder.on_request_body(self.forwarded)
        self._update_body_flow()

    def set_reading(self, *, reads: bool) -> None:
        self.set_upstream_reading(reads=reads)

    def cancel(self) -> None:
        self.has_client = False
        self.stop_forwarding()

    def on_timeout(self) -> None:
        """Applies the route's timeout to the upstream's own silence, which excludes injected delays."""
        forwarded = self.forwarded
        is_silent = not self.is_congested and self.proxy.now_s - forwarded.touched_s > forwarded.timeout_s
        if self.is_forwarding and is_silent and forwarded.responder is not None:
            forwarded.responder.on_timeout()

    # Called by the handler.

    def send_informational(self, head: ResponseHead) -> None:
        if self.has_client:
            self.exchange.client.send_informational(head)

    def set_body_paused(self, is_held: bool) -> None:
        self._is_upstream_full = is_held
        self._update_body_flow()

    def on_responder_assigned(self) -> None:
        self._update_body_flow()
        if self.is_congested:
            self.set_upstream_reading(reads=False)

    def begin_response(self, head: ResponseHead, data: bytes = b"") -> None:
        if self.is_forwarding:
            self.forwarded.status = self._head_status = head.status
            self.fault.is_applied = head.status < 400
            self.on_head(head, data)

    def write(self, data: bytes) -> None:
        if self.is_forwarding:
            self.exchange.touched_s = self.proxy.now_s
            self.on_data(data)

    def end(self, trailers: Fields = ()) -> None:
        self._end_response(trailers)

    def abort(self) -> None:
        self._end_response(None)

    def _end_response(self, trailers: Fields | None) -> None:
        if self.is_forwarding:
            self.fault.is_applied = 0 < self.forwarded.status < 400
            self._finish_forwarding()
            self._update_body_flow()
            self.on_end(trailers)
