"""Classifies one run of a test under a rule.

A failure is a finding only if the requests show one of these kinds of evidence:

- The client has repeated an applied write.
- A lost response had the only copy of an element.
- A request has failed, the application has continued without it, and no worker can repair the result.
- The application has mishandled a valid response, such as a partial one, or a race with a slow request.

Any other failure is a suspicion, unless it is the fault itself.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from cluster.pipeline.faults.rule import DELAY_KINDS, OUTAGE, SILENCE, Rule
from cluster.pipeline.log_entry import Role
from orrery.explore.command_output import reports_failed_assertion
from orrery.explore.error_matching import is_caused_by_fault, mentions_error_of, mentions_fault
from orrery.explore.evidence import (
    Evidence,
    accumulates,
    find_faulted_position,
    has_missed_sender,
)
from orrery.explore.interruptions.points import find_positions
from orrery.explore.observation import ErrorText, Failure, Observation
from orrery.explore.planning import (
    DELAY_S_MAX,
    FAILURE_KINDS,
    LONG_EXPIRY_S_MAX,
    UNLIMITED_KINDS,
    hints_of,
    is_attempted_write,
    is_same_request,
    outlasts_expiry,
)
from orrery.explore.polls import POLLS_MIN, has_worker
from orrery.explore.results import FINDING_OUTCOMES, RunOutcome

PAUSE_S_MIN = 0.1
"""The shortest pause before a retry that can upset a test's timing."""

NOT_IN_LOG = "the faulted request is missing from the request log"
NO_ASSERTION = "no assertion has failed, and no write was applied twice"
LOGGED = "the application has logged the error, and may have taken a fallback"
PAUSED = "the test may only assume that the client does not pause before a retry"
FAILS_WHEN_DELAYED = "a plain delay instead of the pause before the retry makes the test fail in the same way"
NOT_AWAITED = "a worker may complete the work after the test has ended"
CLAIMED = (
    "the request is a worker's poll. A job that it has claimed stays claimed, and most queues recover such a job after"
    " a timeout that the test does not await. Check that this queue does"
)
RECOVERED = "the failed request has changed nothing, and an equal request has succeeded later"
EXPIRY_PENDING = "the request has started a timeout that had not elapsed"
MAY_HAVE_SURFACED = "the error or the delay may have reached the test"
DELETED_TWICE = "the key is deleted as intended, and only the retry's count of deleted keys differs"
UNKNOWN_HANG = "the requests do not explain the hang"

_ELAPSED_TIME = re.compile(r"(?i)elapsed|duration|\btook\b|monotonic|perf_counter|\btime\(\)|total_seconds")


class Verdict(NamedTuple):
    """The outcome of one run, with the fields of `Rerun`. A finding still needs its confirmation."""

    outcome: RunOutcome
    was_retried: bool = False
    was_applied_twice: bool = False
    waits_without_limit: bool = False
    doubt: str = ""
    has_lost_thread: bool = False


def classify(
    rule: Rule, run: Observation, baseline: Observation, skipped_s: float = 0.0, *, has_http_option: bool = False
) -> Verdict:
    """Returns the verdict for a run under `rule`. `baseline` is a run of the same test without faults."""
    if not run.hits:
        return Verdict("flaky" if run.status in ("failed", "hang") else "not-reached")
    if has_missed_sender(rule, run):
        return Verdict("not-reached")
    faulted = next((entry for entry in run.requests if entry.fault), None)
    if faulted is None:
        return Verdict("tolerated") if run.failure is None else Verdict("suspicion", doubt=NOT_IN_LOG)
    evidence = Evidence(rule, run, baseline, faulted, skipped_s)
    verdict = _judge(evidence)
    if verdict.outcome in FINDING_OUTCOMES and not verdict.waits_without_limit and _may_have_surfaced(evidence):
        verdict = Verdict("suspicion", doubt=MAY_HAVE_SURFACED)
    if has_http_option and run.failure is None and _repeats_http_write(evidence):
        verdict = Verdict("wrong-result")
    return verdict._replace(was_retried=evidence.was_retried, was_applied_twice=evidence.was_applied_twice)


def find_suspect_pause_s(rule: Rule, run: Observation, baseline: Observation) -> float:
    """Returns the length of a pause before a retry if it can be the cause of a run's failure, or else 0."""
    faulted = next((entry for entry in run.requests if entry.fault), None)
    if faulted is None or run.failure is None or rule.kind in UNLIMITED_KINDS:
        return 0.0
    evidence = Evidence(rule, run, baseline, faulted, skipped_s=0.0)
    if evidence.is_lost_element or evidence.pause_s < PAUSE_S_MIN:
        return 0.0
    return evidence.pause_s


