"""Propagation of trace context from an incoming call to the outgoing calls made while serving it.

It implements W3C Trace Context (Recommendation of 23 November 2021), sections 3.2 and 3.3, in gRPC metadata. If the
process records the call (see `net.tracing`), its span is the parent of the outgoing calls. Otherwise the context is
forwarded unchanged (section 4.3), so upstream and downstream tracers still see one trace.
"""

import re
import sys
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Protocol

TRACEPARENT = "traceparent"
TRACESTATE = "tracestate"
XRAY_HEADER = "x-amzn-trace-id"
"""The header in which instrumented AWS SDKs send their context instead of `traceparent`."""
SAMPLED = 0x01
"""The trace flag with which a caller asks for its request to be recorded."""
OPENTELEMETRY_API = "opentelemetry.trace"
"""The module that holds an application's current span. It is used only if the application has imported it."""
STATE_BYTES_MAX = 512
"""Maximum size of `tracestate` (W3C Trace Context, 3.3.1.5). A longer one is dropped; the trace is kept."""

_TRACEPARENT = re.compile(r"([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?").fullmatch
_VERSION = "00"
_INVALID_VERSION = "ff"


@dataclass(frozen=True, slots=True)
class TraceContext:
    """A position in a distributed trace."""

    trace_id: str
    """The trace ID: 32 hexadecimal digits, not all zeros."""
    parent_id: str
    """The ID of the caller's span: 16 hexadecimal digits, not all zeros."""
    flags: int = 0
    """The W3C trace flags. Bit 0 (sampled) means that the caller may have recorded the trace."""
    state: str = ""
    """The W3C `tracestate` value: opaque vendor-specific data."""

    def metadata(self) -> tuple[tuple[str, str], ...]:
        parent = (TRACEPARENT, f"{_VERSION}-{self.trace_id}-{self.parent_id}-{self.flags:02x}")
        return (parent, (TRACESTATE, self.state)) if self.state else (parent,)


class TraceParent(Protocol):
    """The parent of outgoing calls: a `TraceContext`, or a span that this process records."""

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """Returns the gRPC metadata that propagates the trace."""


CURRENT_TRACE: ContextVar[TraceParent | None] = ContextVar("CURRENT_TRACE", default=None)
"""The trace of the call that the current task is serving. Orrery's channels send it with every call."""
current_trace = CURRENT_TRACE.get
"""A function that returns the current task's trace context, or None. It is fast enough for hot paths."""


def parse_trace_context(traceparent: str, tracestate: str = "") -> TraceContext | None:
    """Parses a trace context. Returns None, rather than raising, if it is invalid.

    For a later format version, only the known fields are read (section 3.2.2.1).
    """
    match = _TRACEPARENT(traceparent)
    if match is None:
        return None
    version, trace_id, parent_id, flags, more = match.groups()
    if version == _INVALID_VERSION or (version == _VERSION and more):
        return None
    if not trace_id.strip("0") or not parent_id.strip("0"):
        return None
    return TraceContext(trace_id, parent_id, int(flags, 16), tracestate if len(tracestate) <= STATE_BYTES_MAX else "")


def parse_xray_context(header: str) -> TraceContext | None:
    """Parses a header such as `Root=1-5759e988-bd862e3fe1be46a994272793;Parent=53995c3f42cd8ad8;Sampled=1`.

    Returns None if it is invalid or has no parent.
    """
    fields = {}
    for part in header[:STATE_BYTES_MAX].split(";"):
        name, _, value = part.strip().partition("=")
        fields[name] = value
    version, _, trace_id = fields.get("Root", "").partition("-")
    flags = SAMPLED if fields.get("Sampled") == "1" else 0
    parent = f"{_VERSION}-{trace_id.replace('-', '', 1)}-{fields.get('Parent')}-{flags:02x}"
    return parse_trace_context(parent.lower()) if version == "1" else None


def application_trace_context() -> TraceContext | None:
    """Returns the context of the application's current OpenTelemetry span, or None if there is none.

    A span that has ended is ignored, because a client's background tasks inherit the span in which they were started.
    """
    # Another thread may be in the middle of importing the module.
    get_current_span = getattr(sys.modules.get(OPENTELEMETRY_API), "get_current_span", None)
    if get_current_span is None:
        return None
    span = get_current_span()
    context = span.get_span_context()
    if not context.is_valid or getattr(span, "end_time", None) is not None:
        return None
    state = context.trace_state.to_header() if context.trace_state else ""
    return parse_trace_context(f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}", state)
