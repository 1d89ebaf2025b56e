"""Reads matches and columns from a tantivy searcher.

The binding returns one Python object for each match or value, at about 0.5 microseconds each. Columns and large sets of
matches are therefore cached for each segment, so that a new snapshot reads only its new segments.
"""

from collections.abc import Callable, Hashable, Iterator
from itertools import repeat
from operator import attrgetter, itemgetter
from typing import Any

import msgspec
import numpy as np
from tantivy import DocAddress
from tantivy import Query as Native

from runtime.real.interrupts import uninterrupted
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

BATCH_ROWS = 100_000
"""The rows of one call into the binding, which holds the interpreter lock while it creates their objects."""
VECTOR_BLOCK_ROWS = 1024
"""The rows of a cached block of vectors. At the highest dimension a block takes 64 MB."""
SPARSE_RATIO = 50
"""Rows are read directly, without filling the cache, if the snapshot has this many times more."""
CACHED_LEAVES_MAX = 16
"""The most leaves of a query whose matches are combined from the cache."""
CACHED_MATCHES_MIN = 10_000
"""The fewest matches whose rows or scores a snapshot caches."""
READ_ROWS = 20_000
"""The rows whose values are read together. Sorting their keywords holds the interpreter lock."""
LARGE_SEGMENT_RATIO = 50
"""A segment is large unless the snapshot has this many times more rows."""
SHARED_TERMS_MIN = 10_000
"""The fewest terms of large segments whose merged column is cached."""
TERM_COST = 60
STORED_COST = 20
"""The cost of a search for one term and of reading one stored document, relative to reading one match."""
_FIRST = itemgetter(0)
_SECOND = itemgetter(1)


