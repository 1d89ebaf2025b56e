"""Validates the requests for single items, batches and transactions.

The order is DynamoDB's: constraints of the API model, values and expressions, the table's existence, and the keys.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Any

import msgspec
from msgspec.structs import replace

from services.documents.expressions.program import Action, Path, Step, join, path_step, value_step
from services.documents.model.errors import RequestError, invalid, invalid_parameter, malformed, transaction_canceled
from services.documents.model.items import encode_item, is_oversized, stored_size
from services.documents.model.operations import (
    TRANSACTION_BYTES_MAX,
    BatchGet,
    GetItem,
    TransactGet,
    WriteItem,
    WriteItems,
)
from services.documents.model.tables import (
    Table,
    check_index_keys,
    check_item,
    check_key,
    checked_key,
    key_attributes,
    storage_key,
)
from services.documents.model.values import ITEM_TOO_LARGE, TOO_DEEP, Item, value_size
from services.documents.model.writes import Write
from services.documents.requests.fields import Fields, Tables, arn_or_empty, find_table, show, table_name_of
from services.documents.requests.legacy import bindings_for, legacy_condition, legacy_projection, legacy_update

BATCH_GET_KEYS_MAX = 100
BATCH_WRITES_MAX = 25
TRANSACTION_ACTIONS_MAX = 100
ENCODED_BYTES_MAX = 12 * 1024 * 1024
"""The limit on the encoded form of a write or a transaction, which must fit in a log entry with a batch's others."""
_RETURN_VALUES = ("ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW")
_ACTION_KINDS = {"ConditionCheck": "check", "Put": "put", "Delete": "delete", "Update": "update"}
DUPLICATE_KEYS = "Provided list of item keys contains duplicates"
_DUPLICATE_ACTIONS = "Transaction request cannot include multiple operations on one item"
_TRANSACTION_TOO_LARGE = "Transaction request cannot be larger than 4 MB"


def check_unique(keys: Iterable[bytes], message: str = _DUPLICATE_ACTIONS) -> None:
    """Rejects a request that names one item twice."""
    listed = list(keys)
    if len(set(listed)) != len(listed):
        raise invalid(message)


def _projection(fields: Fields) -> tuple[Path, ...]:
    fields.check()
    if fields.raw.keys().isdisjoint(("ProjectionExpression", "AttributesToGet", "ExpressionAttributeNames")):
        return ()
    bindings = bindings_for(fields, ("AttributesToGet",), ("ProjectionExpression",))
    paths = legacy_projection(fields) or bindings.projection(fields.get("ProjectionExpression", str))
    bindings.finish()
    return paths


def plan_get(
    table: Table, key: Item, projection: tuple[Path, ...], consistent: bool, capacity: str = "NONE", arn: str = ""
) -> GetItem:
    """Checks a canonical key against the table and returns the read."""
    encoded = checked_key(table, key)
    if encoded is None or len(key) != len(table.partition) + len(table.sort):
        check_key(table, key)
    return GetItem(table, encoded or storage_key(table, key), key, projection, consistent, capacity, False, arn)


def get_item(fields: Fields, tables: Tables) -> GetItem:
    """Validates GetItem."""
    name = fields.table_name()
    raw = fields.get("Key", dict, required=True)
    capacity = fields.capacity()
    consistent = bool(fields.get("ConsistentRead", bool))
    projection = _projection(fields)
    key = fields.normalizer.item(raw)
    return plan_get(find_table(tables, name), key, projection, consistent, capacity, fields.table_arn())


def _check_actions(table: Table, actions: tuple[Action, ...]) -> None:
    keys = {key.name for key in key_attributes(table)}
    for action in actions:
        if action.path[0] in keys:
            raise invalid_parameter(f"Cannot update attribute {action.path[0]}. This attribute is part of the key")


def _check_encoded_size(writes: Iterable[Write]) -> None:
    if sum(len(msgspec.msgpack.encode(write)) for write in writes) > ENCODED_BYTES_MAX:
        raise invalid(f"The items and expressions of the request exceed {ENCODED_BYTES_MAX} bytes when encoded")


