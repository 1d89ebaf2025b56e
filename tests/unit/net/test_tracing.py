"""The tracer's sampling, limits and propagation."""

import random

from net.trace_context import TraceContext
from net.tracing import BUFFERED_SPANS_MAX, REQUESTS_PER_SECOND_MAX, Tracer
from runtime.sim.clocks import SeededRandomness

SAMPLED = TraceContext("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7", 1, "vendor=1")


class ManualClock:
    now_s = 0.0

    def wall_s(self) -> float:
        return self.now_s

    def monotonic_s(self) -> float:
        return self.now_s


def enabled_tracer(clock: ManualClock | None = None) -> Tracer:
    tracer = Tracer(clock or ManualClock(), SeededRandomness(random.Random(1)))
    tracer.is_enabled = True
    return tracer


def test_no_randomness_is_drawn_unless_a_request_is_recorded() -> None:
    source = random.Random(1)
    state = source.getstate()
    tracer = Tracer(ManualClock(), SeededRandomness(source))
    assert tracer.start_request_span(SAMPLED, "disabled") is None
    tracer.is_enabled = True
    assert tracer.start_request_span(TraceContext(SAMPLED.trace_id, SAMPLED.parent_id, 0), "unsampled") is None
    assert source.getstate() == state


def test_requests_are_limited_per_second() -> None:
    clock = ManualClock()
    tracer = enabled_tracer(clock)
    for _ in range(2):
        spans = [tracer.start_request_span(SAMPLED, "call") for _ in range(REQUESTS_PER_SECOND_MAX + 5)]
        assert spans.count(None) == 5
        clock.now_s += 1
    assert tracer.rate_limited_requests == 10


def test_a_full_buffer_drops_the_oldest_spans() -> None:
    tracer = enabled_tracer()
    parent = tracer.start_request_span(SAMPLED, "call")
    assert parent is not None
    for number in range(BUFFERED_SPANS_MAX + 3):
        parent.start_child(str(number)).end()
    assert (len(tracer.finished), tracer.finished[0].name, tracer.dropped_spans) == (BUFFERED_SPANS_MAX, "3", 3)


def test_a_span_is_propagated_until_it_ends_and_is_recorded_once() -> None:
    tracer = enabled_tracer()
    span = tracer.start_http_request_span(SAMPLED, "SECRET")
    assert span is not None
    parent = f"00-{SAMPLED.trace_id}-{span.context.parent_id}-01"
    assert span.metadata() == (("traceparent", parent), ("tracestate", "vendor=1"))
    span.end_with_http_status(503)
    span.end()
    assert span.metadata() == ()
    (finished,) = tracer.finished
    assert (finished.name, finished.parent_id, finished.error) == ("HTTP", SAMPLED.parent_id, "503")
