"""Estimates the work of template functions in steps. A step takes about as long as a simple action."""

from collections.abc import Iterator, Mapping, Sequence

from services.telemetry.rules.formatting import Struct, Value
from services.telemetry.rules.template_functions import PATTERN_COST_MAX, search_cost

STEP_US = 5
ARGUMENT_STEPS_MAX = 10_000
"""Maximum size of the arguments of one call, which cannot yield to the event loop."""

_CHARACTERS_PER_STEP = 16
_SORTED_SAMPLES_PER_STEP = 4
_VALUE_STEPS_MAX = 4096
"""The size at which counting stops, because the text of a larger value is too long to format."""
_SEARCH_COST_PER_STEP = 256
_PATTERN_STEPS = 10
_INVALID_PATTERN_STEPS = 1000
_REPLACEMENT_STEPS_MAX = 2000
_ACCESSORS = frozenset(("first", "index", "len", "not", "slice", "strvalue", "value"))
"""The functions whose time hardly depends on the size of their first argument."""


def size_steps(value: Value) -> int:
    """Returns the steps that it takes to format a value."""
    steps = 0
    pending = [value]
    while pending and steps < _VALUE_STEPS_MAX:
        item = pending.pop()
        if isinstance(item, str):
            steps += len(item) // _CHARACTERS_PER_STEP
        elif isinstance(item, Struct):
            pending.append(item.fields)
        elif isinstance(item, Mapping):
            steps += len(item)
            pending += item.values()
        elif isinstance(item, list):
            steps += len(item)
            pending += item
    return min(steps, _VALUE_STEPS_MAX)


def call_steps(name: str, arguments: Sequence[Value]) -> Iterator[int]:
    """Yields the steps of each part of a call. Raises ValueError if its arguments exceed ARGUMENT_STEPS_MAX."""
    match name, arguments:
        case "sortByLabel", [str() as label, list() as samples]:
            yield size_steps(label) + len(samples) // _SORTED_SAMPLES_PER_STEP
            return
    counted = arguments[1:] if name in _ACCESSORS else arguments
    total = 0
    for argument in counted:
        steps = size_steps(argument)
        yield steps
        total += steps
        if total > ARGUMENT_STEPS_MAX:
            raise ValueError(f"the arguments of {name} are too large")
    match name, arguments:
        case "match", [str() as expression, str() as text]:
            yield _search_steps(expression, text)
        case "reReplaceAll", [str() as expression, str() as replacement, str() as text]:
            # Each position can start another search, and expand each group reference.
            expansions = min((len(text) + 1) * (replacement.count("$") + 1), _REPLACEMENT_STEPS_MAX)
            yield 4 * _search_steps(expression, text) + expansions


def _search_steps(expression: str, text: str) -> int:
    try:
        # The added characters stand for the compilation of the pattern.
        cost = search_cost(expression, len(text) + _CHARACTERS_PER_STEP)
    except ValueError:
        return _INVALID_PATTERN_STEPS
    return _PATTERN_STEPS + min(cost, PATTERN_COST_MAX) // _SEARCH_COST_PER_STEP
