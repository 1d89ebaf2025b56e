"""Programs built on third-party frameworks keep running while brokers and their own workers are killed.

Goal: counts are exactly-once, and every task is completed. Method: each program has a traffic generator and two
workers, which restart with an empty directory as under an orchestrator. All run concurrently against the same brokers
while faults are injected for `PROGRAMS_S` seconds. Finally, each traffic generator reports any anomalies.
"""

import contextlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.clients import JAVA, ROOT, build_or_skip
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.programs.supervised_process import SupervisedProcess

PYTHON = ROOT / "build" / "programs" / "bin" / "python"
STREAMS = Path(__file__).with_name("streams")
LIBRARIES = ROOT / "build" / "programs-java"
_ORDERS = [str(PYTHON), "-m", "tests.programs.orders_program"]
_TASKS = [str(PYTHON), "-m", "tests.programs.tasks_program"]
_QUEUE = [sys.executable, "-m", "tests.programs.queue_program"]
PROGRAMS = {
    "orders": ([*_ORDERS, "traffic"], [*_ORDERS, "work"]),
    "streams": ([*_ORDERS, "traffic"], [*JAVA, "-cp", f"{LIBRARIES}/*", str(STREAMS / "Counter.java")]),
    "tasks": ([*_TASKS, "traffic"], [*_TASKS, "work"]),
    "queue": ([*_QUEUE, "traffic"], [*_QUEUE, "work"]),
}
"""Commands of the traffic generator and a worker. Their arguments are the brokers, then a program name or directory."""
RUN_S = float(os.environ.get("PROGRAMS_S", "20"))
CHOSEN = os.environ.get("PROGRAMS", ",".join(PROGRAMS)).split(",")
PAUSE_S = 15.0 if RUN_S > 60 else 5.0
BROKERS = ("broker-1", "broker-2", "broker-3")
WORKERS = 2

pytestmark = pytest.mark.timeout(RUN_S + 300)


class Program:
    """A traffic generator and its workers."""

    def __init__(self, name: str, brokers: OrreryCluster, folder: Path) -> None:
        self.name = name
        addresses = brokers.queue_addresses if name == "queue" else brokers.broker_addresses
        self._folder = folder
        traffic, worker = PROGRAMS[name]
        self._worker = [*worker, ",".join(addresses)]
        self._workers: list[SupervisedProcess] = []
        self._log = (folder / f"{name}.log").open("wb")
        self._traffic = subprocess.Popen(
            [*traffic, ",".join(addresses), name],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._log,
            text=True,
        )

    def begin(self) -> None:
        self._read_response()
        for number in range(WORKERS):
            name = f"{self.name}-{number}"
            self._workers.append(SupervisedProcess(partial(self._worker_command, name), self._folder / f"{name}.log"))

    def _worker_command(self, name: str, start: int) -> list[str]:
        return [*self._worker, str(self._folder / f"{name}-{start}")]

    def _read_response(self) -> str:
        assert self._traffic.stdout is not None
        answer = self._traffic.stdout.readline()
        assert answer, (self._folder / f"{self.name}.log").read_text()
        return answer.strip()

    def catch_up(self) -> str:
        """Waits until all input written so far is processed, and returns the seconds that it took."""
        assert self._traffic.stdin is not None
        self._traffic.stdin.write("\n")
        self._traffic.stdin.flush()
        return self._read_response()

    def kill_worker(self, number: int) -> None:
        self._workers[number].kill()

    def end(self) -> dict[str, Any]:
        """Stops the traffic, and returns the anomalies found."""
        assert self._traffic.stdin is not None
        self._traffic.stdin.close()
        result: dict[str, Any] = json.loads(self._read_response())
        return result

    def close(self) -> None:
        for worker in self._workers:
            worker.close()
        self._traffic.kill()
        with self._traffic:
            pass
        self._log.close()


def faults(brokers: OrreryCluster, programs: list[Program]) -> Iterator[Callable[[], None]]:
    """Yields faults indefinitely. Every broker leads partitions and acts as a coordinator."""

    def kill(*names: str) -> None:
        brokers.kill_processes(*names)
        time.sleep(1)
        brokers.command("start", *names)

    def pause(broker: str) -> None:
        pid = brokers.pid(broker)
        os.kill(pid, signal.SIGSTOP)
        time.sleep(PAUSE_S)
        os.kill(pid, signal.SIGCONT)

    def kill_workers(number: int) -> None:
        for program in programs:
            program.kill_worker(number)

    def restart_all() -> None:
        for broker in BROKERS:
            brokers.command("stop", broker)
            brokers.command("start", broker)

    def lose_disk(broker: str) -> None:
        folder = brokers.data_folder(broker)
        brokers.command("stop", broker)
        shutil.rmtree(folder)
        brokers.command("start", broker)

    def kill_everything() -> None:
        kill_workers(0)
        kill(*BROKERS)
        kill_workers(1)

    for number in itertools.count():
        broker = BROKERS[number % len(BROKERS)]
        worker = number % WORKERS
        yield partial(kill, broker)
        yield partial(kill_workers, worker)
        yield partial(pause, broker)
        yield restart_all
        yield kill_everything
        yield partial(lose_disk, broker)


def has_streams() -> bool:
    """Returns whether Kafka Streams is available, downloading it on first use."""
    if not LIBRARIES.exists():
        with contextlib.suppress(pytest.skip.Exception):
            build_or_skip(
                "mvn", "-q", "-B", "dependency:copy-dependencies", f"-DoutputDirectory={LIBRARIES}", folder=STREAMS
            )
    return LIBRARIES.exists() and shutil.which("java") is not None


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    if not PYTHON.exists():
        pytest.skip(f"no programs in {PYTHON.parent.parent.relative_to(ROOT)}: make programs")
    chosen = [name for name in CHOSEN if name != "streams" or has_streams()]
    folder = tmp_path_factory.mktemp("programs")
    with contextlib.ExitStack() as stack:
        brokers = OrreryCluster(folder / "cluster", services="broker")
        stack.callback(brokers.close)
        programs = []
        for name in chosen:
            programs.append(Program(name, brokers, folder))
            stack.callback(programs[-1].close)
            programs[-1].begin()
        end_s = time.monotonic() + RUN_S
        for number, fault in enumerate(faults(brokers, programs)):
            if time.monotonic() > end_s:
                break
            fault()
            print(number, {program.name: program.catch_up() for program in programs}, flush=True)
        yield {program.name: program.end() for program in programs}


@pytest.mark.parametrize("program", CHOSEN)
def test_no_work_is_lost_or_duplicated(program: str, results: dict[str, Any]) -> None:
    if program not in results:
        pytest.skip("Kafka Streams is not to be had: it needs java, mvn, and a registry")
    print(results[program])
    assert not results[program]["wrong"]
