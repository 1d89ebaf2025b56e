"""Resolves the placeholders of parsed expressions, and checks the operands and paths that result."""

import re
from collections.abc import Iterable
from typing import Any

from services.documents.expressions.parser import ExpressionError, parse_condition, parse_projection, parse_update
from services.documents.expressions.program import Action, Path, Program, Step
from services.documents.model.errors import RequestError, invalid, malformed
from services.documents.model.values import (
    JSON_TYPES,
    SCALAR_TYPES,
    SET_TYPES,
    Normalizer,
    Value,
    ordered,
    type_of,
    value_size,
)

SUBSTITUTED_BYTES_MAX = 2 * 1024 * 1024
"""The limit on the names and values in a request's expressions. Each use of a placeholder counts."""
_PLACEHOLDER = re.compile(r"[#:][A-Za-z0-9_]{1,254}")
_OPERAND_TYPES = {
    **dict.fromkeys(("<", "<=", ">", ">=", "BETWEEN"), SCALAR_TYPES),
    **dict.fromkeys(("+", "-"), ("N",)),
    "begins_with": ("S", "B"),
    "attribute_type": ("S",),
    "size": ("S", "B", "M", "L", *SET_TYPES),
    "list_append": ("L",),
    "ADD": ("N", *SET_TYPES),
    "DELETE": SET_TYPES,
}


def _show_path(path: Path) -> str:
    return "[" + ", ".join(f"[{part}]" if isinstance(part, int) else part for part in path) + "]"


def check_paths(paths: Iterable[Path]) -> None:
    """Rejects paths of which one contains another, or which use one attribute both as a map and as a list."""
    complete: dict[Path, Path] = {}  # The paths so far, each mapped to itself.
    parents: dict[Path, Path] = {}  # Their proper prefixes, each mapped to the first path that has it.
    for path in paths:
        other = complete.get(path) or parents.get(path)
        problem = "overlap"
        for length in range(1, len(path)):
            sibling = parents.setdefault(path[:length], path)
            other = other or complete.get(path[:length])
            if other is None and type(sibling[length]) is not type(path[length]):
                other = sibling
                problem = "conflict"
        if other is not None:
            raise ExpressionError(
                f"Two document paths {problem} with each other; must remove or rewrite one of these paths; "
                f"path one: {_show_path(other)}, path two: {_show_path(path)}"
            )
        complete[path] = path


def check_operands(op: str, operands: list[Value | None]) -> None:
    """Rejects constant operands that the operator cannot use. None stands for an operand that is not constant."""
    allowed = _OPERAND_TYPES.get(op)
    if allowed is None:
        return
    typed_operands = operands[1:] if op == "attribute_type" else operands  # The tested attribute can have any type.
    for operand in typed_operands:
        if operand is not None and type_of(operand) not in allowed:
            raise ExpressionError(
                "Incorrect operand type for operator or function; "
                f"operator or function: {op}, operand type: {type_of(operand)}"
            )
    last = operands[-1]
    if op == "attribute_type" and last is not None and last["S"] not in JSON_TYPES:
        raise ExpressionError(
            f"Invalid attribute type name found; type: {last['S']}, valid types: {{B,NULL,SS,BOOL,L,BS,N,NS,S,M}}"
        )
    if op == "BETWEEN":
        low = operands[1]
        if low is not None and last is not None:
            _check_bounds(low, last)


def _check_bounds(low: Value, high: Value) -> None:
    if type_of(low) != type_of(high):
        problem = "same data type for lower and upper bounds"
    elif ordered(low) > ordered(high):
        problem = "upper bound to be greater than or equal to lower bound"
    else:
        return
    raise ExpressionError(
        f"The BETWEEN operator requires {problem}; "
        f"lower bound operand: {_show_value(low)}, upper bound operand: {_show_value(high)}"
    )


def _show_value(value: Value) -> str:
    kind = type_of(value)
    return f"AttributeValue: {{{kind}:{value[kind]}}}"


def _check_placeholders(parameter: str, sigil: str, given: dict[str, Any] | None) -> dict[str, Any]:
    if given is not None and not given:
        raise invalid(f"{parameter} must not be empty")
    for key in given or ():
        if not _PLACEHOLDER.fullmatch(key) or key[0] != sigil:
            raise invalid(f'{parameter} contains invalid key: Syntax error; key: "{key}"')
    return given or {}


