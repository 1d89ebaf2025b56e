"""Describes a rerun in words, and names its usual cause and remedy."""

import shlex
from typing import NamedTuple

from cluster.deployment.catalog import protocols_with
from cluster.pipeline.faults.rule import DELAY_KINDS, KILL_KINDS, OUTAGE, SILENCE, FaultKind, Rule, unescape_resource
from cluster.pipeline.log_entry import LogEntry, Role
from orrery.explore.planning import hints_of, is_applied_write, is_same_request, outlasts_expiry
from orrery.explore.report.interruptions import describe_interruption
from orrery.explore.results import Rerun

_EVENTS: dict[FaultKind, str] = {
    "drop-request": "{request} is lost",
    "drop-response": "the response to {request} is lost",
    "error": "{request} gets {error}",
    "error-after": "{request} is applied but gets {error}",
    "delay": "{request} arrives {delay} late",
    "delay-response": "the response to {request} arrives {delay} late",
    "partial": "{request} succeeds only in part",
    "duplicate": "{request} leads to a second delivery",
    "stale": "{request} returns an older result",
    "rebalance": "the consumer group rebalances at {request}",
    "compacted": "the revision of {request} has been compacted",
    "silence": "{request} never gets a response",
    "outage": "every attempt of {request} fails",
    "kill-client": "the process dies before {request} is applied",
    "kill-client-after": "the process dies after {request} is applied",
}


class Cause(NamedTuple):
    """The usual explanation of a failure. It is inferred from the requests, not from the application's code."""

    summary: str
    remedy: str


HANG = Cause(
    "The application waits without a time limit for something that does not happen.",
    "Give the wait a timeout, and decide what to do when it expires.",
)
HANG_AFTER_WRITE = Cause(
    "The write was applied, but the client did not get its result, and now waits for something that does not happen.",
    "Give the wait a timeout, and store the result where the client can read it again.",
)
LOST_THREAD = Cause(
    "The error ended a thread that the application had started, and nothing completes that thread's work.",
    "Handle the error in the thread: retry the request, or pass the error to those that wait for the thread.",
)
WAITS_FOR_RESPONSE = Cause(
    "The client waits for a response with no time limit, or one that is too long. A broken connection can stay open.",
    "Set the client's socket or request timeout, above that of its blocking reads, and handle its expiry.",
)
RETRIES_WITHOUT_LIMIT = Cause(
    "The client keeps retrying or waiting during an outage, with no limit, or one that is too long.",
    "Limit the number or the total time of the attempts, and then raise the error.",
)
GAVE_UP_SILENTLY = Cause(
    "Every attempt failed, and the application continued without passing the error on.",
    "Raise the error after the last attempt, or store the work so that it is repeated later.",
)
NOT_RECOVERED = Cause(
    "The work stopped between two writes, and repeating it neither completes nor undoes the first.",
    "Make the writes one transaction, or let the repetition resume: record completion last, and let a claim expire.",
)
RACE = Cause(
    "The state changed between two requests of one call, and the later request did not notice.",
    "Check and write in one step, with a conditional write, a script, a unique constraint or a lock.",
)
RECREATED = Cause(
    "The key expired after the call had read it, and the write created it again without a TTL.",
    "Check and write in one script, or set the TTL in the same transaction as the write.",
)
APPLIED_TWICE = Cause(
    "The client retried, and the write was applied twice.",
    "Make the write idempotent, with a request token or a condition on an ID that the retry repeats.",
)
LOST_ELEMENT = Cause(
    "The pop removed an element, and the lost response had its only copy.",
    "Move the element to another list, or read it from a stream, and remove it only after it has been processed.",
)
STRANDED_ELEMENT = Cause(
    "The request moved an element to another list, but the client did not learn which, so the element stays there.",
    "After a failed move, read the destination list and process its elements, or return them to the source.",
)
COMMITTED_TWICE = Cause(
    "The transaction was committed, but the client did not get the response and ran it again.",
    "Store an idempotency key in a unique column in the same transaction, and skip the work if the key exists.",
)
CALLED_TWICE = Cause(
    "The client retried a statement that calls a function, so the function ran twice.",
    "Pass an idempotency key to the function, and let it skip the work if the key exists.",
)
ROLLED_BACK = Cause(
    "The whole transaction was rolled back. The retry repeated only a part of it, or repeated an effect outside it.",
    "Retry from BEGIN, including the reads, and cause effects outside the database only after the commit.",
)
EXPIRED = Cause(
    "A lock, lease or visibility timeout expired while its holder was still working.",
    "Let the store reject a former holder's writes, with a fencing token or a version in the write's condition.",
)
SLOW = Cause(
    "The application or the test assumes that the request finishes sooner.",
    "Set a timeout, and treat the outcome after it as unknown. Let tests wait for a condition instead of a fixed time.",
)
RETRY_SAW_FIRST_ATTEMPT = Cause(
    "The first attempt was applied, so the client's retry got another result.",
    "Let the retry recognize its own first attempt: read the state back, or store a unique token with the write.",
)
RETRY_WAS_NOT_ENOUGH = Cause(
    "The client repeated the request, but the failure or the pause before the retry had another effect.",
    "Check what else the retry repeats or skips, and what can time out in the meantime.",
)
ACKNOWLEDGED_EARLY = Cause(
    "The message was acknowledged before it was processed, so it is not delivered again.",
    "Commit the offset or delete the message only after its effects are stored.",
)
HALF_DONE = Cause(
    "An earlier write to another system was applied, and nothing completes or undoes it.",
    "Store the intent in the same write as the data (an outbox), and deliver it from there until that succeeds.",
)
UNKNOWN_OUTCOME = Cause(
    "The request was applied, but the application continued as if it had failed.",
    "Treat the outcome as unknown: read the state back, or repeat an idempotent request.",
)
SWALLOWED = Cause(
    "The request failed, and the application neither repeated it successfully nor passed its error on.",
    "Retry the request, or raise its error.",
)
REPETITIONS = frozenset({APPLIED_TWICE, COMMITTED_TWICE, CALLED_TWICE, RETRY_SAW_FIRST_ATTEMPT})
"""The causes in which a request was applied, and then sent again."""
_INTERRUPTION_CAUSES = {"race": RACE, "expiry": RECREATED}
_CAUSES: dict[FaultKind, Cause] = {
    "partial": Cause(
        "The application took a partial result for a complete one.",
        "Repeat the unprocessed or failed entries, follow page tokens even after an empty page, and check lengths.",
    ),
    "duplicate": Cause(
        "The message was delivered twice, and was processed twice.",
        "Record the message's ID in the same write as its effect, and skip IDs that are recorded.",
    ),
    "stale": Cause(
        "An eventually consistent read did not see an earlier write.",
        "Use a consistent read, or use the value that was written.",
    ),
    "rebalance": Cause(
        "The records since the last committed offset were delivered again, or the commit was rejected.",
        "Make the processing idempotent, and continue after a rejected commit.",
    ),
    "compacted": Cause(
        "The watch was cancelled, and the application missed changes.",
        "Read the keys again, and watch from the revision of that read.",
    ),
}


