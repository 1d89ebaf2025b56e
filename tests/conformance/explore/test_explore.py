"""`orrery explore` and `orrery run --fault` with real clusters and test runners."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from services.postgres.server.installation import find_installation
from tests.conformance.clients import ROOT

HERE = Path(__file__).parent
ORRERY = [sys.executable, "-P", "-m", "orrery.main"]
PYTEST = [sys.executable, "-m", "pytest"]
LOST = ("--json", "--faults", "drop-response")


class Project:
    """A copy of an application, with a temporary directory that also marks its processes."""

    def __init__(self, path: Path, scratch: str) -> None:
        self.path = path
        self.scratch = scratch
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        self.environment |= {"TMPDIR": scratch, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        (path / "orrery.toml").write_text('services = ["redis"]\n')
        (path / "pytest.ini").write_text("[pytest]\n")

    def copy(self, folder: str) -> None:
        shutil.copytree(HERE / folder, self.path, dirs_exist_ok=True)

    def write_tests(self, source: str) -> None:
        self.copy("python")
        (self.path / "test_it.py").write_text(f"import os, subprocess, time\nfrom counter import *\n{source}\n")

    def start(self, *arguments: str) -> "subprocess.Popen[str]":
        return subprocess.Popen(
            [*ORRERY, *arguments],
            cwd=self.path,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def run(self, *arguments: str) -> tuple[int, str, str]:
        with self.start(*arguments) as process:
            try:
                output, errors = process.communicate(timeout=100)
            finally:
                process.terminate()
        return process.returncode, output, errors

    def replay(self, finding: dict[str, str]) -> tuple[int, str, str]:
        return self.run(*shlex.split(finding["replay"])[1:])

    def leftovers(self) -> list[str]:
        """Returns the processes and the clusters' directories that remain."""
        found = [str(path) for path in Path(self.scratch).glob("orrery-*")]
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if f"TMPDIR={self.scratch}".encode() in (process / "environ").read_bytes().split(b"\0"):
                    found.append((process / "cmdline").read_text())
        return found


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    with tempfile.TemporaryDirectory() as scratch:
        project = Project(tmp_path, scratch)
        yield project
        assert project.leftovers() == []


def wait_until(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.02)


def findings_of(output: str) -> dict[str, dict[str, str]]:
    return {finding["test"].rpartition("::")[2]: finding for finding in json.loads(output)["findings"]}


def test_a_task_of_the_tests_gets_no_fault_in_a_forked_worker(project):
    project.write_tests("""
import multiprocessing
from tests.tasks import record_call

def work():
    record_call()
    count_with_retry("jobs")

def test_worker():
    worker = multiprocessing.get_context("fork").Process(target=work)
    worker.start()
    worker.join()
    assert (call("GET calls"), call("GET jobs")) == ("1", "1")
""")
    (project.path / "tests").mkdir()
    client = (project.path / "counter.py").read_text()
    (project.path / "tests/tasks.py").write_text(f"{client}\ndef record_call(): count_with_retry('calls')\n")
    _, output, errors = project.run("explore", *LOST, "--jobs=1", "--", *PYTEST, "test_it.py")
    rules = [finding["rule"] for finding in json.loads(output)["findings"]]
    assert rules == ["redis:INCR:jobs#1 drop-response"], errors


def test_pytest_is_explored_per_test_and_a_replay_reproduces_the_finding(project):
    project.copy("python")
    code, output, errors = project.run("explore", *LOST, "--jobs=2", "--hang-after=3s", "--", *PYTEST, "outcomes.py")
    findings = findings_of(output)
    assert {name: (each["rule"], each["outcome"]) for name, each in findings.items()} == {
        "test_retry": ("redis:INCR:visits#1 drop-response", "wrong-result"),
        "test_generated_name[it's $(a) b]": ("redis:INCR:user:*:visits#1 drop-response", "wrong-result"),
        "test_body": ("redis:INCR:case#1 drop-response", "wrong-result"),
        "test_hang": ("redis:LPOP:jobs#1 drop-response", "hang"),
    }, errors
    assert (code, json.loads(output)["runs"], json.loads(output)["unexplored"]) == (1, 8, 0)
    for text in ("3 surfaced", "warning: outcomes.py::test_unchecked", "assert 3 == 2    outcomes.py:", " counter.py:"):
        assert text in errors
    assert "(it sends no requests to the cluster):\n  outcomes.py::test_environment" in errors
    code, output, errors = project.replay(findings["test_generated_name[it's $(a) b]"])
    assert (code, "assert 2 == 1" in output, "1 failed in" in output) == (1, True, True), output
    assert "1 request got the fault" in errors


