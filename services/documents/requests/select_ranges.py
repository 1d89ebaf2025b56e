"""Derives the key ranges of a PartiQL SELECT from its WHERE clause, and orders them for its ORDER BY clause.

The ranges contain every item that satisfies the clause, and may contain others. The whole clause is also the filter.
"""

from itertools import product
from typing import NamedTuple

from services.documents.expressions.program import Program, Step
from services.documents.model.errors import RequestError, invalid
from services.documents.model.operations import KeyRange
from services.documents.model.tables import Index, Table, check_key_value
from services.documents.model.values import Item, Value, ordered
from services.documents.requests.partiql import Ordering
from services.documents.requests.ranges import KEY_OPERATORS, MIRRORED_OPERATORS, KeyConditions, query_range

RANGES_MAX = 128
"""The number of combinations above which an AND keeps the key conditions of only one operand."""
COMBINATIONS_MAX = 384
"""The same limit for all AND operators of a statement together. It bounds the time to derive the ranges."""
BOUNDS_MAX = 4
"""The number of inequalities that narrow one range."""


class _Alternative(NamedTuple):
    """Key conditions that hold together. One without conditions matches every key."""

    equalities: Item
    bounds: tuple[tuple[str, str, list[Value]], ...] = ()
    """The attribute name, the operator and the operands of each other condition."""


class Selection(NamedTuple):
    """Disjoint key ranges in the order in which they are read, and whether each is read backward."""

    ranges: list[KeyRange]
    reverse: bool = False


_ANY_KEY = [_Alternative({})]


def _is_key_value(schema: Table | Index, name: str, value: Value) -> bool:
    key = next(key for key in schema.partition + schema.sort if key.name == name)
    if key.type not in value:
        return False
    try:
        check_key_value(key, value, is_partition=key in schema.partition)
    except RequestError:
        return False
    return True


def _comparison(schema: Table | Index, op: str, operands: list[Step]) -> list[_Alternative]:
    """Returns the alternatives for one comparison, or `_ANY_KEY` if it does not restrict a key attribute."""
    if op in MIRRORED_OPERATORS and operands[0].value:
        op = MIRRORED_OPERATORS[op]
        operands = [operands[1], operands[0]]
    path = operands[0].path
    values = [step.value for step in operands[1:] if step.value]
    has_constant_operands = len(values) == len(operands) - 1
    if not has_constant_operands:
        return _ANY_KEY
    if all(path != (key.name,) for key in schema.partition + schema.sort):
        return _ANY_KEY
    name = str(path[0])
    valid = [value for value in values if _is_key_value(schema, name, value)]
    if op in ("=", "IN"):
        return [_Alternative({name: value}) for value in valid]
    if op in KEY_OPERATORS and valid == values:
        bound = (name, op, values)
        return [_Alternative({}, (bound,))]
    return _ANY_KEY


def _fixes_partition(schema: Table | Index, alternatives: list[_Alternative]) -> bool:
    """Returns whether every alternative has an equality for every attribute of the partition key."""
    return all(key.name in alternative.equalities for alternative in alternatives for key in schema.partition)


def _both(left: list[_Alternative], right: list[_Alternative]) -> list[_Alternative]:
    """Returns the conjunction of each pair of alternatives whose equalities do not contradict each other."""
    combined = []
    for one, other in product(left, right):
        is_consistent = all(one.equalities.get(name, value) == value for name, value in other.equalities.items())
        if is_consistent:
            bounds = one.bounds + other.bounds
            combined.append(_Alternative(one.equalities | other.equalities, bounds[:BOUNDS_MAX]))
    return combined


def _alternatives(schema: Table | Index, where: Program) -> list[_Alternative]:
    """Returns alternatives of which every matching item satisfies at least one."""
    stack: list[tuple[Step, list[_Alternative]]] = []
    remaining = COMBINATIONS_MAX
    for step in where:
        operands = stack[len(stack) - step.arity :]
        del stack[len(stack) - step.arity :]
        if step.op == "AND":
            (_, left), (_, right) = operands
            combinations = len(left) * len(right)
            if left is _ANY_KEY:
                result = right
            elif right is _ANY_KEY:
                result = left
            elif combinations > min(RANGES_MAX, remaining):
                result = left if _fixes_partition(schema, left) else right
            else:
                result = _both(left, right)
                remaining -= combinations
        elif step.op == "OR":
            (_, left), (_, right) = operands
            result = left + right
        elif operands:
            result = _comparison(schema, step.op, [operand for operand, _ in operands])
        else:
            result = _ANY_KEY
        stack.append((step, result))
    if not stack:
        return _ANY_KEY
    _, result = stack[0]
    return result


