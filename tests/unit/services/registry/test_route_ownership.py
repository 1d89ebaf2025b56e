"""The route tags that a user may register."""

import asyncio
import cProfile

import pytest

from cluster.pipeline import Caller
from cluster.users.records import Grant
from runtime.real import SystemClock
from services.registry.authorization import authorized_registrar
from services.registry.domain import Instance
from services.registry.interface import PermissionDenied
from services.registry.route_ownership import authorize_route_tags
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.registry.memory_registry import memory_registry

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
    authorize_route_tags(
        Caller(principal), Instance("node", "1", "blog", tags=(f"route={target}",)), lambda: REGISTERED, set()
    )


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
        ("*.localhost/", "all services"),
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


@pytest.mark.parametrize("target", ["/news", "/admin/a extra", "not a route"])
def test_limited_user_cannot_exceed_the_gateways_limit(monkeypatch: pytest.MonkeyPatch, target: str) -> None:
    monkeypatch.setattr("services.registry.route_ownership.ROUTES_MAX", 5)
    register("www.example.org/blog", WRITE.for_prefix(b"blog"))
    register(target, WRITE)
    with pytest.raises(PermissionDenied, match="at most 5 route tags"):
        register(target, WRITE.for_prefix(b"blog"))


def test_instances_of_one_transaction_share_the_gateways_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("services.registry.route_ownership.ROUTES_MAX", 1)
    users = LocalUsers("registry", SystemClock())
    users.set_user("bob", WRITE.for_prefix(b"blog"))
    principal = users.access.principal(users.directory.users["bob"])
    planned = set()
    for number in "12":
        authorize_route_tags(Caller(principal), Instance("node", number, "blog", tags=("route=/a",)), dict, planned)
    with pytest.raises(PermissionDenied, match="at most 1 route tags"):
        authorize_route_tags(Caller(principal), Instance("node", "3", "blog", tags=("route=/b",)), dict, planned)


@pytest.mark.parametrize("form", ["/z/{}", "/{}", "{}.z.localhost/", "*.{}.z.localhost/"])
def test_work_is_linear_in_the_number_of_routes_and_grants(form: str) -> None:
    def count_calls(size: int) -> int:
        users = LocalUsers("registry", SystemClock())
        users.set_user("ann", *(WRITE.for_name(b"shop%d" % number) for number in range(size // 4)))
        users.set_user("bob", WRITE.for_name(b"blog"))
        principal = users.access.principal(users.directory.users["bob"])
        own, foreign = ([f"route={form.format(f'{side}{number}')}" for number in range(size)] for side in "ab")
        with cProfile.Profile() as profile:
            authorize_route_tags(
                Caller(principal), Instance("node", "1", "blog", tags=tuple(own)), lambda: {"shop": {*foreign}}, set()
            )
        return sum(entry.callcount for entry in profile.getstats())

    assert count_calls(400) < 5 * count_calls(100)


@pytest.mark.parametrize("first_user", ["shop", "root"])
@pytest.mark.parametrize(
    ("first", "second", "is_accepted"),
    [("/api", "/API/cart", False), ("*.a.localhost/", "b.a.localhost/c", False), ("/api/a", "/api/b", True)],
)
async def test_concurrent_registrations_are_checked_against_each_other(
    monkeypatch: pytest.MonkeyPatch, first_user: str, first: str, second: str, is_accepted: bool
) -> None:
    users = LocalUsers("registry", SystemClock())
    catalogue, registrar, store = memory_registry(SystemClock())
    await registrar.register(Instance("", "", "web", port=1), [])  # Creates the shared node.
    commit = store.commit

    async def commit_later(plan):
        await asyncio.sleep(0)
        return await commit(plan)

    def add(user: str, service: str, target: str):
        users.set_user(service, WRITE.for_name(service.encode()))
        principal = users.access.root if user == "root" else users.access.principal(users.directory.users[user])
        instance = Instance("", "", service, port=1, tags=(f"route={target}",))
        return authorized_registrar(registrar, Caller(principal)).register(instance, [])

    monkeypatch.setattr(store, "commit", commit_later)
    results = await asyncio.gather(add(first_user, "shop", first), add("blog", "blog", second), return_exceptions=True)
    assert [type(each) for each in results] == [int, int if is_accepted else PermissionDenied]
    assert {*catalogue.services()} == {"web", "shop", *(["blog"] if is_accepted else [])}


def test_a_pattern_for_all_local_hosts_belongs_to_its_service(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(REGISTERED, "portal", {"route=*.localhost/"})
    with pytest.raises(PermissionDenied, match="overlaps"):
        register("news.localhost/", WRITE.for_prefix(b"blog"))