@pytest.mark.rotating
def test_a_wrapper_with_plugins_and_a_resource_made_at_import(project):
    project.write_tests(
        "call('SET base 1')\n"
        "def test_a(): assert count_with_retry('base') == 2\n"
        "def test_b(): os._exit(3)\n"
        "def test_c(): assert call('GET base') == '2'"
    )
    (project.path / "run.sh").write_text(f"{shlex.join(PYTEST)} -p xdist.plugin -p pytest_timeout -n2 --timeout=60 -x")
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--", "sh", "run.sh")
    assert (code, list(findings_of(output))) == (1, ["test_a"]), errors
    assert "test_b fails without faults: pytest exited with code 3" in errors
    assert "2 tests fail without faults" in errors  # The process of test_c has not run test_a.
    code, output, _ = project.replay(findings_of(output)["test_a"])
    assert (code, "assert 3 == 2" in output, "2 deselected" in output) == (1, True, True), output


def test_orrerys_fixtures_attach_and_reset_the_cluster(project):
    project.copy("python")
    with (project.path / "orrery.toml").open("a") as file:
        file.write('[env]\nCOLOR = "${SET_BY_TEST:-none}"')
    (project.path / "conftest.py").write_text(
        "from counter import call\n"
        "def pytest_runtest_setup(item):\n"
        "    if item.name == 'test_after_a_hook': call('SET a 5')"
    )
    pytest = (*PYTEST, "-p", "orrery.testing.plugin", "fixtures.py")
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--", *pytest)
    assert (code, list(findings_of(output)), json.loads(output)["runs"]) == (1, ["test_unused"], 4), errors
    runs = [json.loads(line) for line in (project.path / "runs").read_text().splitlines()]
    forked = runs[4:]
    assert {(run["test"], run["has_controller"]) for run in forked} == {
        ("test_unused", False),
        ("test_after_a_hook", False),
        ("test_after_a_fixture", False),
        ("test_with_a_method", True),
    }


def test_a_server_that_a_wrapper_has_started_survives_the_reruns(project):
    project.copy("python")
    command = (sys.executable, "with_server.py", *PYTEST, "through_server.py")
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--", *command)
    assert (code, list(findings_of(output))) == (1, ["test_visit"]), output + errors


@pytest.mark.rotating
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_a_signal_leaves_no_process_and_keeps_the_findings(project, number):
    project.write_tests(
        "def test_a():\n"
        "    worker = subprocess.Popen(['sleep', '100'], start_new_session=True)\n"
        "    assert count_with_retry('a') == 1\n"
        "    worker.kill()\n"
        "def test_b():\n"
        "    if count_with_retry('b') == 2:\n"
        f"        subprocess.Popen(['sleep', '100'], start_new_session={number == signal.SIGINT})\n"
        "        open('hanging', 'w').close()\n"
        "        time.sleep(100)"
    )
    with project.start("explore", *LOST, "--jobs=1", "--junit=report.xml", "--", *PYTEST) as process:
        try:
            wait_until((project.path / "hanging").exists)
        finally:
            process.send_signal(number)
        output, _ = process.communicate(timeout=30)
    assert "redis:INCR:a#1 drop-response" in (project.path / "report.xml").read_text()
    if number == signal.SIGKILL:
        wait_until(lambda: not project.leftovers())
    else:
        assert (process.returncode, list(findings_of(output)), json.loads(output)["unexplored"]) == (130, ["test_a"], 1)


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("command", "message"),
    [
        (["--", "true"], "the tests send no requests to the cluster"),
        (["--", "false"], "1 test fails without faults"),
        (["--", "no-such-command"], "no-such-command: command not found"),
        (["--", *PYTEST], "pytest collected no tests"),
        (["--budget=1s", "--", "sleep", "100"], "the budget ended before"),
    ],
)
def test_a_suite_that_cannot_be_explored_is_not_clean(project, command, message):
    code, output, _ = project.run("explore", *command)
    assert (code, message in output) == (2, True), output


