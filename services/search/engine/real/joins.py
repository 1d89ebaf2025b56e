"""Limits the memory of a rewritten join, which has one clause for each distinct score."""

from math import floor, log

from services.search.engine import query as q

CLAUSE_BYTES = 3072
"""The memory of a clause. One with several keys also has a bit for each document."""
EXACT_BYTES_MAX = 64 << 20
"""The memory for the clauses whose scores are not rounded."""
ROUNDING_FACTOR = 1.01


def limit_scores(rewritten: q.Query, documents: int) -> tuple[q.Query, int]:
    """Returns a result of `Join.rewrite` with its lowest scores rounded down if necessary, and its size in bytes."""

    def size(keys: list[q.Value]) -> int:
        return CLAUSE_BYTES + (documents // 8 if len(keys) > 1 else 0)

    if not isinstance(rewritten, q.Bool):
        return rewritten, CLAUSE_BYTES + documents // 8
    groups = [
        (each.factor, each.query)
        for each in rewritten.should
        if isinstance(each, q.Boost) and isinstance(each.query, q.Terms)
    ]
    if (total := sum(size(terms.values) for _, terms in groups)) <= EXACT_BYTES_MAX:
        return rewritten, total
    keys_by_score: dict[float, list[q.Value]] = {}
    exact_bytes = 0
    for score, terms in sorted(groups, key=lambda group: -group[0]):
        exact_bytes += size(terms.values)
        is_exact = exact_bytes <= EXACT_BYTES_MAX or score <= 0
        rounded = score if is_exact else ROUNDING_FACTOR ** floor(log(score, ROUNDING_FACTOR))
        keys_by_score.setdefault(rounded, []).extend(terms.values)
    field = groups[0][1].field
    clauses: list[q.Query] = [q.Boost(q.Terms(field, keys), score, True) for score, keys in keys_by_score.items()]
    return q.any_of(clauses), sum(map(size, keys_by_score.values()))
