"""Scores how much more frequent a term is in a set of documents than in its background."""

from typing import Any


def significance(options: dict[str, Any], count: Any, size: Any, background_count: Any, background_size: int) -> Any:
    """Returns the score of a term, or of each term if the arguments are float arrays. Only positive scores count."""
    background_count = background_count + (background_count == 0)
    share, background_share = count / size, background_count / max(1, background_size)
    if options["heuristic"] == "percentage":
        return count / background_count
    if options["heuristic"] == "jlh":
        return (share - background_share) * (share / background_share)
    # The chi-square statistic of the table that splits the documents by the term and by the set.
    others, other_size = background_count, background_size
    if options["is_superset"]:
        others, other_size = others - count, other_size - size
    difference, total = count * (other_size - others) - (size - count) * others, size + other_size
    margins = (count + others) * (total - count - others) * size * other_size
    return total * difference**2 / (margins + (margins == 0)) * (options["include_negatives"] | (difference >= 0))
