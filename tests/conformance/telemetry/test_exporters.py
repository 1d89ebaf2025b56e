"""The OpenTelemetry SDKs, Prometheus's remote write and promtool work while nodes are killed, and lose no data.

Method: all clients run concurrently, with the addresses from `orrery env` and no other setting. Each node is killed in
turn, so each Raft group loses its leader at least once. Every client must make progress while the node is down.
Afterwards, every node must return all data that was acknowledged.

An SDK session takes a protocol and a service name, and runs until its standard input is closed. In round N, it exports
a span, a log record in that span, and a counter and a histogram whose count is N. It then prints a `Round` as JSON.
"""

import json
import math
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.conformance.clients import BUILD_DIR, BUILD_S_MAX, ROOT, build_or_skip, clients_skip_reason, python_session
from tests.conformance.clusters import ClusterFailed, OrreryCluster, wait_for
from tests.conformance.telemetry.conftest import NODES, require_prometheus
from tests.conformance.telemetry.prometheus import Prometheus, Samples, differences, http_request, query, to_samples

pytestmark = pytest.mark.timeout(2 * BUILD_S_MAX + 300)

HERE = Path(__file__).parent
PROGRESS_S_MAX = 120.0
PROGRESS_ROUNDS = 3
"""The acknowledged rounds that count as progress. The first one may have been acknowledged before the kill."""
PROTOCOLS = {"python": ("grpc", "http"), "go": ("grpc", "http"), "js": ("grpc", "http", "json")}
SESSIONS = [(language, protocol) for language, protocols in PROTOCOLS.items() for protocol in protocols]
PROMETHEUS_CONFIG = """
scrape_configs:
  - {{job_name: sender, scrape_interval: 500ms, static_configs: [{{targets: ["SELF"]}}]}}
remote_write:
  - {{url: "{url}/api/v1/write", queue_config: {{batch_send_deadline: 200ms, max_backoff: 500ms}}}}
"""


class Round(NamedTuple):
    number: int
    trace_id: str
    span: bool
    """Whether the span's export was acknowledged. `log` and `metrics` have the same meaning."""
    log: bool
    metrics: bool


class Session:
    """A running SDK session."""

    def __init__(self, command: Sequence[str], output: Path, environment: Mapping[str, str]) -> None:
        self._output = output
        self._errors = output.with_suffix(".log")
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("OTEL_")}
        with output.open("wb") as stdout, self._errors.open("wb") as stderr:
            self._process = subprocess.Popen(
                command, cwd=ROOT, stdin=subprocess.PIPE, stdout=stdout, stderr=stderr, env={**inherited, **environment}
            )

    def rounds(self) -> list[Round]:
        return [Round(**json.loads(line)) for line in self._output.read_text().split("\n")[:-1]]

    def acknowledged_rounds(self) -> int:
        assert self._process.poll() is None, self._errors.read_text()
        return sum(each.span and each.log and each.metrics for each in self.rounds())

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


@dataclass
class Run:
    """The clients, and the outcome of running them during the kills."""

    sessions: dict[str, Session] = field(default_factory=dict)
    prometheus: Prometheus | None = None
    skip_reasons: dict[str, str] = field(default_factory=dict)
    start_s: float = 0.0
    """A time at which remote write was already running, before the first kill."""
    end_s: float = 0.0
    node_urls: list[str] = field(default_factory=list)

    def skip_if_missing(self, client: str) -> None:
        if client in self.skip_reasons:
            pytest.skip(self.skip_reasons[client])


def python_command() -> list[str]:
    if reason := clients_skip_reason():
        pytest.skip(reason)
    return python_session("tests.conformance.telemetry.exporter_session")


def go_command() -> list[str]:
    program = BUILD_DIR / "telemetry-go"
    build_or_skip("go", "build", "-o", str(program), ".", folder=HERE / "go")
    return [str(program)]


def js_command() -> list[str]:
    folder = BUILD_DIR / "telemetry-js"
    shutil.copytree(HERE / "js", folder, dirs_exist_ok=True)
    build_or_skip("npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts", "--prefer-offline", folder=folder)
    return ["node", str(folder / "session.js")]


def promtool(*arguments: str) -> str:
    """Returns the output of `promtool query`. Raises CalledProcessError."""
    command = ["promtool", "query", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=PROGRESS_S_MAX).stdout


def has_scrape_after(url: str, time_s: float) -> bool:
    """Returns whether promtool finds a sample that Prometheus scraped after `time_s`."""
    try:
        output = promtool("instant", "--format=json", url, f'timestamp(up{{job="sender"}}) > {time_s}')
    except subprocess.CalledProcessError:  # The address may still be forwarded to the killed node.
        return False
    return bool(json.loads(output))


def wait_for_progress(run: Run, url: str, situation: str) -> None:
    """Waits until every client has written new data."""
    now_s = time.time()
    goals = {name: session.acknowledged_rounds() + PROGRESS_ROUNDS for name, session in run.sessions.items()}

    def has_reached_goal(name: str) -> bool:
        return run.sessions[name].acknowledged_rounds() >= goals[name]

    for name in goals:
        wait_for(f"{name} exports {situation}", partial(has_reached_goal, name), PROGRESS_S_MAX)
    if run.prometheus:
        is_written = partial(has_scrape_after, url, now_s)
        wait_for(f"remote write and promtool work {situation}", is_written, PROGRESS_S_MAX, every=0.25)


