"""The search APIs: `_search`, `_msearch`, `_count` and scrolls."""

import asyncio
from typing import Any

import msgspec

from runtime.pacing import CooperativeYielder
from services.search.api.integer_totals import AS_INTEGER, encoded_with_integer_totals, track_all
from services.search.api.rest import INVALID, Call, RestApi, decode_object
from services.search.api.search_options import QUERY_PARAMETERS, search_body
from services.search.api.search_runner import SearchRunner
from services.search.api.url_parameters import EXPANSION_OPTIONS, HINTS
from services.search.coordinator.contexts import SCROLLS_MAX
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.execution.hits import HITS_BYTES_MAX
from services.search.options import Options
from services.search.peers import ALL
from services.search.store.documents import FAILURES, UNAVAILABLE, to_search_error

MSEARCH_ITEMS_MAX = 1000
_MATCH_PARAMETERS = f"{QUERY_PARAMETERS} analyzer lenient terminate_after"
_SEARCH_PARAMETERS = (
    f"{_MATCH_PARAMETERS} {AS_INTEGER} docvalue_fields explain from include_named_queries_score scroll "
    "seq_no_primary_term size sort stored_fields suggest_field suggest_mode suggest_size suggest_text track_scores "
    "track_total_hits typed_keys version"
)
_SCROLL_PATHS = "/_search/scroll /_search/scroll/{name}"


class SearchApi:
    """Converts search requests to calls of the coordinator."""

    def __init__(self, rest: RestApi, runner: SearchRunner) -> None:
        self._runner = runner
        self._memory = rest.memory
        self._scrolls = runner.searches.scrolls
        add = rest.add_operation
        add("search", "GET POST", "/_search /{index}/_search", self.search, _SEARCH_PARAMETERS)
        add("msearch", "GET POST", "/_msearch /{index}/_msearch", self.msearch, f"typed_keys {AS_INTEGER}")
        add("count", "GET POST", "/_count /{index}/_count", self.count, f"{_MATCH_PARAMETERS} min_score")
        add("scroll", "GET POST", _SCROLL_PATHS, self.scroll, f"scroll scroll_id {AS_INTEGER}")
        add("clear_scroll", "DELETE", _SCROLL_PATHS, self.clear_scroll, "scroll_id", is_write=False)

    async def search(self, call: Call, index: str = "") -> Any:
        options = call.options
        if options.unread:
            _check_tuning_parameters(options)
        body = search_body(call)
        if keep_alive := options.unread.pop("scroll", None):
            return await self._open_scroll(call, index, body, keep_alive)
        _, page = await self._runner.start(call, index, body, options)
        return page

    async def _open_scroll(self, call: Call, index: str, body: dict[str, Any], keep_alive: str) -> Any:
        if call.flag("request_cache") and body.get("size") not in (0, "0"):  # An empty page has its own error.
            raise SearchError(INVALID, "[request_cache] cannot be used in a scroll context")
        self._memory.require_room_for_context(len(self._scrolls))
        call.is_repeatable = False
        lifetime_s = await self._runner.keep_alive_s(keep_alive)
        body["track_total_hits"] = True
        scroll, page = await self._runner.start(call, index, body, call.options, is_scroll=True)
        scroll.request_bytes = call.input_size.used_bytes
        scroll_id = self._scrolls.keep(scroll, call.caller.user, lifetime_s)
        return {"_scroll_id": scroll_id, **page}

    async def count(self, call: Call, index: str = "") -> Any:
        body = search_body(call) | {"size": 0, "track_total_hits": True}
        _, page = await self._runner.start(call, index, body, call.options, is_count=True)
        response = {"count": page["hits"]["total"]["value"]}
        if "terminated_early" in page:
            response["terminated_early"] = page["terminated_early"]
        response["_shards"] = page["_shards"]
        return response

    async def msearch(self, call: Call, index: str = "") -> Any:
        # With too many items, the unsplit rest makes the number of lines odd.
        lines = call.body.rstrip().split(b"\n", 2 * MSEARCH_ITEMS_MAX)
        if len(lines) % 2:
            raise SearchError(INVALID, f"_msearch requires 1 to {MSEARCH_ITEMS_MAX} pairs of header and body")
        headers = lines[::2]
        bodies = lines[1::2]
        if call.flag(AS_INTEGER):
            await _require_exact_totals(bodies)
        responses = []
        unavailable: SearchError | None = None
        yielder = CooperativeYielder()
        request_bytes = call.input_size.used_bytes
        for header, body in zip(headers, bodies, strict=True):
            await yielder.record_work(len(header) + len(body))  # An invalid item awaits nothing else.
            options = Options("header", decode_object(header.strip() or b"{}"))
            names = ",".join(options.texts("index") + options.texts("indices"))
            options.finish("routing", "allow_partial_search_results", *EXPANSION_OPTIONS, *HINTS)
            if unavailable is None:
                page = await self._search_item(call, names or index, body, options)
                unavailable = _unavailability(page)
            else:
                page = unavailable.body()
            encoded = msgspec.json.encode(page)
            responses.append(msgspec.Raw(encoded))
            del page  # Only the encoded copy is counted.
            call.input_size.used_bytes = request_bytes
            call.size.add(len(encoded))
            if call.size.used_bytes > HITS_BYTES_MAX:
                raise SearchError(ILLEGAL_ARGUMENT, f"the responses are larger than {HITS_BYTES_MAX} bytes")
        return {"took": call.elapsed_ms(), "responses": responses}

    async def _search_item(self, call: Call, index: str, body: bytes, options: Options) -> dict[str, Any]:
        """Returns the response or the error of one `_msearch` item."""
        try:
            _, page = await self._runner.start(call, index, call.decode(body), options)
        except FAILURES as error:
            page = to_search_error(error).body()
            call.failure = call.failure or page["error"]
        else:
            page["status"] = 200
        return page

    async def scroll(self, call: Call, name: str = "") -> Any:
        options = _scroll_options(call, name)
        lifetime_s = None
        if keep_alive := options.text("scroll", ""):
            lifetime_s = await self._runner.keep_alive_s(keep_alive)
        scroll_id = options.text("scroll_id")
        if scroll_id == ALL:
            raise SearchError(ILLEGAL_ARGUMENT, "Cannot parse scroll id")
        call.is_repeatable = False
        page = await self._scrolls.next_page(scroll_id, call.caller, lifetime_s)
        return encoded_with_integer_totals(page) if call.flag(AS_INTEGER) else msgspec.Raw(page)

    async def clear_scroll(self, call: Call, name: str = "") -> Any:
        id_lists = _scroll_options(call, name).texts("scroll_id")
        ids = set(",".join(id_lists).split(","))
        ids.discard("")
        if not 0 < len(ids) <= SCROLLS_MAX:
            raise SearchError(INVALID, f"[scroll_id] requires 1 to {SCROLLS_MAX} IDs")
        clearings = [self._scrolls.clear(scroll_id, call.caller.user) for scroll_id in sorted(ids)]
        freed = sum(await asyncio.gather(*clearings))
        if not freed and ALL not in ids:
            call.status = 404
        return {"succeeded": True, "num_freed": freed}