@pytest.mark.rotating
def test_a_logged_error_is_a_finding_only_for_a_write(project):
    project.write_tests(
        "import dataclasses, logging, unittest\n"
        "def try_call(command):\n"
        "    try: return call(command)\n"
        "    except ConnectionError: logging.exception('skipped')\n"
        "def test_read(): assert try_call('EXISTS a') == '0'\n"
        "def test_write(): assert try_call('INCR a') == '1'\n"
        "@dataclasses.dataclass(frozen=True)\n"
        "class Frozen(Exception): pass\n"
        "class TestCase(unittest.TestCase):\n"
        "    def test_frozen(self):\n"
        "        if count_with_retry('b') != 1: raise Frozen"
    )
    _, output, errors = project.run("explore", *LOST, "--jobs=1", "--", *PYTEST)
    assert findings_of(output).keys() == {"test_write", "test_frozen"}, errors
    assert ("1 suspicion" in errors, "Frozen    test_it.py:" in errors) == (True, True), errors


@pytest.mark.rotating
def test_a_deadline_that_passes_before_a_retry_is_only_a_suspicion(project):
    project.write_tests(
        "def call_with_pause(command):\n"
        "    try: return call(command)\n"
        "    except ConnectionError: time.sleep(1)\n"
        "    return call(command)\n"
        "def test_deadline():\n"
        "    deadline = time.time() + 1\n"
        "    call_with_pause('SADD a b')\n"
        "    assert time.time_ns() < deadline * 1e9\n"
        "def test_result(): assert call_with_pause('SADD c d') == '1'"
    )
    _, output, errors = project.run("explore", *LOST, "--jobs=1", "--", *PYTEST)
    assert findings_of(output).keys() == {"test_result"}, errors
    assert "because a plain delay" in errors


@pytest.mark.rotating
def test_an_unlimited_wait_is_a_finding_only_if_the_call_or_the_test_has_a_limit(project):
    project.write_tests(
        "import pytest\n"
        "def test_plain(): count_with_retry('a')\n"
        "def test_second(): count_with_retry('b')\n"
        "def test_poll(): call('BLPOP jobs 0.01')\n"
        "@pytest.mark.timeout(60)\n"
        "def test_limited(): count_with_retry('c')"
    )
    options = ("--json", "--faults=silence", "--jobs=1", "--hang-after=1s")
    code, output, errors = project.run("explore", *options, "--", *PYTEST, "-p", "pytest_timeout")
    assert (code, findings_of(output).keys()) == (1, {"test_poll", "test_limited"}), errors
    assert (json.loads(output)["runs"], errors.count("warning: ")) == (3, 1), errors


def test_the_clock_replaces_the_wait_for_an_expiry(project):
    project.write_tests(
        "def test_a():\n"
        "    start_s = time.monotonic()\n"
        "    count_with_retry('a')\n"
        "    call('EXPIRE a 50')\n"
        "    with open('runs', 'a') as file: print(call('EXISTS a'), time.monotonic() - start_s < 50, file=file)"
    )
    rule = "redis:EXPIRE:a#1 delay-response=51s"
    code, output, errors = project.run("explore", "--jobs=1", "--only", rule, "--", *PYTEST)
    assert (code, "1 tolerated" in output) == (0, True), output + errors
    assert (project.path / "runs").read_text().splitlines() == ["1 True", "1 True", "0 True"]


