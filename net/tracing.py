"""Records the spans of sampled requests in a lossy ring buffer.

A server starts a span for a request whose `traceparent` is sampled, and stores it in `CURRENT_TRACE`. Code that serves
the request finds it there and starts child spans, and outgoing gRPC calls name it as their parent. A disabled tracer
starts no spans, reads no clock and draws no random numbers.

Names and attributes must never contain keys, values, request paths, error messages or credentials.
"""

from collections import deque
from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple, TypeAlias

from net.trace_context import CURRENT_TRACE, SAMPLED, TraceContext
from runtime import Clock, Randomness

REQUESTS_PER_SECOND_MAX = 1000
"""Maximum number of requests that a process records per second. Further ones are served without spans."""
BUFFERED_SPANS_MAX = 16_384
"""Capacity of the ring buffer. When it is full, each new span overwrites the oldest."""
_HTTP_METHODS = frozenset({"CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "TRACE"})

Attributes: TypeAlias = dict[str, str | int]


class SpanKind(IntEnum):
    """The role of a span, with OTLP's numbers."""

    INTERNAL = 1
    SERVER = 2
    CLIENT = 3


class FinishedSpan(NamedTuple):
    """A span in the ring buffer. IDs are hexadecimal, and times are readings of the monotonic clock."""

    trace_id: str
    span_id: str
    parent_id: str
    """The ID of the parent span, or empty for the root span of a trace."""
    name: str
    kind: SpanKind
    start_s: float
    end_s: float
    attributes: Attributes
    error: str
    """The type of the failure, such as a status code; empty if the operation succeeded."""


class Span:
    """An operation in progress. It is recorded when it ends."""

    __slots__ = ("_parent_id", "_tracer", "attributes", "context", "has_ended", "kind", "name", "start_s")

    def __init__(self, tracer: "Tracer", parent: TraceContext, name: str, kind: SpanKind) -> None:
        self._tracer = tracer
        self._parent_id = parent.parent_id
        self.start_s = tracer.clock.monotonic_s()
        self.context = TraceContext(parent.trace_id, tracer.random.bytes(8).hex(), parent.flags, parent.state)
        """The trace context to propagate so that other spans become children of this span."""
        self.name = name
        self.kind = kind
        self.attributes: Attributes = {}
        self.has_ended = False

    def start_child(self, name: str, kind: SpanKind = SpanKind.INTERNAL) -> "Span":
        return Span(self._tracer, self.context, name, kind)

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """Returns the gRPC metadata for an outgoing call. It is empty once the span has ended, because background tasks
        inherit the span of the request that started them.
        """
        return () if self.has_ended else self.context.metadata()

    def end(self, error: str = "") -> None:
        """Records the span, as failed if `error` names a type of failure. Later calls do nothing."""
        if not self.has_ended:
            self.has_ended = True
            tracer = self._tracer
            context = self.context
            ids = context.trace_id, context.parent_id, self._parent_id
            end_s = tracer.clock.monotonic_s()
            tracer.record_span(FinishedSpan(*ids, self.name, self.kind, self.start_s, end_s, self.attributes, error))

    def end_with_http_status(self, status: int) -> None:
        """Records the span of an HTTP request. `status` is 0 if the request was cancelled before a response."""
        if not status:
            self.end("cancelled")
            return
        self.attributes["http.response.status_code"] = status
        self.end(str(status) if status >= 500 else "")


class Tracer:
    """The tracer of one process, which rate-limits traces and buffers finished spans for export."""

    def __init__(self, clock: Clock, random: Randomness) -> None:
        self.clock = clock
        self.random = random
        self.is_enabled = False
        """Whether requests are traced. True while the span exporter has a destination to send spans to."""
        self.finished: deque[FinishedSpan] = deque(maxlen=BUFFERED_SPANS_MAX)
        self.on_span: Callable[[], None] = lambda: None
        """A callback that the tracer calls after it adds a span to `finished`."""
        self.dropped_spans = 0
        self.rate_limited_requests = 0
        self._window_end_s = float("-inf")
        self._window_requests = 0

    def start_request_span(self, parent: TraceContext | None, name: str) -> Span | None:
        """Starts the server span of a request, in a new trace if `parent` is None.

        Returns None if the tracer is disabled, the parent is not sampled, or the rate limit is reached.
        """
        if not self.is_enabled or (parent is not None and not parent.flags & SAMPLED):
            return None
        now_s = self.clock.monotonic_s()
        if now_s >= self._window_end_s:
            self._window_end_s = now_s + 1
            self._window_requests = 0
        if self._window_requests >= REQUESTS_PER_SECOND_MAX:
            self.rate_limited_requests += 1
            return None
        self._window_requests += 1
        return Span(self, parent or TraceContext(self.random.bytes(16).hex(), "", SAMPLED), name, SpanKind.SERVER)

    def start_http_request_span(self, parent: TraceContext | None, method: str) -> Span | None:
        """Starts and returns the server span of an HTTP request, named after `method`; None if it is not traced."""
        is_known = method in _HTTP_METHODS
        span = self.start_request_span(parent, method if is_known else "HTTP")
        if span is not None:
            span.attributes["http.request.method"] = method if is_known else "_OTHER"
        return span

    def record_span(self, span: FinishedSpan) -> None:
        if len(self.finished) == BUFFERED_SPANS_MAX:
            self.dropped_spans += 1
        self.finished.append(span)
        self.on_span()


def current_span() -> Span | None:
    """Returns the span of the request that the current task serves, or None if there is none or it has ended."""
    span = CURRENT_TRACE.get()
    return span if type(span) is Span and not span.has_ended else None


def set_operation_name(name: str) -> None:
    """Renames the current span, if any, once a handler has identified the request's operation."""
    if (span := current_span()) is not None:
        span.name = name


def set_http_route(span: Span | None, template: str) -> None:
    """Adds the template of the matched route to the name and the attributes of an HTTP server span, if any."""
    if span is not None:
        span.name = f"{span.name.partition(' ')[0]} {template}"
        span.attributes["http.route"] = template
