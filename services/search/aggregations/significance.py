"""Scores how much more frequent a term is in a set of documents than in its background."""

from typing import Any


def significance(options: dict[str, Any], count: Any, size: Any, background_count: Any, background_size: int) -> Any:
    """Returns the score of a term, or of each term if the arguments are float arrays. Only positive scores count."""
    background_count = background_count + (background_count == 0)
    share = count / size
    background_share = background_count / max(1, background_size)
    if options["heuristic"] == "percentage":
        return count / background_count
    if options["heuristic"] == "jlh":
        return (share - background_share) * (share / background_share)
    # The chi-square statistic of the table that splits the documents by the term and by the set.
    others = background_count
    other_size = background_size
    if options["is_superset"]:
        others = others - count
        other_size = other_size - size
    difference = count * (other_size - others) - (size - count) * others
    total = size + other_size
    margins = (count + others) * (total - count - others) * size * other_size
    return total * difference**2 / (margins + (margins == 0)) * (options["include_negatives"] | (difference >= 0))
