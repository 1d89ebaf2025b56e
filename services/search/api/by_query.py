"""The APIs that write the matches of a query: `_delete_by_query`, `_update_by_query` and `_reindex`.

This module validates a request and starts its search. `scrolled_change.py` writes the matches.

If its index is deleted, a deletion or update ends with status 404, even if another index takes the name. `_reindex`
continues after its source is deleted, and creates a deleted destination again. It accepts the query of any search, so
an approximate match can overwrite a document unless `op_type` is `create`. With `sort`, its batches are not shortened,
so `source.size` must keep a batch below 100 MiB.
"""

from functools import partial
from typing import Any, NamedTuple

from cluster.pipeline import Caller
from services.search.api.rest import INVALID, QUOTED_LENGTH_MAX, Call, RestApi
from services.search.api.scrolled_change import ChangeRunner, Match, ScrolledChange
from services.search.api.search_options import search_body
from services.search.api.search_runner import SearchRunner
from services.search.api.url_parameters import EXPANSION_PARAMETERS, HINTS
from services.search.api.write_options import CREATE_WITH_VERSION, VERSION_TYPES
from services.search.catalog.model import Expansion
from services.search.catalog.store import CatalogStore
from services.search.coordinator.cursors import Scroll
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analysis import is_third_format
from services.search.options import Options
from services.search.permissions import WritingCaller
from services.search.store.documents import FAILURES, DocumentStore
from services.search.store.records import ID_BYTES_MAX, Write
from services.search.store.writes import Operation
from services.search.tasks import Task

BATCH_DOCUMENTS = 1000
BATCH_BYTES = 16 << 20
"""The limits of one batch."""
_ALL_DOCUMENTS = 2**31 - 1
"""The default of `max_docs`."""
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


class _Limits(NamedTuple):
    """The options that end an operation early."""

    max_docs: int
    proceeds_after_conflict: bool


