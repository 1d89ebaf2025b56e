"""Benchmarks replication: `python -m bench.replica [--from 0.6] [--directory DIRECTORY] [--sizes BYTES ...]`.

Runs three processes on loopback with a state machine that only counts, so only consensus is measured. A directory under
/dev/shm removes the disk from the measurement and shows the CPU limit.

The first table has the throughput by command size, with IN_FLIGHT_BYTES outstanding on the leader. The second has the
cost of one small entry on each node. Its system calls are counted in a separate run, and only if `perf` may read
tracepoints. `python -m bench.release replica` compares the CPU time with a release in alternating turns.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from bench import replica_node
from bench.procfs import precise_cpu_seconds, wakeups
from bench.report import print_table
from bench.turns import PAUSE_S
from tests.conformance.clusters import ORRERY, START_SECONDS_MAX, wait_for
from tests.unit.free_ports import free_block
from tests.upgrade.release import make_release, release_skip_reason

IN_FLIGHT_BYTES = 16 << 20
IN_FLIGHT_MAX = 1024
ENTRY_BYTES = 100
ROLES = ("leader", "follower 1", "follower 2")
LEADER = 0
FOLLOWER = 1
WARM_UP_S = 0.2
"""The duration of the first load, in which the log moves its syncs to the event loop if the disk is fast."""
PERF_STAT = ("perf", "stat", "--field-separator=,", "--event=raw_syscalls:sys_enter")


class Load(NamedTuple):
    """Writers on one node, each of which has one command in flight."""

    writers: int
    proposer: int = LEADER
    """An index of ROLES."""
    size: int = ENTRY_BYTES


ENTRY_LOADS = {
    "1 writer": Load(1),
    "8 writers": Load(8),
    "64 writers": Load(64),
    "1 writer on follower 1": Load(1, FOLLOWER),
}
"""The forwarded load is last, because the leader stops delaying its messages to that follower for one more second."""


class Usage(NamedTuple):
    """The resources that a node has used, in total or per entry."""

    cpu_us: float
    wakeups: float
    """The voluntary context switches of all threads."""
    messages: float
    """The Raft messages that the node sent."""
    iterations: float
    log_writes: float


class Result(NamedTuple):
    entries_per_s: float
    per_entry: Sequence[Usage]
    """The usage of each node, in the order of ROLES."""


class Node:
    """A process of `bench.replica_node`."""

    def __init__(self, name: str, folder: Path, base: int, orrery: Path) -> None:
        environment = dict(os.environ)
        if orrery != ORRERY:
            environment.pop("PYTHONPATH", None)  # A release must not import this checkout.
        # Without -P, the modules in bench/ would shadow packages such as `storage`.
        command = (str(orrery.with_name("python")), "-P", replica_node.__file__, name, str(folder), str(base))
        self._name = name
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
        )
        self.pid = self._process.pid

    def call(self, request: object) -> Any:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(json.dumps(request), file=self._process.stdin, flush=True)
        response = self._process.stdout.readline()
        if not response:
            raise SystemExit(f"{self._name} exited; see its output above")
        return json.loads(response)

    def status(self) -> Any:
        return self.call(None)

    def usage(self) -> Usage:
        status = self.status()
        cpu_us = precise_cpu_seconds(self.pid) * 1e6
        return Usage(cpu_us, wakeups(self.pid), status["messages"], status["iterations"], status["log_writes"])

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


class Group:
    """The three nodes of a Raft group, in the order of ROLES."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        wait_for("a leader is elected", lambda: any(node.status()["is_leader"] for node in nodes), START_SECONDS_MAX)
        self._nodes = sorted(nodes, key=lambda node: not node.status()["is_leader"])
        self._term = self._nodes[LEADER].status()["term"]
        self.pids = [node.pid for node in self._nodes]

    def run(self, load: Load, seconds: float) -> int:
        """Runs a load, and returns the number of committed entries."""
        entries: int = self._nodes[load.proposer].call([load.size, load.writers, seconds])
        if self._nodes[LEADER].status()["term"] != self._term:
            raise SystemExit("an election interrupted the measurement; run on an idle machine")
        return entries

    def measure(self, load: Load, seconds: float) -> Result:
        before = [node.usage() for node in self._nodes]
        start_s = time.perf_counter()
        entries = self.run(load, seconds)
        elapsed_s = time.perf_counter() - start_s
        time.sleep(PAUSE_S)  # The delayed follower catches up.
        per_entry = []
        for node, earlier in zip(self._nodes, before, strict=True):
            changes = [new - old for old, new in zip(earlier, node.usage(), strict=True)]
            per_entry.append(Usage(*(change / entries for change in changes)))
        return Result(entries / elapsed_s, per_entry)

    def count_system_calls(self, load: Load, seconds: float) -> Sequence[float | None]:
        """Returns the system calls per entry of each node, or None for each if `perf` cannot count them."""
        if not can_count_system_calls():
            return [None] * len(self.pids)
        with ExitStack() as stack:
            counters = [stack.enter_context(attach_perf(pid)) for pid in self.pids]
            entries = self.run(load, seconds)
            reports = [counter.communicate()[1] for counter in counters]
        return [int(report.partition(",")[0]) / entries for report in reports]


