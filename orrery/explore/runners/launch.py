"""Prepares a run of a command so that its test runner writes a report, and reads that report."""

import hashlib
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

import msgspec

from cluster.pipeline.faults.rule import Rule
from orrery.explore.observation import Observation, Target
from orrery.explore.planning import UNLIMITED_KINDS
from orrery.explore.pytest_process import attribute_requests
from orrery.explore.runners import go, node, senders
from orrery.explore.runners.report import Report, with_result

_Event = TypeVar("_Event")


@dataclass(frozen=True, slots=True, kw_only=True)
class Launch:
    """One run of a command that is not known to be pytest."""

    command: tuple[str, ...]
    variables: Mapping[str, str]
    """The variables to add to the command's environment."""
    report_path: Path
    test: str = ""
    """The name of the only test that runs, or empty if the exit code is the result."""
    go_command: go.GoCommand | None = None

    def read_report(self) -> Report:
        if self.go_command is not None:
            return go.read_report(_read_events(self.report_path, go.Event), self.go_command)
        return node.read_report(_read_events(self.report_path, node.Event), self.command)

    def complete(self, run: Observation, rule: str) -> Observation:
        """Returns the run with everything that the test runner has reported."""
        report = self.read_report()
        run = replace(run, thread_errors=report.unhandled_errors, output=run.output + report.output)
        if not self.test:
            return run
        if run.failure is not None and report.output:
            run.failure = msgspec.structs.replace(run.failure, output=report.output)
        has_unlimited_fault = bool(rule) and Rule.parse(rule).kind in UNLIMITED_KINDS
        run = with_result(run, report.tests.get(self.test), has_unlimited_fault=has_unlimited_fault)
        if senders_path := self.variables.get(senders.VARIABLE):
            writes = _read_events(Path(senders_path), senders.Write)
            attribute_requests(run, senders.origins_of(writes, self.test))
        return run

    def recording_senders(self) -> "Launch":
        """Returns a launch whose result has the test's own requests."""
        if not self.test:
            return self
        path = self.report_path.with_name("test-senders.jsonl")
        path.unlink(missing_ok=True)
        return replace(self, variables={**self.variables, senders.VARIABLE: str(path)})


def prepare_survey(command: Sequence[str], environment: Mapping[str, str]) -> Launch:
    """Returns a launch that runs and reports all tests of a command."""
    go_command = go.parse_command(command)
    if go_command is not None and shutil.which(go_command.program, path=environment.get("PATH")):
        return _prepare_go(go_command, environment)
    return _prepare_other(command, environment, node.EVERY_TEST)


def prepare_launch(target: Target, environment: Mapping[str, str]) -> Launch:
    """Returns a launch that runs one target."""
    if isinstance(target, go.GoTarget):
        # Go does not link a test binary again if the file of `-o` is up to date.
        digest = hashlib.sha256(target.package.encode()).hexdigest()
        binary = Path(environment["ORRERY_DATA_DIR"], f"{digest}.test")
        launch = _prepare_go(target.parts, environment, f"-o={binary}", "-timeout=0")
        return replace(launch, test=target.name)
    test = target.name if target.needs_selection else ""
    return replace(_prepare_other(target.command, environment, test), test=test)


def _prepare_go(command: go.GoCommand, environment: Mapping[str, str], *flags: str) -> Launch:
    path = _new_report_path(environment)
    redirection = ("sh", "-c", 'exec "$@" > "$0"', str(path))
    # The first run has the overlay too, so that the packages are compiled only once.
    has_own_overlay = "-overlay" in " ".join([*command.flags, environment.get("GOFLAGS", "")])
    if not has_own_overlay and (overlay := senders.prepare_go_overlay(command.program, environment)):
        flags = (*flags, f"-overlay={overlay}")
    words = command.words("-json", "-vet=off", *flags)
    return Launch(command=(*redirection, *words), variables={}, report_path=path, go_command=command)


def _prepare_other(command: Sequence[str], environment: Mapping[str, str], test: str) -> Launch:
    path = _new_report_path(environment)
    variables = node.preload_variables(environment, test, str(path))
    return Launch(command=tuple(command), variables=variables, report_path=path)


def _new_report_path(environment: Mapping[str, str]) -> Path:
    """Returns a path without a file in the job's cluster directory, which is deleted even if this process is killed."""
    path = Path(environment["ORRERY_DATA_DIR"], "test-report.jsonl")
    path.unlink(missing_ok=True)
    return path


def _read_events(path: Path, event_type: type[_Event]) -> Iterator[_Event]:
    if not path.exists():
        return
    with path.open("rb") as lines:
        for line in lines:
            with suppress(msgspec.DecodeError, UnicodeDecodeError):  # A killed process may leave a part of a line.
                yield msgspec.json.decode(line, type=event_type)
