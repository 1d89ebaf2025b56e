"""The state of an exploration: what has been learned about each test, and what to run next. It does no I/O."""

from typing import NamedTuple

from orrery.explore.methods import list_omissions, plan_trials
from orrery.explore.observation import Observation, Target
from orrery.explore.planning import is_significant
from orrery.explore.reruns import Baseline
from orrery.explore.results import Exploration, Rerun
from orrery.explore.schedule import Schedule
from orrery.explore.settings import Settings
from orrery.explore.trial import Stage, Trial

FLAKY_SUITE_CONFIRMATIONS = 3
"""The number of times that a failure must repeat after a flaky rerun has shown that the suite can fail by chance."""

FAILS = "it fails without faults"
HANGS = "it hangs without faults"
SKIPPED = "it is skipped, or expected to fail"
NO_REQUESTS = "it sends no requests to the cluster"
NOT_SELECTED = "it sends no requests to the cluster, or --test-command does not select it"
NO_REQUESTS_ALONE = "it sends no requests when it runs alone"
NO_FAULTS = "none of its requests can get the selected faults"
NEEDS_OTHERS = "it passed in the suite, but not alone on a new cluster; it needs other tests, or is flaky"
MISSING = "another process of the runner did not collect it; its name may be random"
FLAKY = "it has failed regardless of the fault; it is flaky, or a killed run has left a file, such as a lock"
_SKIP_REASONS = {"failed": FAILS, "hang": HANGS, "skipped": SKIPPED, "missing": MISSING}
"""The reason to skip a test, by the status of its run in the suite."""
_BASELINE_SKIP_REASONS = {"missing": MISSING, "skipped": SKIPPED}
_OBSTACLES = (NO_REQUESTS_ALONE, NEEDS_OTHERS, MISSING)
"""The reasons to skip a passing test that may have bugs to find."""
_NO_RULE = ""
"""The rule of a baseline task, which injects no fault."""


class BaselineTask(NamedTuple):
    """The task of running a test alone, which precedes its trials."""

    target: Target
    first_run: Observation | None


class TrialTask(NamedTuple):
    """The task of running a trial."""

    baseline: Baseline
    trial: Trial
    confirmations: int

    @property
    def target(self) -> Target:
        return self.baseline.target


