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
            rarest_name = min(names, key=lambda name: len(self._groups_by_header.get(name, ())))
            self._groups_by_header.setdefault(rarest_name, []).append(names)
        group = self._groups.setdefault(names, {})
        for method in methods:
            group.setdefault((method, *texts), (self._count, value))
        self._count += 1

    def find(self, method: bytes, fields: Fields) -> T | None:
        if self._groups_by_header:
            match = self._find_by_headers(method, fields)
            if match is not None:
                return match
        match = self._routes_by_method.get(method)
        if match is not None:
            return match
        return self._routes_by_method.get(None)

    def _find_by_headers(self, method: bytes, fields: Fields) -> T | None:
        best: tuple[int, T] | None = None
        for field in fields:
            for names in self._groups_by_header.get(field, ()):
                group = self._groups[names]
                values = tuple(map(fields.get, names))
                for ranked in (group.get((method, *values)), group.get((None, *values))):
                    if ranked is not None and (best is None or ranked[0] < best[0]):
                        best = ranked
        return best[1] if best is not None else None


class _TrieNode(Generic[T]):
    __slots__ = ("exact_routes", "parameter_child", "texts", "wildcard_routes")

    def __init__(self) -> None:
        self.texts: dict[str, _TrieNode[T]] = {}
        self.parameter_child: _TrieNode[T] | None = None
        """The child for a `{name}` segment."""
        self.exact_routes: _RouteSelector[T] | None = None
        self.wildcard_routes: _RouteSelector[T] | None = None

    def find(self, segments: list[str], depth: int, method: bytes, fields: Fields) -> T | None:
        """Returns the best match below this node, which stands for the first `depth` segments."""
        match = None
        if depth < len(segments):
            segment = segments[depth]
            child = self.texts.get(segment)
            if child is not None:
                match = child.find(segments, depth + 1, method, fields)
            if match is None and self.parameter_child is not None and segment:
                match = self.parameter_child.find(segments, depth + 1, method, fields)
        elif self.exact_routes is not None:
            match = self.exact_routes.find(method, fields)
        if match is None and self.wildcard_routes is not None:
            return self.wildcard_routes.find(method, fields)
        return match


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


def _precedence(entry: tuple[Route, object]) -> tuple[int, bool]:
    """Returns the sort key that puts routes with more headers first, and among those the ones with methods."""
    route, _ = entry
    return -len(route.headers), not route.methods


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
        self._routes = sorted(routes, key=_precedence)  # Sorting is stable.
        aws_routes: dict[str, list[tuple[Route, T]]] = {}
        for route, value in self._routes:
            if route.aws_service:
                unconditional = replace(route, aws_service="")
                aws_routes.setdefault(route.aws_service, []).append((unconditional, value))
                continue
            segments = form(route.path)[1:].split("/")
            for host in route.hosts:
                root = self._hosts.setdefault(host.removeprefix("*"), _TrieNode[T]())
                _insert_route(root, segments, route, value)
            if not route.hosts:
                _insert_route(self._any_host, segments, route, value)
        self._by_aws_service: dict[str, RouteTable[T]] = {
            service: RouteTable(service_routes, form=form) for service, service_routes in aws_routes.items()
        }
        self.reads_signatures: bool = bool(self._by_aws_service)
        self.reads_headers: bool = any(route.headers for route, _ in self._routes)
        if behind is not None:
            self.reads_signatures |= behind.reads_signatures
            self.reads_headers |= behind.reads_headers
        self._has_patterns = any(host.startswith(".") for host in self._hosts)

    @cached_property
    def leniently_normalized_table(self) -> "RouteTable[T]":
        fallback = None if self._fallback is None else self._fallback.leniently_normalized_table
        return RouteTable(self._routes, fallback, normalize_path_leniently)

    @cached_property
    def literal_segments(self) -> dict[bytes, bytes]:
        """The path segments of all routes, as written and leniently normalized, plus the empty segment and the
        separator of `path_shape`. Each maps to itself.
        """
        segments = [b"", b"?"]
        for route, _ in self._routes:
            segments += route.path.encode().split(b"/")
            segments += normalize_path_leniently(route.path).encode().split(b"/")
        if self._fallback is not None:
            segments += self._fallback.literal_segments
        return {segment: segment for segment in segments}

    def path_shape(self, target: bytes) -> PathShape | None:
        """Returns the shape of a target's path, or None if the path has escapes, dot segments or other special syntax.

        Paths of the same shape, such as `/users/1/orders` and `/users/2/orders`, match the same routes in this table
        and in `leniently_normalized_table`.
        """
        if match := match_lower_case_path(target):
            path = match[1]
        elif match := match_unescaped_path(target):
            # Append the lenient reading. The separator cannot occur in a path of the first kind.
            path = b"%b/?%b" % (match[1], match[1].lower())
        else:
            return None
        segments = path.split(b"/")
        if len(segments) > SHAPE_SEGMENTS_MAX:
            return None
        return tuple(map(self.literal_segments.get, segments))

    def find_aws_route(self, aws_service: str) -> T | None:
        """Returns the first route for an AWS API that has no further conditions."""
        return self.find_signed("", "/", b"", {}, aws_service)

    def find_signed(self, host: str, path: str, method: bytes, fields: Fields, aws_service: str) -> T | None:
        """Returns the best match among the routes for an AWS API."""
        signed = self._by_aws_service.get(aws_service)
        match = None if signed is None else signed.find(host, path, method, fields)
        if match is None and self._fallback is not None:
            return self._fallback.find_signed(host, path, method, fields, aws_service)
        return match

    def find(self, host: str, path: str, method: bytes, fields: Fields, aws_service: str = "") -> T | None:
        """Returns the best match. `host` is lower case without a port, and `path` comes from `normalize_path`."""
        match = None
        signed = self._by_aws_service.get(aws_service)
        if signed is not None:
            match = signed.find(host, path, method, fields)
            if match is not None:
                return match
        segments = path[1:].split("/")
        if self._hosts:
            root = self._hosts.get(host)
            if root is not None:
                match = root.find(segments, 0, method, fields)
            if match is None and self._has_patterns:
                match = self._find_by_host_pattern(host, segments, method, fields)
        if match is None:
            match = self._any_host.find(segments, 0, method, fields)
        if match is None and self._fallback is not None:
            return self._fallback.find(host, path, method, fields, aws_service)
        return match

    def _find_by_host_pattern(self, host: str, segments: list[str], method: bytes, fields: Fields) -> T | None:
        """Returns the best match among the routes for `*.` patterns, of which the longest has precedence."""
        dot = host.find(".")
        while dot >= 0:
            root = self._hosts.get(host[dot:])
            if root is not None:
                match = root.find(segments, 0, method, fields)
                if match is not None:
                    return match
            dot = host.find(".", dot + 1)
        return None