class ColumnReader:
    """The arrays of one snapshot. Its methods take `native`, which converts a query with or without scores.

    Keeping that method of the snapshot would form a cycle, which would delay the release of the searcher.
    """

    def __init__(self, searcher: Any, scoring_searcher: Any, slots: dict[str, str], segments: list[Segment]) -> None:
        self._searcher = searcher
        self._scoring_searcher = scoring_searcher
        self._slots = slots
        self._segments = segments
        self._starts = offsets_of(np.array([each.size for each in segments], np.int64))
        self._row_count = int(self._starts[-1])
        self._cache = ArrayCache()

    def addresses(self, rows: Array) -> list[DocAddress]:
        segments = np.searchsorted(self._starts, rows, "right") - 1
        return list(map(DocAddress, segments.tolist(), (rows - self._starts[segments]).tolist()))

    def rows(self, addresses: list[DocAddress]) -> Array:
        segments, documents = (
            np.fromiter(map(attrgetter(name), addresses), np.int64, len(addresses)) for name in ("segment_ord", "doc")
        )
        rows: Array = self._starts[segments] + documents
        return rows

    def search(self, query: Native, count: int | None = None) -> Matches:
        """Returns all matches of a query, of which there are `count`, with tantivy's scores."""
        count = self._searcher.search(query, 1).count if count is None else count
        rows = np.empty(count, np.int64)
        scores = np.empty(count)
        batch = max(BATCH_ROWS, count // 8)  # Each batch repeats the search.
        for start in range(0, count, batch):
            hits = self._scoring_searcher.search(query, min(batch, count - start), False, None, start).hits
            rows[start : start + batch] = self.rows(list(map(_SECOND, hits)))
            scores[start : start + batch] = np.fromiter(map(_FIRST, hits), np.float64, len(hits))
        return Matches(rows, scores).take(np.argsort(rows, kind="stable"))

    def score(self, query: q.Query, native: Callable[[], Native]) -> Matches:
        """Returns the matches of a query with tantivy's scores. Many are cached, because later pages repeat a query."""
        key = b"" if q.is_computed(query) else msgspec.msgpack.encode(query)
        found: Matches | None = self._cache.get(key)
        if found is None:
            found = self.search(native())
            if key and len(found.rows) >= CACHED_MATCHES_MIN:
                self._cache.put(key, found, len(key) + found.rows.nbytes + found.scores.nbytes)
        return found

    def select(self, query: q.Query, native: Callable[[q.Query], Native]) -> Matches:
        """Returns the matches of a query without scores. Many are cached, because finding them needs a search."""
        key = b"" if q.is_computed(query) else msgspec.msgpack.encode(query)
        rows: Array | None = self._cache.get(("rows", key))
        if rows is None:
            rows = self._select(query, native).rows
            if key and len(rows) >= CACHED_MATCHES_MIN:
                self._cache.put(("rows", key), rows, len(key) + rows.nbytes)
        return Matches.unscored(rows)

    def _select(self, query: q.Query, native: Callable[[q.Query], Native]) -> Matches:
        if isinstance(query, q.All):
            return self._combine_masks(query, native)
        own = _unscored(native(query))
        count = self._searcher.search(own, 1).count
        if count == self._searcher.num_docs:
            return self._combine_masks(q.All(), native)
        if count * SPARSE_RATIO < self._row_count or _leaves(query) > CACHED_LEAVES_MAX:
            return self.search(own, count)
        return self._combine_masks(query, native)

    def _combine_masks(self, query: q.Query, native: Callable[[q.Query], Native]) -> Matches:
        if isinstance(query, q.Bool | q.DisMax | q.Boost | q.Resolved):
            return combine(query, False, self._row_count, lambda clause, _: self._combine_masks(clause, native))
        return Matches.unscored(np.flatnonzero(self._leaf_mask(query, native) & self._live()))

    def _live(self) -> Array:
        """Returns a mask of the rows that are not deleted."""
        mask: Array | None = self._cache.get("live")
        if mask is None:
            try:
                mask = np.concatenate([np.zeros(0, bool), *map(_read_live, self._segments)])
            except (OSError, ValueError, msgspec.DecodeError):  # A later commit or merge has removed a file.
                mask = np.zeros(self._row_count, bool)
                mask[self.search(_unscored(Native.all_query()), self._searcher.num_docs).rows] = True
            self._cache.put("live", mask, mask.nbytes)
        return mask

    def _leaf_mask(self, query: q.Query, native: Callable[[q.Query], Native]) -> Array:
        """Returns a mask of a leaf's matches, which is arbitrary for deleted rows."""
        if isinstance(query, q.All):
            return self._live()
        if isinstance(query, q.Range) and query.field[0] in "if":  # Bounds such as `now` rarely repeat.
            column = self.column(query.field, None, native)
            selected = np.ones(len(column.values), bool)
            if query.lower is not None:
                selected &= column.values >= query.lower if query.include_lower else column.values > query.lower
            if query.upper is not None:
                selected &= column.values <= query.upper if query.include_upper else column.values < query.upper
            return column.any(selected)

        def load(numbers: list[int]) -> Iterator[Array]:
            mask = np.zeros(self._row_count, bool)
            mask[self.search(_unscored(native(q.filtered(query, *self._cover(numbers, native))))).rows] = True
            return (mask[self._starts[at] : self._starts[at + 1]].copy() for at in numbers)

        encoded = msgspec.msgpack.encode(query)
        # The terms that other leaves select can depend on the other segments.
        if not isinstance(query, q.Term | q.Terms | q.Range | q.Wildcard | q.Fuzzy) or len(encoded) > 1024:
            return np.concatenate([*load([*range(len(self._segments))])])
        return np.concatenate(self._per_segment(encoded, load))

    def _cover(self, numbers: list[int], native: Callable[[q.Query], Native]) -> list[q.Query]:
        """Returns filters that include the given segments and exclude most older ones."""
        if len(numbers) == len(self._segments) or NODE not in self._slots:
            return []
        nodes = self._segment_columns(NODE, native)
        return [q.Range(NODE, min(int(nodes[at].values.min()) for at in numbers))]

    def _per_segment(self, key: Hashable, load: Callable[[list[int]], Iterator[Any]]) -> list[Any]:
        """Returns a cached value for each segment. `load` yields the values of the segments that have none."""
        values = []
        missing = []
        for number, segment in enumerate(self._segments):
            deleted, value = segment.cache.get(key) or (0, None)
            # A later snapshot does not read the documents that it has deleted, but this one needs them.
            if value is None or deleted > segment.deleted:
                missing.append(number)
            values.append(value)
        for number, value in zip(missing, load(missing) if missing else (), strict=True):
            segment = self._segments[number]
            values[number] = value
            segment.cache.put(key, (segment.deleted, value), value.nbytes)
        return values

    @uninterrupted
    def column(self, field: str, rows: Array | None, native: Callable[[q.Query], Native]) -> Column:
        """Returns the values of a field in the given rows, or in all rows."""
        if field not in self._slots:
            size = self._row_count if rows is None else len(rows)
            return Column(np.zeros(size + 1, np.int64), np.zeros(0, value_type(field)), Column.of(field, []).terms)
        column: Column | None = self._cache.get(("column", field))
        if column is None:
            cost = 1 if field[0] in "if" else STORED_COST // 4
            if rows is not None and len(rows) * cost * SPARSE_RATIO < self._row_count and _is_stored(field):
                return self._read(field, rows, np.arange(len(rows)) if self._has_arrays(field) else rows[:0])
            column = self._concatenate(field, self._segment_columns(field, native))
            self._cache.put(("column", field), column, column.nbytes)
        return column if rows is None else column.take(rows)

    @uninterrupted
    def linked_rows(self, link: str, native: Callable[[q.Query], Native]) -> Array:
        """Implements `Snapshot.linked_rows`."""
        linked: Array | None = self._cache.get(("linked", link))
        if linked is None:
            rows = np.flatnonzero(self._live())
            linked = follow_links(self.column(link, None, native), self.column(NODE, rows, native).values, rows)
            self._cache.put(("linked", link), linked, linked.nbytes)
        return linked

    def _concatenate(self, field: str, parts: list[Column]) -> Column:
        """Joins the columns of all segments. Snapshots share the merged terms of the large ones, which come first."""
        count = sum(each.size * LARGE_SEGMENT_RATIO >= self._row_count for each in self._segments)
        if count < 2 or sum(len(each.terms or ()) for each in parts[:count]) < SHARED_TERMS_MIN:
            return Column.concatenate(field, parts)
        # A commit can reorder segments of the same size.
        numbers = sorted(range(count), key=lambda at: self._segments[at].name)
        large = [self._segments[at] for at in numbers]
        names = [each.name for each in large]
        deleted = sum(each.deleted for each in large)
        cached_names, cached_deleted, merged = large[0].cache.get(("merged", field)) or ([], 0, None)
        if merged is None or cached_names != names or cached_deleted > deleted:  # As in `_per_segment`.
            merged = Column.concatenate(field, [parts[at] for at in numbers])
            large[0].cache.put(("merged", field), (names, deleted, merged), merged.nbytes)
        starts = offsets_of(np.array([each.size for each in large]))[np.argsort(numbers)]
        merged = merged.take(expand_ranges(starts, np.diff(self._starts[: count + 1])))
        return Column.concatenate(field, [merged, *parts[count:]])

    def _has_arrays(self, field: str) -> bool:
        return MARKS in self._slots and self._searcher.doc_freq(self._slots[MARKS], f"many:{field}") > 0

    def _segment_rows(self, number: int) -> Array:
        return np.arange(self._starts[number], self._starts[number + 1])

    def _segment_columns(self, field: str, native: Callable[[q.Query], Native]) -> list[Column]:
        def load(numbers: list[int]) -> Iterator[Column]:
            if field[0] in "kt" and (terms := self._few_terms(field, numbers)) is not None:
                cover = self._cover(numbers, native)
                if cover and not _is_stored(field):
                    pairs = self._searcher.terms_with_prefix(self._slots[field], "", native(cover[0]))
                    terms = sorted(term for term, count in pairs if count)
                whole = self._invert(field, terms, cover, native)
                yield from (whole.take(self._segment_rows(at)) for at in numbers)
                return
            arrays = np.zeros(self._row_count, bool)
            if field[0] in "if" and self._has_arrays(field):
                arrays = self._leaf_mask(q.Terms(MARKS, [f"many:{field}"]), native)
            for rows in map(self._segment_rows, numbers):
                batches = np.split(rows, range(READ_ROWS, len(rows), READ_ROWS))
                yield Column.concatenate(
                    field, [self._read(field, own, np.flatnonzero(arrays[own])) for own in batches]
                )

        return self._per_segment(("column", field), load)

    def _few_terms(self, field: str, numbers: list[int]) -> list[str] | None:
        """Returns the sorted terms of a field, or None if the stored documents of the segments are cheaper to read."""
        limit = None
        if _is_stored(field):
            stored_cost = STORED_COST * sum(self._segments[at].size for at in numbers)
            if (limit := (stored_cost - self._row_count) // TERM_COST) <= 0 or field == "k:_id":
                return None
        terms = self._searcher.terms_with_prefix(self._slots[field], "", None, limit)
        return None if len(terms) == limit else sorted(map(_FIRST, terms))

    def _invert(
        self, field: str, terms: list[str], filters: list[q.Query], native: Callable[[q.Query], Native]
    ) -> Column:
        """Builds a column from the matches of each term. Only the rows that match `filters` have values."""
        postings = [self.search(native(q.filtered(q.Terms(field, [term]), *filters))).rows for term in terms]
        rows = np.concatenate([np.zeros(0, np.int64), *postings])
        ordinals = np.repeat(np.arange(len(terms)), np.array(list(map(len, postings)), np.int64))
        offsets = offsets_of(np.bincount(rows, minlength=self._row_count))
        return Column(offsets, ordinals[np.argsort(rows, kind="stable")], terms)

    def _read(self, field: str, rows: Array, arrays: Array) -> Column:
        """Reads the values of some rows. `arrays` has the positions of the rows that can have several numbers."""
        if field[0] == "k":
            return Column.of(field, self._stored_values(field, rows))
        firsts = self._searcher.fast_field_values(self._slots[field], self.addresses(rows))
        if not len(arrays) and None not in firsts:
            return Column(np.arange(len(rows) + 1), np.array(firsts, value_type(field)))
        objects = np.array(firsts, object)
        present = np.not_equal(objects, np.array(None))
        present[arrays] = False
        singles = Column(offsets_of(present), objects[present].astype(value_type(field)))
        positions = np.arange(len(rows))
        positions[arrays] = len(rows) + np.arange(len(arrays))
        several = Column.of(field, self._stored_values(field, rows[arrays]))
        return Column.concatenate(field, [singles, several]).take(positions)

    def vectors(self, field: str, rows: Array) -> Iterator[Vectors]:
        """Yields blocks that contain the vectors of the ascending rows."""
        for segment, base in zip(self._segments, self._starts.tolist(), strict=False):
            for start in range(0, segment.size, VECTOR_BLOCK_ROWS):
                end = min(start + VECTOR_BLOCK_ROWS, segment.size)
                wanted = rows[slice(*np.searchsorted(rows, (base + start, base + end)))]
                if not len(wanted):
                    continue
                if (block := segment.cache.get((field, start))) is None:
                    if len(wanted) * SPARSE_RATIO < end - start:
                        yield Vectors.of(wanted, self._stored_values(field, wanted))
                        continue
                    own = np.arange(start, end)
                    block = Vectors.of(own, self._stored_values(field, base + own))
                    segment.cache.put((field, start), block, block.nbytes)
                yield block._replace(rows=base + block.rows)

    def _stored_values(self, field: str, rows: Array) -> list[Any]:
        documents = map(self._searcher.doc, self.addresses(rows))
        stored = (decode_stored(each.get_first("stored")) for each in documents)
        if field == "k:_id":
            return [(each.document.id,) for each in stored]
        return list(map(dict.get, map(attrgetter("values"), stored), repeat(field), repeat(())))


def _read_live(segment: Segment) -> Array:
    """Returns a mask of a segment's live documents. Its deletions file has a 32-bit size and then a bit for each."""
    if not segment.deleted:
        return np.ones(segment.size, bool)
    bits = np.frombuffer(read_verified(segment.deletions_path), np.uint8, offset=4)
    mask = np.unpackbits(bits, count=segment.size, bitorder="little").view(bool)
    if np.count_nonzero(mask) != segment.size - segment.deleted:
        raise ValueError("the deletions do not match the metadata")
    return mask


def _is_stored(field: str) -> bool:
    """Returns whether the stored part of a document has the values of a field."""
    return field[0] != "t" and field != MARKS


def _unscored(query: Native) -> Native:
    """Returns a query whose matches tie, which tantivy collects several times faster."""
    return Native.const_score_query(query, 0.0)


def _leaves(query: q.Query) -> int:
    return sum(map(_leaves, q.clauses(query))) or 1
