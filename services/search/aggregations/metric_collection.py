"""Collects a metric for all buckets of its parent. `metrics.py` describes the values of the partial results."""

import numpy as np

from services.search.aggregations import kinds
from services.search.aggregations.metrics import HIGHEST, LOWEST, SUM, metric_value, reduce_metric
from services.search.aggregations.selection import Groups, Selection, split
from services.search.aggregations.values import read_values, value_keys
from services.search.engine import field_kinds
from services.search.engine.columns import Array
from services.search.engine.deadline import until_deadline
from services.search.engine.interface import Snapshot
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.geo import decode_point
from services.search.plan import Aggregation, Partial
from services.search.result_size import ITEM_BYTES, ResultSize

_SUMMARY_POSITIONS = {"sum": SUM, "min": LOWEST, "max": HIGHEST}


def collect_metric(
    snapshot: Snapshot, aggregation: Aggregation, selection: Selection, size: ResultSize
) -> list[Partial]:
    """Returns the partial result of each bucket for any metric except `top_hits`."""
    if aggregation.kind == "cardinality" or aggregation.kind in kinds.DISTRIBUTIONS:
        return _frequencies(snapshot, aggregation, selection, size)
    counts, columns = _summary(snapshot, aggregation, selection)
    if not columns:
        return list(map(Partial, counts.tolist()))
    return list(map(Partial, counts.tolist(), np.column_stack(columns).tolist()))


def metric_values(
    snapshot: Snapshot, aggregation: Aggregation, name: str, selection: Selection, size: ResultSize
) -> Array:
    """Returns one value of a metric for each bucket, by which the buckets are ordered. NaN means that it has none."""
    statistic = aggregation.kind if name == "value" else name
    if statistic == "cardinality":
        keys = value_keys(read_values(snapshot, aggregation, selection.rows))
        return np.bincount(Groups.of(selection, keys).owners, minlength=selection.size)
    if statistic in ("count", "value_count"):
        counts, _ = _summary(snapshot, aggregation, selection)
        return counts
    if statistic == "avg":
        counts, columns = _summary(snapshot, aggregation, selection)
        return np.asarray(columns[SUM] / counts)
    if statistic in _SUMMARY_POSITIONS:
        _, columns = _summary(snapshot, aggregation, selection)
        return columns[_SUMMARY_POSITIONS[statistic]]
    partials = collect_metric(snapshot, aggregation, selection, size)
    results = (reduce_metric(aggregation, [partial]) for partial in until_deadline(partials))
    return np.array([metric_value(aggregation, result, name) for result in results], float)


def extremes(owners: Array, values: Array, size: int) -> tuple[Array, Array]:
    """Returns the lowest and the highest value of each owner. They are infinite if it has no values."""
    lowest = np.full(size, np.inf)
    highest = np.full(size, -np.inf)
    np.minimum.at(lowest, owners, values)
    np.maximum.at(highest, owners, values)
    return lowest, highest


def _sums(owners: Array, values: Array, size: int) -> Array:
    return np.bincount(owners, values, size).astype(np.float64, copy=False)  # Empty input gives integers.


def _frequencies(snapshot: Snapshot, aggregation: Aggregation, selection: Selection, size: ResultSize) -> list[Partial]:
    """Returns the distinct values of each bucket with their frequencies."""
    keys = value_keys(read_values(snapshot, aggregation, selection.rows), repeats=True)
    groups = Groups.of(selection, keys)
    size.add(len(groups.codes) * ITEM_BYTES)
    values = keys.decode(groups.codes)
    if field_kinds.is_string(aggregation.key):
        size.add(sum(map(len, values)))
    pairs = list(zip(values, groups.counts.tolist(), strict=True))
    return [Partial(values=owned) for owned in split(pairs, groups.owners, selection.size)]


def _summary(snapshot: Snapshot, aggregation: Aggregation, selection: Selection) -> tuple[Array, list[Array]]:
    """Returns the `count` and each of the `values` of a metric whose partial result has a fixed size."""
    size = selection.size
    if aggregation.kind == "weighted_avg":
        return np.zeros(size, np.int64), _weighted_sums(snapshot, aggregation, selection)
    positions, values, _ = read_values(snapshot, aggregation, selection.rows)
    owners = selection.owners[positions]
    counts = np.bincount(owners, minlength=size)
    match aggregation.kind:
        case "value_count":
            return counts, []
        case "geo_centroid":
            latitudes, longitudes = decode_point(values)
            return counts, [_sums(owners, latitudes, size), _sums(owners, longitudes, size)]
        case "geo_bounds":
            latitudes, longitudes = decode_point(values)
            is_western = longitudes < 0
            western = extremes(owners[is_western], longitudes[is_western], size)
            eastern = extremes(owners[~is_western], longitudes[~is_western], size)
            return counts, [*extremes(owners, latitudes, size), *western, *eastern]
    values = values.astype(np.float64, copy=False)
    columns = [_sums(owners, values, size), *extremes(owners, values, size)]
    if aggregation.kind == "extended_stats":
        columns.append(_sums(owners, values * values, size))
    return counts, columns


def _weighted_sums(snapshot: Snapshot, aggregation: Aggregation, selection: Selection) -> list[Array]:
    """Returns the sums of the products and of the weights. Each value of a document has the document's weight."""
    value_source, weight_source = aggregation.sources
    values = read_values(snapshot, value_source, selection.rows)
    weights = read_values(snapshot, weight_source, selection.rows)
    entry_count = len(selection.rows)
    weights_per_entry = np.bincount(weights.positions, minlength=entry_count)
    if np.any(weights_per_entry[values.positions] > 1):
        raise SearchError(ILLEGAL_ARGUMENT, "Encountered more than one weight for a single document.")
    entry_weights = _sums(weights.positions, weights.values, entry_count)
    value_weights = entry_weights[values.positions]
    owners = selection.owners[values.positions]
    return [_sums(owners, values.values * value_weights, selection.size), _sums(owners, value_weights, selection.size)]
