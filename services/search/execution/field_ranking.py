"""Ranks by sort keys with the index's searches, which order by one field or by score and return only the first matches.

This costs much less than reading all matches, but it supports neither arrays nor computed sort values.
"""

from sys import getsizeof
from typing import Any

from services.search.engine import query as q
from services.search.engine.interface import COUNT_NONE, Address, Snapshot
from services.search.execution.order import BY_NODE, Ranked, sentinel, sort_items
from services.search.mapping.documents import decode_stored
from services.search.mapping.fields import MARKS, NODE
from services.search.plan import SCORE, Page, SortKey
from services.search.result_size import REQUEST_BYTES_MAX, ResultSize

PROBES_MIN = 256
PROBES_MAX = 4096
PROBE_FACTOR = 4
"""The matches that are read to resolve a tie of scores. Beyond the maximum, columns are cheaper."""


class _ManyTies(Exception):
    """A tie of scores is too large to read, and its matches are too rare in the order of the next keys."""


def rank_by_fields(snapshot: Snapshot, query: q.Query, page: Page, limit: int) -> list[Ranked] | None:
    """Returns the first `limit` matches that follow `page.after`, or None if the sort needs columns."""
    if not all(_is_plain(key, page.after is not None) for key in page.sort):
        return None
    if page.scores and _has_sloppy_phrase(query):
        return None
    arrays = q.Terms(MARKS, [f"many:{key.key}" for key in page.sort])
    irregular = q.any_of([arrays, *(q.Terms(key.key, [value]) for key in page.sort if (value := sentinel(key)))])
    if snapshot.cost(irregular) and snapshot.count(q.filtered(query, irregular)):
        return None
    if page.after is not None:
        query = q.filtered(query, _following(page.sort, page.after))
    try:
        found = _by_keys(snapshot, query, [*page.sort, BY_NODE], limit)
    except _ManyTies:
        return None
    addresses = [each.address for each in found]
    names = [key.key for key in page.sort]
    scores: list[Any] = [None] * len(found)
    if SCORE in names:
        scores = [each.values[names.index(SCORE)] for each in found]
    elif page.scores:
        scores = _scores(snapshot, query, addresses)
    return list(map(Ranked, (each.values[: len(names)] for each in found), scores, addresses))


def _has_sloppy_phrase(query: q.Query) -> bool:
    """Returns whether the index can find other matches with scores than without, so that they cannot be combined."""
    if isinstance(query, q.Phrase):
        return query.slop > 0 and len(query.terms) > 2
    return any(map(_has_sloppy_phrase, q.clauses(query)))


def _is_plain(key: SortKey, has_after: bool) -> bool:
    """Returns whether the index can sort by a key. It has no cheap filter for a range of scores or keywords."""
    if key.key == SCORE:
        return key.descending and not has_after
    if key.origins or key.nested or key.scale != 1 or key.key[0] == "t" or (has_after and key.key[0] == "k"):
        return False
    return key.missing is None or key.missing != sentinel(key)


def _absent(key: SortKey) -> q.Query:
    return q.negated(q.Range(key.key))


def _following(keys: list[SortKey], after: list[Any]) -> q.Query:
    """Returns the query for the documents that sort after the given values."""
    query: q.Query = q.NOTHING
    for key, value in reversed(list(zip(keys, after, strict=True))):
        equal: list[q.Query] = [] if value is None else [q.Terms(key.key, [value])]
        if value == key.missing:
            equal.append(_absent(key))
        # A second use of `query` would double its size with each key.
        later = [q.filtered(query, q.any_of(equal))] if equal else []
        if value is not None:
            lower, upper = (None, value) if key.descending else (value, None)
            beyond = q.Range(key.key, lower, upper, False, False)
            later.append(beyond)
            if not key.missing_first if key.missing is None else beyond.contains(key.missing):
                later.append(_absent(key))
        elif key.missing_first:
            later.append(q.Range(key.key))
        query = q.any_of(later)
    return query


