"""Collects a tree of aggregations from the columns of one shard.

Each aggregation is visited once. It receives the documents of all buckets of its parent as a `Selection`, and returns
a partial result for each of those buckets.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, combinations, pairwise
from math import ceil
from typing import Any

import numpy as np

from services.search.aggregations import kinds
from services.search.aggregations.intervals import auto_intervals, auto_level, too_many_buckets
from services.search.aggregations.metric_collection import collect_metric, extremes, metric_values
from services.search.aggregations.paths import resolve
from services.search.aggregations.selection import (
    Groups,
    Keys,
    Selection,
    TooManyEntriesError,
    first_of_each,
    join,
    split,
)
from services.search.aggregations.significance import significance
from services.search.aggregations.term_filters import accepted
from services.search.aggregations.values import (
    Values,
    combined_keys,
    ordered_for_composite,
    read_keys,
    read_values,
    rounded_dates,
    value_keys,
)
from services.search.engine import query as q
from services.search.engine.columns import Array, Matches
from services.search.engine.geo import distances_m
from services.search.engine.interface import Snapshot
from services.search.errors import SearchError
from services.search.execution.column_ranking import rank_matches
from services.search.execution.ranking import Ranked
from services.search.mapping.fields import NODE, PARENT
from services.search.plan import Aggregation, Hits, Page, Partial
from services.search.result_size import ITEM_BYTES, ResultSize

SHARD_BUCKETS_MAX = 500_000
"""The limit on the buckets and top hits of one shard, which returns more terms than the response has."""
SPLITS_MAX = 200
"""The number of times that one request can halve a selection with too many entries, which limits its work."""
LISTED_BATCH_ENTRIES = 2_000_000
"""The number of entries after which `filters` and ranges collect the sub-aggregations of their buckets so far."""
UNPRUNED_TERMS_MAX = 1000
"""A shard returns all its terms up to this number if their order depends on other shards, so that it is exact."""


def _needs_scores(aggregations: list[Aggregation]) -> bool:
    return any(
        each.kind == "sampler" or (each.page is not None and each.page.scores) or _needs_scores(each.children)
        for each in aggregations
    )


def _next_batch(selection: Selection, buckets: Iterator[Array], first: int, has_members: bool) -> Groups | None:
    """Returns the next listed buckets, ordered by code, or None after the last. `first` is the code of the first."""
    counts = []
    members = [np.zeros((2, 0), np.int64)]
    entries = 0
    for at, positions in enumerate(buckets):
        if (first + at + 1) * selection.size > 4 * SHARD_BUCKETS_MAX:
            raise too_many_buckets()
        counts.append(np.bincount(owners := selection.owners[positions], minlength=selection.size))
        if has_members:
            members.append(np.stack([positions, at * selection.size + owners]))
            if (entries := entries + len(positions)) >= LISTED_BATCH_ENTRIES:
                break
    if not counts:
        return None
    codes, owners = np.divmod(np.arange(len(counts) * selection.size), selection.size)
    return Groups(owners, first + codes, np.concatenate(counts), *np.concatenate(members, axis=1))


class ColumnCollector:
    """Collects the aggregations of one request. `fetch` reads the documents of ranked matches, given their total."""

    def __init__(self, snapshot: Snapshot, size: ResultSize, fetch: Callable[[Page, int, list[Ranked]], Hits]) -> None:
        self._snapshot = snapshot
        self._size = size
        self._fetch = fetch
        self._buckets = 0
        self._splits = 0

    def collect(self, aggregations: list[Aggregation], query: q.Query) -> list[Partial]:
        is_global = all(each.kind == "global" for each in aggregations)
        selection = self._select(q.NOTHING if is_global else query, aggregations)
        with np.errstate(all="ignore"):
            return [self._collect(each, selection)[0] for each in aggregations]

    def _select(self, query: q.Query, aggregations: list[Aggregation]) -> Selection:
        rows, scores = self._snapshot.matches(query, has_scores := _needs_scores(aggregations))
        return Selection(rows, np.zeros(len(rows), np.int64), 1, scores if has_scores else None)

    def _count_buckets(self, count: int) -> None:
        self._buckets += count
        if self._buckets > SHARD_BUCKETS_MAX:
            raise too_many_buckets()

    def _collect(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        """Collects an aggregation for all buckets of its parent, or for each half of them if that needs less memory."""
        try:
            return self._collect_at_once(aggregation, selection)
        except TooManyEntriesError as error:
            self._splits += 1
            if selection.size == 1 or self._splits > SPLITS_MAX:
                # Another type, so that the parent does not split its own selection.
                raise SearchError(error.error_type, error.reason, error.status) from None
        halves = pairwise((0, selection.size // 2, selection.size))
        return [partial for half in halves for partial in self._collect(aggregation, selection.part(*half))]

    def _collect_at_once(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        kind = aggregation.kind
        options = aggregation.options
        if kind in kinds.PIPELINES or not selection.size:
            return [Partial()] * selection.size
        if aggregation.page is not None:
            return list(self._hits(aggregation.page, selection))
        if kind in kinds.METRICS:
            return collect_metric(self._snapshot, aggregation, selection, self._size)
        if kind in kinds.SINGLE_BUCKET:
            own = self._narrowed(aggregation, selection)
            return [Partial(buckets=[(0, each)]) for each in self._contents(aggregation, own.counts(), lambda: own)]
        match kind:
            case "terms" | "multi_terms" | "geohash_grid" | "geotile_grid":
                return self._terms(aggregation, selection)
            case "significant_terms" | "significant_text":
                return self._significant(aggregation, selection)
            case "auto_date_histogram":
                return self._auto_histogram(aggregation, selection)
            case "filters" | "adjacency_matrix":
                return self._listed(aggregation, selection, self._filters(aggregation, selection))
            case "range" | "date_range" | "ip_range" | "geo_distance":
                return self._listed(aggregation, selection, self._ranges(aggregation, selection))
            case "composite":
                parts = [
                    ordered_for_composite(each, read_keys(self._snapshot, each, selection.rows), len(selection.rows))
                    for each in aggregation.sources
                ]
                after = [at for _, at in parts] if options["has_after"] else None
                keys = self._combined([own for own, _ in parts], selection.rows, after)
                groups = Groups.of(selection, keys)
                groups = groups.take(first_of_each(groups.owners, [], options["size"]))
            case _:
                groups = Groups.of(selection, keys := self._keys(aggregation, selection.rows))
        return self._partials(aggregation, selection, groups, keys.decode)

    def _contents(self, aggregation: Aggregation, counts: Array, selection: Callable[[], Selection]) -> list[Partial]:
        """Returns buckets with their sub-aggregations. It calls `selection` for their documents if it needs them."""
        self._count_buckets(len(counts))
        if not aggregation.children:
            return list(map(Partial, counts.tolist()))
        self._size.add(len(counts) * len(aggregation.children) * ITEM_BYTES)
        own = selection()
        children = zip(*[self._collect(each, own) for each in aggregation.children], strict=True)
        return [Partial(count, children=list(each)) for count, each in zip(counts.tolist(), children, strict=True)]

    def _partials(
        self, aggregation: Aggregation, selection: Selection, groups: Groups, decode: Callable[[Array], list[Any]]
    ) -> list[Partial]:
        contents = self._contents(aggregation, groups.counts, lambda: groups.selection(selection))
        keys = decode(groups.codes)
        # A combination of keys shares its strings with others.
        parts = set(chain.from_iterable(keys)) if aggregation.kind == "composite" else keys
        parts = chain.from_iterable(keys) if aggregation.kind == "multi_terms" else parts  # type: ignore[assignment]
        self._size.add(len(keys) * ITEM_BYTES + sum([len(each) for each in parts if type(each) is str]))
        buckets = list(zip(keys, contents, strict=True))
        return [Partial(buckets=own) for own in split(buckets, groups.owners, selection.size)]

    def _hits(self, page: Page, selection: Selection) -> Iterator[Partial]:
        ordered = selection.take(np.lexsort((selection.rows, selection.owners)))
        matches = Matches.unscored(ordered.rows) if ordered.scores is None else Matches(ordered.rows, ordered.scores)
        start = 0
        for count in selection.counts().tolist():
            self._count_buckets(min(count, page.start + page.size))
            own = matches.take(np.arange(start, start := start + count))
            ranked = rank_matches(self._snapshot, own, page, page.start + page.size) if count else []
            yield Partial(hits=self._fetch(page, count, ranked))

    def _mask(self, query: q.Query) -> Array:
        mask = np.zeros(self._snapshot.row_count, bool)
        mask[self._snapshot.matches(query).rows] = True
        return mask

    def _narrowed(self, aggregation: Aggregation, selection: Selection) -> Selection:
        """Returns the documents of a single-bucket aggregation in each bucket of its parent."""
        if aggregation.kind == "sampler":
            assert selection.scores is not None
            criteria = [-selection.scores, self._snapshot.column(NODE, selection.rows).values]
            return selection.take(first_of_each(selection.owners, criteria, aggregation.options["shard_size"]))
        query = aggregation.filters[0][1]
        if aggregation.kind == "global":
            return self._select(query, aggregation.children)
        if "link" not in aggregation.options:
            return selection.take(np.flatnonzero(self._mask(query)[selection.rows]))
        if "ancestor" not in aggregation.options:
            source, target = aggregation.options["link"]
            return self._descendants(selection, target, query) if source == NODE else self._ancestors(selection, source)
        is_ancestor = self._mask(query)
        found: list[Selection] = []
        while len(selection.rows) or not found:
            found.append(selection.take(np.flatnonzero(is_ancestor[selection.rows])))
            selection = self._ancestors(selection, PARENT)
        rows, owners, _, scores = zip(*found, strict=True)
        all_scores = None if selection.scores is None else np.concatenate(scores)
        return self._distinct(Selection(np.concatenate(rows), np.concatenate(owners), selection.size, all_scores))

    def _descendants(self, selection: Selection, link: str, query: q.Query) -> Selection:
        """Replaces each document with the matches of `query` whose field `link` refers to it."""
        rows = self._snapshot.matches(query).rows
        ancestors = self._snapshot.linked_rows(link)[rows]
        if np.all(selection.rows[1:] > selection.rows[:-1]):  # Each document has one entry.
            entries = np.full(self._snapshot.row_count + 1, -1)  # The last one stands for a missing ancestor.
            entries[selection.rows] = np.arange(len(selection.rows))
            right = np.flatnonzero((left := entries[ancestors]) >= 0)
            return selection.take(left[right])._replace(rows=rows[right])
        order = np.argsort(ancestors, kind="stable")
        left, right = join(selection.rows, ancestors[order], self._snapshot.row_count)
        return selection.take(left)._replace(rows=rows[order[right]])

    def _ancestors(self, selection: Selection, link: str) -> Selection:
        """Replaces each document with the one to which its field `link` refers."""
        rows = self._snapshot.linked_rows(link)[selection.rows]
        return self._distinct(selection._replace(rows=rows).take(np.flatnonzero(rows >= 0)))

    def _distinct(self, selection: Selection) -> Selection:
        pairs = selection.rows * selection.size + selection.owners
        order = np.argsort(pairs, kind="stable")  # It takes linear time if the rows nearly ascend.
        return selection.take(order[np.flatnonzero(np.diff(pairs[order], prepend=-1))])

    def _listed(self, aggregation: Aggregation, selection: Selection, buckets: Iterable[Array]) -> list[Partial]:
        """Collects the buckets that the request lists, given the positions of the entries of each."""
        partials = [Partial(buckets=[]) for _ in range(selection.size)]
        remaining = iter(buckets)
        first = 0
        while (groups := _next_batch(selection, remaining, first, bool(aggregation.children))) is not None:
            first += len(groups.codes) // selection.size
            kept = np.argsort(groups.owners, kind="stable")
            if aggregation.kind == "adjacency_matrix" or not aggregation.children:
                kept = kept[groups.counts[kept] > 0]
            batch = self._partials(aggregation, selection, groups.take(kept), np.ndarray.tolist)
            for partial, own in zip(partials, batch, strict=True):
                partial.buckets += own.buckets
        return partials

    def _filters(self, aggregation: Aggregation, selection: Selection) -> Iterator[Array]:
        """Yields the entries that match each filter, and for an `adjacency_matrix` then each pair of filters."""
        packed = []
        for _, query in aggregation.filters:
            yield np.flatnonzero(mask := self._mask(query)[selection.rows])
            if aggregation.kind == "adjacency_matrix":
                packed.append(np.packbits(mask))
        for first, second in combinations(packed, 2):
            yield np.flatnonzero(np.unpackbits(first & second).view(bool))

    def _ranges(self, aggregation: Aggregation, selection: Selection) -> Iterator[Array]:
        options = aggregation.options
        positions, values, terms = read_values(self._snapshot, aggregation, selection.rows)
        if aggregation.kind == "geo_distance":
            values = distances_m(values, *options["origin"], is_plane=options["is_plane"]) / options["unit_m"]

        def edge(bound: Any) -> Any:
            if terms is not None:
                return bisect_left(terms, bound)
            if aggregation.type == "float" and aggregation.kind == "range":  # The bounds are rounded like the values.
                return float(np.float32(bound))
            return ceil(bound) if values.dtype.kind == "i" else bound

        for lower, upper, _ in options["ranges"]:
            inside = np.ones(len(values), bool) if lower is None else values >= edge(lower)
            own = positions[inside if upper is None else inside & (values < edge(upper))]
            yield own[np.diff(own, prepend=-1) > 0]

    def _keys(self, aggregation: Aggregation, rows: Array) -> Keys:
        if aggregation.kind == "multi_terms":
            return self._combined([read_keys(self._snapshot, each, rows) for each in aggregation.sources], rows)
        keys = read_keys(self._snapshot, aggregation, rows)
        if kinds.has_term_filter(aggregation):
            return keys.take(accepted(aggregation.options, keys.decode(np.arange(keys.size)))[keys.codes])
        return keys

    def _combined(self, parts: list[Keys], rows: Array, after: list[float] | None = None) -> Keys:
        stored = self._snapshot.row_count
        if len(rows) <= stored:  # Otherwise, the parents have multiplied the values.
            stored = max(stored, *(len(each.codes) for each in parts))
        return combined_keys(parts, stored, after)

    def _with_background(self, aggregation: Aggregation, selection: Selection, rows: Array) -> tuple[Keys, Array]:
        """Returns the keys of a selection, and for each code the number of the other `rows` that have it."""
        keys = self._keys(aggregation, np.concatenate([selection.rows, rows]))
        is_own = keys.positions < len(selection.rows)
        return keys.take(is_own), np.bincount(keys.codes[~is_own], minlength=keys.size)

    def _terms(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        options = aggregation.options
        empty = None
        order, limit = options["order"] or [("_key", False)], options["shard_size"]  # Older nodes can send no order.
        if options["min_doc_count"] == 0:
            keys, background = self._with_background(aggregation, selection, self._snapshot.matches(q.All()).rows)
            empty = np.flatnonzero(background)
            # Empty buckets tie, so only those at one end of the keys can be returned.
            wanted = limit + int(np.bincount(selection.owners[keys.positions]).max(initial=0))
            empty = empty[-wanted:] if dict(reversed(order)).get("_key") else empty[:wanted]
        else:
            keys = self._keys(aggregation, selection.rows)
        groups = Groups.of(selection, keys, empty)
        if "shard_min_doc_count" in options:
            groups = groups.take(np.flatnonzero(groups.counts >= options["shard_min_doc_count"]))
        totals = np.bincount(groups.owners, groups.counts, selection.size)
        errors = np.zeros(selection.size, np.int64)
        is_local = order[0][0] == "_key" or tuple(order[0]) == ("_count", True)
        is_pruned = np.bincount(groups.owners, minlength=selection.size) > limit
        if is_pruned.any() and (is_local or len(groups.codes) > UNPRUNED_TERMS_MAX):
            criteria = [self._criterion(aggregation, selection, groups, *each) for each in order]
            groups = groups.take(first_of_each(groups.owners, criteria, limit))
            if order[0][0] != "_key":
                last = np.searchsorted(groups.owners, np.flatnonzero(is_pruned), "right") - 1
                errors[is_pruned] = groups.counts[last] if is_local else -1
        others = totals - np.bincount(groups.owners, groups.counts, selection.size)
        partials = self._partials(aggregation, selection, groups, keys.decode)
        for partial, other, error in zip(partials, others.tolist(), errors.tolist(), strict=True):
            partial.count = int(other)
            partial.values = [error]
        return partials

    def _criterion(
        self, parent: Aggregation, selection: Selection, groups: Groups, text: str, descending: bool
    ) -> Array:
        """Returns values whose ascending order is that of one entry of `order`."""
        values = groups.codes if text == "_key" else groups.counts
        if text not in ("_key", "_count"):
            path = resolve(parent.children, text)
            own = groups.selection(selection)
            for step, _ in path.steps:
                if step.kind in kinds.METRICS:
                    values = metric_values(self._snapshot, step, path.metric, own, self._size)
                else:
                    values = (own := self._narrowed(step, own)).counts()
        return -values if descending else values

    def _significant(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        options = aggregation.options
        rows = self._snapshot.matches(aggregation.filters[0][1]).rows
        keys, background = self._with_background(aggregation, selection, rows)
        groups = Groups.of(selection, keys)
        sizes = selection.counts()
        groups = groups.take(np.flatnonzero(groups.counts >= options.get("shard_min_doc_count", 0)))
        if len(groups.codes) > UNPRUNED_TERMS_MAX:
            others = background[groups.codes].astype(float)
            scores = significance(options, groups.counts.astype(float), sizes[groups.owners], others, len(rows))
            criteria = [groups.counts < options["min_doc_count"], -scores]
            groups = groups.take(first_of_each(groups.owners, criteria, options["shard_size"]))
        partials = self._partials(aggregation, selection, groups, keys.decode)
        counts = iter(background[groups.codes].tolist())
        for partial, size in zip(partials, sizes.tolist(), strict=True):
            partial.count = size
            partial.values = [len(rows)]
            for _, bucket in partial.buckets:
                bucket.values = [next(counts)]
        return partials

    def _auto_histogram(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        """Collects buckets of one calendar unit for each owner. The reduction merges them into longer ones."""
        options = aggregation.options
        found = read_values(self._snapshot, aggregation, selection.rows)
        owners = selection.owners[found.positions]
        values = found.values.astype(np.float64)
        lowest, highest = extremes(owners, values, selection.size)
        levels = np.array([auto_level(options, span) for span in (highest - lowest).tolist()])
        starts = np.zeros(len(values), np.int64)
        for level in set(levels.tolist()):
            own = levels[owners] == level
            starts[own] = rounded_dates(auto_intervals(options, level), values[own])
        keys = value_keys(Values(found.positions, starts))
        partials = self._partials(aggregation, selection, Groups.of(selection, keys), keys.decode)
        for partial, level in zip(partials, levels.tolist(), strict=True):
            partial.values = [level]
        return partials
