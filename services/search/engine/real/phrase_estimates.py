"""Estimates the time and the memory of phrases, which tantivy does not limit and which cannot be interrupted."""

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import NamedTuple

from services.search.engine import query as q
from services.search.mapping.fields import LONG_MARK
from structures.memoize import unlocked_property

PHRASE_COST_FACTOR = 4
"""The cost of a posting with its positions, relative to the cost of a posting alone."""
SHORT_DOCUMENT_POSITION_BYTES = 256
"""The bytes of positions per document that `PHRASE_COST_FACTOR` covers, which is about 250 words."""
POSITION_BYTE_COST = 0.25
"""The additional cost of a posting for each further byte. It assumes that the term fills much of the document."""
LONG_CHARACTERS_PER_COST = 256
"""The characters of long texts that add one to a phrase's cost. Short documents could hide them in the average."""
CHARACTER_BYTES = 4
SLOP_FACTOR = 4
"""The memory of a phrase for each character of the longest text, and its factor if the phrase has a slop."""
UNMARKED_CHARACTERS = 1 << 15
"""The length that is assumed for the texts that release 0.4 has indexed."""


class LongTexts(NamedTuple):
    """Upper bounds of the characters in the longest marked text of a field, and in all. Release 0.4 has marked none."""

    longest: int = 0
    characters: int = 0


class PhraseEstimates:
    """The estimates for one snapshot. `marks` returns its terms that start with `LONG_MARK`, and their frequencies."""

    def __init__(self, position_bytes_per_row: float, marks: Callable[[], Iterable[tuple[str, int]]]) -> None:
        excess_bytes = max(0, position_bytes_per_row - SHORT_DOCUMENT_POSITION_BYTES)
        self._posting_cost = PHRASE_COST_FACTOR + int(POSITION_BYTE_COST * excess_bytes)
        self._marks = marks

    @unlocked_property
    def long_texts(self) -> defaultdict[str, LongTexts]:
        by_field: defaultdict[str, LongTexts] = defaultdict(LongTexts)
        for mark, count in self._marks():
            bits, _, field = mark.removeprefix(LONG_MARK).partition(":")
            size = 1 << int(bits)
            before = by_field[field]
            by_field[field] = LongTexts(max(before.longest, size), before.characters + size * count)
        return by_field

    def cost(self, query: q.Phrase, frequencies: list[int]) -> int:
        """Adds the worst case for long texts, all of whose positions are read once for each repetition of a word."""
        terms = [term for _, term in query.terms]
        longest, characters = self.long_texts[query.field]
        read = min(longest * min(frequencies), characters) * max(map(terms.count, terms))
        return self._posting_cost * sum(frequencies) + read // LONG_CHARACTERS_PER_COST

    def position_bytes(self, query: q.Phrase) -> int:
        """Returns the memory for the positions of the document that a phrase is checking."""
        characters = max(self.long_texts[query.field].longest, UNMARKED_CHARACTERS)
        return CHARACTER_BYTES * characters * (SLOP_FACTOR if query.slop else 1)
