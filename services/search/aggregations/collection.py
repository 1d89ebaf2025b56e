"""Collects aggregations on one shard.

The index counts values and computes statistics. A bucket is a filter, so a sub-aggregation runs once per bucket on
the query restricted to that bucket.
"""

import math
from array import array
from collections import Counter
from collections.abc import Collection, Iterator
from itertools import islice, pairwise
from operator import itemgetter
from typing import Any

from services.search.aggregations.compiler import STATISTICS
from services.search.aggregations.intervals import BUCKETS_MAX, Intervals, too_many_buckets
from services.search.engine import query as q
from services.search.engine.interface import Snapshot
from services.search.execution.hits import fetch_hits
from services.search.execution.ranking import rank
from services.search.mapping.fields import MARKS
from services.search.mapping.mapping import Mapping
from services.search.plan import Aggregation, Partial
from services.search.result_size import ITEM_BYTES, ResultSize

_DENSE_BUCKETS_MAX = 10_000
_LONG_MAX = 2**63 - 1


def _between(aggregation: Aggregation, lower: Any, upper: Any) -> q.Query:
    """Returns the query for the values from `lower` up to, but excluding, `upper`."""
    if aggregation.key[0] == "i":
        lower, upper = (None if n is None else max(-_LONG_MAX, min(math.ceil(n), _LONG_MAX)) for n in (lower, upper))
    elif aggregation.type == "float" and aggregation.kind == "range":  # The bounds are rounded like the values.
        lower, upper = (None if n is None else array("f", [n])[0] for n in (lower, upper))
    if lower is not None and upper is not None and lower >= upper:
        return q.NOTHING
    span, missing = q.Range(aggregation.key, lower, upper, True, False), aggregation.options["missing"]
    return q.any_of([span, _absent(aggregation)]) if missing is not None and span.contains(missing) else span


def _absent(aggregation: Aggregation) -> q.Query:
    key = aggregation.key
    return q.negated(q.Terms(MARKS, [f"has:{key}"]) if key[0] == "t" else q.Range(key))


def _selector(aggregation: Aggregation, key: Any) -> q.Query:
    """Returns the query for one bucket of a terms or histogram aggregation."""
    if key is None:
        return _absent(aggregation)
    if aggregation.kind != "terms":
        intervals = Intervals(aggregation.options)
        return _between(aggregation, intervals.start(key), intervals.start(intervals.next_key(key)))
    own = q.Terms(aggregation.key, [key])
    return q.any_of([own, _absent(aggregation)]) if key == aggregation.options["missing"] else own


def selects_most_frequent(aggregation: Aggregation) -> bool:
    """Returns whether a terms aggregation needs only the most frequent values of its field."""
    options = aggregation.options
    path, descending = [*options["order"], ("_key", False)][0]
    return path == "_count" and descending and options["include"] is options["exclude"] is options["missing"] is None


