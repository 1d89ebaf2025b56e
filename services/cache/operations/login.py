"""The password with which Orrery's own tools log in to a cache that has `cache.password`."""

from collections.abc import Mapping
from dataclasses import replace
from urllib.parse import unquote, urlsplit

from net.bearer import with_token
from plugin.chaos.traffic import ClusterAccess


def password_of(variables: Mapping[str, str]) -> str:
    """Returns the password in REDIS_URL, which is root's token in a cluster with users, or an empty string."""
    return unquote(urlsplit(variables.get("REDIS_URL", "")).password or "")


def with_password(site: ClusterAccess) -> ClusterAccess:
    """Returns the access to a cluster, with a network whose Redis clients log in."""
    net = with_token(site.runtime.net, password_of(site.secrets))
    return replace(site, runtime=replace(site.runtime, net=net))
