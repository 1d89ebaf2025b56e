"""The first run of the whole command, without faults, which finds the tests."""

import math
import shlex
from collections import deque
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

from orrery.explore.job import Job
from orrery.explore.job_cluster import REQUESTS_MAX
from orrery.explore.observation import Failure, Observation, Target
from orrery.explore.pytest_plugin.connection import PACKAGE
from orrery.explore.pytest_process import PytestProcess
from orrery.explore.runners.launch import prepare_survey
from orrery.explore.runners.report import Report, run_in_suite
from orrery.explore.settings import Settings
from orrery.explore.targets import junit_targets, pytest_targets
from plugin.errors import OperatorError

OUTPUT_LINES_MAX = 20


class Survey:
    """Runs the command on one job. Its methods raise what the job's methods raise."""

    def __init__(self, job: Job, settings: Settings, on_count: Callable[[int], None]) -> None:
        """`on_count` gets the number of tests as soon as it is known."""
        self._job = job
        self._settings = settings
        self._on_count = on_count
        self._whole_command = Target(shlex.join(settings.command), settings.command)

    def run(self) -> Generator[tuple[Target, Observation | None], None, None]:
        """Yields each test with its run, or with None if it has passed and its requests are not known."""
        junit_path = self._settings.tests_from
        if junit_path is not None:
            yield from self._survey_junit(junit_path)
            return
        if self._settings.is_whole_command:
            self._on_count(1)
            yield self._whole_command, self._job.run(self._whole_command, "", math.inf, forks=False)
            return
        self._job.cluster.reset()
        launch = prepare_survey(self._settings.command, self._job.cluster.environment)
        result = self._job.run_command(launch.command, "", math.inf, loads_plugin=True, variables=launch.variables)
        if isinstance(result, PytestProcess):
            yield from self._survey_pytest(result)
            return
        if f'plugin "{PACKAGE}' in result.output:
            raise OperatorError(
                "pytest cannot import Orrery's plugin, because the command replaces or ignores PYTHONPATH; "
                "make it extend the variable, as in PYTHONPATH=src:$PYTHONPATH"
            )
        yield from self._survey_report(launch.read_report(), result)

    def _survey_report(self, report: Report, suite: Observation) -> Iterator[tuple[Target, Observation | None]]:
        """Yields the tests that a runner has reported, or else the whole command."""
        suite.output += report.output
        is_log_complete = len(suite.requests) < REQUESTS_MAX
        logged_until = math.inf if is_log_complete else suite.requests[-1].time
        if suite.has_lost_requests:
            logged_until = -math.inf
        tests = [(test.target, run_in_suite(test, suite, logged_until)) for test in report.tests.values()]
        known_runs = [run for _, run in tests if run is not None]
        has_failure = any(run.failure for run in known_runs)
        tests_send_requests = any(run is None or run.requests for _, run in tests)
        only_other_steps_send_requests = bool(suite.requests) and not tests_send_requests and not has_failure
        if not tests or only_other_steps_send_requests:
            self._on_count(1)
            yield self._whole_command, suite
            return
        self._on_count(len(tests))
        if suite.failure is not None and not has_failure:
            problem = f"{suite.exit_message}, although none of its tests failed; `orrery run` shows its output"
            yield self._whole_command, Observation(status="incomplete", failure=Failure(message=problem))
        # A test that runs alone repeats the command's build steps and the loading of the files.
        starts = [run.ended - run.duration_s for run in known_runs if run.status == "passed"]
        setup_s = suite.duration_s - (suite.ended - min(starts, default=suite.ended))
        for run in known_runs:
            run.setup_s = setup_s
        yield from tests

    def _survey_junit(self, path: Path) -> Iterator[tuple[Target, Observation | None]]:
        previous_mtime_ns = path.stat().st_mtime_ns if path.exists() else None
        run = self._job.run(self._whole_command, "", math.inf, forks=False)
        if not path.exists() or path.stat().st_mtime_ns == previous_mtime_ns:
            raise OperatorError(f"the command did not write the JUnit file {path}{_last_lines(run.output)}")
        tests = junit_targets(path, self._settings.test_command)
        self._on_count(len(tests))
        if run.status == "failed" and all(result.status != "failed" for _, result in tests):
            yield self._whole_command, run  # Some tests could not be built or loaded.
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
            yield self._whole_command, Observation(status="incomplete", failure=Failure(message=problem))


def _last_lines(output: str) -> str:
    return "".join(f"\n  {line}" for line in output.strip().splitlines()[-OUTPUT_LINES_MAX:])
