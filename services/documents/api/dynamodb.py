"""The DynamoDB and DynamoDB Streams APIs: authorization and dispatch. Resources are table names."""

import asyncio
from collections.abc import Coroutine, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.handler import AwsHandler
from cluster.aws.protocols import AwsError, AwsProtocol, Envelope
from cluster.aws.regions import Regions, describe_other_regions, plain_name, qualify, signing_region, split_reference
from cluster.pipeline import OK, Caller, ClientRequest, Pipeline, Result
from cluster.pipeline.core import HEALTH
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.metrics import BUCKETS_S
from cluster.replica.interface import ReplicaError
from cluster.telemetry.series import Distribution
from net.http import HttpError, HttpLimits, Request, Response
from net.http.body_budget import BodyBudget
from net.rpc.response_budget import ResponseBudget
from services.documents.api.compression import (
    DECOMPRESSED_BYTES_MAX,
    compressed_response,
    decompressed,
    response_coding,
)
from services.documents.api.cors import preflight_response, with_cors_headers
from services.documents.api.deleting_tables import DeletingTables
from services.documents.api.errors import dynamodb_error
from services.documents.api.faults import DynamoDbFaults
from services.documents.api.request import DynamoDbRequest
from services.documents.execution.items import ItemExecutor
from services.documents.execution.stale_reads import WriteHistory
from services.documents.execution.store import StaleCatalog, Store
from services.documents.execution.streams import Iterator, StreamExecutor
from services.documents.execution.tables import TableExecutor
from services.documents.model import operations
from services.documents.model.catalog import ChangePolicy, ChangeTable, CreateTable
from services.documents.model.errors import RequestError, invalid, not_found
from services.documents.model.operations import BatchGet, GetItem, RangeRead, TransactGet, WriteItem, WriteItems
from services.documents.model.tables import Table, region_of
from services.documents.requests.dispatch import TARGETS, Operation, parse_request
from services.documents.requests.fields import table_name_of
from services.documents.requests.statements import Statement, StatementBatch
from services.documents.requests.streams import StreamRequest
from services.documents.requests.tables import ListTables, ServiceRequest, TableRequest

REQUEST_BYTES_MAX = 16 << 20
LIMITS = HttpLimits(body_bytes_max=REQUEST_BYTES_MAX)
INLINE_PARSE_BYTES_MAX = 512 << 10
"""The size above which a request is validated in a thread, so that it cannot delay Raft's heartbeats."""
INLINE_EXPRESSIONS_BYTES_MAX = 32 << 10
"""The same limit for requests with many expressions, which take far longer to parse than values of the same size."""
_MANY_EXPRESSIONS = ("GetItems", "WriteItems", "BatchGetItem", "BatchExecuteStatement", "ExecuteTransaction")
CAPACITY_UNITS_MAX = 40_000
"""The capacity that DescribeLimits reports. Capacity is never enforced."""
_CATALOG_OPERATIONS = (ChangePolicy, ChangeTable, TableRequest, ListTables, StreamRequest, StatementBatch)
"""The operations that always use the current catalog."""
_READ_PREFIXES = ("Get", "BatchGet", "TransactGet", "Query", "Scan", "List", "Describe")
_PARTIQL = ("ExecuteStatement", "BatchExecuteStatement", "ExecuteTransaction")
_WITHOUT_OUTPUT = ("TagResource", "UntagResource")
_BATCHES = (BatchGet, WriteItems, StatementBatch)
_ITEM_OPERATIONS = ("GetItem", "PutItem", "UpdateItem", "DeleteItem", "Query")
"""The operations that `handle` authenticates and parses without a coroutine."""


_ACTIONS = {
    **dict.fromkeys(("GetItem", "BatchGetItem", "TransactGetItems", "Query", "Scan"), "read"),
    **dict.fromkeys(("PutItem", "UpdateItem", "DeleteItem", "BatchWriteItem"), "write"),
    **dict.fromkeys(("CreateTable", "UpdateTable", "UpdateContinuousBackups", "DeleteTable"), "admin"),
    **dict.fromkeys(("PutResourcePolicy", "DeleteResourcePolicy"), "admin"),
}
"""The actions that operations need whatever their input is, for a denial that precedes parsing."""


