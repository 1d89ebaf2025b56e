"""The faults `delay` and `delay-response`."""

import asyncio
from collections.abc import Callable
from functools import partial
from io import BytesIO

from cluster.pipeline.faults.effects import ResponseBacklog
from cluster.pipeline.faults.fault import Fault
from services.gateway.faults.relay import Relay
from services.gateway.faults.support import DELAYED_BYTES_MAX, ProxiedRequest
from services.gateway.proxy.heads import Fields, ResponseHead
from services.gateway.upstreams.body_buffering import HELD_BYTES_MAX

_STEP_BYTES = 256
"""The approximate memory that holding a chunk takes, besides its data."""


class LateRequest(Relay):
    """Buffers a request and forwards it after the delay, even if its client has left since sending all of it.

    A body that is still incomplete then continues as a stream, because its client may be waiting for a response.
    """

    def __init__(self, request: ProxiedRequest, fault: Fault) -> None:
        request.exchange.send_continue()
        super().__init__(request, fault)
        self._body: BytesIO | None = BytesIO()
        """The buffered body, or None once the request has been forwarded or abandoned."""
        self._held_bytes = 0
        self._timeout_timer: asyncio.TimerHandle | None = None

    def begin(self) -> None:
        self.fault.run_late(self._end_delay)
        self.on_request_body(self.exchange)

    async def _end_delay(self) -> None:
        exchange = self.exchange
        if self._body is None:
            return
        # The credential may have been revoked during the delay.
        rejection = None if exchange.authorize_again is None else exchange.authorize_again(exchange)
        if rejection is None:
            self._forward_buffered()
            return
        self._body = None
        self.fault.is_applied = False
        self.on_forwarding_end()
        if self.has_client:
            self.has_client = False
            exchange.respond(rejection)

    def _forward_buffered(self) -> None:
        body, self._body = self._body, None
        if body is not None:
            if body.tell():
                self.forwarded.chunks.append(body.getvalue())
            self.forward()
            if not self.has_client:
                self._poll_timeout()

    def on_request_body(self, exchange: object) -> None:
        if self._body is None:
            super().on_request_body(exchange)
            return
        chunks = self.exchange.chunks
        size = sum(map(len, chunks))
        self._held_bytes += size
        self.proxy.held_bytes += size
        self._body.writelines(chunks)
        chunks.clear()
        is_too_large = max(self._held_bytes, self.exchange.head.length or 0) > DELAYED_BYTES_MAX
        exceeds_proxy_limit = size > 0 and self.proxy.held_bytes > HELD_BYTES_MAX
        if is_too_large or exceeds_proxy_limit:
            self.fault.withdraw()
            self._forward_buffered()

    def cancel(self) -> None:
        if not self.has_client:
            return
        self.has_client = False
        is_delayed = self._body is not None
        is_complete = self.exchange.has_ended
        if is_delayed:
            if not is_complete:
                self._body = None
                self.fault.withdraw()
                self.on_forwarding_end()
            return
        has_fault = self.request.fault is not None
        awaits_response = not self.forwarded.status
        if has_fault and is_complete and awaits_response:
            self._poll_timeout()  # The request continues without its client.
        else:
            self.stop_forwarding()

    def _poll_timeout(self) -> None:
        """Checks the route's timeout, which is otherwise the task of the client's connection."""
        if self.is_congested:
            self.set_upstream_reading(reads=True)
        self.on_timeout()
        if self.is_forwarding:
            self._timeout_timer = asyncio.get_running_loop().call_later(self.forwarded.timeout_s, self._poll_timeout)

    def on_head(self, head: ResponseHead, data: bytes) -> None:
        if not self.has_client:
            self.limit_stream()
        super().on_head(head, data)

    def on_forwarding_end(self) -> None:
        self.proxy.held_bytes -= self._held_bytes
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()


class LateResponse(Relay):
    """Holds a response back for the delay, which starts when its head arrives."""

    def __init__(self, request: ProxiedRequest, fault: Fault) -> None:
        super().__init__(request, fault)
        pause = partial(self.set_upstream_reading, reads=False)
        self._output = ResponseBacklog(pause, self._end_delay, self.exchange.client.disconnect)

    def on_head(self, head: ResponseHead, data: bytes) -> None:
        self._deliver(partial(super().on_head, head, data), len(data))

    def on_data(self, data: bytes) -> None:
        self._deliver(partial(super().on_data, data), len(data))

    def on_end(self, trailers: Fields | None) -> None:
        self._deliver(partial(super().on_end, trailers), 0)

    def _deliver(self, step: Callable[[], None], size: int) -> None:
        self._output.intercept(self.fault)
        self._output.send(step, size + _STEP_BYTES)

    def _end_delay(self) -> None:
        if self.has_client:
            self.set_upstream_reading(reads=not self.exchange.client.is_congested)

    def cancel(self) -> None:
        self._output.cancel()
        super().cancel()
