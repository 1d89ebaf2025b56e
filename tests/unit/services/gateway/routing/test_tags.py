import random

import pytest

from services.gateway.routing.defaults import DEFAULTS
from services.gateway.routing.shared_names import SharedNames
from services.gateway.routing.tags import ROUTES_MAX, RouteTags, upstream_name
from tests.unit.services.gateway.test_reloading import ROUTES, ReloadingProxy, opened


def test_tags_become_routes():
    tags = RouteTags({"shop": ["v2", "route=/shop/", "route=shop.localhost/", "route=nonsense"], "z": ["route=/shop"]})
    found, rejected = tags.resolve((), ())
    assert [(route.hosts, route.path) for route in found.routes] == [((), "/shop/*"), (("shop.localhost",), "/*")]
    assert [spec.service for spec in found.upstreams.values()] == ["shop"]
    assert [each.tag for each in rejected] == ["route=nonsense", "route=/shop"]
    assert rejected[1].reason == "the service 'shop' has the same route"


def test_one_service_cannot_use_up_the_limit():
    tags = RouteTags({"a": [f"route=/{number}" for number in range(ROUTES_MAX + 5)], "shop": ["route=/shop"]})
    found, rejected = tags.resolve((), ())
    assert len(found.routes) == ROUTES_MAX
    assert [each.service for each in rejected] == ["a"] * 6


def test_services_do_not_share_an_upstream():
    assert upstream_name("Shop") != upstream_name(upstream_name("Shop").removeprefix("app-"))


def test_no_name_or_tag_breaks_the_other_routes():
    draw = random.Random(1)

    def text():
        return "".join(draw.choices(['"', "\\", "\n", "/", "/", "a", "B", ".", "*", "{", "}", "é", "😀", "]"], k=3))

    tags = {text(): [f"route={draw.choice(['', '/'])}{text()}" for _ in range(3)] for _ in range(300)}
    found, rejected = RouteTags(tags | {"shop": ["route=/shop"]}, protects_apis=True).resolve((), ())
    assert "/shop/*" in {route.path for route in found.routes}
    assert len(found.upstreams) > 30
    assert len(found.routes) + len(rejected) == 3 * len(tags) + 1


@pytest.mark.parametrize("has_file", [False, True])
@pytest.mark.parametrize(
    ("target", "host", "path", "without_users", "with_users"),
    [
        ("/v1/registry/services", "localhost", "/v1/registry/services", "app-shop", "registry"),
        ("127.0.0.1/", "127.0.0.1", "/v1/registry/services", "app-shop", "registry"),
        ("gateway.orrery.svc/v3", "gateway.orrery.svc", "/v3/kv/range", "app-shop", "kv"),
        ("*.example.org/", "api.example.org", "/v3/kv/range", "app-shop", "kv"),
        ("photos.s3.localhost/", "photos.s3.localhost", "/cat", "app-shop", "objects"),
        ("localhost/", "localhost", "/", "app-shop", "app-shop"),
        ("shop.localhost/", "shop.localhost", "/v3/items", "app-shop", "app-shop"),
        ("/v1", "localhost", "/v1/items", "app-shop", "app-shop"),
        ("/", "localhost", "/", "", ""),
    ],
)
async def test_apis_precede_tags_in_a_cluster_with_users(has_file, target, host, path, without_users, with_users):
    for has_users, expected in (False, without_users), (True, with_users):
        routes = ReloadingProxy(ROUTES if has_file else DEFAULTS, keeps_defaults=True)
        routes.reloader.file = routes.reloader.file if has_file else ""
        routes.reloader.tags = RouteTags({"shop": [f"route={target}"]}, has_users, "api.example.org")
        async with opened(routes):
            assert routes.proxy.routing.table.find(host, path, b"GET", {}).route.upstream == expected


async def test_unreachable_tags_are_reported():
    routes = ReloadingProxy(ROUTES.replace('"/a"', '"/a/*"'), keeps_defaults=True)
    routes.reloader.tags = RouteTags(protects_apis=True)
    async with opened(routes):
        await routes.reloader.set_route_tags(
            {"shop": ["route=/v3/kv", "route=shop.localhost/a/b", "route=/shop"]}, SharedNames()
        )
        assert [each.reason for each in routes.reloader.rejected_tags] == [
            "the gateway itself uses /v3/*",
            "the route /a/* of the routes file takes all its requests",
        ]
        assert routes.upstream_for("/shop") == "app-shop"
