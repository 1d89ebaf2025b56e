"""The facts that the request log gives about a run with a fault."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property

from cluster.pipeline.faults.rule import PARTIAL, SILENCE, Rule
from cluster.pipeline.log_entry import LogEntry, Role
from cluster.pipeline.outcomes import REJECTED
from orrery.explore.observation import Observation
from orrery.explore.planning import (
    FAILURE_KINDS,
    action_of,
    find_matches,
    find_matches_of_sender,
    hints_of,
    is_applied_write,
    is_attempted_write,
    is_same_request,
    is_significant,
    leaves_work_half_done,
    outlasts_expiry,
)
from orrery.explore.polls import is_poll

CLOCK_MARGIN_S = 0.05
BACKOFF_FACTOR_MAX = 3
"""The largest factor by which a further attempt extends the time since a client's first attempt."""


def find_faulted_position(rule: Rule, baseline: Observation) -> int | None:
    """Returns the position of the request that a rule would select in a run without faults."""
    if rule.sender:
        matches = find_matches_of_sender(rule.pattern, rule.kind, baseline, rule.sender)
    else:
        matches = find_matches(rule.pattern, rule.kind, baseline.requests)
    return matches[rule.nth - 1] if 0 < rule.nth <= len(matches) else None


def has_missed_sender(rule: Rule, run: Observation) -> bool:
    """Returns whether the function that a rule names got no fault, as when another thread takes its connection."""
    if not rule.sender:
        return False
    return not any(entry.fault and run.is_sent_by(at, rule.sender) for at, entry in enumerate(run.requests))


def accumulates(entry: LogEntry) -> bool:
    """Returns whether a request was applied, and a repetition would add to its effect."""
    return hints_of(entry).is_applied and not hints_of(entry).is_idempotent


