"""Measures how many public, fixed bugs `orrery explore` finds with their libraries' own tests: `make explore-recall`.

Each bug's version before the fix is explored. If the bug is found, the fixed version is explored too. All foreign tests
run in a network namespace that has only a loopback interface. The reports stay in `build/recall/`.

The exit code is 1 if the whole list ran and fewer than 12 bugs were found and gone, or if a bug was not run.
"""

import argparse
import json
import os
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from enum import Enum
from typing import Any

from tests.recall.bugs import Bug, load_bugs
from tests.recall.installation import ROOT, Installation, NotRunError, install

GOAL = 12
EXPLORE_OPTIONS = ("--json", "--jobs=1", "--hang-after=15s")
START_LOOPBACK = ("sh", "-c", 'ip link set lo up && exec "$@"', "sh")


class Result(Enum):
    FOUND_AND_GONE = "found and gone"
    FOUND = "found"
    """The bug has no fix, or the fixed version's exploration reports it too or is incomplete."""
    MISSED = "missed"
    NOT_RUN = "not run"
    TESTS_PASS = "tests pass"
    """The result of `--check`."""


@dataclass(frozen=True)
class Measurement:
    result: Result
    detail: str = ""


def namespace_words() -> list[str]:
    """Returns the words that run a command in a new network namespace."""
    if os.geteuid() == 0:
        return ["unshare", "--net", *START_LOOPBACK]
    return ["unshare", "--net", "--map-current-user", "--keep-caps", *START_LOOPBACK]


def run_orrery(bug: Bug, installation: Installation, arguments: list[str]) -> subprocess.CompletedProcess[str]:
    """Runs `orrery ARGUMENTS -- TESTS` in a network namespace, and keeps its output beside the project."""
    orrery = [sys.executable, "-P", "-m", "orrery.main", *arguments, *shlex.split(bug.cluster)]
    programs = [installation.environment / "bin", installation.root / "node_modules" / ".bin", os.environ["PATH"]]
    path = os.pathsep.join(map(str, programs))
    done = subprocess.run(
        [*namespace_words(), *orrery, "--", *shlex.split(bug.command)],
        cwd=installation.project,
        env={**os.environ, **bug.environment, "PATH": path},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    (installation.root / f"{arguments[0]}.stdout").write_text(done.stdout)
    (installation.root / f"{arguments[0]}.stderr").write_text(done.stderr)
    return done


def explore(bug: Bug, version: str) -> dict[str, Any]:
    """Returns the JSON report of one version's exploration."""
    installation = install(bug, version)
    done = run_orrery(bug, installation, ["explore", *EXPLORE_OPTIONS, *shlex.split(bug.options)])
    if not done.stdout:
        raise NotRunError(f"the exploration has no report; see {installation.root}/explore.stderr")
    report = json.loads(done.stdout)
    if report["failing_tests"]:
        raise NotRunError(f"tests fail without faults; see {installation.root}/explore.stdout")
    return report


def measure(bug: Bug) -> Measurement:
    report = explore(bug, bug.before)
    findings = list(filter(bug.is_reported_by, report["findings"]))
    if not findings:
        counts = f"{report['runs']} reruns, {report['unexplored']} unexplored, {len(report['findings'])} other findings"
        return Measurement(Result.MISSED, counts)
    rule = findings[0]["rule"]
    if not bug.fixed:
        return Measurement(Result.FOUND, f"{rule}; no version has a fix")
    report = explore(bug, bug.fixed)
    if any(map(bug.is_reported_by, report["findings"])):
        return Measurement(Result.FOUND, f"{rule}; also reported in {bug.fixed}")
    if report["unexplored"] or report["stop_reason"]:
        return Measurement(Result.FOUND, f"{rule}; the exploration of {bug.fixed} is incomplete")
    return Measurement(Result.FOUND_AND_GONE, rule)


def check(bug: Bug) -> Measurement:
    """Runs the tests of both versions without faults."""
    for version in filter(None, (bug.before, bug.fixed)):
        installation = install(bug, version)
        done = run_orrery(bug, installation, ["run"])
        if done.returncode:
            raise NotRunError(f"tests fail without faults; see {installation.root}/run.stdout")
    return Measurement(Result.TESTS_PASS)


def measure_and_print(bug: Bug, *, only_checks: bool) -> Result:
    try:
        measurement = check(bug) if only_checks else measure(bug)
    except NotRunError as error:
        measurement = Measurement(Result.NOT_RUN, str(error))
    detail = measurement.detail.replace(f"{ROOT}/", "")
    print(f"{bug.name:26}{bug.kind:19}{measurement.result.value:16}{detail}", flush=True)
    return measurement.result


def main() -> int:
    bugs = {bug.name: bug for bug in load_bugs()}
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--only", metavar="A,B", default="", help="the names of the bugs to measure")
    parser.add_argument("--jobs", type=int, default=2, help="the number of bugs that are measured at once")
    parser.add_argument("--check", action="store_true", help="only install the versions and run their tests")
    arguments = parser.parse_args()
    names = arguments.only.split(",") if arguments.only else list(bugs)
    for name in names:
        if name not in bugs:
            parser.error(f"there is no bug {name!r}; the bugs are: {', '.join(bugs)}")
    with ThreadPoolExecutor(arguments.jobs) as pool:
        futures = [pool.submit(measure_and_print, bugs[name], only_checks=arguments.check) for name in names]
    results = [future.result() for future in futures]
    print(", ".join(f"{result.value}: {results.count(result)}" for result in Result if result in results))
    if Result.NOT_RUN in results:
        return 1
    has_goal = not arguments.only and not arguments.check
    return int(has_goal and results.count(Result.FOUND_AND_GONE) < GOAL)


if __name__ == "__main__":
    sys.exit(main())
