"""A fast path for the kv checker that derives a linearization from the reported revisions instead of searching.

The revision counts all changes to the store, and each response reports its revision. A correct store's operations are
therefore already ordered: by revision, with the write before the reads that saw it. An indeterminate operation gets the
revision at which a get or watch observed its change, and is omitted if it was never observed. This order is then
replayed step by step. If it is valid, it proves linearizability; otherwise the full search decides. The check is O(n
log n), and covers every history of a correct store unless an unobserved indeterminate write affects the results.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from lab.checkers.history import NEVER, History, Json, Operation, canonical_json
from lab.checkers.kv_calls import KvCall, parse_call_with_keys
from lab.checkers.model_interface import SearchItem, State, SubHistory

STATES_MAX = 16
"""Maximum states tracked simultaneously. An indeterminate transaction may have taken either branch."""
_WRITE_RANK = 0
_READ_RANK = 1
"""The order within a revision: the write precedes the reads that saw it."""


@dataclass(frozen=True, slots=True)
class _IndeterminateWrite:
    """An indeterminate operation and its possible changes, as keys and new values (null for a deletion)."""

    operation: Operation
    changes: frozenset[tuple[str, str]]


def observed_revisions(history: History) -> dict[int, int]:
    """Returns the observed revisions of indeterminate operations, by operation number. Raises ModelMismatch."""
    acknowledged_revisions: set[int] = set()
    indeterminate: list[_IndeterminateWrite] = []
    observed_changes: dict[int, set[tuple[str, str]]] = defaultdict(set)
    for operation in history.operations:
        if operation.f == "watch":
            for revision, key, value in _watch_events(operation.output):
                observed_changes[revision].add((key, value))
            continue
        call, keys = parse_call_with_keys(operation)
        if call is None:
            continue
        if operation.outcome == "info":
            steps = (step for branch in (call.then, call.otherwise) for step in branch if step.kind != "get")
            changes = frozenset((keys[step.key], step.value) for step in steps)
            indeterminate.append(_IndeterminateWrite(operation, changes))
            continue
        if call.revision is not None and call.modifies_store:
            acknowledged_revisions.add(call.revision)
        for step in call.taken_branch:
            result = step.seen
            if result is not None and result.mod and result.value is not None:
                observed_changes[result.mod].add((keys[step.key], result.value))
    unexplained = sorted(observed_changes.keys() - acknowledged_revisions)
    return _attribute_revisions(indeterminate, {revision: observed_changes[revision] for revision in unexplained})


def _attribute_revisions(
    indeterminate: list[_IndeterminateWrite], observed_changes: Mapping[int, set[tuple[str, str]]]
) -> dict[int, int]:
    """Returns the revision of each indeterminate write, by operation number. If several writes could have created a
    revision, the first one is chosen.
    """
    writes_by_change: dict[tuple[str, str], list[_IndeterminateWrite]] = defaultdict(list)
    for write in indeterminate:
        for change in write.changes:
            writes_by_change[change].append(write)
    revisions: dict[int, int] = {}
    for revision, changes in observed_changes.items():
        # A candidate must have made all of the changes, so any one of them serves for the lookup.
        for candidate in writes_by_change[min(changes)]:
            if candidate.operation.number not in revisions and changes <= candidate.changes:
                revisions[candidate.operation.number] = revision
                break
    return revisions


def _watch_events(output: Json) -> Iterable[tuple[int, str, str]]:
    """Yields a watch's events. Skips malformed ones, which the watch checker reports."""
    events = output.get("events") if isinstance(output, dict) else None
    if isinstance(events, list):
        for event in events:
            if not isinstance(event, dict):
                continue
            revision = event.get("revision")
            if type(revision) is int:
                value = event.get("value") if event.get("type") == "put" else None
                yield revision, canonical_json(event.get("key")), canonical_json(value)


def is_linearizable_by_revision(problem: SubHistory, seen: Mapping[int, int]) -> bool:
    """Returns True if revision order linearizes the KvModel sub-history. False is inconclusive."""
    placed: list[tuple[tuple[int, int, int], SearchItem]] = []  # The sort key is (revision, rank, invocation line).
    for item in problem.items:
        call = item.call[0]
        assert isinstance(call, KvCall)
        if item.pending:
            revision = seen.get(item.operation.number)
            if revision is not None:
                known = replace(item, call=(replace(call, revision=revision),))
                placed.append(((revision, _WRITE_RANK, item.operation.invoked), known))
        elif call.revision is None:
            return False
        else:
            rank = _WRITE_RANK if call.modifies_store else _READ_RANK
            placed.append(((call.revision, rank, item.operation.invoked), item))
    placed.sort(key=lambda entry: entry[0])
    states: list[State] = [problem.machine.initial_state()]
    latest_invocation = 0
    for _, item in placed:
        completed = NEVER if item.pending else item.operation.completed
        if completed < latest_invocation:  # The order contradicts real time.
            return False
        latest_invocation = max(latest_invocation, item.operation.invoked)
        after = [following for state in states for following in problem.machine.step(state, item.call)]
        states = list(dict.fromkeys(after))
        if not states or len(states) > STATES_MAX:
            return False
    return True
