"""The parts of Lucene's BM25 that depend on the document frequencies of terms."""

from math import log

K1 = 1.2
B = 0.75


def idf(frequency: int, documents: int) -> float:
    """Returns the weight of a term that `frequency` of a field's `documents` contain."""
    return log(1 + (documents - frequency + 0.5) / (frequency + 0.5))


def blended_frequencies(frequencies: list[int]) -> list[int]:
    """Returns the frequencies with which `cross_fields` scores one word in several fields.

    Each field gets the highest frequency, plus one for each distinct frequency above its own. A word therefore scores
    almost equally in all fields, and slightly higher in the field where it is most common.
    """
    descending = sorted(set(frequencies), reverse=True)
    blended = {frequency: descending[0] + rank for rank, frequency in enumerate(descending)}
    return [blended[frequency] for frequency in frequencies]
