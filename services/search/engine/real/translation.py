"""Translates queries to those of tantivy, with the scores of Lucene."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from contextlib import suppress
from heapq import nsmallest
from typing import Any, Protocol

from tantivy import FieldType, Occur, Schema
from tantivy import Query as Native

from services.search.engine import field_kinds, memory
from services.search.engine import query as q
from services.search.engine.bm25 import K1, B, idf
from services.search.engine.deadline import check_deadline, until_deadline
from services.search.engine.interface import QueryFailed, Snapshot
from services.search.engine.real.phrase_estimates import PhraseEstimates
from services.search.engine.term_selection import rewrite_blended, rewrite_fuzzy
from services.search.mapping.fields import MARKS, REPEATS_MARK

BM25_SCALE = 2.200000047683716  # 2.2 as a 32-bit float, so that a constant score of 1 stays exact
"""tantivy multiplies BM25 scores by k1 + 1 and Lucene does not. Constant scores are scaled up, and results down."""
SLOPPY_MATCH_FACTOR = 0.65
"""tantivy ignores the distance of a phrase's words. This is Lucene's factor for one move at the average length."""
AUTOMATON_INSTRUCTIONS_MAX = 64
"""tantivy builds an automaton recursively, and holds the GIL for up to a few milliseconds per instruction."""

TERM_BYTES = 128
"""The memory for a term in a set, without its text."""
PHRASE_TERM_BYTES = 4096
"""The memory for a term whose positions an expanded phrase reads."""
CLAUSE_BYTES = 3072
"""The memory of a clause. One with several terms also has a bit for each document."""
TERM_SET_SHARE = 0.3
"""A set of terms counts as at most this share of the memory limit, so that three work on an index of any size."""
POSITIONS_SHARE = 0.5
"""The share of the memory limit that the positions of phrases can take at once. Further phrases run separately."""


class IndexView(Snapshot, Protocol):
    """The parts of a `TantivySnapshot` that a translation reads."""

    schema: Schema
    slots: dict[str, str]
    scored_documents: int
    lengths_without_norms: dict[str, float]
    phrases: PhraseEstimates

    def sorted_terms(self, slot: str) -> list[str]:
        """Returns all terms of a field of the schema, in order."""


def translate(snapshot: IndexView, query: q.Query, scores: bool = False) -> Native:
    """Returns tantivy's form of a query. Computed nodes have scores only with `scores`. Raises QueryFailed."""
    # The two most common queries have a single clause, whose memory does not need to be counted.
    if type(query) is q.Term:
        return _term_query(snapshot, query)
    if type(query) is q.Phrase and not query.slop and not query.prefix:
        return _phrase_query(snapshot, query)
    return _Translator(snapshot).translate(query, scores)


def numeric_range(snapshot: IndexView, query: q.Range, *, reads_postings: bool = False) -> Native:
    """Returns a query that scans the field's column, or reads the postings of each value in the range."""
    slot = snapshot.slots[query.field]
    value_type = FieldType.Integer if field_kinds.is_integer(query.field) else FieldType.Float
    lower: Any = query.lower
    upper: Any = query.upper
    include_lower = query.include_lower or lower is None
    include_upper = query.include_upper or upper is None
    return Native.range_query(
        snapshot.schema, slot, value_type, lower, upper, include_lower, include_upper, reads_postings
    )


def _term_query(snapshot: IndexView, query: q.Term) -> Native:
    if (slot := snapshot.slots.get(query.field)) is None:
        return Native.empty_query()
    ignores_frequencies = field_kinds.has_option(query.field, field_kinds.WITHOUT_FREQUENCIES)
    term = Native.term_query(snapshot.schema, slot, query.value, "basic" if ignores_frequencies else "freq")
    if slot in snapshot.lengths_without_norms:
        # tantivy skips blocks by score bounds that assume norms. It does not skip in an intersection.
        term = Native.boolean_query([(Occur.Must, term), (Occur.Must, Native.const_score_query(term, 0.0))])
    if snapshot.field_documents(query.field) == snapshot.scored_documents:
        return term
    return _with_field_idf(snapshot, term, query.field, [(0, query.value)])


