"""The bucket boundaries of histograms."""

import math
from typing import Any

from services.search.errors import SearchError
from services.search.mapping.dates import UNIT_MS, add_units, round_down, time_zone, utc_offset_ms

BUCKETS_MAX = 65_535
AUTO_UNITS = {
    "second": ("s", (1, 5, 10, 30)),
    "minute": ("m", (1, 5, 10, 30)),
    "hour": ("h", (1, 3, 12)),
    "day": ("d", (1, 7)),
    "month": ("M", (1, 3)),
    "year": ("y", (1, 5, 10, 20, 50, 100)),
}
"""The calendar units of an `auto_date_histogram`, each with the multiples that a bucket can have."""


def too_many_buckets() -> SearchError:
    """Returns the error for a request that exceeds `BUCKETS_MAX`."""
    reason = f"Trying to create too many buckets. Must be less than or equal to: [{BUCKETS_MAX}]."
    return SearchError("too_many_buckets_exception", reason)


class Intervals:
    """Rounds values to the buckets of a `histogram` or `date_histogram` with the given compiled options."""

    def __init__(self, options: dict[str, Any]) -> None:
        self._unit = options.get("unit")
        self._width = options["width"]
        self._offset = options["offset"]
        self._zone = time_zone(options["zone"]) if "zone" in options else None

    def key(self, value: Any) -> Any:
        """Returns the start of the bucket that contains `value`."""
        if self._zone is None:
            if not abs(steps := (value - self._offset) / self._width) < 2**50:
                raise too_many_buckets()
            return math.floor(steps) * self._width + self._offset
        ms = int(value) - self._offset
        if self._unit:
            return round_down(ms, self._unit, self._zone) + self._offset
        local = ms + utc_offset_ms(ms, self._zone)
        start = local - local % self._width
        return start - utc_offset_ms(start - (local - ms), self._zone) + self._offset

    def next_key(self, key: Any) -> Any:
        if self._zone is not None and self._unit:
            following = self.key(add_units(key - self._offset, 1, self._unit, self._zone) + self._offset)
            return following if following > key else add_units(key, 1, self._unit, self._zone)
        if self._zone is not None and (following := self.key(key + self._width)) > key:
            return following  # A change of the UTC offset can make this bucket short, so a longer step could skip it.
        following = self.key(key + self._width * 1.5)
        return following if following > key else key + self._width

    def edges(self, first: Any, highest: Any, limit: int) -> list[Any] | None:
        """Returns the keys from `first` to the first key above `highest`, or None if they exceed `limit`."""
        if step := self.step():
            keys = range(first, max(first, int(highest) + step[0]) + 1, step[0])
            return None if keys[limit + 1 :] else list(keys)
        edges = [first]
        while edges[-1] <= highest:
            if len(edges) > limit:
                return None
            edges.append(self.next_key(edges[-1]))
        return edges

    def step(self) -> tuple[int, int] | None:
        """Returns the width of the buckets of a date histogram and one of their keys, or None if the width varies."""
        if self._zone is None or self._zone.utcoffset(None) is None or self._unit in ("M", "q", "y"):
            return None
        return UNIT_MS[self._unit] if self._unit else self._width, self.key(0)


def auto_intervals(options: dict[str, Any], level: int) -> Intervals:
    """Returns the buckets of an `auto_date_histogram` for a position in `AUTO_UNITS`."""
    return Intervals({"unit": list(AUTO_UNITS.values())[level][0], "width": 1, "offset": 0, "zone": options["zone"]})


def auto_level(options: dict[str, Any], span_ms: float) -> int:
    """Returns the first position in `AUTO_UNITS` that the length of the dates does not rule out."""
    for level, (unit, multiples) in enumerate(AUTO_UNITS.values()):
        unit_ms = UNIT_MS.get(unit, 31 * UNIT_MS["d"])
        if level >= options["level"] and span_ms <= (options["buckets"] * multiples[-1] + 1) * unit_ms:
            return level
    return len(AUTO_UNITS) - 1