class Agenda:
    """The queue of an exploration's tasks.

    A test is first planned from its run in the suite. When one of those trials is due, the test runs alone, and is
    planned again. A budget is thus spent on baselines only for the tests that it reaches.
    """

    def __init__(self, exploration: Exploration, settings: Settings) -> None:
        self._exploration = exploration
        self._settings = settings
        self._schedule = Schedule()
        self._surveyed: dict[str, BaselineTask] = {}
        """The tests whose trials are provisional, each with the baseline task that runs when the first trial is due."""
        self._unplanned: list[BaselineTask] = []
        """The tests that must run alone before anything can be planned for them."""
        self._is_trial_due = False
        """Whether a trial has priority. Unplanned tests alternate with trials, so they cannot use the whole budget."""
        self._baselines: dict[str, Baseline] = {}
        self._confirmations = 1
        """The number of times that a failure must repeat to count as a finding."""
        self._running: dict[tuple[str, str], int] = {}
        """The number of reruns that each task in progress represents, by test and rule."""
        self._waiting_tests: dict[tuple[str, ...], str] = {}
        """The only test that gets each combination of an unlimited wait. It is the first, for stable findings."""

    @property
    def unexplored(self) -> int:
        """The number of planned reruns without a result. A test that is not planned yet counts as one."""
        return len(self._schedule) + len(self._unplanned) + sum(self._running.values())

    @property
    def has_running_baselines(self) -> bool:
        """Whether a task in progress may still add trials."""
        return any(rule == _NO_RULE for _, rule in self._running)

    def add_test(self, target: Target, run: Observation | None) -> None:
        """Records a test's run in the suite. None stands for a passing test whose requests are not known."""
        if run is None:
            self._unplanned.append(BaselineTask(target, None))
        elif run.status == "incomplete" and run.failure is not None:
            self._exploration.command_problem = run.failure.message
        elif run.status != "passed":
            self._skip(target, _SKIP_REASONS[run.status])
        elif run.has_unknown_calls and run.requests:
            self._unplanned.append(BaselineTask(target, run))
        elif trials := self._plan(target, run, None):
            self._surveyed[target.name] = BaselineTask(target, run)
            self._schedule.add(trials, is_provisional=True)
        elif any(map(is_significant, run.requests)):  # The data of an earlier test may have changed its requests.
            self._unplanned.append(BaselineTask(target, run))
        else:
            self._skip(target, NO_FAULTS if run.requests else NO_REQUESTS)

    def take(self) -> BaselineTask | TrialTask | None:
        """Returns the next task, whose result must be passed to `add_baseline` or `add_rerun`."""
        trial = self._schedule.peek()
        if self._unplanned and (trial is None or not self._is_trial_due):
            self._is_trial_due = True
            task = self._unplanned.pop(0)
            self._running[task.target.name, _NO_RULE] = 1
            return task
        if trial is None:
            return None
        if trial.test in self._surveyed:
            provisional_count = self._schedule.remove_test(trial.test)
            self._running[trial.test, _NO_RULE] = provisional_count
            return self._surveyed.pop(trial.test)
        self._is_trial_due = False
        self._schedule.start(trial)
        self._running[trial.test, trial.rule] = 1
        return TrialTask(self._baselines[trial.test], trial, self._confirmations)

    def add_baseline(self, task: BaselineTask, baseline: Baseline) -> None:
        target = task.target
        run = baseline.run
        del self._running[target.name, _NO_RULE]
        if run.status != "passed":
            self._skip(target, _BASELINE_SKIP_REASONS.get(run.status, NEEDS_OTHERS))
        elif not run.requests and task.first_run is not None:
            self._skip(target, NO_REQUESTS_ALONE)
        elif not run.requests:
            self._skip(target, NOT_SELECTED if self._settings.tests_from else NO_REQUESTS)
        elif task.first_run is None:  # A second run reveals the generated names.
            self.add_test(target, run)
        elif trials := self._plan(target, run, task.first_run):
            self._exploration.tests.append(target.name)
            self._baselines[target.name] = baseline
            self._schedule.add(trials)
        elif self._settings.only_rule:
            self._skip(target, f"it has no rerun named {self._settings.only_rule!r}")
        else:
            self._skip(target, NO_FAULTS)

    def add_rerun(self, rerun: Rerun, spent_s: float = 0.0) -> None:
        self._schedule.add_time(rerun.test, spent_s)
        if rerun.is_finding:
            self._schedule.add_finding(rerun.test, rerun.location)
        del self._running[rerun.test, rerun.rule]
        self._exploration.reruns.append(rerun)
        if rerun.outcome == "flaky":
            self._confirmations = FLAKY_SUITE_CONFIRMATIONS
            self._add_omission(rerun.test, FLAKY)
        if rerun.outcome == "not-reached" and rerun.message:
            self._add_omission(rerun.test, rerun.message)

    def _plan(self, target: Target, run: Observation, other: Observation | None) -> list[Trial]:
        for reason in list_omissions(target, run, other, self._settings):
            self._add_omission(target.name, reason)
        trials = []
        for trial in plan_trials(target, run, other, self._settings):
            if trial.stage == Stage.UNLIMITED_WAIT:
                chosen_test = self._waiting_tests.setdefault(trial.combination, trial.test)
                if chosen_test != trial.test:
                    continue
            trials.append(trial)
        return trials

    def _add_omission(self, test: str, reason: str) -> None:
        reasons = self._exploration.incomplete_tests.setdefault(test, [])
        if reason not in reasons:
            reasons.append(reason)

    def _skip(self, target: Target, reason: str) -> None:
        self._exploration.skipped_tests[target.name] = reason
        # The tests that are planned later take over this test's unlimited waits.
        self._waiting_tests = {key: test for key, test in self._waiting_tests.items() if test != target.name}
        if reason in (FAILS, HANGS):
            self._exploration.failing_tests.append(target.name)
        elif reason in _OBSTACLES:
            self._add_omission(target.name, reason)