@pytest.fixture(scope="module")
def run(cluster: OrreryCluster, environment: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    folder = tmp_path_factory.mktemp("exporters")
    url = environment["ORRERY_PROMETHEUS_URL"]
    run = Run()
    builders: dict[str, Callable[[], list[str]]] = {"python": python_command, "go": go_command, "js": js_command}
    commands = {}
    for language, build in builders.items():
        try:
            commands[language] = build()
        except pytest.skip.Exception as skipped:
            run.skip_reasons[language] = str(skipped)
    with ExitStack() as servers:
        try:
            require_prometheus()
            run.prometheus = servers.enter_context(closing(Prometheus(folder, PROMETHEUS_CONFIG.format(url=url))))
        except pytest.skip.Exception as skipped:
            run.skip_reasons["prometheus"] = str(skipped)
        with ExitStack() as sessions:
            for language, protocol in (each for each in SESSIONS if each[0] in commands):
                name = f"{language}-{protocol}"
                session = Session([*commands[language], protocol, name], folder / f"{name}.json", environment)
                run.sessions[name] = sessions.enter_context(closing(session))
            wait_for_progress(run, url, "before the kills")
            run.start_s = time.time()
            for node in NODES:
                cluster.command("kill", node)
                try:
                    wait_for_progress(run, url, f"while {node} is down")
                finally:
                    cluster.command("start", node, "--wait", str(int(PROGRESS_S_MAX)))
        run.end_s = time.time()
        run.node_urls = [row["endpoints"]["prometheus"] for row in cluster.status() if row["node"] in NODES]
        yield run


def assert_eventually(find_problems: Callable[[], Sequence[str]]) -> None:
    """Waits until there are no problems. A slow node may respond before it has caught up, with a warning."""

    def has_no_problems() -> bool:
        try:
            return not find_problems()
        except (OSError, subprocess.CalledProcessError):  # A query can fail during an election.
            return False

    with suppress(ClusterFailed):
        wait_for("there are no problems", has_no_problems, PROGRESS_S_MAX, every=0.5)
        return
    assert find_problems()[:10] == []


def missing_data(url: str, service: str, rounds: Sequence[Round]) -> list[str]:
    """Describes the acknowledged data that a node does not return."""
    counters, histograms = (
        set(query(url, f"{name}[1h]").values())
        for name in (
            f'session_rounds_total{{job="{service}"}}',
            f'session_duration_seconds_bucket{{job="{service}",le="5"}}',
        )
    )
    missing = [f"metrics of {each}" for each in rounds if each.metrics and each.number not in counters & histograms]
    for each in (each for each in rounds if each.span or each.log):
        try:
            trace = json.loads(http_request(f"{url}/v1/telemetry/traces/{each.trace_id}"))
        except OSError as error:
            missing.append(f"trace of {each}: {error}")
            continue
        spans = [(span["service"], span["name"], span["attributes"]) for span in trace.get("spans", ())]
        if each.span and spans != [(service, "round", {"round": str(each.number)})]:
            missing.append(f"span of {each}: {spans}")
        # A retried export can store a log record twice.
        logs = {(record["service"], record["body"]) for record in trace.get("logs", ())}
        if each.log and logs != {(service, f"round {each.number}")}:
            missing.append(f"log record of {each}: {logs}")
    return missing


@pytest.mark.parametrize(("language", "protocol"), SESSIONS)
def test_every_node_has_all_that_an_sdk_exported(run: Run, language: str, protocol: str) -> None:
    run.skip_if_missing(language)
    service = f"{language}-{protocol}"
    rounds = run.sessions[service].rounds()
    assert len(rounds) >= PROGRESS_ROUNDS * (1 + len(NODES))
    for url in run.node_urls:
        assert_eventually(partial(missing_data, url, service, rounds))


def test_every_node_has_all_that_prometheus_scraped(run: Run) -> None:
    run.skip_if_missing("prometheus")
    assert run.prometheus is not None
    reference = run.prometheus.url

    def scraped(url: str) -> Samples:
        samples = query(url, '{job="sender",alertname=""}[1h]', time=round(run.end_s + 1))
        return {key: value for key, value in samples.items() if run.start_s < key[1] < run.end_s}

    def lost_samples(url: str) -> list[str]:
        return differences(scraped(url), scraped(reference))

    assert len({time_s for _, time_s in scraped(reference)}) >= len(NODES)
    for url in run.node_urls:
        assert_eventually(partial(lost_samples, url))


def test_promtool_gets_the_same_results_as_from_prometheus(run: Run, environment: dict[str, str]) -> None:
    run.skip_if_missing("prometheus")
    assert run.prometheus is not None
    urls = (environment["ORRERY_PROMETHEUS_URL"], run.prometheus.url)
    start = math.ceil(run.start_s)
    end = math.ceil(run.end_s)
    # Prometheus records these two series even if a scrape times out.
    expression = 'sum by (job) (scrape_duration_seconds{job="sender"})'
    selector = 'up{job="sender"}'

    def results(url: str) -> list[object]:
        def run_query(kind: str, *arguments: str) -> list[dict[str, object]]:
            return list(json.loads(promtool(kind, "--format=json", url, *arguments)))

        return [
            to_samples(run_query("instant", f"--time={end}", expression)),
            to_samples(run_query("range", f"--start={start}", f"--end={end}", "--step=1s", expression)),
            run_query("series", f"--match={selector}"),
            run_query("labels", f"--match={selector}", "instance"),
        ]

    def mismatches() -> list[str]:
        pairs = zip(*map(results, urls), strict=True)
        return [f"{actual} instead of {expected}" for actual, expected in pairs if actual != expected or not expected]

    assert_eventually(mismatches)
