"""Reads the values of a selection, and converts them to the keys of buckets."""

import math
from bisect import bisect_left, bisect_right
from typing import Any, NamedTuple

import numpy as np

from services.search.aggregations import kinds
from services.search.aggregations.grids import TILE_BITS
from services.search.aggregations.intervals import BUCKETS_MAX, Intervals, too_many_buckets
from services.search.aggregations.selection import Keys, check_entries, enumerate_values, join
from services.search.engine.columns import Array, Column, expand_ranges
from services.search.engine.interface import Snapshot
from services.search.mapping.dates import NANOS_PER_MS
from services.search.mapping.geo import decode_point
from services.search.plan import Aggregation


class Values(NamedTuple):
    """Values with the ascending positions of their rows. Those of a row ascend. A string is a position in `terms`."""

    positions: Array
    values: Array
    terms: list[str] | None = None

    def take(self, selected: Array) -> "Values":
        return Values(self.positions[selected], self.values[selected], self.terms)


def _read_column(snapshot: Snapshot, key: str, rows: Array) -> Column:
    """Reads each row once, and checks the number of values before it copies them for the rows that repeat."""
    if np.all(rows[1:] > rows[:-1]):
        return snapshot.column(key, rows)
    distinct, positions = enumerate_values(rows)
    column = snapshot.column(key, distinct)
    if column.is_multi_valued:
        check_entries(column.counts[positions].sum(), max(snapshot.row_count, len(column.values)))
    return column.take(positions)


def read_values(snapshot: Snapshot, aggregation: Aggregation, rows: Array) -> Values:
    """Returns the values of an aggregation's field. A row without any has the option `missing`, if that is set."""
    column = _read_column(snapshot, aggregation.key, rows)
    positions = column.owners
    values = column.values
    terms = column.terms
    if aggregation.type == "date_nanos":
        values = values // NANOS_PER_MS
    elif kinds.is_float(aggregation):
        values = values.astype(np.float64, copy=False)
    if (missing := aggregation.options["missing"]) is not None and len(absent := np.flatnonzero(column.counts == 0)):
        if terms is not None:
            at = bisect_left(terms, missing)
            if terms[at : at + 1] != [missing]:
                terms = [*terms[:at], missing, *terms[at:]]
                values = values + (values >= at)
            missing = at
        elif values.dtype.kind == "i" and (missing % 1 or not -(2**63) <= missing < 2**63):
            values = values.astype(np.float64)
        gaps = column.offsets[absent]
        positions = np.insert(positions, gaps, absent)
        values = np.insert(values, gaps, missing)
    return Values(positions, values, terms)


def value_keys(found: Values, *, repeats: bool = False) -> Keys:
    """Returns each value as a key. With `repeats`, a value that a document repeats is kept."""
    distinct, codes = enumerate_values(found.values)

    def decode(own: Array) -> list[Any]:
        values: list[Any] = distinct[own].tolist()
        return values if found.terms is None else list(map(found.terms.__getitem__, values))

    keys = Keys(found.positions, codes, len(distinct), decode)
    return keys if repeats else keys.distinct()


def rounded_dates(intervals: Intervals, values: Array) -> Array:
    """Returns the key of each date's bucket."""
    values = np.clip(values, -(2**62), 2**62).astype(np.int64, copy=False)
    if step := intervals.step():
        rounded: Array = values - (values - step[1]) % step[0]
        return rounded
    ordered = np.sort(values)
    at = 0
    firsts = []
    keys = []
    while at < len(ordered):
        firsts.append(first := int(ordered[at]))
        keys.append(key := intervals.key(first))
        at = int(ordered.searchsorted(max(intervals.next_key(key), first + 1)))
    return np.array(keys, np.int64)[np.searchsorted(np.array(firsts, np.int64), values, "right") - 1]


def _rounded(aggregation: Aggregation, values: Array) -> Array:
    options = aggregation.options
    if aggregation.kind == "date_histogram":
        return rounded_dates(Intervals(options), values)
    steps = np.floor((values - options["offset"]) / options["width"])
    if not np.all(np.abs(steps) < 2**50):
        raise too_many_buckets()
    keys: Array = steps * options["width"] + options["offset"]
    return keys


def _hard_bounds(aggregation: Aggregation) -> tuple[float, float]:
    """Returns the inclusive limits of the keys. A date histogram excludes the bucket of its upper bound."""
    options = aggregation.options
    lower, upper = options.get("hard_bounds", (None, None))
    if aggregation.kind == "date_histogram":
        intervals = Intervals(options | {"offset": 0})
        lower, upper = (None if each is None else intervals.key(each) - at for at, each in enumerate((lower, upper)))
    else:
        lower, upper = (None if each is None else each + options["offset"] for each in (lower, upper))
    return -math.inf if lower is None else lower, math.inf if upper is None else upper


