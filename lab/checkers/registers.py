"""The register model, with and without compare-and-set.

`read` returns the value, `write` takes it, and `cas` takes `[old, new]`. An `ok` `cas` has swapped the value, unless
its result is `false`, which means that it found another value. A `fail` `cas` never took effect and gives no
information. The initial value is null.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet

from lab.checkers.history import History, Operation, canonical_json
from lab.checkers.model_interface import (
    ANY_VALUE,
    Call,
    Model,
    ModelMismatch,
    SearchItem,
    State,
    StateValue,
    SubHistory,
)

_NULL = "null"
_WRITING_CALLS = ("write", "cas")
UNOBSERVED_VALUE = "an unobserved value"
"""The placeholder for written values that no read returned. As invalid JSON, it equals no real value."""


class RegisterModel:
    """A model of a register with canonical JSON states and the calls `read`, `write`, `cas` and `differs`.

    A call is `("read", value)`, `("write", value)`, `("cas", old, new)`, or `("differs", old)` for a `cas` that found
    another value. The value that a call expects is therefore its second item, and the value that it writes is its last.
    """

    def initial_state(self) -> State:
        return _NULL

    def step(self, state: State, call: Call) -> Sequence[State]:
        """Returns the state after a call, or nothing if the call is impossible in `state`."""
        kind = call[0]
        if kind == "write":
            return (call[1],)
        is_expected = state == call[1]
        if kind == "read" and is_expected:
            return (state,)
        if kind == "cas" and is_expected:
            return (call[2],)
        if kind == "differs" and not is_expected:
            return (state,)
        return ()

    def observed_values(self, call: Call) -> Iterable[StateValue]:
        """Returns the value that a call reads or compares, plus ANY_VALUE for a failed comparison."""
        kind = call[0]
        if kind == "write":
            return ()
        expected = _state_value(call[1])
        if kind == "differs":
            return (ANY_VALUE, expected)
        return (expected,)

    def written_value(self, call: Call) -> StateValue | None:
        if call[0] in _WRITING_CALLS:
            return _state_value(call[-1])
        return None

    def required_values(self, call: Call) -> Iterable[StateValue]:
        if call[0] in ("read", "cas") and call[1] != _NULL:
            return (_state_value(call[1]),)
        return ()

    def possible_writes(self, call: Call) -> Iterable[StateValue]:
        if call[0] in _WRITING_CALLS:
            return (_state_value(call[-1]),)
        return ()

    def as_confirmed_write(self, call: Call, written: StateValue) -> Call | None:
        """Returns the call unchanged: a `write` or successful `cas` has only one possible effect."""
        return call

    def anonymize_unobserved(self, call: Call, named: AbstractSet[StateValue]) -> Call:
        if _state_value(call[-1]) in named:
            return call
        return (*call[:-1], UNOBSERVED_VALUE)

    def relaxed_histories(self, items: Sequence[SearchItem]) -> Sequence[tuple[tuple[SearchItem, ...], Model]]:
        return ()

    def describe(self, call: Call) -> str:
        kind = call[0]
        if kind == "cas":
            return f"cas {call[1]} to {call[2]}"
        if kind == "differs":
            return f"cas from {call[1]} refused"
        return f"{kind} {call[1]}"

    def describe_state(self, state: State) -> str:
        return str(state)


def register_subhistories(history: History, *, with_cas: bool) -> list[SubHistory]:
    """Returns one sub-history per key. Raises ModelMismatch."""
    items_by_key: dict[str, list[SearchItem]] = defaultdict(list)
    model = RegisterModel()
    for operation in history.operations:
        call = _parse_call(operation, with_cas=with_cas)
        if call is None:
            continue
        is_indeterminate = operation.outcome == "info"
        items_by_key[canonical_json(operation.key)].append(SearchItem(operation, call, is_indeterminate))
    return [SubHistory(_describe_key(key), tuple(items), model) for key, items in items_by_key.items()]


def _state_value(value: object) -> StateValue:
    """Returns a value of the register's only part, which has the number 0."""
    return (0, str(value))


def _describe_key(key: str) -> str:
    return "the register" if key == _NULL else f"key {key}"


def _parse_call(operation: Operation, *, with_cas: bool) -> Call | None:
    """Returns the call of an operation, or None if the operation has no effect and gives no information."""
    if operation.f == "read":
        if operation.outcome != "ok":
            return None
        return ("read", canonical_json(operation.output))
    if operation.f == "write":
        if operation.outcome == "fail":
            return None
        return ("write", canonical_json(operation.input))
    if operation.f != "cas":
        supported = "read, write and cas" if with_cas else "read, write"
        raise ModelMismatch(operation, f"a register supports only {supported}")
    if not with_cas:
        raise ModelMismatch(operation, "a plain register does not support cas; use --model cas-register")
    return _parse_cas(operation)


def _parse_cas(operation: Operation) -> Call | None:
    if not isinstance(operation.input, list) or len(operation.input) != 2:
        raise ModelMismatch(operation, "the value of cas must be [old, new]")
    old = canonical_json(operation.input[0])
    new = canonical_json(operation.input[1])
    if operation.outcome == "fail":
        return None
    if operation.outcome == "ok" and operation.output is False:
        return ("differs", old)
    return ("cas", old, new)
