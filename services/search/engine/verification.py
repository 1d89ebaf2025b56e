"""Evaluates the queries that the index cannot answer by reading the stored document of each candidate."""

from collections.abc import Iterator
from itertools import accumulate

import msgspec
import numpy as np

from services.search.engine import query as q
from services.search.engine.columns import Matches
from services.search.engine.deadline import check_deadline, until_deadline
from services.search.engine.interface import QueryFailed, Snapshot
from services.search.engine.intervals import IntervalFinder, shortest_length
from services.search.errors import SearchError
from services.search.mapping.analysis import POSITION_GAP
from services.search.mapping.documents import Stored, decode_stored, field_values
from services.search.mapping.fields import Field
from services.search.mapping.mapping import searched_mapping

CANDIDATES_MAX = 100_000
CANDIDATE_BYTES_MAX = 32 << 20
PHRASE_CANDIDATES_MAX = 5000
PHRASE_BYTES_MAX = 4 << 20
"""The index approximates a phrase that has more candidates than these."""


def _candidates(snapshot: Snapshot, found: Matches) -> Iterator[Stored]:
    size = 0
    for stored in until_deadline(snapshot.stored(snapshot.addresses(found.rows[:CANDIDATES_MAX]))):
        size += len(stored)
        if len(found.rows) > CANDIDATES_MAX or size > CANDIDATE_BYTES_MAX:
            limit = f"{CANDIDATES_MAX} documents or {CANDIDATE_BYTES_MAX >> 20} MiB"
            raise QueryFailed(f"a query on positions or [_routing] must read more than {limit} of one shard")
        yield decode_stored(stored)


def match_routing(snapshot: Snapshot, query: q.Routed) -> Matches:
    """Returns the documents that have a matching routing value."""
    found = snapshot.matches(query.query)
    leaf = query.values
    is_match = (
        set(leaf.values).__contains__
        if isinstance(leaf, q.Terms)
        else leaf.contains
        if isinstance(leaf, q.Range)
        else leaf.matches
    )
    routings = (each.document.routing for each in _candidates(snapshot, found))
    return found.take(np.array([each is not None and is_match(each) for each in routings], bool))


def _positions(field: Field, values: list[str]) -> dict[str, list[int]]:
    assert field.analyzer is not None
    positions = dict[str, list[int]]()
    first = 0
    for value in until_deadline(values):
        try:
            terms = field.analyzer.terms(value)
        except SearchError:  # The index omits such a value too, unless the error is a timeout.
            check_deadline()
            continue
        for term, at in terms:
            positions.setdefault(term, []).append(first + at)
        first += (terms[-1][1] + 1 if terms else 0) + POSITION_GAP
    return positions


def _texts(snapshot: Snapshot, query: q.Positional, found: Matches) -> Iterator[dict[str, list[int]]]:
    """Yields the positions of each candidate's terms."""
    mapping = searched_mapping.get()
    field = mapping.fields[query.name]
    for stored in _candidates(snapshot, found):
        values = field_values(mapping, msgspec.json.decode(stored.document.source), field.scope, copies=True)
        yield _positions(field, values.get(field.name, []))


def _are_few(snapshot: Snapshot, found: Matches) -> bool:
    return len(found.rows) <= PHRASE_CANDIDATES_MAX and all(
        size <= PHRASE_BYTES_MAX for size in accumulate(map(len, snapshot.stored(snapshot.addresses(found.rows))))
    )


def match_positions(snapshot: Snapshot, query: q.Positional, scores: bool) -> Matches:
    """Returns the documents in which a rule matches. Their text is analyzed again, because tantivy hides positions."""
    if not len((found := snapshot.matches(query.query, scores and query.is_span)).rows):
        return found
    finder = IntervalFinder(minimizes=not query.is_span)
    if isinstance(rule := query.rule, q.Phrase):
        if not _are_few(snapshot, found):
            return snapshot.matches(rule, scores)  # A common query must not fail in a large shard.
        return found.take(np.array([finder.has_phrase(rule, own) for own in _texts(snapshot, query, found)], bool))
    shortest = shortest_length(rule)
    frequencies = []
    for positions in _texts(snapshot, query, found):
        intervals = finder.find(rule, positions)
        frequencies.append(sum(1 / max(1, end - start + 2 - shortest) for start, end, _ in intervals))
    frequency = np.array(frequencies)
    return (found if query.is_span else found._replace(scores=frequency / (frequency + 1))).take(frequency > 0)
