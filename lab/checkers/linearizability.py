"""Searches for an order of operations that is consistent with every response and with real time.

This is Wing and Gong's search with Lowe's improvements. The history is a doubly linked list of calls and returns. An
operation is linearized by lifting its call and return out of the list. Only calls before the first return may come
next. A configuration (the set of linearized operations, and the state) is never visited twice. Four optimizations keep
the number of configurations small:

- A completed read-only call whose response matches the current state is linearized immediately, without branching:
  any valid order that has it later stays valid if it is moved here. This does not apply to a write of the current
  value, which changes nothing now but may do so later.
- Pending operations (no response) are kept outside the list, because they need not be linearized at all. Equal ones
  are interchangeable, so they are used in invocation order. One that would not change the state is not tried.
- A pending operation is linearized only directly before an operation that needs it. If the next operation reaches the
  same state without it, the order without it is equally good and is tried from the parent configuration. The same
  applies to the only write that explains some response: if it is overwritten first, it cannot be observed.
- Of two configurations with the same completed operations and state, the one that used a subset of the other's pending
  operations subsumes the other. The cache therefore keeps only the minimal sets of pending operations.

The search looks ahead (a value that is read later must not be overwritten), so the point where it gets stuck is not
necessarily the shortest non-linearizable prefix. `shrink.py` finds that prefix.

References: Wing and Gong, "Testing and verifying concurrent objects", JPDC 1993; Lowe, "Testing for linearizability",
Concurrency and Computation 2017; Athalye, Porcupine.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from typing import TypeAlias

from lab.checkers.history import NEVER
from lab.checkers.model_interface import Call, SearchItem, State, SubHistory, simplify_subhistory
from lab.checkers.verdict import CheckLimits, Validity

SearchPath: TypeAlias = "tuple[SearchPath, tuple[int, ...], int] | None"
"""A partial linearization as a linked list: (previous path, item indexes, state number). The index of a pending
operation is -1 - b, where b is its bit in `_SearchFrame.pending`.
"""
_Transitions: TypeAlias = dict[int, tuple[int, ...]]
"""The cached results of one call: the possible next states, by state number."""
_NONE = -1
"""The value of an unset state number, class number, item index or line number."""
_STEPS_BETWEEN_CLOCK_READINGS = 2048


@dataclass(slots=True)
class SearchBudget:
    """The step and time limits of a linearizability search, shared by all sub-histories of a history."""

    limits: CheckLimits
    monotonic_s: Callable[[], float]
    steps: int = 0
    started_s: float = field(init=False)

    def __post_init__(self) -> None:
        self.started_s = self.monotonic_s()

    def exhausted_reason(self) -> str | None:
        """Returns a description of the limit that was reached, or None if budget remains."""
        if self.steps >= self.limits.steps_max:
            return f"exceeded the limit of {self.limits.steps_max} steps"
        if self.monotonic_s() - self.started_s >= self.limits.seconds_max:
            return f"exceeded the limit of {self.limits.seconds_max:g} s"
        return None


@dataclass(frozen=True, slots=True)
class Linearization:
    """The result of a search for a valid sequential order of a history's operations."""

    answer: Validity
    reason: str
    """The reason that the linearizability check was inconclusive, or empty if it reached a result."""
    order: tuple[tuple[SearchItem, State], ...]
    """The linearized operations and the state after each; only the longest valid prefix if the search failed."""
    stuck: SearchItem | None
    """The operation whose return the search could not get past, if the history is not linearizable."""


def linearize(problem: SubHistory, budget: SearchBudget) -> Linearization:
    """Searches for a linearization. Usually linear in the history length, at worst exponential in the concurrency."""
    return _LinearizationSearch(simplify_subhistory(problem), budget).run()


class _SearchFrame:
    """A node of the depth-first search: a partial linearization, its model state and the untried next calls."""

    __slots__ = (
        "base",
        "candidates",
        "lifted",
        "path",
        "pending",
        "pending_class",
        "previous_state",
        "state",
        "window",
    )

    def __init__(
        self,
        lifted: tuple[int, ...],
        pending_class: int,
        state: int,
        base: int,
        window: int,
        pending: int,
        path: SearchPath,
    ) -> None:
        self.lifted = lifted
        """The completed operations that this frame has removed from the linked list."""
        self.pending_class = pending_class
        """The equivalence class of the pending call that led to this frame, or _NONE if a completed call did."""
        self.state = state
        self.base = base
        """The index below which all completed operations are linearized."""
        self.window = window
        """A bitmap in which bit i is set if completed operation `base + i` is linearized."""
        self.pending = pending
        """Bitmap of the linearized pending operations, with one contiguous bit range per equivalence class."""
        self.path = path
        self.previous_state = _NONE
        """The state before the last operation, if the search prunes next operations that make it redundant."""
        self.candidates: list[tuple[int, int]] = []
        """A stack of (move, next state): a move is a completed operation's index, or -1 - c for pending class c."""


