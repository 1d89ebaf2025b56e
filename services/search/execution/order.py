"""The sort order of matches. Documents that tie are ordered by `NODE`, as on every replica."""

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from msgspec import Struct

from services.search.engine.interface import Address
from services.search.mapping.fields import NODE
from services.search.plan import SCORE, SortKey
from services.search.query.sort import missing_sort_value

ItemT = TypeVar("ItemT")
BY_SCORE = SortKey(SCORE, "long", descending=True)
BY_NODE = SortKey(NODE, "long", descending=False)


class Ranked(Struct, gc=False):
    """A match with its sort values. `score` is None if the request does not need scores."""

    values: list[Any]
    score: float | None
    address: Address


def sort_items(items: list[ItemT], keys: list[SortKey], values: Callable[[ItemT], list[Any]]) -> None:
    """Sorts in place and keeps the order of ties. A value of None is missing."""
    columns = zip(*map(values, items), strict=False)
    keyed_columns = list(zip(keys, columns, strict=False))
    order = list(range(len(items)))
    for key, column in reversed(keyed_columns):  # Each sort is stable, so the last one has the highest priority.
        try:
            order = sorted(order, key=column.__getitem__, reverse=key.descending)
        except TypeError:
            order = _sort_mixed(order, column, key)
    items[:] = [items[position] for position in order]


def _sort_mixed(order: list[int], column: Sequence[Any], key: SortKey) -> list[int]:
    """Sorts positions by a column in which values are missing or have different types."""
    present = [position for position in order if column[position] is not None]
    absent = [position for position in order if column[position] is None]
    # Indexes can map one name to different types, so strings are kept apart from numbers.
    present.sort(key=lambda position: (isinstance(column[position], str), column[position]), reverse=key.descending)
    return absent + present if key.missing_first else present + absent


def sentinel(key: SortKey) -> Any:
    """Returns the value of an integer field that `search_after` cannot distinguish from a missing value, or None."""
    if key.type not in ("long", "integer") or key.key in (SCORE, NODE):
        return None
    return missing_sort_value(key)
