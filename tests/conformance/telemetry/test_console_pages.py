"""The console's telemetry pages in Chromium, against three telemetry nodes that receive OTLP."""

import json
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import AsyncIterator, Iterator
from functools import cache
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from cramjam import snappy

from cluster.pb.orrery.telemetry.v1.remote_write_pb2 import Label, Sample, TimeSeries, WriteRequest
from plugin.local.nodes import cluster_nodes, console_url
from plugin.local.state import ClusterDirectory
from tests.conformance.clients import ROOT
from tests.conformance.clusters import port_offsets
from tests.conformance.console.tab import MARKUP, WITHIN_S, Tab
from tests.unit.free_ports import free_block
from tests.unit.orrery.console.browser import CHROMIUM, Browser, browser
from tests.waiting import until

pytestmark = [
    pytest.mark.rotating,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
    pytest.mark.timeout(300),
]

CHECKOUT, MALFORMED, LIVE, FAILOVER = (digit * 32 for digit in "abcd")


class Telemetry:
    """A cluster of telemetry nodes and its console."""

    def __init__(self, data_dir: Path) -> None:
        self.directory = ClusterDirectory(str(data_dir))

    def run(self, *arguments: str) -> None:
        command = [sys.executable, "-m", "orrery.main", *arguments, "--data-dir", str(self.directory.root)]
        result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr

    def url(self, path: str) -> str:
        return console_url(self.directory.require_state()) + path

    def export(self, signal: str, service: str, *items: dict[str, Any]) -> None:
        """Sends spans or logs with OTLP."""
        name, field = ("Spans", "spans") if signal == "traces" else ("Logs", "logRecords")
        resource = {"resource": {"attributes": attributes({"service.name": service})}, f"scope{name}": [{field: items}]}
        body = json.dumps({f"resource{name}": [resource]}).encode()
        self.post(f"/v1/{signal}", body, {"content-type": "application/json"})

    def write(self, labels: dict[str, str], values_by_ms: dict[int, float]) -> None:
        """Sends the samples of one series with remote write."""
        series = TimeSeries(
            labels=[Label(name=name, value=value) for name, value in labels.items()],
            samples=[Sample(timestamp=time_ms, value=value) for time_ms, value in values_by_ms.items()],
        )
        body = snappy.compress_raw(WriteRequest(timeseries=[series.SerializeToString()]).SerializeToString())
        self.post(
            "/api/v1/write", bytes(body), {"content-type": "application/x-protobuf", "content-encoding": "snappy"}
        )

    def post(self, path: str, body: bytes, headers: dict[str, str]) -> None:
        """Sends a request to telemetry-3, which no test kills. It retries as an exporter does."""
        nodes = {node.name: node for node in cluster_nodes(self.directory.require_state())}
        address = nodes["telemetry-3"].address("client")
        request = urllib.request.Request(f"http://{address}{path}", body, headers)
        deadline_s = time.monotonic() + WITHIN_S
        while (status := status_of(request)) == 503 and time.monotonic() < deadline_s:
            pass
        assert status in (200, 204)


def status_of(request: urllib.request.Request) -> int:
    try:
        with urllib.request.urlopen(request) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def attributes(values: dict[str, str]) -> list[dict[str, Any]]:
    return [{"key": key, "value": {"stringValue": value}} for key, value in values.items()]


@cache
def start_ns() -> int:
    """Returns the time of the examples: the time of the first call, because collection may be much earlier."""
    return time.time_ns()


def span(trace: str, number: int, parent: int, name: str, start_ms: int, end_ms: int, **fields: Any) -> dict[str, Any]:
    return {
        "traceId": trace,
        "spanId": f"{number:016x}",
        "parentSpanId": f"{parent:016x}" if parent else "",
        "name": name,
        "startTimeUnixNano": str(start_ns() + start_ms * 10**6),
        "endTimeUnixNano": str(start_ns() + end_ms * 10**6),
        **fields,
    }


def log(body: str, at_ms: int, severity: int = 9, span_number: int = 0, **values: str) -> dict[str, Any]:
    return {
        "timeUnixNano": str(start_ns() + at_ms * 10**6),
        "severityNumber": severity,
        "body": {"stringValue": body},
        "attributes": attributes(values),
        **({"traceId": CHECKOUT, "spanId": f"{span_number:016x}"} if span_number else {}),
    }