def has_time_limit(rule: Rule, baseline: Observation) -> bool:
    """Returns whether the test, or the request that gets the fault, states how long the wait may take."""
    return bool(find_own_timeout_s(rule, baseline)) or baseline.limits_duration


def find_own_timeout_s(rule: Rule, baseline: Observation) -> float:
    """Returns the timeout of the blocking read that gets the fault, or 0 if it has none that a rerun can wait for."""
    position = find_faulted_position(rule, baseline)
    if position is None:
        return 0.0
    timeout_s = hints_of(baseline.requests[position]).block_s or 0.0
    return timeout_s if timeout_s <= LONG_EXPIRY_S_MAX else 0.0


def _repeats_http_write(evidence: Evidence) -> bool:
    """Returns whether a delivered POST or PATCH without an idempotency key was repeated (RFC 9110, 9.2.2)."""
    if evidence.faulted.protocol != "http" or not evidence.was_applied_twice:
        return False
    usual_count = sum(is_same_request(entry, evidence.usual) for entry in evidence.baseline.requests)
    return usual_count < POLLS_MIN  # The number of a loop's requests can vary without a retry.


def _judge(evidence: Evidence) -> Verdict:
    failure = evidence.run.failure
    if failure is None:
        return Verdict("tolerated")
    if failure.phase == "setup":
        return Verdict("surfaced")  # The test has not run, so it has checked nothing.
    if _includes_fault(evidence, evidence.run.thread_errors):
        return Verdict("surfaced")
    if _includes_fault(evidence, evidence.run.application_thread_errors):
        # No caller gets the error of a thread that the application has started.
        return Verdict("hang", has_lost_thread=True) if evidence.run.status == "hang" else Verdict("surfaced")
    if evidence.run.status == "hang":
        return _judge_hang(evidence)
    if _has_surfaced(evidence, failure):
        return Verdict("surfaced")
    if failure.phase == "teardown" and not _is_assertion(failure):
        return Verdict("tolerated")  # The test's checks have passed, and a fixture cannot clean up the unusual state.
    if failure.is_about_logs:
        return Verdict("tolerated")  # A correct retry may log another message.
    is_delay = evidence.rule.kind in DELAY_KINDS
    if is_delay and _measures_time(failure) and not evidence.was_retried:
        return Verdict("wrong-result")  # The test limits its duration, and the client has no timeout within it.
    is_slow = is_delay or evidence.rule.kind == SILENCE
    if is_slow and not evidence.has_race:
        return Verdict("surfaced")  # The test only assumes that requests are fast.
    doubt = _find_doubt(evidence, failure)
    return Verdict("suspicion", doubt=doubt) if doubt else Verdict("wrong-result")


def _judge_hang(evidence: Evidence) -> Verdict:
    rule = evidence.rule
    if rule.kind in UNLIMITED_KINDS and evidence.is_still_waiting:
        if rule.kind == OUTAGE and has_worker(evidence.baseline):
            return Verdict("surfaced")  # A worker is meant to outlast an outage.
        outcome: RunOutcome = "hang" if has_time_limit(rule, evidence.baseline) else "tolerated"
        return Verdict(outcome, waits_without_limit=True)
    doubt = _find_doubt_about_hang(evidence)
    return Verdict("suspicion", doubt=doubt) if doubt else Verdict("hang")


def _find_doubt(evidence: Evidence, failure: Failure) -> str:
    """Returns the reason that a failed run is only a suspicion, or an empty string for a finding."""
    if _measures_time(failure) and evidence.pause_s >= PAUSE_S_MIN:
        return PAUSED
    if evidence.was_applied_twice or evidence.rejected_retries:
        return ""
    if evidence.is_lost_claim:
        return CLAIMED
    if evidence.has_repeated_applied_write:
        return _find_doubt_about_repetition(evidence)
    if not _is_assertion(failure):
        return NO_ASSERTION
    if evidence.rule.kind not in FAILURE_KINDS:
        return ""
    if evidence.has_recovered:
        is_harmful = evidence.has_retry_changed_writes and not _depends_on_worker(evidence)
        return "" if is_harmful else RECOVERED
    if _may_be_fallback(evidence, failure):
        return LOGGED
    return NOT_AWAITED if _may_be_completed_later(evidence) else ""


