"""Applications keep the names and paths that services of later releases also use."""

import pytest

from services.gateway.auth.cluster_credentials import receives_credentials
from services.gateway.route_files import load_routes
from services.gateway.routing.defaults import DEFAULTS
from services.gateway.routing.shared_names import SharedNames
from services.gateway.routing.tags import RouteTags
from tests.unit.services.gateway.test_reloading import ReloadingProxy, opened

BOTH = frozenset({"notifications", "postgres"})
NONE = frozenset[str]()
OWN_ROUTE = """
[upstreams.notifications]
service = "notifications"
[[routes]]
path = "/inbox/*"
upstream = "notifications"
"""


@pytest.mark.parametrize("has_users", [False, True])
@pytest.mark.parametrize(
    ("target", "path", "aws_service", "without_service", "with_service"),
    [
        ("/v1", "/v1/notifications/7", "", "app-shop", "app-shop"),
        ("/v1/notifications", "/v1/notifications/7", "", "app-shop", "app-shop"),
        ("/v1", "/v1/notifications/topics", "", "app-shop", "notifications"),
        ("/v1/notifications/topics", "/v1/notifications/topics/a", "", "app-shop", "notifications"),
        ("/", "/v1/postgres/members", "", "app-shop", "postgres"),
        ("/shop", "/v1/postgres/members", "", "postgres", "postgres"),
        ("/shop", "/shop/", "sns", "app-shop", "aws-sns"),
    ],
)
async def test_a_service_takes_its_paths_only_if_it_was_started(
    has_users, target, path, aws_service, without_service, with_service
):
    routes = ReloadingProxy(DEFAULTS)
    routes.reloader.file = ""
    routes.reloader.tags = RouteTags(protects_apis=has_users)
    async with opened(routes):
        for services, expected in (NONE, without_service), (BOTH, with_service):
            await routes.reloader.set_route_tags({"shop": [f"route={target}"]}, SharedNames(services))
            chain = routes.proxy.routing.table.find("localhost", path, b"GET", {}, aws_service)
            assert chain.route.upstream == expected


@pytest.mark.parametrize(
    ("services", "applications", "is_orrery"),
    [(NONE, NONE, False), (NONE, BOTH, False), (BOTH, BOTH, False), (BOTH, NONE, True)],
)
def test_an_application_with_a_shared_name_gets_no_credentials(services, applications, is_orrery):
    tags = RouteTags({"postgres": ["route=/admin"]}, shared_names=SharedNames(services, applications))
    file = load_routes(OWN_ROUTE, "routes.toml", defaults=DEFAULTS, keeps_defaults=True, tags=tags).file
    receives = {
        route.path: receives_credentials(route, file, route.upstream) for route in file.routes if route.upstream
    }
    assert receives["/inbox/*"] is is_orrery
    assert receives["/admin/*"] is is_orrery
    assert receives["/v1/notifications/topics/*"]
