"""Tests the geohash grid used for geospatial searches."""

from hypothesis import given
from hypothesis import strategies as st

from services.cache.algorithms.geohash import LATITUDE_MAX, SearchArea, decode, distance_m, encode

_LONGITUDES = st.floats(-180, 180) | st.sampled_from([-180.0, -179.9, 0.0, 179.9, 180.0])
_LATITUDES = st.floats(-LATITUDE_MAX, LATITUDE_MAX) | st.sampled_from([-LATITUDE_MAX, 0.0, 85.0, LATITUDE_MAX])


@given(_LONGITUDES, _LATITUDES, _LONGITUDES, _LATITUDES, st.floats(1, 3), st.booleans())
def test_score_ranges_cover_all_points_in_area(
    longitude: float, latitude: float, other_longitude: float, other_latitude: float, share: float, is_box: bool
) -> None:
    score = encode(other_longitude, other_latitude)
    place = decode(score)
    width_m = 2 * share * distance_m(longitude, latitude, *place) + 1
    area = SearchArea(longitude, latitude, width_m, width_m if is_box else None)
    ranges = area.score_ranges()
    assert len(ranges) <= 18
    if area.distance_m(*place) is not None:
        assert sum(low <= score < high for low, high in ranges) == 1
    assert distance_m(*place, other_longitude, other_latitude) < 1
