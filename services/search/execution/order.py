"""The sort order of matches. Documents that tie are ordered by `NODE`, as on every replica."""

from collections.abc import Callable
from typing import Any, TypeVar

from msgspec import Struct

from services.search.engine.interface import Address
from services.search.mapping.fields import NODE
from services.search.plan import SCORE, SortKey
from services.search.query.sort import missing_sort_value

ItemT = TypeVar("ItemT")
BY_SCORE = SortKey(SCORE, "long", True)
BY_NODE = SortKey(NODE, "long", False)


class Ranked(Struct, gc=False):
    """A match with its sort values. `score` is None if the request does not need scores."""

    values: list[Any]
    score: float | None
    address: Address


def sort_items(items: list[ItemT], keys: list[SortKey], values: Callable[[ItemT], list[Any]]) -> None:
    """Sorts in place and keeps the order of ties. A value of None is missing."""
    order: list[int] = [*range(len(items))]
    for key, column in reversed(list(zip(keys, zip(*map(values, items), strict=False), strict=False))):
        try:
            order = sorted(order, key=column.__getitem__, reverse=key.descending)
        except TypeError:
            present = [at for at in order if column[at] is not None]
            absent = [at for at in order if column[at] is None]
            # Indexes can map one name to different types, so strings are kept apart from numbers.
            present.sort(key=lambda at: (isinstance(column[at], str), column[at]), reverse=key.descending)
            order = absent + present if key.missing_first else present + absent
    items[:] = [items[at] for at in order]


def sentinel(key: SortKey) -> Any:
    """Returns the value of an integer field that `search_after` cannot distinguish from a missing value, or None."""
    return missing_sort_value(key) if key.type in ("long", "integer") and key.key not in (SCORE, NODE) else None
