"""Parses a route file. Errors name the line and the key."""

import re
from collections.abc import Iterable
from typing import TypeVar

import msgspec

from cluster.oidc.options import IssuerOptions, LoginOptions
from runtime.toml import parse_toml
from services.gateway.routing.locations import TomlKeyLocator
from services.gateway.routing.route import InvalidRouteField, Route, RouteFile, UpstreamSpec, check_name

BYTES_MAX = 4 * 1024 * 1024
_PLACE = re.compile(r"at `\$\.(\w+)")
_FIELD = re.compile(r"field `(\w+)`")
StructT = TypeVar("StructT", bound=msgspec.Struct)


class InvalidRouteFile(ValueError):
    """An invalid route file. The message names the line, table and key."""


class _ErrorLocator(TomlKeyLocator):
    """Creates errors that include their location in the file."""

    def error(self, header: str, number: int, key: str, reason: str) -> InvalidRouteFile:
        return InvalidRouteFile(self.format_message(header, number, key, reason))


def parse_routes(text: str, file: str = "routes") -> RouteFile:
    """Parses and validates the entire file. Raises InvalidRouteFile."""
    if len(text) > BYTES_MAX:
        raise InvalidRouteFile(f"{file}: longer than {BYTES_MAX} bytes")
    try:
        document = parse_toml(text)
    except ValueError as error:
        raise InvalidRouteFile(f"{file}: {error}") from error
    locator = _ErrorLocator(file, text)
    unknown = document.keys() - {"defaults", "routes", "upstreams", "issuers", "logins"}
    if unknown:
        raise locator.error(
            "", 0, min(unknown), "unknown key; known here: defaults, routes, upstreams, issuers, logins"
        )
    defaults = document.get("defaults")
    if not isinstance(defaults, bool | None):
        raise locator.error("", 0, "defaults", "must be true or false")
    upstreams = _parse_named_tables(document, "upstreams", UpstreamSpec, locator)
    issuers = _parse_named_tables(document, "issuers", IssuerOptions, locator)
    logins = _parse_named_tables(document, "logins", LoginOptions, locator)
    routes = document.get("routes", [])
    if not isinstance(routes, list):
        raise InvalidRouteFile(f"{file}: routes are an array of tables, [[routes]]")
    parsed: list[Route] = []
    for number, table in enumerate(routes):
        route = _convert_table(table, Route, locator, "[[routes]]", number)
        for key, name in route.upstreams():
            if name not in upstreams:
                raise locator.error("[[routes]]", number, key, _unknown_name_message(name, upstreams))
        if (reason := _auth_error(route, issuers, logins)) is not None:
            raise locator.error("[[routes]]", number, "auth", reason)
        parsed.append(route)
    for name, login in logins.items():
        callback, *_ = login.endpoint_paths
        paths = [route.path for route in parsed if route.auth is not None and route.auth.login == name]
        matches_callback = any(path.endswith("*") and callback.startswith(path[:-1]) for path in paths)
        if paths and not matches_callback:
            reason = f"no route with this login matches {callback}; choose a path below one of its routes"
            raise locator.error(f"[logins.{name}]", 0, "redirect_url", reason)
    if not parsed and not defaults:
        raise InvalidRouteFile(
            f"{file}: it has no [[routes]]; rejected because a truncated file would remove all routes"
        )
    return RouteFile(tuple(parsed), upstreams, issuers, defaults, logins)


def _auth_error(route: Route, issuers: dict[str, IssuerOptions], logins: dict[str, LoginOptions]) -> str | None:
    """Returns the reason why a route's `auth` does not fit the file's issuers and logins, or None."""
    auth = route.auth
    if auth is None:
        return None
    for name in auth.issuers:
        if name not in issuers:
            return _unknown_name_message(name, issuers)
    if not auth.has_distinct_issuers(issuers):
        return "two of its issuers have the same `issuer`"
    if not auth.login:
        return None
    if auth.login not in logins:
        return _unknown_name_message(auth.login, logins)
    try:
        auth.check_login(logins[auth.login])
    except ValueError as error:
        return str(error)
    return None


def _unknown_name_message(name: str, known: Iterable[str]) -> str:
    return f"there is no {name!r}; there are: {', '.join(known) or 'none'}"


def _parse_named_tables(
    document: dict[str, object], key: str, kind: type[StructT], locator: _ErrorLocator
) -> dict[str, StructT]:
    """Parses the route file's TOML tables named `[key.NAME]`."""
    tables = document.get(key, {})
    if not isinstance(tables, dict):
        raise locator.error("", 0, key, f"{key} are tables, [{key}.NAME]")
    parsed: dict[str, StructT] = {}
    for name, table in tables.items():
        parsed[name] = _convert_table(table, kind, locator, f"[{key}.{name}]", 0)
        try:
            check_name(name)
        except InvalidRouteField as error:
            raise locator.error(f"[{key}.{name}]", 0, "", str(error)) from error
    return parsed


def _convert_table(table: object, kind: type[StructT], locator: _ErrorLocator, header: str, number: int) -> StructT:
    try:
        return msgspec.convert(table, kind)
    except msgspec.ValidationError as error:
        cause = error.__cause__
        if isinstance(cause, InvalidRouteField):
            raise locator.error(header, number, cause.field, str(cause)) from error
        # A field of an inline table has no line of its own, so report the table's key.
        match = _PLACE.search(str(error)) or _FIELD.search(str(error))
        field = match[1] if match else ""
        reason, _, _ = str(error).partition(" - at")
        raise locator.error(header, number, field, reason) from error
