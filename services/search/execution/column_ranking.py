"""Ranks arrays of matches by any sort keys. A key is read only for the rows that the earlier keys leave undecided."""

from bisect import bisect_left
from functools import reduce
from typing import Any

import numpy as np

from services.search.engine import query as q
from services.search.engine.columns import Array, Column, Matches
from services.search.engine.field_kinds import is_integer
from services.search.engine.geo import distances_m
from services.search.engine.interface import Address, Snapshot
from services.search.execution.order import BY_NODE, BY_SCORE, Ranked, sentinel
from services.search.mapping.fields import NODE
from services.search.plan import SCORE, Page, SortKey
from services.search.result_size import ITEM_BYTES, REQUEST_BYTES_MAX, too_large

_COMBINE: dict[str, np.ufunc] = {"min": np.minimum, "max": np.maximum}
_LONG = np.iinfo(np.int64)


class _Key:
    """The values of one sort key for some matches."""

    def __init__(self, snapshot: Snapshot, key: SortKey, matches: Matches) -> None:
        self._key = key
        self._terms: list[str] | None = None
        """The sorted terms of a keyword field, whose values are positions in this list."""
        if key.key == SCORE:
            values = matches.scores
            has_value = np.ones(len(matches.rows), bool)
        else:
            column = _sort_column(snapshot, key, matches.rows)
            values, has_value = column.reduce(key.mode)
            self._terms = column.terms
        self._values = values
        self._has_value = has_value
        """Whether each match has a value of its own."""
        if self._terms is not None:
            values = values.astype(np.float64)  # A keyword of the request can lie between two terms.
        self._is_integer = np.issubdtype(values.dtype, np.signedinteger)

        is_present = has_value
        if key.missing is not None:
            values = np.where(has_value, values, self._number(key.missing))
            is_present = np.ones(len(values), bool)
        absent = sentinel(key)  # A value that sorts as if it were missing.
        if absent is not None:
            is_present = is_present & (values != absent)
        self._is_present = is_present
        """Whether each match sorts by a value, which can be the key's substitute for a missing one."""
        if key.descending:
            values = ~values if self._is_integer else -values  # Negating the lowest integer would overflow.
        self.order: Array = np.where(is_present, values, self.position(None))
        """A number for each match. These numbers ascend in sort order."""

    def _number(self, value: Any) -> Any:
        """Returns a number as it is, and a keyword as its possibly fractional position among the terms."""
        if self._terms is None:
            return value
        position = bisect_left(self._terms, value)
        if position < len(self._terms) and self._terms[position] == value:
            return position
        # The substitute for missing values can lie between the same two terms. It takes the middle of the gap.
        missing = self._key.missing
        if missing is None or value == missing:
            return position - 0.5
        return position - 0.25 if value > missing else position - 0.75

    def position(self, value: Any) -> Any:
        """Returns the number that a sort value has in `order`."""
        if value is None and self._is_integer:
            return _LONG.min if self._key.missing_first else _LONG.max
        if value is None:
            return -np.inf if self._key.missing_first else np.inf
        number = self._number(value)
        if not self._key.descending:
            return number
        return -number - 1 if self._is_integer else -number  # `-number - 1` equals the `~` in the constructor.

    def values(self, positions: Array) -> list[Any]:
        """Returns the sort values at some positions. None is a missing value."""
        values = self._values[positions].astype(object)
        if self._terms:
            values[:] = list(map(self._terms.__getitem__, values))
        values[~self._has_value[positions]] = self._key.missing
        values[~self._is_present[positions]] = None
        return list(values)


def _sort_column(snapshot: Snapshot, key: SortKey, rows: Array) -> Column:
    """Returns the values among which the key's mode chooses."""
    if key.nested is None:
        column = snapshot.column(key.key, rows)
    else:
        children, link = key.nested
        column = _nested_column(snapshot, key.key, children, link, rows)
    if key.origins:
        return _distances(column, key)
    if is_integer(key.key) and key.scale != 1:
        return Column(column.offsets, _scaled(column.values, key.scale))
    return column


