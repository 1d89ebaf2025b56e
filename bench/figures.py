"""Runs the benchmarks and generates docs/figures.md: `make bench`, or `make bench ONLY=kv`.

A result is recorded only if the benchmark's peers are installed, the working tree is clean, and the machine is
otherwise idle. A benchmark that fails or is rejected keeps its previous result, and the remaining benchmarks still run.
"""

import argparse
import contextlib
import math
import os
import platform
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from bench.background_load import SAMPLE_S, BackgroundLoad, MachineBusy, wait_until_idle
from bench.catalog import BENCHMARKS, Benchmark
from bench.page import OUTPUT_FILES, Result, load_results, save_results
from bench.prerequisites import describe_missing
from bench.procfs import all_processes
from bench.report import HEADLINES_VARIABLE, Headline

TOTAL_S_MAX = 5990.0
"""The time limit for all benchmarks together: 100 minutes, less ten seconds for cleanup."""
ERROR_LINES = 15


class BenchmarkError(Exception):
    """A benchmark cannot run, or did not produce a valid result."""


class Run(NamedTuple):
    output: str
    headlines: tuple[Headline, ...]
    background: BackgroundLoad


def describe_python() -> str:
    """Returns the version and the build, because profile-guided optimization makes Python noticeably faster."""
    version = platform.python_version()
    if sys.base_prefix == "/usr":  # Debian's recorded options are those of its library, which is built separately.
        return f"Python {version} from {platform.freedesktop_os_release()['PRETTY_NAME']}"
    is_optimized = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    return f"Python {version} {'with' if is_optimized else 'without'} profile-guided optimization"


def describe_machine() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.partition(": ")[2] for line in lines if line.startswith("model name")), platform.machine())
    memory_gib = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return f"{os.cpu_count()} cores of {model}, {memory_gib:.0f} GiB of memory, {describe_python()}"


def clean_commit() -> str:
    """Returns the current commit. Raises BenchmarkError if any file but the generated ones differs from it."""
    status = ["git", "status", "--porcelain", "--", ".", *(f":!{path}" for path in OUTPUT_FILES)]
    if changes := subprocess.check_output(status, text=True).rstrip():
        raise BenchmarkError(f"the working tree has uncommitted changes; commit or stash them:\n{changes}")
    return subprocess.check_output(["git", "rev-parse", "--short=8", "HEAD"], text=True).strip()


def run_benchmark(benchmark: Benchmark, arguments: str, timeout_s: float) -> Run:
    """Runs a benchmark and monitors the other processes. None of its processes or temporary files outlive the call."""
    if missing := describe_missing(*benchmark.prerequisites):
        raise BenchmarkError(missing)
    command = [sys.executable, "-m", "bench.subreaper", sys.executable, "-m", benchmark.module, *arguments.split()]
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        stdout, stderr, headlines_file = (Path(directory, name) for name in ("stdout", "stderr", "headlines"))
        headlines_file.touch()
        os.chmod(directory, 0o711)  # A peer that refuses to run as root must reach its own subdirectory.
        environment = {**os.environ, HEADLINES_VARIABLE: str(headlines_file), "TMPDIR": directory}
        processes = all_processes()
        start_s = time.monotonic()
        with stdout.open("wb") as out, stderr.open("wb") as err:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=err, env=environment)
        try:
            background = BackgroundLoad(process.pid, processes, start_s, os.cpu_count() or 1)
            while process.returncode is None and time.monotonic() - start_s < timeout_s:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(SAMPLE_S)
                background.add_sample(all_processes(), time.monotonic())
            exit_code = process.returncode
        finally:
            process.terminate()
            process.wait()
        if exit_code != 0:
            reason = f"timed out after {timeout_s:.0f} s" if exit_code is None else f"exited with code {exit_code}"
            last_lines = stderr.read_text(errors="replace").splitlines()[-ERROR_LINES:]
            raise BenchmarkError("\n".join([f"{benchmark.module} {reason}", *last_lines]))
        headlines = tuple(msgspec.json.Decoder(Headline).decode_lines(headlines_file.read_bytes()))
        for headline in headlines:
            if not all(0 < value < math.inf for value in (headline.orrery, headline.peer)):
                raise BenchmarkError(f"{benchmark.module} reported a value that is not positive: {headline}")
        return Run(stdout.read_text().strip(), headlines, background)


