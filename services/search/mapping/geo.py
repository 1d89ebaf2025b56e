"""Geographic points.

A point is indexed as one signed 64-bit integer, so that the coordinates of several points stay paired. The high half
is Lucene's signed 32-bit encoding of the latitude. The low half is that of the longitude plus 2**31. Points thus sort
by latitude, and a band of latitudes is one range of integers.
"""

import math
import operator
import re
from typing import Any

LATITUDE_STEP = 180 / 2**32
LONGITUDE_STEP = 360 / 2**32
"""The degrees per unit of an encoded coordinate."""
GEOHASH_LENGTH_MAX = 12
_HALF_BITS = 32
_LOW_HALF = (1 << _HALF_BITS) - 1
_SIGN_OFFSET = 1 << (_HALF_BITS - 1)
"""The offset between the signed and the unsigned encoding of a coordinate."""
_SYMBOL_BITS = 5
_BASE32 = "0123456789bcdefghjkmnpqrstuvwxyz"
_WKT = re.compile(r"\s*point\s*\(([^()]*)\)\s*", re.IGNORECASE)


def is_coordinate_array(value: Any) -> bool:
    """Returns whether a value is one point in the form `[lon, lat]`, as opposed to an array of points."""
    return isinstance(value, list) and len(value) > 0 and type(value[0]) in (int, float)


def geohash_box(geohash: str) -> tuple[float, float, float, float]:
    """Returns the south, west, north and east edges of a geohash's cell. Raises ValueError."""
    if not geohash or geohash.strip(_BASE32):
        raise ValueError(f"unsupported symbol in geohash [{geohash}]")
    bits = "".join(f"{_BASE32.index(symbol):05b}" for symbol in geohash[:GEOHASH_LENGTH_MAX])
    longitude_bits = bits[::2]
    latitude_bits = bits[1::2]
    height = 180 / 2 ** len(latitude_bits)
    width = 360 / 2 ** len(longitude_bits)
    south = int(latitude_bits, 2) * height - 90
    west = int(longitude_bits, 2) * width - 180
    return south, west, south + height, west + width


def geohash(latitude: float, longitude: float, length: int = GEOHASH_LENGTH_MAX) -> str:
    """Returns the geohash of the cell that contains a point."""
    point = encode_point(latitude, longitude)
    longitude_bits = f"{point & _LOW_HALF:032b}"
    latitude_bits = f"{(point >> _HALF_BITS) + _SIGN_OFFSET:032b}"
    interleaved = "".join(map(operator.add, longitude_bits, latitude_bits))
    symbols = []
    for start in range(0, _SYMBOL_BITS * length, _SYMBOL_BITS):
        number = int(interleaved[start : start + _SYMBOL_BITS], 2)
        symbols.append(_BASE32[number])
    return "".join(symbols)


def parse_point(value: Any, *, ignore_z_value: bool = True) -> tuple[float, float]:
    """Returns the latitude and longitude of a point, without checking their range. Raises ValueError.

    The forms are `{"lat", "lon"}`, `[lon, lat]`, `"lat,lon"`, a geohash, `"POINT (lon lat)"` and GeoJSON.
    """
    if isinstance(value, dict):
        return _parse_object(value, ignore_z_value)
    if isinstance(value, str):
        return _parse_text(value, ignore_z_value)
    if isinstance(value, list) and all(type(number) in (int, float) for number in value):
        return _parse_coordinates(value, ignore_z_value)
    raise ValueError("geo_point expected")


def _parse_object(value: dict[str, Any], ignore_z_value: bool) -> tuple[float, float]:
    if value.keys() == {"lat", "lon"}:
        return _coordinate(value["lat"]), _coordinate(value["lon"])
    if value.keys() == {"geohash"} and isinstance(value["geohash"], str):
        return _south_west_corner(value["geohash"])
    if value.keys() != {"type", "coordinates"} or str(value["type"]).lower() != "point":
        raise ValueError("field must be either [lon|lat], [type|coordinates], or [geohash]")
    if not isinstance(value["coordinates"], list):
        raise ValueError("coordinates must be an array")
    return parse_point(value["coordinates"], ignore_z_value=ignore_z_value)


def _parse_text(text: str, ignore_z_value: bool) -> tuple[float, float]:
    # A fourth part is enough to reject the text, so the rest is not split.
    if wkt := _WKT.fullmatch(text):
        return _parse_coordinates(wkt[1].split(maxsplit=3), ignore_z_value)
    if "," in text:
        latitude, longitude, *rest = text.split(",", maxsplit=3)
        return _parse_coordinates([longitude, latitude, *rest], ignore_z_value)
    return _south_west_corner(text)


def _south_west_corner(geohash: str) -> tuple[float, float]:
    south, west, _, _ = geohash_box(geohash)
    return south, west


def _parse_coordinates(parts: list[Any], ignore_z_value: bool) -> tuple[float, float]:
    """Converts a longitude, a latitude and an optional height to the latitude and longitude."""
    if ignore_z_value and len(parts) not in (2, 3):
        raise ValueError("expected 2 coordinates or 3")
    if not ignore_z_value and len(parts) != 2:
        raise ValueError("expected 2 coordinates")
    longitude, latitude, *_ = map(_coordinate, parts)
    return latitude, longitude


def _coordinate(value: Any) -> float:
    if type(value) in (int, float, str):
        try:
            number = float(value)
        except (ValueError, OverflowError):
            number = math.nan
        if math.isfinite(number):
            return number
    raise ValueError(f"a coordinate must be a number, but found [{value}]")


def normalize_point(latitude: float, longitude: float) -> tuple[float, float]:
    """Returns the same place with coordinates in their valid ranges."""
    if abs(latitude) > 90:
        latitude = math.remainder(latitude, 360)
    if abs(latitude) > 90:  # The point is beyond a pole.
        latitude = math.copysign(180, latitude) - latitude
        longitude += 180
    if abs(longitude) > 180:
        longitude = -math.remainder(-longitude, 360)
    return latitude, longitude


def check_point(latitude: float, longitude: float) -> None:
    """Raises ValueError if a coordinate is out of range."""
    if abs(latitude) > 90:
        raise ValueError(f"illegal latitude value [{latitude}]")
    if abs(longitude) > 180:
        raise ValueError(f"illegal longitude value [{longitude}]")


def encode_point(latitude: float, longitude: float) -> int:
    """Returns the indexed form of a point, rounded to the south-west. Raises ValueError if it is out of range."""
    check_point(latitude, longitude)
    # The latitude 90 and the longitude 180 would need one more bit.
    high = min(math.floor(latitude / LATITUDE_STEP), _SIGN_OFFSET - 1)
    low = min(math.floor(longitude / LONGITUDE_STEP), _SIGN_OFFSET - 1) + _SIGN_OFFSET
    return (high << _HALF_BITS) + low


def decode_point(point: Any) -> tuple[Any, Any]:
    """Returns the latitude and longitude of an indexed point, or of each point in a numpy array of int64."""
    latitude = (point >> _HALF_BITS) * LATITUDE_STEP
    longitude = ((point & _LOW_HALF) - _SIGN_OFFSET) * LONGITUDE_STEP
    return latitude, longitude
