"""Evaluates the queries that the index cannot answer by reading the stored document of each candidate."""

from collections.abc import Iterator

import numpy as np

from services.search.engine import query as q
from services.search.engine.columns import Matches
from services.search.engine.interface import QueryFailed, Snapshot
from services.search.mapping.documents import Stored, decode_stored

CANDIDATES_MAX = 100_000
CANDIDATE_BYTES_MAX = 64 << 20


def _candidates(snapshot: Snapshot, found: Matches) -> Iterator[Stored]:
    size = 0
    for stored in snapshot.stored(snapshot.addresses(found.rows[:CANDIDATES_MAX])):
        size += len(stored)
        if len(found.rows) > CANDIDATES_MAX or size > CANDIDATE_BYTES_MAX:
            limit = f"{CANDIDATES_MAX} documents or {CANDIDATE_BYTES_MAX >> 20} MiB"
            raise QueryFailed(f"a query on positions or [_routing] must read more than {limit} of one shard")
        yield decode_stored(stored)


def match_routing(snapshot: Snapshot, query: q.Routed) -> Matches:
    """Returns the documents that have a matching routing value."""
    found, leaf = snapshot.matches(query.query), query.values
    is_match = (
        set(leaf.values).__contains__
        if isinstance(leaf, q.Terms)
        else leaf.contains
        if isinstance(leaf, q.Range)
        else leaf.matches
    )
    routings = (each.document.routing for each in _candidates(snapshot, found))
    return found.take(np.array([each is not None and is_match(each) for each in routings], bool))
