"""The search APIs: `_search`, `_msearch`, `_count`, scrolls, and deletes and updates by query."""

import asyncio
from typing import Any

import msgspec
from msgspec.structs import replace

from cluster.pipeline import AccessDenied
from services.search.api.documents import INVALID, SOURCE_PARAMETERS, source_filter
from services.search.api.integer_totals import AS_INTEGER, encoded_with_integer_totals, track_all, use_integer_totals
from services.search.api.rest import (
    EXPANSION_OPTIONS,
    EXPANSION_PARAMETERS,
    HINTS,
    Call,
    RestApi,
    decode_object,
    parse_seconds,
)
from services.search.catalog import Expansion, require_open
from services.search.documents import CONFLICT, FAILURES, UNAVAILABLE, DocumentStore, Operation, to_search_error
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.execution.hits import HITS_BYTES_MAX
from services.search.mapping.settings import SHARDS_MAX
from services.search.options import Options, as_text
from services.search.permissions import WritingCaller, require_scroll
from services.search.records import Write
from services.search.searches import KEEP_ALIVE_S_MAX, SCROLLS_MAX, Scroll, ScrollRequest, Searches, ShardSelection

MSEARCH_ITEMS_MAX = 1000
INLINE_BODY_BYTES_MAX = 4096
BATCH_DOCUMENTS, BATCH_BYTES = 1000, 16 << 20
"""The limits of one batch of a deletion or an update by query."""
_SEARCH = Expansion()
_CHANGE = Expansion(states=("open",), is_strict=True)
_CHANGE_HINTS = (
    "batched_reduce_size cancel_after_time_interval ccs_minimize_roundtrips max_concurrent_shard_requests "
    "pre_filter_shard_size request_cache requests_per_second scroll search_timeout search_type slices stats"
)
"""The URL parameters that only tune a deletion or an update by query. They have no effect."""
_NODE_PREFERENCES = ("_local", "_only_local", "_prefer_nodes", "_primary", "_primary_first", "_replica_first")


class _Match(msgspec.Struct, rename=lambda name: f"_{name}"):
    """A hit to delete or rewrite. The source is not decoded, because that would round its numbers."""

    index: str
    id: str
    seq_no: int
    routing: str | None = None
    source: msgspec.Raw = msgspec.Raw()

    def operation(self, action: str, index_ids: dict[str, int]) -> Operation:
        """Returns a write that requires this version of the document, in the index that was searched."""
        write = Write(self.id, bytes(self.source), self.routing, if_sequence=self.seq_no + 1)
        return Operation(action, self.index, write, index_id=index_ids[self.index])


def _body(call: Call) -> dict[str, Any]:
    """Returns the search body with the URL parameters merged into it."""
    body, options = call.json(), call.options
    if HINTS.issuperset(options.unread):
        return body
    body |= {key: options.text(key) for key in ("size", "from", "timeout") if key in options.unread}
    body |= {key: call.flag(key) for key in ("version", "seq_no_primary_term", "explain") if key in options.unread}
    body |= {key: call.names(key) for key in ("stored_fields", "docvalue_fields") if key in options.unread}
    if total := options.text("track_total_hits", ""):
        body["track_total_hits"] = {"true": True, "false": False}.get(total, total)
    if sort := [each.partition(":") for each in call.names("sort")]:
        body["sort"] = [{name: order} if order else name for name, _, order in sort]
    overrides_body = "_source" in options.unread and ("_source" in body or "stored_fields" in body)
    if (selection := source_filter(call)) is not True or overrides_body:
        body["_source"] = selection
    if "q" in options.unread:
        query = {key: options.get(key) for key in ("default_operator", "analyze_wildcard", "lenient")}
        body["query"] = {
            "query_string": query | {"query": options.get("q"), "default_field": options.get("df") or None}
        }
    return body


