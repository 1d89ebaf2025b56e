"""OpenTelemetry's Java SDK and curl against a secure cluster. Both offer HTTP/2 and HTTP/1.1, and get HTTP/2."""

import json
import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.conformance.clients import BUILD_DIR, build_or_skip
from tests.conformance.clusters import OrreryCluster

SOURCES = Path(__file__).parent / "java"
LIBRARIES = BUILD_DIR / "telemetry-java"


@pytest.fixture(scope="module")
def variables(tmp_path_factory):
    build_or_skip("mvn", "-q", "-B", "dependency:copy-dependencies", f"-DoutputDirectory={LIBRARIES}", folder=SOURCES)
    options = ("--profile", "small", "--secure")
    with closing(OrreryCluster(tmp_path_factory.mktemp("secure"), services="telemetry", options=options)) as cluster:
        yield json.loads(cluster.command("env", "--json"))


def get(variables, target):
    files = {"--cacert": "CERTIFICATE", "--cert": "CLIENT_CERTIFICATE", "--key": "CLIENT_KEY"}
    options = [word for option, name in files.items() for word in (option, variables[f"OTEL_EXPORTER_OTLP_{name}"])]
    command = ["curl", "-sfg", "--noproxy", "*", "-w", "\n%{http_version}", *options]
    output = subprocess.check_output([*command, variables["ORRERY_PROMETHEUS_URL"] + target], text=True)
    body, _, version = output.rpartition("\n")
    assert version == "2"
    return json.loads(body)


@pytest.mark.parametrize(("protocol", "temporality"), [("grpc", "cumulative"), ("http/protobuf", "delta")])
def test_every_signal_is_stored(variables, protocol, temporality):
    settings = {
        "OTEL_SERVICE_NAME": temporality,
        "OTEL_EXPORTER_OTLP_PROTOCOL": protocol,
        "OTEL_EXPORTER_OTLP_TIMEOUT": "60000",
        "OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION": "base2_exponential_bucket_histogram",
        "OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE": temporality,
    }
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{LIBRARIES}/*", str(SOURCES / "Session.java")]
    trace_id = subprocess.check_output(command, env=os.environ | variables | settings, text=True).strip()
    (trace,) = get(variables, f"/api/traces?service={temporality}&tag=error:true")["data"]
    assert int(trace["traceID"], 16) == int(trace_id, 16)
    assert [each["body"] for each in get(variables, f"/v1/telemetry/logs?trace_id={trace_id}")["logs"]] == ["done"]
    selector = f'latency{{job="{temporality}"}}'
    (median,) = get(variables, f"/api/v1/query?query=histogram_quantile(0.5,{selector})")["data"]["result"]
    assert float(median["value"][1]) == pytest.approx(50, rel=0.05)
    (series,) = get(variables, f"/api/v1/query_exemplars?query={selector}")["data"]
    assert {each["labels"]["trace_id"] for each in series["exemplars"]} == {trace_id}
    assert get(variables, "/v1/telemetry/dropped")["dropped"] == []
