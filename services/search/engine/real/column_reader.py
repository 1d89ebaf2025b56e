"""Reads matches and columns from a tantivy searcher.

The binding returns one Python object for each match or value, at about 0.5 microseconds each. Columns and large sets of
matches are therefore cached for each segment, so that a new snapshot reads only its new segments.
"""

from collections.abc import Callable, Hashable, Iterator
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple, TypeAlias

import msgspec
import numpy as np
from tantivy import DocAddress
from tantivy import Query as Native

from runtime.real.interrupts import uninterrupted
from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine.columns import (
    Array,
    Column,
    Matches,
    Vectors,
    expand_ranges,
    follow_links,
    offsets_of,
    value_type,
)
from services.search.engine.computed import combine
from services.search.engine.real.array_cache import ArrayCache, Segment
from services.search.engine.real.checksums import read_verified
from services.search.mapping.documents import decode_stored
from services.search.mapping.fields import MARKS, NODE

Translate: TypeAlias = Callable[[q.Query], Native]

BATCH_ROWS = 100_000
"""The rows of one call into the binding, which holds the interpreter lock while it creates their objects."""
BATCHES_PER_SEARCH = 8
"""Each batch repeats the search, so batches grow beyond `BATCH_ROWS` once there would be more than this."""
READ_ROWS = 20_000
"""The rows whose values are read together. Sorting their keywords holds the interpreter lock."""
VECTOR_BLOCK_ROWS = 1024
"""The rows of a cached block of vectors. At the highest dimension a block takes 64 MB."""
SPARSE_RATIO = 50
"""Rows are read directly, without filling the cache, if the snapshot has this many times more."""
SPARSE_KEYWORD_RATIO = 250
"""The same ratio for keywords, which are read from the stored documents."""
LARGE_SEGMENT_RATIO = 50
"""A segment is large unless the snapshot has this many times more rows."""
CACHED_LEAVES_MAX = 16
"""The most leaves of a query whose matches are combined from the cache."""
CACHED_ITEMS_MIN = 10_000
"""The fewest matches or merged terms that are worth caching."""
CACHED_LEAF_BYTES = 1024
"""The encoded size up to which a leaf is the key of a cached mask."""
TERM_COST = 60
STORED_COST = 20
"""The cost of a search for one term and of reading one stored document, relative to reading one match."""
_SEGMENT_LOCAL_LEAVES = (q.Term, q.Terms, q.Range, q.Wildcard, q.Fuzzy)
"""The leaves whose matches in one segment do not depend on the terms of other segments."""


class _SegmentValue(NamedTuple):
    """A cached value, and the number of rows that were already deleted when it was read.

    It lacks those rows, so a snapshot with fewer deletions cannot use it.
    """

    value: Any
    deleted: int


class _MergedColumn(NamedTuple):
    """The cached column of several segments. `deleted` has the same meaning as in `_SegmentValue`."""

    column: Column
    segment_names: list[str]
    deleted: int


