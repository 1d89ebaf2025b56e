"""Collects a tree of aggregations from the columns of one shard.

Each aggregation is visited once. It receives the documents of all buckets of its parent as a `Selection`, and returns
a partial result for each of those buckets. The parent's bucket to which a document or a bucket belongs is its owner.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any

import numpy as np

from services.search.aggregations import kinds
from services.search.aggregations.composite_keys import combined_keys, ordered_for_composite
from services.search.aggregations.intervals import auto_intervals, auto_level, too_many_buckets
from services.search.aggregations.listed_buckets import listed_entries
from services.search.aggregations.metric_collection import collect_metric, extremes, metric_values
from services.search.aggregations.paths import resolve
from services.search.aggregations.selection import Groups, Keys, Selection, TooManyEntriesError, first_of_each, split
from services.search.aggregations.significance import significance
from services.search.aggregations.single_buckets import select_bucket, select_matches
from services.search.aggregations.term_filters import accepted
from services.search.aggregations.values import Values, read_keys, read_values, rounded_dates, value_keys
from services.search.engine import query as q
from services.search.engine.columns import Array, Matches
from services.search.engine.deadline import check_deadline
from services.search.engine.interface import Snapshot
from services.search.errors import SearchError
from services.search.execution.column_ranking import rank_matches
from services.search.execution.ranking import Ranked
from services.search.plan import Aggregation, Hits, Page, Partial
from services.search.result_size import ITEM_BYTES, ResultSize

SHARD_BUCKETS_MAX = 500_000
"""The limit on the buckets and top hits of one shard, which returns more terms than the response has."""
LISTED_BUCKETS_FACTOR = 4
"""Filters and ranges can examine this many times more buckets, because most empty ones are not returned."""
LISTED_BATCH_ENTRIES = 2_000_000
"""The number of entries after which `filters` and ranges collect the sub-aggregations of their buckets so far."""
UNPRUNED_TERMS_MAX = 1000
"""A shard returns all its terms up to this number if their order depends on other shards, so that it is exact."""


class ColumnCollector:
    """Collects the aggregations of one request. `fetch` reads the documents of ranked matches, given their total."""

    def __init__(self, snapshot: Snapshot, size: ResultSize, fetch: Callable[[Page, int, list[Ranked]], Hits]) -> None:
        self._snapshot = snapshot
        self._size = size
        self._fetch = fetch
        self._bucket_count = 0

    def collect(self, aggregations: list[Aggregation], query: q.Query) -> list[Partial]:
        if all(aggregation.kind == "global" for aggregation in aggregations):
            query = q.NOTHING
        selection = select_matches(self._snapshot, query, aggregations)
        with np.errstate(all="ignore"):
            return [self._collect(aggregation, selection)[0] for aggregation in aggregations]

    def _count_buckets(self, count: int) -> None:
        self._bucket_count += count
        if self._bucket_count > SHARD_BUCKETS_MAX:
            raise too_many_buckets()

    def _collect(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        """Collects an aggregation for all buckets of its parent, or for each half of them if that needs less memory."""
        try:
            return self._collect_at_once(aggregation, selection)
        except TooManyEntriesError as error:
            if selection.size == 1:
                # The error changes its type, so that the parent does not split its own selection.
                raise SearchError(error.error_type, error.reason, error.status) from None
        check_deadline()
        middle = selection.size // 2
        first_half = self._collect(aggregation, selection.part(0, middle))
        second_half = self._collect(aggregation, selection.part(middle, selection.size))
        return first_half + second_half

    def _collect_at_once(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        kind = aggregation.kind
        if kind in kinds.PIPELINES or not selection.size:
            return [Partial()] * selection.size
        if aggregation.page is not None:
            return self._top_hits(aggregation.page, selection)
        if kind in kinds.METRICS:
            return collect_metric(self._snapshot, aggregation, selection, self._size)
        if kind in kinds.SINGLE_BUCKET:
            return self._single_bucket(aggregation, selection)
        match kind:
            case "terms" | "multi_terms" | "geohash_grid" | "geotile_grid":
                return self._terms(aggregation, selection)
            case "significant_terms" | "significant_text":
                return self._significant(aggregation, selection)
            case "auto_date_histogram":
                return self._auto_histogram(aggregation, selection)
            case "filters" | "adjacency_matrix" | "range" | "date_range" | "ip_range" | "geo_distance":
                return self._listed(aggregation, selection)
            case "composite":
                return self._composite(aggregation, selection)
        keys = self._keys(aggregation, selection.rows)
        return self._partials(aggregation, selection, Groups.of(selection, keys), keys.decode)

    def _buckets(self, aggregation: Aggregation, counts: Array, documents: Callable[[], Selection]) -> list[Partial]:
        """Returns buckets with their sub-aggregations. It calls `documents` only if there are sub-aggregations."""
        self._count_buckets(len(counts))
        if not aggregation.children:
            return list(map(Partial, counts.tolist()))
        self._size.add(len(counts) * len(aggregation.children) * ITEM_BYTES)
        selection = documents()
        by_child = [self._collect(child, selection) for child in aggregation.children]
        by_bucket = zip(counts.tolist(), zip(*by_child, strict=True), strict=True)
        return [Partial(count, children=list(children)) for count, children in by_bucket]

    def _partials(
        self, aggregation: Aggregation, selection: Selection, groups: Groups, decode: Callable[[Array], list[Any]]
    ) -> list[Partial]:
        """Returns for each owner a partial result with its keys and their buckets."""
        buckets = self._buckets(aggregation, groups.counts, lambda: groups.selection(selection))
        keys = decode(groups.codes)
        self._size.add(len(keys) * ITEM_BYTES + _text_bytes(aggregation, keys))
        pairs = list(zip(keys, buckets, strict=True))
        return [Partial(buckets=owned) for owned in split(pairs, groups.owners, selection.size)]

    def _top_hits(self, page: Page, selection: Selection) -> list[Partial]:
        by_owner = selection.take(np.lexsort((selection.rows, selection.owners)))
        scores = np.zeros(len(by_owner.rows)) if by_owner.scores is None else by_owner.scores
        limit = page.start + page.size
        partials = []
        start = 0
        for count in selection.counts().tolist():
            self._count_buckets(min(count, limit))
            end = start + count
            matches = Matches(by_owner.rows[start:end], scores[start:end])
            ranked = rank_matches(self._snapshot, matches, page, limit) if count else []
            partials.append(Partial(hits=self._fetch(page, count, ranked)))
            start = end
        return partials

    def _single_bucket(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        documents = select_bucket(self._snapshot, aggregation, selection)
        buckets = self._buckets(aggregation, documents.counts(), lambda: documents)
        return [Partial(buckets=[(0, bucket)]) for bucket in buckets]

    def _listed(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        """Collects the buckets that the request lists. The key of each is its position in the list."""
        partials = [Partial(buckets=[]) for _ in range(selection.size)]
        entries = listed_entries(self._snapshot, aggregation, selection)
        has_children = bool(aggregation.children)
        first_code = 0
        while (groups := _next_batch(selection, entries, first_code, has_children)) is not None:
            first_code += len(groups.codes) // selection.size
            order = np.argsort(groups.owners, kind="stable")
            if aggregation.kind == "adjacency_matrix" or not has_children:  # The merge does not need empty buckets.
                order = order[groups.counts[order] > 0]
            batch = self._partials(aggregation, selection, groups.take(order), np.ndarray.tolist)
            for partial, addition in zip(partials, batch, strict=True):
                partial.buckets += addition.buckets
        return partials

    def _composite(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        parts = []
        after_codes = []
        for source in aggregation.sources:
            source_keys = read_keys(self._snapshot, source, selection.rows)
            ordered_keys, after_code = ordered_for_composite(source, source_keys, len(selection.rows))
            parts.append(ordered_keys)
            after_codes.append(after_code)
        after = after_codes if aggregation.options["has_after"] else None
        keys = self._combined(parts, selection.rows, after)
        groups = Groups.of(selection, keys)
        groups = groups.take(first_of_each(groups.owners, [], aggregation.options["size"]))
        return self._partials(aggregation, selection, groups, keys.decode)

    def _keys(self, aggregation: Aggregation, rows: Array) -> Keys:
        if aggregation.kind == "multi_terms":
            parts = [read_keys(self._snapshot, source, rows) for source in aggregation.sources]
            return self._combined(parts, rows)
        keys = read_keys(self._snapshot, aggregation, rows)
        if not kinds.has_term_filter(aggregation):
            return keys
        is_accepted = accepted(aggregation.options, keys.decode(np.arange(keys.size)))
        return keys.take(is_accepted[keys.codes])

    def _combined(self, parts: list[Keys], rows: Array, after: list[float] | None = None) -> Keys:
        """Returns the keys that combine one key of each source. `check_entries` describes `stored`."""
        stored = self._snapshot.row_count
        if len(rows) <= stored:  # Otherwise, parent buckets repeat rows, whose values must not raise the limit.
            value_counts = [len(part.codes) for part in parts]
            stored = max(stored, *value_counts)
        return combined_keys(parts, stored, after)

    def _with_background(self, aggregation: Aggregation, selection: Selection, rows: Array) -> tuple[Keys, Array]:
        """Returns the keys of a selection, and for each code the number of the other `rows` that have it."""
        keys = self._keys(aggregation, np.concatenate([selection.rows, rows]))
        is_selected = keys.positions < len(selection.rows)
        background_counts = np.bincount(keys.codes[~is_selected], minlength=keys.size)
        return keys.take(is_selected), background_counts

    def _terms(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        """Returns each owner's top terms.

        In each result, `count` is the document count of the omitted terms, and `values` has the error bound of a count.
        """
        options = aggregation.options
        order = options["order"] or [("_key", False)]  # Older nodes can send no order.
        if options["min_doc_count"] == 0:
            keys, empty_codes = self._with_empty_terms(aggregation, selection, order)
            groups = Groups.of(selection, keys, empty_codes)
        else:
            keys = self._keys(aggregation, selection.rows)
            groups = Groups.of(selection, keys)
        if "shard_min_doc_count" in options:
            groups = groups.at_least(options["shard_min_doc_count"])
        totals = np.bincount(groups.owners, groups.counts, selection.size)
        groups, errors = self._prune_terms(aggregation, selection, groups, order)
        other_counts = totals - np.bincount(groups.owners, groups.counts, selection.size)
        partials = self._partials(aggregation, selection, groups, keys.decode)
        for partial, other_count, error in zip(partials, other_counts.tolist(), errors.tolist(), strict=True):
            partial.count = int(other_count)
            partial.values = [error]
        return partials

    def _with_empty_terms(
        self, aggregation: Aggregation, selection: Selection, order: kinds.Order
    ) -> tuple[Keys, Array]:
        """Returns the keys of a selection, and the codes of the shard's terms that can be returned as empty buckets."""
        all_rows = self._snapshot.matches(q.All()).rows
        keys, background_counts = self._with_background(aggregation, selection, all_rows)
        codes = np.flatnonzero(background_counts)
        # Empty buckets tie, so only those at one end of the keys can be returned.
        keys_per_owner = np.bincount(selection.owners[keys.positions])
        wanted = aggregation.options["shard_size"] + int(keys_per_owner.max(initial=0))
        keys_descend = next((descending for path, descending in order if path == "_key"), False)
        empty_codes = codes[-wanted:] if keys_descend else codes[:wanted]
        return keys, empty_codes

    def _prune_terms(
        self, aggregation: Aggregation, selection: Selection, groups: Groups, order: kinds.Order
    ) -> tuple[Groups, Array]:
        """Returns each owner's first `shard_size` terms, and the highest count that an omitted term can have."""
        limit = aggregation.options["shard_size"]
        errors = np.zeros(selection.size, np.int64)
        is_pruned = np.bincount(groups.owners, minlength=selection.size) > limit
        first_path, first_descends = order[0]
        is_by_key = first_path == "_key"
        is_most_frequent_first = first_path == "_count" and first_descends
        depends_on_other_shards = not is_by_key and not is_most_frequent_first
        returns_all_terms = depends_on_other_shards and len(groups.codes) <= UNPRUNED_TERMS_MAX
        if returns_all_terms or not is_pruned.any():
            return groups, errors
        criteria = []
        for path, descending in order:
            values = self._order_values(aggregation, selection, groups, path)
            criteria.append(-values if descending else values)
        groups = groups.take(first_of_each(groups.owners, criteria, limit))
        if is_most_frequent_first:
            pruned_owners = np.flatnonzero(is_pruned)
            last_buckets = np.searchsorted(groups.owners, pruned_owners, "right") - 1
            errors[is_pruned] = groups.counts[last_buckets]
        elif depends_on_other_shards:
            errors[is_pruned] = kinds.UNKNOWN_ERROR
        return groups, errors

    def _order_values(self, parent: Aggregation, selection: Selection, groups: Groups, path_text: str) -> Array:
        """Returns the value of an order path for each bucket."""
        if path_text == "_key":
            return groups.codes
        if path_text == "_count":
            return groups.counts
        path = resolve(parent.children, path_text)
        documents = groups.selection(selection)
        for step, _ in path.steps:
            if step.kind in kinds.METRICS:
                return metric_values(self._snapshot, step, path.metric, documents, self._size)
            documents = select_bucket(self._snapshot, step, documents)
        return documents.counts()

    def _significant(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        """Returns the candidate terms. The only value of a result or a bucket is its count in the background."""
        options = aggregation.options
        _, background_query = aggregation.filters[0]
        background_rows = self._snapshot.matches(background_query).rows
        keys, background_counts = self._with_background(aggregation, selection, background_rows)
        groups = Groups.of(selection, keys).at_least(options.get("shard_min_doc_count", 0))
        sizes = selection.counts()
        if len(groups.codes) > UNPRUNED_TERMS_MAX:
            scores = significance(
                options,
                count=groups.counts.astype(float),
                size=sizes[groups.owners],
                background_count=background_counts[groups.codes].astype(float),
                background_size=len(background_rows),
            )
            is_too_rare = groups.counts < options["min_doc_count"]
            groups = groups.take(first_of_each(groups.owners, [is_too_rare, -scores], options["shard_size"]))
        partials = self._partials(aggregation, selection, groups, keys.decode)
        bucket_backgrounds = iter(background_counts[groups.codes].tolist())
        for partial, size in zip(partials, sizes.tolist(), strict=True):
            partial.count = size
            partial.values = [len(background_rows)]
            for _, bucket in partial.buckets:
                bucket.values = [next(bucket_backgrounds)]
        return partials

    def _auto_histogram(self, aggregation: Aggregation, selection: Selection) -> list[Partial]:
        """Collects buckets of one calendar unit for each owner. The reduction merges them into longer ones."""
        options = aggregation.options
        positions, values, _ = read_values(self._snapshot, aggregation, selection.rows)
        owners = selection.owners[positions]
        dates = values.astype(np.float64)
        earliest, latest = extremes(owners, dates, selection.size)
        spans = (latest - earliest).tolist()
        levels = np.array([auto_level(options, span) for span in spans])
        starts = np.zeros(len(dates), np.int64)
        for level in set(levels.tolist()):
            has_level = levels[owners] == level
            starts[has_level] = rounded_dates(auto_intervals(options, level), dates[has_level])
        keys = value_keys(Values(positions, starts))
        partials = self._partials(aggregation, selection, Groups.of(selection, keys), keys.decode)
        for partial, level in zip(partials, levels.tolist(), strict=True):
            partial.values = [level]
        return partials


def _next_batch(selection: Selection, buckets: Iterator[Array], first_code: int, has_members: bool) -> Groups | None:
    """Returns the next listed buckets for all owners, ordered by code, or None after the last.

    `buckets` yields the entries of each listed bucket. Without `has_members`, the result has only their counts.
    """
    counts: list[Array] = []
    # `np.concatenate` requires at least one array.
    member_entries = [np.zeros(0, np.int64)]
    member_buckets = [np.zeros(0, np.int64)]
    member_count = 0
    for offset, entries in enumerate(buckets):
        examined_buckets = (first_code + offset + 1) * selection.size
        if examined_buckets > LISTED_BUCKETS_FACTOR * SHARD_BUCKETS_MAX:
            raise too_many_buckets()
        owners = selection.owners[entries]
        counts.append(np.bincount(owners, minlength=selection.size))
        if has_members:
            member_entries.append(entries)
            member_buckets.append(offset * selection.size + owners)
            member_count += len(entries)
        if member_count >= LISTED_BATCH_ENTRIES:
            break
    if not counts:
        return None
    bucket_count = len(counts) * selection.size
    offsets, owners = np.divmod(np.arange(bucket_count), selection.size)
    codes = first_code + offsets
    return Groups(owners, codes, np.concatenate(counts), np.concatenate(member_entries), np.concatenate(member_buckets))


def _text_bytes(aggregation: Aggregation, keys: list[Any]) -> int:
    """Returns the size of the strings in some keys."""
    parts: Iterable[Any] = keys
    if aggregation.kind == "multi_terms":
        parts = chain.from_iterable(keys)
    elif aggregation.kind == "composite":  # The keys share their strings, and the merge counts the repetitions.
        parts = set(chain.from_iterable(keys))
    return sum([len(part) for part in parts if type(part) is str])
