"""Compiles the operands of filter policies into predicates on one value. The error messages are those of AWS."""

import operator
import re
from collections.abc import Callable
from ipaddress import ip_address, ip_network
from typing import Any, TypeAlias

import msgspec

from services.notifications.sns.filter_documents import Scalar, rounded

WILDCARDS_MAX = 3
_NUMBER_TYPES = (int, float)
"""The exact types of numbers. `isinstance` would also accept a Boolean."""
_COMPARISONS: dict[str, Callable[[Any, float], bool]] = {
    "<": operator.lt,
    "<=": operator.le,
    "=": operator.eq,
    ">=": operator.ge,
    ">": operator.gt,
}
_resembles_address = re.compile(r"(?:[0-9]{1,3}\.){3}[0-9]{1,3}|(?:[0-9A-Fa-f]{0,4}:){2,8}[0-9A-Fa-f.]{0,15}").fullmatch

Predicate: TypeAlias = Callable[[Scalar], bool]


def invalid_policy(reason: str) -> ValueError:
    """Returns the error for an invalid filter policy."""
    return ValueError(f"Invalid parameter: FilterPolicy: {reason}")


def require_string(name: str, operand: Any) -> str:
    """Returns the operand of the operator `name`. Raises ValueError unless it is a string."""
    if not isinstance(operand, str):
        raise invalid_policy(f"{name} match pattern must be a string")
    return operand


def one_of(operands: list[Any]) -> Predicate:
    """Returns the predicate that a value equals one of the operands."""
    if any(isinstance(operand, (list, dict)) for operand in operands):
        raise invalid_policy("Match value must be String, number, true, false, or null")
    # In a common set, 1 would equal true.
    numbers = {rounded(operand) for operand in operands if type(operand) in _NUMBER_TYPES}
    others = {operand for operand in operands if type(operand) not in _NUMBER_TYPES}

    def matches(value: Scalar) -> bool:
        if type(value) in _NUMBER_TYPES:
            return value in numbers
        return value in others

    return matches


def split_wildcard(pattern: str) -> list[str]:
    """Returns the literal text around the wildcards. A backslash escapes an asterisk or a backslash."""
    parts = [""]
    for piece in re.findall(r"[^\\*]+|\\[\\*]|.", pattern):
        if piece == "\\":
            raise invalid_policy("Invalid escape character in wildcard pattern")
        if piece == "*":
            parts.append("")
        else:
            parts[-1] += piece.removeprefix("\\")
    if "" in parts[1:-1]:
        raise invalid_policy("Consecutive wildcard characters are not allowed")
    if len(parts) > WILDCARDS_MAX + 1:
        raise invalid_policy(f"A wildcard pattern can not have more than {WILDCARDS_MAX} wildcards")
    return parts


def wildcard(parts: list[str]) -> Predicate:
    """Returns the predicate for a result of `split_wildcard`."""
    if len(parts) == 1:
        return one_of(parts)
    first, *inner, last = parts

    def matches(value: Scalar) -> bool:
        if not (isinstance(value, str) and value.startswith(first) and value.endswith(last)):
            return False
        start = len(first)
        end = len(value) - len(last)
        for part in inner:  # The leftmost occurrence of each part is always best, so nothing is retried.
            position = value.find(part, start, end)
            if position < 0:
                return False
            start = position + len(part)
        return start <= end

    return matches


def numeric(terms: list[Any]) -> Predicate:
    """Returns the predicate for one comparison, such as `["=", 1]`, or for a range, such as `[">", 0, "<=", 5]`."""
    if not terms:
        raise invalid_policy("Invalid member in numeric match: ]")
    symbol = terms[0]
    if not isinstance(symbol, str):
        raise invalid_policy(f"Invalid member in numeric match: {_first_token(symbol)}")
    if symbol not in _COMPARISONS:
        raise invalid_policy(f"Unrecognized numeric range operator: {symbol}")
    bound = _bound(terms)
    first = _comparison(symbol, bound)
    rest = terms[2:]
    if not rest:
        return first
    if symbol not in (">", ">="):
        raise invalid_policy("Too many elements in numeric expression")
    top_symbol = rest[0]
    if not isinstance(top_symbol, str):
        raise invalid_policy(f"Bad value in numeric range: {_first_token(top_symbol)}")
    if top_symbol not in ("<", "<="):
        raise invalid_policy(f"Bad numeric range operator: {top_symbol}")
    top = _bound(rest)
    if top <= bound:
        raise invalid_policy("Bottom must be less than top")
    if len(rest) > 2:
        raise invalid_policy("Too many terms in numeric range expression")
    second = _comparison(top_symbol, top)
    return lambda value: first(value) and second(value)


def _comparison(symbol: str, bound: float) -> Predicate:
    compare = _COMPARISONS[symbol]
    bound = rounded(bound)
    return lambda value: type(value) in _NUMBER_TYPES and compare(value, bound)


def _bound(terms: list[Any]) -> float:
    """Returns the number that follows the comparison operator `terms[0]`."""
    if len(terms) < 2 or type(terms[1]) not in _NUMBER_TYPES:
        name = "equals" if terms[0] == "=" else terms[0]
        raise invalid_policy(f"Value of {name} must be numeric")
    bound: float = terms[1]
    return bound


def _first_token(value: Any) -> str:
    """Returns the first JSON token of a value."""
    if isinstance(value, list):
        return "["
    if isinstance(value, dict):
        return "{"
    return msgspec.json.encode(value).decode()


def cidr(text: str) -> Predicate:
    """Returns the predicate that a value is an IP address in a network."""
    if text.count("/") != 1:
        raise invalid_policy("Malformed CIDR, one '/' required")
    host, bits = text.split("/")
    if not re.fullmatch("[0-9]{1,9}", bits):
        raise invalid_policy("Malformed CIDR, mask bits must be an integer")
    try:
        address = ip_address(host)
    except ValueError:
        raise invalid_policy(f"Nonstandard IP address: {host}") from None
    if int(bits) > address.max_prefixlen:
        raise invalid_policy(f"IPv{address.version} mask bits must be at most {address.max_prefixlen}")
    network = ip_network((address, int(bits)), strict=False)

    def matches(value: Scalar) -> bool:
        if not isinstance(value, str) or not _resembles_address(value):
            return False
        try:
            return ip_address(value) in network
        except ValueError:
            return False

    return matches
