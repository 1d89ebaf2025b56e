"""Reads the values of a selection, and converts them to the keys of buckets."""

import math
from bisect import bisect_left
from typing import Any, NamedTuple

import numpy as np

from services.search.aggregations import kinds
from services.search.aggregations.grids import GEOHASH_DIGIT_BITS, TILE_BITS
from services.search.aggregations.intervals import BUCKETS_MAX, EXACT_STEPS, Intervals, too_many_buckets
from services.search.aggregations.selection import Keys, check_entries, enumerate_values
from services.search.engine.columns import Array, Column, expand_ranges
from services.search.engine.interface import Snapshot
from services.search.mapping.dates import NANOS_PER_MS
from services.search.mapping.geo import decode_point
from services.search.plan import Aggregation

_SAFE_MAGNITUDE = 2**62
"""Values are clipped to this magnitude, so that rounding them cannot overflow 64 bits."""


class Values(NamedTuple):
    """The values of a field in some rows.

    `positions` has the index of each value's row. Both the positions and the values within one row ascend.
    For a string field, each value is an index into `terms`.
    """

    positions: Array
    values: Array
    terms: list[str] | None = None

    def take(self, selected: Array) -> "Values":
        return Values(self.positions[selected], self.values[selected], self.terms)


def read_values(snapshot: Snapshot, aggregation: Aggregation, rows: Array) -> Values:
    """Returns the values of an aggregation's field. A row without any has the option `missing`, if that is set."""
    column = _read_column(snapshot, aggregation.key, rows)
    values = column.values
    if aggregation.type == "date_nanos":
        values = values // NANOS_PER_MS
    elif kinds.is_float(aggregation):
        values = values.astype(np.float64, copy=False)
    field_values = Values(column.owners, values, column.terms)
    missing = aggregation.options["missing"]
    if missing is None:
        return field_values
    return _with_missing(field_values, column, missing)


def _read_column(snapshot: Snapshot, key: str, rows: Array) -> Column:
    """Reads each row once, and checks the number of values before it copies them for the rows that repeat."""
    are_distinct_and_sorted = np.all(rows[1:] > rows[:-1])
    if are_distinct_and_sorted:
        return snapshot.column(key, rows)
    distinct, positions = enumerate_values(rows)
    column = snapshot.column(key, distinct)
    if column.is_multi_valued:
        copied_count = column.counts[positions].sum()
        stored_count = max(snapshot.row_count, len(column.values))
        check_entries(copied_count, stored_count)
    return column.take(positions)


def _with_missing(field_values: Values, column: Column, missing: Any) -> Values:
    """Adds the value `missing` for each row of the column that has none."""
    empty_rows = np.flatnonzero(column.counts == 0)
    if not len(empty_rows):
        return field_values
    positions, values, terms = field_values
    if terms is not None:
        ordinal = bisect_left(terms, missing)
        if ordinal == len(terms) or terms[ordinal] != missing:
            # Inserting the new term shifts the ordinals of all later terms.
            terms = [*terms[:ordinal], missing, *terms[ordinal:]]
            values = np.where(values >= ordinal, values + 1, values)
        missing = ordinal
    elif values.dtype == np.int64 and not _is_long(missing):
        values = values.astype(np.float64)
    places = column.offsets[empty_rows]
    return Values(np.insert(positions, places, empty_rows), np.insert(values, places, missing), terms)


def _is_long(number: float) -> bool:
    return number % 1 == 0 and -(2**63) <= number < 2**63


def read_keys(snapshot: Snapshot, aggregation: Aggregation, rows: Array) -> Keys:
    """Returns the keys of a histogram, a grid or an aggregation on terms."""
    if "range_keys" in aggregation.options:
        return value_keys(_range_histogram(snapshot, aggregation, rows))
    keys = read_values(snapshot, aggregation, rows)
    if aggregation.kind in kinds.HISTOGRAMS:
        keys = Values(keys.positions, _rounded(aggregation, keys.values))
    elif aggregation.kind in kinds.GRIDS:
        keys = _cells(aggregation, keys)
    if "hard_bounds" in aggregation.options:
        lowest, highest = _key_bounds(aggregation)
        keys = keys.take((keys.values >= lowest) & (keys.values <= highest))
    return value_keys(keys)


def value_keys(field_values: Values, *, repeats: bool = False) -> Keys:
    """Returns each value as a key. With `repeats`, a value that a document repeats is kept."""
    distinct, codes = enumerate_values(field_values.values)
    terms = field_values.terms

    def decode(wanted: Array) -> list[Any]:
        values: list[Any] = distinct[wanted].tolist()
        return values if terms is None else list(map(terms.__getitem__, values))

    keys = Keys(field_values.positions, codes, len(distinct), decode)
    return keys if repeats else keys.distinct()


def rounded_dates(intervals: Intervals, dates: Array) -> Array:
    """Returns the key of each date's bucket."""
    dates = np.clip(dates, -_SAFE_MAGNITUDE, _SAFE_MAGNITUDE).astype(np.int64, copy=False)
    if (step := intervals.step()) is not None:
        rounded: Array = dates - (dates - step.origin_ms) % step.width_ms
        return rounded
    # The widths vary, so the first date of each occupied bucket is rounded in Python.
    ascending = np.sort(dates)
    first_dates = []
    keys = []
    position = 0
    while position < len(ascending):
        first_date = int(ascending[position])
        key = intervals.key(first_date)
        first_dates.append(first_date)
        keys.append(key)
        next_start = max(intervals.next_key(key), first_date + 1)
        position = int(ascending.searchsorted(next_start))
    buckets = np.searchsorted(np.array(first_dates, np.int64), dates, "right") - 1
    return np.array(keys, np.int64)[buckets]


