"""Rewrites the queries whose terms depend on the statistics of a shard."""

from heapq import nsmallest
from math import log

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.engine.bm25 import K1, idf
from services.search.engine.interface import Snapshot


def _term(field: str, term: str) -> q.Query:
    return q.Term(field, term) if field[0] == "t" else q.Terms(field, [term])


def rewrite_fuzzy(snapshot: Snapshot, query: q.BestFuzzy) -> q.Query:
    """Returns the most similar terms. As in Lucene, all are scored as if they were as frequent as the most frequent."""
    fuzzy = query.query
    assert isinstance(fuzzy, q.Fuzzy)
    nearer = [replace(fuzzy, distance=edits) for edits in range(fuzzy.distance)]

    def similarity(term: str) -> float:
        edits = next((each.distance for each in nearer if each.matches(term)), fuzzy.distance)
        return 1 - edits / max(1, min(len(term), len(fuzzy.value)))

    best = nsmallest(query.terms_max, snapshot.matching_terms(fuzzy), lambda term: (-similarity(term), term))
    frequencies = {term: snapshot.frequency(fuzzy.field, term) for term in best}
    documents = snapshot.field_documents(fuzzy.field)
    blended_idf = idf(max(frequencies.values(), default=0), documents)
    clauses: list[q.Query] = []
    for term, frequency in frequencies.items():
        # A keyword has the score 1 here. In Lucene, it has the BM25 score of one occurrence at the average length.
        divisor = idf(frequency, documents) if fuzzy.field[0] == "t" else 1 + K1
        clauses.append(q.Boost(_term(fuzzy.field, term), max(0, similarity(term)) * blended_idf / divisor))
    return q.any_of(clauses)


def rewrite_completions(snapshot: Snapshot, query: q.Completions) -> q.Query:
    """Returns the scored terms of a prefix. Further terms match without a score."""
    terms = snapshot.terms(query.field, query.prefix)
    scored: list[q.Query] = [q.Term(query.field, term) for term, _ in nsmallest(q.DEFAULT_EXPANSIONS, terms)]
    return q.any_of(scored) if len(scored) == len(terms) else q.Bool(filter=(query.query,), should=tuple(scored))


def rewrite_like(snapshot: Snapshot, query: q.Like) -> q.Query:
    """Returns the terms of each group that have the highest TF-IDF."""
    documents = snapshot.count(q.All())
    clauses = list[q.Query]()
    for fields, counts in query.groups:
        scored = []
        for term, count in counts.items():
            frequency, field = max(
                ((snapshot.count(_term(own, term)), own) for own in fields), key=lambda each: each[0]
            )
            if max(1, query.documents_min) <= frequency <= query.documents_max:
                scored.append((count * (1 + log((documents + 1) / (frequency + 1))), field, term))
        best = nsmallest(query.terms_max, scored, lambda each: (-each[0], each[2]))
        for score, field, term in best:
            clauses.append(q.Boost(_term(field, term), query.boost * score / best[-1][0] if query.boost else 1.0))
    return q.Bool(should=tuple(clauses), minimum=query.minimums[len(clauses)])
