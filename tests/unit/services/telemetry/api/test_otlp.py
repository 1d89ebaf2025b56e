import asyncio
import gzip
import json
import random
import zlib

import grpc
import pytest
from google.rpc.error_details_pb2 import RetryInfo
from google.rpc.status_pb2 import Status
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)

from cluster.pb.orrery.telemetry.v1 import telemetry_pb2 as pb
from cluster.pb.orrery.telemetry.v1.telemetry_pb2 import ListDroppedRequest
from net.http import Headers, Request
from net.rpc.factories import create_channel, create_server, listen
from runtime.real import EventLoopNet, SystemRandomness
from services.telemetry.api.otlp import JSON, PROTOBUF, REQUEST_BYTES_MAX
from services.telemetry.api.otlp_json import json_to_protobuf, message_to_json
from structures.varint import encode_varint
from tests.unit.services.telemetry.records.local_stores import local_stores, log, log_request, span, span_request

TRACE_ID = "5b8efff798038103d269b633813fc60c"
JSON_SPAN = {
    "traceId": TRACE_ID.upper(),
    "spanId": "EEE19B7EC3C1B174",
    "parentSpanId": "",
    "name": "héllo",
    "startTimeUnixNano": "1544712660000000001",
    "endTimeUnixNano": 1544712661000000001,
    "kind": 2,
    "futureField": {"a": 1},
    "status": {"code": "STATUS_CODE_ERROR", "message": None},
    "attributes": [{"key": "list", "value": {"arrayValue": {"values": [{"intValue": "-5"}, {"boolValue": False}]}}}],
}


def json_request(*spans):
    return json.dumps({"resourceSpans": [{"scopeSpans": [{"spans": spans}]}]}).encode()


def nest(payload, *fields):
    for number in reversed(fields):
        payload = bytes([number << 3 | 2]) + encode_varint(len(payload)) + payload
    return payload


async def test_json_keeps_negative_integers():
    point = {"asInt": "-7", "attributes": [{"key": "k", "value": {"intValue": "-5"}}]}
    document = {"resourceMetrics": [{"scopeMetrics": [{"metrics": [{"gauge": {"dataPoints": [point]}}]}]}]}
    payload, _ = await json_to_protobuf(json.dumps(document).encode(), ExportMetricsServiceRequest.DESCRIPTOR)
    (metric,) = ExportMetricsServiceRequest.FromString(payload).resource_metrics[0].scope_metrics[0].metrics
    (decoded,) = metric.gauge.data_points
    assert (decoded.as_int, decoded.attributes[0].value.int_value) == (-7, -5)


async def test_json_with_gzip_is_stored():
    async with local_stores() as stores:
        response = await stores.post(gzip.compress(json_request(JSON_SPAN)), f"{JSON}; charset=utf-8", "gzip")
        assert (response.status, response.body, response.content_type) == (200, b"{}", JSON)
        (stored,) = (await stores.api.get_trace(pb.GetTraceRequest(trace_id=TRACE_ID))).spans
        assert (stored.service, stored.name, stored.kind, stored.status) == (
            "unknown_service",
            "héllo",
            "server",
            "error",
        )
        assert (stored.start_ns, stored.duration_ns) == (1544712660000000001, 10**9)
        assert dict(stored.attributes) == {"list": "[-5,false]"}


@pytest.mark.parametrize("body", [b'{"spans": [{"name": "a"}]}', b'{"resourceLogs": []}', b'{"%s": 1}' % (b"x" * 999)])
async def test_json_with_only_unknown_fields_gets_a_warning(body):
    async with local_stores() as stores:
        response = await stores.post(body, JSON)
        ((field, message),) = json.loads(response.body)["partialSuccess"].items()
        assert (response.status, field) == (200, "errorMessage")
        assert "nothing was stored" in message
        assert "'resourceSpans'" in message
        assert len(message) < 300


@pytest.mark.parametrize("body", [b"", b"{}", b'{"resource_spans": null}', b'{"resourceSpans": [], "future": 1}'])
async def test_empty_json_request_succeeds_without_a_warning(body):
    async with local_stores() as stores:
        response = await stores.post(body, JSON)
        assert (response.status, response.body) == (200, b"{}")


async def test_json_round_trips_metrics():
    point = {"count": 3, "scale": -2, "sum": float("inf"), "positive": {"offset": -1, "bucket_counts": [1, 2]}}
    metrics = [
        {"name": "e", "exponential_histogram": {"data_points": [point], "aggregation_temporality": 2}},
        {"name": "h", "histogram": {"data_points": [{"bucket_counts": [0, 1], "explicit_bounds": [0.5]}]}},
        {"name": "g", "gauge": {"data_points": [{"as_int": -7, "exemplars": [{"span_id": b"12345678"}]}]}},
    ]
    request = ExportMetricsServiceRequest(resource_metrics=[{"scope_metrics": [{"metrics": metrics}]}])
    encoded, _ = await json_to_protobuf(json.dumps(message_to_json(request)).encode(), request.DESCRIPTOR)
    assert ExportMetricsServiceRequest.FromString(encoded) == request


