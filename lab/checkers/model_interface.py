"""The model interface of the linearizability checker: an object's states, transitions and their descriptions.

A history is split into independent sub-histories. Linearizability is local (Herlihy and Wing, "Linearizability: a
correctness condition for concurrent objects", TOPLAS 1990, theorem 1), so each key is a separate sub-history.
"""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from typing import Protocol, TypeAlias

from lab.checkers.history import NEVER, Operation

State: TypeAlias = Hashable
Call: TypeAlias = tuple[Hashable, ...]
"""An operation and its result, encoded for the model. The checker treats equal calls as interchangeable."""

StateValue: TypeAlias = tuple[int, str]
"""A component of the state (a key index) and a value that it may hold."""
ANY_VALUE: StateValue = (-1, "")
"""A wildcard value. A call that observes it may depend on any write; one that writes it is never pruned."""


class ModelMismatch(ValueError):
    """The history is well formed, but contains an operation or value that this model does not support."""

    def __init__(self, operation: Operation, problem: str) -> None:
        super().__init__(f"{operation.line_range}: {operation.f}: {problem}")


class Model(Protocol):
    """The sequential specification for checking a history. An unknown result may allow several next states."""

    def initial_state(self) -> State:
        """Returns the state before the first operation."""

    def step(self, state: State, call: Call) -> Sequence[State]:
        """Returns the possible states after the call with its result. Empty if the result is impossible."""

    def observed_values(self, call: Call) -> Iterable[StateValue]:
        """Returns the written values that the call depends on, or ANY_VALUE if they cannot be listed."""

    def written_value(self, call: Call) -> StateValue | None:
        """Returns the value that the call may write, or None if it is read-only.

        Returns ANY_VALUE if it writes several values, or state that outlives the next write, such as a version.
        """

    def required_values(self, call: Call) -> Iterable[StateValue]:
        """Returns the values that the call's response proves were present when it took effect."""

    def possible_writes(self, call: Call) -> Iterable[StateValue]:
        """Returns every value that the call may write."""

    def as_confirmed_write(self, call: Call, written: StateValue) -> Call | None:
        """Returns a pending call as if its response had confirmed `written`, or None if that is ambiguous."""

    def anonymize_unobserved(self, call: Call, named: AbstractSet[StateValue]) -> Call:
        """Returns the call with each value that was never observed (is not in `named`) replaced by a placeholder."""

    def relaxed_histories(self, items: Sequence["SearchItem"]) -> "Sequence[tuple[tuple[SearchItem, ...], Model]]":
        """Returns (operations, model) variants that ignore parts of the responses, weakest first."""

    def describe(self, call: Call) -> str:
        """Describes a call, such as `write 3`."""

    def describe_state(self, state: State) -> str:
        """Returns a human-readable form of a model state, such as `3`."""


@dataclass(frozen=True, slots=True)
class SearchItem:
    """One operation of a sub-history, as input to the linearizability search."""

    operation: Operation
    call: Call
    pending: bool
    """Whether the operation may take effect at any time after its invocation, or never."""
    deadline: int | None = None
    """The history line number by which an operation without a response is known to have taken effect."""

    to_be_seen: bool = False
    """Whether this is the only write of a value that was read, so the read must precede any overwrite."""

    @property
    def completion_line(self) -> int:
        """The line of the history by which the operation must have taken effect, or NEVER if it is pending."""
        if self.pending:
            return NEVER
        if self.deadline is not None:
            return self.deadline
        return self.operation.completed


@dataclass(frozen=True, slots=True)
class SubHistory:
    """An independent part of a history, such as one key's operations, that is linearized on its own."""

    name: str
    """A name for messages, such as `key "a"`."""
    items: tuple[SearchItem, ...]
    machine: Model


