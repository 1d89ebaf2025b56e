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
from typing import TypeAlias

from lab.checkers.history import NEVER
from lab.checkers.model_interface import Call, SearchItem, State, SubHistory, simplify_subhistory
from lab.checkers.verdict import CheckLimits, Validity

SearchPath: TypeAlias = "tuple[SearchPath, tuple[int, ...], int] | None"
"""A partial linearization as a linked list: (previous path, item indexes, state number)."""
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

    __slots__ = ("base", "came_from", "candidates", "lifted", "path", "pending", "state", "used", "window")

    def __init__(
        self, lifted: tuple[int, ...], used: int, state: int, base: int, window: int, pending: int, path: SearchPath
    ) -> None:
        self.lifted = lifted
        self.used = used
        """The equivalence class of the pending call that led to this frame, or -1 if a completed call did."""
        self.state = state
        self.base = base
        """The index below which all completed operations are linearized."""
        self.window = window
        """A bitmap in which bit i is set if completed operation `base + i` is linearized."""
        self.pending = pending
        """Bitmap of the linearized pending operations, with one contiguous bit range per equivalence class."""
        self.path = path
        self.came_from = -1
        """The state before the last operation, used to prune next operations that make it redundant; -1 if unused."""
        self.candidates: list[tuple[int, int]] = []
        """A stack of (move, next state): a move is a completed operation's index, or -1 - c for pending class c."""


