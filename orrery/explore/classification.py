"""Classifies one run of a test under a rule. docs/explore.md gives the reason for each case."""

import re
from collections.abc import Callable, Sequence
from typing import NamedTuple

from cluster.pipeline.faults.rule import DELAY_KINDS, PARTIAL, Rule
from cluster.pipeline.log_entry import LogEntry
from cluster.pipeline.outcomes import REJECTED
from orrery.explore.command_output import without_application_log
from orrery.explore.error_matching import is_caused_by_fault, mentions_error_of, mentions_fault
from orrery.explore.fallback import is_logged_fallback
from orrery.explore.observation import Failure, Observation
from orrery.explore.planning import (
    find_matches,
    hints_of,
    is_applied_write,
    is_attempted_write,
    is_same_request,
    outlasts_expiry,
)
from orrery.explore.results import RunOutcome

CLOCK_MARGIN_S = 0.05

_ELAPSED_TIME = re.compile(r"(?i)elapsed|duration|\btook\b|monotonic|perf_counter|\btime\(\)|total_seconds|\bp?ttl\(")


class Verdict(NamedTuple):
    """The outcome of one run. A finding still needs its confirmation."""

    outcome: RunOutcome
    was_retried: bool = False
    was_applied_twice: bool = False


def classify(rule: Rule, run: Observation, baseline: Observation) -> Verdict:
    """Returns the verdict for a run under `rule`. `baseline` is a run of the same test without faults."""
    if not run.hits:
        return Verdict("flaky" if run.status in ("failed", "hang") else "not-reached")
    faulted = next((entry for entry in run.requests if entry.fault), None)
    was_retried = False
    was_applied_twice = False
    if faulted is not None:
        repeats = _find_repeats(rule, faulted, run.requests, baseline.requests)
        was_retried = bool(repeats)
        if rule.kind != PARTIAL:  # The log does not show which entries of a batch were repeated.
            was_applied_twice = _accumulates(faulted) and any(map(_accumulates, repeats))
    return Verdict(_outcome(rule, run, baseline, faulted, was_retried), was_retried, was_applied_twice)


def _accumulates(entry: LogEntry) -> bool:
    """Returns whether a request was applied, and a repetition would add to its effect."""
    return hints_of(entry).is_applied and not hints_of(entry).is_idempotent


def _outcome(
    rule: Rule, run: Observation, baseline: Observation, faulted: LogEntry | None, was_retried: bool
) -> RunOutcome:
    failure = run.failure
    if failure is None:
        return "tolerated"
    if any(is_caused_by_fault(error, rule.kind, faulted) for error in run.thread_errors):
        return "surfaced"
    if run.status == "hang":
        is_late = rule.kind in DELAY_KINDS and faulted is not None and _has_missed_event(rule, run, faulted)
        return "surfaced" if is_late and not was_retried else "hang"
    if _has_surfaced(rule, failure, run, baseline, faulted):
        return "surfaced"
    if failure.phase == "teardown" and not _is_assertion(failure):
        return "tolerated"  # The test's checks have passed, and a fixture cannot clean up the unusual state.
    if failure.is_about_logs:
        return "tolerated"  # A correct retry may log another message.
    if faulted is not None and is_logged_fallback(rule, run, baseline, run.requests.index(faulted)):
        return "surfaced"
    if rule.kind in DELAY_KINDS and _depends_on_time(rule, failure, run, faulted, was_retried):
        return "surfaced"
    return "wrong-result"


def _has_surfaced(
    rule: Rule, failure: Failure, run: Observation, baseline: Observation, faulted: LogEntry | None
) -> bool:
    """Returns whether the failure reports the injected fault, rather than a wrong result."""
    if not failure.errors:
        baseline_lines = set(baseline.output.splitlines())
        output = "\n".join(line for line in run.output.splitlines() if line not in baseline_lines)
        if faulted is not None and is_attempted_write(faulted):  # Logging a failed write does not handle it.
            output = without_application_log(output)
        return mentions_fault(output, rule.kind, faulted)
    # A retry inside an `except` block has the transport error as its context, but its own rejection is the result.
    raised = failure.errors[0]
    if faulted is not None and not is_caused_by_fault(raised, rule.kind, faulted):
        for entry in run.requests:
            is_later_rejection = entry.time > faulted.time and entry.outcome == REJECTED
            if is_later_rejection and _is_retry(entry, faulted) and mentions_error_of(raised.message, entry):
                return False
    return any(is_caused_by_fault(error, rule.kind, faulted) for error in failure.errors)


