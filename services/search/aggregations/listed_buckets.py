"""Selects the documents of the aggregations whose request lists the buckets: filters and ranges."""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import combinations
from math import ceil
from typing import Any

import numpy as np

from services.search.aggregations import kinds
from services.search.aggregations.selection import Selection
from services.search.aggregations.single_buckets import match_mask
from services.search.aggregations.values import read_values
from services.search.engine.columns import Array
from services.search.engine.geo import distances_m
from services.search.engine.interface import Snapshot
from services.search.plan import Aggregation


def listed_entries(snapshot: Snapshot, aggregation: Aggregation, selection: Selection) -> Iterator[Array]:
    """Yields for each listed bucket the positions of its entries in `selection`."""
    if aggregation.kind in kinds.RANGES:
        return _range_entries(snapshot, aggregation, selection)
    return _filter_entries(snapshot, aggregation, selection)


def _filter_entries(snapshot: Snapshot, aggregation: Aggregation, selection: Selection) -> Iterator[Array]:
    """Yields the entries that match each filter, and for an `adjacency_matrix` then each pair of filters."""
    packed_masks = []
    for _, query in aggregation.filters:
        mask = match_mask(snapshot, query)[selection.rows]
        yield np.flatnonzero(mask)
        if aggregation.kind == "adjacency_matrix":
            packed_masks.append(np.packbits(mask))
    for first, second in combinations(packed_masks, 2):
        yield np.flatnonzero(np.unpackbits(first & second).view(bool))


def _range_entries(snapshot: Snapshot, aggregation: Aggregation, selection: Selection) -> Iterator[Array]:
    options = aggregation.options
    positions, values, terms = read_values(snapshot, aggregation, selection.rows)
    if aggregation.kind == "geo_distance":
        values = distances_m(values, *options["origin"], is_plane=options["is_plane"]) / options["unit_m"]

    def comparable(bound: Any) -> Any:
        """Converts a bound to the form of `values`."""
        if terms is not None:
            return bisect_left(terms, bound)
        if aggregation.type == "float" and aggregation.kind == "range":  # The bounds are rounded like the values.
            return float(np.float32(bound))
        return ceil(bound) if values.dtype == np.int64 else bound

    for lower, upper, _ in options["ranges"]:
        inside = np.ones(len(values), bool)
        if lower is not None:
            inside &= values >= comparable(lower)
        if upper is not None:
            inside &= values < comparable(upper)
        entries = positions[inside]
        yield entries[np.diff(entries, prepend=-1) > 0]  # An entry with several values in the range counts once.
