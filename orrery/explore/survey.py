"""The first run of the whole command, without faults, which finds the tests."""

import math
import shlex
from collections import deque
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from orrery.explore.observation import Failure, Observation, Target
from orrery.explore.pytest_plugin.connection import PACKAGE
from orrery.explore.pytest_process import PytestProcess
from orrery.explore.settings import Settings
from orrery.explore.targets import junit_targets, pytest_targets
from plugin.errors import OperatorError

if TYPE_CHECKING:
    from orrery.explore.job import Job

OUTPUT_LINES_MAX = 20


class Survey:
    """Runs the command on one job. Its methods raise what the job's methods raise."""

    def __init__(self, job: "Job", settings: Settings, on_count: Callable[[int], None]) -> None:
        """`on_count` gets the number of tests as soon as it is known."""
        self._job = job
        self._settings = settings
        self._on_count = on_count

    def run(self) -> Generator[tuple[Target, Observation | None], None, None]:
        """Yields each test with its run, or with None if it has passed and its requests are not known."""
        command = self._settings.command
        junit_path = self._settings.tests_from
        if junit_path is not None:
            yield from self._survey_junit(junit_path)
            return
        self._job.cluster.reset()
        result = self._job.run_command(command, "", math.inf, loads_plugin=True)
        if isinstance(result, PytestProcess):
            yield from self._survey_pytest(result)
            return
        if f'plugin "{PACKAGE}' in result.output:
            raise OperatorError(
                "pytest cannot import Orrery's plugin, because the command replaces or ignores PYTHONPATH; "
                "make it extend the variable, as in PYTHONPATH=src:$PYTHONPATH"
            )
        self._on_count(1)
        yield Target(shlex.join(command), command), result

    def _survey_junit(self, path: Path) -> Iterator[tuple[Target, Observation | None]]:
        previous_mtime_ns = path.stat().st_mtime_ns if path.exists() else None
        whole_command = Target(shlex.join(self._settings.command), self._settings.command)
        run = self._job.run(whole_command, "", math.inf, forks=False)
        if not path.exists() or path.stat().st_mtime_ns == previous_mtime_ns:
            raise OperatorError(f"the command did not write the JUnit file {path}{_last_lines(run.output)}")
        tests = junit_targets(path, self._settings.test_command)
        self._on_count(len(tests))
        if run.status == "failed" and all(result.status != "failed" for _, result in tests):
            yield whole_command, run  # Some tests could not be built or loaded.
        for target, result in tests:
            yield target, None if result.status == "passed" else result

    def _survey_pytest(self, first: PytestProcess) -> Iterator[tuple[Target, Observation]]:
        process: PytestProcess | None = first
        try:
            collection = first.collect(self._settings.baseline_s_max)
            if collection is None or not collection.tests:
                raise OperatorError(f"pytest collected no tests{_last_lines(first.final_output())}")
            targets = pytest_targets(self._settings.command, collection)
            self._on_count(len(targets) + len(collection.errors))
            for name in collection.errors:
                yield Target(name, ()), Observation(status="failed", failure=Failure(message="it cannot be collected"))
            has_failure = bool(collection.errors)
            while targets:
                if process is None:  # A test has crashed or hung, and the others continue in a new process.
                    self._job.cluster.reset()
                    process = self._job.start_pytest(self._settings.command)
                collected = frozenset() if process is None else process.tests
                for target in targets:
                    if target.name not in collected:
                        yield target, Observation(status="missing")
                if process is None:
                    return
                pending = deque(target for target in targets if target.name in collected)
                names = [target.name for target in pending]
                process.start_tests(names, forks=False, records_origins=True, is_whole_suite=process is first)
                while pending and process.is_usable:
                    run = process.observe("", self._settings.baseline_s_max)
                    has_failure |= run.failure is not None
                    yield pending.popleft(), run
                targets = list(pending)
                if not has_failure:
                    yield from self._survey_later_steps(process)
                finished = process
                process = None  # Prevents a second close if this one raises.
                finished.close(waits=True)
        finally:
            if process is not None:
                process.close()

    def _survey_later_steps(self, process: PytestProcess) -> Iterator[tuple[Target, Observation]]:
        assert self._job.listener is not None
        if problem := process.wait_for_command(self._job.listener, self._settings.baseline_s_max):
            whole_command = Target(shlex.join(self._settings.command), self._settings.command)
            yield whole_command, Observation(status="incomplete", failure=Failure(message=problem))


def _last_lines(output: str) -> str:
    return "".join(f"\n  {line}" for line in output.strip().splitlines()[-OUTPUT_LINES_MAX:])
