"""Decides whether a user may add a `route=` tag to a service, so that one team cannot take another team's requests.

The registry decides, because only it knows the user. The decision is thereby stored with the instance, and all gateways
agree on it.

Routes that can overlap share a marker record. A registration that adds a route writes the marker, and one that was
checked against other services commits only if the marker is unchanged. A marker is a service tombstone, which has no
content and which every release can read.
"""

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING
from zlib import crc32

from cluster.discovery.route_tags import TAG, RouteTarget, is_gateway_host, parse_route_target
from cluster.users.records import ALL
from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import Instance, fold_case
from services.registry.interface import PermissionDenied
from services.registry.records import Key, KeyKind
from services.registry.write_plans import TOMBSTONE, WritePlan, add_revision_guard

if TYPE_CHECKING:
    from cluster.users.access import AccessControl, Principal

MARKERS_MAX = 64
"""The number of marker records. It limits the operations that they add to a transaction."""
_KIND = "service"
_ANY_GROUP = "*."


def serialize_route_changes(principal: "Principal", plan: WritePlan, catalogue: MemoryCatalogue) -> None:
    """Adds the markers of a plan's routes, so that it is checked again if an overlapping route is added first."""
    for write in list(plan.writes.values()):
        if not isinstance(instance := write.value, Instance) or not (targets := _route_targets(instance.tags)):
            continue
        held = _route_targets(_own_tags(instance, catalogue.services()))
        is_checked = not principal.allows("write", None, _KIND)
        for target in targets:
            marker = Key(KeyKind.SERVICE_TOMBSTONE, f"{TAG}{crc32(_overlap_group(target).encode()) % MARKERS_MAX}")
            if is_checked:
                add_revision_guard(plan, catalogue, marker)
            if target not in held:
                plan.put(marker, TOMBSTONE)


def authorize_route_tags(
    principal: "Principal", instance: Instance, tags_by_service: Callable[[], Mapping[str, AbstractSet[str]]]
) -> None:
    """Raises PermissionDenied if `instance` adds a route to its service that belongs to someone else."""
    wanted = _route_targets(instance.tags)
    if not wanted or principal.allows("write", None, _KIND):
        return
    registered = tags_by_service()
    for target in _route_targets(_own_tags(instance, registered)):
        wanted.pop(target, None)
    foreign: dict[str, list[tuple[str, RouteTarget]]] = {}
    for service, tags in registered.items() if wanted else ():
        if (targets := _route_targets(tags)) and not principal.allows("write", fold_case(service), _KIND):
            for target in targets:
                # Only a user with all permissions can add a pattern such as `*.localhost`, which spans groups.
                group = _ANY_GROUP if _overlap_group(target).startswith("*.") else _overlap_group(target)
                foreign.setdefault(group, []).append((fold_case(service), target))
    for target, tag in wanted.items():
        others = chain(foreign.get(_overlap_group(target), ()), foreign.get(_ANY_GROUP, ()))
        needed = next((service for service, other in others if target.overlaps(other)), None)
        reason = "it overlaps a route of another service"
        if needed is None:
            needed, reason = _required_name(principal.access, target)
        if reason and not principal.authorize("write", needed, _KIND):
            raise PermissionDenied(f'Permission denied: the tag "{tag}" is rejected: {reason}')


def _own_tags(instance: Instance, tags_by_service: Mapping[str, AbstractSet[str]]) -> Iterable[str]:
    service = fold_case(instance.service)
    return next((tags for name, tags in tags_by_service.items() if fold_case(name) == service), ())


def _overlap_group(target: RouteTarget) -> str:
    """Returns the last two labels of the host, or else the first path segment. Overlapping routes have the same."""
    return ".".join(target.host.split(".")[-2:]) or f"/{target.prefix.lower().partition('/')[0]}"


def _required_name(access: "AccessControl", target: RouteTarget) -> tuple[str | None, str]:
    """Returns the service (None: all services) on which a free route needs `write`, and the reason, if it needs any."""
    host = target.host
    if is_gateway_host(host) or (host.startswith("*.") and not host.endswith(".localhost")):
        return None, "this host requires 'service:write' on all services"
    if host and not host.endswith(".localhost"):
        # It may be the public name of the gateway, under which it would precede the routes of all other services.
        name = host.partition(".")[0]
        return name, f"this host requires 'service:write' on \"{name}\""
    name = fold_case(host.split(".")[-2] if host else target.prefix.partition("/")[0])
    if name and _is_named_by_a_grant(access, name):
        return name, f"it is reserved for users with 'service:write' on \"{name}\""
    return None, ""


def _is_named_by_a_grant(access: "AccessControl", name: str) -> bool:
    """Returns whether a grant for some services, as opposed to all of them, allows writing this one."""
    directory, key = access.directory, name.encode()
    if directory is None:
        return True
    return any(
        grant.start <= key < grant.end
        and not grant.deny
        and grant.service in (access.service, ALL)
        and grant.kind in ("", _KIND)
        and not {"write", ALL}.isdisjoint(grant.actions)
        for grants in chain(
            (user.grants for user in directory.users.values()), (role.grants for role in directory.roles.values())
        )
        for grant in grants
    )


def _route_targets(tags: Iterable[str]) -> dict[RouteTarget, str]:
    """Returns the route tags by their targets. The gateway reports malformed tags."""
    targets = {}
    for tag in tags:
        if tag.startswith(TAG):
            with suppress(ValueError):
                targets[parse_route_target(tag.removeprefix(TAG))] = tag
    return targets
