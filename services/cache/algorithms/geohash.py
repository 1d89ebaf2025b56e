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
_BITS_PER_CHARACTER = 5
_SIGNIFICANT_CHARACTERS = 10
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
    characters = []
    for position in range(1, _SIGNIFICANT_CHARACTERS + 1):
        shift = 2 * BITS_PER_COORDINATE - _BITS_PER_CHARACTER * position
        characters.append(_ALPHABET[(bits >> shift) % len(_ALPHABET)])
    return "".join(characters).encode() + b"0"


def _cell_index(degrees: float, limit: float) -> int:
    return math.floor((degrees + limit) / (2 * limit) * (1 << BITS_PER_COORDINATE))


def _row_index(latitude: float) -> int:
    """Returns the grid row of a latitude, which is first clamped to the grid."""
    clamped = max(-LATITUDE_MAX, min(latitude, LATITUDE_MAX))
    return _cell_index(clamped, LATITUDE_MAX)


def _cell_center(bits: int, limit: float) -> float:
    """Returns the center in degrees of the cell whose index is in the even-numbered bits of `bits`."""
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
    latitude_rad = math.radians(latitude)
    other_latitude_rad = math.radians(other_latitude)
    longitude_sine = math.sin((math.radians(other_longitude) - math.radians(longitude)) / 2)
    if not longitude_sine:
        return EARTH_RADIUS_M * abs(other_latitude_rad - latitude_rad)
    latitude_sine = math.sin((other_latitude_rad - latitude_rad) / 2)
    haversine = (
        latitude_sine * latitude_sine
        + math.cos(latitude_rad) * math.cos(other_latitude_rad) * longitude_sine * longitude_sine
    )
    return 2 * EARTH_RADIUS_M * math.asin(math.sqrt(haversine))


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
        north_south_m = EARTH_RADIUS_M * abs(math.radians(latitude) - math.radians(self.latitude))
        if north_south_m > self.height_m / 2:
            return None
        east_west_m = distance_m(longitude, latitude, self.longitude, latitude)
        if east_west_m > self.width_m / 2:
            return None
        return distance_m(self.longitude, self.latitude, longitude, latitude)

    def score_ranges(self) -> list[tuple[int, int]]:
        """Returns half-open score ranges that cover the area.

        The ranges are grid cells of the same size as in Redis, in the order in which Redis searches them.
        """
        longitude_span, latitude_span = self._half_spans()
        # Points on the last meridian or parallel fall into extra cells just past the grid.
        west = _cell_index(self.longitude - longitude_span, LONGITUDE_MAX)
        column = _cell_index(self.longitude, LONGITUDE_MAX)
        east = _cell_index(self.longitude + longitude_span, LONGITUDE_MAX)
        south = _row_index(self.latitude - latitude_span)
        row = _row_index(self.latitude)
        north = _row_index(self.latitude + latitude_span)
        # Enlarge the cells until the center's cell and its neighbors cover the area.
        shift = self._estimated_shift()
        edges = (
            (column, west - 1),
            (column, east + 1),
            (row, max(south - 1, 0)),
            (row, min(north + 1, 1 << BITS_PER_COORDINATE)),
        )
        while any(abs((edge >> shift) - (middle >> shift)) > 1 for middle, edge in edges):
            shift += 1
        column_count = 1 << max(BITS_PER_COORDINATE - shift, 0)
        starts: dict[int, None] = {}
        for x_offset, y_offset in _NEIGHBOURS:
            x = (column >> shift) + x_offset
            y = (row >> shift) + y_offset
            is_column_in_area = (west - 1) >> shift <= x <= (east + 1) >> shift
            is_row_in_area = max(south - 1, 0) >> shift <= y <= (north + 1) >> shift
            if not (is_column_in_area and is_row_in_area):
                continue
            starts[_interleave_bits((x % column_count) << shift, y << shift)] = None
            if x % column_count == 0:  # Longitude 180 has a column of its own, at the same place as the first one.
                starts[_interleave_bits(column_count << shift, y << shift)] = None
        scores_per_cell = 1 << (2 * shift)
        return [(start, start + scores_per_cell) for start in starts]

    def _half_spans(self) -> tuple[float, float]:
        """Returns the degrees of longitude and of latitude from the center to the edges of the area."""
        height_m = self.width_m if self.height_m is None else self.height_m
        latitude_span = math.degrees(height_m / 2 / EARTH_RADIUS_M)
        # Meridians are closest, and the area widest in degrees, at the latitude that is nearest to a pole.
        polar_latitude = min(abs(self.latitude) + latitude_span, 90)
        parallel_radius = math.cos(math.radians(polar_latitude))
        half_width_rad = min(self.width_m / 2 / EARTH_RADIUS_M, math.pi)
        half_chord = math.sin(half_width_rad / 2)
        if half_chord < parallel_radius:
            return 2 * math.degrees(math.asin(half_chord / parallel_radius)), latitude_span
        return 180, latitude_span

    def _estimated_shift(self) -> int:
        """Returns the number of low bits to drop from each coordinate so that a cell is about as large as the area."""
        radius_m = self.width_m / 2 if self.height_m is None else math.hypot(self.width_m, self.height_m) / 2
        if not radius_m:
            return 0
        bits = math.ceil(math.log2(GRID_HALF_WIDTH_M / radius_m)) - 1
        # Cells become narrower towards the poles, so the search needs larger ones there.
        if abs(self.latitude) > 66:
            bits -= 1
        if abs(self.latitude) > 80:
            bits -= 1
        return BITS_PER_COORDINATE - max(1, min(bits, BITS_PER_COORDINATE))
