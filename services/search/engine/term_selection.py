"""Rewrites the queries whose terms or scores depend on the statistics of a shard."""

from heapq import nsmallest
from math import log
from typing import NamedTuple

from msgspec.structs import replace

from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine.bm25 import K1, blended_frequencies, idf
from services.search.engine.deadline import until_deadline
from services.search.engine.interface import Snapshot


class _ScoredTerm(NamedTuple):
    field: str
    term: str
    score: float


def _term_query(field: str, term: str) -> q.Query:
    return q.Term(field, term) if field_kinds.is_text(field) else q.Terms(field, [term])


def rewrite_fuzzy(snapshot: Snapshot, query: q.BestFuzzy) -> q.Query:
    """Returns the most similar terms. As in Lucene, all are scored as if they were as frequent as the most frequent."""
    fuzzy = query.query
    assert isinstance(fuzzy, q.Fuzzy)
    stricter_queries = [replace(fuzzy, distance=edits) for edits in range(fuzzy.distance)]

    def similarity(term: str) -> float:
        edits = next((stricter.distance for stricter in stricter_queries if stricter.matches(term)), fuzzy.distance)
        shorter_length = min(len(term), len(fuzzy.value))
        return 1 - edits / max(1, shorter_length)

    best = nsmallest(query.terms_max, snapshot.matching_terms(fuzzy), key=lambda term: (-similarity(term), term))
    frequencies = {term: snapshot.frequency(fuzzy.field, term) for term in best}
    documents = snapshot.field_documents(fuzzy.field)
    blended_idf = idf(max(frequencies.values(), default=0), documents)
    is_text = field_kinds.is_text(fuzzy.field)
    clauses: list[q.Query] = []
    for term, frequency in frequencies.items():
        # A keyword has the score 1 here. In Lucene, it has the BM25 score of one occurrence at the average length.
        divisor = idf(frequency, documents) if is_text else 1 + K1
        boost = max(0, similarity(term)) * blended_idf / divisor
        clauses.append(q.Boost(_term_query(fuzzy.field, term), boost))
    return q.any_of(clauses)


def rewrite_blended(snapshot: Snapshot, query: q.DisMax) -> q.DisMax:
    """Returns the query with boosts that replace the frequency of each term by its blended frequency."""
    terms = []
    for clause in query.queries:
        term = clause
        while isinstance(term, q.Boost):  # Both the query and the mapping can boost a field.
            term = term.query
        assert isinstance(term, q.Term)
        terms.append(term)
    frequencies = [snapshot.frequency(term.field, term.value) for term in terms]
    blended = blended_frequencies(frequencies)
    clauses = []
    for number, clause in enumerate(query.queries):
        documents = snapshot.field_documents(terms[number].field)
        blended_idf = idf(min(blended[number], documents), documents)
        clauses.append(q.Boost(clause, blended_idf / idf(frequencies[number], documents)))
    return q.DisMax(tuple(clauses), query.tie_breaker)


def rewrite_completions(snapshot: Snapshot, query: q.Completions) -> q.Query:
    """Returns the scored terms of a prefix. Further terms match without a score."""
    terms = snapshot.terms(query.field, query.prefix)
    scored: list[q.Query] = [q.Term(query.field, term) for term, _ in nsmallest(q.DEFAULT_EXPANSIONS, terms)]
    if len(scored) == len(terms):
        return q.any_of(scored)
    return q.Bool(filter=(query.query,), should=tuple(scored))


def rewrite_like(snapshot: Snapshot, query: q.Like) -> q.Query:
    """Returns the terms of each group that have the highest TF-IDF."""
    clauses: list[q.Query] = []
    for fields, counts in query.groups:
        candidates = _score_terms(snapshot, query, fields, counts)
        best = nsmallest(query.terms_max, candidates, key=lambda candidate: (-candidate.score, candidate.term))
        for field, term, score in best:
            lowest_score = best[-1].score
            boost = query.boost * score / lowest_score if query.boost else 1.0
            clauses.append(q.Boost(_term_query(field, term), boost))
    return q.Bool(should=tuple(clauses), minimum=query.minimums[len(clauses)])


def _score_terms(snapshot: Snapshot, query: q.Like, fields: list[str], counts: dict[str, int]) -> list[_ScoredTerm]:
    """Returns the terms whose frequency the query accepts, each in the field where most documents have it."""
    documents = snapshot.count(q.All())
    scored = []
    for term, count in until_deadline(counts.items()):
        frequencies = [snapshot.count(_term_query(field, term)) for field in fields]
        frequency = max(frequencies)
        if max(1, query.documents_min) <= frequency <= query.documents_max:
            best_field = fields[frequencies.index(frequency)]
            term_idf = 1 + log((documents + 1) / (frequency + 1))
            scored.append(_ScoredTerm(best_field, term, count * term_idf))
    return scored
