"""The syntax tree of a type-checked PromQL expression. Parentheses have no node."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal, TypeAlias

from services.telemetry.series import Matcher

ValueType: TypeAlias = Literal["scalar", "string", "vector", "matrix"]
At: TypeAlias = int | Literal["start", "end"] | None
"""The argument of an `@` modifier. A number is a time in milliseconds."""


@dataclass(frozen=True, slots=True)
class NumberLiteral:
    """A number, or a duration in seconds."""

    value: float
    type: ValueType = "scalar"


@dataclass(frozen=True, slots=True)
class StringLiteral:
    """A string. Bytes that are not valid UTF-8 are represented as by the `surrogateescape` error handler."""

    value: str
    type: ValueType = "string"


@dataclass(frozen=True, slots=True)
class VectorSelector:
    """An instant vector selector. The metric name is one of the matchers."""

    matchers: tuple[Matcher, ...]
    offset_ms: int
    at: At
    type: ValueType = "vector"


@dataclass(frozen=True, slots=True)
class RangeSelector:
    """A PromQL range vector selector, such as `http_requests_total[5m]`."""

    matchers: tuple[Matcher, ...]
    range_ms: int
    offset_ms: int
    at: At
    type: ValueType = "matrix"


@dataclass(frozen=True, slots=True)
class Subquery:
    """An instant vector expression that is evaluated at each multiple of `step_ms` in a range."""

    operand: "Expression"
    range_ms: int
    step_ms: int
    offset_ms: int
    at: At
    type: ValueType = "matrix"


@dataclass(frozen=True, slots=True)
class Call:
    """A function call."""

    function: str
    arguments: tuple["Expression", ...]
    type: ValueType


@dataclass(frozen=True, slots=True)
class Grouping:
    """A PromQL grouping clause: group by the labels `names` or, with `excludes`, by all others but the name."""

    names: frozenset[str]
    excludes: bool


@dataclass(frozen=True, slots=True)
class Aggregation:
    """An aggregation operator."""

    operator: str
    operand: "Expression"
    parameter: "Expression | None"
    grouping: Grouping
    type: ValueType = "vector"


@dataclass(frozen=True, slots=True)
class Binary:
    """A binary operator. A negation is represented as a multiplication by -1."""

    operator: str
    left: "Expression"
    right: "Expression"
    type: ValueType
    returns_bool: bool = False
    matching: Grouping = Grouping(frozenset(), excludes=True)
    group: Literal["left", "right"] | None = None
    """The "many" side of a vector match: "left" for `group_left`, "right" for `group_right`, otherwise None."""
    included: tuple[str, ...] = ()
    """The labels that `group_left` or `group_right` copies from the "one" side of a many-to-one match."""


Expression: TypeAlias = (
    NumberLiteral | StringLiteral | VectorSelector | RangeSelector | Subquery | Call | Aggregation | Binary
)


def find_selectors(node: Expression | None) -> Iterator[tuple[Matcher, ...]]:
    """Yields the matchers of each selector in an expression."""
    match node:
        case VectorSelector() | RangeSelector():
            yield node.matchers
        case Subquery():
            yield from find_selectors(node.operand)
        case Aggregation():
            yield from find_selectors(node.operand)
            yield from find_selectors(node.parameter)
        case Call():
            for argument in node.arguments:
                yield from find_selectors(argument)
        case Binary():
            yield from find_selectors(node.left)
            yield from find_selectors(node.right)
