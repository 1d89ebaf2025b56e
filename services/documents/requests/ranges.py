"""Validates Query and Scan, and computes their key ranges."""

from msgspec.structs import replace

from services.documents.expressions.evaluation import optimize_filter
from services.documents.expressions.program import Path, Program, conjuncts
from services.documents.model.errors import RequestError, invalid, invalid_parameter
from services.documents.model.keys import encode_component, encode_prefix, prefix_end, segment_range
from services.documents.model.operations import KeyRange, RangeRead
from services.documents.model.tables import (
    Index,
    KeyAttribute,
    Table,
    check_key,
    check_key_value,
    entry_prefix,
    projected_names,
    storage_key,
)
from services.documents.model.values import Item, Value
from services.documents.requests.fields import Fields, Tables, find_table
from services.documents.requests.legacy import bindings_for, legacy_condition, legacy_projection

SEGMENTS_MAX = 1_000_000
_SELECT = ("SPECIFIC_ATTRIBUTES", "COUNT", "ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES")
MIRRORED_OPERATORS = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}
KEY_OPERATORS = frozenset({*MIRRORED_OPERATORS, "BETWEEN", "begins_with"})
_UNSUPPORTED = "Query key condition not supported"
_EQUAL_HASH_KEYS = "; every HASH attribute of the index needs an equality condition"
_EQUAL_RANGE_KEYS = "; every RANGE attribute before the last one in the condition needs an equality condition"
KeyConditions = dict[str, tuple[str, list[Value]]]
"""The operator and its constant operands, by attribute name."""


def key_conditions(program: Program) -> KeyConditions:
    """Splits a key condition into one comparison per attribute."""
    conditions: KeyConditions = {}
    for *operands, last in conjuncts(program):
        op = last.op
        if op not in KEY_OPERATORS:
            raise invalid(f"Invalid operator used in KeyConditionExpression: {op}")
        if any(step.arity for step in operands):
            raise invalid("KeyConditionExpressions cannot contain nested operations")
        if op in MIRRORED_OPERATORS and operands[0].value:
            op = MIRRORED_OPERATORS[op]
            operands.reverse()
        path = operands[0].path
        values = [step.value for step in operands[1:] if step.value]
        if not path or len(values) != len(operands) - 1:
            raise invalid("Invalid condition in KeyConditionExpression: A key attribute must be compared with values")
        if len(path) > 1:
            raise invalid("KeyConditionExpressions cannot have conditions on nested attributes")
        if path[0] in conditions:
            raise invalid("KeyConditionExpressions must only contain one condition per key")
        conditions[str(path[0])] = (op, values)
    return conditions


def _is_compound(schema: Table | Index) -> bool:
    return len(schema.partition) > 1 or len(schema.sort) > 1


def _operands(schema: Table | Index, key: KeyAttribute, conditions: KeyConditions) -> tuple[str, list[Value]]:
    is_partition = key in schema.partition
    if key.name not in conditions:
        rule = _EQUAL_HASH_KEYS if is_partition else _EQUAL_RANGE_KEYS
        detail = rule if _is_compound(schema) else ""
        raise invalid(f"Query condition missed key schema element: {key.name}{detail}")
    op, values = conditions[key.name]
    for value in values:
        if key.type not in value:
            raise invalid_parameter("Condition parameter type does not match schema type")
        check_key_value(key, value, is_partition=is_partition)
    return op, values


