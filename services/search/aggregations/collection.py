"""Collects aggregations on one shard.

The index itself computes the simplest aggregations in one pass over the matches, which needs neither columns nor numpy
and can run on the event loop. `bucket_collection` computes all others.
"""

from services.search.aggregations import kinds
from services.search.engine import query as q
from services.search.engine.interface import Snapshot
from services.search.execution.hits import fetch_hits
from services.search.execution.ranking import Ranked
from services.search.mapping.mapping import Mapping
from services.search.plan import Aggregation, Hits, Page, Partial
from services.search.result_size import ITEM_BYTES, ResultSize

SINGLE_PASS_TERMS_MAX = 100
EXACT_TERMS_MAX = 65_000
"""The number of distinct values up to which the index counts exactly."""


def is_single_pass(aggregation: Aggregation) -> bool:
    """Returns whether an aggregation reads only the matches, and returns few buckets."""
    kind = aggregation.kind
    options = aggregation.options
    if (kind != "terms" and kind not in kinds.STATISTICS) or options["missing"] is not None:
        return False
    if kind != "terms":
        return aggregation.type != "date_nanos"
    is_small = aggregation.key[0] != "t" and not aggregation.children and options["shard_size"] <= SINGLE_PASS_TERMS_MAX
    is_plain = options["min_doc_count"] > 0 and options["include"] is options["exclude"] is None
    return is_small and is_plain and options["order"] in kinds.BY_COUNT and not kinds.needs_marker(aggregation)


class Collector:
    """Collects the aggregations of one request and enforces the limits on the size of the results."""

    def __init__(
        self, snapshot: Snapshot, index: str, mapping: Mapping, size: ResultSize, hits_size: ResultSize
    ) -> None:
        self._snapshot = snapshot
        self._index = index
        self._mapping = mapping
        self._size = size
        self._hits_size = hits_size

    def collect(self, aggregations: list[Aggregation], query: q.Query) -> list[Partial]:
        self._size.add(len(aggregations) * ITEM_BYTES)
        if all(map(is_single_pass, aggregations)):
            partials = [own for each in aggregations if (own := self._single_pass(each, query)) is not None]
            if len(partials) == len(aggregations):
                return partials
        from services.search.aggregations.bucket_collection import ColumnCollector

        return ColumnCollector(self._snapshot, self._size, self._fetch).collect(aggregations, query)

    def _fetch(self, page: Page, total: int, ranked: list[Ranked]) -> Hits:
        return fetch_hits(self._snapshot, self._index, self._mapping, page, total, ranked, self._hits_size)

    def _single_pass(self, aggregation: Aggregation, query: q.Query) -> Partial | None:
        """Returns None if the index cannot count the terms exactly."""
        if aggregation.kind != "terms":
            count, *values = self._snapshot.statistics(query, aggregation.key)
            return Partial(int(count), values)
        size = aggregation.options["shard_size"]
        other = 0
        rows: list[tuple[int, q.Value]] = []
        for limit in (4 * size, EXACT_TERMS_MAX):
            pairs, other = self._snapshot.value_counts(query, aggregation.key, limit)
            if other + len(pairs) > EXACT_TERMS_MAX:
                return None
            rows = sorted([(-count, key) for key, count in pairs])
            # The index breaks ties in no particular order, so a tie with an omitted value requires a higher limit.
            if not other or rows[-1][0] != rows[min(aggregation.options["size"], len(rows)) - 1][0]:
                break
        other -= sum([count for count, _ in rows[size:]])
        buckets = [(key, Partial(-count)) for count, key in rows[:size]]
        self._size.add(len(buckets) * ITEM_BYTES + sum([len(key) for key, _ in buckets if type(key) is str]))
        return Partial(other, [buckets[-1][1].count if other else 0], buckets)