class _NamedTables(msgspec.Struct, rename="pascal"):
    """The fields of a request that name tables."""

    table_name: str = ""
    request_items: dict[str, msgspec.Raw] = {}
    transact_items: "list[dict[str, _NamedTables]]" = []


def _named_tables(fields: _NamedTables) -> Iterable[str]:
    """Yields the tables of a request that may be invalid or denied."""
    yield fields.table_name
    yield from fields.request_items
    yield from (action.table_name for item in fields.transact_items for action in item.values())


def _names_in_body(body: bytes) -> list[str]:
    fields = msgspec.json.decode(body, type=_NamedTables)
    return [plain_name(table_name_of(name)) for name in _named_tables(fields)]


def required_grants(operation: Operation | RequestError) -> Iterable[tuple[str, str]]:
    """Yields the action and the table name of each grant that an operation needs."""
    match operation:
        case GetItem() | RangeRead():
            yield "read", operation.table.plain_name
        case WriteItem():
            write = operation.write
            if write.kind != "check":
                yield "write", operation.table.plain_name
            if write.kind == "check" or write.return_values != "NONE" or write.return_old_on_failure:
                yield "read", operation.table.plain_name
        case BatchGet(gets=parts) | TransactGet(gets=parts) | WriteItems(writes=parts) | StatementBatch(parts):
            for part in parts:
                yield from required_grants(part)
        case Statement():
            yield from required_grants(operation.operation)
        case CreateTable() | ChangePolicy() | TableRequest(action="DeleteTable"):
            yield "admin", operation.table.plain_name
        case ChangeTable():
            yield "admin", plain_name(operation.name)
        case StreamRequest(action="GetRecords"):
            yield "read", plain_name(Iterator.decode(operation.iterator).table_name)
        case StreamRequest() if operation.table_name:
            yield "read", plain_name(operation.table_name)


def _parses_inline(target: str, body: bytes) -> bool:
    """Returns whether a request is small enough to be validated on the event loop."""
    if len(body) > INLINE_EXPRESSIONS_BYTES_MAX and target.endswith(_MANY_EXPRESSIONS):
        return False
    return len(body) <= INLINE_PARSE_BYTES_MAX


def _is_read(operation: Operation) -> bool:
    """Returns whether an operation has no effect, so that it can be repeated."""
    needs_only_read = all(action == "read" for action, _ in required_grants(operation))
    return needs_only_read and not isinstance(operation, WriteItems)


def _may_describe(caller: Caller, name: str) -> bool:
    return any(caller.allows(action, name or None) for action in ("read", "write", "admin"))


def _require_any_grant(request: ClientRequest, name: str) -> None:
    if not _may_describe(request, name):
        request.add_resource(name)
        operation = request.operation
        action = _ACTIONS.get(operation.name, "a grant")
        raise request.deny(f"{operation.span_name} needs {action} on table {name!r}", "read", name or None)


