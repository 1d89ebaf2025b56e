"""The index of routes agrees with a comparison of every pair."""

from random import Random

from cluster.discovery.route_tags import RouteTarget, host_covers
from services.registry.route_index import RouteIndex

HOSTS = ("", "a.localhost", "b.a.localhost", "*.a.localhost", "*.b.a.localhost", "*.localhost", "ba.localhost")
TARGETS = [RouteTarget(host, prefix) for host in HOSTS for prefix in ("", "a", "A/b", "a/b/c", "a-b", "ab", "b")]


def overlaps(one: RouteTarget, other: RouteTarget) -> bool:
    if RouteTarget("", "") in (one, other):
        return one == other
    shorter, longer = sorted((f"{each.prefix.lower()}/".lstrip("/") for each in (one, other)), key=len)
    return longer.startswith(shorter) and (host_covers(one.host, other.host) or host_covers(other.host, one.host))


def test_index_finds_exactly_the_overlapping_routes() -> None:
    random = Random(1)
    for _ in range(300):
        routes = {str(number): target for number, target in enumerate(random.sample(TARGETS, random.randrange(5)))}
        index = RouteIndex((target, service) for service, target in routes.items())
        for target in TARGETS:
            expected = [service for service, other in routes.items() if overlaps(target, other)]
            assert index.find_overlap(target) in (expected or [None])
