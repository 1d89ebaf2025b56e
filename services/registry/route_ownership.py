"""Decides whether a user may add a `route=` tag to a service, so that one team cannot take another team's requests.

The registry decides, because only it knows the user. The decision is thereby stored with the instance, and all gateways
agree on it.

Routes that can overlap share a marker record. A registration that adds a route writes the marker, and one that was
checked against other services commits only if the marker is unchanged. A marker is a service tombstone, which has no
content and which every release can read.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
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
        existing_targets = _route_targets(_registered_tags(instance, catalogue.services()))
        is_checked = not caller.allows("write", None, _KIND)
        for target in targets:
            marker_number = crc32(_overlap_group(target).encode()) % MARKERS_MAX
            marker = Key(KeyKind.SERVICE_TOMBSTONE, f"{TAG}{marker_number}")
            if is_checked:
                add_revision_guard(plan, catalogue, marker)
            if target not in existing_targets:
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
    route_tags = {tag for tag in instance.tags if tag.startswith(TAG)}
    if not route_tags or caller.principal is None or caller.allows("write", None, _KIND):
        return
    registered = tags_by_service()
    new_targets = _route_targets(instance.tags)
    existing_tags = _registered_tags(instance, registered)
    if added := route_tags.difference(existing_tags):
        planned.update((fold_case(instance.service), tag) for tag in added)
        # Above the limit, the gateway would drop routes of other services, and a fallback would get their requests.
        registered_count = sum(tag.startswith(TAG) for tags in registered.values() for tag in tags)
        if registered_count + len(planned) > ROUTES_MAX:
            caller.deny(f"write {_KIND} None")
            raise PermissionDenied(f"Permission denied: the gateway accepts at most {ROUTES_MAX} route tags")
    for target in _route_targets(existing_tags):
        new_targets.pop(target, None)
    if not new_targets:
        return
    foreign = RouteIndex(_foreign_routes(caller, registered))
    reserved = _ReservedNames(caller.principal.access)
    for target, tag in new_targets.items():
        required_service, reason = _required_name(reserved, target)
        needs_all_services = required_service is None and bool(reason)
        if not needs_all_services:
            owner = foreign.find_overlap(target)
            if owner is not None:
                required_service = owner
                reason = "it overlaps a route of another service"
        if reason and not caller.allows("write", required_service, _KIND):
            caller.deny(f"write {_KIND} {required_service!r}")
            raise PermissionDenied(f'Permission denied: the tag "{tag}" is rejected: {reason}')


def _foreign_routes(
    caller: Caller, tags_by_service: Mapping[str, AbstractSet[str]]
) -> Iterator[tuple[RouteTarget, str]]:
    """Yields the target and the service of each route whose service the caller may not write."""
    for service, tags in tags_by_service.items():
        targets = _route_targets(tags)
        if targets and not caller.allows("write", fold_case(service), _KIND):
            for target in targets:
                yield target, fold_case(service)


def _registered_tags(instance: Instance, tags_by_service: Mapping[str, AbstractSet[str]]) -> Iterable[str]:
    """Returns the tags that the instance's service already has in the catalogue."""
    service = fold_case(instance.service)
    return next((tags for name, tags in tags_by_service.items() if fold_case(name) == service), ())


def _overlap_group(target: RouteTarget) -> str:
    """Returns the last two labels of the host, or else the first path segment. Overlapping routes share this group."""
    domain = ".".join(target.host.split(".")[-2:])
    if domain:
        return domain
    first_segment, _, _ = target.prefix.lower().partition("/")
    return f"/{first_segment}"


def _required_name(reserved: "_ReservedNames", target: RouteTarget) -> tuple[str | None, str]:
    """Returns the service on which an unclaimed route requires `write`, and the reason.

    The service is None if the route requires `write` on all services. The result is (None, "") if it requires nothing.
    """
    host = target.host
    is_public_host = bool(host) and not host.endswith(".localhost")
    is_public_wildcard = is_public_host and host.startswith("*.")
    if is_gateway_host(host) or is_public_wildcard:
        return None, "this host requires 'service:write' on all services"
    if is_public_host:
        # It may be the public name of the gateway, under which it would precede the routes of all other services.
        name = host.partition(".")[0]
        return name, f"this host requires 'service:write' on \"{name}\""
    if host:
        label_before_localhost = host.split(".")[-2]
        name = fold_case(label_before_localhost)
    else:
        first_segment, _, _ = target.prefix.partition("/")
        name = fold_case(first_segment)
    if name and name in reserved:
        return name, f"it is reserved for users with 'service:write' on \"{name}\""
    return None, ""


class _ReservedNames:
    """The service names that a grant for some services, as opposed to all of them, allows writing."""

    def __init__(self, access: "AccessControl") -> None:
        directory = access.directory
        self._is_unknown = directory is None
        """Whether the user directory is unavailable. All names then count as reserved."""
        grants = []
        if directory is not None:
            grants += [grant for user in directory.users.values() for grant in user.grants]
            grants += [grant for role in directory.roles.values() for grant in role.grants]
        ranges = []
        for grant in grants:
            covers_services = grant.service in (access.service, ALL) and grant.kind in ("", _KIND)
            covers_write = "write" in grant.actions or ALL in grant.actions
            if covers_services and covers_write and not grant.deny:
                ranges.append((grant.start, grant.end))
        ranges.sort()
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
