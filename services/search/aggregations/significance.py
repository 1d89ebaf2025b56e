"""Scores how much more frequent a term is in a set of documents than in its background.

Shards call these functions with arrays. The merge calls them with numbers, and must not import numpy.
"""

from typing import Any


def significance(options: dict[str, Any], count: Any, size: Any, background_count: Any, background_size: int) -> Any:
    """Returns the score of a term, or of each term if the arguments are float arrays. Only positive scores count."""
    background_count = _zero_as_one(background_count)
    if options["heuristic"] == "percentage":
        return count / background_count
    if options["heuristic"] == "jlh":
        share = count / size
        background_share = background_count / max(1, background_size)
        return (share - background_share) * (share / background_share)
    if options["is_superset"]:
        return _chi_square(options, count, size, background_count - count, background_size - size)
    return _chi_square(options, count, size, background_count, background_size)


def _chi_square(options: dict[str, Any], count: Any, size: Any, other_count: Any, other_size: Any) -> Any:
    """Returns the statistic of the table that splits the documents by the term and by the set."""
    total = size + other_size
    determinant = count * (other_size - other_count) - (size - count) * other_count
    margins = (count + other_count) * (total - count - other_count) * size * other_size
    if not options["include_negatives"]:
        # This is `max(determinant, 0)` for both numbers and arrays. A term that is rarer in the set scores 0.
        determinant = (determinant + abs(determinant)) // 2
    return total * determinant**2 / _zero_as_one(margins)


def _zero_as_one(divisor: Any) -> Any:
    """Replaces 0 by 1, in a number or in an array."""
    return divisor + (divisor == 0)
