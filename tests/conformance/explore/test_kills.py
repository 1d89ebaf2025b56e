"""`orrery explore --recover` with a Node worker in a real cluster."""

import json
import shutil
from typing import Any

import pytest

from tests.conformance.explore.test_explore import Project
from tests.conformance.explore.test_explore import project as project

pytestmark = pytest.mark.skipif(not shutil.which("node"), reason="needs node")

KILLS = ("explore", "--json", "--jobs", "1", "--faults", "kill-client,kill-client-after")
RECOVER = ("--recover", "node worker.mjs")
SCENARIO = ("--", "node", "scenario.mjs")


def explore(project: Project, *options: str) -> tuple[int, Any]:
    project.copy("worker")
    code, output, errors = project.run(*KILLS, *options, *SCENARIO)
    assert output, errors
    return code, json.loads(output)


def test_finds_the_task_that_a_dead_worker_leaves_running(project: Project) -> None:
    code, report = explore(project, *RECOVER, "--only", "redis:HSET:task:*#2 kill-client")
    [finding] = report["findings"]
    assert (code, finding["outcome"]) == (1, "wrong-state")
    [difference] = finding["differences"]
    assert difference == {"place": "redis:task:*", "actual": "status=RUNNING", "expected": "status=DONE, finished=*"}


@pytest.mark.rotating
def test_crash_selects_the_kills_and_the_replay_repeats_one(project: Project) -> None:
    _, report = explore(project, *RECOVER, "--faults", "crash")
    rules = [finding["rule"] for finding in report["findings"]]
    assert rules == ["redis:HSET:task:*#1 kill-client", "redis:HSET:task:*#2 kill-client"]
    code, output, _ = project.replay(report["findings"][1])
    assert code == 1
    assert "status=RUNNING" in output


def test_a_worker_whose_lock_expires_has_no_finding(project: Project) -> None:
    project.environment["FIXED"] = "1"
    code, report = explore(project, *RECOVER)
    assert (code, report["findings"], report["incomplete_tests"]) == (0, [], {})