def _phrase_query(snapshot: IndexView, query: q.Phrase) -> Native:
    if (slot := snapshot.slots.get(query.field)) is None:
        return Native.empty_query()
    phrase = Native.phrase_query(snapshot.schema, slot, list(query.terms))
    if query.slop:
        sloppy = Native.phrase_query(snapshot.schema, slot, list(query.terms), query.slop)
        phrase = Native.disjunction_max_query([phrase, Native.boost_query(sloppy, SLOPPY_MATCH_FACTOR)], 0.0)
    return _with_field_idf(snapshot, phrase, query.field, query.terms)


def _with_field_idf(snapshot: IndexView, query: Native, field: str, terms: list[tuple[int, str]]) -> Native:
    """Replaces tantivy's IDF of some terms by Lucene's, which counts only the documents that have the field."""
    field_documents = snapshot.field_documents(field)
    if field_documents == snapshot.scored_documents:
        return query
    tantivy_idf = 0.0
    lucene_idf = 0.0
    for _, term in terms:
        frequency = snapshot.frequency(field, term)
        tantivy_idf += idf(frequency, snapshot.scored_documents)
        lucene_idf += idf(frequency, field_documents)
    factor = lucene_idf / tantivy_idf
    if average_length := snapshot.lengths_without_norms.get(snapshot.slots[field]):
        # Lucene assumes the length 1, and the padding makes it 0. This factor is exact for one occurrence.
        saturation = 1 + K1 * (1 - B)
        factor *= saturation / (saturation + K1 * B / average_length)
    return Native.boost_query(query, factor)