def _shard_selection(options: Options, *, is_strict: bool) -> ShardSelection:
    """Reads `routing` and `preference`. A preference for nodes has no effect, because every node has every shard."""
    has_routing, preference = "routing" in options.unread, options.text("preference", "")
    routing = [*filter(None, options.text("routing", "").split(","))]
    if is_strict and has_routing and not routing:  # A search would use all shards instead.
        raise SearchError(ILLEGAL_ARGUMENT, "the parameter [routing] must not be empty")
    numbers = []
    if preference.startswith("_shards:"):
        listed, _, preference = preference.removeprefix("_shards:").partition("|")
        for each in listed.split(",", SHARDS_MAX):
            if not (each.isdecimal() and len(each) < 10):
                raise options.error(f"option [preference] requires 1 to {SHARDS_MAX} shard numbers after [_shards:]")
            numbers.append(int(each))
    if is_strict and preference.startswith("_") and preference.partition(":")[0] not in _NODE_PREFERENCES:
        raise unsupported(f"the preference [{preference}]")
    return ShardSelection(routing, numbers)


def _keep_alive_s(text: str) -> float:
    if not 0 < (seconds := parse_seconds(text)) <= KEEP_ALIVE_S_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"[scroll] must be positive and at most {KEEP_ALIVE_S_MAX} seconds")
    return seconds


def _unavailability(response: dict[str, Any]) -> SearchError | None:
    """Returns the error for the remaining searches of a request if one could not reach a quorum."""
    if error := response.get("error"):
        causes = [error, *(each["reason"] for each in error.get("failed_shards", ()))]
    else:
        causes = [each["reason"] for each in response["_shards"].get("failures", ())]
    for cause in causes:
        if cause["type"] == UNAVAILABLE:
            return SearchError(UNAVAILABLE, f"an earlier search failed: {cause['reason']}", 503)
    return None