class _TableLookup:
    """Finds the tables that one request names, and remembers the definitions that it returned."""

    __slots__ = ("_region", "_regions", "_request", "_tables", "used")

    def __init__(self, tables: dict[str, Table], regions: Regions, region: str, request: ClientRequest | None) -> None:
        """Creates a lookup that checks the grants of `request`, unless that is None."""
        self._tables = tables
        self._regions = regions
        self._region = region
        self._request = request
        self.used: dict[str, Table | None] = {}

    def find(self, reference: str) -> Table | None:
        """Returns a table. Raises RequestError if `reference` is the ARN of another region."""
        region, _ = split_reference(reference)
        if self._regions.rejects(self._region, region):
            raise invalid(f"Invalid TableArn: it is in {region[:100]}, but the request is signed for {self._region}")
        request = self._request
        if request is not None and request.principal is not None:
            _require_any_grant(request, plain_name(reference))
        table = self.used[reference] = self._get(self._tables, reference)
        return table

    def _get(self, tables: dict[str, Table], reference: str) -> Table | None:
        table = tables.get(reference)
        if table is not None and table.region == self._region:
            return table
        return tables.get(self._regions.find(self._qualified(reference), partial(region_of, tables)))

    def _qualified(self, reference: str) -> str:
        region, name = split_reference(reference)
        return qualify(region or self._region, name)

    def is_current(self, tables: dict[str, Table]) -> bool:
        """Returns whether `tables` has the definitions that this lookup has returned."""
        return all(self._get(tables, reference) == table for reference, table in self.used.items())

    def explain(self, error: RequestError) -> RequestError:
        """Adds to the error for a missing table the other regions that have it."""
        missing = [reference for reference, table in self.used.items() if table is None]
        if not missing or not error.code.endswith("NotFoundException"):
            return error
        elsewhere = describe_other_regions(self._qualified(missing[0]), partial(region_of, self._tables), self._tables)
        return RequestError(error.code, error.message + elsewhere)

    def parse(self, target: str, body: bytes) -> Operation | RequestError:
        """Returns the operation of a request, or the error that rejects it. Raises AccessDenied."""
        try:
            return parse_request(target, body, self.find)
        except RequestError as error:
            return self.explain(error)

    async def parse_in_thread(self, target: str, body: bytes) -> Operation | RequestError:
        """Returns the result of `parse`. The thread uses a copy of the catalog, and grants are checked afterwards."""
        self._tables = dict(self._tables)
        unchecked = _TableLookup(self._tables, self._regions, self._region, None)
        parsed = await asyncio.get_running_loop().run_in_executor(None, unchecked.parse, target, body)
        for name in unchecked.used:
            self.find(name)
        return parsed


