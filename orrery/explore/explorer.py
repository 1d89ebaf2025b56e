"""Runs an exploration's jobs, each in its own thread.

The first job runs the whole command once. The others start on its first tests meanwhile. One lock protects the agenda,
the progress and the reports.
"""

import threading
import time
from collections.abc import Callable
from contextlib import closing

from orrery.explore.agenda import NO_REQUESTS, NOT_SELECTED, Agenda, BaselineTask, TrialTask
from orrery.explore.interruptions.planning import CRASH
from orrery.explore.job import Job
from orrery.explore.methods import perform_trial
from orrery.explore.observation import Target
from orrery.explore.private_networks import PrivateNetworks
from orrery.explore.progress import Progress
from orrery.explore.reruns import run_baseline
from orrery.explore.results import Exploration
from orrery.explore.settings import Settings
from orrery.explore.survey import Survey
from orrery.project.private_hosts import acquire_hosts_privilege
from plugin.errors import OperatorError
from runtime.terminal import format_elapsed

POLL_S = 0.1
INTERRUPT_AFTER_S = 1.0
"""Seconds for the jobs to stop by themselves, after which a cluster's start or seeding is interrupted."""
BUDGET_USED = "the budget is used up"


class _Stopped(Exception):
    """Ends a job's current run."""