def measure(benchmark: Benchmark, deadline_s: float) -> Result:
    """Runs a benchmark. Raises BenchmarkError or MachineBusy if the result must not be recorded."""
    if time.monotonic() >= deadline_s:
        raise BenchmarkError("the time limit for all benchmarks has been reached")
    commit = clean_commit()
    wait_until_idle()
    start_s = time.monotonic()
    run = run_benchmark(benchmark, benchmark.arguments, min(benchmark.timeout_s, deadline_s - start_s))
    duration_s = time.monotonic() - start_s
    run.background.check()
    if clean_commit() != commit:
        raise BenchmarkError("the checked-out commit changed during the benchmark")
    return Result(
        command=f"python -m {benchmark.module} {benchmark.arguments}".strip(),
        output=run.output,
        headlines=run.headlines,
        date=time.strftime("%Y-%m-%d"),
        commit=commit,
        machine=describe_machine(),
        peer_versions=tuple(filter(None, (each.version() for each in benchmark.prerequisites))),
        duration_s=round(duration_s, 1),
        background_share=round(run.background.average_share, 4),
    )


def run_all(benchmarks: Mapping[str, Benchmark], names: list[str], *, smoke: bool) -> list[str]:
    """Runs the named benchmarks, saves each valid result immediately, and returns the names of the failed ones."""
    results = load_results()
    deadline_s = time.monotonic() + TOTAL_S_MAX
    # Missing peers are reported first, so that the user does not learn about them minutes later.
    missing = {name: message for name in names if (message := describe_missing(*benchmarks[name].prerequisites))}
    for name, message in missing.items():
        print(f"{name}: FAILED: {message}", flush=True)
    failed = list(missing)
    for name in (name for name in names if name not in missing):
        print(f"{name}: running", flush=True)
        benchmark = benchmarks[name]
        start_s = time.monotonic()
        try:
            if smoke:
                run = run_benchmark(benchmark, benchmark.smoke_arguments, TOTAL_S_MAX)
                print(run.output, *run.headlines, sep="\n")
            else:
                results[name] = measure(benchmark, deadline_s)
                save_results(benchmarks, results)
                print(results[name].output)
        except (BenchmarkError, MachineBusy, OSError, msgspec.DecodeError) as error:
            failed.append(name)
            print(f"{name}: FAILED after {time.monotonic() - start_s:.0f} s: {error}\n", flush=True)
        else:
            print(f"{name}: {'passed' if smoke else 'recorded'} after {time.monotonic() - start_s:.0f} s\n", flush=True)
    return failed


def peer_targets(benchmarks: Iterable[Benchmark]) -> list[str]:
    """Returns the make targets that install the benchmarks' prerequisites. System packages have no target."""
    commands = {each.install_command for benchmark in benchmarks for each in benchmark.prerequisites}
    return sorted(command.removeprefix("make ") for command in commands if command.startswith("make "))


def main(arguments: list[str] | None = None, benchmarks: Mapping[str, Benchmark] = BENCHMARKS) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.figures", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"benchmarks to run: {', '.join(benchmarks)}")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument(
        "--page", action="store_true", help="generate the page from the stored results, without measuring"
    )
    mode.add_argument("--smoke", action="store_true", help="run each benchmark briefly, and record nothing")
    mode.add_argument("--peer-targets", action="store_true", help="print the make targets that install the peers")
    options = parser.parse_args(arguments)
    names = options.names or list(benchmarks)
    if unknown := set(names) - set(benchmarks):
        parser.error(f"unknown benchmark: {', '.join(sorted(unknown))}; choose from {', '.join(benchmarks)}")
    if options.peer_targets:
        print(*peer_targets(benchmarks[name] for name in names))
        return 0
    if options.page:
        save_results(benchmarks, load_results())
        return 0
    if not options.smoke:
        try:
            clean_commit()
        except BenchmarkError as error:
            print(f"bench: {error}")
            return 1
    start_s = time.monotonic()
    failed = run_all(benchmarks, names, smoke=options.smoke)
    print(f"bench: {len(names) - len(failed)} of {len(names)} succeeded in {time.monotonic() - start_s:.0f} s")
    if failed:
        target = "bench-smoke" if options.smoke else "bench"
        print(f'bench: to repeat the failed benchmarks, run: make {target} ONLY="{" ".join(failed)}"')
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