def _check_tuning_parameters(options: Options) -> None:
    """Validates two parameters as OpenSearch does, although they have no effect."""
    if options.integer("batched_reduce_size", 2) < 2:
        raise SearchError(ILLEGAL_ARGUMENT, "batchedReduceSize must be >= 2")
    if options.integer("pre_filter_shard_size", 1) < 1:
        raise SearchError(ILLEGAL_ARGUMENT, "preFilterShardSize must be >= 1")


async def _require_exact_totals(bodies: list[bytes]) -> None:
    """Raises SearchError if an item's total could be a lower bound. As in OpenSearch, this fails the whole request."""
    for body in bodies:
        if b"track_total_hits" in body:
            track_all(decode_object(body))
            await asyncio.sleep(0)


def _unavailability(response: dict[str, Any]) -> SearchError | None:
    """Returns the error for the remaining searches of a request if one could not reach a quorum."""
    if error := response.get("error"):
        causes = [error]
        shard_failures = error.get("failed_shards", ())
    else:
        causes = []
        shard_failures = response["_shards"].get("failures", ())
    causes += [failure["reason"] for failure in shard_failures]
    for cause in causes:
        if cause["type"] == UNAVAILABLE:
            return SearchError(UNAVAILABLE, f"an earlier search failed: {cause['reason']}", 503)
    return None


def _scroll_options(call: Call, scroll_id: str) -> Options:
    """Returns the options of a scroll request. Those in the body override those in the URL."""
    body = call.json()
    Options("scroll", body).finish("scroll", "scroll_id")
    options = Options("scroll", call.options.unread)
    if scroll_id:
        options.unread["scroll_id"] = scroll_id
    options.unread.update(body)
    return options
