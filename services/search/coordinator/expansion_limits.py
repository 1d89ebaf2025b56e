"""Rejects a deletion whose phrase prefixes match more terms of an index than OpenSearch would search."""

from collections.abc import Iterable, Iterator, Sequence

from services.search.engine import query as q
from services.search.engine.field_kinds import name_of
from services.search.engine.interface import Snapshot
from services.search.errors import unsafe_deletion

_Limited = q.Fuzzy | q.Phrase | q.Completions


def _expanded_terms(leaf: _Limited, snapshot: Snapshot) -> Iterable[str]:
    if isinstance(leaf, q.Fuzzy):
        return snapshot.matching_terms(leaf)
    if isinstance(leaf, q.Phrase):
        _, prefix = leaf.terms[-1]
    else:
        prefix = leaf.prefix
    return (term for term, _ in snapshot.terms(leaf.field, prefix))


def limited_leaves(query: q.Query) -> Iterator[tuple[_Limited, int]]:
    """Yields the leaves of which OpenSearch searches only the best or the first terms, with the number of those."""
    match query:
        case q.Fuzzy():
            yield query, q.DEFAULT_EXPANSIONS
        case q.BestFuzzy(query=q.Fuzzy() as fuzzy):
            yield fuzzy, query.terms_max
        case q.Completions() | q.Phrase(prefix=True):
            yield query, query.expansions
        case q.Computed():
            yield from limited_leaves(query.query)
        case _:
            for clause in q.clauses(query):
                yield from limited_leaves(clause)


def expanded_terms(query: q.Query, snapshot: Snapshot) -> list[list[str]]:
    """Returns the terms of each limited leaf in one shard, up to one more than the leaf's limit. It blocks."""
    terms_by_leaf = []
    for leaf, limit in limited_leaves(query):
        distinct = list(dict.fromkeys(_expanded_terms(leaf, snapshot)))
        terms_by_leaf.append(distinct[: limit + 1])
    return terms_by_leaf


def check_expansions(query: q.Query, snapshots: list[Snapshot], remote: Sequence[list[list[str]]] = ()) -> None:
    """Raises SearchError if a leaf has more terms in the shards of an index than OpenSearch would search. It blocks.

    `remote` has the `expanded_terms` of the shards on other nodes.
    """
    for number, (leaf, limit) in enumerate(limited_leaves(query)):
        # The search applies the limit of a Fuzzy. It is listed because `remote` is numbered by leaf.
        if isinstance(leaf, q.Fuzzy):
            continue
        terms: set[str] = set()
        for terms_by_leaf in remote:
            terms.update(terms_by_leaf[number])
        for snapshot in snapshots:
            if len(terms) <= limit:
                terms.update(_expanded_terms(leaf, snapshot))
        if len(terms) > limit:
            name = name_of(leaf.field)
            raise unsafe_deletion(f"a phrase prefix that matches more than {limit} terms of [{name}]")
