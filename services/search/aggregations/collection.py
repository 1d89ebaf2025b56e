"""Collects aggregations on one shard.

The index itself computes the simplest aggregations in one pass over the matches, which needs neither columns nor numpy
and can run on the event loop. `bucket_collection` computes all others.
"""

from services.search.aggregations import kinds
from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine.interface import COUNTED_VALUES_MAX, Snapshot
from services.search.execution.hits import fetch_hits
from services.search.execution.ranking import Ranked
from services.search.mapping.mapping import Mapping
from services.search.plan import Aggregation, Hits, Page, Partial
from services.search.result_size import ITEM_BYTES, ResultSize

SINGLE_PASS_TERMS_MAX = 100
SPARE_TERMS_FACTOR = 4
"""The first pass requests this many times the terms that it returns, so that ties rarely require a second pass."""


def is_single_pass(aggregation: Aggregation) -> bool:
    """Returns whether an aggregation reads only the matches, and returns few buckets."""
    options = aggregation.options
    if aggregation.kind in kinds.STATISTICS:
        return options["missing"] is None and aggregation.type != "date_nanos"
    if aggregation.kind != "terms" or aggregation.children or field_kinds.is_text(aggregation.key):
        return False
    converts_integers = aggregation.type == "double" and field_kinds.is_integer(aggregation.key)
    if converts_integers or aggregation.type == "date_nanos":
        return False
    return (
        options["shard_size"] <= SINGLE_PASS_TERMS_MAX
        and options["missing"] is None
        and options["min_doc_count"] > 0
        and options["include"] is None
        and options["exclude"] is None
        and options["order"] in kinds.BY_COUNT
        and options.keys().isdisjoint(("include_pattern", "exclude_pattern", "partition", "shard_min_doc_count"))
    )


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
        if (partials := self._collect_in_index(aggregations, query)) is not None:
            return partials
        from services.search.aggregations.bucket_collection import ColumnCollector

        return ColumnCollector(self._snapshot, self._size, self._fetch).collect(aggregations, query)

    def _fetch(self, page: Page, total: int, ranked: list[Ranked]) -> Hits:
        return fetch_hits(self._snapshot, self._index, self._mapping, page, total, ranked, self._hits_size)

    def _collect_in_index(self, aggregations: list[Aggregation], query: q.Query) -> list[Partial] | None:
        """Returns None unless the index can compute all aggregations exactly."""
        if not all(map(is_single_pass, aggregations)):
            return None
        partials = []
        for aggregation in aggregations:
            if aggregation.kind in kinds.STATISTICS:
                count, *values = self._snapshot.statistics(query, aggregation.key)
                partials.append(Partial(int(count), values))
            elif (terms := self._terms(aggregation, query)) is not None:
                partials.append(terms)
            else:
                return None
        return partials

    def _terms(self, aggregation: Aggregation, query: q.Query) -> Partial | None:
        """Returns None if the field has too many distinct values for the index to count them exactly."""
        size = aggregation.options["size"]
        shard_size = aggregation.options["shard_size"]
        ranked: list[tuple[int, q.Value]] = []
        other_count = 0
        for limit in (SPARE_TERMS_FACTOR * shard_size, COUNTED_VALUES_MAX):
            pairs, other_count = self._snapshot.value_counts(query, aggregation.key, limit)
            if other_count + len(pairs) > COUNTED_VALUES_MAX:
                return None
            ranked = sorted([(-count, key) for key, count in pairs])  # By descending count, and then by key.
            # The index breaks ties in no particular order, so a tie with an omitted value requires a higher limit.
            if not other_count or not _ties_with_last(ranked, size):
                break
        other_count += sum([-negated_count for negated_count, _ in ranked[shard_size:]])
        buckets = [(key, Partial(-negated_count)) for negated_count, key in ranked[:shard_size]]
        key_bytes = sum([len(key) for key, _ in buckets if type(key) is str])
        self._size.add(len(buckets) * ITEM_BYTES + key_bytes)
        count_error = 0
        if other_count:
            _, last_bucket = buckets[-1]
            count_error = last_bucket.count
        return Partial(other_count, [count_error], buckets)


def _ties_with_last(ranked: list[tuple[int, q.Value]], size: int) -> bool:
    """Returns whether the last of the first `size` terms has the same count as the last of all terms."""
    boundary_count, _ = ranked[:size][-1]
    last_count, _ = ranked[-1]
    return boundary_count == last_count