def query_range(table: Table, index: Index | None, conditions: KeyConditions) -> KeyRange:
    """Returns the half-open key range that satisfies the key conditions."""
    schema = index or table
    is_compound = _is_compound(schema)
    partition: Item = {}
    for key in schema.partition:
        op, values = _operands(schema, key, conditions)
        if op != "=":
            detail = _EQUAL_HASH_KEYS if is_compound else ""
            raise invalid(_UNSUPPORTED + detail)
        partition[key.name] = values[0]
    prefix = entry_prefix(table, index, partition)
    sort_conditions = len(conditions) - len(partition)
    if sort_conditions > len(schema.sort):
        raise invalid(_UNSUPPORTED)
    for number, key in enumerate(schema.sort[:sort_conditions], 1):
        op, values = _operands(schema, key, conditions)
        if op == "=":
            prefix += encode_component(values[0])
        elif number < sort_conditions:
            raise invalid(_UNSUPPORTED + _EQUAL_RANGE_KEYS)
        elif op == "begins_with":
            stem = prefix + encode_prefix(values[0])
            return stem, prefix_end(stem)
        else:
            at_operand = prefix + encode_component(values[0])
            after_operand = prefix_end(prefix + encode_component(values[-1]))
            starts = {">": after_operand, ">=": at_operand, "BETWEEN": at_operand}
            ends = {"<": at_operand, "<=": after_operand, "BETWEEN": after_operand}
            return starts.get(op, prefix), ends.get(op, prefix_end(prefix))
    return prefix, prefix_end(prefix)


def scan_range(table: Table, index: Index | None, segment: int = 0, total: int = 1) -> KeyRange:
    """Returns the half-open key range of a scan segment."""
    return segment_range(table.id if index is None or index.is_local else index.id, segment, total)


def find_index(table: Table, name: str, consistent: bool) -> Index | None:
    """Returns the readable index with a name, or None if the name is empty."""
    if not name:
        return None
    index = table.index(name)
    if index is None or index.status == "DELETING":
        raise invalid(f"The table does not have the specified index: {name}")
    if consistent and not index.is_local:
        raise invalid("Consistent reads are not supported on global secondary indexes")
    if index.status == "CREATING":
        raise invalid(f"Cannot read from backfilling global secondary index: {name}")
    return index


def start_position(read: RangeRead, start_key: Item) -> bytes:
    """Returns the storage key of an ExclusiveStartKey."""
    try:
        check_key(read.table, start_key, read.index)
    except RequestError as error:
        raise invalid(f"The provided starting key is invalid: {error.message}") from None
    return storage_key(read.table, start_key, read.index)


def resume(read: RangeRead, key: bytes) -> RangeRead:
    """Returns the part of the read that follows a storage key in one of its ranges."""
    for number, (start, end) in enumerate(read.ranges):
        if start <= key < end:
            rest = (start, key) if read.reverse else (key + b"\x00", end)
            return replace(read, ranges=(rest, *read.ranges[number + 1 :]))
    if read.is_scan:
        raise invalid("The provided starting key is invalid: It does not map to the provided segment")
    raise invalid("The provided starting key is outside query boundaries based on provided conditions")


def _check_select(select: str, projection: tuple[Path, ...], index_name: str) -> None:
    if select == "SPECIFIC_ATTRIBUTES" and not projection:
        raise invalid(
            "Must specify the AttributesToGet or ProjectionExpression when choosing to get SPECIFIC_ATTRIBUTES"
        )
    if projection and select not in ("", "SPECIFIC_ATTRIBUTES"):
        raise invalid(f"Cannot specify the ProjectionExpression or AttributesToGet when choosing to get {select}")
    if select == "ALL_PROJECTED_ATTRIBUTES" and not index_name:
        raise invalid("ALL_PROJECTED_ATTRIBUTES can be used only when Querying using an IndexName")


def with_index_projection(read: RangeRead, select: str) -> RangeRead:
    """Decides whether a read of an index needs the table's items, which only a local index can provide."""
    if read.index is None:
        return read
    names = projected_names(read.table, read.index)
    if names is None:
        return read
    missing = [str(path[0]) for path in read.projection if path[0] not in names]
    if not read.index.is_local:
        if select == "ALL_ATTRIBUTES":
            raise invalid_parameter(
                f"Select type ALL_ATTRIBUTES is not supported for global secondary index {read.index.name} "
                "because its projection type is not ALL"
            )
        if missing:
            raise invalid_parameter(f"Global secondary index {read.index.name} does not project [{', '.join(missing)}]")
        return read
    if select == "ALL_ATTRIBUTES" or missing:
        return replace(read, fetches_items=True)
    filter_needs_items = any(step.path and step.path[0] not in names for step in read.filter)
    if filter_needs_items:
        # The fetched items have all attributes, but the response must have only those of the index.
        projection = read.projection or tuple((name,) for name in sorted(names))
        return replace(read, fetches_items=True, projection=projection)
    return read


