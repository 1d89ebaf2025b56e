"""Geospatial commands. Locations are stored as members of a sorted set."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from heapq import nlargest, nsmallest
from itertools import islice

from services.cache.algorithms import geohash
from services.cache.algorithms.geohash import LATITUDE_MAX, LONGITUDE_MAX, SearchArea
from services.cache.commands.sorted_sets import add_members
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_float, parse_integer
from services.cache.protocol.reply import NULL_ARRAY_REPLY, SYNTAX, CommandError, Reply, WrongType
from services.cache.values.sorted_set import SortedSet, encode_score, member_of_entry, score_of

_UNITS_M = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}


# ---- Locations


@command("GEOADD", -5, "write denyoom", "geo", keys=(1, 1, 1))
def geoadd(session: Session, argv: Argv) -> Reply:
    """Adds members with their coordinates to a geospatial index, or updates their coordinates."""
    begin = 2
    while begin < len(argv) and argv[begin].upper() in (b"NX", b"XX", b"CH"):
        begin += 1
    options = {option.upper() for option in argv[2:begin]}
    triples = argv[begin:]
    if not triples or len(triples) % 3 or options.issuperset((b"NX", b"XX")):
        raise CommandError(SYNTAX)
    pairs = list[bytes]()
    for start in range(0, len(triples), 3):
        longitude, latitude = _parse_coordinates(triples[start], triples[start + 1])
        member = triples[start + 2]
        pairs += b"%d" % geohash.encode(longitude, latitude), member
    return add_members(session, argv[1], pairs, options)


def _parse_coordinates(longitude_word: bytes, latitude_word: bytes) -> tuple[float, float]:
    longitude = parse_float(longitude_word)
    latitude = parse_float(latitude_word)
    if abs(longitude) > LONGITUDE_MAX or abs(latitude) > LATITUDE_MAX:
        raise CommandError(f"ERR invalid longitude,latitude pair {longitude:f},{latitude:f}")
    return longitude, latitude


def _member_coordinates(session: Session, key: bytes, member: bytes) -> tuple[float, float]:
    """Returns a member's coordinates. For a missing key, returns arbitrary ones, since the search finds nothing."""
    value = session.database.get_typed(key, SortedSet)
    score = 0.0 if value is None else value.score(member)
    if score is None:
        raise CommandError("ERR could not decode requested zset member")
    return geohash.decode(score)


def _parse_unit_m(word: bytes) -> float:
    unit_m = _UNITS_M.get(word.upper())
    if unit_m is None:
        raise CommandError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return unit_m


@command("GEOPOS", -2, "readonly", "geo", keys=(1, 1, 1))
def geopos(session: Session, argv: Argv) -> Reply:
    """Returns the longitude and latitude of members."""
    return [
        NULL_ARRAY_REPLY if score is None else _format_coordinates(session, geohash.decode(score))
        for score in _member_scores(session, argv)
    ]


def _format_coordinates(session: Session, coordinates: Sequence[float]) -> Reply:
    """Formats coordinates with Redis's precision in RESP2, or as doubles in RESP3."""
    if session.protocol == 3:
        return coordinates
    return [f"{degrees:.17f}".rstrip("0").rstrip(".").encode() for degrees in coordinates]


@command("GEOHASH", -2, "readonly", "geo", keys=(1, 1, 1))
def get_geohashes(session: Session, argv: Argv) -> Reply:
    """Returns the standard geohash strings of members."""
    return [None if score is None else geohash.to_base32(score) for score in _member_scores(session, argv)]


def _member_scores(session: Session, argv: Argv) -> list[float | None]:
    value = session.database.get_typed(argv[1], SortedSet) or SortedSet()
    return list(map(value.score, argv[2:]))


@command("GEODIST", -4, "readonly", "geo", keys=(1, 1, 1))
def geodist(session: Session, argv: Argv) -> Reply:
    """Returns the distance between two members of a geospatial index."""
    if len(argv) > 5:
        raise CommandError(SYNTAX)
    unit_m = _parse_unit_m(argv[4]) if len(argv) == 5 else 1.0
    first, second = _member_scores(session, argv[:4])
    if first is None or second is None:
        return None
    return b"%.4f" % (geohash.distance_m(*geohash.decode(first), *geohash.decode(second)) / unit_m)


# ---- searches