def send_examples(cluster: Telemetry) -> None:
    declined = {"status": {"code": 2, "message": "card declined"}, "attributes": attributes({"card": MARKUP})}
    cluster.export("traces", "shop", span(CHECKOUT, 1, 0, "POST /checkout", 0, 120))
    cluster.export("traces", "cart", span(CHECKOUT, 2, 1, "load cart", 5, 30), span(CHECKOUT, 3, 2, "SELECT", 8, 25))
    cluster.export("traces", "payments", span(CHECKOUT, 4, 1, "charge", 40, 110, **declined))
    cluster.export("logs", "shop", log("cart is valid", 35, 9, 1, user="ada"), log(MARKUP, 200, 13, user=MARKUP))
    cluster.export("logs", "payments", log("bank refused", 100, 17, 4, user="ada"))
    parents = {1: (99, MARKUP), 2: (3, "first of cycle"), 3: (2, "second of cycle"), 4: (4, "own parent")}
    cluster.export("traces", MARKUP, *(span(MALFORMED, n, *parents[n], -50 + n, -10) for n in parents))
    for queue, period_s in (("mail", 70), (MARKUP, 200)):
        values = {start_ns() // 10**6 - age_s * 1000: 42.0 + age_s % period_s for age_s in range(600, -1, -15)}
        cluster.write({"__name__": "queue_depth", "q": queue}, values)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Telemetry]:
    directory = tmp_path_factory.mktemp("console")
    rule = {"alert": "AlwaysFiring", "expr": "vector(1)", "annotations": {"summary": MARKUP}}
    rules = directory / "rules.yml"
    rules.write_text(json.dumps({"groups": [{"name": "example", "interval": "1s", "rules": [rule]}]}))
    cluster = Telemetry(directory / "cluster")
    try:
        cluster.run(
            "up",
            "--detach",
            "--services",
            "telemetry",
            "--port-base",
            str(free_block(port_offsets("telemetry"))),
            "--set",
            f"telemetry.rules.files={rules}",
        )
        send_examples(cluster)
        yield cluster
    finally:
        cluster.run("down")


class TelemetryTab(Tab):
    """A tab that opens the telemetry pages."""

    def __init__(self, cluster: Telemetry, session: Browser) -> None:
        super().__init__(session)
        self.cluster = cluster

    async def open(self, name: str, **parameters: str) -> None:
        await self.visit(self.cluster.url(f"?page=telemetry/{name}&{urlencode(parameters)}"))


@pytest.fixture
async def tab(cluster: Telemetry, tmp_path: Path) -> AsyncIterator[TelemetryTab]:
    async with browser(tmp_path / "profile") as session:
        await session.open("about:blank")
        yield TelemetryTab(cluster, session)


async def test_traces_are_listed_searched_and_opened(cluster: Telemetry, tab: TelemetryTab) -> None:
    await tab.visit(cluster.url(""))
    await tab.click("#navigation a", "Traces")
    await tab.expect("#page td a", "POST /checkout", MARKUP)
    cluster.export("traces", "shop", span(LIVE, 1, 0, "GET /live", 500, 510))
    await tab.expect("#page td a", "GET /live", "POST /checkout", MARKUP)
    await tab.assert_clean()
    await tab.enter("q", "no such text")
    await tab.expect(".empty", "No traces match these filters.")
    await tab.enter("q", f'card="{MARKUP}"')
    await tab.expect("#page td a", "POST /checkout")
    await tab.reload()
    await tab.expect("#page td a", "POST /checkout")

    names = ".row .label > :nth-child(2)"
    await tab.click("#page td a", "POST /checkout")
    await tab.expect(names, "POST /checkout", "load cart", "SELECT", "cart is valid", "charge", "bank refused")
    await tab.expect(".row:has(.bar.failed) .label > :nth-child(2)", "charge")
    await tab.expect_text("aside", "card declined")
    await tab.expect_text("aside dd", MARKUP)
    await tab.click(".row:nth-child(3) button.toggle", "")
    await tab.expect(names, "POST /checkout", "load cart", "cart is valid", "charge", "bank refused")
    await tab.enter("q", "select")
    await tab.expect(names, "POST /checkout", "load cart", "SELECT")
    await tab.click(".row.match", "SELECT")
    await tab.reload()
    await tab.expect(names, "POST /checkout", "load cart", "SELECT")
    await tab.expect("aside h3:first-child", "SELECT")

    await tab.open("trace", id=MALFORMED)
    await tab.expect(names, MARKUP, "first of cycle", "second of cycle", "own parent")
    await tab.expect(".badge", "missing parent", "parent cycle", "parent cycle")
    await tab.assert_clean()

    await tab.open("map")
    await tab.expect(".edge.failed text", "1 call, 1 failed")
    await tab.click(".graph a", "payments")
    await tab.expect("#page td a", "POST /checkout")
    await tab.session.evaluate("history.back()")
    await tab.expect(".edge:not(.failed) text", "1 call")
    await tab.assert_clean()

    await tab.open("trace", id="f" * 32)
    await tab.expect_text("#page .problem", "was not found")
    await tab.open("absent")
    await tab.expect_text("#page .problem", "does not exist")


