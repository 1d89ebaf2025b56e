"""Executes a plan on one shard, pages through a scroll, and merges the results of several shards."""

from math import inf
from sys import getsizeof
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from services.search.aggregations.collection import Collector, is_single_pass
from services.search.aggregations.reduction import Reducer
from services.search.engine import query as q
from services.search.engine.interface import COUNT_NONE, Snapshot
from services.search.execution.groups import add_inner_hits, search_groups
from services.search.execution.hits import fetch_hits, merge_hits, merged_order, new_hits_size, rank_page
from services.search.execution.ranking import Ranked
from services.search.mapping.mapping import Mapping, searched_mapping
from services.search.plan import Hit, Hits, Page, Plan, ShardResult
from services.search.result_size import ResultSize, new_shard_results_size
from services.search.suggest.execution import merge_suggestions, run_suggesters
from services.search.suggest.messages import Entry

MATCH_BYTES = 250
"""The memory of a ranked match, without its sort values."""
ESTIMATED_HITS_MAX = 100
"""The number of hits beyond which reading them can take longer than finding them."""
_RANK_AHEAD_FACTOR = 4
"""A scroll ranks this multiple of its position, so that its total cost stays proportional to the number of matches."""
_SAMPLED_MATCHES = 16


class _Ranking(Struct, frozen=True):
    """The first `limit` of `total` matches."""

    limit: int
    total: int
    matches: list[Ranked]


_NO_RANKING = _Ranking(limit=-1, total=0, matches=[])


def _has_costly_options(page: Page) -> bool:
    """Returns whether a page needs more than one search by score, or must decode the sources of its hits."""
    if page.sort or page.collapse or page.rescore or page.named or page.inner_hits:
        return True
    return bool(page.highlights or page.fields or page.includes or page.excludes)


class ShardSearch:
    """A plan on one snapshot. A scroll keeps this object, which keeps the snapshot's files open."""

    def __init__(self, snapshot: Snapshot, mapping: Mapping, plan: Plan) -> None:
        if type(plan.query) is q.Marker:
            plan = replace(plan, query=plan.query.query)
        self._snapshot = snapshot
        self._mapping = mapping
        self._plan = plan
        self._hits_query = plan.query if plan.post_filter is None else q.filtered(plan.query, plan.post_filter)
        self._ranking = _NO_RANKING

    def ranking_bytes(self) -> int:
        """Estimates the memory of the matches that a scroll keeps for its next pages, from a sample."""
        matches = self._ranking.matches
        if not matches:
            return 0
        sample = matches[:: 1 + len(matches) // _SAMPLED_MATCHES]
        sample_bytes = sum(sum(map(getsizeof, match.values)) for match in sample)
        return len(matches) * (MATCH_BYTES + sample_bytes // len(sample))

    def release_ranking(self) -> None:
        """Frees the matches that a scroll keeps. The next page ranks them again."""
        self._ranking = _NO_RANKING

    def cost(self) -> float:
        """Estimates the postings that the first page reads. Returns infinity if other work can dominate."""
        plan = self._plan
        page = plan.page
        if _has_costly_options(page) or plan.suggesters or self._mapping.filters_source:
            return inf
        if page.start + page.size > ESTIMATED_HITS_MAX:
            return inf
        if plan.aggregations and not all(map(is_single_pass, plan.aggregations)):
            return inf
        passes = 1 + len(plan.aggregations)
        return passes * self._snapshot.cost(self._hits_query)

    def execute(self, offset: int = 0, source_bytes_max: float = inf, size: ResultSize | None = None) -> ShardResult:
        """Returns `from + size` hits that start at `offset`, and the aggregations if `offset` is 0.

        The hits end early if their sources reach `source_bytes_max`. `size` counts the results of all shards.
        """
        snapshot = self._snapshot
        mapping = self._mapping
        plan = self._plan
        page = plan.page
        searched_mapping.set(mapping)
        if size is None:
            size = new_shard_results_size()
        hits_size = new_hits_size(size)
        if plan.groups:
            groups = search_groups(snapshot, mapping, plan, self._hits_query, hits_size)
            return ShardResult(Hits(0, None, []), groups=groups)

        is_first_page = offset == 0
        end = offset + page.start + page.size
        ranking = self._ranking  # It is read only once, because the event loop can release it meanwhile.
        if end > ranking.limit:
            limit = end if is_first_page else _RANK_AHEAD_FACTOR * end
            count_max = COUNT_NONE if plan.total_max is None else plan.total_max
            total, matches = rank_page(snapshot, self._hits_query, page, limit, count_max)
            ranking = _Ranking(limit, total, matches)
            self._ranking = ranking
        matches = ranking.matches[offset:end]
        hits = fetch_hits(snapshot, plan.index, mapping, page, ranking.total, matches, hits_size, source_bytes_max)

        suggestions = {}
        if is_first_page and plan.suggesters:
            suggestions = self._suggest(hits_size)
        aggregations = []
        if is_first_page and plan.aggregations:
            collector = Collector(snapshot, plan.index, mapping, size, hits_size)
            aggregations = collector.collect(plan.aggregations, plan.query)
        return ShardResult(hits, aggregations, suggestions)

    def _suggest(self, size: ResultSize) -> dict[str, list[Entry]]:
        plan = self._plan
        page = replace(plan.page, sort=[], highlights=[], named={}, inner_hits=[], explain=False)

        def fetch(matches: list[Ranked]) -> list[Hit]:
            return fetch_hits(self._snapshot, plan.index, self._mapping, page, 0, matches, size).hits

        return run_suggesters(self._snapshot, self._mapping, plan.suggesters, fetch, size)


def merge_results(
    plan: Plan, results: list[ShardResult], *, aggregations: bool = True, typed_keys: bool = False
) -> dict[str, Any]:
    """Returns the `hits`, `aggregations` and `suggest` of a response. Pass the shards in a fixed order."""
    response = {"hits": merge_hits(plan.page, [result.hits for result in results], plan.total_max)}
    if plan.page.collapse is not None:
        add_inner_hits(plan, results, response["hits"]["hits"])
    if aggregations and plan.suggesters:
        suggestions = [result.suggestions for result in results]
        response["suggest"] = merge_suggestions(plan.suggesters, suggestions, typed_keys=typed_keys)
    if aggregations and plan.aggregations:
        partials = [result.aggregations for result in results]
        response["aggregations"] = Reducer(typed_keys).reduce(plan.aggregations, partials)
    return response


def advance_scroll(plan: Plan, results: list[ShardResult], offsets: list[int]) -> list[int]:
    """Returns each shard's offset for the page that follows the one merged from `results`."""
    advanced = list(offsets)
    hits = merged_order(plan.page, [result.hits for result in results])
    for shard, _ in hits[: plan.page.size]:
        advanced[shard] += 1
    return advanced
