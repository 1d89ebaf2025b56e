"""A job: a cluster, and the processes that run one test at a time against it."""

import math
import shlex
import time
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from pathlib import Path

from orrery.explore.channel import PluginListener
from orrery.explore.command_output import failure_of_command, failure_of_hang
from orrery.explore.command_process import CommandProcess, describe_exit
from orrery.explore.job_cluster import JobCluster
from orrery.explore.observation import Failure, Observation, Target
from orrery.explore.pytest_plugin.connection import PACKAGE
from orrery.explore.pytest_process import PytestProcess
from orrery.explore.result_caches import cache_variables
from orrery.explore.settings import Settings
from orrery.explore.targets import junit_targets, pytest_targets
from plugin.errors import OperatorError

POLL_S = 0.01
OUTPUT_LINES_MAX = 20


class Job:
    """One thread uses a job. Its methods raise OperatorError, and whatever `on_wait` raises."""

    def __init__(self, settings: Settings, on_wait: Callable[[], None]) -> None:
        """`on_wait` is called periodically during each wait."""
        self._settings = settings
        self._on_wait = on_wait
        self.cluster = JobCluster()
        self._listener: PluginListener | None = None
        self._fork_parent: PytestProcess | None = None
        """The process that has collected the tests, and forks for each run."""
        self._can_fork = True
        """False once pytest has failed to start, or has reported that it cannot fork. Each run then starts pytest."""

    def survey(self, on_count: Callable[[int], None]) -> Generator[tuple[Target, Observation | None], None, None]:
        """Runs the command without faults, and yields each test with its run. A JUnit file has no passing test's run.

        `on_count` gets the number of tests as soon as it is known.
        """
        command = self._settings.command
        junit_path = self._settings.tests_from
        if junit_path is not None:
            yield from self._survey_junit(junit_path, on_count)
            return
        self.cluster.reset()
        result = self._run_command(command, "", math.inf, loads_plugin=True)
        if isinstance(result, PytestProcess):
            yield from self._survey_pytest(result, on_count)
            return
        if f'plugin "{PACKAGE}' in result.output:
            raise OperatorError(
                "pytest cannot import Orrery's plugin, because the command replaces or ignores PYTHONPATH; "
                "make it extend the variable, as in PYTHONPATH=src:$PYTHONPATH"
            )
        on_count(1)
        yield Target(shlex.join(command), command), result

    def run(self, target: Target, rule: str, limit_s: float, *, forks: bool, is_baseline: bool = False) -> Observation:
        """Runs one test from the starting state, with a rule unless `rule` is empty."""
        if not target.is_pytest:
            self.cluster.reset()
            run = self._run_command(target.command, rule, limit_s, loads_plugin=False)
            assert isinstance(run, Observation)
            return run
        if forks and self._can_fork and self._fork_parent is None:
            self._fork_parent = self._start_pytest(self._settings.command)
            self._can_fork = self._fork_parent is not None and self._fork_parent.can_fork
        forks = forks and self._can_fork
        if not forks:
            self._close_fork_parent()
        self.cluster.reset()
        process = self._fork_parent if forks else self._start_pytest(target.command)
        try:
            if process is None or target.name not in process.tests:
                return Observation(status="missing")
            if forks:
                self.cluster.start_recording("")  # The log shows whether `clean_orrery` needs another reset.
            process.start_tests([target.name], forks=forks, records_origins=is_baseline)
            return process.observe(rule, limit_s)
        finally:
            if process is not None and not forks:
                process.close(waits=True)
            elif process is not None and not process.is_usable:
                self._close_fork_parent()

    def close(self) -> None:
        """Ends all processes, and deletes the cluster."""
        try:
            self._close_fork_parent()
            if self._listener is not None:
                self._listener.close()
        finally:
            self.cluster.close()

    def _survey_junit(self, path: Path, on_count: Callable[[int], None]) -> Iterator[tuple[Target, Observation | None]]:
        previous_mtime_ns = path.stat().st_mtime_ns if path.exists() else None
        whole_command = Target(shlex.join(self._settings.command), self._settings.command)
        run = self.run(whole_command, "", math.inf, forks=False)
        if not path.exists() or path.stat().st_mtime_ns == previous_mtime_ns:
            raise OperatorError(f"the command did not write the JUnit file {path}{_last_lines(run.output)}")
        tests = junit_targets(path, self._settings.test_command)
        on_count(len(tests))
        if run.status == "failed" and all(result.status != "failed" for _, result in tests):
            yield whole_command, run  # Some tests could not be built or loaded.
        for target, result in tests:
            yield target, None if result.status == "passed" else result

    def _survey_pytest(
        self, first: PytestProcess, on_count: Callable[[int], None]
    ) -> Iterator[tuple[Target, Observation]]:
        process: PytestProcess | None = first
        try:
            collection = first.collect(self._settings.baseline_s_max)
            if collection is None or not collection.tests:
                raise OperatorError(f"pytest collected no tests{_last_lines(first.final_output())}")
            targets = pytest_targets(self._settings.command, collection)
            on_count(len(targets) + len(collection.errors))
            for name in collection.errors:
                yield Target(name, ()), Observation(status="failed", failure=Failure(message="it cannot be collected"))
            has_failure = bool(collection.errors)
            while targets:
                if process is None:  # A test has crashed or hung, and the others continue in a new process.
                    self.cluster.reset()
                    process = self._start_pytest(self._settings.command)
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
        assert self._listener is not None
        if problem := process.wait_for_command(self._listener, self._settings.baseline_s_max):
            whole_command = Target(shlex.join(self._settings.command), self._settings.command)
            yield whole_command, Observation(status="incomplete", failure=Failure(message=problem))

    def _start_pytest(self, command: Sequence[str]) -> PytestProcess | None:
        """Returns a process that has collected its tests, or None if it fails to."""
        process = self._run_command(command, "", self._settings.baseline_s_max, loads_plugin=True)
        if isinstance(process, Observation):
            return None
        is_ready = False
        try:
            is_ready = process.collect(self._settings.baseline_s_max) is not None
        finally:
            if not is_ready:
                process.close()
        return process if is_ready else None

    def _run_command(
        self, command: Sequence[str], rule: str, limit_s: float, *, loads_plugin: bool
    ) -> Observation | PytestProcess:
        """Runs a command until it exits or hangs, or until the plugin connects."""
        environment = self.cluster.environment | cache_variables(self.cluster.environment)
        if self._listener is not None:  # A connection of an earlier command must not be taken for this one's.
            self._listener.close()
        listener = PluginListener(self.cluster.data_dir) if loads_plugin else None
        self._listener = listener
        if listener is not None:
            environment |= listener.variables(environment)
        self.cluster.start_recording(rule)
        start_s = time.monotonic()
        process = CommandProcess(command, environment)
        connection = None
        try:
            self.cluster.watch(process.pid)
            code = None
            is_late = False
            while code is None and not is_late:
                self._on_wait()
                self.cluster.poll()
                # The deadline is checked before the last wait, so a stall of this process is not taken for a hang.
                is_late = time.monotonic() - start_s > limit_s
                code = process.wait(POLL_S)
                if code is None and listener is not None:
                    connection = listener.accept(0)
                    if connection is not None:
                        return PytestProcess(process, connection, self.cluster, self._on_wait)
            self._on_wait()
            run = Observation(duration_s=time.monotonic() - start_s, ended=time.time(), output=process.take_output())
        finally:
            if connection is None:  # Otherwise the PytestProcess owns the process.
                process.close()
        run.requests, run.hits = self.cluster.stop_recording()
        if code is None:
            run.failure = failure_of_hang(limit_s, run.output)
            run.status = "hang"
        elif code:
            run.exit_message = f"the command {describe_exit(code)}"
            run.failure = failure_of_command(run.output, run.exit_message)
            run.status = "failed"
        return run

    def _close_fork_parent(self) -> None:
        process = self._fork_parent
        self._fork_parent = None
        if process is not None:
            process.close(waits=True)


def _last_lines(output: str) -> str:
    return "".join(f"\n  {line}" for line in output.strip().splitlines()[-OUTPUT_LINES_MAX:])
