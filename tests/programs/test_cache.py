"""Programs that use Redis for their work, on the cache, while its nodes die.

Goal: what somebody was told will be done is done, and nothing is done by two at a time. What may be done again is what
the program itself does again when it hears no answer.

Method: all run at once against three nodes. One after another these are killed, stopped and paused, the owner of the
keys every other time. Each program notes in a journal what it asks for and what it does, and the journal is judged.
`PROGRAMS_S` is for how long, and `CACHE_PROGRAMS` names those that run.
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

from tests.conformance.clients import BUILT, ROOT, built
from tests.conformance.clusters import OrreryCluster, missing_for_orrery, wait_for
from tests.programs.cache.journal import Outcome, judge
from tests.programs.kept_process import KeptProcess
from tests.programs.test_programs import PYTHON, RUN_S
from tests.unit.free_ports import free_port

HERE = Path(__file__).parent / "cache"
JS = BUILT / "cache-programs"
SIDEKIQ = ["sidekiq", "-r", str(HERE / "sidekiq.rb"), "-c", "4"]
WORKERS = 2
CHOSEN = os.environ.get("CACHE_PROGRAMS", "celery,locks").split(",")
PAUSED_S = 4.0
CALM_S = 5.0
"""Between two faults."""
DROPPED_MAX = 2 + RUN_S // 120
"""That takes the death of the owner within the milliseconds between the two."""
START_S_MAX = 90.0
DONE_S_MAX = 150.0
"""How long the programs may take to do again what was interrupted: RQ looks for it after a minute."""

pytestmark = pytest.mark.timeout(RUN_S + DONE_S_MAX + 300)


@dataclass(frozen=True, slots=True)
class CacheProgram:
    """Commands, and what the program's own contract allows."""

    worker: Sequence[str]
    feed: Sequence[str] = ()
    """Asks for work until its input ends."""
    does_again: str = ""
    """Why work may be done again; never by two at a time."""
    drops: str = ""
    """Why the program itself may lose work when a connection ends."""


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
    """A feed and its workers."""

    def __init__(self, name: str, environment: Mapping[str, str], folder: Path) -> None:
        self.journal = folder / f"{name}.journal"
        self.journal.touch()
        program, log = PROGRAMS[name], folder / f"{name}.log"
        ports = ",".join(str(free_port()) for _ in range(WORKERS))
        environment = {**environment, "JOURNAL": str(self.journal), "PORTS": ports}
        self._workers = [
            KeptProcess(lambda _: program.worker, log, {**environment, "WORKER": str(number)})
            for number in range(WORKERS)
        ]
        self._feed: subprocess.Popen[bytes] | None = None
        if program.feed:
            with log.open("ab") as file:
                self._feed = subprocess.Popen(
                    program.feed, cwd=ROOT, env={**os.environ, **environment}, stdin=subprocess.PIPE, stderr=file
                )

    def outcome(self) -> Outcome:
        """What has come of it until now."""
        return judge(self.journal.read_text().splitlines())

    def end_feed(self) -> None:
        """Has no more work asked for."""
        if self._feed is not None and self._feed.stdin is not None:
            self._feed.stdin.close()

    def close(self) -> None:
        if self._feed is not None:
            self._feed.kill()
            self._feed.wait()
        for worker in self._workers:
            worker.close()


def faults(cluster: OrreryCluster) -> Iterator[str]:
    """Breaks one node after another, without an end, and tells what was done."""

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
        node = next(str(row["node"]) for row in cluster.status() if row["role"] == role)
        fault(node)
        yield f"{fault.__name__} {node} ({role})"


def missing_for(name: str) -> str:
    """Names what this machine lacks to run a program; empty: nothing."""
    if name in ("bullmq", "socketio"):
        shutil.copytree(HERE / "js", JS, dirs_exist_ok=True)
        try:
            built("npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts", folder=JS)
        except pytest.skip.Exception as reason:
            return str(reason)
    elif name == "sidekiq":
        return "" if shutil.which("sidekiq") else "sidekiq not found: apt-get install ruby-sidekiq"
    elif not PYTHON.exists():
        return f"no programs in {PYTHON.parent.parent.relative_to(ROOT)}: make programs"
    return ""


@pytest.fixture(scope="module")
def missing() -> dict[str, str]:
    return {name: reason for name in CHOSEN if (reason := missing_for(name))}


@pytest.fixture(scope="module")
def outcomes(missing: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Outcome]]:
    if reason := missing_for_orrery():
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
def test_nothing_is_lost_or_done_by_two(name: str, missing: dict[str, str], outcomes: dict[str, Outcome]) -> None:
    if name in missing:
        pytest.skip(missing[name])
    outcome = outcomes[name]
    print(outcome)
    assert outcome.done > RUN_S / 2
    assert len(outcome.lost) <= (DROPPED_MAX if PROGRAMS[name].drops else 0)
    assert not outcome.at_once
    assert PROGRAMS[name].does_again or not outcome.again
