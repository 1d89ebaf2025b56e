"""Finds the most specific route that matches a request.

Routes for the AWS service that a request is signed for come first.

Precedence, in order: the host (exact name, then the longest `*.` pattern, then any), the path (segment by segment from
the left: literal, then `{name}`, then `*`), the number of required headers, whether methods are specified, and the
order in the file. Paths are looked up in a trie and headers by value, so lookup time depends on the request, not on the
number of routes.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from typing import Generic, TypeVar

from msgspec.structs import replace

from services.gateway.routing.paths import match_lower_case_path, match_unescaped_path, normalize_path_leniently
from services.gateway.routing.route import Route

Fields = Mapping[bytes, bytes]
"""A request's headers by lower-case name, with the first value of each."""
PathShape = tuple[bytes | None, ...]
"""The segments of a path, with None for each segment that no route names. See `RouteTable.path_shape`."""
SHAPE_SEGMENTS_MAX = 64
T = TypeVar("T")


class _RouteSelector(Generic[T]):
    """Routes with the same path, selected by method and headers.

    Routes that require the same headers are indexed by those headers' values, and are examined only if the request has
    one of them. Lookup time thus depends on the request's header count, not on the number of routes.
    """

    __slots__ = ("_count", "_groups", "_groups_by_header", "_routes_by_method")

    def __init__(self) -> None:
        self._routes_by_method: dict[bytes | None, T] = {}
        """Routes without header conditions, by method; None matches any method."""
        self._count = 0
        self._groups: dict[tuple[bytes, ...], dict[tuple[bytes | None, ...], tuple[int, T]]] = {}
        """Routes with header conditions, by header names and then by method and values. Entries are (rank, value)."""
        self._groups_by_header: dict[bytes, list[tuple[bytes, ...]]] = {}
        """An index from a header name to keys of `_groups`. Each key is listed under its least common header name."""

    def add(self, route: Route, value: T) -> None:
        """Adds a route. Earlier routes take precedence, so add the more specific ones first."""
        methods: set[bytes | None] = {method.encode() for method in route.methods} or {None}
        if b"GET" in methods:
            methods.add(b"HEAD")
        if not route.headers:
            for method in methods:
                self._routes_by_method.setdefault(method, value)
            return
        wanted = sorted((name.lower().encode(), text.encode()) for name, text in route.headers.items())
        names, texts = zip(*wanted, strict=True)
        if names not in self._groups:
            self._groups_by_header.setdefault(
                min(names, key=lambda name: len(self._groups_by_header.get(name, ()))), []
            ).append(names)
        group = self._groups.setdefault(names, {})
        for method in methods:
            group.setdefault((method, *texts), (self._count, value))
        self._count += 1

    def find(self, method: bytes, fields: Fields) -> T | None:
        if self._groups_by_header and (found := self._find_by_headers(method, fields)) is not None:
            return found
        found = self._routes_by_method.get(method)
        return found if found is not None else self._routes_by_method.get(None)

    def _find_by_headers(self, method: bytes, fields: Fields) -> T | None:
        best: tuple[int, T] | None = None
        for field in fields:
            for names in self._groups_by_header.get(field, ()):
                group = self._groups[names]
                values = tuple(map(fields.get, names))
                for found in (group.get((method, *values)), group.get((None, *values))):
                    if found is not None and (best is None or found[0] < best[0]):
                        best = found
        return best[1] if best is not None else None


class _TrieNode(Generic[T]):
    __slots__ = ("exact_routes", "parameter_child", "texts", "wildcard_routes")

    def __init__(self) -> None:
        self.texts: dict[str, _TrieNode[T]] = {}
        self.parameter_child: _TrieNode[T] | None = None
        """The child for a `{name}` segment."""
        self.exact_routes: _RouteSelector[T] | None = None
        self.wildcard_routes: _RouteSelector[T] | None = None

    def find(self, segments: list[str], at: int, method: bytes, fields: Fields) -> T | None:
        if at < len(segments):
            segment = segments[at]
            node = self.texts.get(segment)
            if node is not None and (found := node.find(segments, at + 1, method, fields)) is not None:
                return found
            node = self.parameter_child
            if node is not None and segment and (found := node.find(segments, at + 1, method, fields)) is not None:
                return found
        elif self.exact_routes is not None and (found := self.exact_routes.find(method, fields)) is not None:
            return found
        return self.wildcard_routes.find(method, fields) if self.wildcard_routes is not None else None


def _insert_route(node: _TrieNode[T], segments: list[str], route: Route, value: T) -> None:
    last = segments[-1]
    if last == "*":
        segments = segments[:-1]
    for segment in segments:
        if segment.startswith("{"):
            node.parameter_child = node.parameter_child or _TrieNode[T]()
            node = node.parameter_child
        else:
            node = node.texts.setdefault(segment, _TrieNode[T]())
    if last == "*":
        node.wildcard_routes = node.wildcard_routes or _RouteSelector[T]()
        node.wildcard_routes.add(route, value)
    else:
        node.exact_routes = node.exact_routes or _RouteSelector[T]()
        node.exact_routes.add(route, value)


