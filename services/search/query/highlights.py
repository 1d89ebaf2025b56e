"""Reduces a query to the clauses that each highlighted field needs. An encoded plan has a copy for each field."""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from services.search.engine import query as q

ANY_FIELD = ""
Leaf = q.Term | q.Terms | q.Wildcard | q.Fuzzy | q.Phrase


def highlighted_leaves(query: q.Query) -> Iterator[Leaf]:
    """Yields the clauses whose terms are highlighted."""
    match query:
        case q.Bool() | q.DisMax():
            for each in query.queries if isinstance(query, q.DisMax) else query.must + query.filter + query.should:
                yield from highlighted_leaves(each)
        case q.Boost() | q.Join():
            yield from highlighted_leaves(query.query)
        case q.Term() | q.Terms() | q.Wildcard() | q.Fuzzy() | q.Phrase():
            yield query


def clauses_by_field(query: q.Query, *, any_field: bool) -> dict[str, tuple[q.Query, int]]:
    """Returns the distinct clauses of each field, or of `ANY_FIELD`, as one query with its encoded size."""
    found: dict[str, dict[bytes, q.Query]] = {}
    for each in highlighted_leaves(query):
        leaf = replace(each, field=ANY_FIELD) if any_field else each
        found.setdefault(leaf.field, {})[msgspec.msgpack.encode(leaf)] = leaf
    return {key: (q.Bool(should=tuple(own.values())), sum(map(len, own))) for key, own in found.items()}