def _is_retry(entry: LogEntry, faulted: LogEntry) -> bool:
    """Returns whether a later request repeats the faulted one, or a write of the transaction that it has committed."""
    if faulted.operation == "COMMIT" and not set(entry.resources).isdisjoint(faulted.resources):
        return is_attempted_write(entry)
    return is_same_request(entry, faulted)


def _is_assertion(failure: Failure) -> bool:
    if not failure.errors:
        return False
    types = failure.errors[0].types
    return "AssertionError" in types or "Failed" in types


def _depends_on_time(
    rule: Rule, failure: Failure, run: Observation, faulted: LogEntry | None, was_retried: bool
) -> bool:
    """Returns whether the test has failed only because it assumes that requests are fast."""
    if faulted is None or _ELAPSED_TIME.search(failure.source):
        return True
    if run.ended < faulted.time + rule.delay_s - CLOCK_MARGIN_S:
        return not was_retried  # The test has not waited for the request.
    during = _list_during_delay(rule, run, faulted)
    if was_retried and any(is_same_request(entry, faulted) for entry in during):
        return False
    # Without a race, the fault was a mere pause, in which a key may have expired or a test may have stopped waiting.
    return not _is_race(rule, run, faulted, during)


def _has_missed_event(rule: Rule, run: Observation, faulted: LogEntry) -> bool:
    """Returns whether a client has waited out a delay, during which an unrelated write arrived, such as a message
    that the test publishes after a fixed sleep.
    """
    delay_end = faulted.time + rule.delay_s - CLOCK_MARGIN_S
    during = _list_during_delay(rule, run, faulted)
    has_waited = any(entry.connection == faulted.connection and entry.time > delay_end for entry in run.requests)
    return has_waited and any(map(is_applied_write, during)) and not _is_race(rule, run, faulted, during)


def _list_during_delay(rule: Rule, run: Observation, faulted: LogEntry) -> list[LogEntry]:
    start = faulted.time + CLOCK_MARGIN_S
    end = faulted.time + rule.delay_s - CLOCK_MARGIN_S
    return [entry for entry in run.requests if start < entry.time < end and hints_of(entry).worthwhile_kinds]


def _is_race(rule: Rule, run: Observation, faulted: LogEntry, during: Sequence[LogEntry]) -> bool:
    """Returns whether the requests during a delay include a write, and one for a delayed or an expired resource."""
    contested = set(faulted.resources)
    for entry in run.requests:
        if entry.time <= faulted.time and outlasts_expiry([entry], rule.delay_s):
            contested.update(entry.resources)
    has_conflict = any(_may_access(entry, contested) for entry in during)
    return has_conflict and any(map(is_applied_write, during))


def _may_access(entry: LogEntry, resources: set[str]) -> bool:
    """Returns whether a request may access one of `resources`. If either side names no resource, it may."""
    if not resources or not entry.resources:
        return True
    return not resources.isdisjoint(entry.resources)


def _find_repeats(
    rule: Rule, faulted: LogEntry, requests: Sequence[LogEntry], usual: Sequence[LogEntry]
) -> list[LogEntry]:
    """Returns the later requests that equal the faulted one, unless the test also sends as many without faults."""
    position = next(position for position, entry in enumerate(requests) if entry is faulted)
    later = [entry for entry in requests[position + 1 :] if is_same_request(entry, faulted)]
    matches = find_matches(rule.pattern, rule.kind, requests)
    usual_matches = find_matches(rule.pattern, rule.kind, usual)
    if len(matches) > len(usual_matches):
        return later
    # The test may have failed before it sent all of its usual requests.
    if 0 < rule.nth <= len(usual_matches):
        usual_position = usual_matches[rule.nth - 1]
        # Reads may precede a retry: those of another thread, or of a transaction that starts again.
        for ends_search in (_is_worth_faulting, is_applied_write):
            if _count_repeats(requests, position, ends_search) > _count_repeats(usual, usual_position, ends_search):
                return later
    return []


def _is_worth_faulting(entry: LogEntry) -> bool:
    return bool(hints_of(entry).worthwhile_kinds)


def _count_repeats(requests: Sequence[LogEntry], position: int, ends_search: Callable[[LogEntry], object]) -> int:
    """Returns the number of a request's repetitions before the first other request for which `ends_search` is true."""
    count = 0
    for entry in requests[position + 1 :]:
        if is_same_request(entry, requests[position]):
            count += 1
        elif ends_search(entry):
            break
    return count