class _LinearizationSearch:
    def __init__(self, problem: SubHistory, budget: SearchBudget) -> None:
        self._machine = problem.machine
        self._budget = budget
        completed = sorted(
            (item for item in problem.items if not item.pending), key=lambda item: item.operation.invoked
        )
        waiting: dict[Call, list[SearchItem]] = {}
        for item in sorted((item for item in problem.items if item.pending), key=lambda item: item.operation.invoked):
            waiting.setdefault(item.call, []).append(item)
        self._completed = completed
        self._classes = list(waiting.values())
        self._used = [0] * len(self._classes)
        widths = [0]
        for members in self._classes:
            widths.append(widths[-1] + len(members))
        self._offsets = widths
        self._build_linked_list()
        self._states: list[State] = []
        self._numbers: dict[State, int] = {}
        tables: dict[Call, dict[int, tuple[int, ...]]] = {}
        self._tables = [tables.setdefault(item.call, {}) for item in completed]
        self._is_read_only = [problem.machine.written_value(item.call) is None for item in completed]
        self._class_tables: list[dict[int, tuple[int, ...]]] = [{} for _ in self._classes]
        self._remaining = len(completed)
        self._furthest_line = -1
        self._furthest: tuple[SearchPath, int] = (None, -1)

    def _build_linked_list(self) -> None:
        """Builds the linked list. Node i is the call of item i, node n + i its return, and node 2n the sentinel."""
        count = len(self._completed)
        events = [(item.operation.invoked, i) for i, item in enumerate(self._completed)]
        # An observed write returns directly after its reader, so a failed search is stuck on the reader.
        events += [(item.completion_line, count + i) for i, item in enumerate(self._completed) if item.deadline is None]
        events += [
            (item.completion_line, 2 * count + i) for i, item in enumerate(self._completed) if item.deadline is not None
        ]
        order = [2 * count, *(node if node < 2 * count else node - count for _, node in sorted(events))]
        self._next = [0] * (2 * count + 1)
        self._previous = [0] * (2 * count + 1)
        for left, right in zip(order, order[1:] + order[:1], strict=True):
            self._next[left] = right
            self._previous[right] = left

    def _unlink_operation(self, place: int) -> None:
        following = self._next
        previous = self._previous
        for node in (place, place + len(self._completed)):
            left = previous[node]
            right = following[node]
            following[left] = right
            previous[right] = left
        self._remaining -= 1

    def _relink_operation(self, place: int) -> None:
        following = self._next
        previous = self._previous
        for node in (place + len(self._completed), place):
            following[previous[node]] = node
            previous[following[node]] = node
        self._remaining += 1

    def _intern_state(self, state: State) -> int:
        number = self._numbers.get(state)
        if number is None:
            number = self._numbers[state] = len(self._states)
            self._states.append(state)
        return number

    def _next_states(self, table: dict[int, tuple[int, ...]], call: Call, state: int) -> tuple[int, ...]:
        after = table.get(state)
        if after is None:
            after = tuple(self._intern_state(each) for each in self._machine.step(self._states[state], call))
            table[state] = after
        return after

    def _expand_frame(self, frame: _SearchFrame) -> None:
        """Linearizes the operations that need no branching, and lists the candidates for the next step."""
        following = self._next
        tables = self._tables
        completed = self._completed
        is_read_only = self._is_read_only
        count = len(completed)
        state = frame.state
        candidates: list[tuple[int, int]] = []
        lifted: list[int] = []
        same = (state,)
        node = following[2 * count]
        while node < count:
            after = tables[node].get(state)
            if after is None:
                after = self._next_states(tables[node], completed[node].call, state)
            if after == same and is_read_only[node]:
                left = self._previous[node]
                self._unlink_operation(node)
                lifted.append(node)
                frame.window |= 1 << (node - frame.base)
                node = following[left]
                continue
            candidates += [(node, each) for each in after]
            node = following[node]
        if lifted:
            frame.lifted += tuple(lifted)
            frame.path = (frame.path, tuple(lifted), state)
        window = frame.window
        ones = (~window & (window + 1)).bit_length() - 1
        frame.window = window >> ones
        frame.base += ones
        if not self._remaining:
            return
        if len(candidates) > 1:
            # Heuristic: try the operation that returns first. Candidates are popped from the end of the list.
            candidates.sort(key=lambda candidate: -completed[candidate[0]].completion_line)
        first_return = completed[node - count].completion_line
        if first_return > self._furthest_line:
            self._furthest_line = first_return
            self._furthest = (frame.path, node - count)
        waiting: list[tuple[int, int]] = []
        for number, members in enumerate(self._classes):
            used = self._used[number]
            if used < len(members) and members[used].operation.invoked < first_return:
                after = self._next_states(self._class_tables[number], members[used].call, state)
                waiting += [(-1 - number, each) for each in after if each != state]
        candidates = waiting + candidates
        if frame.came_from >= 0 and not lifted:
            candidates = [each for each in candidates if not self._reaches_same_state_from(each, frame.came_from)]
        frame.candidates = candidates

    def _reaches_same_state_from(self, candidate: tuple[int, int], state: int) -> bool:
        choice, after = candidate
        if choice >= 0:
            return after in self._next_states(self._tables[choice], self._completed[choice].call, state)
        members = self._classes[-1 - choice]
        return after in self._next_states(self._class_tables[-1 - choice], members[0].call, state)

    def run(self) -> Linearization:
        budget = self._budget
        seen: dict[tuple[int, int, int], int | list[int]] = {}
        remembered = 0
        root = _SearchFrame((), -1, self._intern_state(self._machine.initial_state()), 0, 0, 0, None)
        self._expand_frame(root)
        stack = [root]
        if not self._remaining:
            return self._success_result(root.path)
        next_reading = budget.steps
        while stack:
            frame = stack[-1]
            if not frame.candidates:
                stack.pop()
                self._backtrack(frame)
                continue
            budget.steps += 1
            if budget.steps >= next_reading:
                next_reading = budget.steps + _STEPS_BETWEEN_CLOCK_READINGS
                if (reason := budget.exhausted_reason()) is not None:
                    return self._unknown_result(reason)
            new = self._child_frame(frame, *frame.candidates.pop())
            self._expand_frame(new)
            if not self._remaining:
                return self._success_result(new.path)
            key = (new.base, new.window, new.state)
            known = seen.get(key)
            if known is None:
                seen[key] = new.pending
                remembered += 1
                if remembered > budget.limits.configurations_max:
                    return self._unknown_result(
                        f"exceeded the limit of {budget.limits.configurations_max} configurations"
                    )
            elif isinstance(known, int):
                if known & ~new.pending == 0:
                    self._backtrack(new)
                    continue
                seen[key] = new.pending if new.pending & ~known == 0 else [known, new.pending]
                remembered += 1
            else:
                if any(each & ~new.pending == 0 for each in known):
                    self._backtrack(new)
                    continue
                seen[key] = [each for each in known if new.pending & ~each] + [new.pending]
                remembered += 1
            stack.append(new)
        path, stuck = self._furthest
        return Linearization("no", "", self._path_to_order(path), self._completed[stuck])

    def _child_frame(self, frame: _SearchFrame, choice: int, state: int) -> _SearchFrame:
        if choice >= 0:
            self._unlink_operation(choice)
            window = frame.window | 1 << (choice - frame.base)
            path: SearchPath = (frame.path, (choice,), state)
            entered = _SearchFrame((choice,), -1, state, frame.base, window, frame.pending, path)
            if self._completed[choice].to_be_seen:
                entered.came_from = frame.state
            return entered
        number = -1 - choice
        used = self._used[number]
        self._used[number] = used + 1
        pending = frame.pending | 1 << (self._offsets[number] + used)
        path = (frame.path, (-1 - self._offsets[number] - used,), state)
        entered = _SearchFrame((), number, state, frame.base, frame.window, pending, path)
        entered.came_from = frame.state
        return entered

    def _backtrack(self, frame: _SearchFrame) -> None:
        for index in reversed(frame.lifted):
            self._relink_operation(index)
        if frame.used >= 0:
            self._used[frame.used] -= 1

    def _success_result(self, path: SearchPath) -> Linearization:
        return Linearization("yes", "", self._path_to_order(path), None)

    def _unknown_result(self, reason: str) -> Linearization:
        return Linearization("unknown", reason, self._path_to_order(self._furthest[0]), None)

    def _path_to_order(self, path: SearchPath) -> tuple[tuple[SearchItem, State], ...]:
        flat = [item for members in self._classes for item in members]
        order: list[tuple[SearchItem, State]] = []
        while path is not None:
            path, indexes, state = path
            for index in reversed(indexes):
                item = self._completed[index] if index >= 0 else flat[-1 - index]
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
