"""Parses PromQL with promql-parser, and converts its tree to the nodes of `syntax`."""

from datetime import timedelta
from typing import Literal

import promql_parser as ast

from services.telemetry.promql.aggregations import AGGREGATIONS
from services.telemetry.promql.errors import parse_error
from services.telemetry.promql.evaluator import FUNCTIONS
from services.telemetry.promql.limits import DEFAULT_LIMITS, QueryLimits
from services.telemetry.promql.literals import compile_pattern, is_utf8, quote
from services.telemetry.promql.scanner import ScannedQuery, scan
from services.telemetry.promql.syntax import (
    Aggregation,
    At,
    Binary,
    Call,
    Expression,
    Grouping,
    NumberLiteral,
    RangeSelector,
    StringLiteral,
    Subquery,
    VectorSelector,
)
from services.telemetry.series import NAME_LABEL, Matcher

SUBQUERY_STEP_MS = 60_000
"""The default subquery step in milliseconds, which equals Prometheus's default evaluation interval."""
PATTERN_INSTRUCTIONS_MAX = 50_000
"""Maximum total size of the compiled regular expressions in the matchers of a query."""


def parse(query: str, limits: QueryLimits = DEFAULT_LIMITS) -> Expression:
    """Returns the syntax tree. Raises QueryError if the query is invalid, unsupported or exceeds a limit."""
    scanned = scan(query, limits)
    try:
        tree = ast.parse(scanned.text)
    except ValueError as error:
        raise parse_error(str(error)[:256]) from None
    except BaseException as error:
        # A Rust panic is not an Exception, and its class cannot be imported.
        if type(error).__name__ != "PanicException":
            raise
        raise parse_error("invalid promql query") from None
    return _AstConverter(scanned).convert(tree)


def parse_selector(text: str) -> list[Matcher]:
    """Returns the matchers of a series selector such as `up{job="kv"}`. Raises QueryError."""
    node = parse(text)
    if not isinstance(node, VectorSelector) or node.offset_ms or node.at is not None:
        raise parse_error("expected a series selector")
    return list(node.matchers)


def _to_milliseconds(duration: timedelta | None) -> int:
    return 0 if duration is None else round(duration / timedelta(milliseconds=1))


def _range_ms(duration: timedelta | None) -> int:
    range_ms = _to_milliseconds(duration)
    if range_ms <= 0:
        raise parse_error("duration must be greater than 0")
    return range_ms


