"""Buffers request bodies of unknown length for servers that require Content-Length.

CGI and WSGI applications receive a length or no body (RFC 3875, 4.1.2). They reject a chunked body with 400 or 411, or
treat it as empty.
"""

from io import BytesIO

from services.gateway.limits.in_flight import RETRY_AFTER_HEADERS
from services.gateway.proxy.exchange import Exchange, GatewayResponse, Handler, ObservingHandler, Responder

HELD_BYTES_MAX = 256 * 1024 * 1024
"""Maximum total bytes of request bodies that a process buffers. Requests beyond this limit receive 503."""


class BodyBufferingHandler(ObservingHandler):
    """Buffers a request body of unknown length, so that the upstream receives a Content-Length."""

    def __init__(self, bytes_max: int, handler: Handler) -> None:
        self._bytes_max = bytes_max
        self._handler = handler
        self._held: dict[Exchange, _BufferedBody] = {}

    def handle(self, exchange: Exchange) -> None:
        if exchange.has_body and exchange.head.length is None:
            held = self._held[exchange] = _BufferedBody(self._bytes_max, self._handler)
            held.begin(exchange)
        else:
            self._handler.handle(exchange)

    def on_request_end(self, exchange: Exchange, status: int) -> None:
        held = self._held.pop(exchange, None)
        if held is not None:
            # Released only now, because a slow server may leave the bytes in its connection's write buffer.
            exchange.client.proxy.held_bytes -= held.size


class _BufferedBody(Responder):
    """The `Responder` of a request until its body is complete. `BodyBufferingHandler.on_request_end` releases it."""

    def __init__(self, bytes_max: int, handler: Handler) -> None:
        self._bytes_max = bytes_max
        self._handler = handler
        self._body = BytesIO()  # A list of one-byte chunks would take forty times the memory.
        self.size = 0

    def begin(self, exchange: Exchange) -> None:
        exchange.responder = self
        exchange.send_continue()
        exchange.client.on_responder_assigned()
        self.on_request_body(exchange)

    def on_request_body(self, exchange: Exchange) -> None:
        proxy = exchange.client.proxy
        size = sum(map(len, exchange.chunks))
        self.size += size
        proxy.held_bytes += size
        if self.size > self._bytes_max:
            exchange.respond(
                GatewayResponse(413, f"a body without Content-Length may have {self._bytes_max} bytes here")
            )
        elif proxy.held_bytes > HELD_BYTES_MAX:
            exchange.respond(
                GatewayResponse(503, "too many bodies without Content-Length are being buffered", RETRY_AFTER_HEADERS)
            )
        else:
            self._body.writelines(exchange.chunks)
            exchange.chunks.clear()
            if exchange.has_ended:
                exchange.head = exchange.head.with_content_length(self.size)
                exchange.has_body = self.size > 0
                if exchange.has_body:
                    exchange.chunks.append(self._body.getvalue())
                exchange.responder = None
                self._handler.handle(exchange)