class Collector:
    """Collects the aggregations of one request and enforces the limits on buckets and on the size of the results."""

    def __init__(
        self, snapshot: Snapshot, index: str, mapping: Mapping, size: ResultSize, hits_size: ResultSize
    ) -> None:
        self._snapshot = snapshot
        self._index = index
        self._mapping = mapping
        self._size = size
        self._hits_size = hits_size
        self._buckets = 0

    def collect(self, aggregations: list[Aggregation], query: q.Query) -> list[Partial]:
        self._size.add(len(aggregations) * ITEM_BYTES)
        return [self._collect(each, query) for each in aggregations]

    def _count_keys(self, keys: Collection[Any]) -> None:
        self._size.add(len(keys) * ITEM_BYTES + sum([len(key) for key in keys if type(key) is str]))

    def _count_buckets(self, count: int) -> None:
        self._buckets += count
        if self._buckets > BUCKETS_MAX:
            raise too_many_buckets()

    def _bucket(self, aggregation: Aggregation, query: q.Query, count: int | None = None) -> Partial:
        self._count_buckets(1)
        count = self._snapshot.count(query) if count is None else count
        return Partial(count, children=self.collect(aggregation.children, query) if count else [])

    def _keyed(
        self, aggregation: Aggregation, query: q.Query, counts: list[tuple[Any, int]]
    ) -> list[tuple[Any, Partial]]:
        self._count_keys([*map(itemgetter(0), counts)])
        if not aggregation.children:
            self._count_buckets(len(counts))
            return [(key, Partial(count)) for key, count in counts]
        return [
            (key, self._bucket(aggregation, q.filtered(query, _selector(aggregation, key)), n)) for key, n in counts
        ]

    def _collect(self, aggregation: Aggregation, query: q.Query) -> Partial:
        kind, options = aggregation.kind, aggregation.options
        if kind in STATISTICS or (kind == "value_count" and aggregation.key[0] in "if"):
            count, *values = self._statistics(aggregation, query)
            return Partial(int(count), values)
        if aggregation.page is not None:
            page = aggregation.page
            total, matches = rank(self._snapshot, query, page, page.start + page.size)
            self._count_buckets(len(matches))
            hits = fetch_hits(self._snapshot, self._index, self._mapping, page, total, matches, self._hits_size)
            return Partial(hits=hits)
        match kind:
            case "value_count":
                return Partial(sum(self._counts(aggregation, query, None)[0].values()))
            case "cardinality" | "percentiles":
                self._count_keys(counts := self._counts(aggregation, query, None)[0])
                return Partial(values=list(counts.items()))
            case "terms":
                return self._terms(aggregation, query)
            case "histogram" | "date_histogram":
                return Partial(buckets=self._keyed(aggregation, query, self._histogram(aggregation, query)))
            case "composite":
                found = islice(self._composite(aggregation.sources, query, options["has_after"]), options["size"])
                return Partial(buckets=[(key, self._bucket(aggregation, own, count)) for key, own, count in found])
            case "range" | "date_range":
                filters = [_between(aggregation, lower, upper) for lower, upper, _ in options["ranges"]]
            case _:
                filters = [each for _, each in aggregation.filters]
                query = q.All() if kind == "global" else q.Join(query, *options["link"]) if "link" in options else query
        return Partial(
            buckets=[(at, self._bucket(aggregation, q.filtered(query, each))) for at, each in enumerate(filters)]
        )

    def _substituted(self, aggregation: Aggregation, query: q.Query) -> int:
        """Returns the number of documents to which the `missing` option applies."""
        if aggregation.options["missing"] is None:
            return 0
        return self._snapshot.count(q.filtered(query, _absent(aggregation)))

    def _statistics(self, aggregation: Aggregation, query: q.Query) -> tuple[int, float, float, float]:
        count, total, lowest, highest = self._snapshot.statistics(query, aggregation.key)
        if absent := self._substituted(aggregation, query):
            value = float(aggregation.options["missing"])
            extremes = (lowest, highest, value) if count else (value,)
            return count + absent, total + absent * value, min(extremes), max(extremes)
        return count, total, lowest, highest

    def _counts(self, aggregation: Aggregation, query: q.Query, limit: int | None) -> tuple[dict[Any, int], int]:
        pairs, other = self._snapshot.value_counts(query, aggregation.key, limit)
        counts = dict(pairs)
        if absent := self._substituted(aggregation, query):
            counts[aggregation.options["missing"]] = counts.get(aggregation.options["missing"], 0) + absent
        return counts, other

    def _term_counts(self, aggregation: Aggregation, query: q.Query) -> tuple[dict[Any, int], int]:
        """Returns the counts of all values that can be among the results, and the sum of the other counts."""
        options = aggregation.options
        for limit in (4 * options["shard_size"], BUCKETS_MAX) if selects_most_frequent(aggregation) else ():
            counts, other = self._counts(aggregation, query, limit)
            frequencies = sorted(counts.values(), reverse=True) if other else []
            # The index breaks ties in no particular order, so a tie with an omitted value requires a higher limit.
            if not other or frequencies[-1] != frequencies[min(options["size"], len(frequencies)) - 1]:
                return counts, other
        return self._counts(aggregation, query, None)

    def _terms(self, aggregation: Aggregation, query: q.Query) -> Partial:
        options, size = aggregation.options, aggregation.options["shard_size"]
        path, descending = [*options["order"], ("_key", False)][0]
        counts, other = self._term_counts(aggregation, query)
        if options["min_doc_count"] == 0:
            counts = dict.fromkeys(self._counts(aggregation, q.All(), None)[0], 0) | counts
        included, excluded = set(options["include"] or ()), set(options["exclude"] or ())
        pairs = sorted(counts.items(), key=itemgetter(0))
        if excluded or options["include"] is not None:
            pairs = [
                pair
                for pair in pairs
                if pair[0] not in excluded and (options["include"] is None or pair[0] in included)
            ]
        if path in ("_count", "_key") and len(options["order"]) < 2:
            pairs.sort(key=itemgetter(int(path == "_count")), reverse=descending)
            other += sum(map(itemgetter(1), pairs[size:]))
            del pairs[size:]
        return Partial(other, [pairs[-1][1] if other and pairs else 0], self._keyed(aggregation, query, pairs))

    def _histogram(self, aggregation: Aggregation, query: q.Query) -> list[tuple[Any, int]]:
        """Returns the key and the number of documents of each bucket that is not empty."""
        snapshot, intervals, key = self._snapshot, Intervals(aggregation.options), aggregation.key
        count, _, lowest, highest = snapshot.statistics(query, key)
        counts: Counter[Any] = Counter()
        first, last = (intervals.key(lowest), max(highest, intervals.key(highest))) if count else (0, 0)
        if count and (edges := intervals.edges(first, last, _DENSE_BUCKETS_MAX)) and len(edges) > 1:
            bounds = [float(math.ceil(edge) if key[0] == "i" else edge) for edge in map(intervals.start, edges)]
            if abs(bounds[0]) + abs(bounds[-1]) < 2**53 and all(a < b for a, b in pairwise(bounds)):
                counts.update(dict(zip(edges, snapshot.range_counts(query, key, bounds), strict=False)))
        if count and not counts:
            for value, own in snapshot.value_counts(query, key, None)[0]:
                counts[intervals.key(value)] += own
        if absent := self._substituted(aggregation, query):
            counts[intervals.key(aggregation.options["missing"])] += absent
        if snapshot.count(q.filtered(query, q.Terms(MARKS, [f"many:{key}"]))):
            # The index counted values, and several values of one document can be in the same bucket.
            return [(each, snapshot.count(q.filtered(query, _selector(aggregation, each)))) for each in +counts]
        return list((+counts).items())

    def _composite(
        self, sources: list[Aggregation], query: q.Query, resume: bool
    ) -> Iterator[tuple[list[Any], q.Query, int]]:
        """Yields the key, query and count of each bucket in key order. `resume` skips the keys up to `after`."""
        source, options = sources[0], sources[0].options
        own = self._counts(source, query, None)[0] if source.kind == "terms" else dict(self._histogram(source, query))
        if options["missing_bucket"] and (absent := self._snapshot.count(q.filtered(query, _absent(source)))):
            own[None] = absent

        def order(key: Any) -> tuple[bool, Any]:
            return key is not None, 0 if key is None else key

        after = order(options.get("after"))
        for key in sorted(own, key=order, reverse=options["descending"]):
            if resume and (order(key) > after if options["descending"] else order(key) < after):
                continue
            self._count_buckets(len(sources) > 1)
            self._count_keys([key])
            is_boundary, restricted = resume and order(key) == after, q.filtered(query, _selector(source, key))
            if len(sources) > 1:
                for keys, inner, count in self._composite(sources[1:], restricted, is_boundary):
                    yield [key, *keys], inner, count
            elif not is_boundary:
                yield [key], restricted, own[key]