class _Translator:
    """Translates one query, and counts the memory that tantivy will hold for all of its clauses at once."""

    __slots__ = ("_position_bytes", "_snapshot", "_term_bytes")

    def __init__(self, snapshot: IndexView) -> None:
        self._snapshot = snapshot
        self._term_bytes = 0
        self._position_bytes = 0

    def translate(self, query: q.Query, scores: bool = False) -> Native:
        if isinstance(query, q.Term):
            self._count_bytes(CLAUSE_BYTES)
            return _term_query(self._snapshot, query)
        if isinstance(query, q.Bool):
            return self._boolean(query, scores)
        if isinstance(query, q.Phrase):
            return self._phrase(query)
        if isinstance(query, q.All):
            return Native.const_score_query(Native.all_query(), BM25_SCALE)
        if isinstance(query, q.DisMax):
            return self._dis_max(query, scores)
        if isinstance(query, q.Boost):
            if query.constant:
                return Native.const_score_query(self.translate(query.query), query.factor * BM25_SCALE)
            return Native.boost_query(self.translate(query.query, scores), query.factor)
        if isinstance(query, q.BestFuzzy):
            return self.translate(rewrite_fuzzy(self._snapshot, query))
        if isinstance(query, q.Computed):
            return self._computed(query, scores=scores)
        if (slot := self._snapshot.slots.get(query.field)) is None:
            return Native.empty_query()
        return Native.const_score_query(self._unscored(query, slot), BM25_SCALE)

    def _count_bytes(self, size: int) -> None:
        self._term_bytes += size
        if self._term_bytes > memory.QUERY_BYTES_MAX:
            raise QueryFailed("the clauses of the query select too many terms; use fewer or narrower clauses")

    def _computed(self, query: q.Query, *, scores: bool) -> Native:
        """Runs a query separately, and returns a query for its matches."""
        from services.search.engine.computed import as_terms

        terms = as_terms(self._snapshot, query, scores)
        bitset_bytes = self._snapshot.row_count // 8
        self._count_bytes(CLAUSE_BYTES * len(q.clauses(terms)) + bitset_bytes)
        return self.translate(terms)

    def _dis_max(self, query: q.DisMax, scores: bool) -> Native:
        if query.blends:
            return self.translate(rewrite_blended(self._snapshot, query))
        clauses = [self.translate(clause, scores) for clause in query.queries]
        return Native.disjunction_max_query(clauses, float(query.tie_breaker))

    def _boolean(self, query: q.Bool, scores: bool) -> Native:
        if query.minimum > len(query.should):
            return Native.empty_query()
        filters: list[q.Query] = []
        excluded = list(query.must_not)
        for clause in query.filter:
            # A negation as a clause of its own would iterate over all documents.
            if isinstance(clause, q.Bool) and not clause.has_requirement and not clause.should:
                excluded += clause.must_not
            else:
                filters.append(clause)
        if not (query.must or filters or query.minimum):
            filters.append(q.All())

        clauses = [(Occur.Must, self.translate(clause, scores)) for clause in query.must]
        clauses += [(Occur.Must, Native.const_score_query(self.translate(clause), 0.0)) for clause in filters]
        clauses += [(Occur.Should, self.translate(clause, scores)) for clause in query.should]
        clauses += [(Occur.MustNot, self.translate(clause)) for clause in excluded]
        return Native.boolean_query(clauses, query.minimum)

    def _phrase(self, query: q.Phrase) -> Native:
        if query.slop and (query.is_too_sloppy or self._may_meet_repeats(query)):
            return self.translate(query.pairs())
        size = self._snapshot.phrases.position_bytes(query)
        is_first_phrase = self._position_bytes == 0
        if not is_first_phrase and self._position_bytes + size > _position_bytes_max():
            return self._computed(query, scores=True)
        self._position_bytes += size
        if query.prefix and query.field in self._snapshot.slots:
            return self._phrase_prefix(query)
        return _phrase_query(self._snapshot, query)

    def _may_meet_repeats(self, query: q.Phrase) -> bool:
        """For three or more words, tantivy's time and memory are quadratic in the copies of a term at one position."""
        return len(query.terms) > 2 and self._snapshot.frequency(MARKS, REPEATS_MARK + query.field) > 0

    def _phrase_prefix(self, query: q.Phrase) -> Native:
        check_deadline()
        snapshot = self._snapshot
        words = query.terms[:-1]
        _, prefix = query.terms[-1]
        # tantivy's phrase prefix is contiguous, and always has the default number of expansions.
        if not query.is_contiguous or query.expansions > q.DEFAULT_EXPANSIONS:
            completions = [term for term, _ in snapshot.terms(query.field, prefix)]
            if not query.is_contiguous or len(completions) > q.DEFAULT_EXPANSIONS:
                expansions = max(query.expansions, q.DEFAULT_EXPANSIONS)
                return self._expanded_phrase(query, nsmallest(expansions, completions))
        phrase = Native.phrase_prefix_query(snapshot.schema, snapshot.slots[query.field], list(query.terms))
        if len(words) > 1:
            return _with_field_idf(snapshot, phrase, query.field, words)
        # With one complete word, tantivy returns a constant score and ignores boosts.
        _, word = words[0]
        scored_word = _term_query(snapshot, q.Term(query.field, word))
        return Native.boolean_query([(Occur.Must, scored_word), (Occur.Must, Native.const_score_query(phrase, 0.0))])

    def _expanded_phrase(self, query: q.Phrase, last_terms: list[str]) -> Native:
        """Returns one phrase for each term. tantivy's phrase of patterns would load all positions of the rare terms."""
        if not last_terms:
            return Native.empty_query()
        self._count_bytes(PHRASE_TERM_BYTES * len(last_terms) * len(query.terms))
        words = query.terms[:-1]
        last_position, _ = query.terms[-1]
        phrases = tuple(q.Phrase(query.field, [*words, (last_position, term)], query.slop) for term in last_terms)
        phrase_bytes = self._snapshot.phrases.position_bytes(query)
        if self._position_bytes + phrase_bytes * len(phrases) <= _position_bytes_max():
            return self.translate(q.DisMax(phrases))
        batch_size = max(1, _position_bytes_max() // phrase_bytes)
        batches = []
        for start in range(0, len(phrases), batch_size):
            batch = q.DisMax(phrases[start : start + batch_size])
            batches.append(self._computed(batch, scores=True))
        return Native.disjunction_max_query(batches, 0.0)

    def _unscored(self, query: q.Unscored, slot: str) -> Native:
        # Terms and numeric ranges also build columns, which must reach the cache even if the search times out.
        # They therefore do not check the deadline.
        if isinstance(query, q.Terms):
            return self._term_set(slot, query.values)
        if isinstance(query, q.Range):
            return self._range(query, slot)
        check_deadline()
        if isinstance(query, q.Fuzzy):
            return self._fuzzy(query, slot)
        return self._pattern(query, slot)

    def _term_set(self, slot: str, terms: Sequence[Any]) -> Native:
        if not terms:
            return Native.empty_query()
        if len(terms) == 1:
            return Native.term_query(self._snapshot.schema, slot, terms[0], "basic")
        size = TERM_BYTES * len(terms)
        if type(terms[0]) is str:
            size += 2 * sum(map(len, terms))  # Both Python and tantivy have a copy of the text.
        self._count_bytes(min(size, int(TERM_SET_SHARE * memory.QUERY_BYTES_MAX)))
        return Native.term_set_query(self._snapshot.schema, slot, terms)

    def _fuzzy(self, query: q.Fuzzy, slot: str) -> Native:
        snapshot = self._snapshot
        if not query.prefix_length:
            return Native.fuzzy_term_query(snapshot.schema, slot, query.value, query.distance, query.transpositions)
        candidates = snapshot.terms(query.field, query.value[: query.prefix_length])
        return self._term_set(slot, [term for term, _ in until_deadline(candidates) if query.matches(term)])

    def _pattern(self, query: q.Regexp | q.Wildcard, slot: str) -> Native:
        regexp = query if isinstance(query, q.Regexp) else _as_regexp(query)
        if query.instructions <= AUTOMATON_INSTRUCTIONS_MAX and not regexp.others:
            with suppress(ValueError):  # tantivy limits an automaton to 1,000 states.
                return Native.regex_query(self._snapshot.schema, slot, regexp.pattern)
        candidates = self._snapshot.sorted_terms(slot)
        return self._term_set(slot, list(filter(regexp.matches, until_deadline(candidates))))

    def _range(self, query: q.Range, slot: str) -> Native:
        is_unbounded = query.lower is None and query.upper is None
        if field_kinds.is_numeric(query.field):
            return Native.exists_query(slot) if is_unbounded else numeric_range(self._snapshot, query)
        check_deadline()
        if is_unbounded and field_kinds.is_keyword(query.field):
            return Native.exists_query(slot)
        # The binding offers string ranges only through its unsafe query parser.
        terms = self._snapshot.sorted_terms(slot)
        start = 0 if query.lower is None else bisect_left(terms, str(query.lower))
        end = len(terms) if query.upper is None else bisect_right(terms, str(query.upper))
        return self._term_set(slot, [term for term in terms[start:end] if query.contains(term)])


def _position_bytes_max() -> int:
    return int(POSITIONS_SHARE * memory.QUERY_BYTES_MAX)


def _as_regexp(query: q.Wildcard) -> q.Regexp:
    parts = [_part_pattern(part, query.ignore_case) for part in query.parts]
    return q.Regexp(query.field, "(?s)" + ".*".join(parts))


def _part_pattern(characters: Iterable[str | None], ignore_case: bool) -> str:
    """Returns the regular expression for literal characters. None matches any character."""
    items = []
    for character in characters:
        if character is None:
            items.append(".")
        elif ignore_case and character.isascii() and character.isalpha():
            items.append(f"[{character}{character.swapcase()}]")  # The flag `i` would also fold other letters.
        else:
            items.append(f"\\x{{{ord(character):x}}}")
    return "".join(items)