@dataclass(slots=True)
class _SearchArguments:
    """The parsed arguments of GEOSEARCH and GEORADIUS."""

    center: tuple[float, float] | None = None
    """The longitude and latitude of the center, or None until they are parsed."""
    width_m: float | None = None
    """The width of the box or the diameter of the circle, or None until a shape is parsed."""
    height_m: float | None = None
    """The height of the box, or None for a circle."""
    unit_m: float = 1.0
    with_options: set[bytes] = field(default_factory=set)
    """The requested options among WITHDIST, WITHHASH and WITHCOORD."""
    order: bytes = b""
    """ASC, DESC, or empty if no order was requested."""
    count: int = 0
    """The COUNT option, or 0 for no limit."""
    takes_any: bool = False
    """Whether ANY was given, so that the search stops at the first `count` matches."""
    target: bytes | None = None
    """The key in which to store the matches, or None to return them."""
    stores_distance: bool = False

    def parse_radius(self, radius_word: bytes, unit_word: bytes) -> None:
        radius = parse_float(radius_word, "ERR need numeric radius")
        if radius < 0:
            raise CommandError("ERR radius cannot be negative")
        self.unit_m = _parse_unit_m(unit_word)
        self.width_m = 2 * radius * self.unit_m

    def parse_box(self, width_word: bytes, height_word: bytes, unit_word: bytes) -> None:
        width = parse_float(width_word, "ERR need numeric width")
        height = parse_float(height_word, "ERR need numeric height")
        if width < 0 or height < 0:
            raise CommandError("ERR height or width cannot be negative")
        self.unit_m = _parse_unit_m(unit_word)
        self.width_m = width * self.unit_m
        self.height_m = height * self.unit_m

    def parse_common_option(self, option: bytes, rest: list[bytes]) -> bool:
        """Parses an option common to all searches. Returns False for any other option."""
        if option in (b"WITHDIST", b"WITHHASH", b"WITHCOORD"):
            self.with_options.add(option)
        elif option in (b"ASC", b"DESC"):
            self.order = option
        elif option == b"ANY":
            self.takes_any = True
        elif option == b"COUNT" and rest:
            self.count = parse_integer(rest.pop())
            if self.count < 1:
                raise CommandError("ERR COUNT must be > 0")
        else:
            return False
        return True


def _require_sorted_set(session: Session, key: bytes) -> None:
    """Raises WrongType unless the key is missing or a sorted set. Searches check this before their arguments."""
    if not isinstance(session.database.peek(key), SortedSet | None):
        raise WrongType


def _run_search(session: Session, key: bytes, search: _SearchArguments, event: str) -> Reply:
    if search.takes_any and not search.count:
        raise CommandError("ERR the ANY argument requires COUNT argument")
    value = session.database.get_typed(key, SortedSet)
    matches = [] if value is None else _find_matches(value, search)
    if search.target is not None:
        if search.stores_distance:
            scores = ((member, distance_m / search.unit_m) for distance_m, member, _ in matches)
        else:
            scores = ((member, score) for _, member, score in matches)
        session.database.replace(search.target, SortedSet.from_pairs(scores), "z", event)
        return len(matches)
    if not search.with_options:
        return [member for _, member, _ in matches]
    return [_format_match(session, search, *match) for match in matches]


def _find_matches(value: SortedSet, search: _SearchArguments) -> list[tuple[float, bytes, float]]:
    """Returns (distance, member, score) for the members in the area, sorted and limited as requested."""
    assert search.center is not None
    assert search.width_m is not None
    area = SearchArea(*search.center, search.width_m, search.height_m)
    scan_limit = search.count if search.takes_any else None
    matches = list(islice(_members_in_area(value, area), scan_limit))
    if search.order == b"DESC":
        return nlargest(search.count or len(matches), matches)
    if search.order or (search.count and not search.takes_any):
        return nsmallest(search.count or len(matches), matches)
    return matches


def _members_in_area(value: SortedSet, area: SearchArea) -> Iterator[tuple[float, bytes, float]]:
    for low, high in area.score_ranges():
        for entry in value.entries(value.rank(encode_score(low)), value.rank(encode_score(high))):
            score = score_of(entry)
            distance_m = area.distance_m(*geohash.decode(score))
            if distance_m is not None:
                yield distance_m, member_of_entry(entry), score


