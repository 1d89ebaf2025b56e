"""The route tags that a user may register."""

import pytest

from cluster.users.records import Grant
from runtime.real import SystemClock
from services.registry.domain import Instance
from services.registry.interface import PermissionDenied
from services.registry.route_ownership import authorize_route_tags
from tests.unit.cluster.users.local_users import LocalUsers

WRITE = Grant("registry", ("write",), kind="service")
REGISTERED = {
    "shop": {"route=/api/shop", "route=store.localhost/", "route=/"},
    "Blog": {"route=www.example.org/blog"},
    "blog-admin": {"route=/admin"},
}


def register(target: str, grant: Grant) -> None:
    users = LocalUsers("registry", SystemClock())
    users.set_user("ann", WRITE.for_name(b"shop"))
    users.set_user("bob", grant)
    principal = users.access.principal(users.directory.users["bob"])
    authorize_route_tags(principal, Instance("node", "1", "blog", tags=(f"route={target}",)), lambda: REGISTERED)


@pytest.mark.parametrize(
    "target",
    ["/blog", "/news", "/api/shopping", "/admin/blog", "news.localhost/", "blog.example.org/", "www.example.org/blog/"],
)
def test_free_and_own_routes_are_accepted(target: str) -> None:
    register(target, WRITE.for_prefix(b"blog"))


@pytest.mark.parametrize(
    ("target", "reason"),
    [
        *((each, "overlaps") for each in ("/api/shop/*", "/API/shop/cart", "/api", "/", "store.localhost/cart")),
        *((each, "overlaps") for each in ("*.localhost/",)),
        *((each, "reserved") for each in ("/shop", "/shop/cart", "shop.localhost/", "*.shop.localhost/")),
        *((each, "all services") for each in ("127.0.0.1/", "[::1]/api/shop", "localhost/", "a.s3.localhost/")),
        *((each, "all services") for each in ("gateway-1/", "*.example.org/a")),
        ("www.example.org/api/shop", 'on "www"'),
    ],
)
def test_routes_of_others_need_a_wider_grant(target: str, reason: str) -> None:
    with pytest.raises(PermissionDenied, match=reason):
        register(target, WRITE.for_prefix(b"blog"))
    register(target, WRITE)
