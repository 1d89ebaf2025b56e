"""Decides whether a user may add a `route=` tag to a service, so that one team cannot take another team's requests.

The registry decides, because only it knows the user. The decision is thereby stored with the instance, and all gateways
agree on it.
"""

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING

from cluster.discovery.route_tags import TAG, RouteTarget, is_gateway_host, parse_route_target
from cluster.users.records import ALL
from services.registry.domain import Instance, fold_case
from services.registry.interface import PermissionDenied

if TYPE_CHECKING:
    from cluster.users.access import AccessControl, Principal

_KIND = "service"


def authorize_route_tags(
    principal: "Principal", instance: Instance, tags_by_service: Callable[[], Mapping[str, AbstractSet[str]]]
) -> None:
    """Raises PermissionDenied if `instance` adds a route to its service that belongs to someone else."""
    wanted = _route_targets(instance.tags)
    if not wanted or principal.allows("write", None, _KIND):
        return
    foreign: list[tuple[str, RouteTarget]] = []
    for service, tags in tags_by_service().items():
        if fold_case(service) == fold_case(instance.service):
            for target in _route_targets(tags):
                wanted.pop(target, None)
        elif not principal.allows("write", fold_case(service), _KIND):
            foreign += [(fold_case(service), target) for target in _route_targets(tags)]
    for target, tag in wanted.items():
        needed = next((service for service, other in foreign if target.overlaps(other)), None)
        reason = "it overlaps a route of another service"
        if needed is None:
            needed, reason = _required_name(principal.access, target)
        if reason and not principal.authorize("write", needed, _KIND):
            raise PermissionDenied(f'Permission denied: the tag "{tag}" is rejected: {reason}')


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
