"""Selects the validator for a request's `X-Amz-Target` header."""

from collections.abc import Callable
from functools import partial

from services.documents.model.catalog import ChangePolicy, ChangeTable, CreateTable
from services.documents.model.errors import RequestError
from services.documents.model.operations import BatchGet, GetItem, RangeRead, TransactGet, WriteItem, WriteItems
from services.documents.requests import items, plain, ranges, statements, streams, tables
from services.documents.requests.fields import Fields, Tables, decode_body

Operation = (
    GetItem
    | WriteItem
    | RangeRead
    | BatchGet
    | TransactGet
    | WriteItems
    | statements.Statement
    | statements.StatementBatch
    | CreateTable
    | ChangeTable
    | ChangePolicy
    | tables.TableRequest
    | tables.ListTables
    | tables.ServiceRequest
    | streams.StreamRequest
)
_Validator = Callable[[Fields, Tables], Operation]

_UNSUPPORTED = "The operation is not supported"
_BACKUP_ACTIONS = ("CreateBackup", "ExportTableToPointInTime", "RestoreTableFromBackup", "RestoreTableToPointInTime")
_ACTIONS: dict[str, _Validator] = {
    "GetItem": items.get_item,
    "PutItem": partial(items.write_item, "put"),
    "UpdateItem": partial(items.write_item, "update"),
    "DeleteItem": partial(items.write_item, "delete"),
    "Query": partial(ranges.read_range, False),
    "Scan": partial(ranges.read_range, True),
    "BatchGetItem": items.batch_get_item,
    "BatchWriteItem": items.batch_write_item,
    "TransactGetItems": items.transact_get_items,
    "TransactWriteItems": items.transact_write_items,
    "ExecuteStatement": statements.execute_statement,
    "BatchExecuteStatement": statements.batch_execute_statement,
    "ExecuteTransaction": statements.execute_transaction,
    "CreateTable": tables.create_table,
    "UpdateTable": tables.update_table,
    "UpdateTimeToLive": tables.update_time_to_live,
    "UpdateContinuousBackups": tables.update_continuous_backups,
    "ListTables": tables.list_tables,
    "DescribeLimits": lambda _fields, _tables: tables.ServiceRequest("DescribeLimits"),
    "DescribeEndpoints": lambda _fields, _tables: tables.ServiceRequest("DescribeEndpoints"),
    **{
        action: partial(tables.table_request, action)
        for action in ("DescribeTable", "DeleteTable", "DescribeTimeToLive", "DescribeContinuousBackups")
    },
    **{
        action: partial(tables.tag_request, action) for action in ("TagResource", "UntagResource", "ListTagsOfResource")
    },
    **{
        action: partial(tables.policy_request, action)
        for action in ("PutResourcePolicy", "GetResourcePolicy", "DeleteResourcePolicy")
    },
}
TARGETS: dict[str, _Validator] = {
    **{f"DynamoDB_20120810.{action}": validator for action, validator in _ACTIONS.items()},
    **{
        f"DynamoDBStreams_20120810.{action}": partial(streams.stream_request, action)
        for action in ("ListStreams", "DescribeStream", "GetShardIterator", "GetRecords")
    },
}


def _explain_unsupported(action: str) -> str:
    if action in _BACKUP_ACTIONS:
        return (
            f"{action} is not supported: tables have no backups of their own, and point-in-time recovery is only a "
            "stored setting. Use `orrery backup` and `orrery restore`"
        )
    return f"The operation {action} is not supported" if action.isalpha() and len(action) <= 64 else _UNSUPPORTED


def parse_request(target: str, body: bytes, find: Tables) -> Operation:
    """Returns the operation that a request asks for, or raises RequestError."""
    decoder = plain.DECODERS.get(target)
    if decoder is not None and len(body) <= plain.BODY_BYTES_MAX:
        operation = decoder(body, find)
        if operation is not None:
            return operation
    validator = TARGETS.get(target)
    if validator is None:
        _, _, action = target.partition(".")
        raise RequestError("UnknownOperationException", _explain_unsupported(action))
    return validator(Fields(decode_body(body)), find)
