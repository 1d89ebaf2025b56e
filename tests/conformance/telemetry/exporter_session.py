"""Exports spans, log records and metrics with the OpenTelemetry SDK for Python.

test_exporters.py describes the output.
"""

import itertools
import json
import select
import sys
from importlib import import_module

from opentelemetry.sdk._logs import LoggerProvider
from opentelemetry.sdk._logs.export import SimpleLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

INTERVAL_S = 0.2


class Recorder:
    """Wraps an exporter, and keeps the result of the last export, which the SDK's processors do not return."""

    def __init__(self, exporter):
        self._exporter = exporter
        self.is_acknowledged = False

    def export(self, items):
        self.is_acknowledged = False
        result = self._exporter.export(items)
        self.is_acknowledged = result.name == "SUCCESS"
        return result

    def shutdown(self):
        self._exporter.shutdown()


def main(protocol, service):
    package = f"opentelemetry.exporter.otlp.proto.{protocol}"
    spans = Recorder(import_module(f"{package}.trace_exporter").OTLPSpanExporter())
    logs = Recorder(import_module(f"{package}._log_exporter").OTLPLogExporter())
    metrics = Recorder(import_module(f"{package}.metric_exporter").OTLPMetricExporter())
    resource = Resource({"service.name": service})
    reader = InMemoryMetricReader()
    tracers = TracerProvider(resource=resource)
    loggers = LoggerProvider(resource=resource)
    tracers.add_span_processor(SimpleSpanProcessor(spans))
    loggers.add_log_record_processor(SimpleLogRecordProcessor(logs))
    meter = MeterProvider([reader], resource).get_meter("session")
    counter = meter.create_counter("session.rounds")
    histogram = meter.create_histogram("session.duration", "s")
    for number in itertools.count(1):
        with tracers.get_tracer("session").start_as_current_span("round", attributes={"round": number}) as span:
            loggers.get_logger("session").emit(body=f"round {number}")
        counter.add(1)
        histogram.record(0.5)
        metrics.export(reader.get_metrics_data())
        results = {"span": spans.is_acknowledged, "log": logs.is_acknowledged, "metrics": metrics.is_acknowledged}
        trace_id = f"{span.get_span_context().trace_id:032x}"
        print(json.dumps({"number": number, "trace_id": trace_id, **results}), flush=True)
        if select.select([sys.stdin], [], [], INTERVAL_S)[0]:
            return


if __name__ == "__main__":
    main(*sys.argv[1:])
