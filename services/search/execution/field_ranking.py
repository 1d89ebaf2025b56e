"""Ranks by sort keys with the index's searches, which order by one field or by score and return only the first matches.

This costs much less than reading all matches, but it supports neither arrays nor computed sort values.
"""

from operator import attrgetter
from sys import getsizeof
from typing import Any

from services.search.engine import query as q
from services.search.engine.field_kinds import ID_KEY, is_keyword, is_numeric, is_text
from services.search.engine.interface import COUNT_NONE, Address, Snapshot
from services.search.execution.order import BY_NODE, Ranked, sentinel, sort_items
from services.search.mapping.documents import decode_stored
from services.search.mapping.fields import MARKS, NODE
from services.search.plan import SCORE, Page, SortKey
from services.search.result_size import REQUEST_BYTES_MAX, ResultSize

PROBES_MIN = 256
PROBES_MAX = 4096
"""The range of the number of matches that are read to resolve a tie of scores. Beyond it, columns are cheaper."""
PROBE_FACTOR = 4
"""The growth of that number with each attempt."""
_SORT_VALUE = 0
"""The position of the score or the field value in a hit of `Snapshot.top` or `Snapshot.top_by`."""
_sort_values = attrgetter("values")


class _ManyTies(Exception):
    """A tie of scores is too large to read, and its matches are too rare in the order of the next keys."""


def rank_by_fields(snapshot: Snapshot, query: q.Query, page: Page, limit: int) -> list[Ranked] | None:
    """Returns the first `limit` matches that follow `page.after`, or None if the sort needs columns."""
    if not all(_is_plain(key, has_after=page.after is not None) for key in page.sort):
        return None
    if page.scores and _has_sloppy_phrase(query):
        return None
    if _has_irregular_values(snapshot, query, page.sort):
        return None
    if page.after is not None:
        query = q.filtered(query, _following(page.sort, page.after))
    try:
        matches = _by_keys(snapshot, query, [*page.sort, BY_NODE], limit)
    except _ManyTies:
        return None
    addresses = [match.address for match in matches]
    names = [key.key for key in page.sort]
    scores: list[Any]
    if SCORE in names:
        score_position = names.index(SCORE)
        scores = [match.values[score_position] for match in matches]
    elif page.scores:
        scores = _scores(snapshot, query, addresses)
    else:
        scores = [None] * len(matches)
    values = [match.values[: len(names)] for match in matches]  # The last value is the `NODE`.
    return list(map(Ranked, values, scores, addresses))


def _is_plain(key: SortKey, *, has_after: bool) -> bool:
    """Returns whether the index can sort by a key. It has no cheap filter for a range of scores or keywords."""
    if key.key == SCORE:
        return key.descending and not has_after
    is_computed = key.origins or key.nested or key.scale != 1
    if is_computed or is_text(key.key):
        return False
    if has_after and is_keyword(key.key):
        return False
    return key.missing is None or key.missing != sentinel(key)


def _has_sloppy_phrase(query: q.Query) -> bool:
    """Returns whether the index can find other matches with scores than without, so that they cannot be combined."""
    if isinstance(query, q.Phrase):
        return query.slop > 0 and len(query.terms) > 2
    return any(map(_has_sloppy_phrase, q.clauses(query)))


def _has_irregular_values(snapshot: Snapshot, query: q.Query, keys: list[SortKey]) -> bool:
    """Returns whether a match has an array in a sorted field, or a value that sorts as if it were missing."""
    clauses: list[q.Query] = [q.Terms(MARKS, [f"many:{key.key}" for key in keys])]
    for key in keys:
        value = sentinel(key)
        if value is not None:
            clauses.append(q.Terms(key.key, [value]))
    irregular = q.any_of(clauses)
    return snapshot.cost(irregular) > 0 and snapshot.count(q.filtered(query, irregular)) > 0


def _absent(key: SortKey) -> q.Query:
    return q.negated(q.Range(key.key))


def _following(keys: list[SortKey], after: list[Any]) -> q.Query:
    """Returns the query for the documents that sort after the given values."""
    query: q.Query = q.NOTHING
    for key, value in reversed(list(zip(keys, after, strict=True))):
        # A document follows if it ties in this key and follows in the later keys, or if it follows in this key.
        # `query` is used only once, because a second use would double its size with each key.
        clauses: list[q.Query] = []
        if ties := _tie_clauses(key, value):
            clauses.append(q.filtered(query, q.any_of(ties)))
        clauses += _later_clauses(key, value)
        query = q.any_of(clauses)
    return query


def _tie_clauses(key: SortKey, value: Any) -> list[q.Query]:
    """Returns the alternative conditions under which a document has this sort value."""
    clauses: list[q.Query] = []
    if value is not None:
        clauses.append(q.Terms(key.key, [value]))
    if value == key.missing:
        clauses.append(_absent(key))
    return clauses


def _later_clauses(key: SortKey, value: Any) -> list[q.Query]:
    """Returns the alternative conditions under which a document sorts after this value."""
    if value is None:
        return [q.Range(key.key)] if key.missing_first else []
    if key.descending:
        beyond = q.Range(key.key, None, value, False, False)
    else:
        beyond = q.Range(key.key, value, None, False, False)
    is_absent_later = not key.missing_first
    if key.missing is not None:  # A document without a value sorts as the substitute does.
        is_absent_later = beyond.contains(key.missing)
    if is_absent_later:
        return [beyond, _absent(key)]
    return [beyond]


