"""Histograms, exemplars and extended rule files wait for the last member of release 0.4, whose data stays whole."""

import json
import time
from contextlib import closing, suppress
from http.client import HTTPConnection

import pytest

from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.conformance.telemetry.prometheus import call_api, http_request, query
from tests.unit.services.telemetry.records.local_stores import log, log_request
from tests.unit.services.telemetry.tsdb.test_histograms import TRACE, observed
from tests.unit.services.telemetry.tsdb.test_otlp import export
from tests.upgrade.release import make_release, release_skip_reason

RELEASE = "0.4"
RULES = "groups: [{name: g, rules: [{alert: A, expr: vector(1), annotations: {a: '%s'}}]}]"
PROTOBUF = {"content-type": "application/x-protobuf"}

pytestmark = pytest.mark.timeout(600)


def send(url, value):
    """Exports a gauge with an exemplar and an exponential histogram. Returns whether all points were accepted."""
    time_ns = time.time_ns()
    gauge = {"data_points": [{"time_unix_nano": time_ns, "as_int": value, "exemplars": [TRACE]}]}
    body = export({"name": "g", "gauge": gauge}, observed([3], 0, time_unix_nano=time_ns))
    for _ in range(60):
        with suppress(OSError):  # A Raft group may be electing its leader.
            return not http_request(f"{url}/v1/metrics", body, PROTOBUF)
        time.sleep(0.5)
    raise AssertionError("the export was never acknowledged")


def test_rolling_upgrade(tmp_path):
    if reason := release_skip_reason(RELEASE):
        pytest.skip(reason)
    basic = tmp_path / "basic.yml"
    extended = tmp_path / "extended.yml"
    basic.write_text(RULES % "{{ $value | humanize }}")
    extended.write_text(RULES % "{{ if $value }}set{{ end }}")
    options = ("--set=telemetry.tsdb.seal_interval_s=2",)
    release = make_release(RELEASE)
    with closing(
        OrreryCluster(tmp_path / "c", services="telemetry", options=options, orrery=release.orrery)
    ) as cluster:
        first, _, last = urls = [f"http://{row['endpoints']['telemetry']}" for row in cluster.status()]
        assert not send(first, 1)
        http_request(f"{first}/v1/logs", log_request("web", log("old", tags={"n": 42})), PROTOBUF)
        cluster.command("telemetry", "rules", "--load", str(basic))
        cluster.orrery = ORRERY

        def upgrade(node):
            cluster.command("kill", node)
            cluster.command("start", node, "--wait", "120")

        def put_rules(path):
            connection = HTTPConnection(first.removeprefix("http://"), timeout=60)
            with closing(connection):
                body = json.dumps({"text": path.read_text()})
                headers = {"content-type": "application/json"}
                connection.request("PUT", f"/v1/telemetry/rule-files/{path.name}", body, headers)
                return connection.getresponse().read().decode()

        upgrade("telemetry-1")
        upgrade("telemetry-2")
        assert not send(first, 2)
        assert sorted(query(last, "g[1h]").values()) == [1, 2]
        assert "once all telemetry members are upgraded" in put_rules(extended)
        assert "upgraded" not in put_rules(basic)
        report = json.loads(http_request(f"{first}/v1/telemetry/dropped"))
        assert {e["kind"] for e in report["dropped"] if e["reason"] == "upgrade_in_progress"} == {
            "samples",
            "exemplars",
        }
        assert report["warnings"] == ["telemetry-3 runs an older release, so its counts are missing"]

        upgrade("telemetry-3")
        wait_for("histograms are accepted", lambda: send(first, 3), 60, every=1)
        wait_for("the extended rules are accepted", lambda: "groups" in put_rules(extended), 60, every=1)
        for url in urls:
            assert set(query(url, "g[1h]").values()) == {1, 2, 3}
            assert [*query(url, "histogram_count(h)").values()] == [1]
            assert call_api(url, "query_exemplars", {"query": "g"})
            assert len(json.loads(http_request(f"{url}/v1/telemetry/logs?text=42"))["logs"]) == 1

        def annotations():
            return {each["annotations"].get("a") for each in call_api(last, "alerts", {})["alerts"]}

        wait_for("both rule files are evaluated", lambda: annotations() >= {"1", "set"}, 60, every=0.5)