def _scaled(values: Array, scale: int) -> Array:
    """Converts times to another unit, as `SortKey.scale` describes."""
    if scale < 0:
        return values // -scale
    scaled: Array = np.clip(values, 0, _LONG.max // scale) * scale
    return scaled


def _distances(column: Column, key: SortKey) -> Column:
    """Returns the distances of points from the key's origins. Only a median needs all of them at once."""
    origin_count = len(key.origins)
    by_origin = (distances_m(column.values, *origin, is_plane=key.is_plane) / key.unit_m for origin in key.origins)
    if key.mode != "median" or origin_count == 1:
        combined = reduce(_COMBINE.get(key.mode, np.add), by_origin)
        if key.mode == "avg":
            combined = combined / origin_count
        return column.mapped(combined)
    count = origin_count * len(column.values)
    if count * ITEM_BYTES > REQUEST_BYTES_MAX:
        raise too_large("distances of a sort by the median", REQUEST_BYTES_MAX)
    by_point = np.ravel(list(by_origin), order="F")  # The distances of each point become adjacent.
    placeholders = Column(column.offsets * origin_count, np.zeros(count))
    return placeholders.mapped(by_point)


def _nested_column(snapshot: Snapshot, field: str, children: q.Query, link: str, rows: Array) -> Column:
    """Returns, for each row, the values of its nested documents that match `children`."""
    child_rows = snapshot.matches(children).rows
    column = snapshot.column(field, child_rows)
    child_parents, _ = snapshot.column(link, child_rows).reduce()
    value_parents = child_parents[column.owners]
    by_parent = np.lexsort((column.values, value_parents))

    # Cut the sorted values before and after each row's `NODE`. The odd parts are then the values of the rows, and the
    # even parts are those before, between and after them.
    nodes = snapshot.column(NODE, rows).values
    by_node = np.argsort(nodes)
    sorted_nodes = nodes[by_node]
    bounds = np.ravel([sorted_nodes, sorted_nodes + 1], order="F")  # Each node is followed by that node plus 1.
    cuts = np.searchsorted(value_parents[by_parent], bounds)
    offsets = np.concatenate([[0], cuts, [len(by_parent)]])
    parts = Column(offsets, column.values[by_parent], column.terms)
    node_ranks = np.argsort(by_node)
    return parts.take(2 * node_ranks + 1)


def _following(snapshot: Snapshot, matches: Matches, keys: list[SortKey], after: list[Any]) -> Matches:
    """Returns the matches that sort after the given values."""
    is_later = np.zeros(len(matches.rows), bool)
    tied = np.arange(len(matches.rows))
    for key, value in zip(keys, after, strict=True):
        column = _Key(snapshot, key, matches.take(tied))
        boundary = column.position(value)
        is_later[tied[column.order > boundary]] = True
        tied = tied[column.order == boundary]
    return matches.take(is_later)


def _first(snapshot: Snapshot, matches: Matches, keys: list[SortKey], limit: int) -> Matches:
    """Returns the first `limit` matches in the order of their rows. The last key must be unique."""
    is_chosen = np.zeros(len(matches.rows), bool)
    tied = np.arange(len(matches.rows))
    wanted = limit
    for key in keys:
        if len(tied) <= wanted:
            break
        order = _Key(snapshot, key, matches.take(tied)).order
        boundary = np.partition(order, wanted - 1)[wanted - 1]
        earlier = tied[order < boundary]
        is_chosen[earlier] = True
        wanted -= len(earlier)
        tied = tied[order == boundary]
    is_chosen[tied[:wanted]] = True
    return matches.take(is_chosen)


def rank_matches(snapshot: Snapshot, matches: Matches, page: Page, limit: int, collapse: str = "") -> list[Ranked]:
    """Returns the first `limit` matches that follow `page.after`. They need their scores if `page.scores` is set.

    With `collapse`, it keeps only the first match of each value of that field, and the first one without a value.
    """
    requested_keys = page.sort or [BY_SCORE]
    keys = [*requested_keys, BY_NODE]
    if page.after is not None:
        matches = _following(snapshot, matches, requested_keys, page.after)
    if limit == 0 or len(matches.rows) == 0:
        return []
    if collapse:
        matches = _group_leaders(snapshot, matches, keys, collapse)
    matches = _first(snapshot, matches, keys, limit)
    columns = [_Key(snapshot, key, matches) for key in keys]
    order = np.lexsort([column.order for column in reversed(columns)])  # `lexsort` takes the primary key last.
    values_by_key = [column.values(order) for column in columns[: len(requested_keys)]]
    values_by_match = map(list, zip(*values_by_key, strict=True))
    scores = matches.scores[order].tolist() if page.scores else [None] * len(order)
    addresses = snapshot.addresses(matches.rows[order])
    return list(map(Ranked, values_by_match, scores, addresses))


def rank_hits(snapshot: Snapshot, hits: list[tuple[float, Address]], page: Page, limit: int) -> list[Ranked]:
    """Returns the result of `rank_matches` for the hits of `Snapshot.top`."""
    rows = snapshot.rows([address for _, address in hits])
    scores = np.array([score for score, _ in hits], float)
    matches = Matches(rows, scores).take(np.argsort(rows))
    return rank_matches(snapshot, matches, page, limit)


def _group_leaders(snapshot: Snapshot, matches: Matches, keys: list[SortKey], field: str) -> Matches:
    """Returns the first match of each value of a field. The last key must be unique."""
    values, has_value = snapshot.column(field, matches.rows).reduce()
    _, value_numbers = np.unique(values, return_inverse=True)
    groups = np.where(has_value, value_numbers + 1, 0)  # Group 0 has the matches without a value.
    for key in keys:
        order = _Key(snapshot, key, matches).order
        best = np.full(groups.max() + 1, order.max())
        np.minimum.at(best, groups, order)
        leads = order == best[groups]
        matches = matches.take(leads)
        groups = groups[leads]
    return matches


def group_values(snapshot: Snapshot, field: str, ranked: list[Ranked]) -> list[Any]:
    """Returns the lowest value of a field for each match, or None if it has none."""
    rows = snapshot.rows([match.address for match in ranked])
    column = _Key(snapshot, SortKey(field, "", descending=False), Matches.unscored(rows))
    return column.values(np.arange(len(ranked)))