async def test_invalid_spans_are_a_partial_success():
    async with local_stores() as stores:
        invalid = [span(0), span(2, 0), span(3, events=[{}] * 100_001)]
        response = await stores.post(span_request("web", span(1), *invalid))
        assert ExportTraceServiceResponse.FromString(response.body).partial_success.rejected_spans == 3
        assert len((await stores.api.search_traces(pb.SearchTracesRequest())).traces) == 1
        response = await stores.post(json_request({**JSON_SPAN, "spanId": "00"}), JSON)
        assert json.loads(response.body)["partialSuccess"]["rejectedSpans"] == "1"
        labels = {"signal": "traces"}
        assert stores.registry.get_sample_value("orrery_telemetry_otlp_rejected_records_total", labels) == 4
        for reason, count in (("invalid_id", 3), ("too_large", 1)):
            own = labels | {"reason": reason}
            assert stores.registry.get_sample_value("orrery_telemetry_dropped_records_total", own) == count
        assert stores.registry.get_sample_value("orrery_telemetry_stored_records", labels) == 1


async def test_invalid_utf8_rejects_only_its_record():
    async with local_stores() as stores:
        response = await stores.post(span_request("web", span(1)) + nest(b"\xff", 1, 2, 2, 5))
        assert ExportTraceServiceResponse.FromString(response.body).partial_success.rejected_spans == 1
        assert stores.machines["traces"].state.totals().records == 1


async def test_invalid_unicode_in_json_is_replaced():
    body = json_request({**JSON_SPAN, "name": "\ud83d \U0001f600 \ude00 \\ud83d BYTE \ud83d"}).replace(b"BYTE", b"\xff")
    async with local_stores() as stores:
        assert (await stores.post(body, JSON)).status == 200
        (stored,) = (await stores.api.get_trace(pb.GetTraceRequest(trace_id=TRACE_ID))).spans
        assert stored.name == "\ufffd \U0001f600 \ufffd \\ud83d \ufffd \ufffd"


async def test_deflate_and_concatenated_gzip_members_are_accepted():
    body = span_request("web", span(1))
    async with local_stores() as stores:
        assert (await stores.post(zlib.compress(body), encoding="deflate")).status == 200
        assert (await stores.post(gzip.compress(body[:9]) + gzip.compress(body[9:]), encoding="gzip")).status == 200
        assert (await stores.post(gzip.compress(body) + b"trailing bytes", encoding="gzip")).status == 400
        assert stores.machines["traces"].state.totals().records == 2


BAD_REQUESTS = {
    "garbage": (lambda: b"\xff\xff\xff", PROTOBUF, "", 400),
    "truncated": (lambda: span_request("web", span(1))[:-1], PROTOBUF, "", 400),
    "valid, then malformed": (lambda: span_request("a", span(1)) + nest(b"\xff", 1, 2, 2), PROTOBUF, "", 400),
    "deep protobuf": (lambda: nest(b"", 1, 2, 2, 9, 2, *[5, 1] * 200), PROTOBUF, "", 400),
    "many spans": (lambda: nest(b"\x12\x00" * 1_000_000, 1, 2), PROTOBUF, "", 413),
    "many resources": (lambda: b"\x0a\x00" * 20_000, PROTOBUF, "", 413),
    "too long": (lambda: bytes(REQUEST_BYTES_MAX + 1), PROTOBUF, "", 413),
    "gzip bomb": (lambda: gzip.compress(bytes(2 * REQUEST_BYTES_MAX), 1), PROTOBUF, "gzip", 413),
    "truncated gzip": (lambda: gzip.compress(span_request("web", span(1)))[:-9], PROTOBUF, "gzip", 400),
    "not gzip": (lambda: b"plain text", PROTOBUF, "gzip", 400),
    "unknown encoding": (lambda: b"", PROTOBUF, "br", 415),
    "unknown type": (lambda: b"", "text/plain", "", 415),
    "deep JSON": (lambda: b"[" * 100_000, JSON, "", 400),
    "wide JSON": (lambda: b"[" + b"0," * 500_000 + b"0]", JSON, "", 413),
    "base64 ID": (lambda: json_request({"traceId": "W47/95gDgQPSabYzgT/GDA=="}), JSON, "", 400),
}