async def test_logs_are_followed_and_filtered_by_a_click(cluster: Telemetry, tab: TelemetryTab) -> None:
    bodies = ".records .body > bdi"
    await tab.open("logs")
    await tab.expect(bodies, MARKUP, "bank refused", "cart is valid")
    await tab.assert_clean()
    await tab.click(".records .value", "user=ada")
    await tab.expect(bodies, "bank refused", "cart is valid")
    cluster.export("logs", "shop", log("other user", 300, user="bob"), log("signed out", 301, user="ada"))
    await tab.expect(bodies, "signed out", "bank refused", "cart is valid")
    cluster.export("logs", "cart", log("late", 50, user="ada"))
    await tab.expect(bodies, "signed out", "bank refused", "late", "cart is valid")
    await tab.click(".records .value", "shop")
    await tab.reload()
    await tab.expect(bodies, "signed out", "cart is valid")
    await tab.click(".chips button", "user=ada")
    await tab.expect(bodies, "signed out", "other user", MARKUP, "cart is valid")
    await tab.click(".records a", CHECKOUT[:8])
    await tab.expect("#page h2", "POST /checkout")
    await tab.assert_clean()


async def test_large_logs_are_reached_through_older_pages(cluster: Telemetry, tab: TelemetryTab) -> None:
    cluster.export("logs", "large", *(log(str(n), n - 9000, stack="x" * 200_000) for n in range(12)))
    await tab.open("logs", service="large")
    await tab.expect(".records .body > bdi", *map(str, range(11, 0, -1)))
    await tab.click("#page button", "Older")
    await tab.expect(".records .body > bdi", "0")


async def test_alerts_and_rules_are_listed(cluster: Telemetry, tab: TelemetryTab) -> None:
    key = cluster.directory.console_key.read_text().strip()
    await tab.visit(cluster.url(f"?page=telemetry/alerts#{key}"))
    await tab.expect_text("#page section:nth-of-type(1) tr", "AlwaysFiringfiring")
    await tab.expect_text("#page section:nth-of-type(1) td", MARKUP)
    await tab.click("#page button.name", "example")
    await tab.expect_text("#page .detail", "vector(1)")
    await tab.expect_text("#page section:nth-of-type(3)", "telemetry-3")
    await tab.expect_text("#page section:nth-of-type(4)", "Dropped data")
    assert await tab.session.evaluate("location.href") == cluster.url("?page=telemetry/alerts")
    await tab.assert_clean()


def test_console_serves_only_declared_files_and_read_paths(cluster: Telemetry) -> None:
    def status(path: str, method: str = "GET") -> int:
        return status_of(urllib.request.Request(cluster.url(path), method=method))

    assert status("api/services/telemetry/v1/telemetry/services") == 200
    assert status("api/services/telemetry/v1/telemetry/services", "POST") == 404
    for path in ("telemetry/api/v1/write", "telemetry/v1/telemetry/traces/../logs", "kv/v1/telemetry/logs"):
        assert status(f"api/services/{path}") == 404
    assert status("pages/telemetry/traces.js") == 200
    for path in ("telemetry/../pages.py", "telemetry/../../../../orrery/console/page/dom.js", "telemetry/", "kv/a.js"):
        assert status(f"pages/{path}") == 404


@pytest.mark.rotating
async def test_chart_marks_faults_and_pages_survive_them(cluster: Telemetry, tab: TelemetryTab) -> None:
    await tab.open("metrics", expr="max by (q) (last_over_time(queue_depth[1h]))", range="300")
    await tab.expect(".legend td:last-child", "42", "42")
    await tab.expect_text(".legend button", MARKUP)
    await tab.expect(".chart .scatterlayer .js-line", "", "")
    await tab.expect_text("#verdict", "healthy")

    async def shows_hovered_value() -> bool:
        for x in (1100, 1110):
            await tab.session.call("Input.dispatchMouseEvent", type="mouseMoved", x=x, y=300)
        return (await tab.texts(".legend th"))[-1].startswith("Value at")

    await until(shows_hovered_value, within_s=WITHIN_S)
    await tab.assert_clean()

    # The console prefers the first node, which is now isolated and does not receive the new trace.
    cluster.run("partition", "telemetry-1")
    await tab.expect_text(".chart .annotation", "partition")
    cluster.export("traces", "shop", span(FAILOVER, 1, 0, "GET /failover", 900, 910))
    await tab.click("#navigation a", "Traces")
    await tab.expect_text("#page td a", "GET /failover")
    cluster.run("heal")
    await tab.session.evaluate("history.back()")
    cluster.run("kill", "telemetry-1")
    await tab.expect_text(".faults", "telemetry-1 killed")
    await tab.expect_text(".chart .shapelayer path:not([style*='dasharray'])", "")
    await tab.expect_text(".chart .shapelayer path[style*='dasharray']", "")
    await tab.assert_clean()

    await tab.enter("expr", "sum(")
    await tab.click("#page button", "Run")
    await tab.expect_text("#page .problem", "parse error")
    await tab.enter("expr", "absent_metric")
    await tab.click("#page button", "Run")
    await tab.expect(".empty", "The query returned no series in this time range.")
    await tab.click("#navigation a", "Logs")
    await tab.expect_text(".records", "bank refused")
