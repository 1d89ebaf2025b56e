"""The bucket boundaries of histograms."""

import math
from typing import Any, NamedTuple

from services.search.errors import SearchError
from services.search.mapping.dates import UNIT_MS, add_units, round_down, time_zone, utc_offset_ms

BUCKETS_MAX = 65_535
EXACT_STEPS = 2**50
"""A float cannot distinguish adjacent buckets that are further than this number of buckets from the offset."""
AUTO_UNITS = {
    "second": ("s", (1, 5, 10, 30)),
    "minute": ("m", (1, 5, 10, 30)),
    "hour": ("h", (1, 3, 12)),
    "day": ("d", (1, 7)),
    "month": ("M", (1, 3)),
    "year": ("y", (1, 5, 10, 20, 50, 100)),
}
"""The calendar units of an `auto_date_histogram`, each with the multiples that a bucket can have."""
AUTO_LEVELS = list(AUTO_UNITS.values())
"""The same units by position, which is their level."""
_VARIABLE_UNITS = ("M", "q", "y")
_LONGEST_MONTH_MS = 31 * UNIT_MS["d"]


class Step(NamedTuple):
    """The constant width of the buckets of a date histogram, and the key of any one of them."""

    width_ms: int
    origin_ms: int


def too_many_buckets() -> SearchError:
    """Returns the error for a request that exceeds `BUCKETS_MAX`."""
    reason = f"Trying to create too many buckets. Must be less than or equal to: [{BUCKETS_MAX}]."
    return SearchError("too_many_buckets_exception", reason)


class Intervals:
    """Rounds values to the buckets of a `histogram` or `date_histogram` with the given compiled options."""

    def __init__(self, options: dict[str, Any]) -> None:
        self._unit = options.get("unit")
        """The calendar unit, or None if the buckets have a fixed width."""
        self._width = options["width"]
        self._offset = options["offset"]
        self._zone = time_zone(options["zone"]) if "zone" in options else None
        """The time zone, which only a date histogram has."""

    def key(self, value: Any) -> Any:
        """Returns the start of the bucket that contains `value`."""
        if self._zone is None:
            steps = (value - self._offset) / self._width
            if math.isnan(steps) or abs(steps) >= EXACT_STEPS:
                raise too_many_buckets()
            return math.floor(steps) * self._width + self._offset
        utc_ms = int(value) - self._offset
        if self._unit:
            return round_down(utc_ms, self._unit, self._zone) + self._offset
        zone_offset_ms = utc_offset_ms(utc_ms, self._zone)
        local_ms = utc_ms + zone_offset_ms
        local_start_ms = local_ms - local_ms % self._width
        start_zone_offset_ms = utc_offset_ms(local_start_ms - zone_offset_ms, self._zone)
        return local_start_ms - start_zone_offset_ms + self._offset

    def next_key(self, key: Any) -> Any:
        """Returns the start of the following bucket, which is always greater than `key`."""
        if self._zone is not None and self._unit:
            one_unit_later = add_units(key - self._offset, 1, self._unit, self._zone) + self._offset
            following = self.key(one_unit_later)
            return following if following > key else add_units(key, 1, self._unit, self._zone)
        if self._zone is not None:
            # A change of the UTC offset can make this bucket short, so the longer step below could skip it.
            following = self.key(key + self._width)
            if following > key:
                return following
        following = self.key(key + self._width * 1.5)  # The middle of a bucket is safe from rounding errors.
        return following if following > key else key + self._width

    def edges(self, first: Any, highest: Any, limit: int) -> list[Any] | None:
        """Returns the keys from `first` to the first key above `highest`, or None if they exceed `limit` buckets."""
        if (step := self.step()) is not None:
            end = max(first, int(highest) + step.width_ms)
            if (end - first) // step.width_ms > limit:
                return None
            return list(range(first, end + 1, step.width_ms))
        edges = [first]
        while edges[-1] <= highest:
            if len(edges) > limit:
                return None
            edges.append(self.next_key(edges[-1]))
        return edges

    def step(self) -> Step | None:
        """Returns the step of a date histogram, or None if the width of its buckets varies."""
        has_fixed_zone = self._zone is not None and self._zone.utcoffset(None) is not None
        if not has_fixed_zone or self._unit in _VARIABLE_UNITS:
            return None
        width_ms = UNIT_MS[self._unit] if self._unit else self._width
        return Step(width_ms, self.key(0))


def auto_intervals(options: dict[str, Any], level: int) -> Intervals:
    """Returns the buckets of an `auto_date_histogram` for a position in `AUTO_LEVELS`."""
    unit, _ = AUTO_LEVELS[level]
    return Intervals({"unit": unit, "width": 1, "offset": 0, "zone": options["zone"]})


def auto_level(options: dict[str, Any], span_ms: float) -> int:
    """Returns the first position in `AUTO_LEVELS` that the span of the dates does not rule out."""
    for level in range(options["level"], len(AUTO_LEVELS)):
        unit, multiples = AUTO_LEVELS[level]
        units_max = options["buckets"] * multiples[-1] + 1
        if span_ms <= units_max * UNIT_MS.get(unit, _LONGEST_MONTH_MS):
            return level
    return len(AUTO_LEVELS) - 1
