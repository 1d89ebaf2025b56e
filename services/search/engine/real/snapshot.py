"""Executes queries on one tantivy searcher."""

from collections.abc import Iterable, Iterator
from math import inf
from operator import itemgetter
from sys import getsizeof
from typing import TYPE_CHECKING, Any

import tantivy
from tantivy import Occur, Order
from tantivy import Query as Native

from runtime.real.interrupts import uninterrupted
from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine.deadline import check_deadline, until_deadline
from services.search.engine.interface import COUNT_ALL, COUNTED_VALUES_MAX, Address, QueryFailed
from services.search.engine.real.array_cache import ArrayCache, Segment
from services.search.engine.real.phrase_estimates import PhraseEstimates
from services.search.engine.real.scoring import Scorer
from services.search.engine.real.sort_ranges import SortRanges
from services.search.engine.real.translation import BM25_SCALE, numeric_range, translate
from services.search.mapping.fields import MARKS
from structures.memoize import unlocked_property

if TYPE_CHECKING:
    from services.search.engine.columns import Array, Column, Matches, Vectors
    from services.search.engine.real.column_reader import ColumnReader
    from services.search.engine.real.vocabulary import Vocabulary

ESTIMATED_CLAUSES_MAX = 16
"""The clauses of a query, and the terms of a clause, beyond which an estimate of its cost would itself be costly."""
_KEY_AND_COUNT = itemgetter("key", "doc_count")


