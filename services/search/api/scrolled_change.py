"""Runs the operations by query. Each reads a snapshot in pages, and writes every page as one bulk request.

None of them is atomic: after a failure, the response counts the documents that have been written.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from cluster.pipeline import AccessDenied, Caller
from services.search.api.rest import Call
from services.search.coordinator.cursors import Scroll
from services.search.coordinator.searches import Searches
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.permissions import WritingCaller, require_scroll
from services.search.result_size import NODE_BYTES_MAX, NodeMemory, ResultSize, is_node_full
from services.search.store.documents import FAILURES, DocumentStore, to_search_error
from services.search.store.writes import CONFLICT, Operation
from services.search.tasks import Task

SEARCH_RETRIES_MAX = 60
"""The number of times that a page is requested again while the node has no memory for it."""
RETRY_DELAY_S = 1.0


class Match(msgspec.Struct, rename=lambda name: f"_{name}"):
    """A hit to write. The source is not decoded, because that would round its numbers."""

    index: str
    id: str
    seq_no: int
    version: int | None = None
    routing: str | None = None
    source: msgspec.Raw = msgspec.Raw()


_decode_match = msgspec.json.Decoder(Match).decode


class ScrolledChange(msgspec.Struct):
    """A running operation. `reader` needs the grants on the searched indexes, and `call.caller` those for writing."""

    call: Call
    reader: Caller
    task: Task
    scroll: Scroll
    hits: list[msgspec.Raw]
    """The hits that have been read but not written."""
    to_operation: Callable[[Match], Operation]
    proceeds_after_conflict: bool
    routing: dict[str, set[str]] = {}
    """For a deletion, the requested routing values in each index whose shards differ from OpenSearch's."""
    rankings: ResultSize = msgspec.field(default_factory=partial(ResultSize, "rankings", NODE_BYTES_MAX))
    """The memory of the ranked matches that the scroll keeps between pages."""