@dataclass(frozen=True)
class Evidence:
    """A run in which a rule had a hit, compared with a run of the same test without faults."""

    rule: Rule
    run: Observation
    baseline: Observation
    faulted: LogEntry
    """The first of `run.requests` that got the fault."""
    skipped_s: float
    """The time by which the cluster's clock has advanced during the rule's delay."""

    @property
    def usual(self) -> LogEntry:
        """The faulted request as it is without the fault. Only a script that has run shows whether it writes."""
        position = find_faulted_position(self.rule, self.baseline)
        return self.faulted if position is None else self.baseline.requests[position]

    @property
    def is_lost_element(self) -> bool:
        """Whether the lost response had the only copy of an element."""
        return self._is_lost_result and hints_of(self.faulted).role == Role.POP

    @cached_property
    def is_lost_claim(self) -> bool:
        """Whether a worker's poll was applied without its knowledge. The data remains, in a claimed state."""
        if not self._is_lost_result or self.is_lost_element:
            return False
        return is_poll(self.faulted, self.run, self.usual, self.baseline)

    @property
    def was_retried(self) -> bool:
        return bool(self._retries)

    @property
    def has_recovered(self) -> bool:
        """Whether a retry got through. Under `outage`, none does."""
        return any(not retry.fault for retry in self._retries)

    @property
    def was_applied_twice(self) -> bool:
        """Whether a write that is not idempotent was applied again."""
        if self.rule.kind == PARTIAL:  # The log does not show which entries of a batch were repeated.
            return False
        return accumulates(self.faulted) and any(map(accumulates, self._retries))

    @property
    def has_repeated_applied_write(self) -> bool:
        """Whether a retry has met the effect of its first attempt, which can change its result."""
        return self.rule.kind != PARTIAL and is_applied_write(self.faulted) and self.was_retried

    @property
    def may_have_repeated_applied_write(self) -> bool:
        """Whether an equal request follows an applied write. A test that fails early hides that it is a retry."""
        return is_applied_write(self.faulted) and any(is_same_request(entry, self.faulted) for entry in self._later)

    @property
    def has_retry_changed_writes(self) -> bool:
        """Whether the retry has repeated another write that is not idempotent, or only a part of its transaction."""
        counts = Counter(action_of(entry) for entry in self.run.requests if accumulates(entry))
        usual_counts = Counter(action_of(entry) for entry in self.baseline.requests if accumulates(entry))
        if counts - usual_counts:
            return True
        if not hints_of(self.usual).is_in_transaction and hints_of(self.usual).role != Role.COMMIT:
            return False
        # The identity of a COMMIT consists of its transaction's writes.
        usual_writes = {action_of(entry) for entry in self.baseline.requests if is_applied_write(entry)}
        return any(action_of(entry) not in usual_writes for entry in self._later if is_applied_write(entry))

    @property
    def rejected_retries(self) -> list[LogEntry]:
        """The rejected requests that repeat an applied write, or a write of the transaction that it has committed."""
        if not is_applied_write(self.faulted):
            return []
        return [entry for entry in self._later if entry.outcome == REJECTED and self._repeats_write(entry)]

    @property
    def pause_s(self) -> float:
        """The time between the failure of the request and the retry that got through, or 0."""
        if not self.has_recovered or self.rule.kind not in FAILURE_KINDS:
            return 0.0
        return self._retries[0].time - self.faulted.time

    @property
    def is_half_done(self) -> bool:
        return leaves_work_half_done(self.usual, self.run.requests[: self._position])

    @property
    def is_still_waiting(self) -> bool:
        """Whether the client had not given up under `silence` or `outage` when the run ended."""
        if self.rule.kind == SILENCE:
            return not self._repeats
        last_attempt = next(entry for entry in reversed(self.run.requests) if entry.fault)
        retried_s = last_attempt.time - self.faulted.time
        observed_s = self.run.ended - self.faulted.time
        return retried_s * BACKOFF_FACTOR_MAX > observed_s

    @property
    def has_race(self) -> bool:
        """Whether a slow request was overtaken by its retry, or by a write and a request for a contested resource."""
        if self.rule.kind == SILENCE:
            return self.was_retried
        delay_end = self.faulted.time + self.rule.delay_s - CLOCK_MARGIN_S
        if self.run.ended < delay_end:  # The test has not waited for the request.
            return self.was_retried
        if any(retry.time < delay_end for retry in self._retries):
            return True
        delay_start = self.faulted.time + CLOCK_MARGIN_S
        during = [entry for entry in self._later if delay_start < entry.time < delay_end and is_significant(entry)]
        contested = set(self.faulted.resources)
        for entry in self.run.requests[: self._position]:
            if outlasts_expiry([entry], self.rule.delay_s + self.skipped_s):
                contested.update(entry.resources)
        has_conflict = any(_may_access(entry, contested) for entry in during)
        return has_conflict and any(map(is_applied_write, during))

    @property
    def new_output(self) -> str:
        """The lines of a command's output that the run without faults lacks."""
        usual_lines = set(self.baseline.output.splitlines())
        return "\n".join(line for line in self.run.output.splitlines() if line not in usual_lines)

    @cached_property
    def _position(self) -> int:
        return next(position for position, entry in enumerate(self.run.requests) if entry is self.faulted)

    @property
    def _later(self) -> list[LogEntry]:
        return self.run.requests[self._position + 1 :]

    @property
    def _is_lost_result(self) -> bool:
        return self.rule.kind in FAILURE_KINDS and is_applied_write(self.faulted)

    @property
    def _retries(self) -> list[LogEntry]:
        """The repetitions of the faulted request. A worker's next poll is not a retry."""
        return [] if self.is_lost_claim else self._repeats

    @cached_property
    def _repeats(self) -> list[LogEntry]:
        """The later requests that equal the faulted one, unless the test also sends as many without faults."""
        later = range(self._position + 1, len(self.run.requests))
        equal = [self.run.requests[at] for at in later if self._is_repeat(self.run, at, self._position)]
        usual_position = find_faulted_position(self.rule, self.baseline)
        if usual_position is None:
            return equal
        # The test may have failed before it sent all of its usual requests, so shorter spans are also compared.
        # Reads may precede a retry: those of another thread, or of a transaction that starts again.
        for ends_span in (is_significant, is_applied_write, lambda _: False):
            count = self._count_repeats(self.run, self._position, ends_span)
            usual_count = self._count_repeats(self.baseline, usual_position, ends_span)
            if count > usual_count:
                return equal
        return []

    def _is_repeat(self, run: Observation, position: int, first_position: int) -> bool:
        """Returns whether a request equals an earlier one. Another sender's run of a shared script does not."""
        if self.rule.sender and not run.is_sent_by(position, self.rule.sender):
            return False
        return is_same_request(run.requests[position], run.requests[first_position])

    def _count_repeats(self, run: Observation, position: int, ends_span: Callable[[LogEntry], bool]) -> int:
        """Returns the number of a request's repetitions before the first other request for which `ends_span` holds."""
        count = 0
        for later in range(position + 1, len(run.requests)):
            if self._is_repeat(run, later, position):
                count += 1
            elif ends_span(run.requests[later]):
                break
        return count

    def _repeats_write(self, entry: LogEntry) -> bool:
        if hints_of(self.faulted).role == Role.COMMIT and not set(entry.resources).isdisjoint(self.faulted.resources):
            return is_attempted_write(entry)
        return self.was_retried and is_same_request(entry, self.faulted)


def _may_access(entry: LogEntry, resources: set[str]) -> bool:
    """Returns whether a request may access one of `resources`. If either side names no resource, it may."""
    if not resources or not entry.resources:
        return True
    return not resources.isdisjoint(entry.resources)
