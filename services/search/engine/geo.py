"""Distances and containment for arrays of encoded points."""

from itertools import pairwise

import numpy as np

from services.search.engine import query as q
from services.search.engine.columns import Array
from services.search.engine.deadline import until_deadline
from services.search.mapping.geo import LATITUDE_STEP, LONGITUDE_STEP, decode_point


def distances_m(points: Array, latitude: float, longitude: float, *, is_plane: bool = False) -> Array:
    """Returns the distance of each point from an origin, on a sphere or in an equirectangular projection."""
    latitudes, longitudes = map(np.radians, decode_point(points))
    origin_latitude = np.radians(latitude)
    north = latitudes - origin_latitude
    east = longitudes - np.radians(longitude)
    if is_plane:
        angles = np.hypot(north, east * np.cos((latitudes + origin_latitude) / 2))
    else:
        haversines = np.sin(north / 2) ** 2 + np.cos(origin_latitude) * np.cos(latitudes) * np.sin(east / 2) ** 2
        angles = 2 * np.arcsin(np.sqrt(np.minimum(haversines, 1)))
    return np.asarray(q.EARTH_RADIUS_M * angles)


def contains(shape: q.Shape, points: Array) -> Array:
    """Returns a mask of the points that lie in a shape."""
    if isinstance(shape, q.Circle):
        return distances_m(points, shape.latitude, shape.longitude) <= shape.radius_m
    latitudes, longitudes = decode_point(points)
    if isinstance(shape, q.Box):
        return _box_contains(shape, latitudes, longitudes)
    return _polygon_contains(shape, latitudes, longitudes)


def _box_contains(box: q.Box, latitudes: Array, longitudes: Array) -> Array:
    # Encoding rounds down, and the highest coordinate is one step below the pole or the date line.
    south = min(box.south, 90 - LATITUDE_STEP)
    west = min(box.west, 180 - LONGITUDE_STEP)
    if box.west > box.east:  # The box crosses the date line.
        between_meridians = (longitudes >= west) | (longitudes <= box.east)
    else:
        between_meridians = (longitudes >= west) & (longitudes <= box.east)
    return np.asarray(between_meridians & (latitudes >= south) & (latitudes <= box.north))


def _polygon_contains(polygon: q.Polygon, latitudes: Array, longitudes: Array) -> Array:
    """Casts a ray from each point to the east. It crosses an odd number of edges if the point is inside."""
    inside = np.zeros(len(latitudes), bool)
    for (y1, x1), (y2, x2) in until_deadline(pairwise([*polygon.points, polygon.points[0]])):
        if y1 == y2:
            continue
        spans_latitude = (y1 > latitudes) != (y2 > latitudes)
        crossing_longitudes = x1 + (latitudes - y1) * (x2 - x1) / (y2 - y1)
        inside ^= spans_latitude & (longitudes < crossing_longitudes)
    return inside
