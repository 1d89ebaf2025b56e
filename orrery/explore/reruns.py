"""Runs one test alone without faults, and under a trial's rule. It confirms each failure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec

from cluster.deployment.catalog import protocols_with
from cluster.pipeline.faults.rule import DELAY, DROP_RESPONSE, SILENCE, Rule
from cluster.pipeline.log_entry import LogEntry, Role
from cluster.pipeline.outcomes import RECEIVED
from orrery.explore.classification import (
    FAILS_WHEN_DELAYED,
    Verdict,
    classify,
    find_own_timeout_s,
    find_suspect_pause_s,
    has_time_limit,
)
from orrery.explore.command_output import failure_of_command
from orrery.explore.evidence import accumulates, find_faulted_position, has_missed_sender
from orrery.explore.job_cluster import JobCluster
from orrery.explore.names import without_generated_parts
from orrery.explore.observation import Observation, Target
from orrery.explore.planning import format_rule, hints_of, is_significant
from orrery.explore.results import FINDING_OUTCOMES, Rerun
from orrery.explore.settings import Settings
from orrery.explore.trial import Trial

REQUESTS_BEFORE = REQUESTS_AFTER = 50
"""The number of requests around the faulted one that a finding keeps."""
TIMEOUT_S_DEFAULT = 60.0
KNOWN_HANG_FACTOR = 0.25
"""The part of `--hang-after` that suffices for a hang that has occurred before, or that the requests predict."""
SILENCE_FACTOR = 2.5
"""The multiple of `--hang-after` for a silence that can be a finding. It lets an SDK's 60 s timeout elapse."""
SENDER_RETRIES_MAX = 2
"""The number of further runs after a rule has missed the function that it names."""
PAUSE_MARGIN_S_MAX = 1.0
"""The longest time by which a control run's delay exceeds a pause. A deadline in whole seconds varies by as much."""


class Runner(Protocol):
    """The part of `Job` that runs a test."""

    def run(
        self, target: Target, rule: str, limit_s: float, *, forks: bool, is_baseline: bool = False
    ) -> Observation: ...

    @property
    def cluster(self) -> JobCluster: ...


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
    """Returns a trial's result. A finding has repeated `confirmations` times, unless the requests predict it."""
    rule = Rule.parse(trial.rule)
    patience_s = _choose_patience_s(settings, baseline, rule)
    if trial.skipped_s:
        run, verdict = _run_with_skipped_delay(runner, baseline, trial, patience_s)
        # An advance also expires a lock that its holder would renew, so a failure must recur in real time.
        if verdict.outcome in ("tolerated", "surfaced"):
            return _describe_rerun(settings, baseline, rule, run, verdict)
    run = _run(runner, baseline, rule, patience_s)
    verdict = classify(rule, run, baseline.run, has_http_option=settings.has_http_option)
    is_predicted = verdict.outcome == "hang" and _loses_awaited_element(baseline, rule)
    needs_confirmation = verdict.outcome in FINDING_OUTCOMES and not is_predicted
    if needs_confirmation and not _is_confirmed(runner, settings, baseline, rule, verdict, confirmations):
        verdict = verdict._replace(outcome="flaky")
    elif needs_confirmation and _is_caused_by_pause(runner, settings, baseline, rule, run, verdict):
        verdict = verdict._replace(outcome="suspicion", doubt=FAILS_WHEN_DELAYED)
    return _describe_rerun(settings, baseline, rule, run, verdict)


def _run(runner: Runner, baseline: Baseline, rule: Rule, patience_s: float) -> Observation:
    limit_s = baseline.run.duration_s + rule.delay_s + patience_s
    if rule.kind == SILENCE:  # A correct client gives up only after the request's own timeout.
        limit_s += find_own_timeout_s(rule, baseline.run)
    run = runner.run(baseline.target, rule.text, limit_s, forks=baseline.forks)
    for _ in range(SENDER_RETRIES_MAX):
        if has_missed_sender(rule, run):
            run = runner.run(baseline.target, rule.text, limit_s, forks=baseline.forks)
    if run.status == "hang":  # The end of the rule releases a waiting client, whose next requests are no retries.
        run.requests = [entry for entry in run.requests if entry.time <= run.ended]
    return run