def _rounded(aggregation: Aggregation, values: Array) -> Array:
    """Returns the key of each value's bucket in a histogram."""
    options = aggregation.options
    if aggregation.kind == "date_histogram":
        return rounded_dates(Intervals(options), values)
    steps = np.floor((values - options["offset"]) / options["width"])
    if not np.all(np.abs(steps) < EXACT_STEPS):
        raise too_many_buckets()
    keys: Array = steps * options["width"] + options["offset"]
    return keys


def _key_bounds(aggregation: Aggregation) -> tuple[float, float]:
    """Returns the lowest and the highest key that the option `hard_bounds` allows."""
    options = aggregation.options
    lower, upper = options["hard_bounds"]
    if aggregation.kind == "date_histogram":
        intervals = Intervals(options | {"offset": 0})
        lowest = -math.inf if lower is None else intervals.key(lower)
        highest = math.inf if upper is None else intervals.key(upper) - 1  # The bucket of the bound is excluded.
    else:
        lowest = -math.inf if lower is None else lower + options["offset"]
        highest = math.inf if upper is None else upper + options["offset"]
    return lowest, highest


def _range_histogram(snapshot: Snapshot, aggregation: Aggregation, rows: Array) -> Values:
    """Returns the keys of all buckets that the ranges of a range field overlap."""
    positions, lowers, uppers = _read_ranges(snapshot, aggregation, rows)
    if not len(positions):
        return Values(positions, positions)
    intervals = Intervals(aggregation.options)
    first_key = intervals.key(lowers.min().item())
    highest_value = uppers.max().item()
    edges = intervals.edges(first_key, highest_value, BUCKETS_MAX)
    if edges is None:
        raise too_many_buckets()
    first_buckets = np.searchsorted(edges, _rounded(aggregation, lowers))
    last_buckets = np.searchsorted(edges, _rounded(aggregation, uppers))
    counts = last_buckets - first_buckets + 1
    check_entries(counts.sum(), snapshot.row_count)
    # A pair of a position and a bucket is one integer. Several ranges of a document can overlap the same bucket.
    range_positions = np.repeat(positions, counts)
    range_buckets = expand_ranges(first_buckets, counts)
    pairs = np.unique(range_positions * len(edges) + range_buckets)
    positions, buckets = np.divmod(pairs, len(edges))
    return Values(positions, np.array(edges)[buckets])


def _read_ranges(snapshot: Snapshot, aggregation: Aggregation, rows: Array) -> tuple[Array, Array, Array]:
    """Returns the position, lower bound and upper bound of each range of a field, clipped to `hard_bounds`."""
    range_keys = aggregation.options["range_keys"]
    lower_columns = [_read_column(snapshot, lower_key, rows) for lower_key, _ in range_keys]
    upper_columns = [_read_column(snapshot, upper_key, rows) for _, upper_key in range_keys]
    positions = np.concatenate([column.owners for column in lower_columns])
    lowers = np.concatenate([column.values for column in lower_columns])
    uppers = np.concatenate([column.values for column in upper_columns])
    lowest, highest = aggregation.options.get("hard_bounds", (None, None))
    lowers = np.maximum(lowers, -_SAFE_MAGNITUDE if lowest is None else lowest)
    uppers = np.minimum(uppers, _SAFE_MAGNITUDE if highest is None else highest)
    overlaps = lowers <= uppers
    return positions[overlaps], lowers[overlaps], uppers[overlaps]


def _cells(aggregation: Aggregation, points: Values) -> Values:
    """Returns the code of each point's cell in a grid."""
    precision = aggregation.options["precision"]
    latitudes, longitudes = decode_point(points.values)
    if aggregation.kind == "geotile_grid":
        codes = _tile_codes(latitudes, longitudes, precision)
    else:
        codes = _geohash_codes(points.values, precision)
    order = np.lexsort((codes, points.positions))
    if "box" in aggregation.options:
        (north, west), (south, east) = aggregation.options["box"]
        if west > east:  # The box crosses the date line.
            between_meridians = (longitudes >= west) | (longitudes <= east)
        else:
            between_meridians = (longitudes >= west) & (longitudes <= east)
        inside = between_meridians & (latitudes >= south) & (latitudes <= north)
        order = order[inside[order]]
    return Values(points.positions, codes).take(order)


def _tile_codes(latitudes: Array, longitudes: Array, zoom: int) -> Array:
    """Returns the tile of each point in the Web Mercator projection."""
    tiles = 2**zoom

    def tile_numbers(fractions: Array) -> Array:
        """Converts fractions of the map's width or height to tile numbers."""
        numbers = np.floor(fractions * tiles)
        return np.asarray(np.clip(numbers, 0, tiles - 1), np.int64)

    sines = np.sin(np.radians(latitudes))
    columns = tile_numbers((longitudes + 180) / 360)
    above_equator = np.log((1 + sines) / (1 - sines)) / (4 * math.pi)
    rows = tile_numbers(0.5 - above_equator)
    return (columns << TILE_BITS) | rows


def _geohash_codes(points: Array, precision: int) -> Array:
    """Interleaves the highest bits of the two 32-bit halves of each encoded point, starting with the longitude."""
    longitudes = points & 0xFFFFFFFF
    latitudes = (points >> 32) + 2**31
    codes = np.zeros_like(points)
    for bit in range(GEOHASH_DIGIT_BITS * precision):
        coordinates = latitudes if bit % 2 else longitudes
        shift = 31 - bit // 2
        next_bits = (coordinates >> shift) & 1
        codes = (codes << 1) | next_bits
    return codes
