"""Validates and evaluates the filter policies of subscriptions. The error messages are those of AWS."""

import re
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable
from ipaddress import ip_address, ip_network
from itertools import starmap
from math import inf
from typing import Any, TypeAlias

import msgspec

from services.notifications.sns.filter_documents import (
    PATH_CHARACTERS_MAX,
    Document,
    Values,
    attribute_document,
    body_document,
    rounded,
)
from structures.json_depth import exceeds_depth
from structures.json_values import decode_json_object

__all__ = ["FilterPolicy", "attribute_document", "body_document"]

POLICY_BYTES_MAX = 256 * 1024
KEYS_MAX = 5
COMBINATIONS_MAX = 150
"""This also limits the depth, because a key's depth is a factor of its combinations."""
JSON_DEPTH_MAX = 400
"""The limit for the JSON of every attribute. Each of 150 nested `$or` keys takes two levels."""
WILDCARDS_MAX = 3
WILDCARD_POINTS_MAX = 100
_SHORT_PART_MAX = 99
_LINEAR_TEXT_MIN = 2500
"""CPython searches for a longer part in linear time, if the text has this length and is far longer than the part."""
_STRING_OPERATORS = ("prefix", "suffix", "equals-ignore-case", "wildcard")
_OPERATORS = frozenset((*_STRING_OPERATORS, "anything-but", "cidr", "exists", "numeric"))
_TOO_COMPLEX = "Filter policy is too complex"

_Condition: TypeAlias = Callable[[Values], bool]
_Rule: TypeAlias = Callable[[Document], bool]
_Steps: TypeAlias = tuple[tuple[str, str, bool], ...]
"""The arguments of `has_item_without` for each key, from the outermost nested object that has several keys."""


