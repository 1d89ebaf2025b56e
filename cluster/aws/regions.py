"""The regions of queues, topics, tables and schedules. See docs/decisions/0230-separate-regions.md.

Each service stores its resources in one map by name, and each resource records its region. The first resource of a name
is stored under that name. One that is created while another region has the name is stored as `REGION:NAME`. No valid
name contains a colon.

A *reference* has the same two forms. `REGION:NAME` means the resource in that region, under either stored name. A plain
name means the resource that is stored under it, in any region. Grants and fault rules use only plain names.
"""

import re
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from itertools import islice
from typing import Any, TypeAlias
from urllib.parse import unquote

from net.http import Request

SEPARATE_REGIONS = "separate-regions"
"""The feature of members that resolve references. It is required before a `REGION:NAME` is stored."""
UPGRADE_REQUIRED = "another region has this name, which is possible once all nodes of the service have been upgraded"
NO_REGION = "_"
"""The region with which a client signs in order to use plain names."""
SEARCHED_NAMES_MAX = 10_000
"""The number of stored names that are searched for an error message."""
_METADATA_KEY = "orrery-aws-region"
_find_scope = re.compile(r"/[0-9]{8}/([A-Za-z0-9-]{1,32})/[a-z0-9-]{1,32}/aws4_request").search

RegionOf: TypeAlias = Callable[[str], str | None]
"""Returns the region of a stored name, an empty string for a resource of all regions, or None if there is none."""


def signing_region(request: Request) -> str:
    """Returns the region of a request's signature, or an empty string if it names none that fits into an ARN."""
    scope = _find_scope(request.headers.get("authorization") or unquote(request.query))
    return scope[1] if scope else ""


def arn_region(arn: str) -> str:
    """Returns the region in `arn:PARTITION:SERVICE:REGION:...`, or an empty string."""
    elements = arn.split(":", 4)
    return elements[3] if len(elements) == 5 else ""


def qualify(region: str, name: str) -> str:
    """Returns the reference to a name in a region, which may be empty. An invalid name cannot supply the region."""
    return f"{region}:{name}" if region or ":" in name else name


def split_reference(reference: str) -> tuple[str, str]:
    """Returns the region, which may be empty, and the plain name."""
    region, separator, name = reference.partition(":")
    return (region, name) if separator else ("", reference)


def plain_name(reference: str) -> str:
    """Returns a reference or a stored name without its region."""
    return split_reference(reference)[1]


def to_grpc(reference: str) -> tuple[str, tuple[tuple[str, str], ...]]:
    """Returns the name and the metadata with which a call sends a reference. Release 0.6 ignores the metadata."""
    region, name = split_reference(reference)
    if not region or not region.isascii() or not region.isprintable():
        return name, ()
    return name, ((_METADATA_KEY, region),)


def from_grpc(name: str, context: Any) -> str:
    """Returns the reference that a call has sent."""
    for key, value in context.invocation_metadata() or ():
        if key == _METADATA_KEY and ":" not in value:
            return qualify(value, name)
    return name


@dataclass(frozen=True, slots=True)
class Regions:
    """Resolves references to stored names."""

    is_shared: bool = False
    """The setting `aws.shared_regions`."""
    has_feature: Callable[[str], Awaitable[bool]] | None = None
    """Returns whether the other members, if any, support a feature."""

    async def are_supported(self) -> bool:
        """Returns whether all members resolve references."""
        return self.has_feature is None or await self.has_feature(SEPARATE_REGIONS)

    def find(self, reference: str, region_of: RegionOf) -> str:
        """Returns the stored name of a resource. If there is none, no other region's resource can get the result."""
        region, name = split_reference(reference)
        if ":" in name:
            return reference
        recorded = region_of(name)
        if not region or recorded == region:
            return name
        is_in_all_regions = self.is_shared or recorded == ""
        if is_in_all_regions and region_of(reference) is None:
            return name
        return reference

    def place(self, reference: str, region_of: RegionOf) -> str:
        """Returns the stored name of a resource, or the one to create. Another region can take a free name first."""
        stored = self.find(reference, region_of)
        name = plain_name(reference)
        is_name_free = region_of(stored) is None and region_of(name) is None
        return name if is_name_free else stored

    def rejects(self, signed: str, named: str) -> bool:
        """Returns whether a request that is signed for one region must not name a resource of the other."""
        return bool(named) and not self.is_shared and signed not in ("", NO_REGION, named)

    def lists(self, region: str, recorded: str) -> bool:
        """Returns whether a listing in `region` includes a resource that has recorded a region."""
        return self.is_shared or not region or recorded in ("", region)


def describe_other_regions(reference: str, region_of: RegionOf, stored_names: Iterable[str]) -> str:
    """Returns the end of an error message with the other regions that have a missing name, or an empty string."""
    region, name = split_reference(reference)
    if not region:
        return ""
    suffix = f":{name}"
    qualified = [stored for stored in islice(stored_names, SEARCHED_NAMES_MAX) if stored.endswith(suffix)]
    recorded = {region_of(stored) or region for stored in (name, *qualified)}
    others = ", ".join(sorted(recorded - {region}))
    if not others:
        return ""
    alternative = ", or set aws.shared_regions" if region_of(name) else ""  # That setting shares only plain names.
    return f" (it exists in {others}, not in {region}; use that region{alternative})"
