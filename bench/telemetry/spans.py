"""The tracing workload: the same spans over gRPC, as OTLP to Orrery and as `PostSpans` to Jaeger.

Jaeger 1.31 does not accept OTLP. The field numbers of its messages are those of `model.proto` in jaeger-idl.
"""

import json
import random
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

import grpc

from bench.telemetry.metrics import Comparison
from bench.telemetry.systems import CpuMeter, Jaeger, Orrery, read_metric
from cluster.telemetry.otlp_encoding import encode_export_request
from net.tracing import FinishedSpan, SpanKind
from structures.varint import encode_varint
from tests.conformance.clusters import wait_for
from tests.conformance.telemetry.prometheus import TIMEOUT_S, http_request

REQUEST_SPANS = 512
"""The default batch size of the OpenTelemetry SDKs."""
TRACE_SPANS = 8
SENDERS = 6
OTLP_METHOD = "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
JAEGER_METHOD = "/jaeger.api_v2.CollectorService/PostSpans"


class Batch(NamedTuple):
    """The same spans in both formats."""

    otlp: bytes
    jaeger: bytes
    last_trace_id: str


def _random_trace(generator: random.Random, now_s: float) -> Iterable[FinishedSpan]:
    trace_id = generator.randbytes(16).hex()
    parent_id = ""
    for _ in range(TRACE_SPANS):
        route = f"/api/v1/resource-{generator.randrange(20)}"
        span_id = generator.randbytes(8).hex()
        attributes = {
            "http.request.method": "GET",
            "http.route": route,
            "http.response.status_code": 200,
            "url.scheme": "https",
            "server.address": "shop.example",
            "client.address": f"10.0.0.{generator.randrange(250)}",
            "user_agent.original": "Mozilla/5.0 (X11; Linux x86_64)",
            "user.id": generator.randrange(500),
        }
        start_s = now_s - generator.random()
        yield FinishedSpan(
            trace_id=trace_id,
            span_id=span_id,
            parent_id=parent_id,
            name=f"GET {route}",
            kind=SpanKind.SERVER,
            start_s=start_s,
            end_s=start_s + generator.random() / 10,
            attributes=attributes,
            error="",
        )
        parent_id = span_id


def _field(number: int, value: bytes | int) -> bytes:
    if isinstance(value, int):
        return b"%c%b" % (number << 3, encode_varint(value))
    return b"%c%b%b" % (number << 3 | 2, encode_varint(len(value)), value)


@lru_cache(maxsize=1024)
def _jaeger_tag(key: str, value: str | int) -> bytes:
    typed_value = _field(3, value.encode()) if isinstance(value, str) else _field(2, 2) + _field(5, value)
    return _field(8, _field(1, key.encode()) + typed_value)


def _jaeger_time(seconds: float) -> bytes:
    return _field(1, int(seconds)) + _field(2, int(seconds % 1 * 1e9))


def _jaeger_span(span: FinishedSpan) -> bytes:
    trace_id = _field(1, bytes.fromhex(span.trace_id))
    fields = [trace_id, _field(2, bytes.fromhex(span.span_id)), _field(3, span.name.encode())]
    if span.parent_id:
        fields.append(_field(4, trace_id + _field(2, bytes.fromhex(span.parent_id))))
    fields += [_field(6, _jaeger_time(span.start_s)), _field(7, _jaeger_time(span.end_s - span.start_s))]
    fields += [_jaeger_tag(key, value) for key, value in span.attributes.items()]
    return _field(1, b"".join(fields))


def _random_batch(number: int) -> Batch:
    generator = random.Random(number)
    service = f"service-{number % 10}"
    now_s = time.time()
    spans = [span for _ in range(REQUEST_SPANS // TRACE_SPANS) for span in _random_trace(generator, now_s)]
    jaeger = _field(1, b"".join(map(_jaeger_span, spans)) + _field(2, _field(1, service.encode())))
    return Batch(encode_export_request({"service.name": service}, spans, 0), jaeger, spans[-1].trace_id)


def _export(addresses: Sequence[str], method: str, requests: Sequence[bytes]) -> None:
    def send(sender: int) -> None:
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        with grpc.insecure_channel(addresses[sender % len(addresses)], options) as channel:
            call = channel.unary_unary(method)
            for request in requests[sender::SENDERS]:
                if response := call(request, timeout=TIMEOUT_S):
                    raise SystemExit(f"{method} rejected spans: {response!r}")

    with ThreadPoolExecutor(SENDERS) as pool:
        list(pool.map(send, range(SENDERS)))


def _check_trace(url: str, trace_id: str) -> None:
    """Checks that Jaeger's query API returns a complete trace. On Orrery, this waits for the replica to catch up."""
    spans = json.loads(http_request(f"{url}/api/traces/{trace_id}"))["data"][0]["spans"]
    if len(spans) != TRACE_SPANS or any(len(span["tags"]) < 8 for span in spans):
        raise SystemExit(f"{url} returned an incomplete trace: {spans}")


def measure_spans(folder: Path, requests: int) -> Comparison:
    """Returns the number of spans that each system stores per CPU second."""
    batches = [_random_batch(number) for number in range(requests)]
    spans = requests * REQUEST_SPANS
    with closing(Orrery(folder / "orrery")) as orrery:
        meter = CpuMeter(orrery)
        _export(orrery.grpc_addresses, OTLP_METHOD, [batch.otlp for batch in batches])
        for url in orrery.urls:
            _check_trace(url, batches[-1].last_trace_id)
        cpu_s = meter.elapsed_s()
    with closing(Jaeger(folder / "jaeger")) as jaeger:
        meter = CpuMeter(jaeger)
        _export(jaeger.grpc_addresses, JAEGER_METHOD, [batch.jaeger for batch in batches])
        wait_for(
            "Jaeger has stored all spans",
            lambda: read_metric(jaeger.admin_url, "jaeger_spans_saved_by_svc_total") == spans,
            TIMEOUT_S,
            every=0.25,
        )
        _check_trace(jaeger.urls[0], batches[-1].last_trace_id)
        return Comparison(spans / cpu_s, spans / meter.elapsed_s())
