"""Encodes coordinates as sorted set scores: 52 interleaved bits of longitude and latitude, so that points with a common
prefix lie in the same grid cell. Distances are computed on a sphere.
"""

import math
from dataclasses import dataclass

LONGITUDE_MAX = 180.0
LATITUDE_MAX = 85.05112878
BITS_PER_COORDINATE = 26
GRID_HALF_WIDTH_M = 20037726.37
EARTH_RADIUS_M = 6372797.560856

_ALPHABET = "0123456789bcdefghjkmnpqrstuvwxyz"
_SPREAD_MASKS = (
    (16, 0x0000FFFF0000FFFF),
    (8, 0x00FF00FF00FF00FF),
    (4, 0x0F0F0F0F0F0F0F0F),
    (2, 0x3333333333333333),
    (1, 0x5555555555555555),
)
"""The shifts and masks that insert a zero before each bit of a number, to interleave geohash bits."""
_GATHER_MASKS = (
    (0, 0x5555555555555555),
    (1, 0x3333333333333333),
    (2, 0x0F0F0F0F0F0F0F0F),
    (4, 0x00FF00FF00FF00FF),
    (8, 0x0000FFFF0000FFFF),
    (16, 0x00000000FFFFFFFF),
)
"""The shifts and masks that extract every second bit of a number, to de-interleave a geohash."""

_NEIGHBOURS = ((0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))
"""The (x, y) offsets of a cell and its eight neighbors."""


def encode(longitude: float, latitude: float, latitude_max: float = LATITUDE_MAX) -> int:
    """Returns the integer geohash of a point, in a grid that spans -latitude_max to latitude_max."""
    return _interleave_bits(_cell_index(longitude, LONGITUDE_MAX), _cell_index(latitude, latitude_max))


def decode(score: float) -> tuple[float, float]:
    """Returns the longitude and latitude of the center of the geohash cell that `score` encodes."""
    bits = int(score) if abs(score) < 1 << 64 else 0
    return _cell_center(bits >> 1, LONGITUDE_MAX), _cell_center(bits, LATITUDE_MAX)


def to_base32(score: float) -> bytes:
    """Returns the standard 11-character geohash of a cell. The last character is always "0"."""
    bits = encode(*decode(score), latitude_max=90.0)
    return "".join(
        [*(_ALPHABET[bits >> 2 * BITS_PER_COORDINATE - 5 * place & 31] for place in range(1, 11)), "0"]
    ).encode()


def _cell_index(degrees: float, limit: float) -> int:
    return math.floor((degrees + limit) / (2 * limit) * (1 << BITS_PER_COORDINATE))


def _cell_center(bits: int, limit: float) -> float:
    for shift, mask in _GATHER_MASKS:
        bits = (bits | bits >> shift) & mask
    low, high = (-limit + number / (1 << BITS_PER_COORDINATE) * (2 * limit) for number in (bits, bits + 1))
    return max(-limit, min((low + high) / 2, limit))


def _interleave_bits(column: int, row: int) -> int:
    for shift, mask in _SPREAD_MASKS:
        column = (column | column << shift) & mask
        row = (row | row << shift) & mask
    return column << 1 | row


def distance_m(longitude: float, latitude: float, other_longitude: float, other_latitude: float) -> float:
    """Returns the distance in meters between two points, by the haversine formula."""
    north = math.radians(latitude)
    other_north = math.radians(other_latitude)
    across = math.sin((math.radians(other_longitude) - math.radians(longitude)) / 2)
    if not across:
        return EARTH_RADIUS_M * abs(other_north - north)
    along = math.sin((other_north - north) / 2)
    share = along * along + math.cos(north) * math.cos(other_north) * across * across
    return 2 * EARTH_RADIUS_M * math.asin(math.sqrt(share))


@dataclass(frozen=True, slots=True)
class SearchArea:
    """A search area around a point: a box, or a circle if `height_m` is None."""

    longitude: float
    latitude: float
    width_m: float
    height_m: float | None = None

    def distance_m(self, longitude: float, latitude: float) -> float | None:
        """Returns a point's distance in meters from the center, or None if the point is outside the area."""
        if self.height_m is None:
            distance = distance_m(self.longitude, self.latitude, longitude, latitude)
            return distance if distance <= self.width_m / 2 else None
        if (
            EARTH_RADIUS_M * abs(math.radians(latitude) - math.radians(self.latitude)) > self.height_m / 2
            or distance_m(longitude, latitude, self.longitude, latitude) > self.width_m / 2
        ):
            return None
        return distance_m(self.longitude, self.latitude, longitude, latitude)

    def score_ranges(self) -> list[tuple[int, int]]:
        """Returns half-open score ranges that cover the area.

        The ranges are grid cells of the same size as in Redis, in the order in which Redis searches them.
        """
        height_m = self.width_m if self.height_m is None else self.height_m
        up = math.degrees(height_m / 2 / EARTH_RADIUS_M)
        # Meridians are closest, and the area widest in degrees, at the latitude that is nearest to a pole.
        farthest = math.cos(math.radians(min(abs(self.latitude) + up, 90)))
        reach = math.sin(min(self.width_m / 2 / EARTH_RADIUS_M, math.pi) / 2)
        aside = 2 * math.degrees(math.asin(reach / farthest)) if reach < farthest else 180
        # Points on the last meridian or parallel fall into extra cells just past the grid.
        west, column, east = (_cell_index(self.longitude + side, LONGITUDE_MAX) for side in (-aside, 0, aside))
        south, row, north = (
            _cell_index(max(-LATITUDE_MAX, min(self.latitude + side, LATITUDE_MAX)), LATITUDE_MAX)
            for side in (-up, 0, up)
        )
        radius_m = self.width_m / 2 if self.height_m is None else math.hypot(self.width_m, self.height_m) / 2
        shift = 0
        if radius_m:
            bits = math.ceil(math.log2(GRID_HALF_WIDTH_M / radius_m)) - 1
            # Cells become narrower towards the poles, so the search needs larger ones there.
            if abs(self.latitude) > 66:
                bits -= 1
            if abs(self.latitude) > 80:
                bits -= 1
            shift = BITS_PER_COORDINATE - max(1, min(bits, BITS_PER_COORDINATE))
        edges = (
            (column, west - 1),
            (column, east + 1),
            (row, max(south - 1, 0)),
            (row, min(north + 1, 1 << BITS_PER_COORDINATE)),
        )
        while any(abs((edge >> shift) - (middle >> shift)) > 1 for middle, edge in edges):
            shift += 1
        around = 1 << max(BITS_PER_COORDINATE - shift, 0)
        starts: dict[int, None] = {}
        for right, above in _NEIGHBOURS:
            x = (column >> shift) + right
            y = (row >> shift) + above
            is_column_in_area = (west - 1) >> shift <= x <= (east + 1) >> shift
            is_row_in_area = max(south - 1, 0) >> shift <= y <= (north + 1) >> shift
            if not (is_column_in_area and is_row_in_area):
                continue
            starts[_interleave_bits((x % around) << shift, y << shift)] = None
            if x % around == 0:  # Longitude 180 has a column of its own, at the same place as the first one.
                starts[_interleave_bits(around << shift, y << shift)] = None
        return [(start, start + (1 << 2 * shift)) for start in starts]