def _range_histogram(snapshot: Snapshot, aggregation: Aggregation, rows: Array) -> Values:
    """Returns the keys of all buckets that the ranges of a range field overlap."""
    lowest, highest = (
        default if each is None else each
        for each, default in zip(aggregation.options.get("hard_bounds", (None, None)), (-(2**62), 2**62), strict=True)
    )
    columns = [[_read_column(snapshot, key, rows) for key in pair] for pair in aggregation.options["range_keys"]]
    positions = np.concatenate([lower.owners for lower, _ in columns])
    lowers, uppers = (np.concatenate([pair[side].values for pair in columns]) for side in (0, 1))
    lowers = np.maximum(lowers, lowest)
    uppers = np.minimum(uppers, highest)
    if not len(kept := np.flatnonzero(lowers <= uppers)):
        return Values(kept, kept)
    intervals = Intervals(aggregation.options)
    if (
        edges := intervals.edges(intervals.key(lowers[kept].min().item()), uppers[kept].max().item(), BUCKETS_MAX)
    ) is None:
        raise too_many_buckets()
    starts, ends = (np.searchsorted(edges, _rounded(aggregation, each[kept])) for each in (lowers, uppers))
    check_entries((counts := ends - starts + 1).sum(), snapshot.row_count)
    pairs = np.unique(np.repeat(positions[kept], counts) * len(edges) + expand_ranges(starts, counts))
    return Values(pairs // len(edges), np.array(edges)[pairs % len(edges)])


def _cells(aggregation: Aggregation, found: Values) -> Values:
    """Returns the code of each point's cell in a grid."""
    precision = aggregation.options["precision"]
    latitudes, longitudes = decode_point(found.values)
    if aggregation.kind == "geotile_grid":
        sines = np.sin(np.radians(latitudes))
        shares = (longitudes + 180) / 360, 0.5 - np.log((1 + sines) / (1 - sines)) / (4 * math.pi)
        x, y = (np.clip(np.floor(each * 2**precision), 0, 2**precision - 1).astype(np.int64) for each in shares)
        codes = x << TILE_BITS | y
    else:
        halves = (found.values & 0xFFFFFFFF, (found.values >> 32) + 2**31)
        codes = np.zeros_like(found.values)
        for bit in range(5 * precision):
            codes = codes << 1 | halves[bit % 2] >> (31 - bit // 2) & 1
    order = np.lexsort((codes, found.positions))
    if "box" in aggregation.options:
        (north, west), (south, east) = aggregation.options["box"]
        after = longitudes >= west
        before = longitudes <= east
        inside = (after | before if west > east else after & before) & (latitudes >= south) & (latitudes <= north)
        order = order[inside[order]]
    return Values(found.positions, codes).take(order)


def read_keys(snapshot: Snapshot, aggregation: Aggregation, rows: Array) -> Keys:
    """Returns the keys of a histogram, a grid or an aggregation on terms."""
    if "range_keys" in aggregation.options:
        return value_keys(_range_histogram(snapshot, aggregation, rows))
    found = read_values(snapshot, aggregation, rows)
    if aggregation.kind in kinds.HISTOGRAMS:
        found = Values(found.positions, _rounded(aggregation, found.values))
    elif aggregation.kind in kinds.GRIDS:
        found = _cells(aggregation, found)
    if "hard_bounds" in aggregation.options:
        lower, upper = _hard_bounds(aggregation)
        found = found.take((found.values >= lower) & (found.values <= upper))
    return value_keys(found)


def ordered_for_composite(source: Aggregation, keys: Keys, size: int) -> tuple[Keys, float]:
    """Returns the keys of `size` rows with codes in a composite source's order, and the code of its `after` value.

    That code has a fraction if no key equals the value.
    """
    options = source.options
    count = keys.size
    absent_code = 0 if kinds.is_missing_first(source) else count + 1

    def arranged(codes: Any) -> Any:
        """The codes 0 and `count + 1` are reserved for the missing key."""
        return count - codes if options["descending"] else codes + 1

    def decode(own: Array) -> list[Any]:
        present = iter(keys.decode((count - own if options["descending"] else own - 1)[own != absent_code]))
        return [None if code == absent_code else next(present) for code in own.tolist()]

    positions = keys.positions
    codes = arranged(keys.codes)
    after = float(absent_code)
    if options["missing_bucket"]:
        absent = np.flatnonzero(np.bincount(positions, minlength=size) == 0)
        gaps = np.searchsorted(positions, absent)
        positions = np.insert(positions, gaps, absent)
        codes = np.insert(codes, gaps, absent_code)
    if "after" in options:
        lower, upper = (
            search(range(count), options["after"], key=lambda code: keys.decode(np.array([code]))[0])
            for search in (bisect_left, bisect_right)
        )
        after = arranged(lower if lower < upper else lower - 0.5)
    return Keys(positions, codes, count + 2, decode), after


def combined_keys(parts: list[Keys], stored: int, after: list[float] | None = None) -> Keys:
    """Returns each combination of one key from every part as a list. With `after`, only the later ones are kept.

    `stored` is the argument of `check_entries`.
    """
    positions = parts[0].positions
    columns = [parts[0].codes]
    for part in parts[1:]:
        left, right = join(positions, part.positions, stored)
        positions = positions[left]
        columns = [*(each[left] for each in columns), part.codes[right]]
    if after is not None:
        is_later = np.zeros(len(positions), bool)
        for column, bound in zip(reversed(columns), reversed(after), strict=True):
            is_later = (column > bound) | ((column == bound) & is_later)
        positions = positions[is_later]
        columns = [each[is_later] for each in columns]
    distinct = codes = np.zeros(len(positions), np.int64)
    for part, column in zip(parts, columns, strict=True):
        distinct, codes = enumerate_values(codes * part.size + column)
    examples = np.empty(len(distinct), np.int64)
    examples[codes] = np.arange(len(codes))

    def decode(own: Array) -> list[Any]:
        values = [part.decode(column[examples[own]]) for part, column in zip(parts, columns, strict=True)]
        return list(map(list, zip(*values, strict=True)))

    return Keys(positions, codes, len(distinct), decode)
