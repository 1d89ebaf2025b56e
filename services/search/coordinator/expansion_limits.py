"""Rejects a deletion whose phrase prefixes match more terms of an index than OpenSearch would search."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from services.search.engine import query as q
from services.search.engine.interface import Snapshot
from services.search.errors import unsafe_deletion

_Limited = q.Fuzzy | q.Phrase | q.Completions


def _expanded_terms(leaf: _Limited, snapshot: Snapshot) -> Iterable[str]:
    if isinstance(leaf, q.Fuzzy):
        return snapshot.matching_terms(leaf)
    prefix = leaf.terms[-1][1] if isinstance(leaf, q.Phrase) else leaf.prefix
    return (term for term, _ in snapshot.terms(leaf.field, prefix))


def limited_leaves(query: q.Query) -> Iterator[tuple[_Limited, int]]:
    """Yields the leaves of which OpenSearch searches only the best or the first terms, with the number of those."""
    if isinstance(query, q.Fuzzy):
        yield query, q.DEFAULT_EXPANSIONS
    elif isinstance(query, q.BestFuzzy) and isinstance(query.query, q.Fuzzy):
        yield query.query, query.terms_max
    elif isinstance(query, q.Completions) or (isinstance(query, q.Phrase) and query.prefix):
        yield query, query.expansions
    else:
        for clause in (query.query,) if isinstance(query, q.Computed) else q.clauses(query):
            yield from limited_leaves(clause)


def expanded_terms(query: q.Query, snapshot: Snapshot) -> list[list[str]]:
    """Returns the terms of each limited leaf in one shard, up to one more than the leaf's limit. It blocks."""
    return [[*dict.fromkeys(_expanded_terms(leaf, snapshot))][: limit + 1] for leaf, limit in limited_leaves(query)]


def check_expansions(query: q.Query, snapshots: list[Snapshot], remote: Sequence[list[list[str]]] = ()) -> None:
    """Raises SearchError if a leaf has more terms in the shards of an index than OpenSearch would search. It blocks.

    `remote` has the `expanded_terms` of the shards on other nodes.
    """
    for at, (leaf, limit) in enumerate(limited_leaves(query)):
        if isinstance(leaf, q.Fuzzy):  # The search applies its limit. It is listed for coordinators of release 0.5.
            continue
        terms: set[str] = set()
        for own in chain((each[at] for each in remote), (_expanded_terms(leaf, each) for each in snapshots)):
            terms.update(own)
            if len(terms) > limit:
                raise unsafe_deletion(f"a phrase prefix that matches more than {limit} terms of [{leaf.field[2:]}]")