@pytest.mark.rotating
def test_a_replay_counts_in_each_body_and_allows_for_its_delay(project):
    project.write_tests(
        "import pytest\n"
        "@pytest.mark.parametrize('number', [1, 2])\n"
        "def test_a(number, monkeypatch):\n"
        "    monkeypatch.setattr(os, 'getpid', lambda: 1)\n"
        "    assert count_with_retry(f'a{number}') == 2\n"
        "    call('GET slow')"
    )
    rules = ("--fault", "redis:INCR#1 drop-response", "--fault", "redis:GET delay-response=400ms")
    code, output, errors = project.run("run", *rules, "--", *PYTEST, "-p", "pytest_timeout", "--timeout=0.2")
    assert (code, errors.count("2 requests got the fault")) == (0, 2), output


@pytest.mark.rotating
def test_a_replay_without_a_delay_also_outlasts_pytest_timeout(project):
    project.write_tests("def test_a(): time.sleep(0.4 * (count_with_retry('a') - 1))")
    timeout = ("-p", "pytest_timeout", "--timeout=0.2")
    code, output, errors = project.run("run", "--fault", "redis:INCR#1 drop-response", "--", *PYTEST, *timeout)
    assert (code, "1 request got the fault" in errors) == (0, True), output


def test_ctrl_c_ends_the_replay_of_a_test_that_handles_the_signal(project):
    project.write_tests(
        "import signal\n"
        "def test_a():\n"
        "    signal.signal(signal.SIGINT, lambda *_: None)\n"
        "    count_with_retry('a')\n"
        "    open('hanging', 'w').close()\n"
        "    time.sleep(100)"
    )
    with project.start("run", "--fault", "redis:INCR#1 drop-response", "--", *PYTEST) as process:
        try:
            wait_until((project.path / "hanging").exists)
            process.send_signal(signal.SIGINT)
            _, errors = process.communicate(timeout=30)
        finally:
            process.terminate()
    assert (process.returncode, "after Ctrl-C" in errors, "1 request got" in errors) == (137, True, True), errors


def test_a_rule_that_cannot_match_is_rejected_before_the_command_runs(project):
    code, output, errors = project.run("run", "--fault", "redis:INKR error", "--", "echo", "ran")
    assert (code, output, "did you mean INCR" in errors) == (2, "", True), errors


@pytest.mark.rotating
@pytest.mark.skipif(not shutil.which("go"), reason="go not found")
def test_go_is_explored_as_a_whole_despite_its_cache(project):
    project.copy("go")
    command = ("go", "test", "-vet=off", "./...")
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--whole-command", "--", *command)
    (finding,) = findings_of(output).values()
    assert (code, finding["rule"]) == (1, "redis:INCR:visits#1 drop-response")
    assert ("got 2 visits, want 1" in errors, "1 surfaced" in errors) == (True, True), errors
    code, output, _ = project.replay(finding)
    assert (code, "got 2 visits, want 1" in output) == (1, True)


@pytest.mark.rotating
@pytest.mark.skipif(not shutil.which("node"), reason="node not found")
def test_node_is_explored_per_test_from_a_junit_file(project):
    project.copy("node")
    code, output, errors = project.run(
        *("explore", *LOST, "--jobs=1", "--tests-from=junit.xml"),
        *("--test-command", "node --test --test-name-pattern=^{name_regex}$"),
        *("--", "node", "--test", "--test-reporter=junit", "--test-reporter-destination=junit.xml"),
    )
    assert (code, list(findings_of(output))) == (1, ["counts a visit (once); $HOME"]), errors
    assert ("2 !== 1" in errors, "1 surfaced" in errors) == (True, True), errors


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("step", "message"),
    [
        (f"{shlex.join(PYTEST)} -k 'a b' slow", "explore the next one with `orrery explore -- pytest -k 'a b' slow`"),
        ("exit 3", "the command exited with code 3 after its tests had passed"),
    ],
    ids=["pytest", "failure"],
)
def test_a_later_step_of_the_command_makes_the_result_incomplete(project, step, message):
    project.write_tests("call('SET base 1')\ndef test_a(): assert call('GET base') == '1'")  # It cannot be forked.
    script = f"{shlex.join(PYTEST)} test_it.py && echo ran >> steps && {step}"
    code, output, errors = project.run("explore", "--faults=drop-response", "--jobs=1", "--", "sh", "-c", script)
    assert (code, message in output, "1 surfaced" in output, "No findings" in output) == (2, True, True, False), errors
    assert (project.path / "steps").read_text() == "ran\n"


