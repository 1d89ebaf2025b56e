"""A job: a cluster, and the processes that run one test at a time against it."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from orrery.explore.channel import PluginListener
from orrery.explore.command_output import failure_of_command, failure_of_hang
from orrery.explore.command_process import CommandProcess, describe_exit
from orrery.explore.container_cluster import ContainerCluster
from orrery.explore.job_cluster import JobCluster
from orrery.explore.observation import Observation, Target
from orrery.explore.pytest_process import PytestProcess
from orrery.explore.result_caches import cache_variables
from orrery.explore.runners.launch import prepare_launch
from orrery.explore.settings import Settings

POLL_S = 0.01


class Job:
    """One thread uses a job. Its methods raise OperatorError, and whatever `on_wait` raises."""

    def __init__(self, settings: Settings, on_wait: Callable[[], None]) -> None:
        """`on_wait` is called periodically during each wait."""
        self._settings = settings
        self._on_wait = on_wait
        self.cluster = ContainerCluster(on_wait) if settings.is_in_container else JobCluster()
        self.listener: PluginListener | None = None
        """The socket to which the latest command's pytest connects."""
        self._fork_parent: PytestProcess | None = None
        """The process that has collected the tests, and forks for each run."""
        self.can_fork = True
        """False once pytest has failed to start, or has reported that it cannot fork. Each run then starts pytest."""

    def run(self, target: Target, rule: str, limit_s: float, *, forks: bool, is_baseline: bool = False) -> Observation:
        """Runs one test from the starting state, with a rule unless `rule` is empty."""
        if not target.is_pytest:
            self.cluster.reset()
            launch = prepare_launch(target, self.cluster.environment)
            if is_baseline:
                launch = launch.recording_senders()
            run = self.run_command(launch.command, rule, limit_s, loads_plugin=False, variables=launch.variables)
            assert isinstance(run, Observation)
            return launch.complete(run, rule)
        with self.pytest_process(target, forks=forks) as process:
            if process is None:
                return Observation(status="missing")
            process.start_tests([target.name], forks=forks and self.can_fork, records_origins=is_baseline)
            return process.observe(rule, limit_s)

    @contextmanager
    def pytest_process(self, target: Target, *, forks: bool) -> Iterator[PytestProcess | None]:
        """Resets the cluster, and provides a process that has collected the test, or None if there is none.

        The caller runs the test once. It must do so in a fork exactly if `forks` and `can_fork` are both true.
        """
        if forks and self.can_fork and self._fork_parent is None:
            self._fork_parent = self.start_pytest(self._settings.command)
            self.can_fork = self._fork_parent is not None and self._fork_parent.can_fork
        forks = forks and self.can_fork
        if not forks:
            self._close_fork_parent()
        self.cluster.reset()
        process = self._fork_parent if forks else self.start_pytest(target.command)
        try:
            has_test = process is not None and target.name in process.tests
            yield process if has_test else None
        finally:
            if process is not None and not forks:
                process.close(waits=True)
            elif process is not None and not process.is_usable:
                self._close_fork_parent()

    def close(self) -> None:
        """Ends all processes, and deletes the cluster."""
        try:
            self._close_fork_parent()
            if self.listener is not None:
                self.listener.close()
        finally:
            self.cluster.close()

    def start_pytest(self, command: Sequence[str]) -> PytestProcess | None:
        """Returns a process that has collected its tests, or None if it fails to."""
        process = self.run_command(command, "", self._settings.baseline_s_max, loads_plugin=True)
        if isinstance(process, Observation):
            return None
        is_ready = False
        try:
            is_ready = process.collect(self._settings.baseline_s_max) is not None
        finally:
            if not is_ready:
                process.close()
        return process if is_ready else None

    def run_command(
        self,
        command: Sequence[str],
        rule: str,
        limit_s: float,
        *,
        loads_plugin: bool,
        variables: Mapping[str, str] | None = None,
    ) -> Observation | PytestProcess:
        """Runs a command until it exits or hangs, or until the plugin connects."""
        environment = self.cluster.environment | cache_variables(self.cluster.environment)
        environment.update(variables or {})
        if self.listener is not None:  # A connection of an earlier command must not be taken for this one's.
            self.listener.close()
        listener = PluginListener(self.cluster.data_dir) if loads_plugin else None
        self.listener = listener
        if listener is not None:
            environment |= listener.variables(environment)
        self.cluster.start_recording(rule)
        start_s = time.monotonic()
        process = CommandProcess(self.cluster.wrap(command), environment)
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
        run.has_lost_requests = self.cluster.has_lost_requests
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