class ColumnReader:
    """The arrays of one snapshot. Its methods take `translate`, which converts a query for tantivy.

    Keeping that method of the snapshot would form a cycle, which would delay the release of the searcher.
    """

    def __init__(self, searcher: Any, scoring_searcher: Any, slots: dict[str, str], segments: list[Segment]) -> None:
        self._searcher = searcher
        self._scoring_searcher = scoring_searcher
        self._slots = slots
        self._segments = segments
        self._starts = offsets_of(np.array([segment.size for segment in segments], np.int64))
        """The first row of each segment, followed by the number of rows."""
        self._row_count = int(self._starts[-1])
        self._cache = ArrayCache()

    def addresses(self, rows: Array) -> list[DocAddress]:
        segments = np.searchsorted(self._starts, rows, "right") - 1
        documents = rows - self._starts[segments]
        return list(map(DocAddress, segments.tolist(), documents.tolist()))

    def rows(self, addresses: list[DocAddress]) -> Array:
        segments = np.fromiter(map(attrgetter("segment_ord"), addresses), np.int64, len(addresses))
        documents = np.fromiter(map(attrgetter("doc"), addresses), np.int64, len(addresses))
        rows: Array = self._starts[segments] + documents
        return rows

    def search(self, query: Native, count: int | None = None) -> Matches:
        """Returns all matches of a query, of which there are `count`, with tantivy's scores."""
        if count is None:
            count = self._searcher.search(query, 1).count
        rows = np.empty(count, np.int64)
        scores = np.empty(count)
        batch_size = max(BATCH_ROWS, count // BATCHES_PER_SEARCH)
        for start in range(0, count, batch_size):
            end = min(start + batch_size, count)
            hits = self._scoring_searcher.search(query, end - start, False, None, start).hits
            scores[start:end] = np.fromiter(map(itemgetter(0), hits), np.float64, len(hits))
            rows[start:end] = self.rows(list(map(itemgetter(1), hits)))
        return Matches(rows, scores).take(np.argsort(rows, kind="stable"))

    def score(self, query: q.Query, translated: Callable[[], Native]) -> Matches:
        """Returns the matches of a query with tantivy's scores. Many are cached, because later pages repeat a query."""
        if q.is_computed(query):
            return self.search(translated())
        key = msgspec.msgpack.encode(query)
        matches: Matches | None = self._cache.get(key)
        if matches is None:
            matches = self.search(translated())
            if len(matches.rows) >= CACHED_ITEMS_MIN:
                self._cache.put(key, matches, len(key) + matches.rows.nbytes + matches.scores.nbytes)
        return matches

    def select(self, query: q.Query, translate: Translate) -> Matches:
        """Returns the matches of a query without scores. Many are cached, because finding them needs a search."""
        if q.is_computed(query):
            return Matches.unscored(self._select(query, translate).rows)
        key = msgspec.msgpack.encode(query)
        rows: Array | None = self._cache.get(("rows", key))
        if rows is None:
            rows = self._select(query, translate).rows
            if len(rows) >= CACHED_ITEMS_MIN:
                self._cache.put(("rows", key), rows, len(key) + rows.nbytes)
        return Matches.unscored(rows)

    def _select(self, query: q.Query, translate: Translate) -> Matches:
        if isinstance(query, q.All):
            return self._combine_masks(query, translate)
        translated = _unscored(translate(query))
        count = self._searcher.search(translated, 1).count
        if count == self._searcher.num_docs:
            return self._combine_masks(q.All(), translate)
        is_sparse = count * SPARSE_RATIO < self._row_count
        if is_sparse or _count_leaves(query) > CACHED_LEAVES_MAX:
            return self.search(translated, count)
        return self._combine_masks(query, translate)

    def _combine_masks(self, query: q.Query, translate: Translate) -> Matches:
        if isinstance(query, q.Bool | q.DisMax | q.Boost | q.Resolved):
            return combine(query, False, self._row_count, lambda clause, _: self._combine_masks(clause, translate))
        mask = self._leaf_mask(query, translate) & self._live_mask()
        return Matches.unscored(np.flatnonzero(mask))

    def _live_mask(self) -> Array:
        """Returns a mask of the rows that are not deleted."""
        mask: Array | None = self._cache.get("live")
        if mask is None:
            try:
                mask = np.concatenate([np.zeros(0, bool), *map(_read_live_mask, self._segments)])
            except (OSError, ValueError, msgspec.DecodeError):  # A later commit or merge has removed a file.
                mask = self._search_mask(Native.all_query(), self._searcher.num_docs)
            self._cache.put("live", mask, mask.nbytes)
        return mask

    def _search_mask(self, query: Native, count: int | None = None) -> Array:
        matches = self.search(_unscored(query), count)
        mask = np.zeros(self._row_count, bool)
        mask[matches.rows] = True
        return mask

    def _leaf_mask(self, query: q.Query, translate: Translate) -> Array:
        """Returns a mask of a leaf's matches, which is arbitrary for deleted rows."""
        if isinstance(query, q.All):
            return self._live_mask()
        if isinstance(query, q.Range) and field_kinds.is_numeric(query.field):
            # Bounds such as `now` rarely repeat, so the column is cached instead of the mask.
            return _range_mask(query, self.column(query.field, None, translate))
        key = msgspec.msgpack.encode(query)
        if not isinstance(query, _SEGMENT_LOCAL_LEAVES) or len(key) > CACHED_LEAF_BYTES:
            return self._search_mask(translate(query))

        def load(numbers: list[int]) -> Iterator[Array]:
            restricted = q.filtered(query, *self._segment_filters(numbers, translate))
            mask = self._search_mask(translate(restricted))
            for number in numbers:
                yield mask[self._starts[number] : self._starts[number + 1]].copy()

        return np.concatenate(self._per_segment(key, load))

    def _segment_filters(self, numbers: list[int], translate: Translate) -> list[q.Query]:
        """Returns at most one filter, which includes the given segments and excludes most older ones."""
        if len(numbers) == len(self._segments) or NODE not in self._slots:
            return []
        nodes = self._segment_columns(NODE, translate)
        first_node = min(int(nodes[number].values.min()) for number in numbers)
        return [q.Range(NODE, lower=first_node)]

    def _per_segment(self, key: Hashable, load: Callable[[list[int]], Iterator[Any]]) -> list[Any]:
        """Returns a cached value for each segment. `load` yields the values of the segments that have none."""
        values: list[Any] = [None] * len(self._segments)
        missing = []
        for number, segment in enumerate(self._segments):
            cached: _SegmentValue | None = segment.cache.get(key)
            if cached is not None and cached.deleted <= segment.deleted:
                values[number] = cached.value
            else:
                missing.append(number)
        if missing:
            for number, value in zip(missing, load(missing), strict=True):
                values[number] = value
                segment = self._segments[number]
                segment.cache.put(key, _SegmentValue(value, segment.deleted), value.nbytes)
        return values

    @uninterrupted
    def column(self, field: str, rows: Array | None, translate: Translate) -> Column:
        """Returns the values of a field in the given rows, or in all rows."""
        if field not in self._slots:
            return Column.empty(field, self._row_count if rows is None else len(rows))
        column: Column | None = self._cache.get(("column", field))
        if column is None:
            if rows is not None and self._is_sparse_read(field, len(rows)):
                may_be_array = np.full(len(rows), self._has_arrays(field))
                return self._read(field, rows, may_be_array)
            column = self._concatenate(field, self._segment_columns(field, translate))
            self._cache.put(("column", field), column, column.nbytes)
        return column if rows is None else column.take(rows)

    def _is_sparse_read(self, field: str, row_count: int) -> bool:
        ratio = SPARSE_RATIO if field_kinds.is_numeric(field) else SPARSE_KEYWORD_RATIO
        return _is_stored(field) and row_count * ratio < self._row_count

    @uninterrupted
    def linked_rows(self, link: str, translate: Translate) -> Array:
        """Implements `Snapshot.linked_rows`."""
        linked: Array | None = self._cache.get(("linked", link))
        if linked is None:
            live_rows = np.flatnonzero(self._live_mask())
            links = self.column(link, None, translate)
            nodes = self.column(NODE, live_rows, translate).values
            linked = follow_links(links, nodes, live_rows)
            self._cache.put(("linked", link), linked, linked.nbytes)
        return linked

    def _concatenate(self, field: str, parts: list[Column]) -> Column:
        """Joins the columns of all segments. Snapshots share the merged terms of the large ones, which come first."""
        large_count = sum(1 for segment in self._segments if segment.size * LARGE_SEGMENT_RATIO >= self._row_count)
        large_parts = parts[:large_count]
        term_count = sum(len(part.terms) for part in large_parts if part.terms)
        if large_count < 2 or term_count < CACHED_ITEMS_MIN:
            return Column.concatenate(field, parts)
        return Column.concatenate(field, [self._merge_large(field, large_parts), *parts[large_count:]])

    def _merge_large(self, field: str, parts: list[Column]) -> Column:
        """Joins the columns of the first segments, and caches the result with one of them."""
        # A commit can reorder segments of the same size, so the cached column has them in the order of their names.
        order = sorted(range(len(parts)), key=lambda number: self._segments[number].name)
        segments = [self._segments[number] for number in order]
        names = [segment.name for segment in segments]
        deleted = sum(segment.deleted for segment in segments)
        cache = segments[0].cache
        merged: _MergedColumn | None = cache.get(("merged", field))
        if merged is None or merged.segment_names != names or merged.deleted > deleted:
            column = Column.concatenate(field, [parts[number] for number in order])
            merged = _MergedColumn(column, names, deleted)
            cache.put(("merged", field), merged, column.nbytes)
        starts_by_name = offsets_of(np.array([segment.size for segment in segments]))
        starts = starts_by_name[np.argsort(order)]
        sizes = np.diff(self._starts[: len(parts) + 1])
        return merged.column.take(expand_ranges(starts, sizes))

    def _has_arrays(self, field: str) -> bool:
        return MARKS in self._slots and self._searcher.doc_freq(self._slots[MARKS], f"many:{field}") > 0

    def _segment_rows(self, number: int) -> Array:
        return np.arange(self._starts[number], self._starts[number + 1])

    def _segment_columns(self, field: str, translate: Translate) -> list[Column]:
        def load(numbers: list[int]) -> Iterator[Column]:
            terms = self._few_terms(field, numbers) if field_kinds.is_string(field) else None
            if terms is None:
                return self._read_segments(field, numbers, translate)
            return self._invert_segments(field, terms, numbers, translate)

        return self._per_segment(("column", field), load)

    def _few_terms(self, field: str, numbers: list[int]) -> list[str] | None:
        """Returns the sorted terms of a field, or None if the stored documents of the segments are cheaper to read."""
        limit = None
        if _is_stored(field):
            stored_cost = STORED_COST * sum(self._segments[number].size for number in numbers)
            limit = (stored_cost - self._row_count) // TERM_COST
            if limit <= 0 or field == field_kinds.ID_KEY:
                return None
        pairs = self._searcher.terms_with_prefix(self._slots[field], "", None, limit)
        if len(pairs) == limit:
            return None
        return sorted(map(itemgetter(0), pairs))

    def _invert_segments(
        self, field: str, terms: list[str], numbers: list[int], translate: Translate
    ) -> Iterator[Column]:
        """Yields the column of each segment, built from the matches of each term."""
        filters = self._segment_filters(numbers, translate)
        if filters and not _is_stored(field):
            # Nothing limits the terms of such a field, so those that only older segments have are skipped.
            pairs = self._searcher.terms_with_prefix(self._slots[field], "", translate(filters[0]))
            terms = sorted(term for term, count in pairs if count)
        postings = []
        for term in terms:
            query = q.filtered(q.Terms(field, [term]), *filters)
            postings.append(self.search(translate(query)).rows)
        rows = np.concatenate([np.zeros(0, np.int64), *postings])
        frequencies = np.fromiter(map(len, postings), np.int64, len(postings))
        ordinals = np.repeat(np.arange(len(terms)), frequencies)
        offsets = offsets_of(np.bincount(rows, minlength=self._row_count))
        column = Column(offsets, ordinals[np.argsort(rows, kind="stable")], terms)
        for number in numbers:
            yield column.take(self._segment_rows(number))

    def _read_segments(self, field: str, numbers: list[int], translate: Translate) -> Iterator[Column]:
        """Yields the column of each segment, built from the values of each row."""
        is_array = np.zeros(self._row_count, bool)
        if field_kinds.is_numeric(field) and self._has_arrays(field):
            is_array = self._leaf_mask(q.Terms(MARKS, [f"many:{field}"]), translate)
        for rows in map(self._segment_rows, numbers):
            batches = np.split(rows, range(READ_ROWS, len(rows), READ_ROWS))
            parts = [self._read(field, batch, is_array[batch]) for batch in batches]
            yield Column.concatenate(field, parts)

    def _read(self, field: str, rows: Array, may_be_array: Array) -> Column:
        """Reads the values of some rows. `may_be_array` is a mask of those that can have several numbers."""
        if field_kinds.is_keyword(field):
            return Column.of(field, self._stored_values(field, rows))
        first_values = self._searcher.fast_field_values(self._slots[field], self.addresses(rows))
        arrays = np.flatnonzero(may_be_array)
        if not len(arrays) and None not in first_values:
            return Column(np.arange(len(rows) + 1), np.array(first_values, value_type(field)))
        # The binding returns only the first value of a row, so arrays come from the stored documents.
        objects = np.array(first_values, object)
        is_single = np.not_equal(objects, np.array(None)) & ~may_be_array
        single_values = Column(offsets_of(is_single), objects[is_single].astype(value_type(field)))
        array_values = Column.of(field, self._stored_values(field, rows[arrays]))
        positions = np.arange(len(rows))
        positions[arrays] = len(rows) + np.arange(len(arrays))
        return Column.concatenate(field, [single_values, array_values]).take(positions)

    def vectors(self, field: str, rows: Array) -> Iterator[Vectors]:
        """Yields blocks that contain the vectors of the ascending rows."""
        for segment, first_row in zip(self._segments, self._starts.tolist(), strict=False):
            for start in range(0, segment.size, VECTOR_BLOCK_ROWS):
                end = min(start + VECTOR_BLOCK_ROWS, segment.size)
                lower, upper = np.searchsorted(rows, (first_row + start, first_row + end))
                wanted = rows[lower:upper]
                if not len(wanted):
                    continue
                block = segment.cache.get((field, start))
                if block is None and len(wanted) * SPARSE_RATIO < end - start:
                    yield Vectors.of(wanted, self._stored_values(field, wanted))
                    continue
                if block is None:
                    # A segment's first row differs between snapshots, so a cached block has relative rows.
                    relative_rows = np.arange(start, end)
                    block = Vectors.of(relative_rows, self._stored_values(field, first_row + relative_rows))
                    segment.cache.put((field, start), block, block.nbytes)
                yield block._replace(rows=first_row + block.rows)

    def _stored_values(self, field: str, rows: Array) -> list[Any]:
        """Returns the values of a field in the stored document of each row."""
        documents = map(self._searcher.doc, self.addresses(rows))
        entries = (decode_stored(document.get_first("stored")) for document in documents)
        if field == field_kinds.ID_KEY:
            return [(entry.document.id,) for entry in entries]
        return [entry.values.get(field, ()) for entry in entries]


def _read_live_mask(segment: Segment) -> Array:
    """Returns a mask of a segment's live documents. Its deletions file has a 32-bit size and then a bit for each."""
    if not segment.deleted:
        return np.ones(segment.size, bool)
    bits = np.frombuffer(read_verified(segment.deletions_path), np.uint8, offset=4)
    mask = np.unpackbits(bits, count=segment.size, bitorder="little").view(bool)
    if np.count_nonzero(mask) != segment.size - segment.deleted:
        raise ValueError("the deletions do not match the metadata")
    return mask


def _range_mask(query: q.Range, column: Column) -> Array:
    """Returns a mask of the rows that have a value in a range."""
    inside = np.ones(len(column.values), bool)
    if query.lower is not None:
        inside &= column.values >= query.lower if query.include_lower else column.values > query.lower
    if query.upper is not None:
        inside &= column.values <= query.upper if query.include_upper else column.values < query.upper
    return column.any(inside)


def _is_stored(field: str) -> bool:
    """Returns whether the stored part of a document has the values of a field."""
    return not field_kinds.is_text(field) and field != MARKS


def _unscored(query: Native) -> Native:
    """Returns a query whose matches tie, which tantivy collects several times faster."""
    return Native.const_score_query(query, 0.0)


def _count_leaves(query: q.Query) -> int:
    return max(1, sum(map(_count_leaves, q.clauses(query))))