def _segment(fields: Fields) -> tuple[int, int]:
    segment = fields.get("Segment", int, 0, SEGMENTS_MAX - 1)
    total = fields.get("TotalSegments", int, 1, SEGMENTS_MAX)
    fields.check()
    if total is None:
        if segment is None:
            return 0, 1
        raise invalid(
            "The TotalSegments parameter is required but was not present in the request "
            "when Segment parameter is present"
        )
    if segment is None:
        raise invalid(
            "The Segment parameter is required but was not present in the request "
            "when parameter TotalSegments is present"
        )
    if segment >= total:
        raise invalid(
            "The Segment parameter is zero-based and must be less than parameter TotalSegments: "
            f"Segment: {segment} is not less than TotalSegments: {total}"
        )
    return segment, total


def read_range(is_scan: bool, fields: Fields, tables: Tables) -> RangeRead:
    """Validates Query or Scan."""
    name = fields.table_name()
    index_name = fields.name("IndexName")
    select = fields.choice("Select", _SELECT)
    capacity = fields.capacity()
    consistent = bool(fields.get("ConsistentRead", bool))
    start_key = fields.get("ExclusiveStartKey", dict)
    limit = fields.get("Limit", int, 1 if is_scan else None)
    if not is_scan and limit is not None and limit < 1:
        fields.report("Value at 'Limit'", "Member must have value greater than or equal to 1")
    fields.check()
    segment = _segment(fields) if is_scan else (0, 1)
    filter_name = "ScanFilter" if is_scan else "QueryFilter"
    legacy: tuple[str, ...] = ("AttributesToGet", filter_name, "ConditionalOperator")
    expressions: tuple[str, ...] = ("ProjectionExpression", "FilterExpression")
    if not is_scan:
        expressions += ("KeyConditionExpression",)
    # KeyConditions is the only legacy parameter that DynamoDB accepts beside a filter or projection expression.
    has_key_expression = not is_scan and fields.raw.get("KeyConditionExpression") is not None
    if has_key_expression:
        legacy += ("KeyConditions",)
    bindings = bindings_for(fields, legacy, expressions)
    conditions: KeyConditions = {}
    if not is_scan:
        text = fields.raw.get("KeyConditionExpression")
        key_condition = legacy_condition(fields, "KeyConditions") or bindings.condition("KeyConditionExpression", text)
        conditions = key_conditions(key_condition)
        if not conditions:
            raise invalid(
                "Either the KeyConditions or KeyConditionExpression parameter must be specified in the request."
            )
    filter_text = fields.raw.get("FilterExpression")
    condition = legacy_condition(fields, filter_name) or bindings.condition("FilterExpression", filter_text)
    projection = legacy_projection(fields) or bindings.projection(fields.raw.get("ProjectionExpression"))
    bindings.finish()
    _check_select(select, projection, index_name)
    table = find_table(tables, name)
    index = find_index(table, index_name, consistent)
    key_range = scan_range(table, index, *segment) if is_scan else query_range(table, index, conditions)
    if condition and not is_scan:
        schema = index or table
        for key in schema.partition + schema.sort:
            if any(step.path[:1] == (key.name,) for step in condition):
                raise invalid(
                    f"Filter Expression can only contain non-primary key attributes: Primary key attribute: {key.name}"
                )
    reverse = not is_scan and fields.get("ScanIndexForward", bool) is False
    read = RangeRead(
        table,
        index,
        (key_range,),
        is_scan,
        reverse,
        consistent,
        limit,
        condition and optimize_filter(condition),
        projection,
        select == "COUNT",
        False,
        capacity,
        arn=fields.table_arn(),
    )
    read = with_index_projection(read, select)
    if start_key is None:
        return read
    position = start_position(read, fields.normalizer.item(start_key))
    return resume(read, position)
