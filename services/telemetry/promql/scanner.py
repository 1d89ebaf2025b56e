"""Checks the limits of a query text, and rewrites it so that promql-parser can safely parse it.

promql-parser takes quadratic time on deep expressions, compiles each regular expression with an engine that is not RE2
(hundreds of milliseconds for a short one), interprets escapes in raw strings, and panics on negative `@` times and on
very large durations. The scanner therefore replaces each string, matcher operator and `@` time with a reference to a
table, and checks each duration.
"""

import re
from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from services.telemetry.promql.errors import QueryError, parse_error
from services.telemetry.promql.limits import DURATION_MS_MAX, TIME_MS_MAX, QueryLimits
from services.telemetry.promql.literals import is_utf8, parse_duration, quote, unquote

MatchOperator: TypeAlias = Literal["=", "!=", "=~", "!~"]
UNICODE_CLASSES_MAX = 32
"""Maximum number of classes such as `\\pL` in a query. RE2 expands each one before it checks its memory limit."""

_TOKEN = re.compile(
    r"""(?P<space>[ \t\r\n]++|\#[^\r\n]*+)
    |(?P<string>"(?>[^"\\\n]|\\.)*+"|'(?>[^'\\\n]|\\.)*+'|`[^`]*+`)
    |(?P<number>0[xX][0-9a-fA-F_]++|\.?[0-9][0-9_.]*+(?>[eE][-+]?[0-9_]++)?+[0-9a-zA-Z]*+)
    |(?P<word>[a-zA-Z_][a-zA-Z0-9_:]*+)
    |(?P<symbol>[=!<>]=|[=!]~|.)""",
    re.VERBOSE | re.DOTALL,
)
_OPERATORS = frozenset({*"+-*/%^<>[", "==", "!=", "<=", ">=", "and", "or", "unless", "atan2"})
_MATCH_OPERATORS: dict[str, MatchOperator] = {"=": "=", "!=": "!=", "=~": "=~", "!~": "!~"}


@dataclass(slots=True)
class ScannedQuery:
    """A PromQL query rewritten with placeholders, and the literals and operators that they stand for."""

    text: str = ""
    strings: dict[str, str] = field(default_factory=dict)
    """The value of each string literal by its placeholder, which is not a valid identifier."""
    operators: dict[str, MatchOperator] = field(default_factory=dict)
    """The operator of each label matcher, keyed by the placeholder that replaced the matcher's value."""
    times_ms: list[int] = field(default_factory=list)
    """The timestamps of the `@` modifiers in milliseconds. The rewritten query refers to each by its index."""


class _DepthEstimator:
    """An upper bound of the depth of the syntax tree. It ignores precedence, so each operator adds one level."""

    def __init__(self, depth_max: int) -> None:
        self._depth_max = depth_max
        self._outer: list[tuple[int, int, int]] = []
        """The three following values for each enclosing pair of parentheses."""
        self._operators = 0
        """The number of operators in the current argument."""
        self._operand_depth = 0
        """The nesting depth of the deepest operand in the function argument that is being scanned."""
        self._argument_depth = 0
        """The maximum nesting depth among the arguments that precede the current one."""

    def add(self, text: str) -> None:
        depth = max(self._argument_depth, self._operators + self._operand_depth)
        if text == "(":
            self._outer.append((self._operators, self._operand_depth, self._argument_depth))
            self._operators = 0
            self._operand_depth = 0
            self._argument_depth = 0
        elif text == ")" and self._outer:
            self._operators, operand_depth, self._argument_depth = self._outer.pop()
            self._operand_depth = max(operand_depth, depth + 1)
        elif text == ",":
            self._operators = 0
            self._operand_depth = 0
            self._argument_depth = depth
        elif text in _OPERATORS:
            self._operators += 1
        if len(self._outer) + self._operators + self._operand_depth > self._depth_max:
            raise parse_error(f"expression is nested too deeply (limit: {self._depth_max} levels)")


