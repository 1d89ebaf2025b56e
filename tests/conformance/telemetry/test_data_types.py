"""Native histograms, exemplars, static targets and rejected requests, with real senders and Grafana's requests."""

import json
import threading
import time
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlencode, urlsplit

import grpc
import pytest

from cluster.pb.orrery.telemetry.v1 import remote_write_pb2 as pb
from tests.conformance.clients import clients_skip_reason, python_session, run_session
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.telemetry.conftest import require_prometheus
from tests.conformance.telemetry.prometheus import (
    WRITE_HEADERS,
    Prometheus,
    call_api,
    encode_series,
    encode_write_request,
    http_request,
    query,
)

FORWARDING_CONFIG = """
remote_write:
  - {{url: "{url}/api/v1/write", send_exemplars: true, send_native_histograms: true,
     queue_config: {{batch_send_deadline: 100ms}}}}
"""


def value_of(url, expression):
    (value,) = query(url, expression).values()
    return value


@pytest.mark.skipif(clients_skip_reason() is not None, reason=clients_skip_reason() or "")
@pytest.mark.parametrize("temporality", ["cumulative", "delta"])
def test_exponential_histogram_of_the_python_sdk(environment, temporality):
    url = environment["ORRERY_PROMETHEUS_URL"]
    job = f"exponential-{temporality}"
    variables = environment | {
        "OTEL_EXPORTER_OTLP_ENDPOINT": f"{url}/api/v1/otlp",
        "OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION": "base2_exponential_bucket_histogram",
        "OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE": temporality,
    }
    sent = run_session(python_session("tests.conformance.telemetry.histogram_session"), job, variables=variables)
    selector = f'latency_milliseconds{{job="{job}"}}'
    assert value_of(url, f"histogram_sum({selector} * on (job, instance) group_left target_info)") == 5050
    assert value_of(url, f"histogram_quantile(0.9, {selector})") == pytest.approx(90, rel=0.05)
    (series,) = call_api(url, "query_exemplars", {"query": selector})
    assert {each["labels"]["trace_id"] for each in series["exemplars"]} == {sent["trace_id"]}


def test_prometheus_forwards_histograms_and_exemplars_and_returns_the_same(environment, tmp_path):
    require_prometheus()
    url = environment["ORRERY_PROMETHEUS_URL"]
    labels = {"__name__": "forwarded", "job": "a"}
    features = ("native-histograms", "exemplar-storage")
    with closing(Prometheus(tmp_path, FORWARDING_CONFIG.format(url=url), features)) as prometheus:

        def write_and_check():  # Prometheus forwards only the samples that are newer than its start.
            time_ms = int(time.time() * 1000)
            spans = [pb.BucketSpan(offset=-1, length=2), pb.BucketSpan(offset=3, length=1)]
            histogram = pb.Histogram(count_int=12, sum=7.5, zero_threshold=0.001, zero_count_int=2, timestamp=time_ms)
            histogram.MergeFrom(pb.Histogram(positive_spans=spans, positive_deltas=[1, 2, -1]))
            histogram.MergeFrom(pb.Histogram(negative_spans=spans[:1], negative_deltas=[3, -2]))
            exemplar = pb.Exemplar(labels=[pb.Label(name="trace_id", value="a")], value=1.5, timestamp=time_ms)
            # Prometheus 2.42 stores exemplars only for a series that exists.
            parts = (pb.TimeSeries(histograms=[histogram]), pb.TimeSeries(exemplars=[exemplar]))
            body = encode_write_request(encode_series(labels) + each.SerializeToString() for each in parts)
            http_request(f"{prometheus.url}/api/v1/write", body, WRITE_HEADERS)
            return bool(call_api(url, "query_exemplars", {"query": "forwarded"}))

        wait_for("Prometheus forwards an exemplar", write_and_check, 120, every=0.5)
        time_s = call_api(url, "query_exemplars", {"query": "forwarded"})[0]["exemplars"][0]["timestamp"]
        requests = [("query_exemplars", {"query": "forwarded", "start": time_s, "end": time_s})]
        calls = ("(%s)", "sum(%s)", "histogram_count(%s)", "histogram_fraction(0, 1, %s)")
        requests += [("query", {"query": each % "forwarded", "time": time_s}) for each in calls]
        requests.append(("query_range", {"query": "forwarded", "start": time_s, "end": time_s, "step": 1}))
        for path, parameters in requests:
            assert call_api(url, path, parameters) == call_api(prometheus.url, path, parameters), parameters


