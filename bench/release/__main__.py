"""Compares the speed of this checkout with a release: `python -m bench.release [--from 0.6] [--rounds N] [NAME ...]`.

Each round starts new servers of both versions for each benchmark, because identical processes differ in speed. After a
warm-up, the versions run each workload in short turns in the order ABBA, which cancels a drift of the machine's speed.
The version that goes first changes with each round. Run it on an idle machine.

A change is the geometric mean of the ratios of adjacent turns, and its noise is the 95% confidence interval over the
rounds. The verdict is `slower`, and the exit code 1, if throughput falls by 3% or more and the whole interval is below
zero. More rounds narrow the intervals.

`--batches` instead reports how many writes share a Raft entry, and how many entries a log write, in this checkout.
"""

import argparse
import os
import signal
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from bench import prerequisites
from bench.batches import BATCH_COLUMNS, batch_sizes, read_totals
from bench.documents.load import Sample
from bench.release.changes import Verdict, paired_change, verdict
from bench.release.workloads import BATCHED, BENCHMARKS, Benchmark, Side
from bench.report import print_table
from bench.turns import PAUSE_S
from tests.conformance.clusters import ORRERY
from tests.upgrade.release import PREVIOUS, ROOT, make_release, release_skip_reason, write_launcher

THIS_CHECKOUT = "."
BASELINE = 0
CURRENT = 1
ROUNDS_MIN = 2
DEFAULT_ROUNDS_MAX = 10
DEFAULT_RUN_S_MAX = 690.0
"""Without `--rounds`, no further round starts if it would end later than this."""
IDLE_CPU_SHARE_MAX = 0.2
IDLE_WAIT_S_MAX = 1.0

Pairs = list[tuple[Sample, Sample]]
"""The results of adjacent turns of the baseline and of this checkout, in one round."""


def take_turn(side: Side, number: int) -> dict[str, Sample]:
    """Runs one load, and waits until the servers are idle, so that their background work does not delay the next."""
    samples = side.turns[number]()
    for _ in range(round(IDLE_WAIT_S_MAX / PAUSE_S)):
        cpu_before_s = side.cpu_s()
        time.sleep(PAUSE_S)
        if side.cpu_s() - cpu_before_s < IDLE_CPU_SHARE_MAX * PAUSE_S:
            break
    return samples


def run_round(benchmark: Benchmark, executables: Sequence[Path], order: Sequence[int]) -> dict[str, Pairs]:
    """Measures each workload on new servers. `order` has BASELINE and CURRENT, which are indexes of `executables`."""
    pairs: dict[str, Pairs] = defaultdict(list)
    with ExitStack() as stack:
        sides = {}
        for version in order:
            folder = tempfile.TemporaryDirectory(prefix="orrery-bench-", dir=os.environ.get("BENCH_DIR"))
            sides[version] = stack.enter_context(
                benchmark.start(Path(stack.enter_context(folder)), executables[version])
            )
        for number in range(len(sides[BASELINE].turns)):
            _warm_up, *measured = (
                {version: take_turn(sides[version], number) for version in versions}
                for versions in (order[::-1], order, order[::-1])
            )
            for samples in measured:
                for workload, baseline in samples[BASELINE].items():
                    pairs[workload].append((baseline, samples[CURRENT][workload]))
    return pairs


def measure(names: Sequence[str], executables: Sequence[Path], rounds: int | None) -> dict[str, list[Pairs]]:
    """Runs the rounds, and returns their results by workload."""
    results: dict[str, list[Pairs]] = defaultdict(list)
    start_s = time.monotonic()
    for number in range(1, (rounds or DEFAULT_ROUNDS_MAX) + 1):
        order = (BASELINE, CURRENT) if number % 2 else (CURRENT, BASELINE)
        for name in names:
            print(f"{time.monotonic() - start_s:4.0f} s: round {number}, {name}", file=sys.stderr, flush=True)
            for workload, pairs in run_round(BENCHMARKS[name], executables, order).items():
                results[f"{name}: {workload}"].append(pairs)
        next_end_s = (time.monotonic() - start_s) / number * (number + 1)
        if rounds is None and number >= ROUNDS_MIN and next_end_s > DEFAULT_RUN_S_MAX:
            break
    return results


