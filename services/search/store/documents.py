"""Reads and writes documents: validation, dynamic mapping, partial updates and batching by shard."""

import asyncio
import dataclasses
from base64 import urlsafe_b64encode
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any
from weakref import WeakValueDictionary

import msgspec
from msgspec.structs import replace

from cluster.pipeline import AccessDenied, Caller
from cluster.replica import ReplicaError
from runtime import Randomness
from services.search.catalog.compatibility import require_compatible
from services.search.catalog.model import BLOCKS, Catalog, Index, choose_shard, index_not_found
from services.search.catalog.store import ATTEMPTS_MAX, BLOCK_DELAY_S, CatalogStore, same_index
from services.search.engine.interface import IndexBusy, QueryFailed
from services.search.errors import QUERY_SHARD, SearchError, ShardNotLocal
from services.search.faults import RefreshPoints
from services.search.mapping.documents import UnmappedFields, validate_document
from services.search.mapping.mapping import Mapping, requires_routing
from services.search.permissions import reject_denied_alias, to_security_exception
from services.search.result_size import NODE_BYTES_MAX, NodeMemory, ResultSize
from services.search.store.record_reads import DocumentReader, RecordReads
from services.search.store.records import VERSION_MAX, Change, WriteDocuments
from services.search.store.writes import (
    CONFLICT,
    Operation,
    command_batches,
    conditional_write,
    conflict_error,
    independent_runs,
    prepare_update,
)
from services.search.work_budget import ThreadRequired, WorkBudget

RESOLUTIONS_AT_ONCE = 200
"""The number of index names that a bulk request resolves and authorizes before it yields."""
MERGED_BYTES_MAX = 16 << 20
"""The size of the updated documents of one index after which they are written, before further ones are read."""
UPDATE_RETRIES_MAX = 100
RETURNED_BYTES_MAX = 100 << 20
"""The maximum size of the updated documents that one request keeps for the option `_source`."""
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
    if isinstance(error, ReplicaError) and not (is_write and error.definite):
        return _ReplicationFailed(UNAVAILABLE, str(error), 503)
    kind = _ReplicationFailed if isinstance(error, ReplicaError) else SearchError
    return kind("rejected_execution_exception", str(error), 429)


VALIDATION_TURN_S = 0.25
_Validation = tuple[Mapping, list[tuple[Operation, SearchError]]]
"""The mapping that some documents need, and the documents that are invalid."""
_RunStep = Callable[[Callable[[], Any]], Awaitable[Any]]


def _validate(
    mapping: Mapping, operations: Iterable[Operation], *, may_extend: bool = True, has_older_member: bool = False
) -> _Validation:
    rejected = []
    for each in operations:
        try:
            extended = validate_document(mapping, each.source, may_extend=may_extend)
            if has_older_member and extended is not mapping:
                require_compatible(extended.settings, extended.definition)
            mapping = extended
        except SearchError as error:
            rejected.append((each, error.detached()))
    return mapping, rejected


async def _validate_in_turns(
    mapping: Mapping,
    operations: list[Operation],
    run: _RunStep,
    now_s: Callable[[], float],
    *,
    has_older_member: bool = False,
) -> _Validation:
    """Validates the documents in repeatable steps, between which other requests can use the thread."""

    def validate_from(mapping: Mapping, at: int) -> tuple[_Validation, int]:
        end_s = now_s() + VALIDATION_TURN_S

        def until_end() -> Iterator[Operation]:
            nonlocal at
            while at < len(operations):
                yield operations[at]
                at += 1
                if now_s() >= end_s:
                    return

        return _validate(mapping, until_end(), has_older_member=has_older_member), at

    rejected = list[tuple[Operation, SearchError]]()
    at = 0
    while at < len(operations):
        (mapping, own), at = await run(partial(validate_from, mapping, at))
        rejected += own
    return mapping, rejected


def _fail(operations: Iterable[Operation], error: Exception) -> None:
    converted = to_search_error(error, is_write=True)
    for each in operations:
        if each.outcome is None and each.error is None:
            each.error = converted


def _restrict_to_writing(operation: Operation, caller: Caller, name: str) -> None:
    """Keeps an update from revealing the document to a client that may not read its index or the alias `name`."""
    assert operation.update is not None
    # The result `noop` would confirm a guessed value.
    operation.update = dataclasses.replace(operation.update, detect_noop=False, can_read=False)
    if operation.update.returned is not False:
        try:
            reject_denied_alias(caller, "read", name)
            caller.require("read", operation.index)
        except AccessDenied as denial:
            operation.error = to_security_exception(denial)


