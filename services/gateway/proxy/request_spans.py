"""The gateway's spans: a server span for each sampled request, and a client span for each upstream attempt.

Each attempt rewrites the parent ID in `traceparent`, so that the upstream's spans become children of the attempt.
"""

from net.trace_context import parse_trace_context
from net.tracing import Span, SpanKind, Tracer, set_http_route
from services.gateway.proxy.exchange import Exchange

_TRACEPARENT = b"traceparent"
_OTLP_GRPC_PREFIX = b"/opentelemetry.proto.collector."
_OTLP_HTTP_PATHS = (b"/v1/traces", b"/v1/metrics", b"/v1/logs")
_SPAN_ID_DIGITS = 16
_GOLDEN_RATIO_FRACTION = 0.6180339887498949


class RequestSampler:
    """Selects the requests to trace. A valid `traceparent` decides; other requests are sampled by ratio."""

    def __init__(self, tracer: Tracer, ratio: float) -> None:
        self.tracer = tracer
        self.ratio = ratio
        self._phase = 0.0

    def start(self, exchange: Exchange) -> None:
        """Sets `exchange.spans` if the request is sampled."""
        parent = None
        if _TRACEPARENT in exchange.lines.lower():
            values = [value for name, value in exchange.head.fields if name == _TRACEPARENT]
            parent = parse_trace_context(values[0].decode("latin-1")) if len(values) == 1 else None
        if parent is None:
            # This sequence is evenly distributed without random numbers. Unlike a counter, it has no period that a
            # client's request pattern could match.
            self._phase = (self._phase + _GOLDEN_RATIO_FRACTION) % 1
            if self._phase >= self.ratio:
                return
        if exchange.target.startswith(_OTLP_GRPC_PREFIX) or exchange.target.endswith(_OTLP_HTTP_PATHS):
            return  # Tracing an export would produce more spans to export.
        span = self.tracer.start_http_request_span(parent, exchange.method.decode("latin-1"))
        if span is not None:
            exchange.spans = RequestSpans(span, exchange)


class RequestSpans:
    """The spans of one request. The copies of its exchange, such as a hedged request, share the instance."""

    def __init__(self, span: Span, exchange: Exchange) -> None:
        self.server_span = span
        self._attempts: dict[Exchange, Span] = {}
        self._line_prefix = b""
        """The `traceparent` header sent upstream, up to the parent ID; empty if the header must not be changed."""
        if not _is_traceparent_signed(exchange):
            value = span.metadata()[0][1].encode()
            exchange.set_header(_TRACEPARENT, value)
            self._line_prefix = b"%b: 00-%b-" % (_TRACEPARENT, span.context.trace_id.encode())

    def start_attempt(self, exchange: Exchange, upstream: str) -> None:
        """Starts the client span of one upstream request attempt, and makes it the parent of the upstream's spans."""
        if self.server_span.has_ended:
            return
        span = self._attempts[exchange] = self.server_span.start_child(f"attempt {upstream}", SpanKind.CLIENT)
        span.attributes["orrery.gateway.upstream"] = upstream
        span.attributes["orrery.gateway.attempt"] = exchange.attempts
        # The line is missing if the route removes or replaces the header.
        if self._line_prefix and self._line_prefix in exchange.lines:
            before, prefix, after = exchange.lines.rpartition(self._line_prefix)
            exchange.lines = before + prefix + span.context.parent_id.encode() + after[_SPAN_ID_DIGITS:]

    def end_attempt(self, exchange: Exchange, *, status: int = 0, error: str = "") -> None:
        """Ends the exchange's current attempt, if any, with an `error` or with the upstream's `status`."""
        span = self._attempts.pop(exchange, None)
        if span is None:
            return
        if exchange.server:
            span.attributes["server.address"] = exchange.server
        if status:
            span.end_with_http_status(status)
        else:
            span.end(error)

    def end(self, exchange: Exchange) -> None:
        """Ends the request's span and the spans of its unfinished upstream attempts."""
        for each in tuple(self._attempts):
            if each.error_reason or (each is not exchange and exchange.error_reason and not each.status):
                self.end_attempt(each, error="aborted")  # The gateway generated the response, as after a deadline.
            else:
                self.end_attempt(each, status=each.status, error="" if exchange.status else "cancelled")
        if exchange.upstream_target:
            set_http_route(self.server_span, exchange.chain.path)
        self.server_span.end_with_http_status(exchange.status)


def _is_traceparent_signed(exchange: Exchange) -> bool:
    """Returns whether a request signature, such as AWS Signature Version 4, lists `traceparent` as a signed header."""
    signatures = (exchange.header(b"authorization"), exchange.header(b"signature-input"), exchange.target)
    return any(_TRACEPARENT in signature for signature in signatures if signature)
