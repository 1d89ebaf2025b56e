"""Spans, logs and samples."""

from hashlib import md5
from time import time_ns

from tests.conformance.snapshots.calls import send


def _export(apis, name, signal, field, item):
    resource = {"attributes": [{"key": "service.name", "value": {"stringValue": name}}]}
    scopes = {f"scope{signal.title()}": [{field: [item]}]}
    path = "traces" if signal == "spans" else signal
    body = {f"resource{signal.title()}": [{"resource": resource, **scopes}]}
    return send("POST", f"{apis.env['OTEL_EXPORTER_OTLP_ENDPOINT']}/v1/{path}", body)


def _get(apis, path):
    return send("GET", f"{apis.env['OTEL_EXPORTER_OTLP_ENDPOINT']}{path}")


def _trace_id(name):
    return md5(name.encode(), usedforsecurity=False).hexdigest()


def export_span(apis, name, number):
    times = {"startTimeUnixNano": time_ns(), "endTimeUnixNano": time_ns()}
    span = {"traceId": _trace_id(name), "spanId": f"{time_ns():016x}", "name": str(number), **times}
    return _export(apis, name, "spans", "spans", span)


def export_log(apis, name, number):
    return _export(apis, name, "logs", "logRecords", {"timeUnixNano": time_ns(), "body": {"stringValue": str(number)}})


def export_sample(apis, name, number):
    gauge = {"dataPoints": [{"timeUnixNano": time_ns(), "asInt": number}]}
    return _export(apis, name, "metrics", "metrics", {"name": name, "gauge": gauge})


def put_rules(apis, name, number):
    """The rule is evaluated, but never produces a sample."""
    text = f"groups: [{{name: {name}, interval: 365d, rules: [{{record: {name}_rule, expr: missing > {number}}}]}}]"
    send("PUT", f"{apis.env['ORRERY_PROMETHEUS_URL']}/v1/telemetry/rule-files/{name}", {"text": text})


def read_rules(apis, name, number):
    return _get(apis, f"/v1/telemetry/rule-files/{name}")


def read_signals(apis, name, number):
    logs = _get(apis, f"/v1/telemetry/logs?service={name}")["logs"]
    series = _get(apis, f"/api/v1/query?query={name}[1d]")["data"]["result"]
    return [log["body"] for log in logs], [value for each in series for _, value in each["values"]]


def read_trace(apis, name, number):
    return [span["name"] for span in _get(apis, f"/v1/telemetry/traces/{_trace_id(name)}")["spans"]]