class FilterPolicy:
    """A valid filter policy. Each key is evaluated on its own, so two keys may match different items of an array."""

    def __init__(self, text: str, scope: str) -> None:
        """Compiles a policy for the scope MessageAttributes or MessageBody. Raises ValueError."""
        self.scope = scope
        self._wildcard_points: defaultdict[str, list[int]] = defaultdict(list)
        if len(text.encode()) > POLICY_BYTES_MAX:
            raise _invalid(f"Filter policy can not be larger than {POLICY_BYTES_MAX} bytes")
        if exceeds_depth(text.encode(), JSON_DEPTH_MAX):
            raise _invalid(_TOO_COMPLEX)
        try:
            policy = decode_json_object(text or "{}")
        except (ValueError, msgspec.DecodeError):
            raise _invalid("failed to parse JSON.") from None
        if len(policy) > KEYS_MAX:
            raise _invalid(f"Filter policy can not have more than {KEYS_MAX} keys")
        self._rule = self._compile_object(policy, "", 1, 1)[0] if policy else None
        if sum(sum(points) * len(points) for points in self._wildcard_points.values()) > WILDCARD_POINTS_MAX:
            raise _invalid(f"{_TOO_COMPLEX}: its wildcard patterns exceed {WILDCARD_POINTS_MAX} points")

    @property
    def wildcard_count(self) -> int:
        return sum(map(len, self._wildcard_points.values()))

    def matches(self, document: object) -> bool:
        """Returns whether a result of `attribute_document` or `body_document` matches. `{}` matches every message."""
        return self._rule is None or (isinstance(document, Document) and self._rule(document))

    def _compile_object(
        self, policy: dict[str, Any], prefix: str, depth: int, nesting: int, steps: _Steps | None = None
    ) -> tuple[_Rule, int]:
        """Returns the conjunction of an object's keys, and its combinations. Unlike `depth`, `nesting` counts `$or`."""
        if not policy:
            raise _invalid("Empty objects are not allowed")
        rules = []
        combinations = 1
        if steps is None and prefix and len(policy) > 1:
            steps = ()
        for key, value in policy.items():
            if nesting > COMBINATIONS_MAX or len(path := prefix + key) > PATH_CHARACTERS_MAX:
                raise _invalid(_TOO_COMPLEX)
            own_steps = None if steps is None else (*steps, (prefix[:-1], path, not isinstance(value, dict)))
            if isinstance(value, dict):
                rule, count = self._compile_object(value, f"{path}.", depth + 1, nesting + 1, own_steps)
                if self.scope == "MessageAttributes":
                    raise ValueError(
                        "Invalid parameter: Filter policy scope MessageAttributes does not support nested filter policy"
                    )
            elif not isinstance(value, list):
                raise _invalid(f'"{key}" must be an object or an array')
            elif not value or len(value) > COMBINATIONS_MAX:
                raise _invalid(_TOO_COMPLEX if value else "Empty arrays are not allowed")
            elif key == "$or" and len(value) > 1 and all(_is_branch(each) for each in value):
                branches = [self._compile_object(each, prefix, depth, nesting + 1, steps) for each in value]
                rule = _any_rule([branch for branch, _ in branches])
                count = sum(count for _, count in branches)
            else:
                rule = self._compile_key(path, value, own_steps or ())
                count = len(value) * depth
            rules.append(rule)
            if (combinations := combinations * count) > COMBINATIONS_MAX:
                raise _invalid(_TOO_COMPLEX)
        return rules[0] if len(rules) == 1 else lambda document: all(rule(document) for rule in rules), combinations

    def _compile_key(self, path: str, patterns: list[Any], steps: _Steps) -> _Rule:
        scalars = _scalars([each for each in patterns if not isinstance(each, dict)])
        conditions = [self._compile_operator(path, each) for each in patterns if isinstance(each, dict)]

        def rule(document: Document) -> bool:
            values = document.values(path)
            return not scalars.isdisjoint(values.scalars) or any(condition(values) for condition in conditions)

        def rule_for_items(document: Document) -> bool:
            """Accepts an absence in one item of an array too, because the other keys may match that item."""
            return rule(document) or any(starmap(document.has_item_without, steps))

        return rule_for_items if steps and {"exists": False} in patterns else rule

    def _compile_operator(self, path: str, expression: dict[str, Any]) -> _Condition:
        operator, operand = _only_item(expression)
        if operator in _STRING_OPERATORS:
            return self._compile_string_operator(path, operator, operand, is_negated=False)
        match operator, operand:
            case "anything-but", dict():
                operator, operand = _only_item(operand)
                if operator not in _STRING_OPERATORS:
                    raise _invalid(f"Unsupported anything-but pattern: {operator}")
                return self._compile_string_operator(path, operator, operand, is_negated=True)
            case "anything-but", []:
                raise _invalid("Empty arrays are not allowed")
            case "anything-but", _:
                excluded = _scalars(operand if isinstance(operand, list) else [operand])
                return lambda values: not values.scalars <= excluded
            case "exists", bool():
                return lambda values: bool(values.scalars) is operand
            case "exists", _:
                raise _invalid("exists match pattern must be either true or false.")
            case "numeric", list():
                return _compile_numeric(operand)
            case "numeric", _:
                raise _invalid("Value of numeric must be an array.")
            case "cidr", _:
                return _compile_cidr(_string("prefix", operand))
        raise _invalid(f"Unrecognized match type {operator}")

    def _compile_string_operator(self, path: str, operator: str, operand: Any, *, is_negated: bool) -> _Condition:
        """Returns the condition that some string matches or, if negated, that some value does not match."""
        if operator == "equals-ignore-case":
            operands = operand if is_negated and operand and isinstance(operand, list) else [operand]
            texts = {_string(operator, each).lower() for each in operands}
            if is_negated:
                return lambda values: len(values.strings) < len(values.scalars) or not values.lowercase <= texts
            return lambda values: not texts.isdisjoint(values.lowercase)
        text = _string(operator, operand)
        if operator == "wildcard":
            parts = _split_wildcard(text)
            self._wildcard_points[path].append((1 if len(parts) <= 2 else 3 * (len(parts) - 1)) + is_negated)
            return lambda values: _count_wildcard(parts, values) != (len(values.scalars) if is_negated else 0)
        is_suffix = operator == "suffix"
        return lambda values: (
            values.count_affix(text, is_suffix=is_suffix) != (len(values.scalars) if is_negated else 0)
        )


def _is_branch(value: Any) -> bool:
    return isinstance(value, dict) and _OPERATORS.isdisjoint(value)


def _any_rule(rules: list[_Rule]) -> _Rule:
    return lambda document: any(rule(document) for rule in rules)


def _only_item(expression: dict[str, Any]) -> tuple[str, Any]:
    if len(expression) != 1:
        raise _invalid("Only one key allowed in match expression")
    return next(iter(expression.items()))


def _scalars(operands: list[Any]) -> set[Any]:
    if any(isinstance(each, (list, dict)) for each in operands):
        raise _invalid("Match value must be String, number, true, false, or null")
    return Values(operands).scalars


def _string(operator: str, operand: Any) -> str:
    if not isinstance(operand, str):
        raise _invalid(f"{operator} match pattern must be a string")
    return operand


