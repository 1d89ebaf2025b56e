"""The `route=[HOST]/PREFIX` tag, with which a registered service requests a route at the gateway."""

from ipaddress import ip_address
from typing import NamedTuple

TAG = "route="
ROUTES_MAX = 1000
"""The number of route tags that a gateway accepts, over all services."""
TAG_CHARACTERS_MAX = 256


class RouteTarget(NamedTuple):
    """The requests that a tag asks for."""

    host: str
    """A host name or `*.` pattern. Empty matches any host."""
    prefix: str
    """The path prefix without its outer slashes. Empty matches any path."""


def parse_route_target(text: str) -> RouteTarget:
    """Splits `[HOST]/PREFIX`. The gateway validates the two parts. Raises ValueError."""
    host, slash, prefix = text.partition("/")
    if not slash or len(text) > TAG_CHARACTERS_MAX or not text.isprintable():
        raise ValueError(f"{text[:TAG_CHARACTERS_MAX]!r} is not a route; use /PREFIX, HOST/ or HOST/PREFIX")
    return RouteTarget(host, prefix.removesuffix("*").removesuffix("/"))


def host_covers(pattern: str, host: str) -> bool:
    """Returns whether `pattern`, a host name or `*.` pattern, matches every name that `host` matches."""
    return pattern == host or (pattern.startswith("*.") and host.endswith(pattern[1:]))


def is_gateway_host(host: str) -> bool:
    """Returns whether clients use this host for the cluster's own APIs in one of the supplied deployments."""
    try:
        ip_address(host.strip("[]"))
    except ValueError:
        is_node = host.partition(".")[0].rstrip("0123456789") in ("gateway", "gateway-")
        return is_node or host in ("localhost", "*.localhost") or f".{host}".endswith(".s3.localhost")
    return True
