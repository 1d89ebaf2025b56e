"""Tests the default routes, which rank after the routes of a file."""

from services.gateway.routing.defaults import DEFAULTS, append_default_routes
from services.gateway.routing.document import parse_routes

OWN = """
[upstreams.kv]
addresses = ["10.0.0.1:80"]
[upstreams.objects]
service = "objects"
[[routes]]
path = "/"
upstream = "kv"
"""


def test_merging_keeps_own_and_default_upstreams() -> None:
    own = parse_routes(OWN)
    defaults = parse_routes(DEFAULTS)
    both = append_default_routes(own, defaults)
    assert both.routes[0] is own.routes[0]
    assert [route.path for route in both.routes].count("/") == 1
    for route in defaults.routes:
        if route.upstream:
            found = next(each for each in both.routes if each.match_criteria == route.match_criteria)
            assert both.upstreams[found.upstream] == defaults.upstreams[route.upstream]
    assert both.upstreams["kv"] == own.upstreams["kv"]
    assert len(both.upstreams) == len(defaults.upstreams) + 1


def test_merging_identical_routes_adds_no_duplicates() -> None:
    defaults = parse_routes(DEFAULTS)
    assert append_default_routes(defaults, defaults) == defaults
