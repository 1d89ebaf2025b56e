"""Warnings about route file entries that are valid but probably mistakes."""

import re
from collections.abc import Iterator
from itertools import islice

import msgspec

from services.gateway.header_edits import VARIABLES
from services.gateway.routing.locations import TomlKeyLocator
from services.gateway.routing.route import Route, RouteFile

WARNINGS_MAX = 20
_PARAMETER = re.compile(r"\{\w+\}")
_FOREIGN_PARAMETER = re.compile(r":([a-z]\w*)|<(?:\w+:)?(\w+)>", re.IGNORECASE)
_VARIABLE = re.compile(r"\$\{?[a-z]\w*\}?|%\{[\w()-]+\}", re.IGNORECASE)


def route_warnings(file: RouteFile, text: str, name: str) -> list[str]:
    """Returns up to WARNINGS_MAX warnings with line numbers. `text` is the source of `file`, and `name` its file
    name.
    """
    locator = TomlKeyLocator(name, text)
    warnings = islice(_find_warnings(file.routes), WARNINGS_MAX)
    return [locator.format_message("[[routes]]", number, key, reason) for number, key, reason in warnings]


def _find_warnings(routes: tuple[Route, ...]) -> Iterator[tuple[int, str, str]]:
    """Yields the route's number, the key and the text of each warning."""
    taken: set[tuple[object, ...]] = set()
    for number, route in enumerate(routes):
        path = _PARAMETER.sub("{}", route.path)  # The names of parameters do not affect matching.
        headers = sorted(route.headers.items())
        requests = {
            (host, path, method, route.aws_service, *headers)
            for host in route.hosts or ("",)
            for method in route.methods or ("",)
        }
        if requests <= taken:
            yield number, "path", f"earlier routes take all requests for {route.path!r}; this one gets none"
        taken |= requests
        for segment in route.path.split("/"):
            match = _FOREIGN_PARAMETER.fullmatch(segment)
            if match is not None:
                name = (match[1] or match[2]).lower()  # `:name` or `<type:name>`.
                reason = f"{segment!r} matches only that literal text; to match any segment, write {{{name}}}"
                yield number, "path", reason
        for key in ("answer", "request_headers", "reply_headers"):
            for value in _nested_strings(msgspec.to_builtins(getattr(route, key))):
                unknown = [name for name in _VARIABLE.findall(value) if name.strip("${}") not in VARIABLES]
                if unknown:
                    yield number, key, f"{unknown[0]!r} is not a known variable and is sent literally"


def _nested_strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict):
        yield from _nested_strings(list(value.values()))
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _nested_strings(item)
