"""Executes a plan on one shard, pages through a scroll, and merges the results of several shards."""

from math import inf
from sys import getsizeof
from typing import Any

from msgspec.structs import replace

from services.search.aggregations.collection import Collector, is_single_pass
from services.search.aggregations.reduction import Reducer
from services.search.engine import query as q
from services.search.engine.interface import COUNT_NONE, Snapshot
from services.search.execution.groups import add_inner_hits, search_groups
from services.search.execution.hits import fetch_hits, merge_hits, merged_order, new_hits_size, rank_page
from services.search.execution.ranking import Ranked
from services.search.mapping.mapping import Mapping, searched_mapping
from services.search.plan import Hit, Hits, Plan, ShardResult
from services.search.result_size import ResultSize, new_shard_results_size
from services.search.suggest.execution import merge_suggestions, run_suggesters
from services.search.suggest.messages import Entry

MATCH_BYTES = 250
ESTIMATED_HITS_MAX = 100


class ShardSearch:
    """A plan on one snapshot. A scroll keeps this object, which keeps the snapshot's files open."""

    def __init__(self, snapshot: Snapshot, mapping: Mapping, plan: Plan) -> None:
        self._snapshot = snapshot
        self._mapping = mapping
        self._plan = plan = replace(plan, query=plan.query.query) if type(plan.query) is q.Marker else plan
        self._query = plan.query if plan.post_filter is None else q.filtered(plan.query, plan.post_filter)
        self._ranking: tuple[int, int, list[Ranked]] = (-1, 0, [])
        """The limit of the last ranking, the number of matches, and the ranked matches."""

    def ranking_bytes(self) -> int:
        """Estimates the memory of the matches that a scroll keeps for its next pages, from a sample."""
        matches = self._ranking[2]
        sample = matches[:: 1 + len(matches) // 16]
        values_bytes = sum(getsizeof(value) for each in sample for value in each.values)
        return len(matches) * (MATCH_BYTES + values_bytes // max(1, len(sample)))

    def release_ranking(self) -> None:
        """Frees those matches, which the next page ranks again."""
        self._ranking = (-1, 0, [])

    def cost(self) -> float:
        """Estimates the postings that the first page reads. Returns infinity if other work can dominate."""
        page = self._plan.page
        aggregations = self._plan.aggregations
        if (
            page.sort
            or page.highlights
            or page.fields
            or page.includes
            or page.excludes
            or self._mapping.filters_source
        ):
            return inf
        if page.named or page.inner_hits or page.collapse or page.rescore or self._plan.suggesters:
            return inf
        if page.start + page.size > ESTIMATED_HITS_MAX or not all(map(is_single_pass, aggregations)):
            return inf
        return self._snapshot.cost(self._query) * (1 + len(aggregations))

    def execute(self, offset: int = 0, source_bytes_max: float = inf, size: ResultSize | None = None) -> ShardResult:
        """Returns `from + size` hits that start at `offset`, and the aggregations if `offset` is 0.

        The hits end early if their sources reach `source_bytes_max`. `size` counts the results of all shards.
        """
        plan = self._plan
        searched_mapping.set(self._mapping)
        size = size or new_shard_results_size()
        hits_size = new_hits_size(size)
        if plan.groups:
            groups = search_groups(self._snapshot, self._mapping, plan, self._query, hits_size)
            return ShardResult(Hits(0, None, []), groups=groups)
        end = offset + plan.page.start + plan.page.size
        if end > (ranking := self._ranking)[0]:  # The event loop can release it meanwhile.
            # A scroll ranks ahead, so that its total cost stays proportional to the number of matches.
            limit = 4 * end if offset else end
            count_max = COUNT_NONE if plan.total_max is None else plan.total_max
            ranking = self._ranking = (limit, *rank_page(self._snapshot, self._query, plan.page, limit, count_max))
        _, total, matches = ranking
        hits = fetch_hits(
            self._snapshot,
            plan.index,
            self._mapping,
            plan.page,
            total,
            matches[offset:end],
            hits_size,
            source_bytes_max,
        )
        suggestions = self._suggest(hits_size) if plan.suggesters and not offset else {}
        if offset or not plan.aggregations:
            return ShardResult(hits, [], suggestions)
        collector = Collector(self._snapshot, plan.index, self._mapping, size, hits_size)
        return ShardResult(hits, collector.collect(plan.aggregations, plan.query), suggestions)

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
        shards = [each.suggestions for each in results]
        response["suggest"] = merge_suggestions(plan.suggesters, shards, typed_keys=typed_keys)
    if aggregations and plan.aggregations:
        response["aggregations"] = Reducer(typed_keys).reduce(
            plan.aggregations, [each.aggregations for each in results]
        )
    return response


def advance_scroll(plan: Plan, results: list[ShardResult], offsets: list[int]) -> list[int]:
    """Returns each shard's offset for the page that follows the one merged from `results`."""
    advanced = list(offsets)
    for shard, _ in merged_order(plan.page, [result.hits for result in results])[: plan.page.size]:
        advanced[shard] += 1
    return advanced
