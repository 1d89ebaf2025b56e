"""Collects a metric for all buckets of its parent."""

import numpy as np

from services.search.aggregations import kinds
from services.search.aggregations.metrics import metric_value, reduce_metric
from services.search.aggregations.selection import Groups, Selection, split
from services.search.aggregations.values import read_values, value_keys
from services.search.engine.columns import Array
from services.search.engine.interface import Snapshot
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.geo import decode_point
from services.search.plan import Aggregation, Partial
from services.search.result_size import ITEM_BYTES, ResultSize


def extremes(owners: Array, values: Array, size: int) -> list[Array]:
    """Returns the lowest and the highest value of each owner. They are infinite if it has no values."""
    lowest = np.full(size, np.inf)
    highest = np.full(size, -np.inf)
    np.minimum.at(lowest, owners, values)
    np.maximum.at(highest, owners, values)
    return [lowest, highest]


def _sums(owners: Array, values: Array, size: int) -> Array:
    return np.bincount(owners, values, size).astype(np.float64, copy=False)  # Empty input gives integers.


def _weighted(snapshot: Snapshot, aggregation: Aggregation, selection: Selection) -> list[Array]:
    """Returns the sums of the products and of the weights. Each value of a document has its weight."""
    size = len(selection.rows)
    values, weights = (read_values(snapshot, each, selection.rows) for each in aggregation.sources)
    counts, weight_counts = (np.bincount(each.positions, minlength=size) for each in (values, weights))
    if np.any(weight_counts[counts > 0] > 1):
        raise SearchError(ILLEGAL_ARGUMENT, "Encountered more than one weight for a single document.")
    own = _sums(weights.positions, weights.values, size)[values.positions]
    return [_sums(selection.owners[values.positions], each, selection.size) for each in (values.values * own, own)]


def _summary(snapshot: Snapshot, aggregation: Aggregation, selection: Selection) -> tuple[Array, list[Array]]:
    """Returns the `count` and each of the `values` of a metric whose partial result has a fixed size."""
    kind = aggregation.kind
    size = selection.size
    if kind == "weighted_avg":
        return np.zeros(size, np.int64), _weighted(snapshot, aggregation, selection)
    found = read_values(snapshot, aggregation, selection.rows)
    counts = np.bincount(owners := selection.owners[found.positions], minlength=size)
    if kind == "value_count":
        return counts, []
    if kind in ("geo_centroid", "geo_bounds"):
        latitudes, longitudes = decode_point(found.values)
        if kind == "geo_centroid":
            return counts, [_sums(owners, each, size) for each in (latitudes, longitudes)]
        sides = [extremes(owners[side], longitudes[side], size) for side in (longitudes < 0, longitudes >= 0)]
        return counts, [*extremes(owners, latitudes, size), *sides[0], *sides[1]]
    values = found.values.astype(np.float64, copy=False)
    squares = [_sums(owners, values * values, size)] if kind == "extended_stats" else []
    return counts, [_sums(owners, values, size), *extremes(owners, values, size), *squares]


def collect_metric(
    snapshot: Snapshot, aggregation: Aggregation, selection: Selection, size: ResultSize
) -> list[Partial]:
    """Returns the partial result of each bucket for any metric except `top_hits`."""
    if aggregation.kind != "cardinality" and aggregation.kind not in kinds.DISTRIBUTIONS:
        counts, columns = _summary(snapshot, aggregation, selection)
        return list(map(Partial, counts.tolist(), *([np.column_stack(columns).tolist()] if columns else [])))
    keys = value_keys(read_values(snapshot, aggregation, selection.rows), repeats=True)
    groups = Groups.of(selection, keys)
    size.add(len(groups.codes) * ITEM_BYTES)
    values = keys.decode(groups.codes)
    size.add(sum(map(len, values)) if aggregation.key[0] in "kt" else 0)
    pairs = list(zip(values, groups.counts.tolist(), strict=True))
    return [Partial(values=own) for own in split(pairs, groups.owners, selection.size)]


def metric_values(
    snapshot: Snapshot, aggregation: Aggregation, name: str, selection: Selection, size: ResultSize
) -> Array:
    """Returns one value of a metric for each bucket, by which the buckets are ordered. NaN means that it has none."""
    name = aggregation.kind if name == "value" else name
    if name == "cardinality":
        groups = Groups.of(selection, value_keys(read_values(snapshot, aggregation, selection.rows)))
        return np.bincount(groups.owners, minlength=selection.size)
    if name in ("count", "value_count", "sum", "min", "max", "avg"):
        counts, columns = _summary(snapshot, aggregation, selection)
        if name.endswith("count"):
            return counts
        return columns[0] / counts if name == "avg" else columns[("sum", "min", "max").index(name)]
    name = "value" if name == aggregation.kind else name
    partials = collect_metric(snapshot, aggregation, selection, size)
    return np.array([metric_value(aggregation, reduce_metric(aggregation, [each]), name) for each in partials], float)
