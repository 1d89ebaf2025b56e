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
    newest: dict[StateValue, int] = {}
    for item in items:
        for token in set(machine.observed_values(item.call)):
            observers[token].append(item)
        written = machine.written_value(item.call)
        if written is not None and written != ANY_VALUE:
            newest[written] = max(newest.get(written, 0), item.operation.invoked)
            if not item.pending:
                writers[written[0]].append(item)
    barriers = {cell: _CompletedWrites(members) for cell, members in writers.items()}
    indexes = []
    for index, item in enumerate(items):
        written = machine.written_value(item.call)
        if written == ANY_VALUE:
            continue
        if written is not None:
            others = [other for token in (written, ANY_VALUE) for other in observers[token] if other is not item]
            if others and newest[written] == item.operation.invoked and not item.pending:
                continue
            began = item.operation.invoked
            over = NEVER if item.pending else item.operation.completed
            barrier = barriers[written[0]].first_completion_after(over) if written[0] in barriers else NEVER
            if any(_may_follow_write(other, began, barrier) for other in others):
                continue
        indexes.append(index)
    return indexes


def _may_follow_write(item: SearchItem, began: int, barrier: int) -> bool:
    """Returns whether `item` can run between a write's start (line `began`) and its overwrite (`barrier`)."""
    return item.operation.invoked < barrier and (item.pending or item.operation.completed > began)


class _CompletedWrites:
    """The completed writes to one part of the model's state, such as a key, sorted by invocation."""

    def __init__(self, writers: list[SearchItem]) -> None:
        ordered = sorted(writers, key=lambda item: item.operation.invoked)
        self._began = [item.operation.invoked for item in ordered]
        self._over = [item.operation.completed for item in ordered]
        for index in range(len(ordered) - 2, -1, -1):
            self._over[index] = min(self._over[index], self._over[index + 1])

    def first_completion_after(self, line: int) -> int:
        """Returns the first line on which a write that began after history line `line` completed, or NEVER."""
        index = bisect_right(self._began, line)
        return self._over[index] if index < len(self._over) else NEVER


def drop_unneeded_pending_ops(problem: SubHistory) -> SubHistory:
    """Returns the sub-history without the pending operations that no linearization needs."""
    items = list(problem.items)
    while True:
        useless = {index for index in indexes_of_unobserved_calls(items, problem.machine) if items[index].pending}
        if not useless:
            return SubHistory(problem.name, tuple(items), problem.machine)
        items = [item for index, item in enumerate(items) if index not in useless]


def simplify_subhistory(problem: SubHistory) -> SubHistory:
    """Returns an equivalent sub-history with fewer pending items and fewer classes of them.

    - Items that no order needs are removed.
    - The only possible writer of an observed value must take effect before the response that observed it.
    - Values that no call refers to are interchangeable, and so are the calls that write them.
    """
    problem = drop_unneeded_pending_ops(problem)
    machine = problem.machine
    writers: Counter[StateValue] = Counter()
    seen_by: dict[StateValue, int] = {}
    named: set[StateValue] = set()
    for item in problem.items:
        writers.update(set(machine.possible_writes(item.call)))
        named.update(machine.observed_values(item.call))
        if not item.pending:
            for token in machine.required_values(item.call):
                seen_by[token] = min(seen_by.get(token, NEVER), item.operation.completed)
    items = [_simplify_item(item, machine, writers, seen_by, named) for item in problem.items]
    return SubHistory(problem.name, tuple(items), machine)


def _simplify_item(
    item: SearchItem,
    machine: Model,
    writers: Counter[StateValue],
    seen_by: dict[StateValue, int],
    named: set[StateValue],
) -> SearchItem:
    own = set(machine.required_values(item.call))
    seen = [token for token in machine.possible_writes(item.call) if writers[token] == 1 and token in seen_by]
    if not item.pending:
        return replace(item, to_be_seen=True) if any(token not in own for token in seen) else item
    for token in seen:
        taken = machine.as_confirmed_write(item.call, token)
        if taken is not None and seen_by[token] > item.operation.invoked:
            return SearchItem(item.operation, taken, pending=False, deadline=seen_by[token], to_be_seen=True)
    return SearchItem(item.operation, machine.anonymize_unobserved(item.call, named), pending=True)