def _choose_patience_s(settings: Settings, baseline: Baseline, rule: Rule) -> float:
    """Returns the time by which a run may exceed its normal time and the delay, before it counts as a hang."""
    if _loses_awaited_element(baseline, rule):
        return settings.hang_after_s * KNOWN_HANG_FACTOR
    may_time_out_late = rule.pattern.protocol not in protocols_with("short-timeouts")
    if rule.kind == SILENCE and may_time_out_late and has_time_limit(rule, baseline.run):
        return settings.hang_after_s * SILENCE_FACTOR
    return settings.hang_after_s


def _loses_awaited_element(baseline: Baseline, rule: Rule) -> bool:
    """Returns whether the rule drops the response to a blocking pop without a timeout, so that its retry blocks."""
    position = find_faulted_position(rule, baseline.run)
    if position is None or rule.kind != DROP_RESPONSE:
        return False
    entry = baseline.run.requests[position]
    return hints_of(entry).role == Role.POP and hints_of(entry).block_s == 0 and accumulates(entry)


def _run_with_skipped_delay(
    runner: Runner, baseline: Baseline, trial: Trial, patience_s: float
) -> tuple[Observation, Verdict]:
    """Runs a trial with a shorter delay, during which the cluster's clock advances by the rest, if it can."""
    fault, _, _ = trial.rule.rpartition("=")
    short_rule = Rule.parse(f"{fault}={trial.delay_s - trial.skipped_s:g}s")
    runner.cluster.advance_at_hit_s = trial.skipped_s
    try:
        run = _run(runner, baseline, short_rule, patience_s)
        has_advanced = not runner.cluster.advance_at_hit_s
    finally:
        runner.cluster.advance_at_hit_s = 0.0
    if not has_advanced:
        return run, Verdict("not-reached")
    return run, classify(short_rule, run, baseline.run, trial.skipped_s)


def _is_confirmed(
    runner: Runner, settings: Settings, baseline: Baseline, rule: Rule, verdict: Verdict, confirmations: int
) -> bool:
    """Returns whether the test passes without the rule, and then repeats the outcome with it `confirmations` times."""
    # A write that was applied twice is a defect even if the test has also begun to fail for another reason.
    if not verdict.was_applied_twice:
        limit_s = baseline.run.duration_s + settings.hang_after_s
        without_rule = runner.run(baseline.target, "", limit_s, forks=baseline.forks)
        if without_rule.status != "passed":
            return False
    patience_s = settings.hang_after_s
    if verdict.outcome == "hang":
        patience_s *= KNOWN_HANG_FACTOR
    for _ in range(confirmations):
        repeat = _run(runner, baseline, rule, patience_s)
        repeated = classify(rule, repeat, baseline.run, has_http_option=settings.has_http_option)
        if repeated.outcome != verdict.outcome:
            return False
    return True


def _is_caused_by_pause(
    runner: Runner, settings: Settings, baseline: Baseline, rule: Rule, run: Observation, verdict: Verdict
) -> bool:
    """Returns whether a control run, in which the request is only late, fails as the run with the retry does."""
    control_rule = _make_control_rule(baseline, rule, run)
    if control_rule is None:
        return False
    control = _run(runner, baseline, control_rule, settings.hang_after_s * KNOWN_HANG_FACTOR)
    if not control.hits or control.status != run.status or control.failure is None:
        return False
    if classify(control_rule, control, baseline.run).was_retried:
        return False  # The delay has exceeded the client's timeout, so this run has a repeated request too.
    assert run.failure is not None
    if control.failure.location != run.failure.location:
        return False
    if not verdict.was_applied_twice:
        return True
    # One assertion can fail because a value is doubled in one run, and because it has expired in the other.
    return without_generated_parts(control.failure.message) == without_generated_parts(run.failure.message)


