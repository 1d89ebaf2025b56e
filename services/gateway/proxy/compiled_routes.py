"""The routes that a proxy serves, with its caches of routing decisions."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from services.gateway.chain import RouteChain
from services.gateway.proxy.upstream import Upstream
from services.gateway.routing.table import PathShape, RouteTable

RoutingDecision = tuple[RouteChain, bytes, bytes, bool, bool]
"""A routing decision: the route, the upstream path and query, the removed path prefix, whether only trusted proxies may
request this host, and whether the upstream would reject the host.
"""


@dataclass(frozen=True, slots=True)
class CompiledRoutes:
    """The compiled routes of a route file. A reload replaces the whole object atomically."""

    table: RouteTable[RouteChain]
    chains: Sequence[RouteChain]
    upstreams: Mapping[str, Upstream]
    secrets: re.Pattern[bytes] | None = None
    """Matches secrets in a request target, which are never logged or cached. Group 1 is the text before one."""
    serves_aws: bool = False
    """Whether the default routes are in use, so that the AWS APIs get the requests that no other route takes."""
    decisions: dict[tuple[bytes, bytes, bytes], RoutingDecision] = field(default_factory=dict)
    """The cache of routing decisions by method, host and target. A full cache is cleared by the next timeout check, not
    at once, so that targets that never repeat cause few insertions.
    """
    decisions_by_shape: dict[tuple[bytes, bytes, PathShape, str], RoutingDecision] = field(default_factory=dict)
    """The cache of routing decisions by method, host, path shape and AWS service. It serves targets that never repeat.
    The upstream path and the prefix of an entry belong to the first request, and must be computed again.
    """