def _by_keys(snapshot: Snapshot, query: q.Query, keys: list[SortKey], limit: int) -> list[Ranked]:
    """Sorts with the index's single sort key, and resolves the ties at the end of the page with the next keys."""
    key = keys[0]
    if key.key == SCORE:
        return _by_score(snapshot, query, keys, limit)
    if key.key == NODE:
        return _with_values(snapshot, query, keys, snapshot.top_by(query, NODE, key.descending, limit, COUNT_NONE)[1])

    def ties(value: Any, wanted: int) -> list[Ranked]:
        equal = _absent(key) if value is None else q.Terms(key.key, [value])
        own = _by_keys(snapshot, q.filtered(query, equal), keys[1:], wanted) if wanted else []
        return [Ranked([key.missing if value is None else value, *each.values], None, each.address) for each in own]

    has_absent_first = key.missing_first or key.missing is not None
    found = ties(None, limit) if has_absent_first else []
    if wanted := limit - (len(found) if key.missing is None else 0):
        pairs = snapshot.top_by(query, key.key, key.descending, wanted + 1, COUNT_NONE)[1]
        pairs = [pair for pair in pairs if pair[0] is not None]
        boundary = pairs[-1][0] if len(pairs) > wanted else None
        found += (complete := _with_values(snapshot, query, keys, [pair for pair in pairs if pair[0] != boundary]))
        if boundary is not None or not has_absent_first:
            found += ties(boundary, wanted - len(complete))
    if key.missing is not None:
        sort_items(found, keys, lambda each: each.values)
    return found[:limit]


def _by_score(snapshot: Snapshot, query: q.Query, keys: list[SortKey], limit: int) -> list[Ranked]:
    """Sorts by score and further keys.

    A small tie at the end of the page is read whole. A large one is frequent among all matches, so its first members
    are among the first matches in the order of the further keys. Both searches grow until one of them succeeds.
    """
    rest = [key for key in keys if key.key != SCORE]
    probes = PROBES_MIN
    while probes <= PROBES_MAX:
        hits = snapshot.top(query, fetch := limit + PROBE_FACTOR * probes, COUNT_NONE)[1]
        lowest = hits[:limit][-1][0] if hits else 0.0
        if len(hits) < fetch or hits[-1][0] < lowest:
            return _with_values(snapshot, query, keys, [hit for hit in hits if hit[0] >= lowest])[:limit]
        higher = [hit for hit in hits if hit[0] > lowest]
        addresses = [each.address for each in _by_keys(snapshot, query, rest, limit + probes)]
        tied = [hit for hit in zip(_scores(snapshot, query, addresses), addresses, strict=True) if hit[0] == lowest]
        if len(higher) + len(tied) >= limit:
            return _with_values(snapshot, query, keys, (higher + tied)[:limit])
        probes *= PROBE_FACTOR
    raise _ManyTies


def _scores(snapshot: Snapshot, query: q.Query, addresses: list[Address]) -> list[float]:
    """Returns the scores of some matches."""
    if not (nodes := snapshot.numbers(NODE, addresses)):
        return []
    scores, found = zip(*snapshot.top(q.filtered(query, q.Terms(NODE, nodes)), len(nodes), COUNT_NONE)[1], strict=True)
    return list(map(dict(zip(snapshot.numbers(NODE, [*found]), scores, strict=True)).__getitem__, nodes))


def _with_values(snapshot: Snapshot, query: q.Query, keys: list[SortKey], pairs: list[Any]) -> list[Ranked]:
    """Returns matches in sort order, given the value of the first key and the address of each."""
    addresses = [address for _, address in pairs]
    columns = [[first for first, _ in pairs]]
    size = ResultSize("sort values", REQUEST_BYTES_MAX)
    for key in keys[1:]:
        columns.append(values := _values(snapshot, query, key, addresses))
        if key.key[0] == "k":
            size.add(sum(map(getsizeof, values)))
    found = [Ranked(own, None, address) for *own, address in zip(*columns, addresses, strict=True)]
    sort_items(found, keys, lambda each: each.values)
    return found


def _values(snapshot: Snapshot, query: q.Query, key: SortKey, addresses: list[Address]) -> list[Any]:
    if key.key == SCORE:
        return _scores(snapshot, query, addresses)
    if key.key[0] in "if":
        return [key.missing if value is None else value for value in snapshot.numbers(key.key, addresses)]
    stored = map(decode_stored, snapshot.stored(addresses))
    return [each.document.id if key.key == "k:_id" else each.values.get(key.key, [key.missing])[0] for each in stored]
