"""Finds overlapping routes without comparing every pair of them.

Two routes overlap if one host covers the other, and one path prefix lies within the other. Case is ignored in paths, as
some servers do. A route with a host does not overlap one without a host. `/` is a fallback, so it overlaps only itself.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property

from cluster.discovery.route_tags import RouteTarget

_FALLBACK = RouteTarget("", "")


class RouteIndex:
    """An immutable set of routes and their services, indexed by host and path."""

    def __init__(self, routes: Iterable[tuple[RouteTarget, str]]) -> None:
        self._fallback_service: str | None = None
        self._by_host: defaultdict[str, _PathTable] = defaultdict(_PathTable)
        for target, service in routes:
            if target == _FALLBACK:
                self._fallback_service = service
            else:
                self._by_host[target.host].services[_path(target)] = service

    def find_overlap(self, target: RouteTarget) -> str | None:
        """Returns a service with a route that overlaps `target`, or None."""
        if target == _FALLBACK:
            return self._fallback_service
        tables = [self._by_host.get(host) for host in (target.host, *_covering_patterns(target.host))]
        if target.host.startswith("*."):
            tables.append(self._by_covering_pattern.get(target.host))
        path = _path(target)
        for table in tables:
            if table is not None and (service := table.find_overlap(path)) is not None:
                return service
        return None

    @cached_property
    def _by_covering_pattern(self) -> "dict[str, _PathTable]":
        """The paths of all hosts that each `*.` pattern covers."""
        tables: defaultdict[str, _PathTable] = defaultdict(_PathTable)
        for host, table in self._by_host.items():
            for pattern in _covering_patterns(host):
                tables[pattern].services.update(table.services)
        return tables


class _PathTable:
    """The service of each path. `services` must not change after the first search."""

    def __init__(self) -> None:
        self.services: dict[str, str] = {}

    def find_overlap(self, path: str) -> str | None:
        """Returns the service of `path`, of one of its ancestors or of one of its descendants, or None."""
        for ancestor in ("", *(path[: at + 1] for at, character in enumerate(path) if character == "/")):
            if ancestor in self.services:
                return self.services[ancestor]
        paths = self._sorted_paths
        at = bisect_left(paths, path)
        return self.services[paths[at]] if at < len(paths) and paths[at].startswith(path) else None

    @cached_property
    def _sorted_paths(self) -> list[str]:
        return sorted(self.services)


def _path(target: RouteTarget) -> str:
    return f"{target.prefix.lower()}/".lstrip("/")


def _covering_patterns(host: str) -> Iterator[str]:
    return (f"*{host[at:]}" for at, character in enumerate(host) if character == ".")
