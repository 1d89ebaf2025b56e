"""Policy conditions: operators that compare request values with the values in a statement.

https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_elements_condition_operators.html
"""

import operator
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import ip_network
from typing import TypeAlias

from net.http.address import parse_ip
from services.objects.access.patterns import compile_wildcard, escape_wildcards
from services.objects.access.request import IDENTITY_KEYS, AccessRequest
from services.objects.times import parse_iso_time

ValuePredicate: TypeAlias = Callable[[str], object]
"""A predicate on a request value. Raises ValueError if the value cannot be compared."""
PredicateFactory: TypeAlias = Callable[[str], ValuePredicate]
"""Builds a `ValuePredicate` from a policy value. Raises ValueError if the value is invalid."""


@dataclass(frozen=True, slots=True)
class NullCondition:
    """The `Null` operator: tests whether the request has a value for a condition key."""

    key: str
    is_expected: bool
    """Whether the condition holds if the key is present. The policy's value is then `false`."""

    @property
    def holds_without_key(self) -> bool:
        return not self.is_expected

    def evaluate(self, request: AccessRequest) -> bool:
        return (request.condition_values(self.key) is not None) == self.is_expected


@dataclass(frozen=True, slots=True)
class ComparisonCondition:
    """Compares a condition key with a list of values. One must match, or none if the operator is negated."""

    key: str
    values: tuple[str, ...]
    make_test: PredicateFactory
    is_negated: bool
    quantifier: str
    """The set operator for a multivalued condition key: `ForAllValues` or `ForAnyValue`."""
    is_optional: bool
    """Whether the condition holds when the key is absent (`IfExists`)."""
    tests: tuple[ValuePredicate, ...] | None
    """The precompiled predicates for the condition's values, or None if they contain policy variables."""

    @property
    def holds_without_key(self) -> bool:
        if self.quantifier:
            return self.quantifier == "ForAllValues"
        return self.is_optional or self.is_negated

    def evaluate(self, request: AccessRequest) -> bool:
        request_values = request.condition_values(self.key)
        if request_values is None:
            return self.holds_without_key
        if self.key.lower() in IDENTITY_KEYS:
            # The values are equivalent spellings of one identity, so one match decides.
            return any(self._matches(value, request) for value in request_values) != self.is_negated
        matches = (self._matches(value, request) != self.is_negated for value in request_values)
        return any(matches) if self.quantifier == "ForAnyValue" else all(matches)

    def _matches(self, request_value: str, request: AccessRequest) -> bool:
        tests: Iterable[ValuePredicate] | None = self.tests
        if tests is None:
            values = (substitute_variables(value, request, request_value) for value in self.values)
            tests = (self._make_predicate(value) for value in values if value is not None)
        return any(_matches_or_false(test, request_value) for test in tests)

    def _make_predicate(self, value: str) -> ValuePredicate:
        """Returns a predicate for a policy value with its variables substituted. An invalid value matches nothing."""
        try:
            return self.make_test(value)
        except ValueError:
            return lambda _: False


def _matches_or_false(test: ValuePredicate, value: str) -> bool:
    try:
        return bool(test(value))
    except ValueError:
        return False


def parse_condition(name: str, key: str, values: tuple[str, ...]) -> NullCondition | ComparisonCondition:
    """Builds a condition. Raises ValueError for an unknown operator or an invalid value."""
    if name == "Null":
        if len(values) != 1:
            raise ValueError(name)
        value = values[0].lower()
        if value not in ("true", "false"):
            raise ValueError(name)
        return NullCondition(key, is_expected=value == "false")
    quantifier, colon, name = name.rpartition(":")
    is_optional = name.endswith("IfExists")
    name = name.removesuffix("IfExists")
    positive = _NEGATED.get(name, name)
    is_quantifier_valid = not colon or quantifier in ("ForAllValues", "ForAnyValue")
    if not is_quantifier_valid or positive not in _OPERATORS or not values:
        raise ValueError(name)
    make_test = _OPERATORS[positive]
    has_variables = any(_VARIABLE.search(value) for value in values)
    tests = None if has_variables else tuple(make_test(value) for value in values)
    is_negated = name in _NEGATED
    return ComparisonCondition(key, values, make_test, is_negated, quantifier, is_optional, tests)