class ChangeRunner:
    """Writes the pages of a node's operations by query, and counts their memory."""

    def __init__(self, documents: DocumentStore, searches: Searches, memory: NodeMemory) -> None:
        self.running_count = 0
        self._documents = documents
        self._searches = searches
        self._memory = memory

    async def respond(self, change: ScrolledChange) -> Any:
        """Returns the result of a change, or the ID of its task with `wait_for_completion=false`."""
        call = change.call
        if call.options.flag("wait_for_completion", True):
            return await self._run(change, plan_bytes=0)  # The request counts the plans.
        # The task outlives the request, whose log entry must not change afterwards.
        caller = Caller(call.caller.principal, call.caller.connection)
        reader = caller if change.reader is call.caller else WritingCaller(caller)
        detached_call = replace(call, caller=caller, body=b"", faults=None)
        detached = replace(change, call=detached_call, reader=reader)
        run = partial(self._run, detached, plan_bytes=call.input_size.used_bytes)
        return {"task": self._searches.tasks.start(change.task, run)}

    async def _run(self, change: ScrolledChange, *, plan_bytes: int) -> Any:
        with (
            ResultSize("plans", NODE_BYTES_MAX).counted_in(self._memory) as plans,
            change.rankings.counted_in(self._memory),
            self._searches.remote.reading(change.scroll),
        ):
            plans.used_bytes = plan_bytes
            self.running_count += 1
            try:
                failures = await self._write_pages(change)
            finally:
                self.running_count -= 1
        return {"took": change.call.elapsed_ms(), "timed_out": False, **change.task.status, "failures": failures}

    async def _write_pages(self, change: ScrolledChange) -> list[dict[str, Any]]:
        """Writes until `total` documents have succeeded, or the matches end. Returns the failures that ended it."""
        task = change.task
        remaining = task.status["total"]
        while change.hits and remaining:
            if task.is_cancelled:
                task.status["canceled"] = "by user request"
                break
            self._count_rankings(change)
            operations = [change.to_operation(_decode_match(hit)) for hit in change.hits[:remaining]]
            del change.hits[:remaining]
            with ResultSize("batches", NODE_BYTES_MAX).counted_in(self._memory) as size:
                size.used_bytes = sum(len(operation.write.source) for operation in operations)
                failures = await self._write_batch(change, operations)
            if failures:
                return failures
            remaining -= len([operation for operation in operations if operation.error is None])
            del operations  # They are no longer counted.
            if remaining and not change.hits:
                try:
                    change.hits += await self._next_hits(change)
                except FAILURES as failure:  # The client must learn how many documents have been written.
                    error = _fail(change.call, to_search_error(failure))
                    return [{"shard": -1, "reason": error.cause(), "status": error.status}]
        return []

    def _count_rankings(self, change: ScrolledChange) -> None:
        """Counts the ranked matches that the scroll keeps, or frees them if the node has no room."""
        change.rankings.used_bytes = 0
        # At most half of the node's budget is counted, so that one large operation can keep its rankings.
        size = min(change.scroll.measure_rankings(), NODE_BYTES_MAX // 2)
        if self._memory.has_room(size):
            change.rankings.used_bytes = size
        else:
            change.scroll.release_rankings()

    async def _next_hits(self, change: ScrolledChange) -> list[msgspec.Raw]:
        """Reads the next page, and retries while the node has no memory for it."""
        status = change.task.status
        retries = 0
        while True:
            try:
                page = await self._searches.next_page(change.scroll)
                return cast("list[msgspec.Raw]", page["hits"]["hits"])
            except SearchError as error:
                if not is_node_full(error) or retries == SEARCH_RETRIES_MAX or change.task.is_cancelled:
                    raise
            retries += 1
            change.rankings.used_bytes = 0
            change.scroll.release_rankings()
            # All tasks share the initial counters, so they are replaced and not modified.
            status["retries"] = status["retries"] | {"search": status["retries"]["search"] + 1}
            await asyncio.sleep(RETRY_DELAY_S)

    async def _write_batch(self, change: ScrolledChange, operations: list[Operation]) -> list[dict[str, Any]]:
        """Writes one batch, counts its results, and returns the failures that end the operation.

        It removes the deletions of documents with other routing values from `operations`.
        """
        call = change.call
        for operation in operations:
            if operation.action != "delete" and not operation.write.source:  # The write would be a deletion.
                raise SearchError(ILLEGAL_ARGUMENT, "a matching document has no [_source]")
        try:
            require_scroll(change.reader, change.scroll.index_ids, change.scroll.aliases)
        except AccessDenied as denial:  # The client may no longer see the IDs of this batch.
            error = _fail(call, to_search_error(denial))
            return [{"cause": error.cause(), "status": error.status}]
        if change.routing:  # OpenSearch's hash function can assign the other documents to other shards.
            routed = [operation for operation in operations if _has_requested_routing(change, operation)]
            change.task.status["noops"] += len(operations) - len(routed)
            operations[:] = routed
        await self._documents.execute(operations, call.caller, refresh=call.flag("refresh"))
        return _count_results(change, operations)


def _has_requested_routing(change: ScrolledChange, operation: Operation) -> bool:
    requested = change.routing.get(operation.index)
    routing = operation.write.routing or operation.write.id
    return requested is None or routing in requested


def _count_results(change: ScrolledChange, operations: list[Operation]) -> list[dict[str, Any]]:
    """Adds a written batch to the task's status, and returns the failures that end the operation."""
    status = change.task.status
    status["batches"] += 1
    failures = []
    for operation in operations:
        error = operation.error
        if error is None:
            assert operation.outcome is not None
            result, _, _ = operation.outcome
            status[result] += 1
            continue
        cause = error.cause()
        change.call.failure = cause
        if error.error_type == CONFLICT:
            status["version_conflicts"] += 1
            if change.proceeds_after_conflict:
                continue
        change.call.status = error.status
        failures.append({"index": operation.index, "id": operation.write.id, "cause": cause, "status": error.status})
    return failures


def _fail(call: Call, error: SearchError) -> SearchError:
    """Makes an error the status of the response, and returns it."""
    call.failure = error.cause()
    call.status = error.status
    return error
