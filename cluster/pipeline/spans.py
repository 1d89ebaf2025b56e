"""The interceptor that names the server span of each traced request."""

from cluster.pipeline.core import ClientRequest, Interceptor
from cluster.pipeline.outcomes import FAILED
from net.tracing import Span, Tracer


class SpanNames(Interceptor):
    """Names a request's span after its operation. Spans never contain resources or error messages."""

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer

    def on_finish(self, request: ClientRequest) -> None:
        if request.span is not None:
            _name_span(request.span, request)

    def record_root_span(self, request: ClientRequest) -> None:
        """Records a finished request without a span as a new trace, if the process exports spans."""
        if request.span is None and (span := self._tracer.start_request_span(None, "")) is not None:
            request.span = span
            span.start_s = request.started_s
            _name_span(span, request)
            span.end((request.code or FAILED) if request.outcome == FAILED else "")


def _name_span(span: Span, request: ClientRequest) -> None:
    operation = request.operation
    span.name = operation.span_name
    span.attributes["orrery.protocol"] = operation.protocol.name
    span.attributes["orrery.operation"] = operation.name
    if operation.route:
        span.attributes["http.route"] = operation.route
