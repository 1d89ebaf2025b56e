"""Distances and containment for arrays of encoded points."""

from itertools import pairwise

import numpy as np

from services.search.engine import query as q
from services.search.engine.columns import Array
from services.search.mapping.geo import LATITUDE_STEP, LONGITUDE_STEP, decode_point


def distances_m(points: Array, latitude: float, longitude: float, *, is_plane: bool = False) -> Array:
    """Returns the distance of each point from an origin, on a sphere or in an equirectangular projection."""
    latitudes, longitudes = map(np.radians, decode_point(points))
    origin = np.radians(latitude)
    north = latitudes - origin
    east = longitudes - np.radians(longitude)
    if is_plane:
        angles = np.hypot(north, east * np.cos((latitudes + origin) / 2))
    else:
        haversines = np.sin(north / 2) ** 2 + np.cos(origin) * np.cos(latitudes) * np.sin(east / 2) ** 2
        angles = 2 * np.arcsin(np.sqrt(np.minimum(haversines, 1)))
    return np.asarray(q.EARTH_RADIUS_M * angles)


def contains(shape: q.Shape, points: Array) -> Array:
    """Returns a mask of the points that lie in a shape."""
    if isinstance(shape, q.Circle):
        return distances_m(points, shape.latitude, shape.longitude) <= shape.radius_m
    latitudes, longitudes = decode_point(points)
    if isinstance(shape, q.Box):
        # Encoding rounds down, and the highest coordinate is one step below the pole or the date line.
        south = min(shape.south, 90 - LATITUDE_STEP)
        west = min(shape.west, 180 - LONGITUDE_STEP)
        after = longitudes >= west
        before = longitudes <= shape.east
        between = after | before if shape.west > shape.east else after & before
        return np.asarray(between & (latitudes >= south) & (latitudes <= shape.north))
    inside = np.zeros(len(points), bool)
    for (y1, x1), (y2, x2) in pairwise([*shape.points, shape.points[0]]):
        if y1 != y2:  # A ray from a point in the polygon crosses an odd number of edges.
            crossing = x1 + (latitudes - y1) * (x2 - x1) / (y2 - y1)
            inside ^= ((y1 > latitudes) != (y2 > latitudes)) & (longitudes < crossing)
    return inside