def can_count_system_calls() -> bool:
    try:
        return subprocess.run((*PERF_STAT, "true"), capture_output=True, check=False).returncode == 0
    except FileNotFoundError:
        return False


def attach_perf(pid: int) -> "subprocess.Popen[str]":
    """Starts counting the system calls of a process. The count ends when standard input is closed."""
    command = (*PERF_STAT, f"--pid={pid}", "--", "sh", "-c", "echo attached; exec cat")
    perf = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert perf.stdout is not None
    perf.stdout.readline()
    return perf


@contextmanager
def run_group(folder: Path, orrery: Path = ORRERY) -> Iterator[Group]:
    """Runs three nodes with the interpreter and the code of an `orrery` executable."""
    base = free_block()
    with ExitStack() as stack:
        nodes = [stack.enter_context(closing(Node(name, folder, base, orrery))) for name in replica_node.NODES]
        group = Group(nodes)
        group.run(Load(1), WARM_UP_S)
        yield group


def peak_rss_mib(pid: int) -> int:
    """Returns the peak RSS in MiB since `reset_peak_rss` (see proc(5))."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) >> 10


def reset_peak_rss(pid: int) -> None:
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def print_throughput(group: Group, sizes: Sequence[int], seconds: float) -> None:
    rows = []
    for size in sizes:
        for pid in group.pids:
            reset_peak_rss(pid)
        writers = max(1, min(IN_FLIGHT_MAX, IN_FLIGHT_BYTES // size))
        result = group.measure(Load(writers, size=size), seconds)
        cpu_s_per_gb = [usage.cpu_us * 1000 / size for usage in result.per_entry]
        peaks = [peak_rss_mib(pid) for pid in group.pids]
        mb_per_s = result.entries_per_s * size / 1e6
        rows.append((size, mb_per_s, cpu_s_per_gb[0], sum(cpu_s_per_gb[1:]) / 2, peaks[0], max(peaks[1:])))
    cpu_columns = ("leader CPU, s/GB", "follower CPU, s/GB")
    print_table(("command bytes", "MB/s", *cpu_columns, "leader peak RSS, MiB", "follower peak RSS, MiB"), rows)


def print_entry_costs(group: Group, seconds: float) -> None:
    rows = []
    for name, load in ENTRY_LOADS.items():
        result = group.measure(load, seconds)
        system_calls = group.count_system_calls(load, seconds)
        for role, usage, calls in zip(ROLES, result.per_entry, system_calls, strict=True):
            rows.append((name, role, result.entries_per_s, *usage, calls))
    costs = ("CPU, µs", "wake-ups", "messages sent", "loop iterations", "log writes", "system calls")
    print_table((f"per entry of {ENTRY_BYTES} bytes", "node", "entries/s", *costs), rows, text_columns=2)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.replica", description=__doc__.splitlines()[0])
    parser.add_argument("--directory", type=Path, help="the directory for the logs (default: a temporary directory)")
    parser.add_argument("--seconds", type=float, default=5.0, help="the duration per load (default: %(default)s)")
    parser.add_argument(
        "--sizes", nargs="*", type=int, default=[1 << 10, 64 << 10, 1 << 20], help="command sizes in bytes, or none"
    )
    parser.add_argument("--from", dest="release", help="measure this release or commit instead of this checkout")
    options = parser.parse_args()
    orrery = ORRERY
    if options.release:
        if reason := release_skip_reason(options.release):
            parser.error(reason)
        orrery = make_release(options.release).orrery
    with tempfile.TemporaryDirectory(prefix="orrery-bench-", dir=options.directory) as folder:
        if options.sizes:
            with run_group(Path(folder, "throughput"), orrery) as group:
                print_throughput(group, options.sizes, options.seconds)
        with run_group(Path(folder, "entries"), orrery) as group:
            print_entry_costs(group, options.seconds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