class TantivySnapshot:
    """The `Snapshot` of a tantivy index. `slots` maps field keys to the fields of the fixed schema.

    `segments` are in the order of the index's searcher. `position_bytes` is the size of their term positions.
    """

    def __init__(
        self,
        index: tantivy.Index,
        scorer: Scorer,
        slots: dict[str, str],
        watermark: int,
        segments: list[Segment],
        position_bytes: int,
    ) -> None:
        self.watermark = watermark
        self.row_count = sum(segment.size for segment in segments)
        self.schema = index.schema
        self.slots = slots
        self.scored_documents = scorer.documents
        """The document count from which tantivy computes the IDF of every field."""
        self.lengths_without_norms = scorer.lengths_without_norms
        self._searcher: Any = index.searcher()
        self._scorer = scorer
        self._segments = segments
        self._live_rows = int(self._searcher.num_docs)
        self._deleted_rows = sum(segment.deleted for segment in segments)
        self.phrases = PhraseEstimates(self._searcher, slots.get(MARKS), position_bytes / max(1, self.row_count))
        self._sort_ranges = SortRanges(self._searcher, slots, segments)
        self._dictionaries = ArrayCache()
        self._last_frequency: tuple[str, q.Value, int] = ("", "", 0)
        """The field, value and frequency of the last lookup, which a term query needs for its cost and its count.

        It is one tuple, because threads share the snapshot.
        """

    @unlocked_property
    def _reader(self) -> "ColumnReader":
        from services.search.engine.real.column_reader import ColumnReader

        return ColumnReader(self._searcher, self._scorer.searcher, self.slots, self._segments)

    def _translate(self, query: q.Query) -> Native:
        return translate(self, query)

    def segments(self) -> list[tuple[str, int, int]]:
        return [(segment.name, segment.size - segment.deleted, segment.deleted) for segment in self._segments]

    def matches(self, query: q.Query, scores: bool = False) -> "Matches":
        from services.search.engine.computed import find

        return find(self, query, scores, self._index_matches)

    def _index_matches(self, query: q.Query, scores: bool) -> "Matches":
        """Returns all matches of a query that tantivy can run."""
        if not scores:
            return self._reader.select(query, self._translate)
        if (score := q.constant_score(query, self.cost)) is not None:
            return self._reader.select(query, self._translate).with_score(score)
        matches = self._reader.score(query, lambda: translate(self, query, scores=True))
        return matches._replace(scores=matches.scores / BM25_SCALE)

    def column(self, field: str, rows: "Array | None" = None) -> "Column":
        check_deadline()
        return self._reader.column(field, rows, self._translate)

    def linked_rows(self, link: str) -> "Array":
        return self._reader.linked_rows(link, self._translate)

    def vectors(self, field: str, rows: "Array") -> Iterator["Vectors"]:
        return until_deadline(self._reader.vectors(field, rows))

    def addresses(self, rows: "Array") -> list[Address]:
        return self._reader.addresses(rows)

    def rows(self, addresses: list[Address]) -> "Array":
        return self._reader.rows(addresses)

    def cost(self, query: q.Query) -> float:
        if type(query) is q.Term:
            return self.frequency(query.field, query.value)
        pending = [query]
        total = 0.0
        for _ in range(ESTIMATED_CLAUSES_MAX):
            node = pending.pop()
            if isinstance(node, q.Term):
                total += self.frequency(node.field, node.value)
            elif isinstance(node, q.Bool):
                pending += node.must + node.filter + node.should + node.must_not
                if not node.has_requirement:
                    total += self._live_rows
            elif isinstance(node, q.Phrase):
                total += self._phrase_cost(node)
            elif isinstance(node, q.Boost | q.DisMax):
                pending += q.clauses(node)
            else:
                total += self._unscored_cost(node)
            if not pending:
                return total
        return inf

    def _phrase_cost(self, query: q.Phrase) -> float:
        if query.prefix or query.slop or len(query.terms) > ESTIMATED_CLAUSES_MAX:
            return inf
        frequencies = [self.frequency(query.field, term) for _, term in query.terms]
        return self.phrases.cost(query, frequencies)

    def _unscored_cost(self, query: q.Query) -> float:
        if isinstance(query, q.Terms) and len(query.values) <= ESTIMATED_CLAUSES_MAX:
            return sum(self.frequency(query.field, value) for value in query.values)
        if isinstance(query, q.All):
            return self._live_rows
        if isinstance(query, q.Range) and field_kinds.is_numeric(query.field):
            return self._live_rows
        return inf

    def frequency(self, field: str, value: q.Value) -> int:
        last_field, last_value, last_frequency = self._last_frequency
        if value is last_value and field == last_field:
            return last_frequency
        if (slot := self.slots.get(field)) is None:
            return 0
        frequency: int = self._searcher.doc_freq(slot, value)
        self._last_frequency = (field, value, frequency)
        return frequency

    def field_documents(self, field: str) -> int:
        slot = self.slots.get(field, "")
        return self._scorer.field_documents.get(slot, self.scored_documents)

    def _known_count(self, query: q.Query, count_max: int) -> int | None:
        """Returns the result of `count` if the term dictionary determines it, and otherwise None."""
        if count_max < 0:
            return 0
        lowest, is_exact = self._count_bound(query)
        if is_exact or lowest > count_max:
            return lowest
        return None

    def _count_bound(self, query: q.Query) -> tuple[int, bool]:
        """Returns a lower bound for the number of matches, and whether it is exact."""
        if isinstance(query, q.Term):
            frequency = self.frequency(query.field, query.value)
        elif isinstance(query, q.Phrase):
            return 0, False
        elif isinstance(query, q.Terms) and len(query.values) == 1:
            frequency = self.frequency(query.field, query.values[0])
        elif isinstance(query, q.All):
            return self._live_rows, True
        elif isinstance(query, q.Boost):
            return self._count_bound(query.query)
        else:
            bounds = [self._count_bound(clause)[0] for clause in _alternatives(query)]
            return max(bounds, default=0), False
        if not self._deleted_rows or not frequency:
            return frequency, True
        return max(0, frequency - self._deleted_rows), False  # The frequency includes deleted documents.

    def count(self, query: q.Query, count_max: int = COUNT_ALL) -> int:
        if (known_count := self._known_count(query, count_max)) is not None:
            return known_count
        if q.is_computed(query):
            return len(self.matches(query).rows)
        return int(self._searcher.search(translate(self, query), 1).count)

    def top(self, query: q.Query, limit: int, count_max: int) -> tuple[int, list[tuple[float, Address]]]:
        known_count = self._known_count(query, count_max)
        # A second collector doubles the cost of each match, so tantivy counts only if it must.
        must_count = known_count is None
        result = self._scorer.searcher.search(translate(self, query, True), self._safe_limit(limit), must_count)
        hits = [(score / BM25_SCALE, address) for score, address in result.hits[:limit]]
        if known_count is None:
            return result.count, hits
        return known_count, hits

    def top_by(
        self, query: q.Query, field: str, descending: bool, limit: int, count_max: int
    ) -> tuple[int, list[tuple[q.Value, Address]]]:
        if field not in self.slots:
            return 0, []
        known_count = self._known_count(query, count_max)
        if known_count is not None and (hits := self._top_in_range(query, field, descending, limit)):
            return known_count, hits
        result = self._sorted_search(translate(self, query), field, descending, limit, must_count=known_count is None)
        count = result.count if known_count is None else known_count
        return count, result.hits[:limit]

    def _top_in_range(self, query: q.Query, field: str, descending: bool, limit: int) -> list[Any] | None:
        """Returns the first matches of a sort if a narrow range of values has all of them, and otherwise None."""
        first_values = self._sort_ranges.choose(query, field, descending, limit, self.cost)
        if first_values is None:
            return None
        in_range = numeric_range(self, first_values, reads_postings=True)
        narrowed = Native.boolean_query([(Occur.Must, translate(self, query)), (Occur.Must, in_range)])
        hits: list[Any] = self._sorted_search(narrowed, field, descending, limit, must_count=False).hits
        if not hits or len(hits) != limit:
            return None
        last_value, _ = hits[-1]
        return hits if first_values.contains(last_value) else None  # An array can match by a later value.

    def _sorted_search(self, query: Native, field: str, descending: bool, limit: int, *, must_count: bool) -> Any:
        order = Order.Desc if descending else Order.Asc
        return self._searcher.search(query, self._safe_limit(limit), must_count, self.slots[field], 0, order)

    def _safe_limit(self, limit: int) -> int:
        """Bounds a limit, because tantivy panics on 0 and allocates memory in proportion to the limit."""
        if limit > self._live_rows:
            limit = self._live_rows
        return limit if limit > 0 else 1

    def numbers(self, field: str, addresses: list[Address]) -> list[Any]:
        if field not in self.slots or not addresses:
            return [None] * len(addresses)
        values: list[Any] = self._searcher.fast_field_values(self.slots[field], addresses)
        return values

    def stored(self, addresses: Iterable[Address]) -> Iterator[bytes]:
        for document in map(self._searcher.doc, addresses):
            stored = document.get_first("stored")
            if type(stored) is not bytes:
                raise QueryFailed("a document in the index has no stored bytes")
            yield stored

    def terms(self, field: str, prefix: str) -> list[tuple[str, int]]:
        if field not in self.slots:
            return []
        return list(self._searcher.terms_with_prefix(self.slots[field], prefix))

    @uninterrupted
    def sorted_terms(self, slot: str) -> list[str]:
        """Returns all terms of a text or keyword slot. The list is cached and must not be modified."""
        terms: list[str] | None = self._dictionaries.get(slot)
        if terms is None:
            terms = sorted(term for term, _ in self._searcher.terms_with_prefix(slot, ""))
            self._dictionaries.put(slot, terms, getsizeof(terms) + sum(map(getsizeof, terms)))
        return terms

    def matching_terms(self, query: q.Fuzzy) -> list[str]:
        if (slot := self.slots.get(query.field)) is None:
            return []
        prefix = query.value[: query.prefix_length]
        vocabulary: Vocabulary | None = self._dictionaries.get((slot, prefix))
        if vocabulary is None:
            # The automaton is much cheaper than reading all terms of a field in which nothing matches.
            if not query.prefix_length and not self.count(query):
                return []
            vocabulary = self._read_vocabulary(slot, prefix)
        return vocabulary.matching(query)

    @uninterrupted
    def _read_vocabulary(self, slot: str, prefix: str) -> "Vocabulary":
        from services.search.engine.real.vocabulary import Vocabulary

        vocabulary = Vocabulary([term for term, _ in self._searcher.terms_with_prefix(slot, prefix)])
        self._dictionaries.put((slot, prefix), vocabulary, vocabulary.nbytes)
        return vocabulary

    def value_counts(self, query: q.Query, field: str, limit: int | None) -> tuple[list[tuple[q.Value, int]], int]:
        if field not in self.slots:
            return [], 0
        wants_all_keywords = limit is None and field_kinds.is_keyword(field)
        if wants_all_keywords or field_kinds.is_text(field):
            pairs = self._searcher.terms_with_prefix(self.slots[field], "", translate(self, query))
            return [(term, count) for term, count in pairs if count], 0
        size = min(limit or COUNTED_VALUES_MAX, COUNTED_VALUES_MAX)
        result = self._aggregate(query, "terms", field, size=size, segment_size=COUNTED_VALUES_MAX)
        other_count = result["sum_other_doc_count"]
        if limit is None and other_count:
            raise QueryFailed(f"the field has more than {COUNTED_VALUES_MAX} distinct values")
        pairs = list(map(_KEY_AND_COUNT, result["buckets"]))
        if field_kinds.is_numeric(field):
            convert = int if field_kinds.is_integer(field) else float
            pairs = [(convert(key), count) for key, count in pairs]
        return pairs, other_count

    def statistics(self, query: q.Query, field: str) -> tuple[int, float, float, float]:
        if field not in self.slots:
            return 0, 0.0, 0.0, 0.0
        result = self._aggregate(query, "stats", field)
        return result["count"], result["sum"], result["min"] or 0.0, result["max"] or 0.0

    def _aggregate(self, query: q.Query, kind: str, field: str, **options: object) -> Any:
        request = {"result": {kind: {"field": self.slots[field], **options}}}
        return self._searcher.aggregate(translate(self, query), request)["result"]


def _alternatives(query: q.Query) -> tuple[q.Query, ...]:
    """Returns the clauses of a plain disjunction, each of which suffices for a match. Other queries have none."""
    if isinstance(query, q.DisMax):
        return query.queries
    if isinstance(query, q.Bool) and query.minimum == 1 and not (query.must or query.filter or query.must_not):
        return query.should
    return ()
