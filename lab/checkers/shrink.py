"""Shrinks a non-linearizable history to a minimal failing part.

Binary search first finds the shortest failing prefix. Parts of the responses (such as versions) are then ignored if the
history still fails without them. Finally, calls are removed in chunks and then individually while the rest still fails.
Only calls that `indexes_of_unobserved_calls` allows are removed, so every reported part is itself a proof. Given enough
time the result is minimal: no further such call can be removed. (Zeller and Hildebrandt, "Simplifying and isolating
failure-inducing input", TSE 2002.)
"""

from collections.abc import Callable
from dataclasses import replace

from lab.checkers.history import Operation
from lab.checkers.linearizability import Linearization, SearchBudget, history_until_completion, linearize
from lab.checkers.model_interface import (
    SearchItem,
    State,
    SubHistory,
    drop_unneeded_pending_ops,
    indexes_of_unobserved_calls,
)
from lab.checkers.verdict import Anomaly, LinearizationPoint

STEPS_MAX = 200_000
"""Maximum search steps to check one reduced history. One that needs more is treated as linearizable."""
_SHOWN_STEPS_MAX = 6
_SHOWN_UNEXPLAINED_MAX = 4


def shrink_subhistory(problem: SubHistory, budget: SearchBudget) -> tuple[SubHistory, Linearization]:
    """Reduces the non-linearizable sub-history `problem`; returns it and its longest partial linearization."""
    limits = budget.limits
    monotonic_s = budget.monotonic_s
    deadline_s = monotonic_s() + limits.shrink_seconds_max

    def is_non_linearizable(trial: SubHistory) -> bool:
        left_s = deadline_s - monotonic_s()
        trial_limits = replace(limits, steps_max=STEPS_MAX, seconds_max=max(left_s, 0.0))
        return linearize(trial, SearchBudget(trial_limits, monotonic_s)).answer == "no"

    problem, stuck = _shortest_failing_prefix(problem, is_non_linearizable)
    for items, machine in problem.machine.relaxed_histories(problem.items):
        relaxed = SubHistory(problem.name, items, machine)
        if is_non_linearizable(relaxed):
            problem = relaxed
            break
    problem = _remove_irrelevant_calls(drop_unneeded_pending_ops(problem), stuck, is_non_linearizable)
    return problem, _linearize_without_culprit(problem, stuck, budget)


def shrink_to_failing_prefix(problem: SubHistory, budget: SearchBudget) -> tuple[SubHistory, Linearization]:
    """Returns only the shortest failing prefix, which is faster than full shrinking."""
    prefixed, stuck = _shortest_failing_prefix(
        problem, lambda trial: linearize(trial, SearchBudget(budget.limits, budget.monotonic_s)).answer == "no"
    )
    return prefixed, _linearize_without_culprit(prefixed, stuck, budget)


def _shortest_failing_prefix(problem: SubHistory, fails: Callable[[SubHistory], bool]) -> tuple[SubHistory, Operation]:
    """Returns the shortest failing prefix and its last operation to return. Binary search works because every extension
    of a failing prefix also fails.
    """
    completed = sorted((item for item in problem.items if not item.pending), key=lambda item: item.completion_line)
    low = 0
    high = len(completed) - 1
    while low < high:
        middle = (low + high) // 2
        if fails(history_until_completion(problem, completed[middle])):
            high = middle
        else:
            low = middle + 1
    return history_until_completion(problem, completed[high]), completed[high].operation


def _remove_irrelevant_calls(problem: SubHistory, stuck: Operation, fails: Callable[[SubHistory], bool]) -> SubHistory:
    """Removes calls while the history still fails. It keeps `stuck`, the call that could not be linearized."""
    chunk = len(problem.items)
    while chunk:
        removed = False
        unobserved = indexes_of_unobserved_calls(problem.items, problem.machine)
        indexes = [index for index in unobserved if problem.items[index].operation is not stuck]
        # Go from newest to oldest: removing a late call makes the earlier writes that it observed removable.
        for end in range(len(indexes), 0, -chunk):
            dropped = set(indexes[max(0, end - chunk) : end])
            items = tuple(item for index, item in enumerate(problem.items) if index not in dropped)
            smaller = drop_unneeded_pending_ops(SubHistory(problem.name, items, problem.machine))
            if fails(smaller):
                problem = smaller
                removed = True
                break
        chunk = min(chunk, len(problem.items)) if removed else chunk // 2
    return problem


def _linearize_without_culprit(problem: SubHistory, stuck: Operation, budget: SearchBudget) -> Linearization:
    """Linearizes all operations except `stuck`. This succeeds because `problem` is the shortest failing prefix."""
    [culprit] = [item for item in problem.items if item.operation is stuck]
    without = tuple(item for item in problem.items if item is not culprit)
    result = linearize(
        SubHistory(problem.name, without, problem.machine), SearchBudget(budget.limits, budget.monotonic_s)
    )
    return Linearization("no", "", result.order, culprit)


def build_linearizability_anomaly(problem: SubHistory, found: Linearization) -> Anomaly:
    """Converts a non-linearizable sub-history to an anomaly with a description and a partial order."""
    assert found.stuck is not None
    machine = problem.machine
    state: State = machine.initial_state()
    if found.order:
        _, state = found.order[-1]
    placed = {item.operation.number for item, _ in found.order}
    line = found.stuck.operation.completed
    unplaced = [item for item in problem.items if item.operation.number not in placed and not item.pending]
    blocked = [item for item in unplaced if item.operation.invoked < line]
    labels = {item.operation.number: machine.describe(item.call) for item in problem.items}
    order = tuple(
        LinearizationPoint(item.operation.number, machine.describe_state(after)) for item, after in found.order
    )
    operations = tuple(sorted((item.operation for item in problem.items), key=lambda operation: operation.invoked))
    return Anomaly(
        "not-linearizable",
        _describe_failure(problem, found, blocked, machine.describe_state(state), labels),
        operations,
        frozenset({found.stuck.operation.number}),
        order,
        labels=labels,
    )


def _describe_failure(
    problem: SubHistory, found: Linearization, blocked: list[SearchItem], state: str, labels: dict[int, str]
) -> str:
    assert found.stuck is not None
    sentences = [
        f"{problem.name}: no order of these {len(problem.items)} operations explains "
        f"{_describe_item(found.stuck, labels)}; the operations that returned before it are linearizable."
    ]
    if found.order:
        last = "; ".join(labels[item.operation.number] for item, _ in found.order[-_SHOWN_STEPS_MAX:])
        sentences.append(
            f"The longest order that works has {len(found.order)} of them, ends with {last}, and leaves {state}."
        )
    else:
        sentences.append(f"Not even the first of them is possible: the object holds {state}.")
    others = [item for item in blocked if item is not found.stuck]
    if others:
        names = ", ".join(_describe_item(item, labels) for item in others[:_SHOWN_UNEXPLAINED_MAX])
        suffix = " and more" if len(others) > _SHOWN_UNEXPLAINED_MAX else ""
        sentences.append(f"Also unexplained: {names}{suffix}.")
    return " ".join(sentences)


def _describe_item(item: SearchItem, labels: dict[int, str]) -> str:
    operation = item.operation
    return f"`{labels[operation.number]}` of process {operation.process} ({operation.line_range})"