def plan_write(table: Table, item: Item, write: Write) -> Write:
    """Checks a canonical item or key against the table, and returns the write with its `key` and `item` set."""
    if write.kind in ("put", "insert"):
        check_item(table, item)
    else:
        check_key(table, item)
        _check_actions(table, write.actions)
    stored = encode_item(item)
    if is_oversized(stored):
        raise invalid(ITEM_TOO_LARGE)
    write = replace(write, key=storage_key(table, item), item=stored)
    if write.condition or write.actions:
        _check_encoded_size([write])
    return write


def plan_put(table: Table, item: Item, arn: str = "") -> WriteItem:
    """Checks a canonical item against the table, and returns its unconditional put."""
    key = checked_key(table, item)
    stored = encode_item(item)
    if key is None or is_oversized(stored):
        return WriteItem(table, plan_write(table, item, Write("put", b"")), arn=arn)
    check_index_keys(table, item)
    return WriteItem(table, Write("put", key, stored), arn=arn)


def _parse_write(kind: str, fields: Fields) -> tuple[Item, Write]:
    raw = fields.get("Item" if kind == "put" else "Key", dict, required=True)
    return_values = fields.choice("ReturnValues", _RETURN_VALUES, "NONE")
    return_old = fields.choice("ReturnValuesOnConditionCheckFailure", ("ALL_OLD", "NONE")) == "ALL_OLD"
    condition_text = fields.get("ConditionExpression", str, required=kind == "check")
    fields.check()
    item = fields.normalizer.item(raw)
    actions: tuple[Action, ...] = ()
    if kind == "update":
        legacy = ("AttributeUpdates", "Expected", "ConditionalOperator")
        bindings = bindings_for(fields, legacy, ("UpdateExpression", "ConditionExpression"))
        actions = legacy_update(fields) or bindings.update(fields.get("UpdateExpression", str))
    elif return_values in ("NONE", "ALL_OLD"):
        bindings = bindings_for(fields, ("Expected", "ConditionalOperator"), ("ConditionExpression",))
    else:
        raise invalid("ReturnValues can only be ALL_OLD or NONE")
    condition = legacy_condition(fields, "Expected") or bindings.condition("ConditionExpression", condition_text)
    bindings.finish()
    # The console's extension: no condition of DynamoDB can exclude additional attributes. The empty path is the item.
    if kind == "delete" and (expected := fields.get("OrreryExpectedItem", dict)) is not None:
        is_unchanged = (path_step(), value_step({"M": fields.normalizer.item(expected)}), Step("=", 2))
        condition = join("AND", [condition, is_unchanged]) if condition else is_unchanged
    return item, Write(kind, b"", b"", condition, actions, return_values, return_old)


def write_item(kind: str, fields: Fields, tables: Tables) -> WriteItem:
    """Validates PutItem, UpdateItem or DeleteItem."""
    name = fields.table_name()
    capacity = fields.capacity()
    metrics = fields.collection_metrics()
    item, write = _parse_write(kind, fields)
    table = find_table(tables, name)
    return WriteItem(table, plan_write(table, item, write), capacity, metrics, fields.table_arn())


def _request_items(fields: Fields, operation: str) -> list[tuple[str, Any]]:
    """Returns the requests of a batch, each with its table's name or ARN."""
    requests = fields.get("RequestItems", dict)
    if not requests:
        raise invalid(f"The requestItems parameter is required for {operation}")
    for name in requests:
        fields.check_name("RequestItems", name)
    return list(requests.items())