def _visible_error(operation: Operation, error: SearchError) -> SearchError:
    """Returns a validation error, without its reason if that can quote a document that the client may not read."""
    if operation.update is None or operation.update.can_read or not operation.read_sequence:
        return error
    reason = "the mapping rejects the updated document; the reason requires the permission [read]"
    return SearchError(error.error_type, reason, error.status)


def _with_required_aliases(run: list[Operation], catalog: Catalog, caller: Caller) -> list[Operation]:
    """Fails the operations with `require_alias` that name no alias, and returns the others."""
    aliases = {alias for index in catalog.indexes.values() for alias in index.aliases}
    for each in run:
        # A retry already has the name of the alias's index.
        if each.requires_alias and each.index_id is None and (name := each.index) not in aliases:
            reason = f"no such index [{name}] and [require_alias] request flag is [true] and [{name}] is not an alias"
            try:
                caller.require("write", name)
                each.error = SearchError("index_not_found_exception", reason, 404)
            except AccessDenied as denial:
                each.error = to_security_exception(denial)
    return [each for each in run if each.error is None]


def _routing_missing(index: Index, document_id: str) -> SearchError:
    return SearchError("routing_missing_exception", f"routing is required for [{index.name}]/[{document_id}]")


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
        self._mapping_retries = WeakValueDictionary[int, asyncio.Lock]()
        """Serializes an index's requests whose new fields met a conflict. Otherwise only one succeeds per attempt."""

    def new_id(self) -> str:
        return urlsafe_b64encode(self._random.bytes(15)).decode()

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
        if "_source" not in index.mappings or not (mapping := await self._catalog.mapping(index)).filters_source:
            return source
        await asyncio.sleep(0)
        return await self._catalog.budget().run(partial(mapping.visible_source, source), [msgspec.Raw(source)])

    async def refresh(self, keys: Iterable[bytes]) -> int:
        """Makes all acknowledged writes visible to later searches on every node. Returns the number of failures."""

        async def refresh_shard(key: bytes) -> bool:
            try:
                await self._reads.groups.propose(WriteDocuments(key, 0, [], refresh=True))
            except ReplicaError:
                return True
            return False

        return sum(await asyncio.gather(*map(refresh_shard, keys)))

    async def execute(self, operations: list[Operation], caller: Caller, *, refresh: bool) -> None:
        """Sets the outcome or the error of each operation. Operations on one document are applied in order.

        After a failure of replication, the operations that have not started fail, because each would wait again.
        """
        with ResultSize("documents that the updates return", RETURNED_BYTES_MAX).counted_in(self._memory) as returned:
            await self._execute_all(operations, caller, refresh, returned)

    async def _execute_all(
        self, operations: list[Operation], caller: Caller, refresh: bool, returned: ResultSize
    ) -> None:
        aliases = {each.index for each in operations if each.requires_alias}
        for first_attempt in independent_runs([each for each in operations if each.error is None]):
            run = first_attempt
            for attempt in range(UPDATE_RETRIES_MAX + 1):
                await self._execute_run(run, caller, refresh, returned, aliases)
                if failed := next((each.error for each in run if isinstance(each.error, _ReplicationFailed)), None):
                    _fail(operations, IndexBusy(f"an earlier operation failed: {failed}"))
                    return
                run = [
                    each
                    for each in run
                    if each.update
                    and each.write.if_sequence is None
                    and each.error
                    and each.error.error_type == CONFLICT
                    and attempt < min(each.update.retries, UPDATE_RETRIES_MAX)
                ]
                if not run:
                    break
                for each in run:
                    each.error = None

    async def _execute_run(
        self, run: list[Operation], caller: Caller, refresh: bool, returned: ResultSize, aliases: set[str]
    ) -> None:
        """Executes one attempt. It creates no index whose name is in `aliases`."""
        by_index: dict[int, tuple[Index, list[Operation]]] = {}
        try:
            catalog = await self._catalog.read()
        except ReplicaError as error:
            return _fail(run, error)
        if aliases:
            run = _with_required_aliases(run, catalog, caller)
        creating = {each.index for each in run if each.creates_index} - aliases
        resolved: dict[str, Index | Exception] = {}
        for name, consecutive in groupby(run, attrgetter("index")):
            if name not in resolved:
                if len(resolved) % RESOLUTIONS_AT_ONCE == RESOLUTIONS_AT_ONCE - 1:
                    await asyncio.sleep(0)
                try:
                    if catalog.single(name, caller, "write") is None and name in creating:
                        catalog = await self._catalog.create(name, {}, caller, if_missing=True)
                    resolved[name] = catalog.single(name, caller, "write") or index_not_found(name)
                except ReplicaError as error:
                    _fail(consecutive, error)
                    return _fail(run, IndexBusy(f"the creation of the index [{name}] failed: {error}"))
                except FAILURES as error:
                    resolved[name] = to_search_error(error, is_write=True)
            if isinstance(index := resolved[name], Exception):
                _fail(consecutive, index)
                continue
            own = by_index.setdefault(index.id, (index, []))[1]
            for each in consecutive:
                if each.index_id not in (None, index.id):
                    each.error = index_not_found(name)
                    continue
                each.index = index.name
                each.index_id = index.id
                if each.update is not None and (caller.denies("read", name) or not caller.allows("read", index.name)):
                    _restrict_to_writing(each, caller, name)
                own.append(each)
        budget = self._catalog.budget()
        await asyncio.gather(*(self._write_index(*each, refresh, budget, returned) for each in by_index.values()))
        return None

    async def _write_index(
        self, index: Index, operations: list[Operation], refresh: bool, budget: WorkBudget, returned: ResultSize
    ) -> None:
        self._admit_to_disk(operations)
        keys = index.shard_keys
        needs_routing = requires_routing(index.mappings)
        term = index.primary_term
        for each in operations:
            write = each.write
            each.primary_term = term
            if each.if_primary_term is not None and each.if_primary_term != term:
                write.if_sequence = VERSION_MAX  # No document has it.
            each.key = choose_shard(keys, write.routing or write.id)
            each.source = write.source
            if needs_routing and write.routing is None:
                _fail([each], _routing_missing(index, write.id))
        if not any(each.update for each in operations):
            await self._write_prepared(index, operations, refresh, budget)
            return
        with ResultSize("updated documents", NODE_BYTES_MAX).counted_in(self._memory) as merged:
            await self._write_updates(index, operations, refresh, budget, returned=returned, merged=merged)

    def _admit_to_disk(self, operations: list[Operation]) -> list[Operation]:
        """Fails the operations for which the disks are too full, and returns the others."""
        admitted = operations
        for is_deletion in (False, True):
            try:
                self._catalog.require_free_space(is_deletion=is_deletion)
            except SearchError as error:
                _fail((each for each in operations if (each.action == "delete") == is_deletion), error)
                admitted = [each for each in admitted if each.error is None]
        return admitted

    async def _write_updates(
        self,
        index: Index,
        operations: list[Operation],
        refresh: bool,
        budget: WorkBudget,
        *,
        returned: ResultSize,
        merged: ResultSize,
    ) -> None:
        """Writes operations in parts, so that few updated documents are in memory at a time."""
        start = 0
        reader = self.reader()
        if reader.fetches_ahead:
            for each in operations:
                if each.update and each.error is None:
                    reader.expect(each.key, each.write.id)
        for end, each in enumerate(operations, 1):
            if each.update and each.error is None:
                try:
                    self._prepare_and_count(each, await reader.read(each.key, each.write.id), returned, merged)
                except ReplicaError as error:
                    _fail(operations, error)
                    return
                await asyncio.sleep(0)
            if merged.used_bytes < MERGED_BYTES_MAX and end < len(operations):
                continue
            part = operations[start:end]
            start = end
            index = await self._write_prepared(index, part, refresh, budget)
            merged.used_bytes = 0
            for written in part:
                if written.update:
                    source, written.source = written.source, b""
                    if source and written.update.returned is not False:
                        with suppress(SearchError):  # The client must learn that the write has succeeded.
                            written.source = await self.visible_source(index, source) or b""
            if failed := next((own.error for own in part if isinstance(own.error, _ReplicationFailed)), None):
                _fail(operations, IndexBusy(f"an earlier operation failed: {failed}"))
                return
            if end < len(operations) and not await self._still_exists(index, operations):
                return

    async def _still_exists(self, index: Index, operations: list[Operation]) -> bool:
        """Returns whether an index has not been deleted. Otherwise the operations that have not started fail."""
        try:
            same_index(await self._catalog.read(), index)
        except FAILURES as error:
            _fail(operations, error)
            return False
        return True

    async def _write_prepared(
        self, index: Index, operations: list[Operation], refresh: bool, budget: WorkBudget
    ) -> Index:
        """Validates and writes operations whose sources are known. Returns the index with their new fields."""
        try:
            index = await self._map_fields(
                index, [each for each in operations if each.source and not (each.error or each.outcome)], budget
            )
        except FAILURES as error:
            _fail(operations, error)
            return index
        by_shard: dict[bytes, list[Operation]] = {}
        for each in operations:
            if each.error is None and each.outcome is None:
                by_shard.setdefault(each.key, []).append(each)
        await asyncio.gather(*(self._write_shard(index, key, own, refresh) for key, own in by_shard.items()))
        return index

    def _prepare_and_count(
        self, operation: Operation, current: Change | None, returned: ResultSize, merged: ResultSize
    ) -> None:
        """Prepares an update. It fails if the node or the response cannot hold its document."""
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

    def _validation_lane(self, index: Index) -> asyncio.Lock:
        return self._catalog.threads.lane(("documents", index.id))

    async def _validate_documents(
        self, index: Index, mapping: Mapping, operations: list[Operation], budget: WorkBudget
    ) -> _Validation:
        sources = [each.source for each in operations]
        run: _RunStep | None = None
        if sum(map(len, sources)) <= mapping.inline_bytes_max:
            try:
                return budget.run_inline(partial(_validate, mapping, operations, may_extend=False))
            except ThreadRequired:
                pass
            except UnmappedFields:  # Each document can rebuild the mapping, with the fields of all others.
                run = partial(
                    budget.run, definitions=[index, sources] * len(sources), lane=self._validation_lane(index)
                )
        run = run or partial(budget.run_in_thread, lane=self._validation_lane(index))
        return await _validate_in_turns(mapping, operations, run, budget.now_s)

    async def _map_fields(self, index: Index, operations: list[Operation], budget: WorkBudget) -> Index:
        """Validates the documents, and returns the index after their new fields are committed to the catalog."""
        if (mapped := await self._try_map_fields(index, operations, budget)) is not None:
            return mapped
        async with self._mapping_retries.setdefault(index.id, asyncio.Lock()):
            for _ in range(ATTEMPTS_MAX):
                latest = same_index(await self._catalog.read(fresh=False), index)
                if latest.blocks:
                    raise BLOCKS[latest.blocks[0]].error(index.name)
                if (mapped := await self._try_map_fields(latest, operations, budget)) is not None:
                    return mapped
        raise SearchError("rejected_execution_exception", "too many concurrent changes of the mapping", 429)

    async def _try_map_fields(self, index: Index, operations: list[Operation], budget: WorkBudget) -> Index | None:
        """Returns None if another request has changed the mapping first."""
        old = await self._catalog.mapping(index, budget)
        new, rejected = await self._validate_documents(index, old, operations, budget)
        if new is not old and await self._catalog.has_older_member():
            # The catalog would reject the new fields of all documents together.
            run = partial(budget.run_in_thread, lane=self._validation_lane(index))
            new, rejected = await _validate_in_turns(old, operations, run, budget.now_s, has_older_member=True)
        if new is not old:
            wanted = replace(index, mappings=new.definition)
            del new  # Many requests can wait for the catalog, each with its own mapping.
            index = same_index(await self._catalog.change(partial(_replace_unchanged, index, wanted)), index)
            if index.mappings != wanted.mappings:
                return None
        for each, error in rejected:
            each.error = _visible_error(each, error)
        return index

    async def _write_shard(self, index: Index, key: bytes, operations: list[Operation], refresh: bool) -> None:
        points = self.refresh_points
        if points and points.pipeline.fault_injector is not None and not refresh and points.is_due(index, key):
            with suppress(ReplicaError, ShardNotLocal):  # The write reports its own failure.
                started_s = points.pipeline.now_s()
                if await self._reads.read_barrier(key):
                    await points.record(key, started_s)
        for planned in command_batches(operations):
            await self._throttle(key, len(planned))
            if not (batch := self._admit_to_disk(planned)):  # One request can be larger than the disk's reserve.
                continue
            try:
                writable_s = await self._catalog.require_writable(index, BLOCK_DELAY_S / 2)
            except FAILURES as error:
                return _fail(operations, error)
            try:
                command = WriteDocuments(key, index.version, [*map(conditional_write, batch)], refresh)
                outcomes = await self._reads.groups.propose(command)
            except ReplicaError as error:
                # The later batches are not proposed, because this one could still be applied after them.
                _fail(batch, error)
                return _fail(operations, IndexBusy(f"an earlier write to the shard failed: {error}"))
            try:
                await self._catalog.require_writable(index, BLOCK_DELAY_S, writable_s)
            except FAILURES as error:
                if not isinstance(error, SearchError) or error.status != 404:
                    _fail(batch, SearchError(UNAVAILABLE, f"the write may have followed a block: {error}", 503))
                return _fail(operations, error)
            for each, outcome in zip(batch, outcomes, strict=True):
                if outcome[0] == "conflict":
                    each.error = conflict_error(each, *outcome[1:])
                else:
                    each.outcome = outcome
        return None


async def _replace_unchanged(old: Index, new: Index, catalog: Catalog) -> None:
    if catalog.indexes.get(old.name) == old:
        catalog.indexes[old.name] = new