class ByQueryApi:
    """Converts each request to a scroll, and to a function that turns a match into a write."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, documents: DocumentStore, runner: SearchRunner) -> None:
        self._catalog = catalog
        self._runner = runner
        self._memory = rest.memory
        self._changes = ChangeRunner(documents, runner.searches, rest.memory)
        in_place = f"{_SELECTION_PARAMETERS} {EXPANSION_PARAMETERS} {_COMMON_PARAMETERS} {' '.join(HINTS)} conflicts"
        rest.add_operation("delete_by_query", "POST", "/{index}/_delete_by_query", self.delete_by_query, in_place)
        rest.add_operation("update_by_query", "POST", "/{index}/_update_by_query", self.update_by_query, in_place)
        rest.add_operation("reindex", "POST", "/_reindex", self.reindex, f"{_COMMON_PARAMETERS} require_alias")

    async def delete_by_query(self, call: Call, index: str) -> Any:
        _check_query_parameters(call.options.unread)
        routing = set(call.options.unread.get("routing", "").split(","))
        routing.discard("")
        change = await self._start_in_place(call, index, is_deletion=True)
        searches = self._runner.searches
        if searches.exact_deletions:
            try:
                await searches.check_expansions(change.scroll)
            except FAILURES:
                searches.remote.release(change.scroll.remote_ids())
                raise
        for cursor in change.scroll.cursors:
            settings = cursor.mapping.settings
            routes_differently = int(settings["number_of_shards"]) > 1 and not is_third_format(settings)
            if routing and routes_differently:
                change.routing[cursor.plan.index] = routing
        return await self._changes.respond(change)

    async def update_by_query(self, call: Call, index: str) -> Any:
        change = await self._start_in_place(call, index, is_deletion=False)
        return await self._changes.respond(change)

    async def _start_in_place(self, call: Call, index: str, *, is_deletion: bool) -> ScrolledChange:
        """Returns a change that deletes or rewrites the matches of a snapshot, unless they have changed since."""
        _rename_size(call.options)
        body = Options("request", search_body(call))
        limits = _parse_limits(call, body)
        query = body.get("query")
        if is_deletion:
            if query is None:
                raise SearchError(INVALID, "query is missing")
            body.unread.pop("_source", None)  # It has no effect. The high-level Java client sends it.
        # As in OpenSearch, `size` in the body is the size of a batch.
        batch_size = body.integer("size", BATCH_DOCUMENTS, lowest=1)
        batch_size = call.options.integer("scroll_size", batch_size, lowest=1)
        body.finish("timeout", "max_docs")
        request = _PAGE | {"query": query, "size": min(batch_size, BATCH_DOCUMENTS), "_source": not is_deletion}
        # The writes would check each index only after changing others, and cannot apply the denial of an alias.
        reader = WritingCaller(call.caller)
        scroll, page = await self._search(call, reader, index, request, BATCH_BYTES, is_deletion=is_deletion)
        verb = "delete" if is_deletion else "update"
        task = _new_task(call, f"{verb}/byquery", f"{verb}-by-query [{index}]", page, limits)
        to_operation = partial(_write_in_place, "delete" if is_deletion else "index", scroll.index_ids)
        hits = page["hits"]["hits"]
        return ScrolledChange(call, reader, task, scroll, hits, to_operation, limits.proceeds_after_conflict)

    async def reindex(self, call: Call) -> Any:
        body = Options("reindex", call.json(), ILLEGAL_ARGUMENT)
        _rename_size(body)
        limits = _parse_limits(call, body)
        if limits.max_docs == 0:
            raise SearchError(INVALID, "[max_docs] must be positive")
        destination = _Destination(body.required("dest"), call.flag("require_alias"))
        source = Options("source", body.required("source"), ILLEGAL_ARGUMENT)
        body.finish("max_docs")
        names = source.texts("index")
        if not names or "" in names or not destination.index:
            raise SearchError(INVALID, "[source] and [dest] require an [index]")
        expression = ",".join(names)
        page_bytes_max = 0 if "sort" in source.unread else BATCH_BYTES  # Shortened pages are not in order.
        request = _source_request(source)

        catalog = await self._catalog.read()
        existing = catalog.single(destination.index, call.caller, "write")
        written_name = existing.name if existing else destination.index
        scroll, page = await self._search(call, call.caller, expression, request, page_bytes_max)
        if written_name in scroll.index_ids:
            raise SearchError(INVALID, f"reindex cannot write into an index its reading from [{written_name}]")
        task = _new_task(call, "reindex", f"reindex from [{expression}] to [{destination.index}]", page, limits)
        hits = page["hits"]["hits"]
        change = ScrolledChange(
            call, call.caller, task, scroll, hits, destination.write, limits.proceeds_after_conflict
        )
        return await self._changes.respond(change)

    async def _search(
        self, call: Call, reader: Caller, index: str, body: Any, page_bytes_max: int, *, is_deletion: bool = False
    ) -> tuple[Scroll, dict[str, Any]]:
        self._memory.require_room_for_context(self._changes.running_count)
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


class _Destination:
    """The `dest` of a `_reindex` request."""

    def __init__(self, value: Any, requires_alias: bool) -> None:
        options = Options("dest", value, ILLEGAL_ARGUMENT)
        self.index = options.text("index")
        self._requires_alias = requires_alias
        self._action = options.choice("op_type", ("index", "create"), "index")
        self._version_type = options.choice("version_type", VERSION_TYPES, "internal")
        self._routing = options.text("routing", "keep")
        options.choice("pipeline", ("_none",), "_none")
        options.finish()
        if self._action == "create" and self._version_type != "internal":
            raise SearchError(INVALID, CREATE_WITH_VERSION)
        is_new_value = self._routing.startswith("=") and len(self._routing.encode()) <= ID_BYTES_MAX
        if self._routing not in ("keep", "discard") and not is_new_value:
            raise SearchError(INVALID, "routing must be unset, [keep], [discard] or [=<some new value>]")

    def write(self, match: Match) -> Operation:
        """Returns the operation that copies a match."""
        write = Write(match.id, bytes(match.source), self._routing_of(match), must_create=self._action == "create")
        if self._version_type != "internal":
            write.external_version = match.version
            write.allows_equal_version = self._version_type == "external_gte"
        return Operation(self._action, self.index, write, requires_alias=self._requires_alias)

    def _routing_of(self, match: Match) -> str | None:
        if self._routing == "keep":
            return match.routing
        if self._routing == "discard":
            return None
        return self._routing.removeprefix("=") or None


def _write_in_place(action: str, index_ids: dict[str, int], match: Match) -> Operation:
    """Returns a write that requires this version of the document, in the index that was searched."""
    write = Write(match.id, bytes(match.source), match.routing, if_sequence=match.seq_no + 1)
    return Operation(action, match.index, write, index_id=index_ids[match.index])


def _source_request(source: Options) -> dict[str, Any]:
    """Returns the search body for the `source` of a `_reindex` request."""
    batch_size = min(source.integer("size", BATCH_DOCUMENTS, lowest=1), BATCH_DOCUMENTS)
    request: dict[str, Any] = _PAGE | {"version": True, "size": batch_size}
    for key in ("query", "_source", "sort", "slice"):
        if key in source.unread:
            request[key] = source.required(key)
    source.finish()
    if request.get("_source") in (False, "false"):
        raise SearchError(INVALID, "_source:false is not supported in this context")
    return request


def _check_query_parameters(parameters: dict[str, Any]) -> None:
    """Rejects the URL parameters that would restrict a deletion, but that a search ignores."""
    if "q" in parameters:
        if parameters.get("df") == "":  # A search would use all fields instead.
            raise SearchError(ILLEGAL_ARGUMENT, "the parameter [df] must not be empty")
        return
    for key in ("df", "default_operator", "analyzer"):
        value = parameters.get(key, "")
        is_default = key == "default_operator" and value.lower() == "or"
        if value and not is_default:
            raise SearchError(ILLEGAL_ARGUMENT, f"the parameter [{key}] requires the parameter [q]")


def _rename_size(options: Options) -> None:
    """Renames `size` to `max_docs`. Raises SearchError if both are present and differ."""
    size = options.get("size")
    if size is None:
        return
    max_docs = options.unread.setdefault("max_docs", size)
    if max_docs != size:
        raise SearchError(ILLEGAL_ARGUMENT, "[max_docs] and its former name [size] have different values")


def _parse_limits(call: Call, body: Options) -> _Limits:
    """Reads `max_docs` and `conflicts`, each of which can be in the URL and in the body."""
    in_url = str(call.options.unread.get("max_docs", 0))
    if not in_url.removeprefix("+").isdecimal():
        raise SearchError(ILLEGAL_ARGUMENT, "the parameter [max_docs] must be a non-negative integer")
    values = set()
    for options in (body, call.options):
        if options.unread.get("max_docs") is not None:
            values.add(options.integer("max_docs", 0))
    if len(values) > 1:
        raise SearchError(ILLEGAL_ARGUMENT, "[max_docs] has different values in the URL and in the body")
    max_docs = values.pop() if values else _ALL_DOCUMENTS
    if "script" in body.unread:
        raise unsupported("[script]")
    choices = ("abort", "proceed")
    conflicts = body.choice("conflicts", choices, "abort")
    conflicts = call.options.choice("conflicts", choices, conflicts)
    return _Limits(max_docs, proceeds_after_conflict=conflicts == "proceed")


def _new_task(call: Call, action: str, description: str, page: dict[str, Any], limits: _Limits) -> Task:
    status = {"total": min(limits.max_docs, page["hits"]["total"]["value"]), "updated": 0}
    if action == "reindex":
        status["created"] = 0
    status |= {"deleted": 0, "batches": 0, "version_conflicts": 0, **_UNTHROTTLED}
    return Task(call.caller.user, f"indices:data/write/{action}", description[:QUOTED_LENGTH_MAX], status)
