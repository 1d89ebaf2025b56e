"""Translates the parameters that predate expressions into the same programs as expressions."""

from services.documents.expressions.binding import Bindings, check_operands
from services.documents.expressions.parser import ExpressionError
from services.documents.expressions.program import Action, Path, Program, Step, join, path_step, value_step
from services.documents.model.errors import invalid, invalid_parameter
from services.documents.model.values import SET_TYPES, Value, type_of
from services.documents.requests.fields import Fields

ENTRIES_MAX = 1000
"""The limit on the entries of a legacy parameter and on the values of one condition."""
_OPERATORS = {
    "IN": ("IN", None),
    "NULL": ("attribute_not_exists", 0),
    "BETWEEN": ("BETWEEN", 2),
    "LT": ("<", 1),
    "NOT_CONTAINS": ("contains", 1),
    "EQ": ("=", 1),
    "GT": (">", 1),
    "NOT_NULL": ("attribute_exists", 0),
    "NE": ("<>", 1),
    "LE": ("<=", 1),
    "BEGINS_WITH": ("begins_with", 1),
    "GE": (">=", 1),
    "CONTAINS": ("contains", 1),
}
"""The expression operator and the number of values of each ComparisonOperator. None means one or more values."""


def bindings_for(fields: Fields, legacy: tuple[str, ...], expressions: tuple[str, ...]) -> Bindings:
    """Returns the request's placeholders. Rejects a request that mixes legacy parameters with expressions."""
    used_legacy = [name for name in legacy if fields.raw.get(name) is not None]
    used_expressions = [name for name in expressions if fields.get(name, str) is not None]
    if used_legacy and used_expressions:
        raise invalid(
            "Can not use both expression and non-expression parameters in the same request: "
            f"Non-expression parameters: {{{', '.join(used_legacy)}}} "
            f"Expression parameters: {{{', '.join(used_expressions)}}}"
        )
    names = fields.get("ExpressionAttributeNames", dict)
    values = fields.get("ExpressionAttributeValues", dict)
    if names is not None and not used_expressions:
        raise invalid("ExpressionAttributeNames can only be specified when using expressions")
    if values is not None and not used_expressions:
        absent = [name for name in expressions if name != "ProjectionExpression"] or ["ConditionExpression"]
        verb = "are" if len(absent) > 1 else "is"
        raise invalid(
            "ExpressionAttributeValues can only be specified when using expressions: "
            f"{' and '.join(absent)} {verb} null"
        )
    return Bindings(names, values, fields.normalizer)


def _entries(fields: Fields, parameter: str) -> list[tuple[str, Fields]]:
    entries = fields.get(parameter, dict, high=ENTRIES_MAX) or {}
    fields.check()
    if "" in entries:
        raise invalid_parameter("Empty attribute name")
    return [(name, fields.nested(f"{parameter}.{name}.member", raw)) for name, raw in entries.items()]


def _comparison(name: str, operator: str, values: list[Value]) -> Program:
    op, count = _OPERATORS[operator]
    has_valid_count = bool(values) if count is None else len(values) == count
    if not has_valid_count:
        raise invalid_parameter(f"Invalid number of argument(s) for the {operator} ComparisonOperator")
    try:
        check_operands(op, [None, *values])
    except ExpressionError as error:
        raise invalid_parameter(f"ComparisonOperator {operator} is not valid for these values: {error}") from None
    program = (path_step(name), *map(value_step, values), Step(op, len(values) + 1))
    if operator == "NOT_CONTAINS":
        exists = (path_step(name), Step("attribute_exists", 1))
        negated = (*program, Step("NOT", 1))
        return join("AND", [exists, negated])
    return program


def _condition(name: str, entry: Fields, is_expected: bool) -> Program:
    operator = entry.choice("ComparisonOperator", tuple(_OPERATORS), required=not is_expected)
    listed = entry.get("AttributeValueList", list, high=ENTRIES_MAX)
    value = entry.get("Value", dict)
    exists = entry.get("Exists", bool)
    entry.check()
    if value is not None and listed is not None:
        raise invalid_parameter(f"Value and AttributeValueList cannot be used together for Attribute: {name}")
    raw_values = listed or ()
    if value is not None:
        raw_values = [value]
    values = [entry.normalizer.value(raw) for raw in raw_values]
    if operator:
        if exists is not None:
            raise invalid_parameter(f"Exists and ComparisonOperator cannot be used together for Attribute: {name}")
        return _comparison(name, operator, values)
    if listed is not None:
        raise invalid_parameter(f"AttributeValueList can only be used with a ComparisonOperator for Attribute: {name}")
    if exists is False and values:
        raise invalid_parameter(f"Value cannot be used when Exists is false for Attribute: {name}")
    if exists is not False and not values:
        state = "true" if exists else "null"
        raise invalid_parameter(f"Value must be provided when Exists is {state} for Attribute: {name}")
    return _comparison(name, "EQ" if values else "NULL", values)


def legacy_condition(fields: Fields, parameter: str) -> Program:
    """Translates Expected, KeyConditions, QueryFilter or ScanFilter."""
    if parameter not in fields.raw:
        return ()
    op = "AND" if parameter == "KeyConditions" else fields.choice("ConditionalOperator", ("AND", "OR"), "AND")
    is_expected = parameter == "Expected"
    conditions = [_condition(name, entry, is_expected) for name, entry in _entries(fields, parameter)]
    return join(op, conditions)


def legacy_projection(fields: Fields) -> tuple[Path, ...]:
    """Translates AttributesToGet."""
    names = fields.strings("AttributesToGet", 1, ENTRIES_MAX)
    fields.check()
    if not names:
        return ()
    if len(set(names)) != len(names):
        duplicate = next(name for name in names if names.count(name) > 1)
        raise invalid_parameter(f"Duplicate value in attribute name: {duplicate}")
    return tuple((name,) for name in names)


def legacy_update(fields: Fields) -> tuple[Action, ...]:
    """Translates AttributeUpdates."""
    actions = []
    for name, entry in _entries(fields, "AttributeUpdates"):
        op = entry.choice("Action", ("ADD", "PUT", "DELETE"), "PUT")
        raw = entry.get("Value", dict)
        entry.check()
        if raw is None:
            if op != "DELETE":
                raise invalid_parameter("Only DELETE action is allowed when no attribute value is specified")
            actions.append(Action("REMOVE", (name,)))
            continue
        value = entry.normalizer.value(raw)
        kind = type_of(value)
        if op == "DELETE" and kind not in SET_TYPES:
            raise invalid_parameter(f"DELETE action with value is not supported for the type {kind}")
        if op == "ADD" and kind not in ("N", "L", *SET_TYPES):
            raise invalid_parameter(f"ADD action is not supported for the type {kind}")
        actions.append(Action("SET" if op == "PUT" else op, (name,), (value_step(value),)))
    return tuple(actions)
