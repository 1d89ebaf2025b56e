"""The direct encoding of spans equals that of the official protobuf classes."""

import random

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from cluster.telemetry.otlp_encoding import encode_export_request
from net.tracing import FinishedSpan, SpanKind

OFFSET_NS = 1_700_000_000 * 10**9


def test_random_spans_match_the_official_encoding() -> None:
    source = random.Random(1)
    expected = ExportTraceServiceRequest()
    resource = expected.resource_spans.add()
    resource.resource.attributes.add(key="service.name", value={"string_value": "orrery-kv"})
    scope = resource.scope_spans.add(scope={"name": "orrery"})
    spans = []
    for start_s in range(200):
        trace_id = source.randbytes(16)
        span_id = source.randbytes(8)
        parent_id = source.randbytes(source.choice((0, 8)))
        name = "é" * source.randrange(1, 200)
        number = source.randrange(-5, 1 << source.randrange(1, 63))
        kind = source.choice(list(SpanKind))
        error = source.choice(("", "503"))
        ids = trace_id.hex(), span_id.hex(), parent_id.hex()
        spans.append(FinishedSpan(*ids, name, kind, start_s, start_s + 0.5, {"text": name, "number": number}, error))
        span = scope.spans.add(trace_id=trace_id, span_id=span_id, parent_span_id=parent_id, name=name, kind=kind)
        span.start_time_unix_nano = OFFSET_NS + start_s * 10**9
        span.end_time_unix_nano = span.start_time_unix_nano + 500_000_000
        span.attributes.add(key="text", value={"string_value": name})
        span.attributes.add(key="number", value={"int_value": number})
        if error:
            span.attributes.add(key="error.type", value={"string_value": error})
            span.status.code = span.status.STATUS_CODE_ERROR
    assert encode_export_request({"service.name": "orrery-kv"}, spans, OFFSET_NS) == expected.SerializeToString()