def _format_match(session: Session, search: _SearchArguments, distance_m: float, member: bytes, score: float) -> Reply:
    parts: list[Reply] = [member]
    if b"WITHDIST" in search.with_options:
        parts.append(b"%.4f" % (distance_m / search.unit_m))
    if b"WITHHASH" in search.with_options:
        parts.append(int(score))
    if b"WITHCOORD" in search.with_options:
        parts.append(_format_coordinates(session, geohash.decode(score)))
    return parts


@command("GEOSEARCH", -7, "readonly", "geo", keys=(1, 1, 1))
@command("GEOSEARCHSTORE", -8, "write denyoom", "geo", keys=(1, 2, 1))
def geosearch(session: Session, argv: Argv) -> Reply:
    """Returns the members in a circle or box; GEOSEARCHSTORE stores them and returns their number."""
    search = _SearchArguments()
    command_name = argv[0].decode()
    if command_name.upper().endswith("STORE"):
        search.target = argv[1]
        argv = argv[1:]
    key = argv[1]
    rest = list(argv[:1:-1])  # The arguments after the key, reversed so that `pop` returns them in order.
    _require_sorted_set(session, key)
    while rest:
        option = rest.pop().upper()
        has_circle = search.width_m is not None and search.height_m is None
        if search.parse_common_option(option, rest):
            continue
        if option == b"STOREDIST" and search.target is not None:
            search.stores_distance = True
        elif option == b"FROMMEMBER" and rest and search.center is None:
            search.center = _member_coordinates(session, key, rest.pop())
        elif option == b"FROMLONLAT" and len(rest) > 1 and search.center is None:
            search.center = _parse_coordinates(rest.pop(), rest.pop())
        elif option == b"BYRADIUS" and len(rest) > 1 and search.height_m is None:
            search.parse_radius(rest.pop(), rest.pop())
        elif option == b"BYBOX" and len(rest) > 2 and not has_circle:
            search.parse_box(rest.pop(), rest.pop(), rest.pop())
        else:
            raise CommandError(SYNTAX)
    if search.target is not None and search.with_options:
        raise CommandError("ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
    if search.center is None:
        raise CommandError(f"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {command_name}")
    if search.width_m is None:
        raise CommandError(f"ERR exactly one of BYRADIUS and BYBOX can be specified for {command_name}")
    return _run_search(session, key, search, "geosearchstore")


def _georadius_keys(argv: Argv) -> list[bytes]:
    """Returns the keys of GEORADIUS and GEORADIUSBYMEMBER: the source and the last STORE or STOREDIST key."""
    keys = [argv[1]]
    options = iter(argv[5:])
    for option in options:
        if option.upper() in (b"STORE", b"STOREDIST"):
            # The target is consumed here, because a key can be named STORE.
            target = next(options, None)
            if target is not None:
                keys[1:] = [target]
    return keys


@command("GEORADIUS", -6, "write denyoom", "geo", keys=(1, 1, 1), find_keys=_georadius_keys)
@command("GEORADIUS_RO", -6, "readonly", "geo", keys=(1, 1, 1))
@command("GEORADIUSBYMEMBER", -5, "write denyoom", "geo", keys=(1, 1, 1), find_keys=_georadius_keys)
@command("GEORADIUSBYMEMBER_RO", -5, "readonly", "geo", keys=(1, 1, 1))
def georadius(session: Session, argv: Argv) -> Reply:
    """Returns the members within a radius of a coordinate or member."""
    name = argv[0].upper()
    _require_sorted_set(session, argv[1])
    # The options follow the center, the radius and its unit.
    if b"BYMEMBER" in name:
        center = _member_coordinates(session, argv[1], argv[2])
        begin = 5
    else:
        center = _parse_coordinates(argv[2], argv[3])
        begin = 6
    search = _SearchArguments(center)
    search.parse_radius(argv[begin - 2], argv[begin - 1])
    rest = list(argv[: begin - 1 : -1])
    while rest:
        option = rest.pop().upper()
        if search.parse_common_option(option, rest):
            continue
        if option not in (b"STORE", b"STOREDIST") or name.endswith(b"RO") or not rest:
            raise CommandError(SYNTAX)
        search.target = rest.pop()
        search.stores_distance = option == b"STOREDIST"
    if search.target is not None and search.with_options:
        raise CommandError(
            "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        )
    return _run_search(session, argv[1], search, "georadiusstore")
