"""Compares the route table with a naive model that picks the most specific matching route."""

from hypothesis import given
from hypothesis import strategies as st

from services.gateway.routing.route import Route
from services.gateway.routing.table import RouteTable

HOSTS = ("", "a.test", "b.a.test", "*.test", "*.a.test")
SEGMENTS = ("x", "y", "{id}")


@st.composite
def routes(draw: st.DrawFn) -> Route:
    segments = draw(st.lists(st.sampled_from(SEGMENTS), max_size=3)) + draw(st.sampled_from([["*"], ["x"], ["{id}"]]))
    host = draw(st.sampled_from(HOSTS))
    return Route(
        path="/" + "/".join(segments),
        upstream="u",
        hosts=(host,) if host else (),
        methods=draw(st.sampled_from([(), ("GET",), ("POST",)])),
        headers=draw(st.sampled_from([{}, {"V": "1"}, {"V": "1", "W": "2"}])),
    )


def matches(route: Route, host: str, path: str, method: str, headers: dict[str, str]) -> bool:
    if route.hosts and not any(host == each or (each[0] == "*" and host.endswith(each[1:])) for each in route.hosts):
        return False
    wanted = route.path[1:].split("/")
    sent = path[1:].split("/")
    if wanted[-1] == "*":
        wanted.pop()
        if len(sent) < len(wanted):
            return False
        sent = sent[: len(wanted)]
    if len(sent) != len(wanted):
        return False
    if not all(one == other or (one == "{id}" and other) for one, other in zip(wanted, sent, strict=True)):
        return False
    return (not route.methods or method in route.methods) and route.headers.items() <= headers.items()


def rank(route: Route) -> tuple[object, ...]:
    host = route.hosts[0] if route.hosts else ""
    # The end of a path ranks above a wildcard and below any further segment.
    kinds = [{"*": 0, "{id}": 2}.get(segment, 3) for segment in route.path[1:].split("/")]
    path = kinds if kinds[-1] == 0 else [*kinds, 1]
    return (host != "" and host[0] != "*", len(host), path, len(route.headers), bool(route.methods))


def test_fallback_table_gets_unmatched_requests() -> None:
    behind = RouteTable([(Route(path="/a/b", upstream="u"), "behind"), (Route(path="/c", upstream="u"), "behind")])
    table = RouteTable([(Route(path="/a/*", upstream="u"), "own")], behind)
    found = [table.find("a.test", path, b"GET", {}) for path in ("/a/b", "/c", "/d")]
    assert found == ["own", "behind", None]
    assert table.leniently_normalized_table.find("a.test", "/c", b"GET", {}) == "behind"


@given(
    st.lists(routes(), max_size=12),
    st.sampled_from(["a.test", "b.a.test", "c.a.test", "else"]),
    st.lists(st.sampled_from(["x", "y", "z", ""]), min_size=1, max_size=4),
    st.sampled_from(["GET", "POST"]),
    st.sampled_from([{}, {"V": "1"}, {"V": "1", "W": "2"}]),
)
def test_the_most_specific_route_wins(
    table: list[Route], host: str, segments: list[str], method: str, headers: dict[str, str]
) -> None:
    path = "/" + "/".join(segments)
    fields = {name.lower().encode(): value.encode() for name, value in headers.items()}
    found = RouteTable((each, each) for each in table).find(host, path, method.encode(), fields)
    # On a tie, `max` returns the first route, which matches file order.
    assert found is max((each for each in table if matches(each, host, path, method, headers)), key=rank, default=None)


def test_get_route_also_matches_head() -> None:
    table = RouteTable([(Route(path="/a", upstream="u", methods=("GET",)), 1)])
    assert table.find("", "/a", b"HEAD", {}) is not None
    assert table.find("", "/a", b"PUT", {}) is None


class CountingHeaders(dict[bytes, bytes]):
    """Request headers that count lookups."""

    looks = 0

    def get(self, name: bytes, default: object = None) -> bytes | None:  # type: ignore[override]
        self.looks += 1
        return super().get(name)


def test_routes_that_differ_by_headers_are_not_tried_one_by_one() -> None:
    tenants = [(Route(path="/*", upstream="u", headers={"X-Tenant": str(number)}), number) for number in range(2000)]
    flags = [(Route(path="/*", upstream="u", headers={f"x-{number}": "1"}), -number) for number in range(2000)]
    table = RouteTable([*tenants, *flags])
    fields = CountingHeaders({b"x-tenant": b"1999", b"accept": b"*/*", b"x-7": b"0"})
    assert table.find("", "/a", b"GET", fields) == 1999
    assert fields.looks == 2
