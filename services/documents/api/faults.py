"""The faults of the DynamoDB API, and their hints. See docs/faults/aws.md.

The faults follow "Error handling with DynamoDB" and "Read consistency" in the Developer Guide, and the API model in
botocore. Throttling errors have no `ThrottlingReasons`, and do not depend on the table's billing mode.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import ClassVar

from msgspec.structs import replace

from cluster.pipeline import OK, ClientRequest, outcomes
from cluster.pipeline import Operation as PipelineOperation
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.http import HttpFaultSupport
from cluster.pipeline.faults.rule import DELAY, DROP_REQUEST, ERROR, ERROR_AFTER, PARTIAL, STALE, FaultKind
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.log_entry import Role
from cluster.replica.interface import ReplicaError
from services.documents.api.request import DynamoDbRequest
from services.documents.execution.items import ItemExecutor
from services.documents.execution.stale_reads import WriteHistory
from services.documents.execution.store import Unavailable
from services.documents.execution.transactions import conflict
from services.documents.model.errors import RequestError, transaction_canceled
from services.documents.model.operations import (
    BatchGet,
    GetItem,
    RangeRead,
    Response,
    TransactGet,
    WriteItem,
    WriteItems,
)
from services.documents.model.writes import is_idempotent
from services.documents.requests.dispatch import Operation
from services.documents.requests.statements import Statement, StatementBatch
from services.documents.requests.tables import ListTables

Run = Callable[[Operation, ItemExecutor], Awaitable[Response]]
"""Executes an authorized operation without a fault."""

_THROUGHPUT = "ProvisionedThroughputExceededException"
_THROTTLING = "ThrottlingException"
_REQUEST_LIMIT = "RequestLimitExceeded"
_INTERNAL = "InternalServerError"
_UNAVAILABLE = "ServiceUnavailable"
_CONFLICT = "TransactionConflictException"
_CANCELED = "TransactionCanceledException"
_MESSAGES = {
    _THROUGHPUT: "The level of configured provisioned throughput for the table was exceeded. Consider increasing your "
    "provisioning level with the UpdateTable API.",
    _THROTTLING: "Rate of requests exceeds the allowed throughput.",
    _REQUEST_LIMIT: "Throughput exceeds the current throughput limit for your account.",
}
_COMMON_ERRORS = (_THROTTLING, _INTERNAL, _UNAVAILABLE)
_ITEM_ERRORS = (_THROUGHPUT, _THROTTLING, _REQUEST_LIMIT, _INTERNAL, _UNAVAILABLE)
_ERRORS = {
    **dict.fromkeys(("GetItem", "Query", "Scan", "BatchGetItem", "BatchWriteItem", "ExecuteStatement"), _ITEM_ERRORS),
    **dict.fromkeys(("PutItem", "UpdateItem", "DeleteItem"), (*_ITEM_ERRORS, _CONFLICT)),
    **dict.fromkeys(("TransactGetItems", "TransactWriteItems", "ExecuteTransaction"), (*_ITEM_ERRORS, _CANCELED)),
    "BatchExecuteStatement": (_THROTTLING, _REQUEST_LIMIT, _INTERNAL, _UNAVAILABLE),
}
"""The errors of the operations that have more than `_COMMON_ERRORS`. The first is the default."""
_READS = ("Query", "Scan", "BatchGetItem", "ExecuteStatement", "BatchExecuteStatement")
_OPERATIONS: dict[FaultKind, tuple[str, ...]] = {
    PARTIAL: (*_READS, "BatchWriteItem", "ListTables"),
    STALE: (*_READS, "GetItem"),
}
"""The operations that can get each of these kinds of fault."""
_HANDSHAKES = ("DescribeEndpoints", "DescribeLimits")
_REDUNDANT_WITHOUT_EFFECT = (DROP_REQUEST, ERROR_AFTER, DELAY)


class DynamoDbFaults(HttpFaultSupport):
    """The faults of DynamoDB and DynamoDB Streams."""

    roles: ClassVar = {"UpdateItem": Role.CLAIM}
    operations_without_resources = frozenset({"DescribeEndpoints", "DescribeLimits", "ListTables"})

    def __init__(self, history: WriteHistory) -> None:
        self._history = history

    def kinds(self, operation: PipelineOperation) -> frozenset[FaultKind]:
        return super().kinds(operation) | {kind for kind, names in _OPERATIONS.items() if operation.name in names}

    def error_codes(self, operation: PipelineOperation, kind: FaultKind) -> Sequence[str]:
        return _ERRORS.get(operation.name, _COMMON_ERRORS) if kind == ERROR else (_INTERNAL,)

    def error(self, request: HttpRequest, fault: Fault) -> Exception:
        if fault.code == _INTERNAL:
            return ReplicaError("Internal server error")
        if fault.code == _UNAVAILABLE:
            return Unavailable("Service unavailable")
        if fault.code == _CONFLICT:
            return conflict()
        if fault.code == _CANCELED:
            other_count = len(_parts(_parsed(request))) - 1  # Only the first action is given a reason.
            return transaction_canceled([conflict(), *[None] * other_count])
        return RequestError(fault.code, _MESSAGES[fault.code])

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        operation = _parsed(request)
        if kind == STALE:
            return bool(_eventual_reads(operation))
        if kind != PARTIAL:
            return True
        if isinstance(operation, Statement):
            operation = operation.operation
        if isinstance(operation, RangeRead | ListTables):
            return operation.limit != 1
        # If DynamoDB can process no entry of a batch, it returns an error instead.
        return len(_parts(operation)) > 1

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        if request.operation.name in _HANDSHAKES or not isinstance(request, DynamoDbRequest):
            return False
        if request.outcome not in (OK, outcomes.PARTIAL):
            return kind not in (*_REDUNDANT_WITHOUT_EFFECT, PARTIAL, STALE)
        if kind == STALE:
            return request.has_earlier_version
        if kind == PARTIAL:
            return request.page_size > 1 or len(_parts(request.parsed)) > 1
        return super().is_worth_exploring(request, kind)

    def is_idempotent(self, request: ClientRequest) -> bool:
        operation = _parsed(request)
        if isinstance(operation, WriteItems) and operation.token is not None:
            return True
        return all(is_idempotent(part.write) for part in _parts(operation) if isinstance(part, WriteItem))

    async def run(self, request: DynamoDbRequest, operation: Operation, items: ItemExecutor, run: Run) -> Response:
        """Executes an operation with the fault `partial` or `stale`, if it has one, and records its hints."""
        if isinstance(operation, Statement):
            return operation.response(await self.run(request, operation.operation, items, run))
        fault = request.fault
        if fault is not None and fault.kind == PARTIAL:
            return await _run_partially(fault, operation, items, run)
        if fault is not None and fault.kind == STALE:
            reader = await self._history.stale_reader(items, _eventual_reads(operation))
            response = await run(operation, reader)
            request.has_earlier_version = reader.has_read_stale
            if not reader.has_read_stale:
                fault.withdraw()
        else:
            if STALE in request.fault_kinds:
                reader = await self._history.stale_reader(items, _eventual_reads(operation))
                request.has_earlier_version = bool(reader.overrides)
            response = await run(operation, items)
        request.page_size = response.get("ScannedCount") or len(response.get("TableNames", ()))
        return response


async def _run_partially(fault: Fault, operation: Operation, items: ItemExecutor, run: Run) -> Response:
    """Executes the first half of a batch, or returns a page that ends after one entry."""
    half = len(_parts(operation)) // 2
    match operation:
        case BatchGet():
            return operation.response(await items.read_many(operation.gets[:half]))
        case WriteItems():
            response = await run(replace(operation, writes=operation.writes[:half]), items)
            for write in operation.writes[half:]:
                unprocessed = response["UnprocessedItems"].setdefault(write.requested_name, [])
                unprocessed.append(write.batch_entry())
            return response
        case StatementBatch(parts):
            throttled = RequestError("ThrottlingError", _MESSAGES[_THROTTLING])
            skipped = (part if isinstance(part, RequestError) else throttled for part in parts[half:])
            return await run(StatementBatch((*parts[:half], *skipped)), items)
    assert isinstance(operation, RangeRead | ListTables)
    response = await run(replace(operation, limit=1), items)
    if response.keys().isdisjoint(("LastEvaluatedKey", "LastEvaluatedTableName")):
        fault.withdraw()
    return response


def _parsed(request: ClientRequest) -> Operation | None:
    return request.parsed if isinstance(request, DynamoDbRequest) else None


def _parts(operation: Operation | None) -> Sequence[Operation | RequestError | None]:
    """Returns the entries of a batch or a transaction, or else the operation itself."""
    match operation:
        case BatchGet(gets=parts) | TransactGet(gets=parts) | WriteItems(writes=parts) | StatementBatch(parts):
            return parts
        case Statement():
            return (operation.operation,)
    return (operation,)


def _eventual_reads(operation: Operation | None) -> list[GetItem | RangeRead]:
    """Returns an operation's eventually consistent reads, except of items that it also reads consistently."""
    reads = [part for part in _parts(operation) if isinstance(part, GetItem | RangeRead)]
    consistent_keys = {read.key for read in reads if isinstance(read, GetItem) and read.consistent}
    eventual = []
    for read in reads:
        is_also_read_consistently = isinstance(read, GetItem) and read.key in consistent_keys
        if not read.consistent and not is_also_read_consistently:
            eventual.append(read)
    return eventual
