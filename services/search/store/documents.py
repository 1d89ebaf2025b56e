"""Reads and writes documents: the resolution of their indexes, partial updates and batching by shard."""

import asyncio
from base64 import urlsafe_b64encode
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from operator import attrgetter

import msgspec

from cluster.pipeline import AccessDenied, Caller
from cluster.replica import ReplicaError
from runtime import Randomness
from services.search.catalog.model import Catalog, Index, index_not_found
from services.search.catalog.routing import shard_function
from services.search.catalog.store import BLOCK_DELAY_S, CatalogStore, same_index
from services.search.engine.interface import IndexBusy, QueryFailed
from services.search.errors import QUERY_SHARD, SearchError, ShardNotLocal
from services.search.indexing.refresh_points import RefreshPoints
from services.search.mapping.mapping import requires_routing
from services.search.permissions import to_security_exception
from services.search.result_size import NODE_BYTES_MAX, NodeMemory, ResultSize
from services.search.store.access import bind_to_index, require_aliases
from services.search.store.record_reads import DocumentReader, RecordReads
from services.search.store.records import VERSION_MAX, Change, WriteDocuments
from services.search.store.validation import DocumentValidator
from services.search.store.writes import (
    CONFLICT,
    Operation,
    command_batches,
    conditional_write,
    conflict_error,
    independent_runs,
    prepare_update,
)
from services.search.work_budget import WorkBudget

RESOLUTIONS_AT_ONCE = 200
"""The number of index names that a bulk request resolves and authorizes before it yields."""
MERGED_BYTES_MAX = 16 << 20
"""The size of the updated documents of one index after which they are written, before further ones are read."""
UPDATE_RETRIES_MAX = 100
"""The highest effective value of `retry_on_conflict`."""
GENERATED_ID_BYTES = 15
"""The random bytes of a generated ID. They encode to 20 characters, as in OpenSearch."""
FAILURES = (SearchError, AccessDenied, ReplicaError, IndexBusy, QueryFailed)
"""The exceptions that `to_search_error` converts."""
UNAVAILABLE = "unavailable_shards_exception"


class _ReplicationFailed(SearchError):
    """The client's error for a `ReplicaError`."""


def to_search_error(error: Exception, *, is_write: bool = False) -> SearchError:
    """Returns the client's error. A write gets 429 if it was certainly not applied, and 503 if that is unknown."""
    if isinstance(error, SearchError):
        return error.detached()
    if isinstance(error, AccessDenied):
        return to_security_exception(error)
    if isinstance(error, QueryFailed):
        return SearchError(QUERY_SHARD, str(error))
    if not isinstance(error, ReplicaError):
        return SearchError("rejected_execution_exception", str(error), 429)
    if is_write and error.definite:
        return _ReplicationFailed("rejected_execution_exception", str(error), 429)
    return _ReplicationFailed(UNAVAILABLE, str(error), 503)


def _fail(operations: Iterable[Operation], error: Exception) -> None:
    """Sets the error of the operations that have no result yet."""
    converted = to_search_error(error, is_write=True)
    for operation in operations:
        if operation.outcome is None and operation.error is None:
            operation.error = converted


def _stop_if_replication_failed(attempted: list[Operation], operations: list[Operation]) -> bool:
    """Returns whether replication failed for one of `attempted`. If so, it fails the remaining `operations`."""
    for operation in attempted:
        if isinstance(operation.error, _ReplicationFailed):
            _fail(operations, IndexBusy(f"an earlier operation failed: {operation.error}"))
            return True
    return False


def _may_retry(operation: Operation, attempt: int) -> bool:
    """Returns whether an operation is an unconditional update that met a conflict and has retries left."""
    if operation.update is None or operation.write.if_sequence is not None:
        return False
    has_conflict = operation.error is not None and operation.error.error_type == CONFLICT
    return has_conflict and attempt < min(operation.update.retries, UPDATE_RETRIES_MAX)


def _routing_missing(index: Index, document_id: str) -> SearchError:
    return SearchError("routing_missing_exception", f"routing is required for [{index.name}]/[{document_id}]")


