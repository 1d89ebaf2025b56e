"""The HTTP handler of the DynamoDB and DynamoDB Streams APIs: authentication, authorization and dispatch."""

import asyncio
from collections.abc import Coroutine, Iterable
from itertools import count
from typing import Any
from zlib import crc32

import msgspec

from cluster.aws.authentication import ROOT, AwsAuthenticator, AwsCaller
from cluster.aws.protocols import JSON_1_0, AwsError
from cluster.aws.sts import is_sts_request
from cluster.replica.interface import ReplicaError
from net.http import HttpLimits, Request, Response
from net.rpc.response_budget import ResponseBudget
from services.documents.execution.items import ItemExecutor
from services.documents.execution.store import StaleCatalog, Store
from services.documents.execution.streams import Iterator, StreamExecutor
from services.documents.execution.tables import TableExecutor
from services.documents.model import operations
from services.documents.model.catalog import ChangeTable, CreateTable
from services.documents.model.errors import RequestError, not_found
from services.documents.model.operations import BatchGet, GetItem, RangeRead, TransactGet, WriteItem, WriteItems
from services.documents.model.tables import Table
from services.documents.requests.dispatch import TARGETS, Operation, parse_request
from services.documents.requests.statements import Statement, StatementBatch
from services.documents.requests.tables import ListTables, ServiceRequest, StreamRequest, TableRequest

REQUEST_BYTES_MAX = 16 << 20
LIMITS = HttpLimits(body_bytes_max=REQUEST_BYTES_MAX)
INLINE_PARSE_BYTES_MAX = 512 << 10
"""The size above which a request is validated in a thread, so that it cannot delay Raft's heartbeats."""
INLINE_EXPRESSIONS_BYTES_MAX = 32 << 10
"""The same limit for requests with many expressions, which take far longer to parse than values of the same size."""
_MANY_EXPRESSIONS = ("GetItems", "WriteItems", "BatchGetItem", "BatchExecuteStatement", "ExecuteTransaction")
CAPACITY_UNITS_MAX = 40_000
"""The capacity that DescribeLimits reports. Capacity is never enforced."""
_CATALOG_OPERATIONS = (ChangeTable, TableRequest, ListTables, StreamRequest, StatementBatch)
"""The operations that always use the current catalog."""


def required_grants(operation: Operation | RequestError) -> Iterable[tuple[str, str]]:
    """Yields the action and the table name of each grant that an operation needs."""
    match operation:
        case GetItem() | RangeRead():
            yield "read", operation.table.name
        case WriteItem():
            write = operation.write
            if write.kind != "check":
                yield "write", operation.table.name
            if write.kind == "check" or write.return_values != "NONE" or write.return_old_on_failure:
                yield "read", operation.table.name
        case BatchGet(gets=parts) | TransactGet(gets=parts) | WriteItems(writes=parts) | StatementBatch(parts):
            for part in parts:
                yield from required_grants(part)
        case Statement():
            yield from required_grants(operation.operation)
        case CreateTable() | TableRequest(action="DeleteTable"):
            yield "admin", operation.table.name
        case ChangeTable():
            yield "admin", operation.name
        case StreamRequest(action="GetRecords"):
            yield "read", Iterator.decode(operation.iterator).table_name
        case StreamRequest() if operation.table_name:
            yield "read", operation.table_name


def _parses_inline(target: str, body: bytes) -> bool:
    """Returns whether a request is small enough to be validated on the event loop."""
    if len(body) > INLINE_EXPRESSIONS_BYTES_MAX and target.endswith(_MANY_EXPRESSIONS):
        return False
    return len(body) <= INLINE_PARSE_BYTES_MAX


def _is_read(operation: Operation) -> bool:
    """Returns whether an operation has no effect, so that it can be repeated."""
    return all(action == "read" for action, _ in required_grants(operation)) and not isinstance(operation, WriteItems)


def _may_describe(caller: AwsCaller, name: str) -> bool:
    return any(caller.allows(action, name) for action in ("read", "write", "admin"))