class SearchApi:
    """Converts search requests to calls of the coordinator."""

    def __init__(self, rest: RestApi, documents: DocumentStore, searches: Searches) -> None:
        self._documents = documents
        self._searches = searches
        query = f"{SOURCE_PARAMETERS} q df analyze_wildcard default_operator allow_partial_search_results"
        hits = "from size sort docvalue_fields stored_fields explain seq_no_primary_term version track_total_hits"
        hits += f" {AS_INTEGER}"
        rest.add_operation(
            "search", "GET POST", "/_search /{index}/_search", self.search, f"{query} {hits} scroll typed_keys"
        )
        rest.add_operation(
            "msearch", "GET POST", "/_msearch /{index}/_msearch", self.msearch, f"typed_keys {AS_INTEGER}"
        )
        rest.add_operation("count", "GET POST", "/_count /{index}/_count", self.count, query)
        rest.add_operation(
            "scroll",
            "GET POST",
            "/_search/scroll /_search/scroll/{name}",
            self.scroll,
            f"scroll scroll_id {AS_INTEGER}",
        )
        rest.add_operation(
            "clear_scroll",
            "DELETE",
            "/_search/scroll /_search/scroll/{name}",
            self.clear_scroll,
            "scroll_id",
            is_write=False,
        )
        change = f"{query} {EXPANSION_PARAMETERS} conflicts max_docs preference refresh scroll_size wait_for_completion"
        change += f" {_CHANGE_HINTS}"
        rest.add_operation("delete_by_query", "POST", "/{index}/_delete_by_query", self.delete_by_query, change)
        rest.add_operation("update_by_query", "POST", "/{index}/_update_by_query", self.update_by_query, change)

    async def _start(
        self,
        call: Call,
        index: str,
        body: Any,
        options: Options,
        default: Expansion = _SEARCH,
        *,
        is_scroll: bool = False,
        is_count: bool = False,
        page_bytes_max: int = 0,
    ) -> tuple[Scroll, Any]:
        if as_integer := call.flag(AS_INTEGER):
            body = track_all(body)
        catalog, joined = await self._searches.rounds.join(index)
        expansion = call.expansion(default, None if options is call.options else options.unread)
        targets = catalog.resolve(index, call.caller, "read", expansion)
        if closed := [each.entry for each in targets if each.entry.is_closed]:
            for entry in closed:
                if (expansion.is_strict or entry.name in index.split(",")) and not expansion.ignore_missing:
                    require_open(entry)
            targets = [each for each in targets if not each.entry.is_closed]
        shards = _shard_selection(options, is_strict=expansion.is_strict)
        is_large = len(call.body) * len(targets) > INLINE_BODY_BYTES_MAX
        search = await self._searches.prepare(targets, body, shards, is_large=is_large, is_strict=expansion.is_strict)
        if is_scroll and (search.plan.page.start or not search.plan.page.size):
            raise SearchError(INVALID, "a scroll cannot have [from] or a [size] of 0")
        if is_scroll:
            search.index_ids = {each.entry.name: each.entry.id for each in targets}
            aliases = {alias for each in targets for alias in each.entry.aliases}
            search.aliases = sorted(aliases.intersection(index.split(",")))
        if page_bytes_max:
            search.limit_pages(page_bytes_max)
        timeout_s = self._searches.timeout_s
        if has_timeout := body.get("timeout") not in (None, -1, "-1"):
            timeout_s = min(timeout_s, parse_seconds(as_text(body["timeout"])))
        if call.faults is not None:
            call.faults.indexes = {each.entry.name: each.entry for each in targets}
            call.faults.has_timeout = has_timeout and not is_scroll and not is_count
        page = await self._searches.first_page(
            search,
            joined,
            timeout_s,
            is_scroll=is_scroll,
            typed_keys=call.flag("typed_keys"),
            partial_results=options.flag("allow_partial_search_results", True),
            faults=call.faults,
        )
        if failures := page["_shards"].get("failures"):
            call.failure = call.failure or failures[0]["reason"]
        if as_integer:
            use_integer_totals(page)
        return search, {"took": call.elapsed_ms(), **page}

    async def search(self, call: Call, index: str = "") -> Any:
        body = _body(call)
        if not (keep_alive := call.options.text("scroll", "")):
            return (await self._start(call, index, body, call.options))[1]
        seconds = _keep_alive_s(keep_alive)
        scroll, page = await self._start(call, index, body | {"track_total_hits": True}, call.options, is_scroll=True)
        return {"_scroll_id": self._searches.keep(scroll, call.caller.user, seconds), **page}

    async def count(self, call: Call, index: str = "") -> Any:
        body = _body(call) | {"size": 0, "track_total_hits": True}
        _, page = await self._start(call, index, body, call.options, is_count=True)
        return {"count": page["hits"]["total"]["value"], "_shards": page["_shards"]}

    async def msearch(self, call: Call, index: str = "") -> Any:
        lines, responses, size = call.body.rstrip().split(b"\n", 2 * MSEARCH_ITEMS_MAX), [], 0
        if len(lines) % 2:
            raise SearchError(INVALID, f"_msearch requires 1 to {MSEARCH_ITEMS_MAX} pairs of header and body")
        if call.flag(AS_INTEGER):  # As in OpenSearch, this error fails the whole request.
            for body in lines[1::2]:
                if b"track_total_hits" in body:
                    track_all(decode_object(body))
        unavailable: SearchError | None = None
        for header, body in zip(lines[::2], lines[1::2], strict=True):
            options = Options("header", decode_object(header.strip() or b"{}"))
            names = ",".join(options.texts("index") + options.texts("indices"))
            options.finish("routing", "allow_partial_search_results", *EXPANSION_OPTIONS, *HINTS)
            if unavailable is not None:
                page = unavailable.body()
            else:
                try:
                    _, page = await self._start(call, names or index, decode_object(body), options)
                    page["status"] = 200
                except FAILURES as error:
                    page = to_search_error(error).body()
                    call.failure = call.failure or page["error"]
                unavailable = _unavailability(page)
            responses.append(encoded := msgspec.Raw(msgspec.json.encode(page)))
            if (size := size + len(encoded)) > HITS_BYTES_MAX:
                raise SearchError(ILLEGAL_ARGUMENT, f"the responses are larger than {HITS_BYTES_MAX} bytes")
        return {"took": call.elapsed_ms(), "responses": responses}

    async def scroll(self, call: Call, name: str = "") -> Any:
        options = Options("scroll", call.options.unread | call.json())
        seconds = _keep_alive_s(text) if (text := options.text("scroll", "")) else None
        if (name := name or options.text("scroll_id")) == "_all":
            raise SearchError(ILLEGAL_ARGUMENT, "Cannot parse scroll id")
        page = await self._searches.scroll(ScrollRequest(name, call.caller.user, seconds), call.caller)
        return encoded_with_integer_totals(page) if call.flag(AS_INTEGER) else msgspec.Raw(page)

    async def clear_scroll(self, call: Call, name: str = "") -> Any:
        names = name.split(",") if name else Options("scroll", call.options.unread | call.json()).texts("scroll_id")
        requests = [ScrollRequest(each, call.caller.user, clear=True) for each in dict.fromkeys(names[:SCROLLS_MAX])]
        freed = sum(map(int, await asyncio.gather(*(self._searches.scroll(each, call.caller) for each in requests))))
        call.status = 200 if freed or "_all" in names else 404
        return {"succeeded": True, "num_freed": freed}

    async def delete_by_query(self, call: Call, index: str) -> Any:
        return await self._change_matches(call, index, "delete")

    async def update_by_query(self, call: Call, index: str) -> Any:
        return await self._change_matches(call, index, "index")

    async def _change_matches(self, call: Call, index: str, action: str) -> Any:
        """Deletes or rewrites the matches of a snapshot, unless they have changed since."""
        call.options.choice("wait_for_completion", ("true",), "true")
        if call.options.unread.get("df") == "":  # A search would use all fields instead.
            raise SearchError(ILLEGAL_ARGUMENT, "the parameter [df] must not be empty")
        body = Options("request", _body(call))
        for key in ("df", "default_operator"):
            if key in call.options.unread:
                raise SearchError(ILLEGAL_ARGUMENT, f"the parameter [{key}] requires the parameter [q]")
        limits = {
            each.integer("max_docs", 0) for each in (body, call.options) if each.unread.get("max_docs") is not None
        }
        if len(limits) > 1:
            raise SearchError(ILLEGAL_ARGUMENT, "[max_docs] has different values in the URL and in the body")
        remaining = min(limits, default=2**31 - 1)
        conflicts = ("abort", "proceed")
        proceeds = (
            call.options.choice("conflicts", conflicts, body.choice("conflicts", conflicts, "abort")) == "proceed"
        )
        if body.unread.get("query") is None and (action == "delete" or "query" in body.unread):
            raise SearchError(INVALID, "query is missing")
        size = min(call.options.integer("scroll_size", BATCH_DOCUMENTS, 1), BATCH_DOCUMENTS)
        request = {"query": body.get("query"), "size": size, "_source": action != "delete", "sort": ["_doc"]}
        body.finish("timeout", "max_docs")
        call.options.unread["allow_partial_search_results"] = False
        request |= {"seq_no_primary_term": True, "track_total_hits": True}
        # The writes would check each index only after changing others, and cannot apply the denial of an alias.
        search = replace(call, caller=WritingCaller(call.caller))
        scroll, page = await self._start(
            search, index, request, call.options, _CHANGE, is_scroll=True, page_bytes_max=BATCH_BYTES
        )
        counts = {
            "total": min(remaining, page["hits"]["total"]["value"]),
            "updated": 0,
            "deleted": 0,
            "batches": 0,
            "version_conflicts": 0,
        }
        failures: list[Any] = []
        while hits := page["hits"]["hits"][:remaining]:
            operations = [msgspec.json.decode(each, type=_Match).operation(action, scroll.index_ids) for each in hits]
            try:
                require_scroll(search.caller, scroll.index_ids, scroll.aliases)
            except AccessDenied as denial:
                for each in operations:
                    each.error = to_search_error(denial)
            else:
                await self._documents.execute(operations, call.caller, refresh=call.flag("refresh"))
            counts["batches"] += 1
            for each in operations:
                if each.error is None:
                    counts["deleted" if action == "delete" else "updated"] += 1
                    continue
                call.failure = each.error.cause()
                counts["version_conflicts"] += each.error.error_type == CONFLICT
                if each.error.error_type != CONFLICT or not proceeds:
                    call.status = each.error.status
                    failures.append(
                        {"index": each.index, "id": each.write.id, "cause": each.error.cause(), "status": call.status}
                    )
            if failures or not (remaining := remaining - len(hits)):
                break
            page = await self._searches.next_page(scroll)
        return {"took": call.elapsed_ms(), "timed_out": False, **counts, "noops": 0, "failures": failures}
