"""Executes queries on one tantivy searcher."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from heapq import nsmallest
from math import inf
from operator import itemgetter
from sys import getsizeof
from typing import TYPE_CHECKING, Any, cast

import tantivy
from tantivy import FieldType, Occur, Order
from tantivy import Query as Native

from runtime.real.interrupts import uninterrupted
from services.search.engine import query as q
from services.search.engine.bm25 import blended_frequencies, idf
from services.search.engine.deadline import check_deadline, until_deadline
from services.search.engine.interface import COUNT_ALL, Address, QueryFailed
from services.search.engine.real.array_cache import ArrayCache, Segment
from services.search.engine.real.phrase_estimates import PhraseEstimates
from services.search.engine.real.scoring import Scorer
from services.search.engine.real.sort_ranges import SortRanges
from services.search.engine.term_selection import rewrite_fuzzy
from services.search.mapping.fields import LONG_MARK, MARKS, REPEATS_MARK
from structures.memoize import unlocked_property

if TYPE_CHECKING:
    from services.search.engine.columns import Array, Column, Matches, Vectors
    from services.search.engine.real.column_reader import ColumnReader
    from services.search.engine.real.vocabulary import Vocabulary

BM25_SCALE = 2.200000047683716  # 2.2 as a 32-bit float, so that a constant score of 1 stays exact
"""tantivy multiplies BM25 scores by k1 + 1 and Lucene does not. Constant scores are scaled up, and results down."""
SLOPPY_MATCH_FACTOR = 0.65
"""tantivy ignores the distance of a phrase's words. This is Lucene's factor for one move at the average length."""
BUCKETS_MAX = 65_000
"""tantivy's limit on the buckets of one aggregation."""
ESTIMATED_CLAUSES_MAX = 16
AUTOMATON_INSTRUCTIONS_MAX = 64
"""tantivy builds an automaton recursively, and holds the GIL for up to a few milliseconds per instruction."""
EXPANSION_BYTES_MAX = 512 << 20
"""The limit on the estimated memory for the terms that the clauses of one query select."""
TERM_BYTES = 128
POSTINGS_BYTES = 2048
"""The memory for a term in a set, without its text, and for a term whose positions a phrase reads."""
CLAUSE_BYTES = 3072
"""The memory of a clause. One with several terms also has a bit for each document."""
POSITION_BYTES_MAX = 256 << 20
"""The limit on the positions that the phrases of one call to tantivy keep. Further phrases run separately."""
_KEY_AND_COUNT = itemgetter("key", "doc_count")


def _regex(characters: Iterable[str | None]) -> str:
    """Returns the regular expression for literal characters. None matches any character."""
    return "".join("." if each is None else f"\\x{{{ord(each):x}}}" for each in characters)


def _caseless_regex(characters: Iterable[str | None]) -> str:
    """Returns the same, with both cases of each ASCII letter. The flag `i` would also fold other letters."""
    return "".join(f"[{c}{c.swapcase()}]" if c and c.isascii() and c.isalpha() else _regex([c]) for c in characters)


def _as_regexp(query: q.Regexp | q.Wildcard) -> q.Regexp:
    if isinstance(query, q.Regexp):
        return query
    return q.Regexp(query.field, "(?s)" + ".*".join(map(_caseless_regex if query.ignore_case else _regex, query.parts)))