def _by_keys(snapshot: Snapshot, query: q.Query, keys: list[SortKey], limit: int) -> list[Ranked]:
    """Returns the first `limit` matches without scores. The last key must be `BY_NODE`."""
    key = keys[0]
    if key.key == SCORE:
        return _by_score(snapshot, query, keys, limit)
    if key.key == NODE:
        _, pairs = snapshot.top_by(query, NODE, key.descending, limit, COUNT_NONE)
        return _with_values(snapshot, query, keys, pairs)
    return _by_field(snapshot, query, keys, limit)


def _by_field(snapshot: Snapshot, query: q.Query, keys: list[SortKey], limit: int) -> list[Ranked]:
    """Sorts by the first key in the index, and resolves the tie at the end of the page with the next keys."""
    key = keys[0]
    has_substitute = key.missing is not None
    # With a substitute, the matches without a value can sort anywhere, so both kinds of matches could fill the page.
    reads_absent_first = key.missing_first or has_substitute
    matches = _tied_matches(snapshot, query, keys, None, limit) if reads_absent_first else []
    wanted = limit if has_substitute else limit - len(matches)
    if wanted > 0:
        _, pairs = snapshot.top_by(query, key.key, key.descending, wanted + 1, COUNT_NONE)
        pairs = [pair for pair in pairs if pair[_SORT_VALUE] is not None]
        # The index can have omitted matches that tie with the last value, so those are searched separately.
        # If the values run out before the page is full, None selects the matches without a value instead.
        last_value = None
        if len(pairs) > wanted:
            last_value, _ = pairs[-1]
        complete = [pair for pair in pairs if pair[_SORT_VALUE] != last_value]
        matches += _with_values(snapshot, query, keys, complete)
        if last_value is not None or not reads_absent_first:
            matches += _tied_matches(snapshot, query, keys, last_value, wanted - len(complete))
    if has_substitute:
        sort_items(matches, keys, _sort_values)
    return matches[:limit]


def _tied_matches(snapshot: Snapshot, query: q.Query, keys: list[SortKey], value: Any, limit: int) -> list[Ranked]:
    """Returns the first `limit` matches that have a value in the first key. None selects those without a value."""
    if limit == 0:
        return []
    key = keys[0]
    if value is None:
        condition = _absent(key)
        value = key.missing
    else:
        condition = q.Terms(key.key, [value])
    matches = _by_keys(snapshot, q.filtered(query, condition), keys[1:], limit)
    return [Ranked([value, *match.values], None, match.address) for match in matches]


def _by_score(snapshot: Snapshot, query: q.Query, keys: list[SortKey], limit: int) -> list[Ranked]:
    """Sorts by score and further keys.

    A small tie at the end of the page is read whole. A large one is frequent among all matches, so its first members
    are among the first matches in the order of the further keys. Both searches grow until one of them succeeds.
    """
    further_keys = [key for key in keys if key.key != SCORE]
    probes = PROBES_MIN
    while probes <= PROBES_MAX:
        fetch = limit + PROBE_FACTOR * probes
        _, hits = snapshot.top(query, fetch, COUNT_NONE)
        if not hits:
            return []
        cutoff_score, _ = hits[:limit][-1]
        last_score, _ = hits[-1]
        has_whole_tie = len(hits) < fetch or last_score < cutoff_score
        if has_whole_tie:
            candidates = [hit for hit in hits if hit[_SORT_VALUE] >= cutoff_score]
            return _with_values(snapshot, query, keys, candidates)[:limit]

        higher = [hit for hit in hits if hit[_SORT_VALUE] > cutoff_score]
        first_by_further_keys = _by_keys(snapshot, query, further_keys, limit + probes)
        addresses = [match.address for match in first_by_further_keys]
        probed = zip(_scores(snapshot, query, addresses), addresses, strict=True)
        tied = [hit for hit in probed if hit[_SORT_VALUE] == cutoff_score]
        if len(higher) + len(tied) >= limit:
            return _with_values(snapshot, query, keys, (higher + tied)[:limit])
        probes *= PROBE_FACTOR
    raise _ManyTies


def _scores(snapshot: Snapshot, query: q.Query, addresses: list[Address]) -> list[float]:
    """Returns the scores of some matches."""
    nodes = snapshot.numbers(NODE, addresses)
    if not nodes:
        return []
    restricted = q.filtered(query, q.Terms(NODE, nodes))
    _, hits = snapshot.top(restricted, len(nodes), COUNT_NONE)
    scores, hit_addresses = zip(*hits, strict=True)
    hit_nodes = snapshot.numbers(NODE, list(hit_addresses))
    score_by_node = dict(zip(hit_nodes, scores, strict=True))
    return [score_by_node[node] for node in nodes]


def _with_values(snapshot: Snapshot, query: q.Query, keys: list[SortKey], pairs: list[Any]) -> list[Ranked]:
    """Returns matches in sort order, given the value of the first key and the address of each."""
    addresses = [address for _, address in pairs]
    columns = [[value for value, _ in pairs]]
    size = ResultSize("sort values", REQUEST_BYTES_MAX)
    for key in keys[1:]:
        column = _column(snapshot, query, key, addresses)
        if is_keyword(key.key):
            size.add(sum(map(getsizeof, column)))
        columns.append(column)
    matches = [Ranked(values, None, address) for *values, address in zip(*columns, addresses, strict=True)]
    sort_items(matches, keys, _sort_values)
    return matches


def _column(snapshot: Snapshot, query: q.Query, key: SortKey, addresses: list[Address]) -> list[Any]:
    """Returns the sort value of each match for one key."""
    if key.key == SCORE:
        return _scores(snapshot, query, addresses)
    if is_numeric(key.key):
        return [key.missing if value is None else value for value in snapshot.numbers(key.key, addresses)]
    records = map(decode_stored, snapshot.stored(addresses))
    if key.key == ID_KEY:
        return [stored.document.id for stored in records]
    return [stored.values.get(key.key, [key.missing])[0] for stored in records]
