"""Encodes the hits of one shard, and merges the hits of several shards."""

from collections.abc import Iterable
from functools import cache
from math import inf
from operator import attrgetter
from typing import Any

import msgspec

from services.search.engine import query as q
from services.search.engine.interface import COUNT_ALL, COUNT_NONE, Snapshot
from services.search.execution.highlighting import highlight
from services.search.execution.ranking import BY_SCORE, Ranked, rank, rank_collapsed, sort_items
from services.search.execution.rescoring import rank_rescored
from services.search.execution.returned_fields import returned_fields
from services.search.execution.source_filter import SourceFilter
from services.search.mapping.documents import Stored, decode_stored
from services.search.mapping.fields import IGNORED, NODE
from services.search.mapping.mapping import Mapping
from services.search.plan import Hit, Hits, Page
from services.search.query.sort import shown_sort_value
from services.search.result_size import ITEM_BYTES, NODE_CHECK_BYTES, ResultSize
from structures.json_values import decode_json_value

HITS_BYTES_MAX = 100 << 20
"""The maximum size of the hits of one shard, including those in aggregations."""


class _HitJson(msgspec.Struct, omit_defaults=True, gc=False):
    """A hit in a response."""

    _index: str
    _id: str | msgspec.UnsetType
    _score: float | None
    _routing: str | None = None
    _source: Any = None
    _version: int | None = None
    _seq_no: int | None = None
    _primary_term: int | None = None
    _nested: Any = None
    fields: dict[str, msgspec.Raw] | None = None
    highlight: dict[str, msgspec.Raw] | None = None
    sort: list[Any] | None = None
    _ignored: list[str] | None = None
    matched_queries: list[str] | dict[str, float] | None = None
    _explanation: dict[str, Any] | None = None
    inner_hits: dict[str, Any] | None = None


_encode = msgspec.json.Encoder().encode
_address = attrgetter("address")
_json = attrgetter("json")


def new_hits_size(parent: ResultSize) -> ResultSize:
    """Returns the counter for the hits of one shard."""
    return ResultSize("hits", HITS_BYTES_MAX, parent)


def _encode_values(pairs: Iterable[tuple[str, list[Any]]], size: ResultSize) -> dict[str, msgspec.Raw] | None:
    """Encodes the lists that are not empty. Each multi-field repeats its value, so the total is checked after each."""
    found = {}
    total = 0
    for name, values in pairs:
        if values:
            found[name] = msgspec.Raw(_encode(values))
            size.require_room(total := total + len(found[name]))
    return found or None


def _apply_options(
    hit: _HitJson,
    mapping: Mapping,
    page: Page,
    match: Ranked,
    stored: Stored,
    selection: SourceFilter | None,
    *,
    size: ResultSize,
) -> None:
    """Adds the optional parts of a hit, and filters its source."""
    document = stored.document
    if page.version:
        hit._version = document.version
    if page.seq_no:
        hit._seq_no = document.seq_no
        hit._primary_term = page.primary_term
    outermost: dict[str, Any] = {}
    level = outermost
    parent = ""
    for path, offset in stored.nested:
        level["_nested"] = {"field": path.removeprefix(parent), "offset": offset}
        level = level["_nested"]
        parent = path + "."
    hit._nested = outermost.get("_nested")
    visible = document.source if page.whole_source else mapping.visible_source(document.source, parent)
    if not page.source or visible is None:
        hit._source = None
    else:
        hit._source = selection.apply(decode_json_value(visible), parent) if selection else msgspec.Raw(visible)
    if not page.ids:
        hit._id = msgspec.UNSET
        hit._routing = None
        hit._ignored = None
    if page.explain:
        hit._explanation = {"value": match.score, "description": "the score, without its derivation", "details": []}
    if page.sort:
        hit.sort = list(map(shown_sort_value, page.sort, match.values))
    if not (page.fields or page.highlights):
        return

    @cache
    def source(is_stored: bool) -> Any:
        """Returns the decoded source. Only a stored field has the values that the mapping's `_source` omits."""
        return decode_json_value(document.source if is_stored else visible or b"{}")

    if page.fields:
        hit.fields = _encode_values(returned_fields(mapping, page, stored, source, size), size)
    if page.highlights:
        fragments = ((each.field, highlight(mapping, source, parent[:-1], each, size)) for each in page.highlights)
        hit.highlight = _encode_values(fragments, size)


def _matched_queries(snapshot: Snapshot, page: Page, nodes: list[int]) -> dict[int, dict[str, float]]:
    """Returns the names and scores of the named queries that each document matches, by its `NODE`."""
    found: dict[int, dict[str, float]] = {}
    for name, query in page.named.items():
        own = q.filtered(query, q.Terms(NODE, [*nodes]))
        if q.is_computed(query):  # The index would need a clause for each distinct score in the shard.
            hits = [(each.values[0], each.address) for each in rank(snapshot, own, Page(), len(nodes), COUNT_NONE)[1]]
        else:
            hits = snapshot.top(own, len(nodes), COUNT_NONE)[1]
        for node, (score, _) in zip(snapshot.numbers(NODE, [address for _, address in hits]), hits, strict=True):
            found.setdefault(node, {})[name] = score
    return found