class Explorer:
    """Runs one exploration, and collects its results."""

    def __init__(self, settings: Settings, save: Callable[[Exploration], None]) -> None:
        """`save` is called after each finding, suspicion and warning."""
        self._settings = settings
        self._save = save
        self._exploration = Exploration(command=list(settings.command))
        self._agenda = Agenda(self._exploration, settings)
        self._progress = Progress()
        self._changed = threading.Condition()
        acquire_hosts_privilege()
        self._networks = PrivateNetworks(settings)
        self._host_tasks: list[BaselineTask | TrialTask] = []
        """The tasks that other jobs have left to the first one, because their tests fail in a private network."""
        self._jobs: list[Job] = []
        self._threads: list[threading.Thread] = []
        self._jobs_wanted = 1
        """The number of jobs that the main thread must start. A job's thread would pass on its own hosts file."""
        self._start_s = time.monotonic()
        self._stop_reason = ""
        """The first reason that was passed to `stop`, or empty while the exploration continues."""
        self._is_surveying = True
        """Whether the survey, which is the first job's run of the whole command, is still in progress."""
        self._unsurveyed_count = 0
        """The number of tests that the survey has yet to run."""
        self._longest_setup_s = 0.0
        """The longest setup in the survey. A test that runs alone sets up the session fixtures, so it needs as long."""
        self._finding_count = 0
        self._has_mentioned_recovery = False
        self.error: Exception | None = None
        """The first exception that has ended a job."""

    def stop(self, reason: str) -> None:
        """Makes all jobs abandon their runs. A signal handler may call it."""
        self._stop_reason = self._stop_reason or reason

    def explore(self) -> Exploration:
        """Returns the results, after all processes have ended."""
        self._start_job(is_first=True)
        stopped_s = None
        try:
            while alive := [thread for thread in self._threads if thread.is_alive()]:
                alive[0].join(POLL_S)
                with self._changed:
                    while len(self._threads) < self._jobs_wanted and self._threads[0].is_alive():
                        self._start_job(is_first=False)
                    self._progress.status(self._describe())
                    if stopped_s is None and self._stop_reason:
                        stopped_s = time.monotonic()
                    if stopped_s is not None and time.monotonic() - stopped_s > INTERRUPT_AFTER_S:
                        for job in self._jobs:
                            job.cluster.interrupt()
        except BaseException:  # Standard error may have been closed.
            self.stop("interrupted")
            raise
        self._progress.close()
        return self._conclude()

    @property
    def _is_over_budget(self) -> bool:
        return time.monotonic() - self._start_s > self._settings.budget_s

    def _start_job(self, *, is_first: bool) -> None:
        thread = threading.Thread(target=self._run_job, args=(is_first,), name="explore")
        thread.start()
        self._threads.append(thread)

    def _run_job(self, is_first: bool) -> None:
        def on_wait() -> None:
            # A rerun has a time limit of its own, and is finished after the budget. The first run has none.
            if is_first and self._is_surveying and self._is_over_budget:
                raise _Stopped
            if self._stop_reason:
                raise _Stopped

        is_private = self._networks.is_enabled and not is_first
        has_started = False
        try:
            if is_private:
                self._networks.enter()
            with closing(Job(self._settings, on_wait)) as job:
                with self._changed:
                    self._jobs.append(job)
                job.cluster.start(self._settings.cluster_options)
                has_started = True
                if is_first:
                    self._survey(job)
                while task := self._take(is_first=is_first):
                    if is_private and not self._networks.can_run(job, task.target, self._usual_s(task)):
                        self._leave_to_first_job(task)
                    else:
                        self._perform(job, task)
        except _Stopped:
            self._exploration.stop_reason = "the budget ended before the tests had run once without faults"
        except Exception as error:  # noqa: BLE001 - the main thread reports it with the findings so far
            with self._changed:
                if self._stop_reason:
                    return
                first_line, _, _ = str(error).partition("\n")
                first_line = first_line.removesuffix(". The end of its log:")
                if is_private and not has_started and isinstance(error, OperatorError):
                    self._progress.line(f"A further job cannot start in a private network: {first_line}")
                    return
                self.error = error
                self.stop(first_line or type(error).__name__)

    def _survey(self, job: Job) -> None:
        with self._changed:
            for line in job.cluster.notices:
                self._progress.line(line)
        has_fixed_port_base = self._settings.cluster_options.get("port_base") not in (None, "auto")
        extra_jobs_max = self._settings.jobs - 1
        has_fixed_ports = job.cluster.has_standard_ports or has_fixed_port_base
        if extra_jobs_max and has_fixed_ports and not self._networks.is_enabled:
            extra_jobs_max = 0
            with self._changed:
                self._progress.line("The cluster has fixed ports, so there is one job; `--ports auto` allows more.")
        survey = Survey(job, self._settings, self._set_unsurveyed_count)
        with closing(survey.run()) as tests:
            for target, run in tests:
                with self._changed:
                    self._unsurveyed_count = max(0, self._unsurveyed_count - 1)
                    self._agenda.add_test(target, run)
                    self._mention_recovery_options(target)
                    if run is not None:
                        self._longest_setup_s = max(self._longest_setup_s, run.setup_s)
                        self._progress.failure_without_faults(target, run)
                    # Each job costs a cluster, so it starts only when there is work for it.
                    self._jobs_wanted = max(self._jobs_wanted, 1 + min(extra_jobs_max, self._agenda.unexplored))
                    self._changed.notify_all()
        self._is_surveying = False

    def _mention_recovery_options(self, target: Target) -> None:
        """Prints once that a runner other than pytest needs an option for its crashes."""
        settings = self._settings
        has_oracle = bool(settings.recover_command or settings.check_command)
        if self._has_mentioned_recovery or has_oracle or target.is_pytest or not target.command:
            return
        self._has_mentioned_recovery = True
        if CRASH in settings.kinds:
            self._progress.line("Crashes are not explored. Give --recover COMMAND or --check COMMAND to explore them.")

    def _set_unsurveyed_count(self, count: int) -> None:
        self._unsurveyed_count = count

    def _take(self, *, is_first: bool) -> BaselineTask | TrialTask | None:
        """Waits for a task. Returns None if there will be no more."""
        with self._changed:
            while not self._stop_reason and not self._is_over_budget:
                if is_first and self._host_tasks:
                    return self._host_tasks.pop(0)
                if task := self._agenda.take():
                    return task
                has_other_jobs = any(thread.is_alive() for thread in self._threads[1:])
                may_get_host_task = is_first and self._networks.is_enabled and has_other_jobs
                if not self._is_surveying and not self._agenda.has_running_baselines and not may_get_host_task:
                    break
                self._changed.wait(POLL_S)
        return None

    def _leave_to_first_job(self, task: BaselineTask | TrialTask) -> None:
        with self._changed:
            self._host_tasks.append(task)
            self._changed.notify_all()

    def _usual_s(self, task: BaselineTask | TrialTask) -> float | None:
        """Returns the time that a task's test needs alone and without faults, if it is known."""
        if isinstance(task, TrialTask):
            return task.baseline.run.duration_s
        return task.first_run.duration_s + self._longest_setup_s if task.first_run else None

    def _perform(self, job: Job, task: BaselineTask | TrialTask) -> None:
        if isinstance(task, BaselineTask):
            baseline = run_baseline(job, self._settings, task.target, self._usual_s(task))
            with self._changed:
                self._agenda.add_baseline(task, baseline)
                self._progress.failure_without_faults(task.target, baseline.run, " alone")
                self._changed.notify_all()
            return
        start_s = time.monotonic()
        rerun = perform_trial(job, self._settings, task.baseline, task.trial, task.confirmations)
        with self._changed:
            self._agenda.add_rerun(rerun, time.monotonic() - start_s)
            if rerun.is_finding or rerun.requests:
                self._update_totals()
                self._save(self._exploration)
            if rerun.is_finding:
                self._finding_count += 1
                self._progress.finding(rerun)

    def _describe(self) -> str:
        done = len(self._exploration.reruns)
        elapsed = format_elapsed(time.monotonic() - self._start_s)
        if self._stop_reason:
            return "Stopping"
        if self._is_surveying and not done:
            return f"Running the tests without faults ({elapsed})"
        return f"{done} of {done + self._agenda.unexplored} reruns, findings: {self._finding_count} ({elapsed})"

    def _update_totals(self) -> None:
        self._exploration.unexplored = self._agenda.unexplored + self._unsurveyed_count
        self._exploration.duration_s = time.monotonic() - self._start_s

    def _conclude(self) -> Exploration:
        exploration = self._exploration
        self._update_totals()
        reasons = set(exploration.skipped_tests.values())
        has_results = bool(exploration.reruns or exploration.failing_tests)
        has_tests_without_requests = NO_REQUESTS in reasons or NOT_SELECTED in reasons
        if self._stop_reason:
            exploration.stop_reason = self._stop_reason
        elif exploration.unexplored:
            exploration.stop_reason = exploration.stop_reason or BUDGET_USED
        elif not has_results and has_tests_without_requests and not self._settings.only_rule:
            exploration.stop_reason = (
                "the tests send no requests to the cluster; they must use the variables of `orrery env`"
            )
            if NOT_SELECTED in reasons:
                exploration.stop_reason += ", and --test-command must select them"
        return exploration
