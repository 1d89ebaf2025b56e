"""`orrery explore`: its options, its signals and its exit code."""

import argparse
import os
import shlex
import signal
import sys
from collections.abc import Sequence
from difflib import get_close_matches
from pathlib import Path
from types import FrameType
from typing import Any

from cluster.pipeline.faults.rule import KILL_KINDS
from orrery.cli.cluster_arguments import add_cluster_arguments, add_http_argument
from orrery.container.application import INSIDE_VARIABLE, return_files_to_owner
from orrery.container.exploration import explore_in_container
from orrery.container.stack import OVERRIDE_FILE
from orrery.explore.explorer import Explorer
from orrery.explore.interruptions.planning import CRASH, RACE
from orrery.explore.methods import DEFAULT_FAULTS, FAULTS
from orrery.explore.report.reporter import REPORT_OPTIONS, Reporter, add_report_arguments
from orrery.explore.report.summary import HAS_FINDINGS, NOT_EXPLORED
from orrery.explore.settings import Settings
from orrery.explore.targets import validate_template
from orrery.project.run import SIGNAL_BASE
from plugin.errors import OperatorError
from runtime.durations import parse_duration
from runtime.terminal import print_error

JOBS_DEFAULT = 4
"""The default does not depend on the cores, because a job spends most of its time in delays and timeouts."""
JOBS_MAX = 64

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery explore`."""
    command.usage = "orrery explore [OPTION ...] -- COMMAND [ARGUMENT ...]"
    command.epilog = (
        "The cluster's options default to those in orrery.toml, and the profile to small. "
        "The exit code is 0 without findings, 1 with findings, 2 if the tests could not be explored, "
        "and 3 if a part of the plan was left out."
    )
    command.add_argument(
        "--faults",
        metavar="A,B",
        type=_parse_kinds,
        default=DEFAULT_FAULTS,
        help=f"the faults to try (default: all except race): {', '.join(FAULTS)}",
    )
    command.add_argument(
        "--budget", metavar="T", type=_parse_time, default="10m", help="start no rerun after this time (default: 10m)"
    )
    command.add_argument(
        "--jobs",
        metavar="N",
        type=_parse_jobs,
        default=JOBS_DEFAULT,
        help="the number of tests that run at once, each with its own cluster (default: %(default)s)",
    )
    command.add_argument(
        "--hang-after",
        metavar="T",
        type=_parse_time,
        default="30s",
        help="a test hangs if it exceeds its normal time and the injected delay by this much (default: 30s)",
    )
    command.add_argument("--tests-from", metavar="FILE", help="explore each test of the JUnit file that COMMAND writes")
    command.add_argument(
        "--test-command",
        metavar="TEMPLATE",
        help="the command that runs one test of that file, with a placeholder such as {name} or {name_regex}",
    )
    command.add_argument(
        "--whole-command", action="store_true", help="explore the command as one test, even if its runner is recognized"
    )
    command.add_argument("--races", action="store_true", help="also run two equal calls at once (pytest only)")
    command.add_argument(
        "--recover", metavar="COMMAND", type=_parse_command, default=(), help="the command to run after a crash"
    )
    command.add_argument(
        "--check",
        metavar="COMMAND",
        type=_parse_command,
        default=(),
        help="a command that fails if the data is wrong after the recovery",
    )
    command.add_argument("--only", metavar="RULE", default="", help="plan only the rerun that a report names RULE")
    command.add_argument(
        "--container",
        metavar="SERVICE",
        help=f"run COMMAND in this compose service, in a temporary copy of the project with {OVERRIDE_FILE}",
    )
    add_report_arguments(command)
    add_cluster_arguments(command)
    add_http_argument(command)
    command.add_argument("argv", nargs=argparse.REMAINDER, metavar="COMMAND", help="the command that runs the tests")


def run(
    argv: list[str],
    faults: Sequence[str],
    budget: float,
    jobs: int,
    hang_after: float,
    tests_from: str | None,
    test_command: str | None,
    whole_command: bool,
    races: bool,
    recover: tuple[str, ...],
    check: tuple[str, ...],
    only: str,
    **options: Any,
) -> int:
    """Explores the command's tests, writes the reports, and returns the exit code."""
    argv = argv[1:] if argv[:1] == ["--"] else argv
    if not argv:
        raise OperatorError("name the command that runs the tests, as in `orrery explore -- pytest`", code=2)
    if bool(tests_from) != bool(test_command):
        raise OperatorError("--tests-from and --test-command need each other", code=2)
    names_kill = faults is not DEFAULT_FAULTS and not KILL_KINDS.isdisjoint(faults)
    if names_kill and not recover and not check:
        raise OperatorError("kill-client and kill-client-after need --recover or --check", code=2)
    kinds = frozenset(faults)
    if CRASH in kinds and (recover or check):
        kinds = kinds.union(KILL_KINDS)
    if options["container"] is None:
        del options["container"]
    elif INSIDE_VARIABLE in os.environ:
        jobs = 1  # The other containers reach only one cluster.
    else:
        return explore_in_container(options["container"], sys.argv[1:], options)
    report_options = {name: options.pop(name) for name in REPORT_OPTIONS}
    settings = Settings(
        command=tuple(argv),
        cluster_options=options,
        kinds=kinds,
        budget_s=budget,
        jobs=jobs,
        hang_after_s=hang_after,
        tests_from=Path(tests_from) if tests_from else None,
        test_command=_parse_template(test_command) if test_command else (),
        is_whole_command=whole_command,
        explores_races=races or RACE in faults or only.startswith(("race in ", "expiry in ")),
        recover_command=recover,
        check_command=check,
        only_rule=only,
    )
    reporter = Reporter(**report_options)
    explorer = Explorer(settings, reporter.save)
    received: list[int] = []

    def stop(number: int, frame: FrameType | None) -> None:
        received.append(number)
        explorer.stop("interrupted")

    for number in _STOP_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, stop)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it were ignored, every command would appear to exit with 0.
    exploration = explorer.explore()
    if isinstance(explorer.error, OperatorError) and "\n" in str(explorer.error):
        print_error(str(explorer.error))  # The report has only the first line.
    code = reporter.finish(exploration)
    if "container" in options:
        return_files_to_owner(reporter.paths)
    if explorer.error is not None and not isinstance(explorer.error, OperatorError):
        raise explorer.error
    if received:
        return SIGNAL_BASE + received[0]
    if explorer.error is not None and code != HAS_FINDINGS:
        return NOT_EXPLORED
    return code


def _parse_kinds(text: str) -> list[str]:
    kinds = [kind.strip().lower() for kind in text.split(",")]
    for kind in kinds:
        if kind not in FAULTS:
            nearest = get_close_matches(kind, FAULTS, n=1)
            advice = f"did you mean {nearest[0]}?" if nearest else f"the faults are: {', '.join(FAULTS)}"
            raise argparse.ArgumentTypeError(f"there is no fault {kind!r}; {advice}")
    return kinds


def _parse_time(text: str) -> float:
    try:
        seconds = parse_duration(text) / 1e9
    except ValueError:
        seconds = 0
    if seconds <= 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive duration with a unit, such as 90s or 10m")
    return seconds


def _parse_jobs(text: str) -> int:
    if not (text.isdecimal() and len(text) < 10 and 1 <= int(text) <= JOBS_MAX):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number from 1 to {JOBS_MAX}")
    return int(text)


def _parse_command(text: str) -> tuple[str, ...]:
    try:
        return tuple(shlex.split(text))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def _parse_template(text: str) -> tuple[str, ...]:
    try:
        words = tuple(shlex.split(text))
    except ValueError as error:
        raise OperatorError(f"--test-command: {error}", code=2) from error
    validate_template(words)
    return words
