"""The bucket boundaries of histograms."""

import math
from typing import Any

from services.search.errors import SearchError
from services.search.mapping.dates import add_units, round_down, time_zone, utc_offset_ms

BUCKETS_MAX = 65_535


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

    def start(self, key: Any) -> Any:
        """Returns the lowest value in a bucket. With an interval such as 0.1, it can differ from the key."""
        if self._zone is not None or not (self._width % 1 or self._offset % 1):
            return key
        margin = 4 * math.ulp(abs(key) + abs(self._offset))
        below, inside = key - margin, key + margin
        while below < (middle := (below + inside) / 2) < inside:
            below, inside = (middle, inside) if self.key(middle) < key else (below, middle)
        return inside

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
        edges = [first]
        while edges[-1] <= highest:
            if len(edges) > limit:
                return None
            edges.append(self.next_key(edges[-1]))
        return edges
