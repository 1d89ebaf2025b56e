"""Benchmarks three brokers: `python -m bench.broker [--quick] [--out DIRECTORY]`, or `make bench-broker`.

One librdkafka client (`load.py`) shares two cores with the brokers, over loopback. Orrery acknowledges a write once a
majority has synced it to disk, even with acks=1. Apache Kafka, by default, acknowledges it once all brokers have it in
memory, or with acks=1 once the leader has it in memory.

Both systems start with empty storage and are warmed up. They then run each workload in turn while the other is idle,
because the machine's speed drifts. Reports MB per second acknowledged or read, end-to-end latency, and memory; the
workloads of the summary table are medians of several rounds. Only ratios within one run are meaningful.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple, Protocol

from bench import prerequisites
from bench.broker import kafka
from bench.procfs import process_stat
from bench.report import Headline, print_table, record_headline
from tests.conformance.clusters import ORRERY
from tests.unit.free_ports import free_block

CLIENT = Path("build/clients/bin/python")
LOAD = Path(__file__).with_name("load.py")
LOAD_S_MAX = 300.0
MEMORY_ROW = "largest RSS of a broker at the end, MiB"
PRODUCE_HEADLINES = {
    (1024, 12, "all"): "broker: produce 1 KiB, acks=all",
    (1024, 1, "1"): "broker: produce 1 KiB, acks=1, one partition",
}
"""The titles in the summary table by message size, partition count and acks."""


class Brokers(Protocol):
    bootstrap: str

    @property
    def pids(self) -> list[int]: ...

    def close(self) -> None: ...


class OrreryBrokers:
    """Brokers started with `orrery up`."""

    def __init__(self, folder: Path, orrery: Path = ORRERY) -> None:
        self._orrery = orrery
        self._data_dir_option = f"--data-dir={folder}"
        self._run("up", "--services", "broker", "--port-base", str(free_block()), "--detach")
        self._nodes = json.loads(self._run("status", "--json"))
        self.bootstrap = ",".join(node["endpoints"]["kafka"] for node in self._nodes)

    def _run(self, *command: str) -> str:
        arguments = [str(self._orrery), command[0], self._data_dir_option, *command[1:]]
        return subprocess.run(arguments, check=True, stdout=subprocess.PIPE, text=True).stdout

    @property
    def pids(self) -> list[int]:
        return [node["pid"] for node in self._nodes]

    def close(self) -> None:
        self._run("down")


class Workload(NamedTuple):
    name: str
    arguments: str
    """The mode, topic and options for `load.py`."""
    metric: str = "mb_per_s"
    headline: str = ""
    """The title in the summary table, if the workload appears there."""


def workloads(*, quick: bool) -> Iterator[Workload]:
    """Yields the workloads. Each consumer reads the topic that the preceding producer wrote."""
    sizes = (1024,) if quick else (1024, 100)
    for size in sizes:
        for partitions in (12, 1):
            topic = f"t{size}-{partitions} --partitions={partitions} --size={size}"
            shape = f"{size} B, {partitions} partition{'s' if partitions > 1 else ''}"
            acks_settings = ("all",) if quick and partitions > 1 else ("all", "1")
            for acks in acks_settings:
                headline = PRODUCE_HEADLINES.get((size, partitions, acks), "")
                yield Workload(
                    f"produce {shape}, acks={acks}, MB/s", f"produce {topic} --acks={acks}", headline=headline
                )
            headline = "broker: consume 1 KiB" if (size, partitions) == (1024, 12) else ""
            yield Workload(f"consume {shape}, MB/s", f"consume {topic}", headline=headline)
            if headline:
                name = f"consume {shape}, 10 ms of backoff, MB/s"
                yield Workload(name, f"consume {topic} --backoff-ms=10", headline=f"{headline}, 10 ms of backoff")
    rates = (2000,) if quick else (200, 2000)
    for rate in rates:
        for percentile in ("p50", "p99"):
            name = f"end-to-end latency at {rate:,} messages/s, {percentile}, ms"
            yield Workload(name, f"latency latency-{rate} --rate={rate}", f"{percentile}_ms")
    if not quick:
        yield Workload("produce 1024 B, 1000 partitions, MB/s", "produce many --partitions=1000")


def run_load(brokers: Brokers, arguments: str, seconds: float, *, quiet: bool = False) -> dict[str, float]:
    """Runs `load.py` and returns its metrics. Exits if the load fails or a message is not acknowledged."""
    os.sync()  # Otherwise this workload would pay for the writeback of the previous one.
    mode, *options = arguments.split()
    command = [str(CLIENT), str(LOAD), mode, brokers.bootstrap, *options, f"--seconds={seconds}"]
    metrics = json.loads(subprocess.check_output(command, text=True, timeout=LOAD_S_MAX))
    if not quiet:
        print(f"  {type(brokers).__name__}, {arguments}: {metrics}", file=sys.stderr, flush=True)
    if metrics.get("failed"):
        raise SystemExit(f"{arguments}: {metrics['failed']} messages were not acknowledged")
    return metrics


def warm_up(brokers: Brokers, seconds: float) -> None:
    """Runs each kind of load and discards the results, so that heaps have grown and hot paths are compiled."""
    run_load(brokers, "produce warm-up --partitions=12", seconds / 3)
    run_load(brokers, "produce warm-up-one --partitions=1 --acks=1", seconds / 6)
    run_load(brokers, "consume warm-up --partitions=12", seconds / 4)
    run_load(brokers, "latency warm-up-latency --rate=2000", seconds / 2)


def measure(
    clusters: Mapping[str, Brokers], seconds: float, *, rounds: int, quick: bool
) -> dict[str, dict[str, float]]:
    """Returns the value of each row of the table, by system."""
    samples: dict[str, dict[str, list[dict[str, float]]]] = {system: {} for system in clusters}
    results: dict[str, dict[str, float]] = {system: {} for system in clusters}
    for name, arguments, metric, headline in workloads(quick=quick):
        for number in range(rounds if headline else 1):
            for system, brokers in clusters.items():
                runs = samples[system].setdefault(arguments, [])
                if len(runs) == number:  # Several rows may report metrics of the same run.
                    runs.append(run_load(brokers, arguments, seconds))
                results[system][name] = statistics.median(run[metric] for run in runs)
    for system, brokers in clusters.items():
        results[system][MEMORY_ROW] = max(process_stat(pid).rss_mib for pid in brokers.pids)
    return results


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.broker", description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, default=10.0, help="the duration per round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="for the summary's workloads (default: %(default)s)")
    parser.add_argument(
        "--warm-up-seconds",
        type=float,
        default=30.0,
        help="for Kafka, and a third of it for Orrery (default: %(default)s)",
    )
    parser.add_argument("--quick", action="store_true", help="run only the main workloads")
    parser.add_argument("--systems", nargs="+", choices=["orrery", "kafka"], default=["orrery", "kafka"])
    parser.add_argument("--out", type=Path, default=Path("build/bench-broker"), help="the directory for results.json")
    options = parser.parse_args()
    prerequisites.require(prerequisites.CLIENTS)
    if "kafka" in options.systems:
        prerequisites.require(prerequisites.JAVA, prerequisites.KAFKA)
    systems: dict[str, Callable[[Path], Brokers]] = {"orrery": OrreryBrokers, "kafka": kafka.KafkaBrokers}
    with ExitStack() as stack:
        folder = stack.enter_context(
            tempfile.TemporaryDirectory(prefix="orrery-bench-", dir=os.environ.get("BENCH_DIR"))
        )
        clusters = {name: stack.enter_context(closing(systems[name](Path(folder) / name))) for name in options.systems}
        for name, brokers in clusters.items():
            warm_up(brokers, options.warm_up_seconds if name == "kafka" else options.warm_up_seconds / 3)
        results = measure(clusters, options.seconds, rounds=options.rounds, quick=options.quick)
    options.out.mkdir(parents=True, exist_ok=True)
    (options.out / "results.json").write_text(json.dumps(results, indent=2) + "\n")
    rows = results[options.systems[0]]
    print_table(("workload", *results), [(row, *(each[row] for each in results.values())) for row in rows])
    if results.keys() == systems.keys():
        for name, _, _, headline in workloads(quick=options.quick):
            if headline:
                peer_name = "Kafka, no fsync" if name.startswith("produce") else "Kafka"
                record_headline(Headline(headline, results["orrery"][name], peer_name, results["kafka"][name], " MB/s"))
    return 0


if __name__ == "__main__":
    sys.exit(main())
