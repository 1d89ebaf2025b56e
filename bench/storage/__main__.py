"""Compares the storage engines: `python -m bench.storage [--keys N] [--engines a,b]`, or `make bench-storage`.

Uses unordered 16-byte keys and incompressible 100-byte values. Each workload runs on each engine in turn, in its own
process, so background load affects all engines alike. Write rates include the final `flush`; the rate before it is also
reported. Orrery's engines run on an event loop with `throttle` after every 100 puts; the peers stall inside a put.
Compression is off and every cache is 80 MiB. Rates are relative to RocksDB without a WAL, and those of synced puts to
RocksDB with one (`+wal`).
"""

import argparse
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from bench import prerequisites
from bench.report import Headline, format_number, record_headline
from bench.rpc.plot import render_bars
from bench.storage.worker import CPU_SUFFIX, PEERS, WORKLOADS, Metrics

ENGINES = ("dict", "btree", "lsm", "rocksdb", "rocksdb+wal", "lmdb")
PEERS_PYTHON = Path("build/peers/bin/python")
RATES = (
    "put",
    "put, excluding the flush",
    "batch",
    "batch, excluding the flush",
    "bulk load",
    "synced put, 64 writers",
    "get, hot",
    "get, cold",
    "get, missing",
    "full scan",
    "range scans of 100",
    "range scans of 100, after a pause",
)
"""Results for which higher is better. All others are reported without a ratio."""
READ_FROM = "puts"
"""The workload whose files the read workload opens."""


def interpreter(engine: str) -> str:
    return str(PEERS_PYTHON) if engine in PEERS else sys.executable


def run_worker(engine: str, workload: str, directory: Path, keys: int) -> Metrics:
    command = [interpreter(engine), "-m", "bench.storage.worker", engine, workload, str(directory), str(keys)]
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    if process.returncode:
        raise SystemExit(f"{engine}, {workload}: failed\n{process.stderr}")
    metrics: Metrics = json.loads(process.stdout.splitlines()[-1])
    return metrics


def measure(engines: list[str], keys: int, repeats: int, root: Path) -> dict[str, Metrics]:
    """Returns each engine's results, as medians over the repeats."""
    samples: dict[str, dict[str, list[float]]] = {engine: {} for engine in engines}
    for repeat in range(repeats):
        for workload in WORKLOADS:
            for engine in engines:
                directory = root / f"{engine}-{READ_FROM if workload == 'reads' else workload}"
                if workload != "reads":
                    shutil.rmtree(directory, ignore_errors=True)
                metrics = run_worker(engine, workload, directory, keys)
                if workload != READ_FROM:
                    shutil.rmtree(directory, ignore_errors=True)
                for name, value in metrics.items():
                    samples[engine].setdefault(name, []).append(value)
                text = ", ".join(f"{name} {format_number(value)}" for name, value in metrics.items())
                print(f"{repeat + 1}/{repeats} {workload:10} {engine:12} {text}", file=sys.stderr)
    return {
        engine: {name: statistics.median(values) for name, values in each.items()} for engine, each in samples.items()
    }


def baseline_of(engine: str) -> str:
    return "rocksdb+wal" if engine.endswith("+wal") else "rocksdb"


def results_table(results: dict[str, Metrics]) -> str:
    """Formats the rates, then the other metrics. The CPU times are only in figures.json."""
    rates = [name for name in RATES if any(name in metrics for metrics in results.values())]
    lines = ["| metric | " + " | ".join(results) + " |", "|---|" + "--:|" * len(results)]
    lines += [format_row(results, name, f"{name}, per s", with_ratio=True) for name in rates]
    others: list[str] = []
    for metrics in results.values():
        others += [
            name for name in metrics if name not in others and name not in RATES and not name.endswith(CPU_SUFFIX)
        ]
    lines += [format_row(results, name, name, with_ratio=False) for name in others]
    return "\n".join(lines)


def format_row(results: dict[str, Metrics], name: str, title: str, *, with_ratio: bool) -> str:
    """Formats a row, optionally with the ratio to RocksDB."""
    cells = []
    for engine, metrics in results.items():
        value = metrics.get(name)
        if value is None:
            cells.append("")
            continue
        # A synced put needs a WAL or a commit, so the baseline is RocksDB with a WAL.
        base = "rocksdb+wal" if name.startswith("synced") else baseline_of(engine)
        other = results.get(base, {}).get(name)
        cell = format_number(value)
        if with_ratio and other and value and engine != base:
            cell += f" ({value / other:.2f}x)"
        cells.append(cell)
    return f"| {title} | " + " | ".join(cells) + " |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--engines", default=",".join(ENGINES), help="default: %(default)s")
    parser.add_argument("--repeats", type=int, default=1, help="report the median of this many runs")
    parser.add_argument("--out", type=Path, default=Path("build/bench-storage"))
    parser.add_argument("--data", type=Path, help="the directory for the engines' files (default: OUT/data)")
    arguments = parser.parse_args()
    engines = arguments.engines.split(",")
    if unknown := [engine for engine in engines if engine not in ENGINES]:
        raise SystemExit(f"unknown engines: {', '.join(unknown)}; choose from {', '.join(ENGINES)}")
    if any(engine in PEERS for engine in engines):
        prerequisites.require(prerequisites.STORAGE_PEERS)
    parent = arguments.data or arguments.out / "data"
    parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=parent) as name:
        root = Path(name)
        syncs = run_worker("disk", "syncs", root / "disk", 0)["disk syncs"]
        results = measure(engines, arguments.keys, arguments.repeats, root)
    lines = [
        f"There are {arguments.keys:,} keys. The disk completes {syncs:,.0f} synced 4 KiB appends per second.",
        "Parentheses show the ratio to RocksDB with the same durability. Before cold reads, `posix_fadvise` evicts the",
        "engine's files from the page cache, which the kernel may do only in part.",
        "",
        results_table(results),
    ]
    arguments.out.mkdir(parents=True, exist_ok=True)
    metrics = {"keys": arguments.keys, "syncs_per_s": syncs, "engines": results}
    (arguments.out / "figures.json").write_text(json.dumps(metrics, indent=1))
    (arguments.out / "table.md").write_text("\n".join(lines) + "\n")
    bar_values = [
        (name, engine, results[engine][name]) for name in RATES for engine in engines if name in results[engine]
    ]
    (arguments.out / "plot.svg").write_text(render_bars(f"per second, {arguments.keys:,} keys", bar_values))
    print("\n".join(lines))
    if {"lsm", "rocksdb"} <= results.keys():
        for name, workload in (("put", "storage: LSM puts"), ("get, cold", "storage: LSM cold reads")):
            record_headline(Headline(workload, results["lsm"][name], "RocksDB", results["rocksdb"][name]))
    print(f"written to {arguments.out}", file=sys.stderr)


if __name__ == "__main__":
    main()