def describe(rerun: Rerun) -> str:
    """Returns a phrase such as `wrong result when the response to redis:INCR on visits is lost`."""
    if rerun.interruption is not None:
        return f"{_name_result(rerun)} if {describe_interruption(rerun, rerun.interruption)}"
    rule = Rule.parse(rerun.rule)
    entry = faulted_request(rerun)
    code = rule.code
    if not code and entry is not None:
        _, _, code = entry.fault.partition("=")
    event = _EVENTS[rule.kind].format(
        request=name_request(rerun), error=f"the error {code}" if code else "an error", delay=f"{rule.delay_s:g} s"
    )
    return f"{_name_result(rerun)} when {event}"


def _name_result(rerun: Rerun) -> str:
    if rerun.is_warning:
        return "the client does not give up" if rerun.waits_without_limit else "a write is applied twice"
    if rerun.differences:
        return "data is left wrong"
    if rerun.outcome == "wrong-state":  # A check has failed, or both callers of a race have won.
        return "wrong result"
    return rerun.outcome.replace("-", " ")


def name_request(rerun: Rerun) -> str:
    """Returns the operation and the resource pattern of a rerun's rule."""
    rule = Rule.parse(rerun.rule)
    entry = faulted_request(rerun)
    operation = f"{entry.protocol}:{entry.operation}" if entry else f"{rule.pattern.protocol}:{rule.pattern.operation}"
    return operation if rule.pattern.resource == "*" else f"{operation} on {unescape_resource(rule.pattern.resource)}"


def faulted_request(rerun: Rerun) -> LogEntry | None:
    """Returns the first request that got the fault, if the rerun has kept it."""
    return next((entry for entry in rerun.requests if entry.fault), None)


def find_cause(rerun: Rerun) -> Cause:
    """Returns the cause that a finding's or a warning's requests suggest."""
    if rerun.interruption is not None:
        return _INTERRUPTION_CAUSES.get(rerun.interruption.cause, NOT_RECOVERED)
    rule = Rule.parse(rerun.rule)
    faulted = faulted_request(rerun)
    if rule.kind in KILL_KINDS:
        return NOT_RECOVERED
    if rerun.waits_without_limit:
        return WAITS_FOR_RESPONSE if rule.kind == SILENCE else RETRIES_WITHOUT_LIMIT
    if rerun.outcome == "hang":
        return _find_cause_of_hang(rerun, rule, faulted)
    if rule.kind in _CAUSES:
        return _CAUSES[rule.kind]
    if rule.kind == OUTAGE:
        return GAVE_UP_SILENTLY
    return _find_cause_of_wrong_result(rerun, rule, faulted)