def _key_range(table: Table, index: Index | None, alternative: _Alternative) -> KeyRange:
    """Returns the range for the equalities on the leading key attributes and the bounds on the next attribute."""
    schema = index or table
    fixed: KeyConditions = {}
    bounded: list[KeyConditions] = []
    for key in schema.partition + schema.sort:
        if key.name not in alternative.equalities:
            bounded = [{name: (op, values)} for name, op, values in alternative.bounds if name == key.name]
            break
        fixed[key.name] = ("=", [alternative.equalities[key.name]])
    ranges = [query_range(table, index, fixed | bound) for bound in bounded or [{}]]
    return max(start for start, _ in ranges), min(end for _, end in ranges)


def _merged_ranges(table: Table, index: Index | None, alternatives: list[_Alternative]) -> list[tuple[KeyRange, Item]]:
    """Returns disjoint ranges in key order, each with equalities that include its partition key."""
    merged: list[tuple[KeyRange, Item]] = []
    ranges = [(_key_range(table, index, alternative), alternative.equalities) for alternative in alternatives]
    for (start, end), equalities in sorted(ranges, key=lambda pair: pair[0]):
        if merged:
            (previous_start, previous_end), _ = merged[-1]
            if start < previous_end:
                merged[-1] = (previous_start, max(previous_end, end)), equalities
                continue
        if start < end:
            merged.append(((start, end), equalities))
    return merged


def _effective_order(schema: Table | Index, alternatives: list[_Alternative], order: Ordering) -> Ordering:
    """Returns the terms whose attributes can vary. Rejects an order in which the ranges cannot be read."""

    def varies(name: str) -> bool:
        values = [alternative.equalities.get(name) for alternative in alternatives]
        return any(value is None or value != values[0] for value in values)

    for name in order:
        if all(key.name != name for key in schema.partition + schema.sort):
            raise invalid(f"Variable reference {name} in ORDER BY clause must be part of the primary key")
    terms = {name: is_descending for name, is_descending in order.items() if varies(name)}
    partition = [key.name for key in schema.partition if varies(key.name)]
    sort = [key.name for key in schema.sort if varies(key.name)]
    leading = list(terms)[: len(partition)]
    remaining = list(terms)[len(partition) :]
    if any(name not in partition for name in leading):
        raise invalid(
            "Must have hash key first in ORDER BY clause when more than one hash key condition specified in WHERE "
            "clause."
        )
    follows_schema = remaining == sort[: len(remaining)]
    directions = {terms[name] for name in remaining}
    if not follows_schema or len(directions) > 1:
        raise invalid("The sort keys in ORDER BY clause must have the order of the key schema, and one direction")
    return terms


def select_ranges(table: Table, index: Index | None, where: Program, order: Ordering) -> Selection | None:
    """Returns the ranges to read, or None if the statement needs a scan. Without `order`, they are in key order."""
    schema = index or table
    alternatives = _alternatives(schema, where)
    if not _fixes_partition(schema, alternatives):
        if order and not where:
            raise invalid("Must have WHERE clause in the statement when using ORDER BY clause.")
        if order:
            raise invalid(
                "Must have at least one non-optional hash key condition in WHERE clause when using ORDER BY clause."
            )
        return None
    ranges = _merged_ranges(table, index, alternatives)
    terms = _effective_order(schema, alternatives, order)
    reverse = any(terms.get(key.name) for key in schema.sort)
    if reverse:
        ranges.reverse()
    # The sort is stable, so sorting by the last term first gives the first term the highest priority.
    for name in reversed(terms):
        if any(key.name == name for key in schema.partition):
            ranges.sort(key=lambda pair: ordered(pair[1][name]), reverse=terms[name])
    return Selection([bounds for bounds, _ in ranges], reverse)
