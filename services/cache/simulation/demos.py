"""A demonstration of the cache's geospatial index, for `orrery demo`."""

from services.cache.algorithms.geohash import SearchArea, encode, to_base32

PLACES = {
    "Louvre": (2.3376, 48.8606),
    "Notre-Dame": (2.3499, 48.8530),
    "Pantheon": (2.3461, 48.8462),
    "Eiffel Tower": (2.2945, 48.8584),
    "Versailles": (2.1204, 48.8049),
    "Big Ben": (-0.1246, 51.5007),
}


def geohash() -> None:
    """Sorts places by geohash, which names ever smaller cells of the map, and searches only those around a point."""
    area = SearchArea(*PLACES["Louvre"], width_m=3000)
    ranges = area.score_ranges()
    print(f"a search within 1,500 m of the Louvre scans {len(ranges)} ranges of the sorted geohashes")
    for score, name in sorted((encode(*point), name) for name, point in PLACES.items()):
        distance_m = area.distance_m(*PLACES[name])
        if not any(low <= score < high for low, high in ranges):
            outcome = "not scanned"
        elif distance_m is None:
            outcome = "scanned, but too far"
        else:
            outcome = f"found at {distance_m:.0f} m"
        print(f"{to_base32(score)[:7].decode()}  {name:<13} {outcome}")


DEMOS = (geohash,)
