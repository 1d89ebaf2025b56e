"""Recognizes a failed read that the application has logged, and for which it has taken a harmless fallback."""

from collections import Counter
from collections.abc import Sequence

from cluster.pipeline.faults.rule import Rule
from cluster.pipeline.log_entry import LogEntry
from orrery.explore.error_matching import is_caused_by_fault
from orrery.explore.names import without_generated_parts
from orrery.explore.observation import Observation
from orrery.explore.planning import (
    ACKNOWLEDGEMENTS,
    find_matches,
    hints_of,
    is_applied_write,
    is_attempted_write,
    is_same_request,
)


def is_logged_fallback(rule: Rule, run: Observation, baseline: Observation, position: int) -> bool:
    """Returns whether the faulted request at `position` is such a read."""
    faulted = run.requests[position]
    earlier = run.requests[:position]
    later = run.requests[position + 1 :]
    if run.failure is None or not any(is_caused_by_fault(each, rule.kind, faulted) for each in run.failure.logged):
        return False
    # Only a script that has run shows whether it writes.
    usual = find_matches(rule.pattern, rule.kind, baseline.requests)[rule.nth - 1 : rule.nth]
    if not usual or is_attempted_write(faulted) or is_attempted_write(baseline.requests[usual[0]]):
        return False
    if _is_repeated(faulted, later) or _may_store_fallback(faulted, later):
        return False
    writes = _count_writes(run.requests)
    usual_writes = _count_writes(baseline.requests)
    if writes - usual_writes:
        return False  # The application has failed open.
    return writes == usual_writes or not any(
        entry.protocol != faulted.protocol or entry.operation in ACKNOWLEDGEMENTS  # The work is half done.
        for entry in filter(is_applied_write, earlier)
    )


def _is_repeated(faulted: LogEntry, later: Sequence[LogEntry]) -> bool:
    """Returns whether the client's next request has succeeded in place of the faulted one."""
    following = next((entry for entry in later if hints_of(entry).worthwhile_kinds), None)
    return following is not None and is_same_request(following, faulted) and not hints_of(following).has_effects


def _may_store_fallback(faulted: LogEntry, later: Sequence[LogEntry]) -> bool:
    """Returns whether a resource of the failed read is then written and read back, as in a lost update."""
    unknown = set(faulted.resources)
    written = set[str]()
    for entry in later:
        if is_applied_write(entry):
            written |= unknown.intersection(entry.resources)
        elif not written.isdisjoint(entry.resources):
            return True
    return False


def _count_writes(requests: Sequence[LogEntry]) -> Counter[tuple[str, ...]]:
    return Counter(
        (entry.protocol, entry.operation, *map(without_generated_parts, entry.resources[:1]))
        for entry in filter(is_applied_write, requests)
    )