def batch_get_item(fields: Fields, tables: Tables) -> BatchGet:
    """Validates BatchGetItem."""
    capacity = fields.capacity()
    requests = []
    for name, raw in _request_items(fields, "BatchGetItem"):
        request = fields.nested(f"RequestItems.{name}.member", raw)
        keys = request.get("Keys", list, 1, required=True) or []
        if len(keys) > BATCH_GET_KEYS_MAX:
            constraint = f"Member must have length less than or equal to {BATCH_GET_KEYS_MAX}"
            fields.report(f"Value at 'RequestItems.{name}.member.Keys'", constraint)
        requests.append((name, request, keys))
    fields.check()
    if sum(len(keys) for _, _, keys in requests) > BATCH_GET_KEYS_MAX:
        raise invalid("Too many items requested for the BatchGetItem call")
    gets: list[GetItem] = []
    for name, request, keys in requests:
        projection = _projection(request)
        consistent = bool(request.get("ConsistentRead", bool))
        table = find_table(tables, table_name_of(name))
        for raw in keys:
            key = fields.normalizer.item(Fields(raw, "Keys").raw)
            gets.append(plan_get(table, key, projection, consistent, arn=arn_or_empty(name)))
    check_unique((get.key for get in gets), DUPLICATE_KEYS)
    echoed = ("ProjectionExpression", "AttributesToGet", "ExpressionAttributeNames", "ConsistentRead")
    parameters = {}
    for name, request, _ in requests:
        parameters[name] = {member: request.raw[member] for member in echoed if member in request.raw}
    return BatchGet(tuple(gets), parameters, capacity)


def _one_of(fields: Fields, names: Iterable[str], message: str) -> tuple[str, Fields]:
    """Returns the name and the object of the only member in `names` that is present, or raises `message`."""
    present = []
    for name in names:
        child = fields.child(name)
        if child is not None:
            present.append((name, child))
    if len(present) != 1:
        raise invalid(message)
    return present[0]


def _write_request(fields: Fields, table_name: str, number: int, entry: Any) -> tuple[str, dict[str, Any]]:
    """Returns the kind and the item or key of one entry of BatchWriteItem."""
    # Fast path: a well-formed put needs no `Fields`.
    put = entry.get("PutRequest") if type(entry) is dict and len(entry) == 1 else None
    if type(put) is dict and type(put.get("Item")) is dict:
        return "put", put["Item"]
    choice, request = _one_of(
        fields.nested(f"RequestItems.{table_name}.member.{number}.member", entry),
        ("PutRequest", "DeleteRequest"),
        "A write request must contain exactly one of PutRequest and DeleteRequest",
    )
    if choice == "PutRequest":
        kind = "put"
        member = "Item"
    else:
        kind = "delete"
        member = "Key"
    raw = request.get(member, dict, required=True)
    fields.check()
    return kind, raw


def batch_write_item(fields: Fields, tables: Tables) -> WriteItems:
    """Validates BatchWriteItem."""
    capacity = fields.capacity()
    metrics = fields.collection_metrics()
    requests = _request_items(fields, "BatchWriteItem")
    for name, entries in requests:
        if type(entries) is not list:
            raise malformed("The write requests of a table are not a JSON array")
        if not 1 <= len(entries) <= BATCH_WRITES_MAX:
            fields.report(
                f"Value '{{{name}={show(entries)}}}' at 'requestItems'",
                "Map value must satisfy constraint: "
                f"[Member must have length less than or equal to {BATCH_WRITES_MAX}, "
                "Member must have length greater than or equal to 1]",
            )
    fields.check()
    if sum(len(entries) for _, entries in requests) > BATCH_WRITES_MAX:
        raise invalid("Too many items requested for the BatchWriteItem call")
    writes = []
    for name, entries in requests:
        table_name = table_name_of(name)
        arn = arn_or_empty(name)
        for number, entry in enumerate(entries, 1):
            kind, raw = _write_request(fields, name, number, entry)
            item = fields.normalizer.item(raw)
            table = find_table(tables, table_name)
            if kind == "put":
                writes.append(plan_put(table, item, arn))
            else:
                writes.append(WriteItem(table, plan_write(table, item, Write(kind, b"")), arn=arn))
    check_unique((operation.write.key for operation in writes), DUPLICATE_KEYS)
    return WriteItems(tuple(writes), False, capacity, metrics)


