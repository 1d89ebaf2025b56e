"""Measures the start time of a local cluster, and its CPU and memory use while no client is connected.

    python -m bench.idle [--clusters default all] [--settle-seconds 34] [--seconds 30]

The goals are 5% of a core and 500 MB for the default cluster, and 12% of a core, 1,300 MB and a start within 12 s for
`--services all`. Periodic work comes in bursts every 5, 10 and 15 s, so the measurement lasts a multiple of all three.
It starts after the console's first sample at 30 s, which imports modules and builds the templates of the metrics pages.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from bench import procfs
from bench.report import print_table
from plugin.local.state import ClusterDirectory

ORRERY = Path(sys.executable).parent / "orrery"
START_S_MAX = 300


class Usage(NamedTuple):
    """The resource usage of a set of processes."""

    processes: int
    cpu_percent: float
    """The CPU time as a percentage of one core."""
    wakeups_per_s: float
    pss_mb: float
    rss_mb: float


@contextmanager
def running_cluster(services: str, up_arguments: Sequence[str]) -> Iterator[tuple[ClusterDirectory, float]]:
    """Starts a new cluster, and yields its directory and the seconds that `orrery up` took."""
    with tempfile.TemporaryDirectory(prefix="idle-") as root:
        up = [str(ORRERY), "up", "--detach", "--data-dir", root, "--port-base", "auto", "--timeout", str(START_S_MAX)]
        if services != "default":
            up += ["--services", services]
        try:
            start_s = time.perf_counter()
            subprocess.run([*up, *up_arguments], check=True, stdout=subprocess.DEVNULL)
            yield ClusterDirectory(root), time.perf_counter() - start_s
        finally:
            subprocess.run([ORRERY, "down", "--data-dir", root], check=False, stdout=subprocess.DEVNULL)


def pids_by_service(directory: ClusterDirectory) -> dict[str, set[int]]:
    """Returns the processes of each service and of the console, including their children."""
    state = directory.require_state()
    processes = procfs.all_processes()
    roots = {node.pid: node.service for node in state.nodes.values()} | {state.console_pid: "console"}
    pids: dict[str, set[int]] = {}
    for pid, service in roots.items():
        if pid is not None:
            pids.setdefault(service, set()).update({pid}, procfs.descendants(pid, processes))
    return pids


def measure(pids: Mapping[str, set[int]], seconds: float) -> dict[str, Usage]:
    """Returns the usage of each set of processes. Memory is read at the end of the interval."""

    def read_counters() -> dict[str, tuple[float, int]]:
        return {
            name: (sum(map(procfs.precise_cpu_seconds, each)), sum(map(procfs.wakeups, each)))
            for name, each in pids.items()
        }

    start_s = time.perf_counter()
    before = read_counters()
    time.sleep(seconds)
    elapsed_s = time.perf_counter() - start_s
    after = read_counters()
    usage = {}
    for name, each in pids.items():
        memory = [procfs.memory(pid) for pid in each]
        usage[name] = Usage(
            processes=len(each),
            cpu_percent=100 * (after[name][0] - before[name][0]) / elapsed_s,
            wakeups_per_s=(after[name][1] - before[name][1]) / elapsed_s,
            pss_mb=sum(process.pss_bytes for process in memory) / 1e6,
            rss_mb=sum(process.rss_bytes for process in memory) / 1e6,
        )
    return usage


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clusters", nargs="+", default=["default", "all"], help="`default`, or values of --services")
    parser.add_argument("--settle-seconds", type=float, default=34.0, help="the pause between start and measurement")
    parser.add_argument("--seconds", type=float, default=30.0, help="the duration of the measurement")
    parser.add_argument("--users", action="store_true", help="start the clusters with --users")
    options = parser.parse_args()
    columns = ("processes", "CPU, % of a core", "wakeups/s", "PSS, MB", "RSS, MB")
    totals = []
    details = []
    for services in options.clusters:
        with running_cluster(services, ["--users"] if options.users else []) as (directory, ready_s):
            time.sleep(options.settle_seconds)
            usage = measure(pids_by_service(directory), options.seconds)
        totals.append((services, *map(sum, zip(*usage.values(), strict=True)), ready_s))
        details += [(services, service, *each) for service, each in usage.items()]
    print_table(("cluster", *columns, "ready after, s"), totals)
    print_table(("cluster", "service", *columns), details, text_columns=2)


if __name__ == "__main__":
    main()
