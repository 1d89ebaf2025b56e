"""Random executions of three replicas, with a model of each type that is computed from explicit causal histories.

The models use no clocks or dots: an update records the full set of updates that it had observed.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from hypothesis import note
from hypothesis import strategies as st

from structures.crdt import GCounter, GSet, LWWRegister, ORSet, PNCounter, SiblingSet, VectorClock

REPLICAS = ("a", "b", "é")
ELEMENTS = ("", "x", "名")


@dataclass(frozen=True, eq=False)
class Update:
    """One update. Each type interprets `number` and `element` in its own way."""

    replica: str
    number: int
    element: str
    observed: frozenset["Update"]


History = frozenset[Update]


@dataclass(frozen=True)
class Specification:
    """A type, the way that it applies an update, and the value that the model expects after a history."""

    crdt: Any
    apply: Callable[[Any, Update], Any]
    value: Callable[[Any], object]
    model: Callable[[History], object]


def _unreplaced(updates: History, replacements: History) -> list[Update]:
    return [update for update in updates if not any(update in later.observed for later in replacements)]


def _add_wins(history: History) -> set[str]:
    removes = frozenset(update for update in history if update.number < 0)
    return {
        add.element
        for add in history - removes
        if not any(add in remove.observed and remove.element == add.element for remove in removes)
    }


def _last_write(history: History) -> bytes:
    timestamps: dict[Update, int] = {}
    for update in sorted(history, key=lambda each: len(each.observed)):
        timestamps[update] = max(update.number, 1, *(timestamps[each] + 1 for each in update.observed))
    latest = _unreplaced(history, history)
    return max(latest, key=lambda each: (timestamps[each], each.replica)).element.encode() if latest else b""


SPECIFICATIONS = [
    Specification(
        VectorClock,
        lambda state, update: state.increment(update.replica),
        lambda state: state.counters,
        lambda history: Counter(update.replica for update in history),
    ),
    Specification(
        GCounter,
        lambda state, update: state.increment(update.replica, abs(update.number)),
        lambda state: state.value,
        lambda history: sum(abs(update.number) for update in history),
    ),
    Specification(
        PNCounter,
        lambda state, update: state.decrement(update.replica, update.number),
        lambda state: state.value,
        lambda history: -sum(update.number for update in history),
    ),
    Specification(
        GSet,
        lambda state, update: state.add(update.element),
        set,
        lambda history: {update.element for update in history},
    ),
    Specification(
        LWWRegister,
        lambda state, update: state.set(update.replica, update.element.encode(), update.number),
        lambda state: state.value,
        _last_write,
    ),
    Specification(
        ORSet,
        lambda state, update: (
            state.remove(update.element) if update.number < 0 else state.add(update.replica, update.element)
        ),
        set,
        _add_wins,
    ),
    Specification(
        SiblingSet,
        lambda state, update: state.put(update.replica, update.element.encode(), state.context),
        lambda state: sorted(state.values),
        lambda history: sorted(update.element.encode() for update in _unreplaced(history, history)),
    ),
]

Step = tuple[str, int, str, int | None]
"""A replica, the arguments of an update, and the index of an earlier state that the replica merges first, if any."""

STEPS = st.lists(
    st.tuples(st.sampled_from(REPLICAS), st.integers(-5, 5), st.sampled_from(ELEMENTS), st.none() | st.integers(0, 60)),
    min_size=3,
    max_size=25,
)


def execute(specification: Specification, steps: Sequence[Step]) -> list[tuple[Any, History]]:
    """Returns every state that a replica had, with its history. Any state can be delivered late or repeatedly."""
    states: list[tuple[Any, History]] = [(specification.crdt(), frozenset())]
    current = dict.fromkeys(REPLICAS, states[0])
    for replica, number, element, received in steps:
        state, history = current[replica]
        if received is not None:
            other, other_history = states[-1 - received % len(states)]
            state = state.merge(other)
            history = history | other_history
            states.append((state, history))
        update = Update(replica, number, element, history)
        current[replica] = specification.apply(state, update), history | {update}
        states.append(current[replica])
    return states


def state_count(steps: Sequence[Step]) -> int:
    """Returns the number of states that `execute` returns, which is the same for all types."""
    return 1 + len(steps) + sum(received is not None for *_, received in steps)


def execute_for_each_type(steps: Sequence[Step]) -> Iterator[tuple[Specification, list[tuple[Any, History]]]]:
    """Yields each type with the result of `execute`. In the report of a failure, the last note names the type."""
    for specification in SPECIFICATIONS:
        note(f"checking {specification.crdt.__name__}")
        states = execute(specification, steps)
        assert len(states) == state_count(steps)
        yield specification, states