def transact_get_items(fields: Fields, tables: Tables) -> TransactGet:
    """Validates TransactGetItems. An invalid key cancels the transaction."""
    capacity = fields.capacity()
    entries = fields.children("TransactItems", 1, TRANSACTION_ACTIONS_MAX, required=True)
    parsed = []
    for request in [entry.child("Get", required=True) for entry in entries]:
        if request is not None:
            name = request.table_name()
            raw = request.get("Key", dict, required=True)
            arn = request.table_arn()
            projection = _projection(request)
            key = fields.normalizer.item(raw)
            parsed.append((name, arn, projection, key))
    fields.check()
    gets = []
    errors: list[RequestError | None] = []
    for name, arn, projection, key in parsed:
        table = find_table(tables, name)
        try:
            gets.append(plan_get(table, key, projection, True, arn=arn))
            errors.append(None)
        except RequestError as error:
            errors.append(error)
    if any(errors):
        raise transaction_canceled(errors)
    check_unique(get.key for get in gets)
    return TransactGet(tuple(gets), capacity)


def _write_size(write: Write) -> int:
    steps = [*write.condition, *(step for action in write.actions for step in action.operand)]
    values = [step.value for step in steps if step.value]
    # All uses of a placeholder share one object, which is measured once.
    distinct = {id(value): value for value in values}
    sizes = {identity: value_size(value) for identity, value in distinct.items()}
    return stored_size(write.item) + sum(sizes[id(value)] for value in values)


def plan_transaction(fields: Fields, writes: list[WriteItem]) -> WriteItems:
    """Checks the limits of a write transaction and returns it."""
    capacity = fields.capacity()
    metrics = fields.collection_metrics()
    token = fields.get("ClientRequestToken", str, 1, 36)
    fields.check()
    check_unique(operation.write.key for operation in writes)
    if sum(_write_size(operation.write) for operation in writes) > TRANSACTION_BYTES_MAX:
        raise invalid(_TRANSACTION_TOO_LARGE)
    _check_encoded_size(operation.write for operation in writes)
    try:
        encoded = msgspec.json.encode(fields.raw, order="sorted") if token else b""
    except RecursionError:
        raise invalid(TOO_DEEP) from None
    fingerprint = blake2b(encoded, digest_size=16).digest()
    return WriteItems(tuple(writes), True, capacity, metrics, token, fingerprint)


def transact_write_items(fields: Fields, tables: Tables) -> WriteItems:
    """Validates TransactWriteItems. An invalid key cancels the transaction."""
    entries = fields.children("TransactItems", 1, TRANSACTION_ACTIONS_MAX, required=True)
    fields.check()
    parsed = []
    values_bytes = 0
    for entry in entries:
        choice, request = _one_of(
            entry, _ACTION_KINDS, "TransactItems can only contain one of Check, Put, Update or Delete"
        )
        request.get("UpdateExpression", str, required=choice == "Update")
        name = request.table_name()
        arn = request.table_arn()
        item, write = _parse_write(_ACTION_KINDS[choice], request)
        parsed.append((name, arn, item, write))
        # Repeated placeholders can make a small request very large, so stop before all actions are expanded.
        values_bytes += _write_size(write)
        if values_bytes > TRANSACTION_BYTES_MAX:
            raise invalid(_TRANSACTION_TOO_LARGE)
    writes = []
    errors: list[RequestError | None] = []
    for name, arn, item, write in parsed:
        table = find_table(tables, name)
        _check_actions(table, write.actions)
        try:
            writes.append(WriteItem(table, plan_write(table, item, write), arn=arn))
            errors.append(None)
        except RequestError as error:
            if error.message == ITEM_TOO_LARGE:
                raise
            errors.append(None if any(errors) else error)  # DynamoDB reports only the first invalid action.
    if any(errors):
        raise transaction_canceled(errors)
    return plan_transaction(fields, writes)
