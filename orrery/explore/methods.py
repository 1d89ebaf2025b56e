"""Selects the planner and the runner of each method."""

from cluster.pipeline.faults.rule import KINDS
from orrery.explore.interruptions.planning import (
    CRASH,
    INTERRUPT,
    RACE,
    CallTrial,
    list_unexplored_calls,
    plan_interruptions,
)
from orrery.explore.interruptions.reruns import run_interruption
from orrery.explore.job import Job
from orrery.explore.job_cluster import REQUESTS_MAX
from orrery.explore.observation import Observation, Target
from orrery.explore.planning import RESOURCES_PER_OPERATION_MAX, list_truncated_operations, plan
from orrery.explore.recovery import plan_kills, run_kill
from orrery.explore.reruns import Baseline, run_trial
from orrery.explore.results import Rerun
from orrery.explore.settings import Settings
from orrery.explore.trial import Trial

DEFAULT_FAULTS = (*KINDS, CRASH, INTERRUPT)
FAULTS = (*DEFAULT_FAULTS, RACE)
"""The names that `--faults` accepts."""


def plan_trials(target: Target, run: Observation, other: Observation | None, settings: Settings) -> list[Trial]:
    """Returns the trials that the settings select. `other` is another run of the test, if there is one."""
    trials = plan(target.name, run, other, settings.kinds)
    trials += plan_kills(target.name, run, other, settings)
    trials += plan_interruptions(target.name, run, settings)
    if settings.only_rule and other is not None:  # A rule's pattern is known only after a second run.
        return [trial for trial in trials if trial.rule == settings.only_rule]
    return trials


def list_omissions(target: Target, run: Observation, other: Observation | None, settings: Settings) -> list[str]:
    """Returns the reasons that a test's trials cover less than the settings ask for."""
    if settings.only_rule:
        return []
    reasons = list_unexplored_calls(run, settings)
    if len(run.requests) >= REQUESTS_MAX:
        reasons.append(f"only its first {REQUESTS_MAX:,} requests were recorded")
    elif run.has_lost_requests:
        reasons.append("it sends requests faster than the request log can be read")
    if other is not None:  # Without it, generated names count as distinct resources.
        operations = ", ".join(list_truncated_operations(run, other))
        if operations:
            reasons.append(f"only {RESOURCES_PER_OPERATION_MAX} of its distinct {operations} requests get faults")
    if settings.explores_races and run.requests and not target.is_pytest:
        reasons.append("races are explored only under pytest")
    return reasons


def perform_trial(job: Job, settings: Settings, baseline: Baseline, trial: Trial, confirmations: int) -> Rerun:
    """Runs a trial by its method."""
    if trial.method == "kill":
        return run_kill(job, settings, baseline, trial, confirmations)
    if isinstance(trial, CallTrial):
        return run_interruption(job, settings, baseline, trial, confirmations)
    return run_trial(job, settings, baseline, trial, confirmations)