def _find_cause_of_wrong_result(rerun: Rerun, rule: Rule, faulted: LogEntry | None) -> Cause:
    if cause := _find_cause_of_missing_element(rule, faulted):
        return cause
    if rerun.was_applied_twice and rerun.was_retried:
        return COMMITTED_TWICE if faulted is not None and faulted.protocol in protocols_with("sql") else APPLIED_TWICE
    # A request is logged with the time of its arrival, so those up to the faulted one began before the fault.
    position = 0 if faulted is None else rerun.requests.index(faulted)
    has_expired = outlasts_expiry(rerun.requests[: position + 1], rule.delay_s)
    if has_expired and _was_overtaken(rerun, position, rule.delay_s):
        return EXPIRED
    if rerun.was_applied_twice:
        return APPLIED_TWICE
    is_applied = rule.kind not in ("drop-request", "error")
    is_delay = rule.kind in DELAY_KINDS
    if rerun.was_retried:
        if faulted is not None and not is_delay and _rolls_back(faulted):
            return ROLLED_BACK
        may_have_written = faulted is None or is_applied_write(faulted)
        if is_applied and may_have_written:
            is_function_call = faulted is not None and hints_of(faulted).role == Role.QUERY
            return CALLED_TWICE if is_function_call else RETRY_SAW_FIRST_ATTEMPT
    if is_delay:
        return SLOW
    if rerun.was_retried:
        return RETRY_WAS_NOT_ENOUGH
    applied_count = position + 1 if is_applied else position
    writes = [entry for entry in rerun.requests[:applied_count] if is_applied_write(entry)]
    if any(hints_of(entry).role == Role.ACKNOWLEDGE for entry in writes):
        return ACKNOWLEDGED_EARLY
    if faulted in writes:
        return UNKNOWN_OUTCOME
    if faulted is not None and any(entry.protocol != faulted.protocol for entry in writes):
        return HALF_DONE
    return SWALLOWED


def _find_cause_of_hang(rerun: Rerun, rule: Rule, faulted: LogEntry | None) -> Cause:
    if rerun.has_lost_thread:
        return LOST_THREAD
    if cause := _find_cause_of_missing_element(rule, faulted):
        blocks_without_timeout = faulted is not None and hints_of(faulted).block_s == 0
        return HANG_AFTER_WRITE if blocks_without_timeout else cause
    if rerun.was_applied_twice:
        return APPLIED_TWICE
    has_lost_result = rule.kind in ("drop-response", "error-after", SILENCE)
    if has_lost_result and faulted is not None and is_applied_write(faulted):
        return HANG_AFTER_WRITE
    return HANG


def _find_cause_of_missing_element(rule: Rule, faulted: LogEntry | None) -> Cause | None:
    """Returns the cause if the response to a pop or a move was lost. A retry gets another element, or none."""
    if faulted is None or not is_applied_write(faulted) or rule.kind in DELAY_KINDS:
        return None
    if hints_of(faulted).role == Role.POP:
        return LOST_ELEMENT
    return STRANDED_ELEMENT if hints_of(faulted).role == Role.MOVE else None


def _rolls_back(faulted: LogEntry) -> bool:
    """Returns whether a request's error or lost connection has ended a transaction without a commit."""
    hints = hints_of(faulted)
    return hints.is_in_transaction or (hints.role == Role.COMMIT and not hints.is_applied)


def _was_overtaken(rerun: Rerun, position: int, delay_s: float) -> bool:
    """Returns whether another client has written during a delay. The same request could be a retry."""
    delayed = rerun.requests[position]
    during = (entry for entry in rerun.requests[position + 1 :] if entry.time < delayed.time + delay_s)
    return any(is_applied_write(entry) and not is_same_request(entry, delayed) for entry in during)


def replay_command(rerun: Rerun) -> str:
    """Returns the command on one line. A word with unprintable characters is quoted as `$'...'`."""
    return " ".join(shlex.quote(word) if word.isprintable() else _quote_with_escapes(word) for word in rerun.replay)


def _quote_with_escapes(word: str) -> str:
    parts = []
    for byte in word.encode(errors="surrogateescape"):
        is_printable_ascii = ord(" ") <= byte <= ord("~")
        if is_printable_ascii and byte not in b"'\\":
            parts.append(chr(byte))
        else:
            parts.append(f"\\{byte:03o}")
    return "$'" + "".join(parts) + "'"
