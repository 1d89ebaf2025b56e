"""Times three projects' test suites on Orrery and on their usual servers: `python -m bench.suites [NAME ...]`.

A run lasts from the start of the server until the tests and the server have ended. It has its own network and process
namespaces, because the tests use the standard ports and send signals.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from statistics import median
from typing import NamedTuple
from xml.etree import ElementTree as ET

from bench import prerequisites as needs
from bench.report import Headline, format_ratio, print_table, record_headline
from tests.conformance.clusters import ORRERY

ENVIRONMENT = Path("build/bench-suites").absolute()
RUN_S_MAX = 600.0
_NAMESPACES = ("unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
_ON_ORRERY = 'ip link set lo up && exec "$ORRERY" run --services "$SERVICES" --ports "$PORTS" -- "$@"'
_ON_PEER = """
ip link set lo up || exit
(cd "$DATA" && eval "exec $SERVER") &
until (: </dev/tcp/127.0.0.1/$PORT) 2>/dev/null; do kill -0 $! || exit; sleep 0.01; done
"$@"
"""


class Suite(NamedTuple):
    """The tests in a project's source distribution."""

    arguments: str
    service: str
    port: int
    peer: needs.Prerequisite
    server: str
    """The shell command that starts the peer."""
    variables: Mapping[str, str] = {}
    peer_variables: Mapping[str, str] = {}
    tools: tuple[needs.Prerequisite, ...] = ()
    unsupported: frozenset[str] = frozenset()
    """The tests that may fail on Orrery. Any other failure ends the benchmark."""


SUITES = {
    # The omitted cases need Sentinel or a Unix socket.
    "django-redis": Suite(
        "tests -n 2 -k not(sentinel)and(not(usock))", "redis", 6379, needs.REDIS, "redis-server --bind 127.0.0.1 ::1"
    ),
    # The omitted test pauses the processes of a cluster that only the project's own launcher starts.
    "aetcd": Suite(
        "tests/integration -k not(test_get_key_with_serializable)",
        "etcd",
        2379,
        needs.ETCD,
        "etcd",
        tools=(needs.ETCDCTL,),
        unsupported=frozenset(
            {
                "test_auth",
                "test_create_alarm_all_members",
                "test_create_alarm_specific_member",
                "test_disarm_alarm",
                "test_list_alarms",
            }
        ),
    ),
    "aiodynamo": Suite(
        "tests/integration",
        "dynamodb",
        8000,
        needs.DYNALITE,
        f"node '{os.path.abspath(needs.DYNALITE.location)}' --host 127.0.0.1 --port 8000 "
        "--createTableMs 0 --deleteTableMs 0 --updateTableMs 0",
        {"DYNAMODB_URL": "http://127.0.0.1:8000"},
        {"DYNAMODB_FLAVOR": "dynalite"},
        tools=(needs.NODE,),
    ),
}


class Run(NamedTuple):
    """The duration and the outcome of one run of a suite."""

    seconds: float
    passed: int
    failed: frozenset[str]


def run_suite(name: str, *, on_orrery: bool) -> Run:
    """Starts a server and runs a suite. Exits if a test fails unexpectedly."""
    suite = SUITES[name]
    (source,) = (each for each in (ENVIRONMENT / "sources").glob(f"{name.replace('-', '_')}-*") if each.is_dir())
    with tempfile.TemporaryDirectory(prefix="orrery-bench-", dir=os.environ.get("BENCH_DIR")) as folder:
        report = Path(folder, "report.xml")
        pytest = ["pytest", "-q", "-o", "addopts=", "-p", "no:cacheprovider", f"--junitxml={report}"]
        variables = {
            "PATH": f"{ENVIRONMENT / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "HOME": folder,
            "TMPDIR": folder,
            "LANG": "C.UTF-8",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            **suite.variables,
        }
        if on_orrery:
            variables |= {"ORRERY": str(ORRERY), "SERVICES": suite.service, "PORTS": f"{suite.service}={suite.port}"}
        else:
            variables |= {"DATA": folder, "SERVER": suite.server, "PORT": str(suite.port), **suite.peer_variables}
        command = [*_NAMESPACES, "bash", "-c", _ON_ORRERY if on_orrery else _ON_PEER, name, *pytest]
        start_s = time.perf_counter()
        process = subprocess.run(
            [*command, *suite.arguments.split()],
            cwd=source,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=RUN_S_MAX,
            check=False,
        )
        seconds = time.perf_counter() - start_s
        cases = ET.parse(report).findall(".//testcase") if report.exists() else []
    outcomes = [(case.attrib["name"].partition("[")[0], {each.tag for each in case}) for case in cases]
    passed = sum(not tags & {"failure", "error", "skipped"} for _, tags in outcomes)
    failed = frozenset(test for test, tags in outcomes if tags & {"failure", "error"})
    if not passed or process.returncode not in (0, 1) or failed.difference(suite.unsupported if on_orrery else ()):
        raise SystemExit(f"{name} failed:\n{process.stdout[-3000:]}")
    return Run(seconds, passed, failed)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.suites", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"any of {', '.join(SUITES)} (default: all)")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if unknown := set(options.names) - set(SUITES):
        parser.error(f"unknown suite: {', '.join(sorted(unknown))}")
    names = options.names or [*SUITES]
    needs.require(
        needs.SUITES,
        needs.UNSHARE,
        needs.IP,
        *(each for name in names for each in (SUITES[name].peer, *SUITES[name].tools)),
    )
    rows = []
    failures = []
    for name in names:
        peer = SUITES[name].peer.name
        runs = defaultdict[bool, list[Run]](list)
        for number in range(options.rounds):
            for on_orrery in (True, False)[:: -1 if number % 2 else 1]:
                runs[on_orrery].append(run_suite(name, on_orrery=on_orrery))
                print(
                    f"  {name}, {'Orrery' if on_orrery else peer}: {runs[on_orrery][-1].seconds:.1f} s", file=sys.stderr
                )
        ours, theirs = (median(run.seconds for run in runs[each]) for each in (True, False))
        passed = (min(run.passed for run in runs[each]) for each in (True, False))
        rows.append((name, peer, ours, theirs, format_ratio(theirs / ours), *passed))
        record_headline(Headline(f"test suite of {name}", ours, peer, theirs, " s", lower_is_better=True))
        if failed := sorted(frozenset[str]().union(*(run.failed for run in runs[True]))):
            failures.append(f"- {name}: {', '.join(f'`{each}`' for each in failed)}")
    print_table(("suite", "peer", "Orrery, s", "peer, s", "speed", "passed on Orrery", "passed on the peer"), rows, 2)
    if failures:
        print("These tests fail on Orrery:\n", *failures, sep="\n")


if __name__ == "__main__":
    main()
