"""Validates the PartiQL requests and translates their statements into the ordinary operations."""

from base64 import b64decode, b64encode
from collections.abc import Sequence

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from services.documents.expressions.evaluation import optimize_filter
from services.documents.expressions.program import Path, Program, Step, conjuncts, join, path_step
from services.documents.model.capacity import total_capacity
from services.documents.model.errors import RequestError, invalid
from services.documents.model.operations import GetItem, RangeRead, Response, TransactGet, WriteItem, WriteItems
from services.documents.model.tables import KeyAttribute, Table, check_key_value, key_attributes
from services.documents.model.values import Item
from services.documents.model.writes import Write
from services.documents.requests.fields import Fields, Tables, decode_body, find_table
from services.documents.requests.items import (
    BATCH_WRITES_MAX,
    TRANSACTION_ACTIONS_MAX,
    check_unique,
    plan_get,
    plan_transaction,
    plan_write,
)
from services.documents.requests.partiql import ParsedStatement, parse_statement
from services.documents.requests.ranges import find_index, resume, scan_range, start_position, with_index_projection
from services.documents.requests.select_ranges import Selection, select_ranges

STATEMENT_CHARACTERS_MAX = 8192


class Statement(Struct, frozen=True):
    """An ExecuteStatement request. The service executes `operation` and passes its response to `response`."""

    operation: RangeRead | WriteItem

    def response(self, inner: Response) -> Response:
        items = [inner["Attributes"]] if "Attributes" in inner else inner.get("Items", [])
        response = {"Items": items}
        if "ConsumedCapacity" in inner:
            response["ConsumedCapacity"] = inner["ConsumedCapacity"]
        if "LastEvaluatedKey" in inner:
            response["LastEvaluatedKey"] = inner["LastEvaluatedKey"]
            response["NextToken"] = b64encode(msgspec.json.encode(inner["LastEvaluatedKey"])).decode()
        return response


class StatementBatch(Struct, frozen=True):
    """A BatchExecuteStatement request. Each statement succeeds or fails on its own, and an invalid one is an error."""

    operations: tuple[GetItem | WriteItem | RequestError, ...]

    def response(self, results: Sequence[Response | RequestError]) -> Response:
        responses = []
        for operation, result in zip(self.operations, results, strict=True):
            entry: Response = {"Error": result.reason()} if isinstance(result, RequestError) else dict(result)
            if "Attributes" in entry:
                entry["Item"] = entry.pop("Attributes")
            if not isinstance(operation, RequestError):
                entry["TableName"] = operation.table.plain_name
            responses.append(entry)
        reports = [entry.pop("ConsumedCapacity") for entry in responses if "ConsumedCapacity" in entry]
        response: Response = {"Responses": responses}
        if reports:
            response["ConsumedCapacity"] = total_capacity(reports)
        return response


def _parse(fields: Fields, *, in_transaction: bool = False) -> ParsedStatement:
    text = fields.get("Statement", str, 1, STATEMENT_CHARACTERS_MAX, required=True)
    parameters = fields.get("Parameters", list, 1) or []
    fields.choice("ReturnValuesOnConditionCheckFailure", ("ALL_OLD", "NONE"))
    fields.check()
    statement = parse_statement(text, parameters, fields.normalizer)
    if statement.kind == "exists" and not in_transaction:
        raise invalid("EXISTS can only be used in ExecuteTransaction")
    if statement.return_values != "NONE" and in_transaction:
        raise invalid("RETURNING clause is not supported in ExecuteTransaction.")
    return statement


def _equalities(where: Program, keys: tuple[KeyAttribute, ...]) -> tuple[Item, list[Program]]:
    """Returns the values that the condition requires for key attributes, and its other conjuncts."""
    keys_by_path: dict[Path, KeyAttribute] = {(key.name,): key for key in keys}
    equalities: Item = {}
    others = []
    for part in conjuncts(where):
        name, constant = part[:2]
        if name.value:  # The constant comes first.
            name, constant = constant, name
        key = keys_by_path.get(name.path)
        value = constant.value
        is_equality = len(part) == 3 and part[2].op == "="  # The program is postfix: two operands and the operator.
        if is_equality and key and value and key.type in value and key.name not in equalities:
            equalities[key.name] = value
        else:
            others.append(part)
    return equalities, others