def report(baseline_name: str, results: Mapping[str, Sequence[Pairs]]) -> int:
    """Prints the table, and returns the exit code."""
    rows = []
    for workload, rounds in results.items():
        rates = [[(old.requests_per_s, new.requests_per_s) for old, new in pairs] for pairs in rounds]
        costs = [[(old.cpu_us_per_request, new.cpu_us_per_request) for old, new in pairs] for pairs in rounds]
        row: list[object] = [workload]
        for values in (rates, costs):
            row += [median(pair[version] for pairs in values for pair in pairs) for version in (BASELINE, CURRENT)]
            row.append(paired_change(values))
        rows.append([*row, verdict(paired_change(rates))])
    header = ["workload"]
    for unit in ("per s", "CPU µs"):
        header += [f"{baseline_name}, {unit}", f"this checkout, {unit}", "change (95% interval)"]
    print(f"Values are medians; rounds: {len(rounds)}. CPU time is per operation, summed over the servers.\n")
    print_table([*header, "verdict"], rows)
    return int(any(row[-1] is Verdict.SLOWER for row in rows))


def report_batches(names: Sequence[str]) -> None:
    """Prints the batch sizes of each workload that writes."""
    rows = []
    for name in names:
        with (
            tempfile.TemporaryDirectory(prefix="orrery-bench-", dir=os.environ.get("BENCH_DIR")) as folder,
            BENCHMARKS[name].start(Path(folder), ORRERY) as side,
        ):
            for number in range(len(side.turns)):
                take_turn(side, number)  # The warm-up.
                before = read_totals(side.admin_addresses)
                samples = take_turn(side, number)
                after = read_totals(side.admin_addresses)
                for workload, sample in samples.items():
                    if sample.writes:
                        rows.append((f"{name}: {workload}", *batch_sizes(sample.writes, before, after)))
    print_table(("workload", *BATCH_COLUMNS), rows)


def with_interpreter(orrery: Path, python: str, folder: Path) -> Path:
    """Returns an executable that runs the code and packages of `orrery` with another interpreter."""
    subprocess.run((python, "-m", "venv", "--without-pip", folder), check=True)
    borrowed, own = (sysconfig.get_path("purelib", vars={"base": str(base)}) for base in (orrery.parents[1], folder))
    if not Path(own).is_dir():
        raise SystemExit(f"--python must name a build of Python {sysconfig.get_python_version()}")
    Path(own, "borrowed.pth").write_text(f"import site; site.addsitedir({borrowed!r})\n")
    return write_launcher(folder / "bin" / "python")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m bench.release", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"any of {', '.join(BENCHMARKS)} (default: all)")
    parser.add_argument(
        "--from",
        dest="baseline",
        default=PREVIOUS,
        metavar="RELEASE",
        help=f"a release number or commit hash, or `{THIS_CHECKOUT}` to compare this checkout with itself "
        "(default: %(default)s)",
    )
    parser.add_argument(
        "--rounds", type=int, metavar="N", help=f"default: as many as fit in 12 minutes, at most {DEFAULT_ROUNDS_MAX}"
    )
    parser.add_argument("--python", help="the interpreter of the release (default: that of this checkout)")
    parser.add_argument("--batches", action="store_true", help=f"report the batch sizes of {', '.join(BATCHED)}")
    options = parser.parse_args()
    choices = BATCHED if options.batches else tuple(BENCHMARKS)
    names = list(dict.fromkeys(options.names or choices))
    if unknown := [name for name in names if name not in choices]:
        parser.error(f"unknown benchmark: {', '.join(unknown)}; choose from {', '.join(choices)}")
    if options.rounds is not None and options.rounds < ROUNDS_MIN:
        parser.error(f"--rounds must be at least {ROUNDS_MIN}, because the noise is the variation between rounds")
    prerequisites.require(*dict.fromkeys(each for name in names for each in BENCHMARKS[name].prerequisites))
    if options.batches or options.baseline == THIS_CHECKOUT:
        baseline_name = "control"
        baseline = ORRERY
    elif reason := release_skip_reason(options.baseline):
        parser.error(reason)
    else:
        baseline_name = options.baseline
        baseline = make_release(options.baseline).orrery
    # The virtual environment may belong to another checkout. A release's executable ignores this variable.
    os.environ["PYTHONPATH"] = os.pathsep.join([str(ROOT), str(ROOT / "clients" / "python")])
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))  # Stops the detached clusters.
    if options.batches:
        report_batches(names)
        return 0
    with tempfile.TemporaryDirectory(prefix="orrery-bench-") as folder:
        if options.python:
            baseline = with_interpreter(baseline, options.python, Path(folder))
        return report(baseline_name, measure(names, (baseline, ORRERY), options.rounds))


if __name__ == "__main__":
    sys.exit(main())