def test_requests_of_grafanas_data_source(environment):
    """Replays the paths that Grafana allows its data source to call, with its methods and its fallback to GET."""
    url = environment["ORRERY_PROMETHEUS_URL"]
    now_s = time.time()
    wait_for(
        "the members are scraped without a registry", lambda: len(query(url, 'up{job="orrery"} == 1')) == 3, 90, 0.5
    )
    span = {"start": now_s - 3600, "end": now_s + 600}
    listing = {"match[]": 'up{job=~"orr.*"}', "limit": 40_000}
    requests = [
        ("POST", "query", {"query": "1+1", "time": 4, "timeout": "60s"}, "scalar"),
        ("POST", "query_range", {"query": "sum by (job) (up)", "step": 15, **span}, "orrery"),
        ("POST", "query_exemplars", {"query": "test", **span}, '"data":[]'),
        ("POST", "series", listing | span, "telemetry-1"),
        ("POST", "labels", listing | span, "instance"),
        ("GET", "label/__name__/values", {"limit": 40_000, **span}, "scrape_duration_seconds"),
        ("GET", "label/node/values", listing | span, "telemetry-3"),
        ("GET", "metadata", {"limit": 40_000}, "process_cpu_seconds"),
        ("POST", "rules", {}, "alerting"),
        ("POST", "status/buildinfo", {}, "version"),
    ]
    with closing(HTTPConnection(urlsplit(url).netloc, timeout=60)) as connection:
        for method, path, parameters, expected in requests:
            form = urlencode(parameters)
            status = 405
            body = ""
            if method == "POST":
                connection.request(
                    "POST", f"/api/v1/{path}", form, {"content-type": "application/x-www-form-urlencoded"}
                )
                status = (response := connection.getresponse()).status
                body = response.read().decode()
            if status == 405:
                connection.request("GET", f"/api/v1/{path}?{form}")
                status = (response := connection.getresponse()).status
                body = response.read().decode()
            assert (status, json.loads(body)["status"]) == (200, "success"), body
            assert expected in body, path


def test_requests_that_reach_no_handler_are_counted(cluster):
    first, second, _ = [row["endpoints"]["telemetry"] for row in cluster.status()]

    def counts():
        return {
            (e["kind"], e["reason"]): e["count"] for e in json.loads(cluster.command("telemetry", "dropped", "--json"))
        }

    before = counts()
    with closing(HTTPConnection(first, timeout=60)) as connection:
        connection.request("POST", "/api/v1/write", None, {"content-length": str(1 << 30)})
        assert connection.getresponse().status == 413
    with grpc.insecure_channel(second) as channel, pytest.raises(grpc.RpcError):
        channel.unary_unary("/opentelemetry.proto.collector.logs.v1.LogsService/Export")(bytes(17 << 20), timeout=60)
    added = {key: count - before.get(key, 0) for key, count in counts().items() if key[1] == "too_large"}
    assert added == {("remote_write_requests", "too_large"): 1, ("log_requests", "too_large"): 1}
    assert "too_large" in cluster.command("telemetry", "dropped")


def test_static_target_in_the_settings(tmp_path):
    (tmp_path / "stats").mkdir()  # The server redirects /stats to /stats/.
    (tmp_path / "stats/index.html").write_text('# TYPE h histogram\nh_bucket{le="1"} 4\n')
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"127.0.0.1:{server.server_port}"
        settings = ("interval_s=2", f"targets=shop={address}/stats,db=http://{address}/stats/")
        options = ("--profile", "small", *(f"--set=telemetry.scrape.{each}" for each in settings))
        try:
            with closing(OrreryCluster(tmp_path / "cluster", services="telemetry", options=options)) as cluster:
                url = json.loads(cluster.command("env", "--json"))["ORRERY_PROMETHEUS_URL"]
                selector = f'h_bucket{{job=~"shop|db", instance="{address}", le="1.0"}} == 4'
                wait_for("both targets are scraped", lambda: len(query(url, selector)) == 2, 90, 0.5)
                assert len(query(url, selector.replace('le="1.0"', 'le="1"'))) == 2
        finally:
            server.shutdown()