class _ExpansionBudget:
    """Limits the memory for the terms of a query, which tantivy holds for all clauses at once."""

    def __init__(self, bytes_max: float) -> None:
        self._remaining_bytes = bytes_max
        self.position_bytes = 0

    def charge(self, size: int) -> None:
        self._remaining_bytes -= size
        if self._remaining_bytes < 0:
            raise QueryFailed("the clauses of the query select too many terms; use fewer or narrower clauses")

    def charge_clause(self, size: int) -> None:
        """Charges at most 30% of the limit, so that three ordinary clauses work on an index of any size."""
        self.charge(min(size, EXPANSION_BYTES_MAX * 3 // 10))

    def charge_terms(self, terms: Sequence[Any]) -> None:
        text_bytes = 2 * sum(map(len, terms)) if terms and type(terms[0]) is str else 0
        self.charge_clause(TERM_BYTES * len(terms) + text_bytes)


class TantivySnapshot:
    """The `Snapshot` of a tantivy index. `slots` maps field names to the fields of the fixed schema.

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
        self.row_count = sum(each.size for each in segments)
        self._segments = segments
        self._deleted = sum(each.deleted for each in segments)
        self._schema = index.schema
        self._searcher: Any = index.searcher()
        self._scorer = scorer
        self._documents = int(self._searcher.num_docs)
        self._slots = slots
        self._phrases = PhraseEstimates(
            position_bytes / max(1, self.row_count),
            partial(self._searcher.terms_with_prefix, slots[MARKS], LONG_MARK) if MARKS in slots else list,
        )
        self._sort_ranges = SortRanges(self._searcher, slots, segments)
        self._dictionaries = ArrayCache()
        self._last_frequency: tuple[str, q.Value, int] = ("", "", 0)
        """The last term that was looked up. A term query needs its frequency for both its cost and its count."""

    @unlocked_property
    def _reader(self) -> "ColumnReader":
        from services.search.engine.real.column_reader import ColumnReader

        return ColumnReader(self._searcher, self._scorer.searcher, self._slots, self._segments)

    def segments(self) -> list[tuple[str, int, int]]:
        return [(each.name, each.size - each.deleted, each.deleted) for each in self._segments]

    def matches(self, query: q.Query, scores: bool = False) -> "Matches":
        from services.search.engine.computed import find

        def search(query: q.Query, scores: bool) -> "Matches":
            if not scores:
                return self._reader.select(query, self._native)
            if (score := q.constant_score(query, self.cost)) is not None:
                found = self._reader.select(query, self._native)
                return found._replace(scores=0 * found.scores + score)
            found = self._reader.score(query, lambda: self._native(query, scores=True))
            return found._replace(scores=found.scores / BM25_SCALE)

        return find(self, query, scores, search)

    def column(self, field: str, rows: "Array | None" = None) -> "Column":
        check_deadline()
        return self._reader.column(field, rows, self._native)

    def linked_rows(self, link: str) -> "Array":
        return self._reader.linked_rows(link, self._native)

    def vectors(self, field: str, rows: "Array") -> Iterator["Vectors"]:
        return until_deadline(self._reader.vectors(field, rows))

    def addresses(self, rows: "Array") -> list[Address]:
        return self._reader.addresses(rows)

    def rows(self, addresses: list[Address]) -> "Array":
        return self._reader.rows(addresses)

    def cost(self, query: q.Query) -> float:
        pending = [query]
        total = 0
        for _ in range(ESTIMATED_CLAUSES_MAX):
            match each := pending.pop():
                case q.Term():
                    total += self.frequency(each.field, each.value)
                case q.Phrase(prefix=False, slop=0) if len(each.terms) <= ESTIMATED_CLAUSES_MAX:
                    total += self._phrases.cost(each, [self.frequency(each.field, term) for _, term in each.terms])
                case q.Terms() if len(each.values) <= ESTIMATED_CLAUSES_MAX:
                    total += sum(self.frequency(each.field, value) for value in each.values)
                case q.Boost():
                    pending.append(each.query)
                case q.DisMax():
                    pending += each.queries
                case q.Bool():
                    pending += each.must + each.filter + each.should + each.must_not
                    total += 0 if each.must or each.filter or each.minimum else self._documents
                case q.All():
                    total += self._documents
                case q.Range() if each.field[0] in "if":
                    total += self._documents
                case _:
                    return inf
            if not pending:
                return total
        return inf

    def frequency(self, field: str, value: q.Value) -> int:
        last_field, last_value, frequency = self._last_frequency
        if value is not last_value or field != last_field:
            frequency = self._searcher.doc_freq(self._slots[field], value) if field in self._slots else 0
            self._last_frequency = field, value, frequency
        return frequency

    def field_documents(self, field: str) -> int:
        return self._scorer.field_documents.get(self._slots.get(field, ""), self._scorer.documents)

    def _known_count(self, query: q.Query, count_max: int) -> int | None:
        """Returns the result of `count` if the term dictionary determines it, and otherwise None."""
        if count_max < 0:
            return 0
        lowest, is_exact = self._count_bound(query)
        return lowest if is_exact or lowest > count_max else None

    def _count_bound(self, query: q.Query) -> tuple[int, bool]:
        """Returns a lower bound for the number of matches, and whether it is exact."""
        match query:
            case q.Term(field, value) | q.Terms(field, [value]):
                frequency = self.frequency(field, value)
                return max(0, frequency - self._deleted), not (self._deleted and frequency)
            case q.All():
                return self._documents, True
            case q.Boost():
                return self._count_bound(query.query)
            case q.DisMax(clauses) | q.Bool((), (), clauses, (), 1):
                return max([self._count_bound(each)[0] for each in clauses], default=0), False
        return 0, False

    def count(self, query: q.Query, count_max: int = COUNT_ALL) -> int:
        known = self._known_count(query, count_max)
        if known is None and q.is_computed(query):
            return len(self.matches(query).rows)
        return int(self._searcher.search(self._native(query), 1).count) if known is None else known

    def top(self, query: q.Query, limit: int, count_max: int) -> tuple[int, list[tuple[float, Address]]]:
        count, hits = self._search(query, limit, count_max)
        return count, [(score / BM25_SCALE, address) for score, address in hits]

    def top_by(
        self, query: q.Query, field: str, descending: bool, limit: int, count_max: int
    ) -> tuple[int, list[tuple[q.Value, Address]]]:
        if field not in self._slots:
            return 0, []
        order = (self._slots[field], 0, Order.Desc if descending else Order.Asc)
        known = self._known_count(query, count_max)
        if known is not None and (first := self._sort_ranges.choose(query, field, descending, limit, self.cost)):
            clauses = [(Occur.Must, self._native(query)), (Occur.Must, self._numeric_range(first, postings=True))]
            hits = self._searcher.search(Native.boolean_query(clauses), self._clamp(limit), False, *order).hits
            if len(hits) == limit > 0 and first.contains(hits[-1][0]):  # An array can match by a later value.
                return known, hits
        return self._search(query, limit, count_max, *order)

    def _search(self, query: q.Query, limit: int, count_max: int, *order: object) -> tuple[int, list[Any]]:
        """Counts the matches only if necessary, because a second collector doubles the cost of each match."""
        known = self._known_count(query, count_max)
        searcher = self._searcher if order else self._scorer.searcher
        result = searcher.search(self._native(query, scores=not order), self._clamp(limit), known is None, *order)
        return result.count if known is None else known, result.hits[:limit]

    def numbers(self, field: str, addresses: list[Address]) -> list[Any]:
        if field not in self._slots or not addresses:
            return [None] * len(addresses)
        return list(self._searcher.fast_field_values(self._slots[field], addresses))

    def stored(self, addresses: Iterable[Address]) -> Iterator[bytes]:
        for document in map(self._searcher.doc, addresses):
            if type(stored := document.get_first("stored")) is not bytes:
                raise QueryFailed("a document in the index has no stored bytes")
            yield stored

    def terms(self, field: str, prefix: str) -> list[tuple[str, int]]:
        return list(self._searcher.terms_with_prefix(self._slots[field], prefix)) if field in self._slots else []

    def matching_terms(self, query: q.Fuzzy) -> list[str]:
        if query.field not in self._slots:
            return []
        key = (self._slots[query.field], query.value[: query.prefix_length])
        vocabulary: Vocabulary | None = self._dictionaries.get(key)
        if vocabulary is None:
            # The automaton is much cheaper than reading all terms of a field in which nothing matches.
            if not query.prefix_length and not self.count(query):
                return []
            vocabulary = self._read_vocabulary(*key)
        return vocabulary.matching(query)

    @uninterrupted
    def _read_vocabulary(self, slot: str, prefix: str) -> "Vocabulary":
        from services.search.engine.real.vocabulary import Vocabulary

        vocabulary = Vocabulary([term for term, _ in self._searcher.terms_with_prefix(slot, prefix)])
        self._dictionaries.put((slot, prefix), vocabulary, vocabulary.nbytes)
        return vocabulary

    def value_counts(self, query: q.Query, field: str, limit: int | None) -> tuple[list[tuple[q.Value, int]], int]:
        if field not in self._slots:
            return [], 0
        if field[0] == "t" or (field[0] == "k" and limit is None):
            pairs = self._searcher.terms_with_prefix(self._slots[field], "", self._native(query))
            return [pair for pair in pairs if pair[1]], 0
        size = min(limit or BUCKETS_MAX, BUCKETS_MAX)
        result = self._aggregate(query, "terms", field, size=size, segment_size=BUCKETS_MAX)
        if limit is None and result["sum_other_doc_count"]:
            raise QueryFailed(f"the field has more than {BUCKETS_MAX} distinct values")
        pairs = list(map(_KEY_AND_COUNT, result["buckets"]))
        if field[0] != "k":
            convert = int if field[0] == "i" else float
            pairs = [(convert(key), count) for key, count in pairs]
        return pairs, result["sum_other_doc_count"]

    def statistics(self, query: q.Query, field: str) -> tuple[int, float, float, float]:
        if field not in self._slots:
            return 0, 0.0, 0.0, 0.0
        result = self._aggregate(query, "stats", field)
        return result["count"], result["sum"], result["min"] or 0.0, result["max"] or 0.0

    def _aggregate(self, query: q.Query, kind: str, field: str, **options: object) -> Any:
        request = {"result": {kind: {"field": self._slots[field], **options}}}
        return self._searcher.aggregate(self._native(query), request)["result"]

    def _clamp(self, limit: int) -> int:
        """Returns a safe limit: tantivy panics on 0 and allocates memory in proportion to the limit."""
        return max(1, min(limit, self._documents))

    def _native(self, query: q.Query, budget: _ExpansionBudget | None = None, *, scores: bool = False) -> Native:
        """Converts a query within the enclosing `budget`. Computed nodes have scores only with `scores`."""
        budget = budget or _ExpansionBudget(EXPANSION_BYTES_MAX)
        match query:
            case q.Phrase() if query.slop and (query.is_too_sloppy or self._may_meet_repeats(query)):
                return self._native(query.pairs(), budget)
            case q.Phrase():
                return self._phrase(query, budget)
            case q.Term():
                budget.charge(CLAUSE_BYTES)
                return self._scored(query)
            case q.All():
                return Native.const_score_query(Native.all_query(), BM25_SCALE)
            case q.Bool():
                return self._boolean(query, budget, scores=scores)
            case q.DisMax(blends=True):
                return self._native(self._blended(query), budget)
            case q.DisMax():
                return Native.disjunction_max_query(
                    [self._native(each, budget, scores=scores) for each in query.queries], float(query.tie_breaker)
                )
            case q.Boost(constant=True):
                return Native.const_score_query(self._native(query.query, budget), query.factor * BM25_SCALE)
            case q.Boost():
                return Native.boost_query(self._native(query.query, budget, scores=scores), query.factor)
            case q.BestFuzzy():
                return self._native(rewrite_fuzzy(self, query), budget)
            case q.Computed():
                return self._computed(query, budget, scores=scores)
        slot = self._slots.get(query.field)
        if slot is None:
            return Native.empty_query()
        return Native.const_score_query(self._unscored(query, slot, budget), BM25_SCALE)

    def _computed(self, query: q.Query, budget: _ExpansionBudget, *, scores: bool) -> Native:
        from services.search.engine.computed import as_terms

        terms = as_terms(self, query, scores)
        budget.charge(CLAUSE_BYTES * len(q.clauses(terms)) + self.row_count // 8)
        return self._native(terms, budget)

    def _scored(self, query: q.Term | q.Phrase) -> Native:
        if (slot := self._slots.get(query.field)) is None:
            return Native.empty_query()
        if isinstance(query, q.Term):
            term = Native.term_query(self._schema, slot, query.value, "freq")
            return self._with_field_idf(term, query.field, [query.value])
        phrase = Native.phrase_query(self._schema, slot, list(query.terms))
        if query.slop:
            sloppy = Native.phrase_query(self._schema, slot, list(query.terms), query.slop)
            phrase = Native.disjunction_max_query([phrase, Native.boost_query(sloppy, SLOPPY_MATCH_FACTOR)], 0.0)
        return self._with_field_idf(phrase, query.field, [term for _, term in query.terms])

    def _with_field_idf(self, query: Native, field: str, terms: list[str]) -> Native:
        """Replaces tantivy's IDF of some terms by Lucene's, which counts only the documents that have the field."""
        documents = self.field_documents(field)
        if documents == self._scorer.documents:
            return query
        frequencies = [self.frequency(field, term) for term in terms]
        tantivy_idf = sum(idf(each, self._scorer.documents) for each in frequencies)
        lucene_idf = sum(idf(each, documents) for each in frequencies)
        return Native.boost_query(query, lucene_idf / tantivy_idf)

    def _blended(self, query: q.DisMax) -> q.DisMax:
        """Returns the query with boosts that replace the frequency of each term by its blended frequency."""
        terms = cast(list[q.Term], [each.query if isinstance(each, q.Boost) else each for each in query.queries])
        frequencies = [self.frequency(each.field, each.value) for each in terms]
        blended = blended_frequencies(frequencies)
        clauses = []
        for at, term in enumerate(terms):
            documents = self.field_documents(term.field)
            factor = idf(min(blended[at], documents), documents) / idf(frequencies[at], documents)
            clauses.append(q.Boost(query.queries[at], factor))
        return q.DisMax(tuple(clauses), query.tie_breaker)

    def _may_meet_repeats(self, query: q.Phrase) -> bool:
        """For three or more words, tantivy's time and memory are quadratic in the copies of a term at one position."""
        return len(query.terms) > 2 and self.frequency(MARKS, REPEATS_MARK + query.field) > 0

    def _phrase(self, query: q.Phrase, budget: _ExpansionBudget) -> Native:
        size = self._phrases.position_bytes(query)
        if budget.position_bytes and budget.position_bytes + size > POSITION_BYTES_MAX:
            return self._computed(query, budget, scores=True)
        budget.position_bytes += size
        return (
            self._phrase_prefix(query, budget) if query.prefix and query.field in self._slots else self._scored(query)
        )

    def _phrase_prefix(self, query: q.Phrase, budget: _ExpansionBudget) -> Native:
        slot = self._slots[query.field]
        check_deadline()
        *words, (_, prefix) = query.terms
        if not query.is_contiguous or query.expansions > q.DEFAULT_EXPANSIONS:
            terms = self._searcher.terms_with_prefix(slot, prefix)
            if len(terms) > q.DEFAULT_EXPANSIONS or not query.is_contiguous:
                firsts = nsmallest(max(query.expansions, q.DEFAULT_EXPANSIONS), (term for term, _ in terms))
                return self._expanded_phrase(query, firsts, budget)
        phrase = Native.phrase_prefix_query(self._schema, slot, list(query.terms))
        if len(words) > 1:
            return self._with_field_idf(phrase, query.field, [term for _, term in words])
        # With one complete word, tantivy returns a constant score and ignores boosts.
        word = self._scored(q.Term(query.field, words[0][1]))
        return Native.boolean_query([(Occur.Must, word), (Occur.Must, Native.const_score_query(phrase, 0.0))])

    def _expanded_phrase(self, query: q.Phrase, last_terms: list[str], budget: _ExpansionBudget) -> Native:
        """Returns one phrase for each term. tantivy's phrase of patterns would load all positions of the rare terms."""
        if not last_terms:
            return Native.empty_query()
        *words, (position, _) = query.terms
        budget.charge(2 * POSTINGS_BYTES * len(last_terms) * len(query.terms))
        phrases = tuple(q.Phrase(query.field, [*words, (position, term)], query.slop) for term in last_terms)
        size = self._phrases.position_bytes(query)
        if budget.position_bytes + size * len(phrases) <= POSITION_BYTES_MAX:
            return self._native(q.DisMax(phrases), budget)
        count = max(1, POSITION_BYTES_MAX // size)
        parts = (q.DisMax(phrases[at : at + count]) for at in range(0, len(phrases), count))
        return Native.disjunction_max_query([self._computed(each, budget, scores=True) for each in parts], 0.0)

    def _boolean(self, query: q.Bool, budget: _ExpansionBudget, *, scores: bool) -> Native:
        if query.minimum > len(query.should):
            return Native.empty_query()
        clauses = [(Occur.Must, self._native(each, budget, scores=scores)) for each in query.must]
        filters: list[q.Query] = []
        excluded = [*query.must_not]
        for each in query.filter:  # A negation as a clause of its own would iterate over all documents.
            if isinstance(each, q.Bool) and not (each.must or each.filter or each.should or each.minimum):
                excluded += each.must_not
            else:
                filters.append(each)
        if not (query.must or filters or query.minimum):
            filters.append(q.All())
        clauses += [(Occur.Must, Native.const_score_query(self._native(each, budget), 0.0)) for each in filters]
        clauses += [(Occur.Should, self._native(each, budget, scores=scores)) for each in query.should]
        clauses += [(Occur.MustNot, self._native(each, budget)) for each in excluded]
        return Native.boolean_query(clauses, query.minimum)

    def _unscored(self, query: q.Unscored, slot: str, budget: _ExpansionBudget) -> Native:
        schema = self._schema
        # Terms and numeric ranges also build columns, which must reach the cache even if the search times out.
        if type(query) is not q.Terms and slot[0] in "tk":
            check_deadline()
        match query:
            case q.Terms(values=[value]):
                return Native.term_query(schema, slot, value, "basic")
            case q.Terms():
                budget.charge_terms(query.values)
                return Native.term_set_query(schema, slot, query.values) if query.values else Native.empty_query()
            case q.Fuzzy(prefix_length=0):
                return Native.fuzzy_term_query(schema, slot, query.value, query.distance, query.transpositions)
            case q.Fuzzy():
                terms = self._searcher.terms_with_prefix(slot, query.value[: query.prefix_length])
                return self._unscored(
                    q.Terms(query.field, [term for term, _ in until_deadline(terms) if query.matches(term)]),
                    slot,
                    budget,
                )
            case q.Regexp() | q.Wildcard():
                regexp = _as_regexp(query)
                if query.instructions <= AUTOMATON_INSTRUCTIONS_MAX and not regexp.others:
                    with suppress(ValueError):  # tantivy limits an automaton to 1,000 states.
                        return Native.regex_query(schema, slot, regexp.pattern)
                matching: list[q.Value] = [*filter(regexp.matches, until_deadline(self._dictionary(slot)))]
                return self._unscored(q.Terms(query.field, matching), slot, budget)
            case q.Range(lower=None, upper=None) if slot[0] != "t":
                return Native.exists_query(slot)
        if slot[0] in "tk":
            return self._unscored(q.Terms(query.field, list(self._terms_in(query, slot))), slot, budget)
        return self._numeric_range(query)

    def _numeric_range(self, query: q.Range, *, postings: bool = False) -> Native:
        """Returns a query that scans the field's column, or reads the `postings` of each value in the range."""
        slot = self._slots[query.field]
        kind = FieldType.Integer if slot[0] == "i" else FieldType.Float
        bounds: Any = (query.lower, query.upper)
        inclusive = (query.include_lower or query.lower is None, query.include_upper or query.upper is None)
        return Native.range_query(self._schema, slot, kind, bounds[0], bounds[1], inclusive[0], inclusive[1], postings)

    @uninterrupted
    def _dictionary(self, slot: str) -> list[str]:
        """Returns the sorted terms of a field."""
        terms: list[str] | None = self._dictionaries.get(slot)
        if terms is None:
            terms = sorted(term for term, _ in self._searcher.terms_with_prefix(slot, ""))
            self._dictionaries.put(slot, terms, getsizeof(terms) + sum(map(getsizeof, terms)))
        return terms

    def _terms_in(self, query: q.Range, slot: str) -> list[str]:
        """Returns the terms in a range. The binding offers string ranges only through its unsafe query parser."""
        check_deadline()
        terms = self._dictionary(slot)
        start = 0 if query.lower is None else bisect_left(terms, str(query.lower))
        end = len(terms) if query.upper is None else bisect_right(terms, str(query.upper))
        return [term for term in terms[start:end] if query.contains(term)]