class _AstConverter:
    """Converts a promql-parser tree to `syntax` nodes, replacing placeholders with their original values."""

    def __init__(self, scanned: ScannedQuery) -> None:
        self._scanned = scanned
        self._instructions = 0

    def convert(self, node: ast.Expr) -> Expression:
        match node:
            case ast.ParenExpr():
                return self.convert(node.expr)
            case ast.NumberLiteral():
                return NumberLiteral(node.val)
            case ast.StringLiteral():
                return StringLiteral(self._scanned.strings[node.val])
            case ast.VectorSelector():
                return VectorSelector(
                    self._convert_matchers(node), _to_milliseconds(node.offset), self._convert_at_modifier(node.at)
                )
            case ast.MatrixSelector():
                inner = node.vector_selector
                offset_ms = _to_milliseconds(inner.offset)
                return RangeSelector(
                    self._convert_matchers(inner), _range_ms(node.range), offset_ms, self._convert_at_modifier(inner.at)
                )
            case ast.SubqueryExpr():
                step_ms = SUBQUERY_STEP_MS if node.step is None else _range_ms(node.step)
                operand = self.convert(node.expr)
                return Subquery(
                    operand,
                    _range_ms(node.range),
                    step_ms,
                    _to_milliseconds(node.offset),
                    self._convert_at_modifier(node.at),
                )
            case ast.UnaryExpr():
                operand = self.convert(node.expr)
                if operand.type not in ("scalar", "vector"):
                    raise parse_error("unary expression only allowed on expressions of type scalar or instant vector")
                return Binary("*", operand, NumberLiteral(-1.0), operand.type)
            case ast.BinaryExpr():
                return self._convert_binary(node)
            case ast.AggregateExpr():
                return self._convert_aggregation(node)
            case ast.Call():
                return self._convert_call(node)
        raise parse_error(f"{type(node).__name__} is not supported")

    def _resolve_placeholder(self, name: str) -> str:
        """Returns the string literal for which `name` is a placeholder, or else `name` itself."""
        text = self._scanned.strings.get(name, name)
        if not is_utf8(text):
            raise parse_error(f"invalid UTF-8 in {quote(text)}")
        return text

    def _convert_at_modifier(self, modifier: ast.AtModifier | None) -> At:
        if modifier is None:
            return None
        if modifier.at is None:
            return "start" if modifier.type == ast.AtModifierType.Start else "end"
        return self._scanned.times_ms[round(modifier.at.timestamp())]

    def _convert_matchers(self, node: ast.VectorSelector) -> tuple[Matcher, ...]:
        if node.matchers.or_matchers:
            raise parse_error('unexpected "or" in label matching, expected "," or "}"')
        matchers = [self._convert_matcher(matcher) for matcher in node.matchers.matchers]
        if node.name is not None:
            if any(matcher.name == NAME_LABEL for matcher in matchers):
                raise parse_error(f"metric name must not be set twice: {quote(node.name)}")
            matchers.insert(0, Matcher(NAME_LABEL, "=", node.name))
        # No matcher is skipped, so that every regular expression is validated.
        match_empty = [self._matches_empty(matcher) for matcher in matchers]
        if all(match_empty):
            raise parse_error("vector selector must contain at least one non-empty matcher")
        return tuple(matchers)

    def _convert_matcher(self, node: ast.Matcher) -> Matcher:
        if node.value not in self._scanned.operators:
            raise parse_error(f"unexpected identifier {quote(node.value)} in label matching, expected string")
        name = self._resolve_placeholder(node.name)
        value = self._resolve_placeholder(node.value)
        return Matcher(name, self._scanned.operators[node.value], value)

    def _matches_empty(self, matcher: Matcher) -> bool:
        if matcher.operator == "=":
            return matcher.value == ""
        if matcher.operator == "!=":
            return matcher.value != ""
        try:
            pattern = compile_pattern(matcher.value)
        except ValueError as error:
            raise parse_error(f"error parsing regexp: {error}") from None
        self._instructions += pattern.programsize
        if self._instructions > PATTERN_INSTRUCTIONS_MAX:
            raise parse_error("error parsing regexp: expression too large")
        is_match = pattern.fullmatch("") is not None
        return is_match if matcher.operator == "=~" else not is_match

    def _convert_binary(self, node: ast.BinaryExpr) -> Binary:
        operator = str(node.op)
        left = self.convert(node.lhs)
        right = self.convert(node.rhs)
        result: Literal["scalar", "vector"] = "scalar" if left.type == right.type == "scalar" else "vector"
        modifier = node.modifier
        if modifier is None:
            return Binary(operator, left, right, result)
        if modifier.fill_values.lhs is not None or modifier.fill_values.rhs is not None:
            raise parse_error("experimental fill modifiers are not supported")
        clause = modifier.matching
        names = frozenset(map(self._resolve_placeholder, clause.labels if clause else ()))
        matching = Grouping(names, excludes=clause is None or clause.type == ast.LabelModifierType.Exclude)
        group: Literal["left", "right"] | None = None
        if modifier.card == ast.VectorMatchCardinality.ManyToOne:
            group = "left"
        elif modifier.card == ast.VectorMatchCardinality.OneToMany:
            group = "right"
        included = tuple(map(self._resolve_placeholder, modifier.group_labels or ()))
        return Binary(operator, left, right, result, modifier.return_bool, matching, group, included)

    def _convert_aggregation(self, node: ast.AggregateExpr) -> Aggregation:
        operator = str(node.op)
        clause = node.modifier
        if operator not in AGGREGATIONS:
            raise parse_error(f"aggregation {quote(operator)} is not supported")
        names = frozenset(map(self._resolve_placeholder, clause.labels if clause else ()))
        grouping = Grouping(names, excludes=clause is not None and clause.type == ast.AggModifierType.Without)
        parameter = None if node.param is None else self.convert(node.param)
        return Aggregation(operator, self.convert(node.expr), parameter, grouping)

    def _convert_call(self, node: ast.Call) -> Call:
        name = node.func.name
        if name not in FUNCTIONS:
            raise parse_error(f"function {quote(name)} is not supported")
        arguments = tuple(map(self.convert, node.args))
        expected = node.func.arg_types
        for index, argument in enumerate(arguments):
            # promql-parser omits this check for some functions.
            parameter_type = expected[min(index, len(expected) - 1)]  # The last parameter can repeat.
            wanted = str(parameter_type).rpartition(".")[2].lower()
            if argument.type != wanted:
                raise parse_error(f"expected type {wanted} in call to function {quote(name)}, got {argument.type}")
        return Call(name, arguments, "scalar" if node.func.return_type == ast.ValueType.Scalar else "vector")
