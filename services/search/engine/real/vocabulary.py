"""Finds the terms that a fuzzy term matches. tantivy's automaton returns only their documents."""

from sys import getsizeof

import numpy as np

from services.search.engine import query as q
from services.search.engine.columns import Array
from services.search.engine.deadline import until_deadline


class Vocabulary:
    """The terms of a field, with arrays that exclude most of them before their edit distance is computed."""

    def __init__(self, terms: list[str]) -> None:
        self._terms = terms
        self._lengths = np.fromiter(map(len, terms), np.int32, len(terms))
        self._characters = _character_sets(terms, self._lengths)
        self.nbytes = getsizeof(terms) + sum(map(getsizeof, terms)) + self._lengths.nbytes + self._characters.nbytes

    def matching(self, query: q.Fuzzy) -> list[str]:
        """Returns the matching terms. An edit adds at most one character to a term, and removes at most one."""
        length = len(query.value)
        [wanted] = _character_sets([query.value], np.array([length]))
        lacks_few = np.bitwise_count(wanted & ~self._characters) <= query.distance
        positions = np.flatnonzero(lacks_few)
        has_few_others = np.bitwise_count(self._characters[positions] & ~wanted) <= query.distance
        has_similar_length = abs(self._lengths[positions] - length) <= query.distance
        positions = positions[has_few_others & has_similar_length]
        candidates = [self._terms[position] for position in positions.tolist()]
        return [term for term in until_deadline(candidates) if query.matches(term)]


def _character_sets(terms: list[str], lengths: Array) -> Array:
    """Returns a set of 64 bits for each term, in which each character sets the bit of its code modulo 64."""
    text = "".join(terms).encode("utf-32-le", "surrogatepass")
    low_bytes = np.frombuffer(text, np.uint8)[::4]
    bits = np.uint64(1) << (low_bytes % 64)
    has_characters = lengths > 0
    starts = np.cumsum(lengths) - lengths
    sets = np.zeros(len(terms), np.uint64)
    sets[has_characters] = np.bitwise_or.reduceat(bits, starts[has_characters])
    return sets