def _plan_single_item(statement: ParsedStatement, table: Table, fields: Fields) -> GetItem | WriteItem:
    """Returns the read or write of a statement that addresses exactly one item."""
    if statement.kind == "insert":
        return WriteItem(table, plan_write(table, statement.item, Write("insert", b"")))
    key, others = _equalities(statement.where, key_attributes(table))
    if len(key) != len(key_attributes(table)) or statement.index:
        raise invalid("Where clause does not contain a mandatory equality on all key attributes")
    if statement.kind == "select":
        if statement.order:
            raise invalid("A SELECT in a batch or a transaction cannot have an ORDER BY clause")
        if others:
            raise invalid("A SELECT in a batch or a transaction can only have conditions on the key attributes")
        get = plan_get(table, key, statement.projection, bool(fields.get("ConsistentRead", bool)))
        return replace(get, returns_columns=True)
    if statement.kind in ("update", "exists"):
        others.append((path_step(table.partition[0].name), Step("attribute_exists", 1)))
    condition = join("AND", others)
    if statement.kind == "delete" and condition:  # The deletion of a missing item succeeds whatever the condition is.
        is_missing = (path_step(table.partition[0].name), Step("attribute_not_exists", 1))
        condition = join("OR", [is_missing, condition])
    return_old = fields.raw.get("ReturnValuesOnConditionCheckFailure") == "ALL_OLD"
    kind = "check" if statement.kind == "exists" else statement.kind
    write = Write(kind, b"", b"", condition, statement.actions, statement.return_values, return_old)
    return WriteItem(table, plan_write(table, key, write))


def _plan(fields: Fields, tables: Tables, *, in_transaction: bool = False) -> GetItem | WriteItem:
    statement = _parse(fields, in_transaction=in_transaction)
    return _plan_single_item(statement, find_table(tables, statement.table), fields)


def execute_statement(fields: Fields, tables: Tables) -> Statement:
    """Validates ExecuteStatement. A SELECT is a scan unless its condition lists the partition keys."""
    capacity = fields.capacity()
    consistent = bool(fields.get("ConsistentRead", bool))
    limit = fields.get("Limit", int, 1)
    token = fields.get("NextToken", str, 1, 32768)
    statement = _parse(fields)
    table = find_table(tables, statement.table)
    if statement.kind != "select":
        write = _plan_single_item(statement, table, fields)
        assert isinstance(write, WriteItem)
        return Statement(replace(write, capacity=capacity))
    index = find_index(table, statement.index, consistent)
    partition = (index or table).partition
    fixed, _ = _equalities(statement.where, partition)
    if len(fixed) == len(partition):
        for key in partition:
            check_key_value(key, fixed[key.name], is_partition=True)
    selection = select_ranges(table, index, statement.where, statement.order)
    ranges, reverse = selection or Selection([scan_range(table, index)])
    attributes = tuple(dict.fromkeys(path[:1] for path in statement.projection))
    read = RangeRead(
        table,
        index,
        tuple(ranges),
        selection is None,
        reverse,
        consistent,
        limit,
        optimize_filter(statement.where),
        attributes,
        capacity=capacity,
        columns=statement.projection,
    )
    read = with_index_projection(read, "")
    if token is not None:
        read = _next_page(read, token, fields, is_ordered=bool(statement.order))
    return Statement(read)


def _next_page(read: RangeRead, token: str, fields: Fields, *, is_ordered: bool) -> RangeRead:
    try:
        last_key = fields.normalizer.item(decode_body(b64decode(token)))
        key = start_position(read, last_key)
        if is_ordered:
            return resume(read, key)
    except (ValueError, RequestError):
        raise invalid("Invalid NextToken") from None
    # Release 0.4 reads wider ranges, so its tokens can lie between these.
    after_key = key + b"\x00"
    return replace(read, ranges=tuple((max(start, after_key), end) for start, end in read.ranges))


def batch_execute_statement(fields: Fields, tables: Tables) -> StatementBatch:
    """Validates BatchExecuteStatement."""
    capacity = fields.capacity()
    entries = fields.children("Statements", 1, BATCH_WRITES_MAX, required=True)
    fields.check()
    operations: list[GetItem | WriteItem | RequestError] = []
    for entry in entries:
        try:
            operations.append(replace(_plan(entry.detached(), tables), capacity=capacity))
        except RequestError as error:
            operations.append(error)
    return StatementBatch(tuple(operations))


def execute_transaction(fields: Fields, tables: Tables) -> TransactGet | WriteItems:
    """Validates ExecuteTransaction."""
    capacity = fields.capacity()
    entries = fields.children("TransactStatements", 1, TRANSACTION_ACTIONS_MAX, required=True)
    fields.check()
    operations = [_plan(entry, tables, in_transaction=True) for entry in entries]
    gets = tuple(replace(operation, consistent=True) for operation in operations if isinstance(operation, GetItem))
    if not gets:
        writes = [operation for operation in operations if isinstance(operation, WriteItem)]
        return replace(plan_transaction(fields, writes), has_statements=True)
    if len(gets) != len(operations):
        raise invalid("ExecuteTransaction API does not support both read and write operations in the same request.")
    check_unique(get.key for get in gets)
    return TransactGet(gets, capacity)