class DynamoDbApi(AwsHandler[DynamoDbRequest, Operation]):
    """Serves the requests of AWS SDKs. The server calls `handle`."""

    envelope = Envelope(AwsProtocol.JSON, "com.amazonaws.dynamodb.v20120810", "x-amzn-RequestId", has_crc32=True)
    request_type = DynamoDbRequest
    items: ItemExecutor
    """The executor of item operations. The service sets it when its tasks start, before it passes on any request."""

    def __init__(
        self,
        pipeline: Pipeline,
        authenticator: AwsAuthenticator,
        store: Store,
        budget: ResponseBudget,
        *,
        accepts_fault_rules: bool = True,
    ) -> None:
        super().__init__(pipeline.protocol("dynamodb", "DynamoDB"), authenticator, store.random)
        self._pipeline = pipeline
        self._authenticate_inline = authenticator.authenticate
        self._allows_any_origin = authenticator.allows_any_origin
        self._budget = budget
        self._decompressed_bodies = BodyBudget(DECOMPRESSED_BYTES_MAX)
        self._parser_thread = asyncio.Lock()
        self._store = store
        self._tables = TableExecutor(store)
        self._streams = StreamExecutor(store)
        for target in TARGETS:
            name = target.partition(".")[2]
            self.add_operation(target, name, is_write=not name.startswith(_READ_PREFIXES))
        self._item_targets = {
            operation: target for target, operation in self.operations.items() if operation.name in _ITEM_OPERATIONS
        }
        durations = self.operations["DynamoDB_20120810.GetItem"].durations
        self._inline_durations = durations.setdefault(Result(OK, 200), Distribution(BUCKETS_S))
        self._health_check = pipeline.protocol(HEALTH).operation("DynamoDB", span_name="GET /")
        self._preflight = pipeline.protocol(HEALTH).operation("DynamoDBPreflight", span_name="OPTIONS /")
        self._accepts_fault_rules = accepts_fault_rules
        self._history = WriteHistory(store)
        self._deleting = DeletingTables(pipeline.now_s)
        self._faults = self.protocol.fault_support = DynamoDbFaults(self._history)
        pipeline.activity_observers.append(self._update_history)
        self._update_history()

    def _update_history(self) -> None:
        """Records writes whenever the pipeline is active, so that `stale` can undo one that precedes its rule."""
        self._history.set_recording(self._accepts_fault_rules and self._pipeline.is_active)

    def handle(self, http: Request) -> Response | Coroutine[Any, Any, Response]:
        """Returns the response at once if the local replica can supply it, and otherwise a coroutine for it.

        A closing connection may discard the coroutine before it starts. Its request is therefore not yet admitted.
        """
        if "origin" in http.headers.first_values and self._allows_any_origin():
            return self._handle_cross_origin(http)
        return self._handle(http)

    async def _handle_cross_origin(self, http: Request) -> Response:
        if http.method == "OPTIONS":
            return HttpRequest(self._preflight, http).finish_with(preflight_response(http))
        result = self._handle(http)
        return with_cors_headers(result if isinstance(result, Response) else await result)

    def _handle(self, http: Request) -> Response | Coroutine[Any, Any, Response]:
        if http.method == "GET" and http.target == "/":
            return HttpRequest(self._health_check, http).finish_with(Response(200, b"healthy: dynamodb"))
        request = self.begin(http)
        is_encoded = "content-encoding" in http.headers.first_values
        target = None if is_encoded else self._item_targets.get(request.operation)
        is_small = len(http.body) <= INLINE_PARSE_BYTES_MAX
        is_observed = request.span or self._pipeline.is_active
        if target and is_small and not is_observed:
            try:
                self._authenticate_inline(request)
                lookup = _TableLookup(self._store.catalog.tables, self._store.regions, signing_region(http), request)
                parsed = lookup.parse(target, http.body)
                response = self._try_read(request, parsed) if type(parsed) is GetItem else None
                if response is not None:
                    return response
            except Exception as error:  # noqa: BLE001 - it is rendered
                return self.fail(request, error)
            if not isinstance(parsed, RequestError):
                request.parsed = parsed
        return self.complete(request)

    def _try_read(self, request: DynamoDbRequest, get: GetItem) -> Response | None:
        """Returns the response unless the read has to wait. It bypasses the interceptors, and counts the request."""
        if request.principal is not None:
            request.require("read", get.table.plain_name)
        if (document := self.items.try_read(get)) is None:
            return None
        body = msgspec.json.encode(document)
        if response_coding(request.http, body):
            return None
        response = self.envelope.json_response(body, request.request_id)
        self._inline_durations.add(self._pipeline.now_s() - request.started_s)
        return response

    def route(self, request: DynamoDbRequest) -> str:
        return request.http.headers.get("x-amz-target", "")

    def serve(self, request: DynamoDbRequest) -> Coroutine[Any, Any, Response]:
        is_encoded = "content-encoding" in request.http.headers.first_values and request.envelope is self.envelope
        return self._serve_encoded(request) if is_encoded else self._serve(request, None)

    async def _serve_encoded(self, request: DynamoDbRequest) -> Response:
        await self.authenticate(request)  # The signature covers the compressed body.
        async with decompressed(request.http, self._decompressed_bodies) as http:
            request.http = http
            return await self._serve(request, None)

    async def decode(self, request: DynamoDbRequest) -> Operation:
        if request.parsed is not None:
            return request.parsed
        store = self._store
        lookup = self._create_lookup(request)
        parsed = await self._parse(request, lookup)
        if isinstance(parsed, RequestError):
            # The error stands unless it may result from a stale definition of a table.
            if lookup.used:
                await store.refresh_catalog()
            if lookup.is_current(store.catalog.tables):
                raise parsed
        elif isinstance(parsed, _CATALOG_OPERATIONS):
            await store.refresh_catalog()
        else:
            return parsed
        return await self._parse_with_current_catalog(request)

    async def execute(self, request: DynamoDbRequest, decoded: Operation) -> Response:
        try:
            body = msgspec.json.encode(await self._authorize_and_execute(decoded, request))
            size = len(body)
            if not self._budget.has_capacity(size) and _is_read(decoded):
                del body  # The read waits until its response fits in the memory budget, and is then repeated.
                async with self._budget.reserve(size):
                    body = msgspec.json.encode(await self._authorize_and_execute(decoded, request))
        except StaleCatalog:
            if request.has_current_catalog:
                raise not_found() from None
            await self._store.refresh_catalog()
            decoded = await self._parse_with_current_catalog(request)
            return await self.execute(request, decoded)
        coding = response_coding(request.http, body)
        if coding and self._budget.has_capacity(len(body)):
            async with self._budget.reserve(len(body)):
                return await compressed_response(request, body, coding)
        if request.operation.name in _WITHOUT_OUTPUT:
            body = b""
        return self.envelope.json_response(body, request.request_id)

    def convert_error(self, request: DynamoDbRequest, error: Exception) -> AwsError | None:
        body = request.http.body
        if self._pipeline.is_active and request.operation is not self.unknown and len(body) <= INLINE_PARSE_BYTES_MAX:
            # Parsing stops at the first error or denial, and may not have reached all tables.
            request.find_resources(partial(_names_in_body, body))
        if isinstance(error, RequestError | ReplicaError | HttpError):
            return dynamodb_error(error)
        aws_error = super().convert_error(request, error)
        return None if aws_error is None else dynamodb_error(aws_error)

    def _create_lookup(self, request: DynamoDbRequest) -> _TableLookup:
        tables = self._store.catalog.tables
        is_deletion = self.route(request).endswith(".DeleteTable")
        if is_deletion:
            tables = self._deleting.extend(tables)
        return _TableLookup(tables, self._store.regions, signing_region(request.http), request)

    async def _parse_with_current_catalog(self, request: DynamoDbRequest) -> Operation:
        request.has_current_catalog = True
        parsed = await self._parse(request, self._create_lookup(request))
        if isinstance(parsed, RequestError):
            raise parsed
        return parsed

    async def _parse(self, request: DynamoDbRequest, lookup: _TableLookup) -> Operation | RequestError:
        target = self.route(request)
        body = request.http.body
        if _parses_inline(target, body):
            parsed = lookup.parse(target, body)
        else:
            async with self._parser_thread:
                parsed = await lookup.parse_in_thread(target, body)
        if self._pipeline.is_active:
            _describe_request(request, parsed, lookup.used)
            self._update_history()
            if not isinstance(parsed, RequestError):
                request.parsed = parsed
                if self._pipeline.fault_injector is not None:
                    _authorize(request, parsed)  # A denied request gets no fault.
        return parsed

    async def _authorize_and_execute(self, operation: Operation, request: DynamoDbRequest) -> operations.Response:
        if request.principal is not None:
            _authorize(request, operation)
        if isinstance(operation, WriteItem):
            return operation.response(*await self.items.write(operation))
        if isinstance(operation, ServiceRequest):
            return _describe_service(operation, request.http)
        if isinstance(operation, CreateTable):
            return await self._tables.create(operation, signing_region(request.http))
        if isinstance(operation, TableRequest) and operation.action == "DeleteTable":
            return await self._delete_table(operation, request)
        if request.fault is None and not request.fault_kinds:
            if isinstance(operation, RangeRead):
                return await self.items.read_range(operation)
            response = await self._execute(request, operation, self.items)
        else:
            response = await self._faults.run(request, operation, self.items, partial(self._execute, request))
        if isinstance(operation, _BATCHES):
            request.set_error(*_first_item_error(response))
        return response

    async def _delete_table(self, operation: TableRequest, request: DynamoDbRequest) -> operations.Response:
        if (response := self._deleting.find_response(operation.table)) is None:
            response = await self._tables.execute(operation)
            if request.fault is not None:
                self._deleting.add(operation.table, response, request.fault)
        return response

    async def _execute(self, caller: DynamoDbRequest, operation: Operation, items: ItemExecutor) -> operations.Response:
        match operation:
            case GetItem():
                observation = await items.read(operation.key, consistent=operation.consistent)
                return operation.response(observation.stored)
            case WriteItem():
                return operation.response(*await items.write(operation))
            case RangeRead():
                return await items.read_range(operation)
            case BatchGet():
                return operation.response(await items.read_many(operation.gets))
            case TransactGet():
                return operation.response(await items.read_snapshot(operation.gets))
            case WriteItems():
                return await items.write_many(operation, caller.user)
            case Statement():
                return operation.response(await self._execute(caller, operation.operation, items))
            case StatementBatch():
                return operation.response(await self._try_all(operation, caller, items))
        return await self._execute_on_catalog(operation, caller)

    async def _execute_on_catalog(self, operation: Operation, caller: DynamoDbRequest) -> operations.Response:
        region = signing_region(caller.http)
        match operation:
            case ChangeTable():
                return await self._tables.change(operation)
            case ChangePolicy():
                return await self._tables.change_policy(operation)
            case TableRequest():
                return await self._tables.execute(operation)
            case ListTables():
                tables = self._store.catalog.tables.values()
                names = {table.plain_name for table in tables if self._store.regions.lists(region, table.region)}
                return operation.response([name for name in sorted(names) if _may_describe(caller, name)])
        assert isinstance(operation, StreamRequest)
        return await self._streams.execute(operation, region, lambda name: caller.allows("read", name))

    async def _try_all(
        self, batch: StatementBatch, caller: DynamoDbRequest, items: ItemExecutor
    ) -> list[operations.Response | RequestError]:
        """Executes a batch. Projections decode whole items, so each gets its own turn of the event loop.

        After a failure of replication, the statements that have not started fail, because each would wait again.
        """
        has_projection = any(isinstance(part, GetItem) and part.projection for part in batch.operations)
        if not has_projection:
            return await asyncio.gather(*(self._try(part, caller, items) for part in batch.operations))
        results = []
        failure: RequestError | None = None
        for part in batch.operations:
            if failure is not None and not isinstance(part, RequestError):
                result: operations.Response | RequestError = failure
            else:
                result = await self._try(part, caller, items)
            if isinstance(result, RequestError) and result.code == "InternalServerError":
                failure = result
            results.append(result)
            await asyncio.sleep(0)
        return results

    async def _try(
        self, operation: Operation | RequestError, caller: DynamoDbRequest, items: ItemExecutor
    ) -> operations.Response | RequestError:
        """Executes one statement of a batch. It does not raise, because a retry would repeat the other statements."""
        if isinstance(operation, RequestError):
            return operation
        try:
            return await self._execute(caller, operation, items)
        except RequestError as error:
            return error
        except StaleCatalog:
            return not_found()
        except ReplicaError as error:
            return RequestError("InternalServerError", str(error))


