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


@dataclass(frozen=True)
class Measurement:
    result: Result
    detail: str = ""


def namespace_words() -> list[str]:
    """Returns the words that run a command in a new network namespace."""
    if os.geteuid() == 0:
        return ["unshare", "--net", *START_LOOPBACK]
    return ["unshare", "--net", "--map-current-user", "--keep-caps", *START_LOOPBACK]


def run_exploration(bug: Bug, installation: Installation) -> subprocess.CompletedProcess[str]:
    """Runs `orrery explore` in a network namespace, and keeps its output beside the project."""
    options = [*EXPLORE_OPTIONS, *shlex.split(bug.options), *shlex.split(bug.cluster)]
    orrery = [sys.executable, "-P", "-m", "orrery.main", "explore", *options]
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
    (installation.root / "explore.stdout").write_text(done.stdout)
    (installation.root / "explore.stderr").write_text(done.stderr)
    return done


def explore(bug: Bug, version: str) -> dict[str, Any]:
    """Returns the JSON report of one version's exploration."""
    installation = install(bug, version)
    done = run_exploration(bug, installation)
    if not done.stdout:
        raise NotRunError(f"the exploration has no report; see {installation.root}/explore.stderr")
    report = json.loads(done.stdout)
    if report["failing_tests"]:
        raise NotRunError(f"tests fail without faults; see {installation.root}/explore.stdout")
    return report


def gaps_of(report: dict[str, Any], findings: list[dict[str, Any]]) -> set[str]:
    """Returns the reasons for which the report has explored the findings' tests only in part."""
    gaps = set()
    for finding in findings:
        gaps.update(report["incomplete_tests"].get(finding["test"], ()))
    return gaps


def measure(bug: Bug) -> Measurement:
    report = explore(bug, bug.before)
    findings = list(filter(bug.is_reported_by, report["findings"]))
    if not findings:
        counts = f"{report['runs']} reruns, {report['unexplored']} unexplored, {len(report['findings'])} other findings"
        return Measurement(Result.MISSED, counts)
    rule = findings[0]["rule"]
    if not bug.fixed:
        return Measurement(Result.FOUND, f"{rule}; no version has a fix")
    fixed_report = explore(bug, bug.fixed)
    if any(map(bug.is_reported_by, fixed_report["findings"])):
        return Measurement(Result.FOUND, f"{rule}; also reported in {bug.fixed}")
    new_gaps = gaps_of(fixed_report, findings) - gaps_of(report, findings)
    if fixed_report["unexplored"] or fixed_report["stop_reason"] or new_gaps:
        return Measurement(Result.FOUND, f"{rule}; the exploration of {bug.fixed} is incomplete")
    return Measurement(Result.FOUND_AND_GONE, rule)


def measure_and_print(bug: Bug) -> Result:
    try:
        measurement = measure(bug)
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
    arguments = parser.parse_args()
    names = arguments.only.split(",") if arguments.only else list(bugs)
    for name in names:
        if name not in bugs:
            parser.error(f"there is no bug {name!r}; the bugs are: {', '.join(bugs)}")
    with ThreadPoolExecutor(arguments.jobs) as pool:
        futures = [pool.submit(measure_and_print, bugs[name]) for name in names]
    results = [future.result() for future in futures]
    print(", ".join(f"{result.value}: {results.count(result)}" for result in Result if result in results))
    if Result.NOT_RUN in results:
        return 1
    if arguments.only:
        return 0
    return int(results.count(Result.FOUND_AND_GONE) < GOAL)


if __name__ == "__main__":
    sys.exit(main())
