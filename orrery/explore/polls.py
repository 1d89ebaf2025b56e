"""Recognizes a worker's polls among the requests of a run."""

from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise

from cluster.pipeline.log_entry import LogEntry, Role
from orrery.explore.interruptions.points import find_positions
from orrery.explore.observation import Observation
from orrery.explore.planning import action_of, hints_of, is_same_request, is_significant
from orrery.requests.repetitions import POLL_INTERVAL_S_MIN

POLLS_MIN = 3
"""The number of equal requests that indicates a worker's loop."""
IDLE_POLLS_MIN = 2
"""The number of requests without work that distinguishes a poll from a retry, or from a loop over data."""
_CLAIMING_STATEMENTS = frozenset({Role.QUERY, Role.UPDATE})
_CLAIMING_OPERATIONS = _CLAIMING_STATEMENTS | {Role.CLAIM, Role.COMMIT, Role.SCRIPT}
"""The operations that can claim a job, and that the log can show as writes although they have found none."""


def has_worker(baseline: Observation) -> bool:
    """Returns whether the application polls or blocks for work, so that the test has to wait for it."""
    if any(hints_of(entry).block_s is not None for entry in baseline.requests):
        return True
    for loop in _find_loops(baseline):
        explored = [entry for entry in loop if hints_of(entry).worthwhile_kinds]
        if len(explored) >= POLLS_MIN:
            return True
    return False


def is_poll(faulted: LogEntry, run: Observation, usual: LogEntry, baseline: Observation) -> bool:
    """Returns whether a request waits for work. `usual` is the same request in the run without faults."""
    if hints_of(faulted).block_s is not None:
        return True
    # A retry ends with its first success. A poll continues for as long as the test waits.
    equal = _list_applied(faulted, run.requests)
    added_count = len(equal) - len(_list_applied(usual, baseline.requests))
    idle_count = _count_empty(equal)
    if hints_of(usual).role in _CLAIMING_OPERATIONS:
        idle_count = max(idle_count, _count_pauses(equal))
    if added_count >= IDLE_POLLS_MIN and idle_count >= IDLE_POLLS_MIN:
        return True
    loops = [_list_applied(usual, loop) for loop in _find_loops(baseline)]
    if hints_of(usual).role not in _CLAIMING_STATEMENTS:
        return any(_count_empty(loop) >= IDLE_POLLS_MIN for loop in loops)
    # The log lacks the number of rows that a statement has changed, but an idle worker pauses.
    paced_loops = [loop for loop in loops if _count_pauses(loop) >= IDLE_POLLS_MIN]
    if added_count == 1:
        return any(not _is_repeated_early(faulted, equal, loop) for loop in paced_loops)
    return bool(paced_loops)


def _is_repeated_early(faulted: LogEntry, equal: Sequence[LogEntry], loop: Sequence[LogEntry]) -> bool:
    """Returns whether an equal request follows the faulted one within half of the loop's shortest interval."""
    interval_s = min(later.time - earlier.time for earlier, later in pairwise(loop))
    return any(0 < entry.time - faulted.time < interval_s / 2 for entry in equal)


def _find_loops(baseline: Observation) -> list[list[LogEntry]]:
    """Returns the application's equal requests, if there are POLLS_MIN or more."""
    # Equal requests in separate calls are the test's own steps, so each call has its own groups.
    call_by_position: dict[int, int] = {}
    for index, call in enumerate(baseline.calls):
        for position in find_positions(baseline, call):
            call_by_position[position] = index
    groups = defaultdict[tuple[int | str | None, ...], list[LogEntry]](list)
    for position, entry in enumerate(baseline.requests):
        if position not in baseline.own_requests:
            groups[call_by_position.get(position), *action_of(entry), *entry.resources].append(entry)
    return [group for group in groups.values() if len(group) >= POLLS_MIN]


def _list_applied(request: LogEntry, requests: Sequence[LogEntry]) -> list[LogEntry]:
    return [entry for entry in requests if is_same_request(entry, request) and hints_of(entry).is_applied]


def _count_empty(requests: Sequence[LogEntry]) -> int:
    return sum(not hints_of(entry).has_effects or not is_significant(entry) for entry in requests)


def _count_pauses(requests: Sequence[LogEntry]) -> int:
    return sum(later.time - earlier.time >= POLL_INTERVAL_S_MIN for earlier, later in pairwise(requests))
