"""Runs Celery on the SQS API while brokers are killed: `make sqs-celery DURATION_S=600`.

Two workers use Celery's default prefork pool. Each broker is killed in turn, and then all three at once. Every task
whose submission was acknowledged must complete. A task may run twice, because SQS delivers at least once. The file name
keeps the suite out of `make programs`.
"""

import json
import os
import subprocess
import time
from contextlib import ExitStack, closing
from itertools import cycle
from pathlib import Path

import pytest

from tests.conformance.clients import ROOT
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.programs.cache.journal import Outcome, check_journal
from tests.programs.supervised_process import SupervisedProcess
from tests.programs.test_programs import PYTHON, RUN_S

PROGRAM = "tests.programs.sqs.celery_program"
WORKER = [str(PYTHON), "-m", "celery", "-A", PROGRAM, "worker", "--concurrency=2"]
WORKERS = 2
BROKERS = ("broker-1", "broker-2", "broker-3")
FAULT_INTERVAL_S = 20.0
WAIT_S_MAX = 180.0


@pytest.mark.timeout(RUN_S + 900)
def test_celery_loses_no_task_while_brokers_are_killed(tmp_path: Path) -> None:
    journal = tmp_path / "journal"
    log = tmp_path / "celery.log"
    journal.touch()

    def outcome() -> Outcome:
        return check_journal(journal.read_text().splitlines())

    def wait_for_new_task() -> None:
        done = outcome().done
        wait_for("a worker completes a task", lambda: outcome().done > done, WAIT_S_MAX, every=0.5)

    with ExitStack() as stack:
        cluster = stack.enter_context(closing(OrreryCluster(tmp_path / "cluster", services="broker")))
        variables = json.loads(cluster.command("env", "--json"))
        environment = {**os.environ, **variables, "AWS_EC2_METADATA_DISABLED": "true", "JOURNAL": str(journal)}
        for _ in range(WORKERS):
            stack.enter_context(closing(SupervisedProcess(lambda _: WORKER, log, environment)))
        errors = stack.enter_context(log.open("ab"))
        feed = stack.enter_context(
            subprocess.Popen(
                [PYTHON, "-m", PROGRAM, "feed"], cwd=ROOT, env=environment, stdin=subprocess.PIPE, stderr=errors
            )
        )
        stack.callback(feed.kill)
        wait_for_new_task()
        end_s = time.monotonic() + RUN_S
        for victims in cycle([*((name,) for name in BROKERS), BROKERS]):
            cluster.kill_processes(*victims)
            cluster.command("start", *victims)
            wait_for_new_task()
            print(f"killed {', '.join(victims)}; {outcome().done} tasks are complete", flush=True)
            time.sleep(FAULT_INTERVAL_S)
            if time.monotonic() > end_s:
                break
        feed.communicate(timeout=WAIT_S_MAX)
        assert feed.returncode == 0, log.read_text()[-2000:]
        try:
            wait_for("all acknowledged tasks are complete", lambda: not outcome().lost, WAIT_S_MAX, every=0.5)
        finally:
            print(outcome())
