"""The faults that lose a response or a part of it: `drop-response`, `error-after` and `partial`."""

import asyncio

from cluster.pipeline.faults.effects import InjectedDrop, InjectedError, lose_response
from cluster.pipeline.faults.fault import Fault
from services.gateway.faults.relay import Relay
from services.gateway.faults.support import ProxiedRequest
from services.gateway.http2.grpc import CONTENT_TYPE
from services.gateway.limits.in_flight import RETRY_AFTER_HEADERS
from services.gateway.proxy.error_codes import INJECTED_FAULT
from services.gateway.proxy.exchange import GatewayResponse
from services.gateway.proxy.heads import Fields, ResponseHead

MEASURED_BYTES_MAX = 1 << 20
"""The number of bytes of a body without a length that `partial` buffers in order to find its middle."""
_REASON = "injected fault"


def injected_error(fault: Fault) -> GatewayResponse:
    """Returns the response of `error` or `error-after`."""
    status = int(fault.code)
    return GatewayResponse(status, _REASON, RETRY_AFTER_HEADERS if status == 429 else (), code=INJECTED_FAULT)


class LostResponse(Relay):
    """Discards the response, and then closes the client's connection or responds with an error.

    It waits for the end of the response, because a server may abandon its work if the request is cancelled.
    """

    def on_head(self, head: ResponseHead, data: bytes) -> None:
        # A gRPC server may send its headers before it processes the call, so only data starts the wait for its end.
        content_type = head.get(b"content-type") or b""
        if data or not content_type.startswith(CONTENT_TYPE):
            self.limit_stream()

    def on_data(self, data: bytes) -> None:
        self.limit_stream()

    def on_stream_timeout(self) -> None:
        self.stop_forwarding()
        self.on_end(None)

    def on_end(self, trailers: Fields | None) -> None:
        if not self.has_client:
            return
        self.has_client = False
        self.exchange.copy_result_of(self.forwarded)
        try:
            lose_response(self.fault)
        except InjectedError:
            self.exchange.respond(injected_error(self.fault))
        except InjectedDrop:
            self.request.dropped_status = self.forwarded.status
            self.exchange.error_code = ""  # The metrics count the codes of the errors that clients receive.
            self.exchange.client.disconnect()


class TruncatedResponse(Relay):
    """Delivers the head and the first half of the body, and then fails like a server that has died."""

    def __init__(self, request: ProxiedRequest, fault: Fault) -> None:
        super().__init__(request, fault)
        self._left_bytes = 0
        """The number of bytes that the client will still get, if the body has a length."""
        self._buffered: bytearray | None = None
        """A body without a length, until it is cut."""

    def on_head(self, head: ResponseHead, data: bytes) -> None:
        if head.length is None:
            self._buffered = bytearray()
        elif head.length:
            self._left_bytes = head.length // 2
        else:
            self.fault.withdraw()
        super().on_head(head, b"")
        if data:
            self.on_data(data)

    def on_data(self, data: bytes) -> None:
        if self._buffered is not None:
            self._buffered += data
            self.limit_stream()
            if len(self._buffered) >= MEASURED_BYTES_MAX:
                self._cut()
            return
        if part := data[: self._left_bytes]:
            self._left_bytes -= len(part)
            super().on_data(part)
        if not self._left_bytes:
            self._cut()

    def on_stream_timeout(self) -> None:
        self._cut()

    def on_end(self, trailers: Fields | None) -> None:
        if self._buffered:
            self._cut()
        elif self._buffered is not None:
            self.fault.withdraw()
        super().on_end(trailers)

    def _cut(self) -> None:
        body, self._buffered = self._buffered, None
        half = bytes(body[: len(body) // 2]) if body else b""
        if half:
            super().on_data(half)
        if not self.has_client:
            return
        self.has_client = False
        asyncio.get_running_loop().call_soon(self.stop_forwarding)
        exchange = self.exchange
        exchange.error_code = INJECTED_FAULT
        exchange.error_reason = _REASON
        if exchange.version == b"2":
            exchange.reply.abort()
        else:
            exchange.client.disconnect()  # Unlike an abort, this delivers the first half.
