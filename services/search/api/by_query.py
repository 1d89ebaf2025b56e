"""The APIs that write the matches of a query: `_delete_by_query`, `_update_by_query` and `_reindex`.

Each reads a snapshot in pages, and writes every page as one bulk request. None of them is atomic.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from cluster.pipeline import AccessDenied, Caller
from services.search.api.documents import CREATE_WITH_VERSION
from services.search.api.rest import EXPANSION_PARAMETERS, HINTS, Call, RestApi
from services.search.api.search_options import search_body
from services.search.api.search_runner import SearchRunner
from services.search.api.source_option import INVALID
from services.search.catalog.model import Expansion
from services.search.catalog.store import CatalogStore
from services.search.coordinator.cursors import Scroll
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.options import Options
from services.search.permissions import WritingCaller, require_scroll
from services.search.result_size import NODE_BYTES_MAX, ResultSize, is_node_full
from services.search.store.documents import FAILURES, DocumentStore, to_search_error
from services.search.store.records import ID_BYTES_MAX, Write
from services.search.store.writes import CONFLICT, Operation
from services.search.tasks import Task

BATCH_DOCUMENTS = 1000
BATCH_BYTES = 16 << 20
"""The limits of one batch."""
DESCRIPTION_LENGTH_MAX = 4096
SEARCH_RETRIES_MAX = 60
RETRY_DELAY_S = 1.0
"""How often a page is requested again while the node has no memory for it."""
_STRICT = Expansion(states=("open",), is_strict=True)
_COMMON_PARAMETERS = "max_docs refresh requests_per_second scroll slices wait_for_completion"
_SELECTION_PARAMETERS = (
    "q df default_operator analyze_wildcard analyzer lenient routing preference allow_partial_search_results "
    "size _source _source_excludes _source_includes"
)
"""Listed apart from the parameters of a search, so that a deletion does not inherit a new one."""
_UNTHROTTLED = {
    "noops": 0,
    "retries": {"bulk": 0, "search": 0},
    "throttled_millis": 0,
    "requests_per_second": -1.0,
    "throttled_until_millis": 0,
}
_PAGE = {"sort": ["_doc"], "seq_no_primary_term": True, "track_total_hits": True}


class _Match(msgspec.Struct, rename=lambda name: f"_{name}"):
    """A hit to write. The source is not decoded, because that would round its numbers."""

    index: str
    id: str
    seq_no: int
    version: int | None = None
    routing: str | None = None
    source: msgspec.Raw = msgspec.Raw()


_decode_match = msgspec.json.Decoder(_Match).decode


class _Change(msgspec.Struct):
    """A running operation. `reader` needs the grants on the searched indexes, and `call.caller` those for writing."""

    call: Call
    reader: Caller
    task: Task
    scroll: Scroll
    hits: list[msgspec.Raw]
    operation: Callable[[_Match], Operation]
    proceeds: bool
    routing: dict[str, set[str]] = {}
    """For a deletion, the requested routing values in each index that has several shards."""
    rankings: ResultSize = msgspec.field(default_factory=partial(ResultSize, "rankings", NODE_BYTES_MAX))


def _search_failure(call: Call, error: SearchError) -> dict[str, Any]:
    """Makes an error the status of an operation, and returns its entry of `failures`."""
    call.failure = error.cause()
    call.status = error.status
    return {"shard": -1, "reason": call.failure, "status": call.status}


def _has_routing(operation: Operation, values: set[str] | None) -> bool:
    return values is None or (operation.write.routing or operation.write.id) in values


class _Destination:
    """The `dest` of a `_reindex` request."""

    def __init__(self, value: Any, requires_alias: bool) -> None:
        options = Options("dest", value, ILLEGAL_ARGUMENT)
        self.index = options.text("index")
        self.requires_alias = requires_alias
        self._action = options.choice("op_type", ("index", "create"), "index")
        self._version_type = options.choice("version_type", ("internal", "external", "external_gte"), "internal")
        self._routing = routing = options.text("routing", "keep")
        options.choice("pipeline", ("_none",), "_none")
        options.finish()
        if self._action == "create" and self._version_type != "internal":
            raise SearchError(INVALID, CREATE_WITH_VERSION)
        if routing not in ("keep", "discard") and not (routing[:1] == "=" and len(routing.encode()) <= ID_BYTES_MAX):
            raise SearchError(INVALID, "routing must be unset, [keep], [discard] or [=<some new value>]")

    def operation(self, match: _Match) -> Operation:
        routing = {"keep": match.routing, "discard": None}.get(self._routing, self._routing[1:] or None)
        write = Write(match.id, bytes(match.source), routing, must_create=self._action == "create")
        if self._version_type != "internal":
            write.external_version = match.version
            write.allows_equal_version = self._version_type == "external_gte"
        return Operation(self._action, self.index, write, requires_alias=self.requires_alias)


def _in_place(action: str, index_ids: dict[str, int], match: _Match) -> Operation:
    """Returns a write that requires this version of the document, in the index that was searched."""
    write = Write(match.id, bytes(match.source), match.routing, if_sequence=match.seq_no + 1)
    return Operation(action, match.index, write, index_id=index_ids[match.index])


def _check_query_parameters(parameters: dict[str, Any]) -> None:
    """Rejects the URL parameters that would restrict a deletion, but that a search ignores."""
    if "q" in parameters:
        if parameters.get("df") == "":  # A search would use all fields instead.
            raise SearchError(ILLEGAL_ARGUMENT, "the parameter [df] must not be empty")
        return
    for key in ("df", "default_operator", "analyzer"):
        value = parameters.get(key, "")
        if value and (key, value.lower()) != ("default_operator", "or"):
            raise SearchError(ILLEGAL_ARGUMENT, f"the parameter [{key}] requires the parameter [q]")


def _rename_size(options: Options) -> None:
    if (size := options.get("size")) is not None and options.unread.setdefault("max_docs", size) != size:
        raise SearchError(ILLEGAL_ARGUMENT, "[max_docs] and its former name [size] have different values")


def _limits(call: Call, body: Options) -> tuple[int, bool]:
    """Returns `max_docs`, and whether the operation proceeds after a version conflict."""
    if not str(call.options.unread.get("max_docs", 0)).removeprefix("+").isdecimal():
        raise SearchError(ILLEGAL_ARGUMENT, "the parameter [max_docs] must be a non-negative integer")
    limits = {each.integer("max_docs", 0) for each in (body, call.options) if each.unread.get("max_docs") is not None}
    if len(limits) > 1:
        raise SearchError(ILLEGAL_ARGUMENT, "[max_docs] has different values in the URL and in the body")
    if "script" in body.unread:
        raise unsupported("[script]")
    choices = ("abort", "proceed")
    conflicts = call.options.choice("conflicts", choices, body.choice("conflicts", choices, "abort"))
    return min(limits, default=2**31 - 1), conflicts == "proceed"


def _new_task(call: Call, action: str, description: str, page: dict[str, Any], limit: int) -> Task:
    counters = ("updated", *(("created",) if action == "reindex" else ()), "deleted", "batches", "version_conflicts")
    status = {"total": min(limit, page["hits"]["total"]["value"]), **dict.fromkeys(counters, 0), **_UNTHROTTLED}
    return Task(call.caller.user, f"indices:data/write/{action}", description[:DESCRIPTION_LENGTH_MAX], status)


class ByQueryApi:
    """Converts each page of a search to operations of the store."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, documents: DocumentStore, runner: SearchRunner) -> None:
        self._catalog = catalog
        self._documents = documents
        self._runner = runner
        self._running_count = 0
        self._memory = rest.memory
        change = f"{_SELECTION_PARAMETERS} {EXPANSION_PARAMETERS} {_COMMON_PARAMETERS} {' '.join(HINTS)} conflicts"
        rest.add_operation("delete_by_query", "POST", "/{index}/_delete_by_query", self.delete_by_query, change)
        rest.add_operation("update_by_query", "POST", "/{index}/_update_by_query", self.update_by_query, change)
        rest.add_operation("reindex", "POST", "/_reindex", self.reindex, f"{_COMMON_PARAMETERS} require_alias")

    async def delete_by_query(self, call: Call, index: str) -> Any:
        return await self._change_in_place(call, index, "delete")

    async def update_by_query(self, call: Call, index: str) -> Any:
        return await self._change_in_place(call, index, "update")

    async def _change_in_place(self, call: Call, index: str, verb: str) -> Any:
        """Deletes or rewrites the matches of a snapshot, unless they have changed since."""
        if verb == "delete":
            _check_query_parameters(call.options.unread)
        _rename_size(call.options)
        body = Options("request", search_body(call))
        limit, proceeds = _limits(call, body)
        if body.unread.get("query") is None and verb == "delete":
            raise SearchError(INVALID, "query is missing")
        # As in OpenSearch, `size` in the body is the size of a batch.
        size = min(call.options.integer("scroll_size", body.integer("size", BATCH_DOCUMENTS, 1), 1), BATCH_DOCUMENTS)
        request = _PAGE | {"query": body.get("query"), "size": size, "_source": verb != "delete"}
        if verb == "delete":  # It has no effect. The high-level Java client sends it.
            body.unread.pop("_source", None)
        body.finish("timeout", "max_docs")
        # The writes would check each index only after changing others, and cannot apply the denial of an alias.
        reader = WritingCaller(call.caller)
        routing = {*filter(None, str(call.options.unread.get("routing", "")).split(","))}
        scroll, page = await self._search(call, reader, index, request, BATCH_BYTES, is_deletion=verb == "delete")
        task = _new_task(call, f"{verb}/byquery", f"{verb}-by-query [{index}]", page, limit)
        operation = partial(_in_place, "delete" if verb == "delete" else "index", scroll.index_ids)
        change = _Change(call, reader, task, scroll, page["hits"]["hits"], operation, proceeds)
        if verb == "delete":
            if self._runner.searches.exact_deletions:
                try:
                    await self._runner.searches.check_expansions(scroll)
                except FAILURES:
                    self._runner.searches.remote.release(scroll.remote_ids())
                    raise
            sharded = (each for each in scroll.cursors if int(each.mapping.settings["number_of_shards"]) > 1)
            change.routing = {each.plan.index: routing for each in sharded if routing}
        return await self._respond(change)

    async def reindex(self, call: Call) -> Any:
        body = Options("reindex", call.json(), ILLEGAL_ARGUMENT)
        _rename_size(body)
        limit, proceeds = _limits(call, body)
        if not limit:
            raise SearchError(INVALID, "[max_docs] must be positive")
        destination = _Destination(body.required("dest"), call.flag("require_alias"))
        source = Options("source", body.required("source"), ILLEGAL_ARGUMENT)
        body.finish("max_docs")
        if not (names := source.texts("index")) or not all(names) or not destination.index:
            raise SearchError(INVALID, "[source] and [dest] require an [index]")
        request = _PAGE | {"version": True, "size": min(source.integer("size", BATCH_DOCUMENTS, 1), BATCH_DOCUMENTS)}
        page_bytes_max = 0 if "sort" in source.unread else BATCH_BYTES  # Shortened pages are not in order.
        request |= {key: source.required(key) for key in ("query", "_source", "sort", "slice") if key in source.unread}
        source.finish()
        if request.get("_source") in (False, "false"):
            raise SearchError(INVALID, "_source:false is not supported in this context")
        written = (await self._catalog.read()).single(destination.index, call.caller, "write")
        scroll, page = await self._search(call, call.caller, index := ",".join(names), request, page_bytes_max)
        if (name := written.name if written else destination.index) in scroll.index_ids:
            raise SearchError(INVALID, f"reindex cannot write into an index its reading from [{name}]")
        task = _new_task(call, "reindex", f"reindex from [{index}] to [{destination.index}]", page, limit)
        hits = page["hits"]["hits"]
        return await self._respond(_Change(call, call.caller, task, scroll, hits, destination.operation, proceeds))

    async def _search(
        self, call: Call, reader: Caller, index: str, body: Any, page_bytes_max: int, *, is_deletion: bool = False
    ) -> tuple[Scroll, dict[str, Any]]:
        self._memory.require_room_for_context(self._running_count)
        call.options.unread["allow_partial_search_results"] = False
        return await self._runner.start(
            call,
            index,
            body,
            call.options,
            _STRICT,
            is_scroll=True,
            is_deletion=is_deletion,
            page_bytes_max=page_bytes_max,
            reader=reader,
        )

    async def _respond(self, change: _Change) -> Any:
        if (call := change.call).options.flag("wait_for_completion", True):
            return await self._write_counted(change, 0)
        # The task outlives the request, whose log entry must not change afterwards.
        caller = Caller(call.caller.principal, call.caller.connection)
        reader = caller if change.reader is call.caller else WritingCaller(caller)
        change = replace(change, call=replace(call, caller=caller, body=b"", faults=None), reader=reader)
        run = partial(self._write_counted, change, call.input_size.used_bytes)
        return {"task": self._runner.searches.tasks.start(change.task, run)}

    async def _write_counted(self, change: _Change, plan_bytes: int) -> Any:
        with (
            ResultSize("plans", NODE_BYTES_MAX).counted_in(self._memory) as plans,
            change.rankings.counted_in(self._memory),
            self._runner.searches.remote.reading(change.scroll),
        ):
            plans.used_bytes = plan_bytes
            self._running_count += 1
            try:
                return await self._write_pages(change)
            finally:
                self._running_count -= 1

    async def _write_pages(self, change: _Change) -> Any:
        """Writes until `total` documents have succeeded, or the matches end. A version conflict does not count."""
        task = change.task
        pending = change.hits
        failures = list[dict[str, Any]]()
        remaining = task.status["total"]
        while pending and remaining and not (failures or task.is_cancelled):
            self._count_rankings(change)
            operations = [change.operation(_decode_match(each)) for each in pending[:remaining]]
            del pending[:remaining]
            with ResultSize("batches", NODE_BYTES_MAX).counted_in(self._memory) as size:
                size.used_bytes = sum(len(each.write.source) for each in operations)
                failures = await self._write_page(change, operations)
            remaining -= sum(each.error is None for each in operations)
            del operations
            if remaining and not (pending or failures):
                try:
                    pending += await self._next_hits(change)
                except FAILURES as failure:  # The client must learn how many documents have been written.
                    failures = [_search_failure(change.call, to_search_error(failure))]
        if pending and remaining and not failures:
            task.status["canceled"] = "by user request"
        return {"took": change.call.elapsed_ms(), "timed_out": False, **task.status, "failures": failures}

    def _count_rankings(self, change: _Change) -> None:
        """Counts the matches that the scroll keeps, or frees them. The cap lets one large operation keep its own."""
        change.rankings.used_bytes = 0
        if self._memory.has_room(size := min(change.scroll.measure_rankings(), NODE_BYTES_MAX // 2)):
            change.rankings.used_bytes = size
        else:
            change.scroll.release_rankings()

    async def _next_hits(self, change: _Change) -> list[msgspec.Raw]:
        status = change.task.status
        attempt = 0
        while True:
            try:
                return cast("list[msgspec.Raw]", (await self._runner.searches.next_page(change.scroll))["hits"]["hits"])
            except SearchError as error:
                if not is_node_full(error) or attempt == SEARCH_RETRIES_MAX or change.task.is_cancelled:
                    raise
            attempt = attempt + 1
            change.rankings.used_bytes = 0
            change.scroll.release_rankings()
            status["retries"] = status["retries"] | {"search": status["retries"]["search"] + 1}
            await asyncio.sleep(RETRY_DELAY_S)

    async def _write_page(self, change: _Change, operations: list[Operation]) -> list[dict[str, Any]]:
        """Writes one batch, counts its results, and returns the failures that end the operation.

        It removes the deletions of documents with other routing values from `operations`.
        """
        call = change.call
        counts = change.task.status
        failures = []
        if any(each.action != "delete" and not each.write.source for each in operations):  # It would be a deletion.
            raise SearchError(ILLEGAL_ARGUMENT, "a matching document has no [_source]")
        try:
            require_scroll(change.reader, change.scroll.index_ids, change.scroll.aliases)
        except AccessDenied as denial:  # The client may no longer see the IDs of this batch.
            error = to_search_error(denial)
            call.failure = error.cause()
            call.status = error.status
            return [{"cause": call.failure, "status": call.status}]
        if change.routing:  # OpenSearch's hash function can assign the other documents to other shards.
            counts["noops"] += len(operations)
            operations[:] = [each for each in operations if _has_routing(each, change.routing.get(each.index))]
            counts["noops"] -= len(operations)
        await self._documents.execute(operations, call.caller, refresh=call.flag("refresh"))
        counts["batches"] += 1
        for each in operations:
            if each.error is None:
                assert each.outcome is not None
                counts[each.outcome[0]] += 1
                continue
            call.failure = cause = each.error.cause()
            counts["version_conflicts"] += each.error.error_type == CONFLICT
            if each.error.error_type != CONFLICT or not change.proceeds:
                call.status = each.error.status
                failures.append({"index": each.index, "id": each.write.id, "cause": cause, "status": call.status})
        return failures
