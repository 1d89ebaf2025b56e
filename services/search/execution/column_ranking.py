"""Ranks arrays of matches by any sort keys. A key is read only for the rows that the earlier keys leave undecided."""

from bisect import bisect_left
from functools import reduce
from operator import itemgetter
from typing import Any

import numpy as np

from services.search.engine import query as q
from services.search.engine.columns import Array, Column, Matches
from services.search.engine.geo import distances_m
from services.search.engine.interface import Address, Snapshot
from services.search.execution.order import BY_NODE, BY_SCORE, Ranked, sentinel
from services.search.mapping.fields import NODE
from services.search.plan import SCORE, Page, SortKey
from services.search.result_size import ITEM_BYTES, REQUEST_BYTES_MAX, too_large

_COMBINE: dict[str, np.ufunc] = {"min": np.minimum, "max": np.maximum}
_LONG = np.iinfo(np.int64)


class _Key:
    """The values of one sort key for some matches. The numbers in `order` ascend in sort order."""

    def __init__(self, snapshot: Snapshot, key: SortKey, matches: Matches) -> None:
        self._key = key
        self._terms: list[str] | None = None
        if key.key == SCORE:
            values = matches.scores
            present = np.ones(len(matches.rows), bool)
        else:
            column = _sort_column(snapshot, key, matches.rows)
            values, present = column.reduce(key.mode)
            self._terms = column.terms
        self._values = values
        self._has_value = present
        if self._terms is not None:
            values = values.astype(np.float64)
        self._is_integer = values.dtype.kind == "i"
        if key.missing is not None:
            values, present = np.where(present, values, self._number(key.missing)), np.ones(len(values), bool)
        if (absent := sentinel(key)) is not None:
            present = present & (values != absent)
        self._is_present = present
        ascending = values if not key.descending else ~values if self._is_integer else -values
        self.order: Array = np.where(present, ascending, self.position(None))

    def _number(self, value: Any) -> Any:
        """Returns a number as it is, and a keyword as its possibly fractional position among the terms."""
        if self._terms is None:
            return value
        at = bisect_left(self._terms, value)
        missing = self._key.missing
        if self._terms[at : at + 1] == [value]:
            return at
        return at - 0.5 + (0 if missing is None else (value > missing) - (value < missing)) / 4

    def position(self, value: Any) -> Any:
        """Returns the number that a sort value has in `order`."""
        if value is None:
            first, last = (_LONG.min, _LONG.max) if self._is_integer else (-np.inf, np.inf)
            return first if self._key.missing_first else last
        return -self._number(value) - self._is_integer if self._key.descending else self._number(value)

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
        column = _nested_column(snapshot, key.key, *key.nested, rows)
    if key.origins:
        return _distances(column, key)
    if key.key[0] == "i" and key.scale != 1:
        scaled = np.clip(column.values, 0, _LONG.max // key.scale) * key.scale if key.scale > 0 else None
        return Column(column.offsets, column.values // -key.scale if scaled is None else scaled)
    return column


def _distances(column: Column, key: SortKey) -> Column:
    """Returns the distances of points from the key's origins. Only a median needs all of them at once."""
    count = len(key.origins)
    each = (distances_m(column.values, *origin, is_plane=key.is_plane) / key.unit_m for origin in key.origins)
    if key.mode != "median" or count == 1:
        combined = reduce(_COMBINE.get(key.mode, np.add), each)
        return column.mapped(combined / count if key.mode == "avg" else combined)
    if count * len(column.values) * ITEM_BYTES > REQUEST_BYTES_MAX:
        raise too_large("distances of a sort by the median", REQUEST_BYTES_MAX)
    return Column(column.offsets * count, np.zeros(count * len(column.values))).mapped(np.ravel([*each], "F"))


def _nested_column(snapshot: Snapshot, field: str, children: q.Query, link: str, rows: Array) -> Column:
    """Returns, for each row, the values of its nested documents that match `children`."""
    found = snapshot.matches(children).rows
    column = snapshot.column(field, found)
    nodes = snapshot.column(NODE, rows).values
    parents = snapshot.column(link, found).reduce()[0][column.owners]
    order = np.lexsort((column.values, parents))
    # Odd positions are the values of a row, and even positions those before, between and after the rows.
    by_node = np.argsort(nodes)
    edges = np.searchsorted(parents[order], np.ravel([nodes[by_node], nodes[by_node] + 1], "F"))
    grouped = Column(np.concatenate([[0], edges, [len(order)]]), column.values[order], column.terms)
    return grouped.take(2 * np.argsort(by_node) + 1)


def _following(snapshot: Snapshot, matches: Matches, keys: list[SortKey], after: list[Any]) -> Matches:
    """Returns the matches that sort after the given values."""
    later = np.zeros(len(matches.rows), bool)
    tied = np.arange(len(matches.rows))
    for key, value in zip(keys, after, strict=True):
        own = _Key(snapshot, key, matches.take(tied))
        later[tied[own.order > own.position(value)]] = True
        tied = tied[own.order == own.position(value)]
    return matches.take(later)


def _first(snapshot: Snapshot, matches: Matches, keys: list[SortKey], limit: int) -> Matches:
    """Returns the first `limit` matches in the order of their rows. The last key must be unique."""
    chosen = np.zeros(len(matches.rows), bool)
    tied = np.arange(len(matches.rows))
    for key in keys:
        if len(tied) <= limit:
            break
        order = _Key(snapshot, key, matches.take(tied)).order
        last = np.partition(order, limit - 1)[limit - 1]
        chosen[earlier := tied[order < last]] = True
        tied = tied[order == last]
        limit = limit - len(earlier)
    chosen[tied[:limit]] = True
    return matches.take(chosen)


def rank_matches(snapshot: Snapshot, matches: Matches, page: Page, limit: int, collapse: str = "") -> list[Ranked]:
    """Returns the first `limit` matches that follow `page.after`. They need their scores if `page.scores` is set.

    With `collapse`, it keeps only the first match of each value of that field, and the first one without a value.
    """
    keys = [*(page.sort or [BY_SCORE]), BY_NODE]
    if page.after is not None:
        matches = _following(snapshot, matches, keys[:-1], page.after)
    if not limit or not len(matches.rows):
        return []
    if collapse:
        matches = _group_leaders(snapshot, matches, keys, collapse)
    matches = _first(snapshot, matches, keys, limit)
    columns = [_Key(snapshot, key, matches) for key in keys]
    order = np.lexsort([each.order for each in reversed(columns)])
    values = map(list, zip(*(each.values(order) for each in columns[:-1]), strict=True))
    scores = matches.scores[order].tolist() if page.scores else [None] * len(order)
    return list(map(Ranked, values, scores, snapshot.addresses(matches.rows[order])))


def rank_hits(snapshot: Snapshot, hits: list[tuple[float, Address]], page: Page, limit: int) -> list[Ranked]:
    """Returns the result of `rank_matches` for the hits of `Snapshot.top`."""
    rows = snapshot.rows(list(map(itemgetter(1), hits)))
    scores = np.array(list(map(itemgetter(0), hits)), float)
    return rank_matches(snapshot, Matches(rows, scores).take(np.argsort(rows)), page, limit)


def _group_leaders(snapshot: Snapshot, matches: Matches, keys: list[SortKey], field: str) -> Matches:
    """Returns the first match of each value of a field. The last key must be unique."""
    values, present = snapshot.column(field, matches.rows).reduce()
    groups = (np.unique(values, return_inverse=True)[1] + 1) * present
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
    matches = Matches.unscored(snapshot.rows([each.address for each in ranked]))
    return _Key(snapshot, SortKey(field, "", False), matches).values(np.arange(len(ranked)))
