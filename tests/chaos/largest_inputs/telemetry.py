"""OTLP spans, logs and metrics, remote write, and a rule file whose alerts fire. The metrics are sealed into blocks."""

import json
import time
from urllib.parse import quote

import cramjam
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2, logs_service_pb2_grpc
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2, metrics_service_pb2_grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc

from cluster.pb.orrery.telemetry.v1 import remote_write_pb2
from tests.chaos.largest_inputs.clients import Clients, Verify, eventually
from tests.chaos.largest_inputs.content import KIB, Content, assert_same

OTLP = "OTEL_EXPORTER_OTLP_ENDPOINT"
PROMETHEUS = "ORRERY_PROMETHEUS_URL"
SERIES = 3300
"""The number of series of 4 KiB and 64 labels that fill a request."""


def _attributes(values: dict[str, str]) -> list[dict]:
    return [{"key": key, "value": {"string_value": value}} for key, value in values.items()]


def _export(clients: Clients, stub_class, request) -> None:
    response = clients.grpc(OTLP, stub_class).Export(request)
    assert not response.partial_success.ListFields(), response


def _query(clients: Clients, expression: str) -> list[dict]:
    return clients.http(PROMETHEUS)("GET", f"/api/v1/query?query={quote(expression)}")["data"]["result"]


def write_records(clients: Clients, content: Content) -> Verify:
    now_ns = time.time_ns()
    origin = {"service.name": content.name(256), "padding": content.text(63 * KIB)}
    resource = {"attributes": _attributes(origin)}
    scope = {"name": content.text(63 * KIB)}
    traces = {content.randbytes(16): (content.text(256 * KIB - 512), content.text(256 * KIB - 512)) for _ in range(63)}
    spans = [
        {"trace_id": trace, "span_id": trace[:8], "name": content.text(256), "attributes": _attributes({"a": value})}
        | {"start_time_unix_nano": now_ns, "end_time_unix_nano": now_ns + 1}
        for trace, (value, _) in traces.items()
    ]
    logs = [
        {"trace_id": trace, "time_unix_nano": now_ns, "body": {"string_value": body}}
        for trace, (_, body) in traces.items()
    ]
    request = trace_service_pb2.ExportTraceServiceRequest(
        resource_spans=[{"resource": resource, "scope_spans": [{"scope": scope, "spans": spans}]}]
    )
    _export(clients, trace_service_pb2_grpc.TraceServiceStub, request)
    request = logs_service_pb2.ExportLogsServiceRequest(
        resource_logs=[{"resource": resource, "scope_logs": [{"scope": scope, "log_records": logs}]}]
    )
    _export(clients, logs_service_pb2_grpc.LogsServiceStub, request)

    def read(trace_id: bytes) -> tuple[str, str]:
        trace = clients.http(OTLP)("GET", f"/v1/telemetry/traces/{trace_id.hex()}")
        assert_same("the resource", trace["resources"][0]["attributes"], origin)
        return trace["spans"][0]["attributes"]["a"], trace["logs"][0]["body"]

    return lambda: assert_same("spans and logs", {trace: read(trace) for trace in traces}, traces)


def write_metrics(clients: Clients, content: Content) -> Verify:
    http = clients.http(PROMETHEUS)
    now_ms = time.time_ns() // 10**6

    def labels() -> dict[str, str]:
        return {f"l{number:02}": content.text(60) for number in range(62)}

    def remote_write(series: list[tuple[dict[str, str], list[tuple[int, float]]]]) -> None:
        encoded = [
            remote_write_pb2.TimeSeries(
                labels=[{"name": name, "value": value} for name, value in names.items()],
                samples=[{"timestamp": at_ms, "value": value} for at_ms, value in samples],
            ).SerializeToString()
            for names, samples in series
        ]
        body = bytes(cramjam.snappy.compress_raw(remote_write_pb2.WriteRequest(timeseries=encoded).SerializeToString()))
        headers = {"content-type": "application/x-protobuf", "content-encoding": "snappy"}
        http("POST", "/api/v1/write", body, headers=headers)

    wide = {name: [(labels(), content.random()) for _ in range(SERIES)] for name in ("remote", "otlp")}
    remote_write([({"__name__": "remote", **names}, [(now_ms, value)]) for names, value in wide["remote"]])
    points = [
        {"attributes": _attributes(names), "time_unix_nano": now_ms * 10**6, "as_double": value}
        for names, value in wide["otlp"]
    ]
    metrics = [{"name": "otlp", "description": content.wide(1024), "gauge": {"data_points": points}}]
    request = metrics_service_pb2.ExportMetricsServiceRequest(
        resource_metrics=[{"scope_metrics": [{"metrics": metrics}]}]
    )
    _export(clients, metrics_service_pb2_grpc.MetricsServiceStub, request)
    long = {str(n): [(now_ms - age, float(content.getrandbits(32))) for age in range(50_000, 0, -1)] for n in range(10)}
    remote_write([({"__name__": "long", "n": n}, samples) for n, samples in long.items()])

    annotations = [{f"a{n}": content.text(8000) for n in range(4)} for _ in range(8)]
    rules = [{"alert": f"Large{n}", "expr": "vector(1)", "annotations": each} for n, each in enumerate(annotations)]
    rules.append({"record": "copied", "expr": f"max_over_time(remote[1h] @ {now_ms // 1000 + 1})"})
    text, path = (
        json.dumps({"groups": [{"name": "large", "rules": rules}]}),
        f"/v1/telemetry/rule-files/{content.name(128)}",
    )
    http("PUT", path, {"text": (text := text.ljust(256 * KIB))})
    wide["copied"] = wide["remote"]

    def alerts() -> dict[str, dict]:
        found = {each["labels"]["alertname"]: each for each in http("GET", "/api/v1/alerts")["data"]["alerts"]}
        return {name: each["annotations"] for name, each in found.items() if name.startswith("Large")}

    eventually("the alerts fire", lambda: len(alerts()) == len(annotations))
    eventually("the rule records", lambda: _query(clients, f"count(last_over_time(copied[1h])) == {SERIES}"))

    def is_sealed() -> bool:
        (size,) = clients.metric("telemetry-1", "orrery_telemetry_tsdb_block_bytes")
        return size.value > 4 * sum(map(len, long.values()))  # Each sample has four random bytes.

    eventually("the samples are sealed", is_sealed)

    def verify() -> None:
        for name, series in wide.items():
            found = _query(clients, f"max_over_time({name}[1h])")
            expected = {frozenset(names.items()): value for names, value in series}
            assert_same(name, {frozenset(each["metric"].items()): float(each["value"][1]) for each in found}, expected)
        sums = {each["metric"]["n"]: float(each["value"][1]) for each in _query(clients, "sum_over_time(long[1h])")}
        assert_same("sums", sums, {n: sum(value for _, value in samples) for n, samples in long.items()})
        assert_same("the rule file", {http("GET", path)["text"]}, {text})
        assert_same("alerts", alerts(), {f"Large{n}": each for n, each in enumerate(annotations)})

    return verify
