"""Runs one test alone without faults, and under a trial's rule. It confirms each failure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec

from cluster.pipeline.faults.rule import Rule
from cluster.pipeline.log_entry import LogEntry
from cluster.pipeline.outcomes import RECEIVED
from orrery.explore.classification import classify
from orrery.explore.command_output import failure_of_command
from orrery.explore.control import choose_control, is_explained_by_pause
from orrery.explore.observation import Observation, Target
from orrery.explore.planning import hints_of
from orrery.explore.results import FINDING_OUTCOMES, Rerun
from orrery.explore.settings import Settings
from orrery.explore.trial import Trial

REQUESTS_BEFORE = REQUESTS_AFTER = 50
"""The number of requests around the faulted one that a finding keeps."""
TIMEOUT_S_DEFAULT = 60.0


class Runner(Protocol):
    """The part of `Job` that runs a test."""

    def run(
        self, target: Target, rule: str, limit_s: float, *, forks: bool, is_baseline: bool = False
    ) -> Observation: ...


@dataclass(frozen=True, slots=True)
class Baseline:
    """A test's run without faults, from the same starting state as its reruns."""

    target: Target
    run: Observation
    forks: bool


def run_baseline(runner: Runner, settings: Settings, target: Target, usual_s: float | None) -> Baseline:
    """Runs a test alone. If it fails in a fork, it gets a new process, which repeats the effects of its imports."""
    limit_s = settings.baseline_s_max if usual_s is None else 2 * usual_s + settings.hang_after_s
    run = runner.run(target, "", limit_s, forks=True, is_baseline=True)
    if run.status in ("passed", "skipped") or not target.is_pytest:
        return Baseline(target, run, forks=True)
    return Baseline(target, runner.run(target, "", limit_s, forks=False, is_baseline=True), forks=False)


def run_trial(runner: Runner, settings: Settings, baseline: Baseline, trial: Trial, confirmations: int = 1) -> Rerun:
    """Returns a trial's result. A finding has passed without the rule, and has repeated `confirmations` times."""
    target = baseline.target
    rule = Rule.parse(trial.rule)
    limit_s = baseline.run.duration_s + trial.delay_s + settings.hang_after_s
    run = runner.run(target, trial.rule, limit_s, forks=baseline.forks)
    verdict = classify(rule, run, baseline.run)
    control_rule = choose_control(rule, run) if verdict.outcome in FINDING_OUTCOMES else None
    if control_rule:
        control = runner.run(target, control_rule.text, limit_s + control_rule.delay_s, forks=baseline.forks)
        if is_explained_by_pause(control_rule, control, run, baseline.run):
            verdict = verdict._replace(outcome="surfaced")
    is_failure = verdict.outcome in FINDING_OUTCOMES
    if is_failure and not _is_confirmed(runner, baseline, trial, verdict.outcome, limit_s, confirmations):
        verdict = verdict._replace(outcome="flaky")
    rerun = Rerun(
        test=target.name,
        rule=trial.rule,
        outcome=verdict.outcome,
        replay=replay_words(settings.cluster_options, target, trial.rule),
        duration_s=run.duration_s,
        was_retried=verdict.was_retried,
        was_applied_twice=verdict.was_applied_twice,
    )
    if failure := run.failure:
        if run.exit_message:
            failure = failure_of_command(run.output, run.exit_message, baseline.run.output)
        rerun.message = failure.message
        rerun.location = failure.location
        rerun.output = failure.output if rerun.is_finding else ""
    if rerun.is_finding or (rerun.was_applied_twice and rerun.outcome == "tolerated"):
        rerun.requests = _requests_around_fault(run.requests)
    return rerun


def _is_confirmed(
    runner: Runner, baseline: Baseline, trial: Trial, outcome: str, limit_s: float, confirmations: int
) -> bool:
    """Returns whether the test passes without the rule, and then repeats `outcome` with it `confirmations` times."""
    without_rule = runner.run(baseline.target, "", limit_s, forks=baseline.forks)
    if without_rule.status != "passed":
        return False
    rule = Rule.parse(trial.rule)
    for _ in range(confirmations):
        repeat = runner.run(baseline.target, trial.rule, limit_s, forks=baseline.forks)
        if classify(rule, repeat, baseline.run).outcome != outcome:
            return False
    return True


def replay_words(options: Mapping[str, Any], target: Target, rule: str) -> list[str]:
    """Returns the `orrery run` command that repeats a rerun on the same kind of cluster."""
    selection = [f"--test={target.name}"] if target.needs_selection else []
    return ["orrery", "run", *cluster_words(options), "--fault", rule, *selection, "--", *target.command]


def cluster_words(options: Mapping[str, Any]) -> list[str]:
    """Returns the command-line options that describe the same kind of cluster."""
    words = []
    for name in ("services", "profile", "ports", "port_base", "host"):
        if options.get(name) is not None:
            words += [f"--{name.replace('_', '-')}", str(options[name])]
    words += [f"--{name}" for name in ("dev", "secure", "users", "insecure", "http") if options.get(name)]
    if options.get("dev") is False:
        words.append("--no-dev")
    if options.get("timeout", TIMEOUT_S_DEFAULT) != TIMEOUT_S_DEFAULT:
        words += ["--timeout", f"{options['timeout']:g}"]
    for setting in options.get("settings", ()):
        words += ["--set", setting]
    return words


def _is_worth_showing(entry: LogEntry) -> bool:
    """Returns False for a handshake, a heartbeat, or a command that is only queued for a transaction."""
    is_write = entry.access == "write" and entry.outcome != RECEIVED
    return is_write or bool(entry.fault or hints_of(entry).worthwhile_kinds)


def _at_time_of_event(entry: LogEntry) -> LogEntry:
    """Moves the end of a stream or blocking call, which is logged with the time of its start, to its own time."""
    if not entry.ends_stream or entry.fault:
        return entry
    return msgspec.structs.replace(entry, time=entry.time + entry.duration_s, duration_s=0.0)


def _requests_around_fault(requests: Sequence[LogEntry]) -> list[LogEntry]:
    """Returns the requests for a report, without their messages, which could quote a value."""
    shown = [_at_time_of_event(entry) for entry in requests if _is_worth_showing(entry)]
    shown.sort(key=lambda entry: entry.time)
    fault_position = next((position for position, entry in enumerate(shown) if entry.fault), 0)
    nearby = shown[max(0, fault_position - REQUESTS_BEFORE) : fault_position + REQUESTS_AFTER + 1]
    return [msgspec.structs.replace(entry, message="") for entry in nearby]