def _find_doubt_about_hang(evidence: Evidence) -> str:
    """Returns the reason that a hang is only a suspicion, or an empty string if its cause is known."""
    faulted = evidence.faulted
    if evidence.is_lost_claim:
        return CLAIMED
    if hints_of(faulted).expiry_s > evidence.run.ended - faulted.time:
        return EXPIRY_PENDING
    if evidence.was_applied_twice:
        return ""
    if evidence.rule.kind in DELAY_KINDS:
        return "" if evidence.has_race else UNKNOWN_HANG
    if evidence.has_repeated_applied_write:
        return _find_doubt_about_repetition(evidence)
    if evidence.has_recovered:
        return UNKNOWN_HANG
    is_lost = evidence.rule.kind in FAILURE_KINDS
    return NOT_AWAITED if is_lost and _may_be_completed_later(evidence) else ""


def _find_doubt_about_repetition(evidence: Evidence) -> str:
    """Returns the reason that a retry may be harmless although it has met its first attempt, or an empty string."""
    if _is_upset_by_pause(evidence):
        return PAUSED
    return DELETED_TWICE if hints_of(evidence.faulted).role == Role.DELETE else ""


def _has_surfaced(evidence: Evidence, failure: Failure) -> bool:
    """Returns whether the failure reports the injected fault, rather than a wrong result."""
    kind = evidence.rule.kind
    if not failure.errors:
        text = failure.message if _is_assertion(failure) else evidence.new_output
        return mentions_fault(text, kind, evidence.faulted)
    raised = failure.errors[0]
    if is_caused_by_fault(raised, kind, evidence.faulted):
        return True
    # A retry inside an `except` block has the transport error as its context, but its own rejection is the result.
    if any(mentions_error_of(raised.message, retry) for retry in evidence.rejected_retries):
        return False
    return _includes_fault(evidence, failure.errors)


def _includes_fault(evidence: Evidence, errors: Iterable[ErrorText]) -> bool:
    return any(is_caused_by_fault(error, evidence.rule.kind, evidence.faulted) for error in errors)


def _may_have_surfaced(evidence: Evidence) -> bool:
    """Returns whether the runner's report cannot exclude that the test has caught the error, or needs fast requests."""
    if not evidence.run.hides_handled_errors or evidence.was_applied_twice or evidence.rejected_retries:
        return False
    if evidence.rule.kind in FAILURE_KINDS:
        return not evidence.may_have_repeated_applied_write
    return evidence.rule.kind in DELAY_KINDS


def _may_be_fallback(evidence: Evidence, failure: Failure) -> bool:
    """Returns whether the application has logged the failure of a request that it may not need."""
    if evidence.is_half_done or evidence.is_lost_element:
        return False
    is_dispensable = not is_attempted_write(evidence.usual) or hints_of(evidence.usual).role == Role.OVERWRITE
    # In mere output, a log line cannot be told from the test's failure.
    may_be_handled = is_dispensable or not failure.errors
    return may_be_handled and _was_logged(evidence, failure)


def _was_logged(evidence: Evidence, failure: Failure) -> bool:
    if _includes_fault(evidence, failure.logged):
        return True
    return mentions_fault(evidence.new_output, evidence.rule.kind, evidence.faulted)


def _is_assertion(failure: Failure) -> bool:
    if not failure.errors:
        return reports_failed_assertion(failure.output)
    types = failure.errors[0].types
    return "AssertionError" in types or "Failed" in types


def _measures_time(failure: Failure) -> bool:
    return _is_assertion(failure) and _ELAPSED_TIME.search(failure.source or failure.message) is not None


def _is_upset_by_pause(evidence: Evidence) -> bool:
    """Returns whether the pause before a harmless retry can have made the test miss a worker's result or a TTL."""
    if evidence.pause_s < PAUSE_S_MIN or accumulates(evidence.faulted):
        return False
    return _depends_on_worker(evidence) or outlasts_expiry(evidence.baseline.requests, DELAY_S_MAX)


def _may_be_completed_later(evidence: Evidence) -> bool:
    """Returns whether a failed request has lost nothing that a worker's next round could not repair."""
    if evidence.is_lost_element or evidence.is_half_done:
        return False
    return _depends_on_worker(evidence)


def _depends_on_worker(evidence: Evidence) -> bool:
    return has_worker(evidence.baseline) or _is_awaited_by_sleep(evidence)


def _is_awaited_by_sleep(evidence: Evidence) -> bool:
    """Returns whether the test only sleeps while a thread or process sends the request, which then needs no polls."""
    baseline = evidence.baseline
    position = find_faulted_position(evidence.rule, baseline)
    if position is None or not baseline.has_sleep or evidence.run.status == "hang":
        return False
    is_in_call = any(position in find_positions(baseline, call) for call in baseline.calls)
    return not is_in_call and position not in baseline.own_requests