def scan(query: str, limits: QueryLimits) -> ScannedQuery:
    """Rewrites PromQL with placeholders for literals. Raises QueryError for a bad literal or an exceeded limit."""
    if len(query) > limits.query_bytes_max or len(query.encode(errors="replace")) > limits.query_bytes_max:
        raise parse_error(f"query is too long (limit: {limits.query_bytes_max} bytes)")
    if not is_utf8(query):
        raise parse_error("invalid UTF-8 rune")
    scanned = ScannedQuery()
    nesting = _DepthEstimator(limits.nesting_max)
    parts: list[str] = []
    in_braces = False
    in_brackets = False
    operator: MatchOperator = "="  # The operator of the latest label matcher.
    modifier = ""  # `@` or `offset`, while its value is expected.
    sign = 1  # The sign of the time after `@`.
    position = 0
    while token := _TOKEN.match(query, position):
        kind = token.lastgroup
        text = token.group()
        position = token.end()
        lowered = text.lower()
        if kind == "space":
            parts.append(" ")
            continue
        if text in ('"', "'", "`"):
            raise parse_error("unterminated quoted string")
        if kind == "string":
            placeholder = f"${len(scanned.strings)}"
            scanned.strings[placeholder] = unquote(text)
            scanned.operators[placeholder] = operator
            text = f'"{placeholder}"'
        elif in_braces:
            in_braces = text != "}"
            if text in _MATCH_OPERATORS:
                operator = _MATCH_OPERATORS[text]
                text = "= "
        elif modifier and text in ("+", "-"):
            # The sign of an offset stays in the text. That of an `@` time is stored with the time.
            nesting.add(text)
            if modifier != "@":
                parts.append(text)
            elif text == "-":
                sign = -sign
            continue
        elif kind == "number":
            text = text.replace("_", "")
            if modifier or in_brackets:
                text = _rewrite_time(text, sign, scanned, is_timestamp=modifier == "@")
        else:
            _check_supported(lowered, modifier, in_brackets)
            if lowered in ("anchored", "smoothed") and _ends_with_selector(parts):
                raise parse_error(f"the experimental {lowered} modifier is not supported")
            nesting.add(lowered)
            in_braces = text == "{"
            if text in ("[", "]"):
                in_brackets = text == "["
        is_modifier = lowered in ("@", "offset") and not in_braces
        modifier = lowered if is_modifier else ""
        sign = 1
        parts.append(text)
    unicode_classes = sum(value.lower().count("\\p") for value in scanned.strings.values())
    if unicode_classes > UNICODE_CLASSES_MAX:
        raise parse_error(f"too many Unicode character classes (limit: {UNICODE_CLASSES_MAX})")
    scanned.text = "".join(parts)
    return scanned


def _ends_with_selector(parts: list[str]) -> bool:
    """Returns whether the last token, apart from a space, closes a range or a list of matchers."""
    return "".join(parts[-2:]).rstrip().endswith(("]", "}"))


def _check_supported(text: str, modifier: str, in_brackets: bool) -> None:
    if modifier and text in ("inf", "nan"):
        raise parse_error("timestamp out of bounds for @ modifier" if modifier == "@" else "duration out of range")
    is_range_expression = in_brackets and text in "+-*/%^("
    is_offset_expression = modifier == "offset" and text == "("
    if is_range_expression or is_offset_expression:
        raise parse_error("experimental duration expressions are not supported")


def _rewrite_time(text: str, sign: int, scanned: ScannedQuery, *, is_timestamp: bool) -> str:
    """Rewrites the timestamp after `@`, or a duration after `offset` or in brackets, for promql-parser."""
    try:
        if text[:2].lower() == "0x":
            value_ms = int(text, 16) * 1000.0
        elif text[-1].isalpha():
            value_ms = parse_duration(text)
        else:
            value_ms = float(text) * 1000
    except (ValueError, OverflowError):
        raise parse_error(f"bad number or duration syntax: {quote(text[:64])}") from None
    except QueryError as error:
        raise parse_error(error.message) from None
    if is_timestamp:
        if value_ms > TIME_MS_MAX:
            raise parse_error("timestamp out of bounds for @ modifier")
        scanned.times_ms.append(sign * round(value_ms))
        return f" {len(scanned.times_ms) - 1} "
    if value_ms > DURATION_MS_MAX:
        raise parse_error("duration out of range")
    # promql-parser reads at most 32 bits for each unit.
    days, rest_ms = divmod(round(value_ms), 86_400_000)
    return f"{days}d{rest_ms}ms" if days or rest_ms else "0"