def _assign_shards(index: Index, operations: list[Operation]) -> None:
    """Sets the shard, the source and the primary term of each operation."""
    keys = index.shard_keys
    choose_shard = shard_function(index.settings)
    needs_routing = requires_routing(index.mappings)
    term = index.primary_term
    for operation in operations:
        write = operation.write
        operation.primary_term = term
        if operation.if_primary_term is not None and operation.if_primary_term != term:
            write.if_sequence = VERSION_MAX  # No document has it, so the write gets a conflict.
        operation.key = keys[choose_shard(write.routing or write.id)]
        operation.source = write.source
        if needs_routing and write.routing is None:
            _fail([operation], _routing_missing(index, write.id))


def _prepare_and_count(operation: Operation, current: Change | None, returned: ResultSize, merged: ResultSize) -> None:
    """Prepares an update. It fails if the node cannot hold its document."""
    assert operation.update is not None
    prepare_update(operation, current)
    try:
        merged.add(len(operation.source))
        if operation.update.returned is not False:
            returned.add(len(operation.source))
    except SearchError as error:
        operation.error = error.detached()
        operation.outcome = None
        operation.source = b""


@dataclass(frozen=True, slots=True)
class _WriteRequest:
    """The state that all operations of one request share."""

    caller: Caller
    refresh: bool
    budget: WorkBudget
    returned: ResultSize
    """The size of the updated documents that are kept for the option `_source`."""
    required_aliases: set[str]
    """The names of the operations with `require_alias`. No index is created for them."""