class RouteTable(Generic[T]):
    """Maps requests to the value associated with their route."""

    def __init__(
        self,
        routes: Iterable[tuple[Route, T]],
        behind: "RouteTable[T] | None" = None,
        form: Callable[[str], str] = lambda path: path,
    ) -> None:
        """Builds the table. `behind` is the fallback table if no route matches. `form` normalizes route paths."""
        self._fallback = behind
        self._hosts: dict[str, _TrieNode[T]] = {}
        """The path trie for each host name. Wildcard host patterns are stored without their `*`."""
        self._any_host = _TrieNode[T]()
        # Sorting is stable.
        self._routes = sorted(routes, key=lambda each: (-len(each[0].headers), not each[0].methods))
        self._by_aws_service: dict[str, RouteTable[T]] = {
            service: RouteTable(
                [
                    (replace(route, aws_service=""), value)
                    for route, value in self._routes
                    if route.aws_service == service
                ],
                form=form,
            )
            for service in {route.aws_service for route, _ in self._routes} - {""}
        }
        self.reads_signatures: bool = bool(self._by_aws_service) or (behind is not None and behind.reads_signatures)
        for route, value in self._routes:
            if route.aws_service:
                continue
            segments = form(route.path)[1:].split("/")
            for host in route.hosts:
                _insert_route(self._hosts.setdefault(host.removeprefix("*"), _TrieNode[T]()), segments, route, value)
            if not route.hosts:
                _insert_route(self._any_host, segments, route, value)
        self.reads_headers: bool = any(route.headers for route, _ in self._routes) or (
            behind is not None and behind.reads_headers
        )
        self._has_patterns = any(host.startswith(".") for host in self._hosts)

    @cached_property
    def leniently_normalized_table(self) -> "RouteTable[T]":
        return RouteTable(
            self._routes,
            self._fallback.leniently_normalized_table if self._fallback is not None else None,
            normalize_path_leniently,
        )

    @cached_property
    def literal_segments(self) -> dict[bytes, bytes]:
        """The path segments of all routes, as written and leniently normalized, plus the empty segment and the
        separator of `path_shape`. Each maps to itself.
        """
        paths = (form(route.path) for route, _ in self._routes for form in (str, normalize_path_leniently))
        segments = {segment: segment for path in paths for segment in path.encode().split(b"/")}
        return (
            {b"": b"", b"?": b"?"} | segments | (self._fallback.literal_segments if self._fallback is not None else {})
        )

    def path_shape(self, target: bytes) -> PathShape | None:
        """Returns the shape of a target's path, or None if the path has escapes, dot segments or other special syntax.

        Paths of the same shape, such as `/users/1/orders` and `/users/2/orders`, match the same routes in this table
        and in `leniently_normalized_table`.
        """
        if found := match_lower_case_path(target):
            path = found[1]
        elif found := match_unescaped_path(target):
            # Append the lenient reading. The separator cannot occur in a path of the first kind.
            path = b"%b/?%b" % (found[1], found[1].lower())
        else:
            return None
        segments = path.split(b"/")
        return tuple(map(self.literal_segments.get, segments)) if len(segments) <= SHAPE_SEGMENTS_MAX else None

    def find_aws_route(self, aws_service: str) -> T | None:
        """Returns the first route for an AWS API that has no further conditions."""
        signed = self._by_aws_service.get(aws_service)
        found = None if signed is None else signed.find("", "/", b"", {})
        return self._fallback.find_aws_route(aws_service) if found is None and self._fallback is not None else found

    def find_signed(self, host: str, path: str, method: bytes, fields: Fields, aws_service: str) -> T | None:
        """Returns the best match among the routes for an AWS API."""
        signed = self._by_aws_service.get(aws_service)
        found = None if signed is None else signed.find(host, path, method, fields)
        if found is None and self._fallback is not None:
            return self._fallback.find_signed(host, path, method, fields, aws_service)
        return found

    def find(self, host: str, path: str, method: bytes, fields: Fields, aws_service: str = "") -> T | None:
        """Returns the best match. `host` is lower case without a port, and `path` comes from `normalize_path`."""
        signed = self._by_aws_service.get(aws_service)
        if signed is not None and (found := signed.find(host, path, method, fields)) is not None:
            return found
        segments = path[1:].split("/")
        if self._hosts:
            node = self._hosts.get(host)
            if node is not None and (found := node.find(segments, 0, method, fields)) is not None:
                return found
            if self._has_patterns:
                at = host.find(".")
                while at >= 0:
                    node = self._hosts.get(host[at:])
                    if node is not None and (found := node.find(segments, 0, method, fields)) is not None:
                        return found
                    at = host.find(".", at + 1)
        found = self._any_host.find(segments, 0, method, fields)
        if found is None and self._fallback is not None:
            return self._fallback.find(host, path, method, fields, aws_service)
        return found