def rank_page(snapshot: Snapshot, query: q.Query, page: Page, limit: int, count_max: int) -> tuple[int, list[Ranked]]:
    """Returns the number of matches, and the first `limit` matches or leaders of collapsed groups."""
    if page.rescore:
        return rank_rescored(snapshot, query, page, page.rescore, limit, count_max)
    if page.collapse is None or not limit:
        return rank(snapshot, query, page, limit, count_max)
    return rank_collapsed(snapshot, query, page, page.collapse.key, limit, count_max)[:2]


def search_inner_hits(
    snapshot: Snapshot, index: str, mapping: Mapping, page: Page, query: q.Query, size: ResultSize
) -> Hits:
    """Returns the first `from + size` matches of a query, with their exact number."""
    size.add(ITEM_BYTES)
    total, matches = rank_page(snapshot, query, page, page.start + page.size, COUNT_ALL)
    return fetch_hits(snapshot, index, mapping, page, total, matches, size)


def fetch_hits(
    snapshot: Snapshot,
    index: str,
    mapping: Mapping,
    page: Page,
    total: int,
    matches: list[Ranked],
    size: ResultSize,
    source_bytes_max: float = inf,
) -> Hits:
    """Reads and encodes the documents of the matches. It stops after the one that reaches `source_bytes_max`."""
    if not matches:
        return Hits(total, None, [])
    hits: list[Hit] = []
    has_options = page != Page(page.start, page.size) or mapping.filters_source
    uncounted_bytes = 0
    selection = SourceFilter(page.includes, page.excludes) if page.includes or page.excludes else None
    nodes = snapshot.numbers(NODE, [*map(_address, matches)]) if page.named or page.inner_hits else []
    matched = _matched_queries(snapshot, page, nodes) if nodes else {}
    for match, stored in zip(matches, map(decode_stored, snapshot.stored(map(_address, matches))), strict=True):
        document = stored.document
        hit = _HitJson(index, document.id, match.score, document.routing, msgspec.Raw(document.source))
        if IGNORED in stored.values:
            hit._ignored = stored.values[IGNORED]
        if has_options or stored.nested:
            _apply_options(hit, mapping, page, match, stored, selection, size=size)
        if nodes:
            if names := matched.get(node := nodes[len(hits)]):
                hit.matched_queries = names if page.named_scores else [*names]
            uncounted_bytes += size.used_bytes  # The inner hits count themselves.
            for each in page.inner_hits:
                query = q.filtered(each.query or q.NOTHING, q.Terms(each.link, [node]))
                inner = search_inner_hits(snapshot, index, mapping, each.page, query, size)
                hit.inner_hits = (hit.inner_hits or {}) | {
                    each.name: {"hits": merge_hits(each.page, [inner], COUNT_ALL)}
                }
            uncounted_bytes -= size.used_bytes
        uncounted_bytes += len(encoded := _encode(hit))
        if has_options or uncounted_bytes > NODE_CHECK_BYTES:
            size.add(max(0, uncounted_bytes))
            uncounted_bytes = 0
        hits.append(Hit(match.values, encoded, page.collapse and stored.values.get(page.collapse.key, [None])[0]))
        if (source_bytes_max := source_bytes_max - len(document.source)) <= 0:
            break
    size.add(uncounted_bytes)
    return Hits(total, max([match.score for match in matches if match.score is not None], default=None), hits)


def merged_order(page: Page, shards: list[Hits]) -> list[tuple[int, Hit]]:
    """Returns all hits in sort order, each with the position of its shard in `shards`, which breaks ties."""
    hits = [(number, hit) for number, shard in enumerate(shards) for hit in shard.hits]
    if len(shards) > 1:
        sort_items(hits, page.sort or [BY_SCORE], lambda pair: pair[1].values)
        if page.collapse is not None:
            firsts: dict[Any, tuple[int, Hit]] = {}
            for pair in hits:
                firsts.setdefault(pair[1].group, pair)
            return list(firsts.values())
    return hits


def merge_hits(page: Page, shards: list[Hits], total_max: int | None) -> dict[str, Any]:
    """Returns the `hits` object of a response. It contains `msgspec.Raw` values, so encode it with msgspec."""
    total = 0
    max_score = None
    for shard in shards:
        total += shard.total
        if shard.max_score is not None and (max_score is None or shard.max_score > max_score):
            max_score = shard.max_score
    result: dict[str, Any] = {}
    if total_max is not None:
        result["total"] = {"value": min(total, total_max), "relation": "eq" if total <= total_max else "gte"}
    result["max_score"] = max_score
    hits = shards[0].hits if len(shards) == 1 else [hit for _, hit in merged_order(page, shards)]
    result["hits"] = list(map(msgspec.Raw, map(_json, hits[page.start : page.start + page.size])))
    return result