class Bindings:
    """The expression attribute names and values of one request. Call `finish` after compiling its expressions."""

    def __init__(self, names: dict[str, Any] | None, values: dict[str, Any] | None, normalizer: Normalizer) -> None:
        self._names = _check_placeholders("ExpressionAttributeNames", "#", names)
        for key, name in self._names.items():
            if not isinstance(name, str):
                raise malformed("An expression attribute name is not a string")
            if not name:
                raise invalid(f"ExpressionAttributeNames contains invalid value: Empty attribute name for key {key}")
        self._values: dict[str, Value] = {}
        for key, raw in _check_placeholders("ExpressionAttributeValues", ":", values).items():
            try:
                self._values[key] = normalizer.value(raw)
            except RequestError as error:
                message = f"ExpressionAttributeValues contains invalid value: {error.message} for key {key}"
                raise RequestError(error.code, message) from None
        self._sizes: dict[str, int] = {}
        self._used: set[str] = set()
        self._substituted_bytes = 0

    def _use(self, placeholder: str, size: int) -> None:
        self._used.add(placeholder)
        self._substituted_bytes += size
        if self._substituted_bytes > SUBSTITUTED_BYTES_MAX:
            raise ExpressionError("The expression attribute names and values have exceeded the maximum allowed size")

    def _name(self, part: str | int) -> str | int:
        if isinstance(part, int) or part[0] != "#":
            return part
        name: str | None = self._names.get(part)
        if name is None:
            raise ExpressionError(
                f"An expression attribute name used in the document path is not defined; attribute name: {part}"
            )
        self._use(part, len(name))
        return name

    def _value(self, placeholder: str) -> Value:
        value = self._values.get(placeholder)
        if value is None:
            raise ExpressionError(
                f"An expression attribute value used in expression is not defined; attribute value: {placeholder}"
            )
        if placeholder not in self._sizes:
            self._sizes[placeholder] = value_size(value)
        self._use(placeholder, self._sizes[placeholder])
        return value

    def _program(self, template: Program) -> Program:
        steps: list[Step] = []
        constants: list[Value | None] = []  # The evaluation stack, with None for an entry that is not constant.
        for step in template:
            if step.op == "path":
                steps.append(Step("path", 0, tuple(map(self._name, step.path))))
            elif step.op == "value":
                placeholder = str(step.path[0])
                steps.append(Step("value", 0, (), self._value(placeholder)))
            else:
                check_operands(step.op, constants[-step.arity :])
                del constants[-step.arity :]
                steps.append(step)
            constants.append(steps[-1].value)
        return tuple(steps)

    def condition(self, parameter: str, text: str | None) -> Program:
        try:
            return () if text is None else self._program(parse_condition(text))
        except ExpressionError as error:
            raise invalid(f"Invalid {parameter}: {error}") from None

    def projection(self, text: str | None) -> tuple[Path, ...]:
        if text is None:
            return ()
        try:
            paths = tuple(tuple(map(self._name, path)) for path in parse_projection(text))
            check_paths(paths)
        except ExpressionError as error:
            raise invalid(f"Invalid ProjectionExpression: {error}") from None
        return paths

    def update(self, text: str | None) -> tuple[Action, ...]:
        if text is None:
            return ()
        try:
            actions = tuple(
                Action(action.op, tuple(map(self._name, action.path)), self._program(action.operand))
                for action in parse_update(text)
            )
            check_paths(action.path for action in actions)
            for action in actions:
                check_operands(action.op, [step.value for step in action.operand])
        except ExpressionError as error:
            raise invalid(f"Invalid UpdateExpression: {error}") from None
        return actions

    def finish(self) -> None:
        """Rejects placeholders that no expression used."""
        if len(self._used) == len(self._names) + len(self._values):
            return
        for kind, given in (("Names", self._names), ("Values", self._values)):
            unused = ", ".join(key for key in given if key not in self._used)
            if unused:
                raise invalid(f"Value provided in ExpressionAttribute{kind} unused in expressions: keys: {{{unused}}}")
