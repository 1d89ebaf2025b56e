"""Geographic points.

A point is indexed as one signed 64-bit integer, so that the coordinates of several points stay paired. The high half
is Lucene's signed 32-bit encoding of the latitude. The low half is that of the longitude plus 2**31. Points thus sort
by latitude, and a band of latitudes is one range of integers.
"""

import math
import re
from typing import Any

LATITUDE_STEP = 180 / 2**32
LONGITUDE_STEP = 360 / 2**32
"""The degrees per unit of an encoded coordinate."""
GEOHASH_LENGTH_MAX = 12
_BASE32 = "0123456789bcdefghjkmnpqrstuvwxyz"
_WKT = re.compile(r"\s*point\s*\(([^()]*)\)\s*", re.IGNORECASE)


def _coordinate(value: Any) -> float:
    try:
        if type(value) in (int, float, str) and math.isfinite(number := float(value)):
            return number
    except (ValueError, OverflowError):
        pass
    raise ValueError(f"a coordinate must be a number, but found [{value}]")


def geohash_box(geohash: str) -> tuple[float, float, float, float]:
    """Returns the south, west, north and east edges of a geohash's cell. Raises ValueError."""
    if not geohash or geohash.strip(_BASE32):
        raise ValueError(f"unsupported symbol in geohash [{geohash}]")
    bits = "".join(f"{_BASE32.index(symbol):05b}" for symbol in geohash[:GEOHASH_LENGTH_MAX])
    height = 180 / 2 ** len(bits[1::2])
    width = 360 / 2 ** len(bits[::2])
    south = int(bits[1::2], 2) * height - 90
    west = int(bits[::2], 2) * width - 180
    return south, west, south + height, west + width


def geohash(latitude: float, longitude: float, length: int = GEOHASH_LENGTH_MAX) -> str:
    """Returns the geohash of the cell that contains a point."""
    point = encode_point(latitude, longitude)
    pairs = zip(f"{point & 0xFFFFFFFF:032b}", f"{(point >> 32) + 2**31:032b}", strict=True)
    bits = "".join(map("".join, pairs))
    return "".join(_BASE32[int(bits[at : at + 5], 2)] for at in range(0, 5 * length, 5))


def parse_point(value: Any, *, ignore_z_value: bool = True) -> tuple[float, float]:
    """Returns the latitude and longitude of a point, without checking their range. Raises ValueError.

    The forms are `{"lat", "lon"}`, `[lon, lat]`, `"lat,lon"`, a geohash, `"POINT (lon lat)"` and GeoJSON.
    """
    if isinstance(value, dict):
        if value.keys() == {"lat", "lon"}:
            return _coordinate(value["lat"]), _coordinate(value["lon"])
        if value.keys() == {"geohash"} and isinstance(value["geohash"], str):
            return geohash_box(value["geohash"])[:2]
        if value.keys() != {"type", "coordinates"} or str(value["type"]).lower() != "point":
            raise ValueError("field must be either [lon|lat], [type|coordinates], or [geohash]")
        if not isinstance(value := value["coordinates"], list):
            raise ValueError("coordinates must be an array")
    if isinstance(value, str):
        if wkt := _WKT.fullmatch(value):
            parts = wkt[1].split(None, 3)
        elif "," in value:
            parts = value.split(",", 3)
            parts[:2] = parts[1::-1]
        else:
            return geohash_box(value)[:2]
    elif isinstance(value, list) and all(type(each) in (int, float) for each in value):
        parts = value
    else:
        raise ValueError("geo_point expected")
    if not 2 <= len(parts) <= 2 + ignore_z_value:
        raise ValueError(f"expected 2 coordinates{' or 3' * ignore_z_value}")
    longitude, latitude, *_ = map(_coordinate, parts)
    return latitude, longitude


def normalize_point(latitude: float, longitude: float) -> tuple[float, float]:
    """Returns the same place with coordinates in their valid ranges."""
    if abs(latitude) > 90 and abs(latitude := math.remainder(latitude, 360)) > 90:
        latitude = math.copysign(180, latitude) - latitude
        longitude = longitude + 180
    return latitude, longitude if abs(longitude) <= 180 else -math.remainder(-longitude, 360)


def encode_point(latitude: float, longitude: float) -> int:
    """Returns the indexed form of a point, rounded to the south-west. Raises ValueError if it is out of range."""
    if abs(latitude) > 90:
        raise ValueError(f"illegal latitude value [{latitude}]")
    if abs(longitude) > 180:
        raise ValueError(f"illegal longitude value [{longitude}]")
    high = min(math.floor(latitude / LATITUDE_STEP), 2**31 - 1)
    return (high << 32) + min(math.floor(longitude / LONGITUDE_STEP), 2**31 - 1) + 2**31


def decode_point(point: Any) -> tuple[Any, Any]:
    """Returns the latitude and longitude of an indexed point, or of each point in a numpy array of int64."""
    return (point >> 32) * LATITUDE_STEP, ((point & 0xFFFFFFFF) - 2**31) * LONGITUDE_STEP