class _TableLookup:
    """Finds the tables that one request names, and remembers the definitions that it returned."""

    __slots__ = ("_tables", "caller", "used")

    def __init__(self, tables: dict[str, Table], caller: AwsCaller) -> None:
        self._tables = tables
        self.caller = caller
        self.used: dict[str, Table | None] = {}

    def find(self, name: str) -> Table | None:
        if self.caller.principal is not None and not _may_describe(self.caller, name):
            self.caller.require("read", name)
        table = self.used[name] = self._tables.get(name)
        return table

    def parse(self, target: str, body: bytes) -> Operation | RequestError:
        """Returns the operation of a request, or the error that rejects it. Raises AwsError."""
        try:
            return parse_request(target, body, self.find)
        except RequestError as error:
            return error

    async def parse_in_thread(self, target: str, body: bytes) -> Operation | RequestError:
        """Returns the result of `parse`. The thread uses a copy of the catalog, and grants are checked afterwards."""
        self._tables = dict(self._tables)
        unchecked = _TableLookup(self._tables, ROOT)
        parsed = await asyncio.get_running_loop().run_in_executor(None, unchecked.parse, target, body)
        for name in unchecked.used:
            self.find(name)
        return parsed


class DynamoDbApi:
    """Serves the requests of AWS SDKs."""

    def __init__(
        self, store: Store, items: ItemExecutor, authenticator: AwsAuthenticator, budget: ResponseBudget
    ) -> None:
        self._budget = budget
        self._parser_thread = asyncio.Lock()
        self._store = store
        self._items = items
        self._tables = TableExecutor(store)
        self._streams = StreamExecutor(store)
        self._authenticator = authenticator
        self._request_prefix = store.new_id().hex()[:20]
        self._request_numbers = count()
        self._durations = {target: store.metrics.durations.labels(target.partition(".")[2]) for target in TARGETS}

    def handle(self, request: Request) -> Response | Coroutine[Any, Any, Response]:
        """Returns the response at once if the local replica can supply it, and otherwise a coroutine for it."""
        if request.method == "GET" and request.target == "/":
            return Response(200, b"healthy: dynamodb")
        if is_sts_request(request):
            return self._authenticator.serve_sts(request, self._new_request_id())
        target, began_s = request.headers.get("x-amz-target", ""), self._store.clock.monotonic_s()
        try:
            caller = self._authenticator.authenticate(request)
            lookup = _TableLookup(self._store.catalog.tables, caller)
            parsed = lookup.parse(target, request.body) if _parses_inline(target, request.body) else None
            if type(parsed) is GetItem:
                caller.require("read", parsed.table.name)
                if (document := self._items.try_read(parsed)) is not None:
                    return self._respond(200, msgspec.json.encode(document), target, began_s)
        except AwsError as error:
            return self._respond_with_error(error, target, began_s)
        return self._serve(parsed, request, lookup, target, began_s)

    def _new_request_id(self) -> str:
        return f"{self._request_prefix}{next(self._request_numbers):012x}"

    def _respond(self, status: int, body: bytes, target: str, began_s: float) -> Response:
        if (durations := self._durations.get(target)) is not None:
            durations.observe(self._store.clock.monotonic_s() - began_s)
        headers = ("x-amzn-RequestId", self._new_request_id()), ("x-amz-crc32", str(crc32(body)))
        return Response(status, body, JSON_1_0, headers)

    def _respond_with_error(
        self, error: RequestError | AwsError | ReplicaError, target: str, began_s: float
    ) -> Response:
        if isinstance(error, RequestError):
            status, document = 400, error.body()
        elif isinstance(error, AwsError):
            status, document = 400, {"__type": f"com.amazon.coral.service#{error.code}", "message": error.message}
        else:
            status, code = (503, "ServiceUnavailable") if error.definite else (500, "InternalServerError")
            document = RequestError(code, str(error)).body()
        self._store.metrics.errors.labels(document["__type"].partition("#")[2]).inc()
        return self._respond(status, msgspec.json.encode(document), target, began_s)

    async def _serve(
        self,
        parsed: Operation | RequestError | None,
        request: Request,
        lookup: _TableLookup,
        target: str,
        began_s: float,
    ) -> Response:
        """Serves a request with the local catalog, and parses it again if that may be stale. None: not yet parsed."""
        store, caller = self._store, lookup.caller
        try:
            if parsed is None:
                parsed = await self._parse(lookup, target, request.body)
            if isinstance(parsed, RequestError):
                if lookup.used:
                    await store.refresh_catalog()
                if all(store.catalog.tables.get(name) == table for name, table in lookup.used.items()):
                    return self._respond_with_error(parsed, target, began_s)
            elif isinstance(parsed, _CATALOG_OPERATIONS):
                await store.refresh_catalog()
            else:
                try:
                    return self._respond(200, await self._build_body(parsed, request, caller), target, began_s)
                except StaleCatalog:
                    await store.refresh_catalog()
            parsed = await self._parse(_TableLookup(store.catalog.tables, caller), target, request.body)
            if isinstance(parsed, RequestError):
                return self._respond_with_error(parsed, target, began_s)
            return self._respond(200, await self._build_body(parsed, request, caller), target, began_s)
        except StaleCatalog:
            return self._respond_with_error(not_found(), target, began_s)
        except (RequestError, AwsError, ReplicaError) as error:
            return self._respond_with_error(error, target, began_s)

    async def _parse(self, lookup: _TableLookup, target: str, body: bytes) -> Operation | RequestError:
        if _parses_inline(target, body):
            return lookup.parse(target, body)
        async with self._parser_thread:
            return await lookup.parse_in_thread(target, body)

    async def _build_body(self, operation: Operation, request: Request, caller: AwsCaller) -> bytes:
        """Executes an operation. A read whose response exceeds the memory budget waits, and is then repeated."""
        body = msgspec.json.encode(await self._authorize_and_execute(operation, request, caller))
        if self._budget.has_capacity(size := len(body)) or not _is_read(operation):
            return body
        del body
        async with self._budget.reserve(size):
            return msgspec.json.encode(await self._authorize_and_execute(operation, request, caller))

    async def _authorize_and_execute(
        self, operation: Operation, request: Request, caller: AwsCaller
    ) -> operations.Response:
        if caller.principal is not None:
            for action, name in dict.fromkeys(required_grants(operation)):
                caller.require(action, name)
        if isinstance(operation, WriteItem):
            return operation.response(*await self._items.write(operation))
        if isinstance(operation, ServiceRequest):
            return _describe_service(operation, request)
        return await self._execute(operation, caller)

    async def _execute(self, operation: Operation, caller: AwsCaller) -> operations.Response:
        items = self._items
        match operation:
            case GetItem():
                return operation.response((await items.read(operation.key, consistent=operation.consistent)).stored)
            case WriteItem():
                return operation.response(*await items.write(operation))
            case RangeRead():
                return await items.read_range(operation)
            case BatchGet():
                return operation.response(await items.read_many(operation.gets))
            case TransactGet():
                return operation.response(await items.read_snapshot(operation.gets))
            case WriteItems():
                return await items.write_many(operation, caller.name)
            case Statement():
                return operation.response(await self._execute(operation.operation, caller))
            case StatementBatch():
                return operation.response(await self._try_all(operation, caller))
        return await self._execute_on_catalog(operation, caller)

    async def _execute_on_catalog(self, operation: Operation, caller: AwsCaller) -> operations.Response:
        match operation:
            case CreateTable():
                return await self._tables.create(operation)
            case ChangeTable():
                return await self._tables.change(operation)
            case TableRequest():
                return await self._tables.execute(operation)
            case ListTables():
                return operation.response([name for name in self._store.catalog.tables if _may_describe(caller, name)])
        assert isinstance(operation, StreamRequest)
        return await self._streams.execute(operation, lambda name: caller.allows("read", name))

    async def _try_all(self, batch: StatementBatch, caller: AwsCaller) -> list[operations.Response | RequestError]:
        """Executes a batch. Projections decode whole items, so each gets its own turn of the event loop.

        After a failure of replication, the statements that have not started fail, because each would wait again.
        """
        if not any(isinstance(each, GetItem) and each.projection for each in batch.operations):
            return await asyncio.gather(*(self._try(each, caller) for each in batch.operations))
        results = []
        failure: RequestError | None = None
        for each in batch.operations:
            result = await self._try(each if failure is None or isinstance(each, RequestError) else failure, caller)
            if isinstance(result, RequestError) and result.code == "InternalServerError":
                failure = result
            results.append(result)
            await asyncio.sleep(0)
        return results

    async def _try(self, operation: Operation | RequestError, caller: AwsCaller) -> operations.Response | RequestError:
        """Executes one statement of a batch. It does not raise, because a retry would repeat the other statements."""
        try:
            return operation if isinstance(operation, RequestError) else await self._execute(operation, caller)
        except RequestError as error:
            return error
        except StaleCatalog:
            return not_found()
        except ReplicaError as error:
            return RequestError("InternalServerError", str(error))


def _describe_service(operation: ServiceRequest, request: Request) -> operations.Response:
    if operation.action == "DescribeEndpoints":
        return {"Endpoints": [{"Address": request.headers.get("host", ""), "CachePeriodInMinutes": 1440}]}
    limits = (f"{scope}Max{kind}CapacityUnits" for scope in ("Account", "Table") for kind in ("Read", "Write"))
    return dict.fromkeys(limits, CAPACITY_UNITS_MAX)