def _make_control_rule(baseline: Baseline, rule: Rule, run: Observation) -> Rule | None:
    """Returns a rule that delays the faulted request beyond the time of its retry, or None if no pause is suspect."""
    pause_s = find_suspect_pause_s(rule, run, baseline.run)
    position = find_faulted_position(rule, baseline.run)
    if not pause_s or position is None or DELAY not in hints_of(baseline.run.requests[position]).kinds:
        return None
    margin_s = min(pause_s, PAUSE_MARGIN_S_MAX)
    delay_s = round(pause_s + margin_s, 2)
    return Rule.parse(format_rule(baseline.run, position, rule.pattern.resource, DELAY, delay_s, rule.sender))


def _describe_rerun(settings: Settings, baseline: Baseline, rule: Rule, run: Observation, verdict: Verdict) -> Rerun:
    rerun = Rerun(
        test=baseline.target.name,
        rule=rule.text,
        outcome=verdict.outcome,
        replay=replay_words(settings.cluster_options, baseline.target, rule.text),
        duration_s=run.duration_s,
        was_retried=verdict.was_retried,
        was_applied_twice=verdict.was_applied_twice,
        waits_without_limit=verdict.waits_without_limit,
        has_lost_thread=verdict.has_lost_thread,
        doubt=verdict.doubt,
    )
    # Only an exploration finds the function's connection, or starts the compose project.
    if rule.sender or settings.is_in_container:
        options = [*cluster_words(settings.cluster_options), "--faults", rule.kind, "--only", rule.text]
        rerun.replay = ["orrery", "explore", *options, "--", *baseline.target.command]
    position = find_faulted_position(rule, baseline.run)
    if position is not None and (caller := baseline.run.callers.get(position)):
        rerun.function = caller.function
        rerun.function_location = caller.location
    is_reported = rerun.is_finding or rerun.is_warning or rerun.outcome == "suspicion"
    if failure := run.failure:
        if run.exit_message:
            failure = failure_of_command(run.output, run.exit_message, baseline.run.output)
        rerun.message = failure.message
        rerun.location = failure.location
        rerun.output = failure.output if is_reported else ""
    elif rerun.is_finding:
        rerun.message = "the test passes, but the server got the request twice without an idempotency key"
    if verdict.outcome == "not-reached" and rule.sender:  # The agenda lists this message as an omission.
        rerun.message = f"{rule.sender} did not get the fault that was meant for it"
    if is_reported:
        rerun.requests = requests_around_fault(run.requests)
    return rerun


def replay_words(options: Mapping[str, Any], target: Target, rule: str) -> list[str]:
    """Returns the `orrery run` command that repeats a rerun on the same kind of cluster."""
    selection = [f"--test={target.name}"] if target.needs_selection else []
    return ["orrery", "run", *cluster_words(options), "--fault", rule, *selection, "--", *target.command]


def cluster_words(options: Mapping[str, Any]) -> list[str]:
    """Returns the command-line options that describe the same kind of cluster."""
    words = []
    for name in ("container", "services", "profile", "ports", "port_base", "host"):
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
    return is_write or bool(entry.fault) or is_significant(entry)


def _at_time_of_event(entry: LogEntry) -> LogEntry:
    """Moves the end of a stream or blocking call, which is logged with the time of its start, to its own time."""
    if not entry.ends_stream or entry.fault:
        return entry
    return msgspec.structs.replace(entry, time=entry.time + entry.duration_s, duration_s=0.0)


def requests_around_fault(requests: Sequence[LogEntry]) -> list[LogEntry]:
    """Returns the requests for a report, without their messages, which could quote a value."""
    shown = [_at_time_of_event(entry) for entry in requests if _is_worth_showing(entry)]
    shown.sort(key=lambda entry: entry.time)
    fault_position = next((position for position, entry in enumerate(shown) if entry.fault), 0)
    nearby = shown[max(0, fault_position - REQUESTS_BEFORE) : fault_position + REQUESTS_AFTER + 1]
    return [msgspec.structs.replace(entry, message="") for entry in nearby]