def indexes_of_unobserved_calls(items: Sequence[SearchItem], machine: Model) -> list[int]:
    """Returns the indexes of items that can all be removed without making the rest harder to linearize.

    If the rest is not linearizable, neither is the original, and a removable pending item need not be tried.

    - A read-only call can be removed from any order.
    - So can a call whose write is never observed. That is the case if each call that observes the same value completed
      before the write began, or began after an intervening write completed. This includes an `ok` comparison:
      removing it amounts to treating it as pending first, which only allows more orders.

    The newest write of each observed value is always kept, so that the remaining history is self-explanatory.
    """
    observers: dict[StateValue, list[SearchItem]] = defaultdict(list)
    writers: dict[int, list[SearchItem]] = defaultdict(list)
    newest_write_line: dict[StateValue, int] = {}
    for item in items:
        for value in set(machine.observed_values(item.call)):
            observers[value].append(item)
        written = machine.written_value(item.call)
        if written is not None and written != ANY_VALUE:
            newest_write_line[written] = max(newest_write_line.get(written, 0), item.operation.invoked)
            if not item.pending:
                key, _ = written
                writers[key].append(item)
    writes_by_key = {key: _CompletedWrites(members) for key, members in writers.items()}
    indexes = []
    for index, item in enumerate(items):
        written = machine.written_value(item.call)
        if written == ANY_VALUE:
            continue
        if written is not None:
            others = [other for other in observers[written] + observers[ANY_VALUE] if other is not item]
            invoked = item.operation.invoked
            is_newest_write = newest_write_line[written] == invoked and not item.pending
            if others and is_newest_write:
                continue
            completed = NEVER if item.pending else item.operation.completed
            key, _ = written
            overwritten = writes_by_key[key].first_completion_after(completed) if key in writes_by_key else NEVER
            if any(_may_follow_write(other, invoked, overwritten) for other in others):
                continue
        indexes.append(index)
    return indexes


def _may_follow_write(item: SearchItem, invoked: int, overwritten: int) -> bool:
    """Returns whether `item` can run between the lines on which a write was invoked and was overwritten."""
    completes_after_write = item.pending or item.operation.completed > invoked
    return item.operation.invoked < overwritten and completes_after_write


class _CompletedWrites:
    """The completed writes to one part of the model's state, such as a key, sorted by invocation."""

    def __init__(self, writers: list[SearchItem]) -> None:
        ordered = sorted(writers, key=lambda item: item.operation.invoked)
        self._invocations = [item.operation.invoked for item in ordered]
        earliest = [item.operation.completed for item in ordered]
        for index in reversed(range(len(ordered) - 1)):
            earliest[index] = min(earliest[index], earliest[index + 1])
        self._earliest_completions = earliest
        """For each write, the earliest completion line among it and all writes that were invoked later."""

    def first_completion_after(self, line: int) -> int:
        """Returns the first line on which a write that began after history line `line` completed, or NEVER."""
        index = bisect_right(self._invocations, line)
        return self._earliest_completions[index] if index < len(self._earliest_completions) else NEVER


def drop_unneeded_pending_ops(problem: SubHistory) -> SubHistory:
    """Returns the sub-history without the pending operations that no linearization needs."""
    items = list(problem.items)
    while True:
        unneeded = {index for index in indexes_of_unobserved_calls(items, problem.machine) if items[index].pending}
        if not unneeded:
            return SubHistory(problem.name, tuple(items), problem.machine)
        items = [item for index, item in enumerate(items) if index not in unneeded]


def simplify_subhistory(problem: SubHistory) -> SubHistory:
    """Returns an equivalent sub-history with fewer pending items and fewer classes of them.

    - Items that no order needs are removed.
    - The only possible writer of an observed value must take effect before the response that observed it.
    - Values that no call refers to are interchangeable, and so are the calls that write them.
    """
    problem = drop_unneeded_pending_ops(problem)
    machine = problem.machine
    writer_counts: Counter[StateValue] = Counter()
    observed_by_line: dict[StateValue, int] = {}
    named: set[StateValue] = set()
    for item in problem.items:
        writer_counts.update(set(machine.possible_writes(item.call)))
        named.update(machine.observed_values(item.call))
        if not item.pending:
            for value in machine.required_values(item.call):
                observed_by_line[value] = min(observed_by_line.get(value, NEVER), item.operation.completed)
    items = [_simplify_item(item, machine, writer_counts, observed_by_line, named) for item in problem.items]
    return SubHistory(problem.name, tuple(items), machine)


def _simplify_item(
    item: SearchItem,
    machine: Model,
    writer_counts: Counter[StateValue],
    observed_by_line: dict[StateValue, int],
    named: set[StateValue],
) -> SearchItem:
    required = set(machine.required_values(item.call))
    observed_unique_writes = [
        value for value in machine.possible_writes(item.call) if writer_counts[value] == 1 and value in observed_by_line
    ]
    if not item.pending:
        is_observed_by_others = any(value not in required for value in observed_unique_writes)
        return replace(item, to_be_seen=True) if is_observed_by_others else item
    for value in observed_unique_writes:
        confirmed = machine.as_confirmed_write(item.call, value)
        deadline = observed_by_line[value]
        if confirmed is not None and deadline > item.operation.invoked:
            return SearchItem(item.operation, confirmed, pending=False, deadline=deadline, to_be_seen=True)
    return SearchItem(item.operation, machine.anonymize_unobserved(item.call, named), pending=True)
