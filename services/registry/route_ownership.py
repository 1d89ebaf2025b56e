"""Decides whether a user may add a `route=` tag to a service, so that one team cannot take another team's requests.

The registry decides, because only it knows the user. The decision is thereby stored with the instance, and all gateways
agree on it.

Routes that can overlap share a marker record. A registration that adds a route writes the marker, and one that was
checked against other services commits only if the marker is unchanged. A marker is a service tombstone, which has no
content and which every release can read.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from itertools import accumulate
from typing import TYPE_CHECKING
from zlib import crc32

from cluster.discovery.route_tags import ROUTES_MAX, TAG, RouteTarget, is_gateway_host, parse_route_target
from cluster.pipeline import Caller
from cluster.users.records import ALL
from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import Instance, fold_case
from services.registry.interface import PermissionDenied
from services.registry.records import Key, KeyKind
from services.registry.route_index import RouteIndex
from services.registry.write_plans import TOMBSTONE, WritePlan, add_revision_guard

if TYPE_CHECKING:
    from cluster.users.access import AccessControl

MARKERS_MAX = 64
"""The number of marker records. It limits the operations that they add to a transaction."""
_KIND = "service"


def serialize_route_changes(caller: Caller, plan: WritePlan, catalogue: MemoryCatalogue) -> None:
    """Adds the markers of a plan's routes, so that it is checked again if an overlapping route is added first."""
    for write in list(plan.writes.values()):
        instance = write.value
        if not isinstance(instance, Instance):
            continue
        targets = _route_targets(instance.tags)
        if not targets:
            continue
        held = _route_targets(_own_tags(instance, catalogue.services()))
        is_checked = not caller.allows("write", None, _KIND)
        for target in targets:
            marker = Key(KeyKind.SERVICE_TOMBSTONE, f"{TAG}{crc32(_overlap_group(target).encode()) % MARKERS_MAX}")
            if is_checked:
                add_revision_guard(plan, catalogue, marker)
            if target not in held:
                plan.put(marker, TOMBSTONE)


def authorize_route_tags(
    caller: Caller,
    instance: Instance,
    tags_by_service: Callable[[], Mapping[str, AbstractSet[str]]],
    planned: set[tuple[str, str]],
) -> None:
    """Raises PermissionDenied if `instance` adds a route that belongs to someone else, or exceeds ROUTES_MAX.

    `planned` collects the services and tags that the instances of one transaction add.
    """
    own = {tag for tag in instance.tags if tag.startswith(TAG)}
    if not own or caller.principal is None or caller.allows("write", None, _KIND):
        return
    registered = tags_by_service()
    wanted = _route_targets(instance.tags)
    held = _own_tags(instance, registered)
    if added := own.difference(held):
        planned.update((fold_case(instance.service), tag) for tag in added)
        # Above the limit, the gateway would drop routes of other services, and a fallback would get their requests.
        total = len(planned) + sum(tag.startswith(TAG) for tags in registered.values() for tag in tags)
        if total > ROUTES_MAX:
            caller.deny(f"write {_KIND} None")
            raise PermissionDenied(f"Permission denied: the gateway accepts at most {ROUTES_MAX} route tags")
    for target in _route_targets(held):
        wanted.pop(target, None)
    if not wanted:
        return
    foreign = RouteIndex(
        (target, fold_case(service))
        for service, tags in registered.items()
        if (targets := _route_targets(tags)) and not caller.allows("write", fold_case(service), _KIND)
        for target in targets
    )
    reserved = _ReservedNames(caller.principal.access)
    for target, tag in wanted.items():
        needed, reason = _required_name(reserved, target)
        needs_all_services = needed is None and bool(reason)
        if not needs_all_services and (owner := foreign.find_overlap(target)) is not None:
            needed = owner
            reason = "it overlaps a route of another service"
        if reason and not caller.allows("write", needed, _KIND):
            caller.deny(f"write {_KIND} {needed!r}")
            raise PermissionDenied(f'Permission denied: the tag "{tag}" is rejected: {reason}')


def _own_tags(instance: Instance, tags_by_service: Mapping[str, AbstractSet[str]]) -> Iterable[str]:
    service = fold_case(instance.service)
    return next((tags for name, tags in tags_by_service.items() if fold_case(name) == service), ())


def _overlap_group(target: RouteTarget) -> str:
    """Returns the last two labels of the host, or else the first path segment. Overlapping routes have the same."""
    return ".".join(target.host.split(".")[-2:]) or f"/{target.prefix.lower().partition('/')[0]}"


def _required_name(reserved: "_ReservedNames", target: RouteTarget) -> tuple[str | None, str]:
    """Returns the service (None: all services) on which a free route needs `write`, and the reason, if it needs any."""
    host = target.host
    if is_gateway_host(host) or (host.startswith("*.") and not host.endswith(".localhost")):
        return None, "this host requires 'service:write' on all services"
    if host and not host.endswith(".localhost"):
        # It may be the public name of the gateway, under which it would precede the routes of all other services.
        name = host.partition(".")[0]
        return name, f"this host requires 'service:write' on \"{name}\""
    name = fold_case(host.split(".")[-2] if host else target.prefix.partition("/")[0])
    if name and name in reserved:
        return name, f"it is reserved for users with 'service:write' on \"{name}\""
    return None, ""


class _ReservedNames:
    """The service names that a grant for some services, as opposed to all of them, allows writing."""

    def __init__(self, access: "AccessControl") -> None:
        directory = access.directory
        self._is_unknown = directory is None
        holders = () if directory is None else (directory.users.values(), directory.roles.values())
        ranges = sorted(
            (grant.start, grant.end)
            for each in holders
            for holder in each
            for grant in holder.grants
            if not grant.deny
            and grant.service in (access.service, ALL)
            and grant.kind in ("", _KIND)
            and not {"write", ALL}.isdisjoint(grant.actions)
        )
        self._starts = [start for start, _ in ranges]
        self._ends = list(accumulate((end for _, end in ranges), max))
        """The greatest end of the ranges up to each position."""

    def __contains__(self, name: str) -> bool:
        key = name.encode()
        count = bisect_right(self._starts, key)
        return self._is_unknown or (count > 0 and key < self._ends[count - 1])


def _route_targets(tags: Iterable[str]) -> dict[RouteTarget, str]:
    """Returns the route tags by their targets. The gateway reports malformed tags."""
    targets = {}
    for tag in tags:
        if tag.startswith(TAG):
            with suppress(ValueError):
                targets[parse_route_target(tag.removeprefix(TAG))] = tag
    return targets