def _split_wildcard(pattern: str) -> list[str]:
    """Returns the literal text around the wildcards. A backslash escapes an asterisk or a backslash."""
    parts = [""]
    for piece in re.findall(r"[^\\*]+|\\[\\*]|.", pattern):
        if piece == "\\":
            raise _invalid("Invalid escape character in wildcard pattern")
        if piece == "*":
            parts.append("")
        else:
            parts[-1] += piece.removeprefix("\\")
    if "" in parts[1:-1]:
        raise _invalid("Consecutive wildcard characters are not allowed")
    if len(parts) > WILDCARDS_MAX + 1:
        raise _invalid(f"A wildcard pattern can not have more than {WILDCARDS_MAX} wildcards")
    return parts


def _count_wildcard(parts: list[str], values: Values) -> int:
    """Counts the matching strings. The leftmost occurrence of each part is always best, so nothing is retried."""
    if len(parts) == 1:
        return parts[0] in values.scalars
    first, *inner, last = parts
    if not (inner or (first and last)):
        return values.count_affix(first or last, is_suffix=bool(last))
    if not all(_after([values.joined], part) for part in parts if part):
        return 0
    length = sum(map(len, parts))
    texts = [each for each in values.with_prefix(first) if len(each) >= length and each.endswith(last)]
    if inner and (first or last):
        texts = [each[len(first) : len(each) - len(last)] for each in texts]
    for part in inner:
        texts = _after(texts, part)
    return len(texts)


def _after(texts: list[str], part: str) -> list[str]:
    """Returns what follows the first occurrence of `part` in each text that contains it."""
    if len(part) <= _SHORT_PART_MAX:
        return [each.partition(part)[2] for each in texts if part in each]
    # CPython takes quadratic time for a long part in a short text. No occurrence can end in this padding.
    padding = "ab"[part[-1] == "a"] * (_LINEAR_TEXT_MIN + 4 * len(part))
    found = ((each, (each + padding).find(part)) for each in texts if len(each) >= len(part))
    return [each[start + len(part) :] for each, start in found if start >= 0]


def _compile_numeric(terms: list[Any]) -> _Condition:
    operator = terms[0] if terms else None
    if not isinstance(operator, str):
        raise _invalid(f"Invalid member in numeric match: {_json(operator) if terms else ']'}")
    if operator not in ("<", "<=", "=", ">=", ">"):
        raise _invalid(f"Unrecognized numeric range operator: {operator}")
    bound = _bound(terms)
    bottom = -inf if "<" in operator else bound
    top = inf if ">" in operator else bound
    if rest := terms[2:]:
        if ">" not in operator:
            raise _invalid("Too many elements in numeric expression")
        if not isinstance(rest[0], str):
            raise _invalid(f"Bad value in numeric range: {_json(rest[0])}")
        if rest[0] not in ("<", "<="):
            raise _invalid(f"Bad numeric range operator: {rest[0]}")
        if (top := _bound(rest)) <= bottom:
            raise _invalid("Bottom must be less than top")
        if rest[2:]:
            raise _invalid("Too many terms in numeric range expression")
    bottom, top = rounded(bottom), rounded(top)
    find_start = bisect_right if ">" in terms else bisect_left
    find_end = bisect_left if "<" in terms else bisect_right
    return lambda values: find_start(values.numbers, bottom) < find_end(values.numbers, top)


def _bound(terms: list[Any]) -> float:
    """Returns the number that follows the comparison operator `terms[0]`."""
    if len(terms) < 2 or isinstance(bound := terms[1], bool) or not isinstance(bound, (int, float)):
        raise _invalid(f"Value of {'equals' if terms[0] == '=' else terms[0]} must be numeric")
    return bound


def _compile_cidr(text: str) -> _Condition:
    if text.count("/") != 1:
        raise _invalid("Malformed CIDR, one '/' required")
    host, bits = text.split("/")
    if not re.fullmatch("[0-9]{1,9}", bits):
        raise _invalid("Malformed CIDR, mask bits must be an integer")
    try:
        address = ip_address(host)
    except ValueError:
        raise _invalid(f"Nonstandard IP address: {host}") from None
    if int(bits) > address.max_prefixlen:
        raise _invalid(f"IPv{address.version} mask bits must be at most {address.max_prefixlen}")
    network = ip_network((address, int(bits)), strict=False)
    first = (address.version, int(network[0]))
    last = (address.version, int(network[-1]))
    return lambda values: bisect_left(values.addresses, first) < bisect_right(values.addresses, last)


def _json(value: Any) -> str:
    """Returns the first JSON token of a value."""
    return "[" if isinstance(value, list) else "{" if isinstance(value, dict) else msgspec.json.encode(value).decode()


def _invalid(reason: str) -> ValueError:
    return ValueError(f"Invalid parameter: FilterPolicy: {reason}")
