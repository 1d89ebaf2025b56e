"""Rejects a deletion whose fuzzy terms or phrase prefixes match more terms of an index than OpenSearch would search."""

from collections.abc import Iterable, Iterator

from services.search.engine import query as q
from services.search.engine.interface import Snapshot
from services.search.errors import approximate


def _expanded_terms(leaf: q.Fuzzy | q.Phrase | q.Completions, snapshot: Snapshot) -> Iterable[str]:
    if isinstance(leaf, q.Fuzzy):
        return snapshot.matching_terms(leaf)
    prefix = leaf.terms[-1][1] if isinstance(leaf, q.Phrase) else leaf.prefix
    return (term for term, _ in snapshot.terms(leaf.field, prefix))


def limited_leaves(query: q.Query) -> Iterator[q.Fuzzy | q.Phrase | q.Completions]:
    """Yields the leaves of which OpenSearch searches only the best or the first terms."""
    if isinstance(query, q.Fuzzy | q.Completions) or (isinstance(query, q.Phrase) and query.prefix):
        yield query
    else:
        for clause in (query.query,) if isinstance(query, q.Computed) else q.clauses(query):
            yield from limited_leaves(clause)


def check_expansions(query: q.Query, snapshots: list[Snapshot]) -> None:
    """Raises SearchError if a leaf has more terms in the shards of an index than OpenSearch would search. It blocks."""
    for leaf in limited_leaves(query):
        limit = leaf.expansions if isinstance(leaf, q.Phrase) else q.DEFAULT_EXPANSIONS
        terms: set[str] = set()
        for snapshot in snapshots:
            terms.update(_expanded_terms(leaf, snapshot))
            if len(terms) > limit:
                kind = "fuzzy term" if isinstance(leaf, q.Fuzzy) else "phrase prefix"
                raise approximate(f"a {kind} that matches more than {limit} terms of [{leaf.field[2:]}]")