@pytest.mark.rotating
def test_a_test_keeps_its_requests_if_it_ends_nodes_or_patches_modules(project):
    project.write_tests("""
import json
def test_reset(clean_orrery):
    count = count_with_retry("a")
    clean_orrery.reset()
    assert count == 1
def test_patches(monkeypatch):
    for module, name in ((json, "dumps"), (json, "loads"), (os, "read"), (os, "write")):
        monkeypatch.setattr(module, name, None)
    assert count_with_retry("c") == 1
def test_kill(clean_orrery):
    count = count_with_retry("b")
    clean_orrery.kill("cache-1")
    assert count == 1
""")
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--", *PYTEST, "-p", "orrery.testing.plugin")
    assert (code, set(findings_of(output))) == (1, {"test_reset", "test_kill", "test_patches"}), errors


def test_an_error_that_ends_a_task_has_surfaced_and_a_hang_shows_the_tasks(project):
    project.write_tests("""
import asyncio
async def produce(event):
    call("SET a 1")
    event.set()
async def wait_for_producer(keeps_task):
    event = asyncio.Event()
    task = asyncio.ensure_future(produce(event))
    if not keeps_task:
        del task
    await event.wait()
def test_kept(): asyncio.run(wait_for_producer(True))
def test_dropped(): asyncio.run(wait_for_producer(False))
async def ignore_error_and_wait():
    event = asyncio.Event()
    await asyncio.gather(produce(event), return_exceptions=True)
    await event.wait()
def test_ignored(): asyncio.run(ignore_error_and_wait())
""")
    code, output, errors = project.run("explore", *LOST, "--jobs=2", "--hang-after=2s", "--html=r.html", "--", *PYTEST)
    assert (code, list(findings_of(output)), "2 surfaced" in errors) == (1, ["test_ignored"], True), errors
    assert "in ignore_error_and_wait" in (project.path / "r.html").read_text()


@pytest.mark.rotating
def test_a_row_inserted_twice_after_a_lost_commit_response_is_found_and_the_fix_is_accepted(project):
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    shutil.copytree(ROOT / "examples/ledger", project.path, dirs_exist_ok=True)
    faults = "--faults=drop-request,drop-response,error"
    code, output, errors = project.run("explore", "--json", faults, "--jobs=1", "--", *PYTEST)
    findings = [(each["test"], each["rule"]) for each in json.loads(output)["findings"]]
    assert (code, findings) == (1, [("test_ledger.py::test_payment", "postgres:COMMIT:payments#1 drop-response")]), (
        errors
    )
    # The tests' own queries get no faults, and no transaction that was rolled back counts as applied twice.
    assert ("8 reruns of 2 tests" in errors, "7 tolerated" in errors, "warning" in errors) == (True, True, False), (
        errors
    )
    assert "Remedy: Store an idempotency key" in errors


@pytest.mark.rotating
def test_a_test_that_runs_alone_may_wait_for_a_session_fixture(project):
    project.write_tests(
        "import pytest\n"
        "@pytest.fixture(scope='session', autouse=True)\n"
        "def migrations(): time.sleep(1.5)\n"
        "def test_first(): pass\n"
        "def test_second(): count_with_retry('a')"
    )
    _, output, errors = project.run("explore", *LOST, "--jobs=1", "--hang-after=1s", "--", *PYTEST)
    assert json.loads(output)["runs"] == 1, errors