class _LinearizationSearch:
    def __init__(self, problem: SubHistory, budget: SearchBudget) -> None:
        self._machine = problem.machine
        self._budget = budget
        items = sorted(problem.items, key=lambda item: item.operation.invoked)
        completed = [item for item in items if not item.pending]
        pending_by_call: dict[Call, list[SearchItem]] = {}
        for item in items:
            if item.pending:
                pending_by_call.setdefault(item.call, []).append(item)
        self._completed = completed
        self._pending_classes = list(pending_by_call.values())
        """The equivalence classes of pending operations, each in invocation order."""
        self._used_counts = [0] * len(self._pending_classes)
        """The number of linearized operations in each class."""
        self._class_offsets = [0, *accumulate(map(len, self._pending_classes))]
        """The first bit of each class in `_SearchFrame.pending`."""
        self._build_linked_list()
        self._states: list[State] = []
        self._state_numbers: dict[State, int] = {}
        transitions_by_call: dict[Call, _Transitions] = {}
        self._transitions = [transitions_by_call.setdefault(item.call, {}) for item in completed]
        self._is_read_only = [problem.machine.written_value(item.call) is None for item in completed]
        self._class_transitions: list[_Transitions] = [{} for _ in self._pending_classes]
        self._remaining = len(completed)
        """The number of completed operations that are not yet linearized."""
        self._furthest_line = _NONE
        self._furthest_path: SearchPath = None
        self._furthest_item = _NONE
        """The completed operation with the latest return that the search has reached, along `_furthest_path`."""

    def _build_linked_list(self) -> None:
        """Builds the linked list. Node i is the call of item i, node n + i its return, and node 2n the sentinel."""
        count = len(self._completed)
        sentinel = 2 * count
        events: list[tuple[int, bool, int]] = []
        for index, item in enumerate(self._completed):
            events.append((item.operation.invoked, False, index))
            # An observed write returns directly after its reader, so a failed search is stuck on the reader.
            sorts_last_in_line = item.deadline is not None
            events.append((item.completion_line, sorts_last_in_line, count + index))
        order = [sentinel, *(node for _, _, node in sorted(events))]
        self._next = [0] * (sentinel + 1)
        self._previous = [0] * (sentinel + 1)
        for left, right in pairwise([*order, sentinel]):
            self._next[left] = right
            self._previous[right] = left

    def _unlink_operation(self, index: int) -> None:
        following = self._next
        previous = self._previous
        for node in (index, index + len(self._completed)):
            left = previous[node]
            right = following[node]
            following[left] = right
            previous[right] = left
        self._remaining -= 1

    def _relink_operation(self, index: int) -> None:
        following = self._next
        previous = self._previous
        for node in (index + len(self._completed), index):
            following[previous[node]] = node
            previous[following[node]] = node
        self._remaining += 1

    def _intern_state(self, state: State) -> int:
        number = self._state_numbers.get(state)
        if number is None:
            number = self._state_numbers[state] = len(self._states)
            self._states.append(state)
        return number

    def _next_states(self, table: _Transitions, call: Call, state: int) -> tuple[int, ...]:
        after = table.get(state)
        if after is None:
            after = tuple(map(self._intern_state, self._machine.step(self._states[state], call)))
            table[state] = after
        return after

    def _expand_frame(self, frame: _SearchFrame) -> None:
        """Linearizes the operations that need no branching, and lists the candidates for the next step."""
        following = self._next
        transitions = self._transitions
        completed = self._completed
        is_read_only = self._is_read_only
        count = len(completed)
        state = frame.state
        candidates: list[tuple[int, int]] = []
        lifted: list[int] = []
        unchanged = (state,)
        sentinel = 2 * count
        node = following[sentinel]
        while node < count:  # Only the calls before the first return can come next.
            after = transitions[node].get(state)
            if after is None:
                after = self._next_states(transitions[node], completed[node].call, state)
            if after == unchanged and is_read_only[node]:
                left = self._previous[node]
                self._unlink_operation(node)
                lifted.append(node)
                frame.window |= 1 << (node - frame.base)
                node = following[left]
                continue
            candidates += [(node, next_state) for next_state in after]
            node = following[node]
        if lifted:
            frame.lifted += tuple(lifted)
            frame.path = (frame.path, tuple(lifted), state)
        # The window slides past its linearized prefix, so that equal configurations have equal keys.
        window = frame.window
        lowest_clear_bit = ~window & (window + 1)
        prefix_length = lowest_clear_bit.bit_length() - 1
        frame.window = window >> prefix_length
        frame.base += prefix_length
        if not self._remaining:
            return
        if len(candidates) > 1:
            # Heuristic: try the operation that returns first. Candidates are popped from the end of the list.
            candidates.sort(key=lambda candidate: -completed[candidate[0]].completion_line)
        first_to_return = node - count
        return_line = completed[first_to_return].completion_line
        if return_line > self._furthest_line:
            self._furthest_line = return_line
            self._furthest_path = frame.path
            self._furthest_item = first_to_return
        pending_candidates: list[tuple[int, int]] = []
        for number, members in enumerate(self._pending_classes):
            used = self._used_counts[number]
            if used < len(members) and members[used].operation.invoked < return_line:
                after = self._next_states(self._class_transitions[number], members[used].call, state)
                move = -1 - number
                pending_candidates += [(move, next_state) for next_state in after if next_state != state]
        candidates = pending_candidates + candidates
        previous_state = frame.previous_state
        if previous_state != _NONE and not lifted:
            candidates = [
                candidate for candidate in candidates if not self._reaches_same_state_from(candidate, previous_state)
            ]
        frame.candidates = candidates

    def _reaches_same_state_from(self, candidate: tuple[int, int], state: int) -> bool:
        move, after = candidate
        if move >= 0:
            return after in self._next_states(self._transitions[move], self._completed[move].call, state)
        number = -1 - move
        members = self._pending_classes[number]
        return after in self._next_states(self._class_transitions[number], members[0].call, state)

    def run(self) -> Linearization:
        budget = self._budget
        # The minimal sets of pending operations, by configuration. A single bitmap is stored without a list.
        visited: dict[tuple[int, int, int], int | list[int]] = {}
        cached_count = 0
        initial_state = self._intern_state(self._machine.initial_state())
        root = _SearchFrame(lifted=(), pending_class=_NONE, state=initial_state, base=0, window=0, pending=0, path=None)
        self._expand_frame(root)
        stack = [root]
        if not self._remaining:
            return self._success_result(root.path)
        next_budget_check = budget.steps
        while stack:
            frame = stack[-1]
            if not frame.candidates:
                stack.pop()
                self._backtrack(frame)
                continue
            budget.steps += 1
            if budget.steps >= next_budget_check:
                next_budget_check = budget.steps + _STEPS_BETWEEN_CLOCK_READINGS
                if (reason := budget.exhausted_reason()) is not None:
                    return self._unknown_result(reason)
            move, state = frame.candidates.pop()
            child = self._child_frame(frame, move, state)
            self._expand_frame(child)
            if not self._remaining:
                return self._success_result(child.path)
            key = (child.base, child.window, child.state)
            known = visited.get(key)
            pending = child.pending
            # For bitmaps, `a & ~b == 0` means that a is a subset of b.
            if known is None:
                visited[key] = pending
                cached_count += 1
                if cached_count > budget.limits.configurations_max:
                    return self._unknown_result(
                        f"exceeded the limit of {budget.limits.configurations_max} configurations"
                    )
            elif isinstance(known, int):
                is_subsumed = known & ~pending == 0
                if is_subsumed:
                    self._backtrack(child)
                    continue
                subsumes_known = pending & ~known == 0
                visited[key] = pending if subsumes_known else [known, pending]
                cached_count += 1
            else:
                is_subsumed = any(bitmap & ~pending == 0 for bitmap in known)
                if is_subsumed:
                    self._backtrack(child)
                    continue
                still_minimal = [bitmap for bitmap in known if pending & ~bitmap != 0]
                visited[key] = [*still_minimal, pending]
                cached_count += 1
            stack.append(child)
        return Linearization("no", "", self._path_to_order(self._furthest_path), self._completed[self._furthest_item])

    def _child_frame(self, frame: _SearchFrame, move: int, state: int) -> _SearchFrame:
        if move >= 0:
            self._unlink_operation(move)
            window = frame.window | 1 << (move - frame.base)
            path: SearchPath = (frame.path, (move,), state)
            child = _SearchFrame((move,), _NONE, state, frame.base, window, frame.pending, path)
            if self._completed[move].to_be_seen:
                child.previous_state = frame.state
            return child
        number = -1 - move
        used = self._used_counts[number]
        self._used_counts[number] = used + 1
        bit = self._class_offsets[number] + used
        pending = frame.pending | 1 << bit
        path = (frame.path, (-1 - bit,), state)
        child = _SearchFrame((), number, state, frame.base, frame.window, pending, path)
        child.previous_state = frame.state
        return child

    def _backtrack(self, frame: _SearchFrame) -> None:
        for index in reversed(frame.lifted):
            self._relink_operation(index)
        if frame.pending_class != _NONE:
            self._used_counts[frame.pending_class] -= 1

    def _success_result(self, path: SearchPath) -> Linearization:
        return Linearization("yes", "", self._path_to_order(path), None)

    def _unknown_result(self, reason: str) -> Linearization:
        return Linearization("unknown", reason, self._path_to_order(self._furthest_path), None)

    def _path_to_order(self, path: SearchPath) -> tuple[tuple[SearchItem, State], ...]:
        pending_items = [item for members in self._pending_classes for item in members]
        order: list[tuple[SearchItem, State]] = []
        while path is not None:
            path, indexes, state = path
            for index in reversed(indexes):
                item = self._completed[index] if index >= 0 else pending_items[-1 - index]
                order.append((item, self._states[state]))
        order.reverse()
        return tuple(order)


def history_until_completion(problem: SubHistory, stuck: SearchItem) -> SubHistory:
    """Returns the history up to the completion of `stuck`. Operations still open at that point become pending."""
    line = stuck.operation.completed
    assert line != NEVER
    items = tuple(
        SearchItem(item.operation, item.call, item.pending or item.operation.completed > line)
        for item in problem.items
        if item.operation.invoked < line
    )
    return SubHistory(problem.name, items, problem.machine)
