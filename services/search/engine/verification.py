"""Evaluates the queries that the index cannot answer by reading the stored document of each candidate."""

from collections.abc import Callable, Iterator

import msgspec
import numpy as np

from services.search.engine import query as q
from services.search.engine.columns import Matches
from services.search.engine.deadline import check_deadline, until_deadline
from services.search.engine.interface import Snapshot
from services.search.engine.intervals import IntervalFinder, Positions, has_phrase, shortest_length
from services.search.errors import SearchError
from services.search.mapping.analysis import POSITION_GAP
from services.search.mapping.documents import decode_stored, field_values
from services.search.mapping.fields import Field
from services.search.mapping.mapping import searched_mapping

PHRASE_CANDIDATES_MAX = 5000
PHRASE_BYTES_MAX = 4 << 20
"""The index approximates a phrase whose candidates exceed either limit, so that a common query stays fast."""


def match_routing(snapshot: Snapshot, query: q.Routed) -> Matches:
    """Returns the documents that have a matching routing value."""
    candidates = snapshot.matches(query.query)
    is_match = _value_matcher(query.values)
    selected = []
    for stored in _read_stored(snapshot, candidates):
        routing = decode_stored(stored).document.routing
        selected.append(routing is not None and is_match(routing))
    return candidates.take(np.array(selected, bool))


def _value_matcher(leaf: q.Unscored) -> Callable[[str], bool]:
    if isinstance(leaf, q.Terms):
        return set(leaf.values).__contains__
    if isinstance(leaf, q.Range):
        return leaf.contains
    return leaf.matches


def match_positions(snapshot: Snapshot, query: q.Positional, scores: bool) -> Matches:
    """Returns the documents in which a rule matches. Their text is analyzed again, because tantivy hides positions."""
    candidates = snapshot.matches(query.query, scores and query.is_span)
    if not len(candidates.rows):
        return candidates
    rule = query.rule
    if isinstance(rule, q.Phrase):
        if not _are_few(snapshot, candidates):
            return snapshot.matches(rule, scores)
        selected = [has_phrase(rule, positions) for positions in _read_positions(snapshot, query.name, candidates)]
        return candidates.take(np.array(selected, bool))

    # As in Lucene, an interval of the shortest possible length counts as one occurrence, and a longer one as less.
    shortest = shortest_length(rule)
    frequencies = np.zeros(len(candidates.rows))
    for number, positions in enumerate(_read_positions(snapshot, query.name, candidates)):
        intervals = IntervalFinder(positions, minimizes=not query.is_span).find(rule)
        lengths = (interval.end - interval.start + 1 for interval in intervals)
        frequencies[number] = sum(1 / max(1, length - shortest + 1) for length in lengths)
    if not query.is_span:
        candidates = Matches(candidates.rows, frequencies / (frequencies + 1))
    return candidates.take(frequencies > 0)


def _are_few(snapshot: Snapshot, candidates: Matches) -> bool:
    """Returns whether the candidates of a phrase are few and small enough to verify."""
    if len(candidates.rows) > PHRASE_CANDIDATES_MAX:
        return False
    size = 0
    for stored in _read_stored(snapshot, candidates):
        size += len(stored)
        if size > PHRASE_BYTES_MAX:
            return False
    return True


def _read_stored(snapshot: Snapshot, candidates: Matches) -> Iterator[bytes]:
    return until_deadline(snapshot.stored(snapshot.addresses(candidates.rows)))


def _read_positions(snapshot: Snapshot, field_name: str, candidates: Matches) -> Iterator[Positions]:
    """Yields the positions of each candidate's terms in a text field."""
    mapping = searched_mapping.get()
    field = mapping.fields[field_name]
    for stored in _read_stored(snapshot, candidates):
        source = msgspec.json.decode(decode_stored(stored).document.source)
        values = field_values(mapping, source, field.scope, copies=True)
        yield _analyze(field, values.get(field.name, []))


def _analyze(field: Field, values: list[str]) -> Positions:
    assert field.analyzer is not None
    positions: Positions = {}
    value_start = 0
    for value in until_deadline(values):
        try:
            terms = field.analyzer.terms(value)
        except SearchError:  # The index omits such a value too, unless the error is a timeout.
            check_deadline()
            continue
        for term, position in terms:
            positions.setdefault(term, []).append(value_start + position)
        if terms:
            _, last_position = terms[-1]
            value_start += last_position + 1
        value_start += POSITION_GAP
    return positions
