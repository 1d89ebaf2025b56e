"""Span and log stores on in-memory machines, with their APIs, and builders of OTLP requests."""

import json
from contextlib import asynccontextmanager

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue
from opentelemetry.proto.logs.v1.logs_pb2 import LogRecord
from opentelemetry.proto.trace.v1.trace_pb2 import Span
from prometheus_client import CollectorRegistry

from cluster.replica import LocalReplica
from cluster.replica.record_machine import in_memory_state_machine
from cluster.replica.state import StateReplica
from net.http import Headers, Request
from runtime.tasks import TaskScope
from services.telemetry.api.admin import TelemetryApi
from services.telemetry.api.dropped import DroppedDataReport
from services.telemetry.api.jaeger import JaegerApi
from services.telemetry.api.otlp import PROTOBUF, OtlpReceiver
from services.telemetry.drops import DropCounters
from services.telemetry.records.config import RetentionSection
from services.telemetry.records.state import BatchStoreState
from services.telemetry.records.store import LOGS, TRACES, RecordStore, StoreMetrics
from tests.unit.cluster.pipeline.standalone import new_dispatcher

NOW_S = 1_800_000_000
NOW_NS = NOW_S * 10**9
MS = 10**6


class ManualClock:
    now_s = float(NOW_S)

    def wall_s(self):
        return self.now_s

    monotonic_s = wall_s


class LocalStores:
    def __init__(self, retention):
        self.clock = ManualClock()
        self.registry = CollectorRegistry()
        self.router = new_dispatcher("prometheus")
        self.reject_reason = ""
        self.machines = {signal.name: in_memory_state_machine(BatchStoreState) for signal in (TRACES, LOGS)}
        self.replicas = {name: LocalReplica(machine) for name, machine in self.machines.items()}
        self.drops = DropCounters(self.clock, self.registry)
        self.router.protocol.pipeline.install(self.drops)
        metrics = StoreMetrics(self.registry, self.drops)
        self.traces, self.logs = (
            RecordStore(
                signal,
                StateReplica(self.replicas[signal.name], self.machines[signal.name]),
                retention,
                metrics,
                clock=self.clock,
                retention_clock=self.clock,
                reject_reason=lambda: self.reject_reason,
            )
            for signal in (TRACES, LOGS)
        )
        self.api = TelemetryApi(self.traces, self.logs, self.clock, DroppedDataReport(self.drops, dict))
        stores = {"traces": self.traces.ingest_otlp, "logs": self.logs.ingest_otlp}
        self.receiver = OtlpReceiver(stores, self.registry)
        self.receiver.add_routes(self.router)
        JaegerApi(self.traces, self.clock).add_routes(self.router)

    async def add_spans(self, service, *spans):
        assert await self.traces.ingest_otlp(span_request(service, *spans)) == (0, "")

    async def add_logs(self, service, *records):
        assert await self.logs.ingest_otlp(log_request(service, *records)) == (0, "")

    async def post(self, body, content_type=PROTOBUF, encoding="", signal="traces"):
        headers = Headers([("content-type", content_type), ("content-encoding", encoding)])
        return await self.router(Request("POST", f"/v1/{signal}", headers, body, "1.1"))

    async def get(self, target):
        response = await self.router(Request("GET", target, Headers(), b"", "1.1"))
        return response.status, json.loads(response.body)


@asynccontextmanager
async def local_stores(**retention):
    stores = LocalStores(RetentionSection(**retention))
    async with TaskScope("stores") as scope:
        stores.traces.start_tasks(scope)
        stores.logs.start_tasks(scope)
        try:
            yield stores
        finally:
            scope.cancel()


def attributes(values):
    fields = {str: "string_value", int: "int_value", bool: "bool_value", float: "double_value", bytes: "bytes_value"}
    return [KeyValue(key=key, value=AnyValue(**{fields[type(value)]: value})) for key, value in values.items()]


def span(trace, number=1, parent=0, name="work", start_ms=0, duration_ms=10, status=0, tags=None, **fields):
    return Span(
        trace_id=trace.to_bytes(16, "big"),
        span_id=number.to_bytes(8, "big"),
        parent_span_id=parent.to_bytes(8, "big") if parent else b"",
        name=name,
        start_time_unix_nano=NOW_NS + start_ms * MS,
        end_time_unix_nano=NOW_NS + (start_ms + duration_ms) * MS,
        status={"code": status},
        attributes=attributes(tags or {}),
        **fields,
    )


def log(body, trace=0, number=0, severity=9, tags=None):
    return LogRecord(
        body=AnyValue(string_value=body),
        trace_id=trace.to_bytes(16, "big") if trace else b"",
        span_id=number.to_bytes(8, "big") if number else b"",
        severity_number=severity,
        attributes=attributes(tags or {}),
    )


def _resource(service):
    return {"attributes": attributes({"service.name": service, "host.name": f"{service}-host"})}


def span_request(service, *spans):
    scopes = [{"scope": {"name": "library"}, "spans": spans}]
    request = ExportTraceServiceRequest(resource_spans=[{"resource": _resource(service), "scope_spans": scopes}])
    return request.SerializeToString()


def log_request(service, *records):
    resources = [{"resource": _resource(service), "scope_logs": [{"log_records": records}]}]
    return ExportLogsServiceRequest(resource_logs=resources).SerializeToString()
