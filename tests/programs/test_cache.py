"""Redis-based programs run on the cache while its nodes fail.

Goal: every acknowledged job is completed, and no job runs on two workers at once. A job may repeat only where the
program itself retries after a lost response. Method: all programs run concurrently against three nodes, which are
killed, stopped and paused, alternating between the primary and a replica. Each program records its jobs in a journal,
which is then checked. `PROGRAMS_S` sets the duration, and `CACHE_PROGRAMS` selects the programs.
"""

import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import cycle, product
from pathlib import Path

import pytest

from tests.conformance.clients import BUILD_DIR, ROOT, build_or_skip
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason, wait_for
from tests.programs.cache.journal import Outcome, check_journal
from tests.programs.supervised_process import SupervisedProcess
from tests.programs.test_programs import PYTHON, RUN_S
from tests.unit.free_ports import free_port

HERE = Path(__file__).parent / "cache"
JS = BUILD_DIR / "cache-programs"
SIDEKIQ = ["sidekiq", "-r", str(HERE / "sidekiq.rb"), "-c", "4"]
WORKERS = 2
CHOSEN = os.environ.get("CACHE_PROGRAMS", "celery,locks").split(",")
PAUSED_S = 4.0
CALM_S = 5.0
"""Delay between two faults."""
DROPPED_MAX = 2 + RUN_S // 120
"""Limit on jobs that a program itself drops. A drop needs the primary to die between two consecutive commands."""
START_S_MAX = 90.0
DONE_S_MAX = 150.0
"""Time limit for retrying interrupted jobs. RQ detects them after a minute."""

pytestmark = pytest.mark.timeout(RUN_S + DONE_S_MAX + 300)


@dataclass(frozen=True, slots=True)
class CacheProgram:
    """A program's commands, and the anomalies that its own guarantees allow."""

    worker: Sequence[str]
    feed: Sequence[str] = ()
    """The command that submits jobs until its input ends."""
    does_again: str = ""
    """The reason that jobs may repeat, if any. They must never overlap."""
    drops: str = ""
    """The reason that the program itself may lose jobs on a disconnect, if any."""


def python(name: str, *words: str) -> list[str]:
    return [str(PYTHON), "-m", f"tests.programs.cache.{name}_program", *words]


def javascript(name: str, *words: str) -> list[str]:
    return ["node", str(JS / f"{name}.mjs"), *words]


CELERY = [str(PYTHON), "-m", "celery", "-A", "tests.programs.cache.celery_program", "worker"]
PROGRAMS = {
    "celery": CacheProgram(
        [*CELERY, "--pool=threads", "--concurrency=4", "--without-gossip", "--without-mingle"],
        python("celery", "feed"),
        "a task whose acknowledgement failed comes back after `visibility_timeout`",
        "a worker pops a task with one command, and notes it with another",
    ),
    "rq": CacheProgram(python("rq", "work"), python("rq", "feed"), "a job that is found abandoned is tried again"),
    "bullmq": CacheProgram(
        javascript("bullmq", "work"),
        javascript("bullmq", "feed"),
        "a job whose lock was lost has stalled, and is retried",
    ),
    "sidekiq": CacheProgram(SIDEKIQ, ["ruby", str(HERE / "sidekiq.rb"), "feed"], "its client pushes again"),
    "django": CacheProgram(python("django", "work"), python("django", "feed")),
    "socketio": CacheProgram(
        javascript("socketio", "work"), javascript("socketio", "feed"), "ioredis sends a command again"
    ),
    "locks": CacheProgram(python("locks"), does_again="many work under one lock"),
}


