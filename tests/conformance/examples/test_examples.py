"""Runs the programs in `examples/` with the client package installed and the variables of `orrery env`.

The programs run concurrently to save time. Those that demonstrate fault tolerance run again while nodes are killed.
"""

import os
import re
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from orrery_client import Kv
from tests.conformance.clients import PYTHON, ROOT, clients_skip_reason
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason, wait_for

EXAMPLES = ROOT / "examples"
WITHIN_S = 90.0
RUNS_AFTER = {"idempotent_consumer": "outbox"}
"""Programs that must run after another one."""
EXPECTED_OUTPUT = {
    "configuration": ["settings: {'limit': '50'}", "settings: {}"],
    "discovery": [r"\{('127.0.0.1:\d+': \d+(, )?){3}\}", "the instance on port", r"\{.*Connection refused.*\}"],
    "flaky_service": ["1: attempt 1 failed", "1: succeeded", "2: failed 3 times", "4: succeeded; .* closed"],
    "idempotent_consumer": ["lamp: 40", "chair: 90", "table: 250", "partition 0: sold for 380"],
    "jobs": ["the first worker crashes", "the second worker does resize cat"],
    "leader": ["hands out task 29", "leader: nobody"],
    "leaderboard": ["1. ann: 450", "2. bob: 300", "cy has rank 3 of 3"],
    "one_worker": ["friday: written under token", "reports/friday: by worker", "reports/wednesday: by worker"],
    "outbox": ["ordered: table", "published: 3 events"],
    "rate_limiter": ["request 5: yes", r"request 6: no, in \d+ s"],
    "replication": ["before the write", "after SET", "after WAIT, which 2 replicas acknowledged"],
    "seats": ["found no free seat", "concert/seat-01: buyer-", "concert/seat-10: buyer-"],
    "sessions": [r"found: \{'user': 'ann', 'basket': 'lamp'\}", r"after logout: \{\}"],
    "shared_locks": [r"writer enters; holders: writer\n", "the semaphore admits", r"download-\d enters"],
    "site": [r"the site renders /site/", "200, cache: .*", "200, cache: .*hit", r"\{.*'200': \d+, '429': \d+\}"],
    "uploads": ["film.raw: 20971520 bytes", "from a presigned URL: hello"],
    "visitors": [r"20000 visitors, estimated as (19|20)\d{3} "],
    "work_queue": ["mail ann: done", "attempt 2", "charge card: done", r"dead letter: mail bob@@ \(no mail address\)"],
}
"""Patterns that each program must print, in order."""


@dataclass(frozen=True)
class ExampleRunner:
    """A running cluster and its `orrery env` variables."""

    cluster: OrreryCluster
    environment: dict[str, str]

    def start(self, name: str) -> "subprocess.Popen[str]":
        return subprocess.Popen(
            [str(PYTHON), str(EXAMPLES / f"{name}.py")],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, **self.environment, "PYTHONUNBUFFERED": "1"},
        )


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ExampleRunner]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    options = ("--set", f"gateway.routes_file={EXAMPLES / 'site.toml'}")
    services = "kv,lock,registry,broker,objects,cache,gateway"
    cluster = OrreryCluster(tmp_path_factory.mktemp("examples"), services=services, options=options)
    yield ExampleRunner(cluster, dict(re.findall(r"^export (\w+)=(.*)$", cluster.command("env"), re.MULTILINE)))
    cluster.close()


@pytest.fixture(scope="module")
def outputs(running: ExampleRunner) -> dict[str, str]:
    """The output of each program."""
    first = {name: running.start(name) for name in EXPECTED_OUTPUT if name not in RUNS_AFTER}
    told = {name: output_of(program) for name, program in first.items()}
    return told | {name: output_of(running.start(name)) for name in RUNS_AFTER}


def output_of(program: "subprocess.Popen[str]") -> str:
    output, errors = program.communicate(timeout=WITHIN_S)
    return output if program.returncode == 0 else f"{output}\n{errors}\nexit code {program.returncode}"


def assert_output_matches(output: str, lines: Sequence[str]) -> None:
    assert re.search(".*".join(lines), output, re.DOTALL), output


def test_every_example_has_expected_output() -> None:
    # The systems page's test runs the first three, and tests/programs runs the last.
    modules = {"cache", "topics", "web"}
    run_elsewhere = {"tour", "tracing", "transfer", "thumbnails"}
    assert {path.stem for path in EXAMPLES.glob("*.py")} - modules - run_elsewhere == set(EXPECTED_OUTPUT)


@pytest.mark.parametrize("name", EXPECTED_OUTPUT)
def test_example_prints_expected_output(name: str, outputs: dict[str, str]) -> None:
    assert_output_matches(outputs[name], EXPECTED_OUTPUT[name])


def test_examples_survive_node_kills(running: ExampleRunner) -> None:
    """Kills the kv leader, a lock process, a broker and a registry process while the programs use them."""
    cluster = running.cluster
    leader = cluster.wait_for_role("kv")["node"]
    with Kv(running.environment["ETCDCTL_ENDPOINTS"]) as kv:
        kv.delete("reports/", prefix=True)
    names = ("configuration", "seats", "work_queue", "one_worker", "one_worker")
    programs = [(name, running.start(name)) for name in names]
    stdout = programs[0][1].stdout
    first = b"settings: {'limit': '10'}"
    assert stdout is not None
    # `communicate` would lose the lines that a buffered read takes from the pipe.
    assert os.read(stdout.fileno(), len(first)) == first
    cluster.kill_processes(leader, "lock-1", "broker-1", "registry-1")
    outputs = [output_of(program) for _, program in programs]
    for name, output in zip(names[:3], outputs, strict=False):
        assert_output_matches(output, EXPECTED_OUTPUT[name])
    by_worker = re.findall(r"(\w+): written under", "".join(outputs[3:]))
    assert sorted(by_worker) == ["friday", "monday", "thursday", "tuesday", "wednesday"], outputs[3:]


def test_leader_example_fails_over(running: ExampleRunner) -> None:
    with ExitStack() as stack:
        programs = [stack.enter_context(running.start("leader")) for _ in range(2)]
        for program in programs:
            stack.callback(program.kill)
        by_pid = {str(program.pid): program for program in programs}
        first = _read_leader(programs[0])
        by_pid.pop(first).send_signal(signal.SIGKILL)
        ((second, other),) = by_pid.items()
        assert _read_leader(other, but=first) == second
    wait_for("all have ended", lambda: all(program.poll() is not None for program in programs), 10)


def _read_leader(program: "subprocess.Popen[str]", but: str = "nobody") -> str:
    """Returns the first leader other than `but` that the program prints."""
    assert program.stdout is not None
    for line in program.stdout:
        found = re.fullmatch(r"leader: (\d+)\n", line)
        if found and found[1] != but:
            return found[1]
    raise AssertionError("it ended without a leader")


@pytest.mark.rotating
def test_eventsourcing_recorder_suite_passes(running: ExampleRunner) -> None:
    done = subprocess.run(
        [str(PYTHON), "-m", "tests.conformance.examples.recorder_suite"],
        cwd=ROOT,
        env={**os.environ, **running.environment},
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "Ran 13 tests" in done.stderr