class DocumentStore:
    """The document operations of one node."""

    def __init__(
        self,
        catalog: CatalogStore,
        reads: RecordReads,
        throttle: Callable[[bytes, int], Awaitable[None]],
        random: Randomness,
        refresh_points: RefreshPoints | None = None,
        *,
        memory: NodeMemory,
    ) -> None:
        """`throttle` can delay a batch. It receives the key of the shard and the number of writes."""
        self._memory = memory
        self.refresh_points = refresh_points
        self._catalog = catalog
        self._reads = reads
        self._throttle = throttle
        self._random = random
        self._validator = DocumentValidator(catalog)

    def new_id(self) -> str:
        return urlsafe_b64encode(self._random.bytes(GENERATED_ID_BYTES)).decode()

    def reader(self) -> DocumentReader:
        """Returns the reader for a new request."""
        return DocumentReader(self._reads)

    def route(self, index: Index, document_id: str, routing: str | None) -> bytes:
        """Returns the key of a document's shard. Raises SearchError if the mapping requires a routing value."""
        if routing is None and requires_routing(index.mappings):
            raise _routing_missing(index, document_id)
        return index.route(routing or document_id)

    async def visible_source(self, index: Index, source: bytes) -> bytes | None:
        """Returns the part of a source that the `_source` mapping exposes, or None if it is disabled."""
        if "_source" not in index.mappings:
            return source
        mapping = await self._catalog.mapping(index)
        if not mapping.filters_source:
            return source
        await asyncio.sleep(0)
        return await self._catalog.budget().run(partial(mapping.visible_source, source), [msgspec.Raw(source)])

    async def refresh(self, keys: Iterable[bytes]) -> int:
        """Makes all acknowledged writes visible to later searches on every node. Returns the number of failures."""

        async def try_refresh(key: bytes) -> bool:
            try:
                await self._reads.groups.propose(WriteDocuments(key, 0, [], refresh=True))
            except ReplicaError:
                return False
            return True

        successes = await asyncio.gather(*map(try_refresh, keys))
        return successes.count(False)

    async def execute(self, operations: list[Operation], caller: Caller, *, refresh: bool) -> None:
        """Sets the outcome or the error of each operation. Operations on one document are applied in order.

        After a failure of replication, the operations that have not started fail, because each would wait again.
        """
        required_aliases = {operation.index for operation in operations if operation.requires_alias}
        valid = [operation for operation in operations if operation.error is None]
        with ResultSize("documents that the updates return", NODE_BYTES_MAX).counted_in(self._memory) as returned:
            request = _WriteRequest(caller, refresh, self._catalog.budget(), returned, required_aliases)
            for first_attempt in independent_runs(valid):
                run = first_attempt
                attempt = 0
                while run:
                    await self._execute_run(run, request)
                    if _stop_if_replication_failed(run, operations):
                        return
                    run = [operation for operation in run if operation.error and _may_retry(operation, attempt)]
                    for operation in run:
                        operation.error = None
                    attempt += 1

    async def _execute_run(self, run: list[Operation], request: _WriteRequest) -> None:
        """Makes one attempt at operations that are independent of each other."""
        try:
            catalog = await self._catalog.read()
        except ReplicaError as error:
            _fail(run, error)
            return
        if request.required_aliases:
            run = require_aliases(run, catalog, request.caller)
        by_index = await self._resolve_indexes(run, catalog, request)
        await asyncio.gather(*(self._write_index(index, operations, request) for index, operations in by_index))

    async def _resolve_indexes(
        self, run: list[Operation], catalog: Catalog, request: _WriteRequest
    ) -> list[tuple[Index, list[Operation]]]:
        """Groups operations by index, and creates missing indexes. It fails and omits those that have no index."""
        caller = request.caller
        creatable = {operation.index for operation in run if operation.creates_index} - request.required_aliases
        resolved: dict[str, Index | SearchError] = {}
        by_index_id: dict[int, tuple[Index, list[Operation]]] = {}
        for name, consecutive in groupby(run, attrgetter("index")):
            if name not in resolved:
                resolution_count = len(resolved) + 1
                if resolution_count % RESOLUTIONS_AT_ONCE == 0:
                    await asyncio.sleep(0)
                try:
                    is_missing = catalog.single(name, caller, "write") is None
                    if is_missing and name in creatable:
                        catalog = await self._catalog.create(name, {}, caller, if_missing=True)
                    resolved[name] = catalog.single(name, caller, "write") or index_not_found(name)
                except ReplicaError as error:
                    _fail(consecutive, error)
                    _fail(run, IndexBusy(f"the creation of the index [{name}] failed: {error}"))
                    return []
                except FAILURES as error:
                    resolved[name] = to_search_error(error, is_write=True)
            index = resolved[name]
            if isinstance(index, SearchError):
                _fail(consecutive, index)
            else:
                _, operations = by_index_id.setdefault(index.id, (index, []))
                operations.extend(bind_to_index(consecutive, name, index, caller))
        return list(by_index_id.values())

    async def _write_index(self, index: Index, operations: list[Operation], request: _WriteRequest) -> None:
        self._admit_to_disk(operations)
        _assign_shards(index, operations)
        if any(operation.update for operation in operations):
            with ResultSize("updated documents", NODE_BYTES_MAX).counted_in(self._memory) as merged:
                await self._write_updates(index, operations, request, merged)
        else:
            await self._write_prepared(index, operations, request)

    def _admit_to_disk(self, operations: list[Operation]) -> list[Operation]:
        """Fails the operations for which the disks are too full, and returns the others."""
        # Deletions have their own limit, so they are checked separately if other writes are rejected.
        try:
            self._catalog.require_free_space()
        except SearchError as error:
            _fail((operation for operation in operations if operation.action != "delete"), error)
        else:
            return operations
        try:
            self._catalog.require_free_space(is_deletion=True)
        except SearchError as error:
            _fail(operations, error)
        return [operation for operation in operations if operation.error is None]

    async def _write_updates(
        self, index: Index, operations: list[Operation], request: _WriteRequest, merged: ResultSize
    ) -> None:
        """Writes operations in parts, so that few updated documents are in memory at a time. `merged` counts them."""
        reader = self.reader()
        if reader.fetches_ahead:
            for operation in operations:
                if operation.update and operation.error is None:
                    reader.expect(operation.key, operation.write.id)
        part: list[Operation] = []
        for operation in operations:
            if operation.update and operation.error is None:
                try:
                    current = await reader.read(operation.key, operation.write.id)
                except ReplicaError as error:
                    _fail(operations, error)
                    return
                _prepare_and_count(operation, current, request.returned, merged)
                await asyncio.sleep(0)
            part.append(operation)
            is_last = operation is operations[-1]
            if merged.used_bytes < MERGED_BYTES_MAX and not is_last:
                continue
            index = await self._write_prepared(index, part, request)
            merged.used_bytes = 0
            await self._keep_returned_sources(index, part)
            if _stop_if_replication_failed(part, operations):
                return
            if is_last:
                return
            if not await self._still_exists(index, operations):
                return
            part = []

    async def _keep_returned_sources(self, index: Index, operations: list[Operation]) -> None:
        """Drops the merged documents of written updates, except for the parts that the response contains."""
        for operation in operations:
            if operation.update is None:
                continue
            source = operation.source
            operation.source = b""
            if source and operation.update.returned is not False:
                with suppress(SearchError):  # The client must learn that the write has succeeded.
                    operation.source = await self.visible_source(index, source) or b""

    async def _still_exists(self, index: Index, operations: list[Operation]) -> bool:
        """Returns whether an index has not been deleted. Otherwise the operations that have not started fail."""
        try:
            same_index(await self._catalog.read(), index)
        except FAILURES as error:
            _fail(operations, error)
            return False
        return True

    async def _write_prepared(self, index: Index, operations: list[Operation], request: _WriteRequest) -> Index:
        """Validates and writes operations whose sources are known. Returns the index with their new fields."""
        pending = [operation for operation in operations if operation.error is None and operation.outcome is None]
        documents = [operation for operation in pending if operation.source]
        try:
            index = await self._validator.map_fields(index, documents, request.budget)
        except FAILURES as error:
            _fail(operations, error)
            return index
        by_shard: dict[bytes, list[Operation]] = {}
        for operation in pending:
            if operation.error is None:
                by_shard.setdefault(operation.key, []).append(operation)
        writes = [self._write_shard(index, key, batch, request.refresh) for key, batch in by_shard.items()]
        await asyncio.gather(*writes)
        return index

    async def _write_shard(self, index: Index, key: bytes, operations: list[Operation], refresh: bool) -> None:
        """Proposes the operations in batches. After a failure, the later batches fail without being proposed."""
        points = self.refresh_points
        if points is not None and not refresh and points.is_due(index.settings, key):
            await self._record_refresh_point(points, index, key)
        for planned in command_batches(operations):
            await self._throttle(key, len(planned))
            batch = self._admit_to_disk(planned)  # One request can be larger than the disk's reserve.
            if not batch:
                continue
            try:
                await self._write_batch(index, key, batch, refresh)
            except FAILURES as error:
                _fail(operations, error)
                return

    async def _record_refresh_point(self, points: RefreshPoints, index: Index, key: bytes) -> None:
        """Records the state of a shard before a write."""
        with suppress(ReplicaError, ShardNotLocal):  # The write reports its own failure.
            started_s = points.pipeline.now_s()
            if await self._reads.read_barrier(key):
                await points.record(index.settings, key, started_s)

    async def _write_batch(self, index: Index, key: bytes, batch: list[Operation], refresh: bool) -> None:
        """Proposes one command, and sets the results. Raises the error for the operations that have none yet."""
        # The index must be writable both before and after the commit. The first check allows only half of the delay,
        # so the second usually needs no read of the catalog.
        writable_s = await self._catalog.require_writable(index, BLOCK_DELAY_S / 2)
        command = WriteDocuments(key, index.version, list(map(conditional_write, batch)), refresh)
        try:
            outcomes = await self._reads.groups.propose(command)
        except ReplicaError as error:
            # The later batches must not be proposed, because this one could still be applied after them.
            _fail(batch, error)
            raise IndexBusy(f"an earlier write to the shard failed: {error}") from error
        try:
            await self._catalog.require_writable(index, BLOCK_DELAY_S, writable_s)
        except FAILURES as error:
            is_deleted = isinstance(error, SearchError) and error.status == 404
            if not is_deleted:
                _fail(batch, SearchError(UNAVAILABLE, f"the write may have followed a block: {error}", 503))
            raise
        for operation, outcome in zip(batch, outcomes, strict=True):
            result, version, sequence = outcome
            if result == "conflict":
                operation.error = conflict_error(operation, version, sequence)
            else:
                operation.outcome = outcome
