"""Sends a trace and a log record with each of the OpenTelemetry SDK's exporters, configured only by the environment.

It prints the trace IDs by service name.
"""

import json
import sys
from importlib import import_module

from opentelemetry._logs import SeverityNumber
from opentelemetry.sdk._logs import LoggerProvider
from opentelemetry.sdk._logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import StatusCode


def send(protocol, service):
    package = f"opentelemetry.exporter.otlp.proto.{protocol}"
    resource = Resource.create({"service.name": service})
    traces = TracerProvider(resource=resource)
    logs = LoggerProvider(resource=resource)
    traces.add_span_processor(BatchSpanProcessor(import_module(f"{package}.trace_exporter").OTLPSpanExporter()))
    logs.add_log_record_processor(BatchLogRecordProcessor(import_module(f"{package}._log_exporter").OTLPLogExporter()))
    tracer = traces.get_tracer("session")
    with tracer.start_as_current_span("checkout") as root:
        with tracer.start_as_current_span("charge", attributes={"amount": 42}) as child:
            child.set_status(StatusCode.ERROR, "declined")
            logs.get_logger("session").emit(body="card \x1b[2Jdeclined", severity_number=SeverityNumber.ERROR)
    traces.shutdown()
    logs.shutdown()
    return f"{root.get_span_context().trace_id:032x}"


if __name__ == "__main__":
    print(json.dumps({f"{sys.argv[1]}-{each}": send(each, f"{sys.argv[1]}-{each}") for each in ("grpc", "http")}))
