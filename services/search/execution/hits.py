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


def rank_page(snapshot: Snapshot, query: q.Query, page: Page, limit: int, count_max: int) -> tuple[int, list[Ranked]]:
    """Returns the number of matches, and the first `limit` matches or leaders of collapsed groups."""
    if page.rescore:
        return rank_rescored(snapshot, query, page, page.rescore, limit, count_max)
    if page.collapse is None or not limit:
        return rank(snapshot, query, page, limit, count_max)
    total, leaders, _ = rank_collapsed(snapshot, query, page, page.collapse.key, limit, count_max)
    return total, leaders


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
    options = None
    has_options = page != Page(page.start, page.size)
    if has_options or mapping.filters_source:
        options = _HitOptions(snapshot, index, mapping, page, matches, size)
    hits: list[Hit] = []
    uncounted_bytes = 0  # Hits without options are counted in batches, which saves a call for each.
    records = map(decode_stored, snapshot.stored(map(_address, matches)))
    for match, stored in zip(matches, records, strict=True):
        document = stored.document
        hit = _HitJson(index, document.id, match.score, document.routing, msgspec.Raw(document.source))
        if IGNORED in stored.values:
            hit._ignored = stored.values[IGNORED]
        if stored.nested:
            hit._nested = _nested_identity(stored)
        if options is not None:
            hits.append(options.encode(hit, match, stored, position=len(hits)))
        else:
            encoded = _encode(hit)
            hits.append(Hit(match.values, encoded))
            uncounted_bytes += len(encoded)
            if uncounted_bytes > NODE_CHECK_BYTES:
                size.add(uncounted_bytes)
                uncounted_bytes = 0
        source_bytes_max -= len(document.source)
        if source_bytes_max <= 0:
            break
    size.add(uncounted_bytes)
    scores = [match.score for match in matches if match.score is not None]
    return Hits(total, max(scores) if scores else None, hits)


def _nested_identity(stored: Stored) -> dict[str, Any]:
    """Returns the `_nested` object of a hit, in which each level names its path relative to the enclosing level."""
    root: dict[str, Any] = {}
    level = root
    prefix = ""
    for path, offset in stored.nested:
        level["_nested"] = {"field": path.removeprefix(prefix), "offset": offset}
        level = level["_nested"]
        prefix = path + "."
    identity: dict[str, Any] = root["_nested"]
    return identity


class _HitOptions:
    """Adds the optional parts to the hits of one page, and filters their sources."""

    def __init__(
        self, snapshot: Snapshot, index: str, mapping: Mapping, page: Page, matches: list[Ranked], size: ResultSize
    ) -> None:
        self._snapshot = snapshot
        self._index = index
        self._mapping = mapping
        self._page = page
        self._size = size
        self._source_filter = None
        if page.includes or page.excludes:
            self._source_filter = SourceFilter(page.includes, page.excludes)
        self._nodes: list[int] = []
        """The `NODE` of each match, if the page has named queries or inner hits."""
        self._matched_queries: dict[int, dict[str, float]] = {}
        if page.named or page.inner_hits:
            self._nodes = snapshot.numbers(NODE, [match.address for match in matches])
            self._matched_queries = _matched_queries(snapshot, page, self._nodes)

    def encode(self, hit: _HitJson, match: Ranked, stored: Stored, position: int) -> Hit:
        """Completes, encodes and counts the hit for the match at `position`."""
        page = self._page
        document = stored.document
        if page.version:
            hit._version = document.version
        if page.seq_no:
            hit._seq_no = document.seq_no
            hit._primary_term = page.primary_term
        if not page.ids:
            hit._id = msgspec.UNSET
            hit._routing = None
            hit._ignored = None
        if page.explain:
            description = "the score, without its derivation"
            hit._explanation = {"value": match.score, "description": description, "details": []}
        if page.sort:
            hit.sort = list(map(shown_sort_value, page.sort, match.values))

        prefix = ""
        if stored.nested:
            nested_path, _ = stored.nested[-1]
            prefix = nested_path + "."
        if page.whole_source:
            visible: bytes | None = document.source
        else:
            visible = self._mapping.visible_source(document.source, prefix)
        if not page.source or visible is None:
            hit._source = None
        elif self._source_filter is not None:
            hit._source = self._source_filter.apply(decode_json_value(visible), prefix)
        else:
            hit._source = msgspec.Raw(visible)
        if page.fields or page.highlights:
            self._add_fields(hit, stored, visible, scope=prefix.removesuffix("."))

        used_bytes = self._size.used_bytes
        if self._nodes:
            self._add_matches(hit, self._nodes[position])
        inner_bytes = self._size.used_bytes - used_bytes  # The inner hits have counted themselves.
        encoded = _encode(hit)
        self._size.add(max(0, len(encoded) - inner_bytes))

        group = None
        if page.collapse is not None and page.collapse.key in stored.values:
            group = stored.values[page.collapse.key][0]
        return Hit(match.values, encoded, group)

    def _add_fields(self, hit: _HitJson, stored: Stored, visible: bytes | None, scope: str) -> None:
        """Adds the returned and the highlighted fields of the document at the path `scope`."""
        page = self._page
        mapping = self._mapping
        size = self._size

        @cache
        def source(is_stored: bool) -> Any:
            """Returns the decoded source. Only a stored field has the values that the mapping's `_source` omits."""
            if is_stored:
                return decode_json_value(stored.document.source)
            return decode_json_value(visible or b"{}")

        if page.fields:
            hit.fields = _encode_values(returned_fields(mapping, page, stored, source, size), size)
        if page.highlights:
            fragments = (
                (options.field, highlight(mapping, source, scope, options, size)) for options in page.highlights
            )
            hit.highlight = _encode_values(fragments, size)

    def _add_matches(self, hit: _HitJson, node: int) -> None:
        """Adds the named queries and the nested documents that match the document with this `NODE`."""
        if scores := self._matched_queries.get(node):
            hit.matched_queries = scores if self._page.named_scores else list(scores)
        inner_hits = {}
        for request in self._page.inner_hits:
            query = q.filtered(request.query or q.NOTHING, q.Terms(request.link, [node]))
            hits = search_inner_hits(self._snapshot, self._index, self._mapping, request.page, query, self._size)
            inner_hits[request.name] = {"hits": merge_hits(request.page, [hits], COUNT_ALL)}
        if inner_hits:
            hit.inner_hits = inner_hits