@pytest.mark.parametrize("name", BAD_REQUESTS)
async def test_a_bad_request_stores_nothing(name):
    build, content_type, encoding, status = BAD_REQUESTS[name]
    async with local_stores() as stores:
        response = await stores.post(build(), content_type, encoding)
        assert response.status == status
        assert (
            json.loads(response.body)["message"] if content_type == JSON else Status.FromString(response.body).message
        )
        assert stores.machines["traces"].state.totals().records == 0


async def test_a_large_request_yields_to_the_loop_and_spans_batches():
    async with local_stores() as stores:
        body = gzip.compress(span_request("web", *(span(n, tags={"a": "x" * 200}) for n in range(1, 10_001))), 1)
        task = asyncio.create_task(stores.post(body, encoding="gzip"))
        turns = 0
        while not stores.machines["traces"].state.totals().records and not task.done():
            turns += 1
            await asyncio.sleep(0)
        assert (await task).status == 200
        totals = stores.machines["traces"].state.totals()
        assert (totals.records, totals.next_batch > 3, turns > 10) == (10_000, True, True)


async def test_grpc_statuses():
    async with local_stores() as stores:
        server = create_server(net=EventLoopNet())
        stores.receiver.register(server)
        port = await listen(server, "127.0.0.1:0")
        channel = create_channel(f"127.0.0.1:{port}", net=EventLoopNet(), random=SystemRandomness())
        export = channel.unary_unary("/opentelemetry.proto.collector.trace.v1.TraceService/Export")
        try:
            assert await export(b"") == await export(span_request("web", span(1))) == b""
            with pytest.raises(grpc.aio.AioRpcError) as invalid:
                await export(b"\xff")
            stores.reject_reason = "the disk is full"
            with pytest.raises(grpc.aio.AioRpcError) as full:
                await export(span_request("web", span(2)))
        finally:
            await channel.close()
            await server.stop(0)
        assert (invalid.value.code(), full.value.code()) == (
            grpc.StatusCode.INVALID_ARGUMENT,
            grpc.StatusCode.UNAVAILABLE,
        )
        details = Status.FromString(full.value.trailing_metadata()["grpc-status-details-bin"]).details
        assert RetryInfo.FromString(details[0].value).retry_delay.seconds == 1
        response = await stores.post(span_request("web", span(2)))
        assert (response.status, dict(response.headers)) == (503, {"retry-after": "1"})


@pytest.mark.slow
async def test_fuzzed_requests_are_rejected_or_readable():
    rng = random.Random(5)
    statuses = set()
    spans = span_request("web", span(1, tags={"a": 1.5, "b": "c"}, events=[{"name": "e"}], links=[{}]), span(1, 2, 1))
    as_json = json.dumps(message_to_json(ExportTraceServiceRequest.FromString(spans))).encode()
    seeds = [
        (spans, PROTOBUF, "traces"),
        (as_json, JSON, "traces"),
        (log_request("web", log("a", 1)), PROTOBUF, "logs"),
    ]
    async with local_stores() as stores:
        for _ in range(1500):
            seed, content_type, signal = rng.choice(seeds)
            body = bytearray(seed)
            for _ in range(rng.randint(1, 3)):
                body[rng.randrange(len(body))] = rng.choice([rng.randrange(256), rng.choice(seed)])
            statuses.add((await stores.post(bytes(body), content_type, signal=signal)).status)
        assert statuses == {200, 400}
        assert (await stores.api.search_logs(pb.SearchLogsRequest(limit=1000))).logs
        assert (await stores.api.search_traces(pb.SearchTracesRequest(limit=1000, text="c"))).traces
        assert (await stores.api.get_trace(pb.GetTraceRequest(trace_id="1"))).spans
        for target in (
            "/api/traces?service=web&limit=1000",
            "/api/v3/traces?query.num_traces=1000",
            "/api/dependencies",
        ):
            assert (await stores.get(target))[0] == 200


async def test_prometheus_path_and_counts_of_dropped_spans_and_requests():
    async with local_stores() as stores:
        headers = Headers([("content-type", "application/x-protobuf")])
        body = span_request("web", span(1), span(0))
        assert (await stores.router(Request("POST", "/api/v1/otlp/v1/traces", headers, body, "1.1"))).status == 200
        assert (await stores.get("/api/traces/1"))[0] == 200
        assert (await stores.post(b"\xff", signal="logs")).status == 400
        stores.reject_reason = "the disk is full"
        assert (await stores.post(body)).status == 503
        dropped = (await stores.api.list_dropped(ListDroppedRequest())).dropped
        assert [(each.kind, each.reason, each.count) for each in dropped] == [
            ("log_requests", "invalid", 1),
            ("spans", "invalid_id", 1),
            ("trace_requests", "unavailable", 1),
        ]
        assert dropped[2].last_message == "the disk is full"
