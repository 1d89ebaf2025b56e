"""The search APIs: `_search`, `_msearch`, `_count` and scrolls."""

import asyncio
from typing import Any

import msgspec

from runtime.pacing import CooperativeYielder
from services.search.api.integer_totals import AS_INTEGER, encoded_with_integer_totals, track_all
from services.search.api.rest import (
    EXPANSION_OPTIONS,
    HINTS,
    Call,
    RestApi,
    decode_object,
)
from services.search.api.search_options import QUERY_PARAMETERS, search_body
from services.search.api.search_runner import SearchRunner
from services.search.api.source_option import INVALID
from services.search.coordinator.contexts import SCROLLS_MAX
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.execution.hits import HITS_BYTES_MAX
from services.search.options import Options
from services.search.peers import ALL
from services.search.store.documents import FAILURES, UNAVAILABLE, to_search_error

MSEARCH_ITEMS_MAX = 1000
_TUNING_MINIMUMS = {"batched_reduce_size": ("batchedReduceSize", 2), "pre_filter_shard_size": ("preFilterShardSize", 1)}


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


def _scroll_options(call: Call, scroll_id: str) -> Options:
    """Returns the options of a scroll request. Those in the body override those in the URL."""
    Options("scroll", body := call.json()).finish("scroll", "scroll_id")
    return Options("scroll", call.options.unread | ({"scroll_id": scroll_id} if scroll_id else {}) | body)


class SearchApi:
    """Converts search requests to calls of the coordinator."""

    def __init__(self, rest: RestApi, runner: SearchRunner) -> None:
        self._runner = runner
        self._memory = rest.memory
        self._scrolls = runner.searches.scrolls
        query = f"{QUERY_PARAMETERS} analyzer lenient terminate_after"
        hits = "from size sort docvalue_fields stored_fields explain seq_no_primary_term version track_total_hits"
        hits += f" track_scores include_named_queries_score {AS_INTEGER}"
        hits += " suggest_field suggest_mode suggest_size suggest_text"
        rest.add_operation(
            "search", "GET POST", "/_search /{index}/_search", self.search, f"{query} {hits} scroll typed_keys"
        )
        rest.add_operation(
            "msearch", "GET POST", "/_msearch /{index}/_msearch", self.msearch, f"typed_keys {AS_INTEGER}"
        )
        rest.add_operation("count", "GET POST", "/_count /{index}/_count", self.count, f"{query} min_score")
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

    async def search(self, call: Call, index: str = "") -> Any:
        for key, (name, lowest) in _TUNING_MINIMUMS.items():
            if key in call.options.unread and call.options.integer(key, lowest) < lowest:
                raise SearchError(ILLEGAL_ARGUMENT, f"{name} must be >= {lowest}")
        body = search_body(call)
        if not (keep_alive := call.options.text("scroll", "")):
            return (await self._runner.start(call, index, body, call.options))[1]
        if call.flag("request_cache") and body.get("size") not in (0, "0"):  # An empty page has its own error.
            raise SearchError(INVALID, "[request_cache] cannot be used in a scroll context")
        self._memory.require_room_for_context(len(self._runner.searches.scrolls))
        call.is_repeatable = False
        seconds = await self._runner.keep_alive_s(keep_alive)
        scroll, page = await self._runner.start(
            call, index, body | {"track_total_hits": True}, call.options, is_scroll=True
        )
        scroll.request_bytes = call.input_size.used_bytes
        return {"_scroll_id": self._scrolls.keep(scroll, call.caller.user, seconds), **page}

    async def count(self, call: Call, index: str = "") -> Any:
        body = search_body(call) | {"size": 0, "track_total_hits": True}
        _, page = await self._runner.start(call, index, body, call.options, is_count=True)
        counted = {"count": page["hits"]["total"]["value"]}
        return counted | {key: page[key] for key in ("terminated_early", "_shards") if key in page}

    async def msearch(self, call: Call, index: str = "") -> Any:
        lines = call.body.rstrip().split(b"\n", 2 * MSEARCH_ITEMS_MAX)
        responses = []
        if len(lines) % 2:
            raise SearchError(INVALID, f"_msearch requires 1 to {MSEARCH_ITEMS_MAX} pairs of header and body")
        if call.flag(AS_INTEGER):  # As in OpenSearch, this error fails the whole request.
            for body in lines[1::2]:
                if b"track_total_hits" in body:
                    track_all(decode_object(body))
                    await asyncio.sleep(0)
        unavailable: SearchError | None = None
        yielder = CooperativeYielder()
        body_bytes = call.input_size.used_bytes
        for header, body in zip(lines[::2], lines[1::2], strict=True):
            await yielder.record_work(len(header) + len(body))  # An invalid item awaits nothing else.
            options = Options("header", decode_object(header.strip() or b"{}"))
            names = ",".join(options.texts("index") + options.texts("indices"))
            options.finish("routing", "allow_partial_search_results", *EXPANSION_OPTIONS, *HINTS)
            if unavailable is not None:
                page = unavailable.body()
            else:
                try:
                    page = (await self._runner.start(call, names or index, call.decode(body), options))[1]
                    page["status"] = 200
                except FAILURES as error:
                    page = to_search_error(error).body()
                    call.failure = call.failure or page["error"]
                unavailable = _unavailability(page)
            responses.append(encoded := msgspec.Raw(msgspec.json.encode(page)))
            del page
            call.input_size.used_bytes = body_bytes
            call.size.add(len(encoded))
            if call.size.used_bytes > HITS_BYTES_MAX:
                raise SearchError(ILLEGAL_ARGUMENT, f"the responses are larger than {HITS_BYTES_MAX} bytes")
        return {"took": call.elapsed_ms(), "responses": responses}

    async def scroll(self, call: Call, name: str = "") -> Any:
        options = _scroll_options(call, name)
        seconds = await self._runner.keep_alive_s(text) if (text := options.text("scroll", "")) else None
        if (scroll_id := options.text("scroll_id")) == ALL:
            raise SearchError(ILLEGAL_ARGUMENT, "Cannot parse scroll id")
        call.is_repeatable = False
        page = await self._scrolls.next_page(scroll_id, call.caller, seconds)
        return encoded_with_integer_totals(page) if call.flag(AS_INTEGER) else msgspec.Raw(page)

    async def clear_scroll(self, call: Call, name: str = "") -> Any:
        names = {*filter(None, ",".join(_scroll_options(call, name).texts("scroll_id")).split(","))}
        if not 0 < len(names) <= SCROLLS_MAX:
            raise SearchError(INVALID, f"[scroll_id] requires 1 to {SCROLLS_MAX} IDs")
        freed = sum(await asyncio.gather(*(self._scrolls.clear(each, call.caller.user) for each in sorted(names))))
        call.status = 200 if freed or ALL in names else 404
        return {"succeeded": True, "num_freed": freed}
