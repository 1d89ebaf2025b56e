"""Estimates the time and the memory of phrases, which tantivy does not limit and which cannot be interrupted."""

from typing import Any, NamedTuple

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
"""The memory of a phrase for each character of the longest text."""
SLOP_FACTOR = 4
"""The factor by which a slop increases that memory."""
UNMARKED_CHARACTERS = 1 << 15
"""The length that is assumed for the texts that release 0.4 has indexed, because it marked none as long."""


class LongTexts(NamedTuple):
    """Upper bounds of the characters in the longest marked text of a field, and in all of its marked texts."""

    longest: int = 0
    characters: int = 0


_NO_LONG_TEXTS = LongTexts()


class PhraseEstimates:
    """The estimates for one snapshot. `marks_slot` is the slot of `MARKS`, or None if no document has a mark."""

    def __init__(self, searcher: Any, marks_slot: str | None, position_bytes_per_row: float) -> None:
        self._searcher = searcher
        self._marks_slot = marks_slot
        excess_bytes = max(0, position_bytes_per_row - SHORT_DOCUMENT_POSITION_BYTES)
        self._posting_cost = PHRASE_COST_FACTOR + int(POSITION_BYTE_COST * excess_bytes)

    @unlocked_property
    def long_texts(self) -> dict[str, LongTexts]:
        """The sizes for each field that has a long text."""
        if self._marks_slot is None:
            return {}
        by_field: dict[str, LongTexts] = {}
        for mark, documents in self._searcher.terms_with_prefix(self._marks_slot, LONG_MARK):
            length_bits, _, field = mark.removeprefix(LONG_MARK).partition(":")
            length = 1 << int(length_bits)
            longest, characters = by_field.get(field, _NO_LONG_TEXTS)
            by_field[field] = LongTexts(max(longest, length), characters + length * documents)
        return by_field

    def cost(self, query: q.Phrase, frequencies: list[int]) -> int:
        """Returns the cost of a phrase in postings, given the document frequency of each of its terms."""
        postings_cost = self._posting_cost * sum(frequencies)
        if (texts := self.long_texts.get(query.field)) is None:
            return postings_cost
        # In the worst case, all positions of the long texts are read once for each repetition of a word.
        terms = [term for _, term in query.terms]
        repetitions = max(map(terms.count, terms))
        characters = min(texts.longest * min(frequencies), texts.characters)
        return postings_cost + characters * repetitions // LONG_CHARACTERS_PER_COST

    def position_bytes(self, query: q.Phrase) -> int:
        """Returns the memory for the positions of the document that a phrase is checking."""
        texts = self.long_texts.get(query.field, _NO_LONG_TEXTS)
        size = CHARACTER_BYTES * max(texts.longest, UNMARKED_CHARACTERS)
        return size * SLOP_FACTOR if query.slop else size