def _authorize(request: ClientRequest, operation: Operation) -> None:
    """Raises AccessDenied unless the client has all grants that an operation needs."""
    for action, name in dict.fromkeys(required_grants(operation)):
        request.require(action, name or None)


def _describe_request(request: ClientRequest, parsed: Operation | RequestError, tables: Iterable[str]) -> None:
    """Records the tables of a request, and whether its PartiQL statements write."""
    for reference in tables:
        request.add_resource(plain_name(reference))
    with suppress(RequestError):  # The executor rejects an invalid shard iterator.
        for _, name in required_grants(parsed):
            request.add_resource(name)
    if request.operation.name in _PARTIQL and not isinstance(parsed, RequestError):
        request.is_write = not _is_read(parsed)


def _first_item_error(response: operations.Response) -> tuple[str, str]:
    """Returns the code and the message of the first failed item in the response to a batch, or empty strings."""
    for member in ("UnprocessedItems", "UnprocessedKeys"):
        if response.get(member):
            return member, ""
    entries = response.get("Responses")
    if isinstance(entries, list):
        for entry in entries:
            if "Error" in entry:
                return entry["Error"]["Code"], entry["Error"]["Message"]
    return "", ""


def _describe_service(operation: ServiceRequest, request: Request) -> operations.Response:
    if operation.action == "DescribeEndpoints":
        return {"Endpoints": [{"Address": request.headers.get("host", ""), "CachePeriodInMinutes": 1440}]}
    limits = (f"{scope}Max{kind}CapacityUnits" for scope in ("Account", "Table") for kind in ("Read", "Write"))
    return dict.fromkeys(limits, CAPACITY_UNITS_MAX)