def _encode_values(pairs: Iterable[tuple[str, list[Any]]], size: ResultSize) -> dict[str, msgspec.Raw] | None:
    """Encodes the lists that are not empty. Each multi-field repeats its value, so the total is checked after each."""
    encoded = {}
    total_bytes = 0
    for name, values in pairs:
        if values:
            encoded[name] = msgspec.Raw(_encode(values))
            total_bytes += len(encoded[name])
            size.require_room(total_bytes)
    return encoded or None


def _matched_queries(snapshot: Snapshot, page: Page, nodes: list[int]) -> dict[int, dict[str, float]]:
    """Returns the names and scores of the named queries that each document matches, by its `NODE`."""
    matched: dict[int, dict[str, float]] = {}
    for name, query in page.named.items():
        on_page = q.filtered(query, q.Terms(NODE, list(nodes)))
        if q.is_computed(query):  # The index would need a clause for each distinct score in the shard.
            _, ranked = rank(snapshot, on_page, Page(), len(nodes), COUNT_NONE)
            hits = [(match.values[0], match.address) for match in ranked]
        else:
            _, hits = snapshot.top(on_page, len(nodes), COUNT_NONE)
        hit_nodes = snapshot.numbers(NODE, [address for _, address in hits])
        for node, (score, _) in zip(hit_nodes, hits, strict=True):
            matched.setdefault(node, {})[name] = score
    return matched


def merged_order(page: Page, shards: list[Hits]) -> list[tuple[int, Hit]]:
    """Returns all hits in sort order, each with the position of its shard in `shards`, which breaks ties."""
    pairs: list[tuple[int, Hit]] = []
    for position, shard in enumerate(shards):
        pairs += [(position, hit) for hit in shard.hits]
    if len(shards) <= 1:
        return pairs
    sort_items(pairs, page.sort or [BY_SCORE], lambda pair: pair[1].values)
    if page.collapse is None:
        return pairs
    leaders: dict[Any, tuple[int, Hit]] = {}
    for position, hit in pairs:
        leaders.setdefault(hit.group, (position, hit))
    return list(leaders.values())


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
        relation = "eq" if total <= total_max else "gte"
        result["total"] = {"value": min(total, total_max), "relation": relation}
    result["max_score"] = max_score
    hits = shards[0].hits if len(shards) == 1 else [hit for _, hit in merged_order(page, shards)]
    on_page = hits[page.start : page.start + page.size]
    result["hits"] = list(map(msgspec.Raw, map(_json, on_page)))
    return result