class RunningProgram:
    """A program's job feed and workers."""

    def __init__(self, name: str, environment: Mapping[str, str], folder: Path) -> None:
        self.journal = folder / f"{name}.journal"
        self.journal.touch()
        program = PROGRAMS[name]
        log = folder / f"{name}.log"
        ports = ",".join(str(free_port()) for _ in range(WORKERS))
        environment = {**environment, "JOURNAL": str(self.journal), "PORTS": ports}
        self._workers = [
            SupervisedProcess(lambda _: program.worker, log, {**environment, "WORKER": str(number)})
            for number in range(WORKERS)
        ]
        self._feed: subprocess.Popen[bytes] | None = None
        if program.feed:
            with log.open("ab") as file:
                self._feed = subprocess.Popen(
                    program.feed, cwd=ROOT, env={**os.environ, **environment}, stdin=subprocess.PIPE, stderr=file
                )

    def outcome(self) -> Outcome:
        """Checks the journal as written so far."""
        return check_journal(self.journal.read_text().splitlines())

    def end_feed(self) -> None:
        """Stops submitting jobs."""
        if self._feed is not None and self._feed.stdin is not None:
            self._feed.stdin.close()

    def close(self) -> None:
        if self._feed is not None:
            self._feed.kill()
            self._feed.wait()
        for worker in self._workers:
            worker.close()


def faults(cluster: OrreryCluster) -> Iterator[str]:
    """Injects faults indefinitely, one node at a time, and yields a description of each."""

    def kill(node: str) -> None:
        cluster.kill_processes(node)
        cluster.command("start", node)

    def stop(node: str) -> None:
        cluster.command("stop", node)
        cluster.command("start", node)

    def pause(node: str) -> None:
        pid = cluster.pid(node)
        os.kill(pid, signal.SIGSTOP)
        time.sleep(PAUSED_S)
        os.kill(pid, signal.SIGCONT)

    for fault, role in cycle(product((kill, stop, pause), ("leader", "follower"))):
        node = cluster.wait_for_role("cache", role)["node"]
        fault(node)
        yield f"{fault.__name__} {node} ({role})"


def skip_reason(name: str) -> str:
    """Returns a skip reason if the program cannot run on this machine, otherwise ""."""
    if name in ("bullmq", "socketio"):
        shutil.copytree(HERE / "js", JS, dirs_exist_ok=True)
        try:
            build_or_skip("npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts", folder=JS)
        except pytest.skip.Exception as reason:
            return str(reason)
    elif name == "sidekiq":
        return "" if shutil.which("sidekiq") else "sidekiq not found: apt-get install ruby-sidekiq"
    elif not PYTHON.exists():
        return f"no programs in {PYTHON.parent.parent.relative_to(ROOT)}: make programs"
    return ""


@pytest.fixture(scope="module")
def missing() -> dict[str, str]:
    return {name: reason for name in CHOSEN if (reason := skip_reason(name))}


@pytest.fixture(scope="module")
def outcomes(missing: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Outcome]]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("cache-programs")
    cluster = OrreryCluster(folder / "cluster", services="cache")
    programs: dict[str, RunningProgram] = {}
    try:
        environment = dict(re.findall(r"^export (REDIS_\w+)=(.*)$", cluster.command("env"), re.MULTILINE))
        for name in CHOSEN:
            if name not in missing:
                programs[name] = RunningProgram(name, environment, folder)
        wait_for("all programs work", lambda: all(each.outcome().done for each in programs.values()), START_S_MAX)
        end_s = time.monotonic() + RUN_S
        for number, fault in enumerate(faults(cluster), 1):
            print(number, fault, {name: each.outcome().done for name, each in programs.items()}, flush=True)
            time.sleep(CALM_S)
            if time.monotonic() > end_s:
                break
        wait_for(
            "all programs have completed enough jobs",
            lambda: all(each.outcome().done > RUN_S / 2 for each in programs.values()),
            START_S_MAX,
        )
        for program in programs.values():
            program.end_feed()
        end_s = time.monotonic() + DONE_S_MAX
        while any(each.outcome().lost for each in programs.values()) and time.monotonic() < end_s:
            time.sleep(1)
        yield {name: each.outcome() for name, each in programs.items()}
    finally:
        for program in programs.values():
            program.close()
        cluster.close()


@pytest.mark.parametrize("name", CHOSEN)
def test_no_job_is_lost_or_run_concurrently(name: str, missing: dict[str, str], outcomes: dict[str, Outcome]) -> None:
    if name in missing:
        pytest.skip(missing[name])
    outcome = outcomes[name]
    print(outcome)
    assert outcome.done > RUN_S / 2
    assert len(outcome.lost) <= (DROPPED_MAX if PROGRAMS[name].drops else 0)
    assert not outcome.at_once
    assert PROGRAMS[name].does_again or not outcome.again