_VARIABLE = re.compile(r"\$\{([A-Za-z0-9:/._+-]+)(?:\s*,\s*'([^']*)')?\}")
"""A policy variable such as `${aws:username}`, optionally with a default: `${aws:username, 'guest'}`."""
_NUMBER_CHARACTERS_MAX = 1024
"""The length by which substituted values may exceed the text that they are compared with: numbers, dates and networks
can match a shorter text.
"""


def substitute_variables(pattern: str, request: AccessRequest, subject: str) -> str | None:
    """Substitutes request values for the pattern's variables. A variable without a value never matches.

    Returns None if the values are too long for the pattern to match `subject`. A pattern can repeat a long header a
    thousand times.
    """
    if "${" not in pattern:
        return pattern
    characters_left = len(subject.casefold()) + _NUMBER_CHARACTERS_MAX

    def resolve_variable(variable: re.Match[str]) -> str:
        nonlocal characters_left
        name = variable[1]
        default = variable[2]
        values = request.condition_values(name)
        if not values:
            return "\0" if default is None else escape_wildcards(default)
        characters_left -= len(values[0])
        return escape_wildcards(values[0]) if characters_left >= 0 else ""

    substituted = _VARIABLE.sub(resolve_variable, pattern)
    return substituted if characters_left >= 0 else None


def _unescape(pattern: str) -> str:
    """Returns the literal text of a policy pattern that has no wildcards."""
    return re.sub(r"\$\{([*?$])\}", r"\1", pattern)


def _string_equals(value: str) -> ValuePredicate:
    return _unescape(value).__eq__


def _string_equals_ignore_case(value: str) -> ValuePredicate:
    expected = _unescape(value).casefold()
    return lambda actual: actual.casefold() == expected


def _arn_like(value: str) -> ValuePredicate:
    """Matches the six colon-separated ARN parts individually, so `*` cannot span any of the first five colons."""
    matchers = [compile_wildcard(part) for part in value.split(":", 5)]
    if len(matchers) != 6:
        raise ValueError(value)

    def test(actual: str) -> bool:
        parts = actual.split(":", 5)
        if len(parts) != 6:
            return False
        return all(matches(part) for matches, part in zip(matchers, parts, strict=True))

    return test


_parse_address = lru_cache(maxsize=1024)(parse_ip)


def _ip_in_network(value: str) -> ValuePredicate:
    network = ip_network(value, strict=False)
    return lambda actual: _parse_address(actual) in network


def _bool_equals(value: str) -> ValuePredicate:
    if value.lower() not in ("true", "false"):
        raise ValueError(value)
    return _string_equals_ignore_case(value)


def _parse_date_s(text: str) -> float:
    return float(text) if text.isdigit() else parse_iso_time(text) / 1000


def _make_comparison_predicate(
    parse: Callable[[str], float], compare: Callable[[float, float], bool]
) -> PredicateFactory:
    def make_predicate(value: str) -> ValuePredicate:
        limit = parse(value)
        return lambda actual: compare(parse(actual), limit)

    return make_predicate


_ORDER = {
    "Equals": operator.eq,
    "LessThan": operator.lt,
    "LessThanEquals": operator.le,
    "GreaterThan": operator.gt,
    "GreaterThanEquals": operator.ge,
}
_OPERATORS: dict[str, PredicateFactory] = {
    "StringEquals": _string_equals,
    "StringEqualsIgnoreCase": _string_equals_ignore_case,
    "StringLike": compile_wildcard,
    "ArnEquals": _arn_like,
    "ArnLike": _arn_like,
    "IpAddress": _ip_in_network,
    "Bool": _bool_equals,
    "BinaryEquals": _string_equals,
    **{f"Numeric{name}": _make_comparison_predicate(float, compare) for name, compare in _ORDER.items()},
    **{f"Date{name}": _make_comparison_predicate(_parse_date_s, compare) for name, compare in _ORDER.items()},
}
_NEGATED = {
    "StringNotEquals": "StringEquals",
    "StringNotEqualsIgnoreCase": "StringEqualsIgnoreCase",
    "StringNotLike": "StringLike",
    "ArnNotEquals": "ArnEquals",
    "ArnNotLike": "ArnLike",
    "NotIpAddress": "IpAddress",
    "NumericNotEquals": "NumericEquals",
    "DateNotEquals": "DateEquals",
}
