"""`orrery gateway diff`: compares a route file with the routes of the running gateways."""

import json
from collections.abc import Iterator, Mapping

import msgspec

from runtime.real.text_file import decode_text, read_bytes_blocking
from runtime.terminal import print_error, print_rows
from runtime.toml import parse_toml
from services.gateway.operations.inspection import fetch_gateway_pages
from services.gateway.routing.defaults import DEFAULTS
from services.gateway.routing.document import BYTES_MAX, parse_routes
from services.gateway.routing.route import Route

_IN_NAME = ("hosts", "path", "methods", "headers")
_CONSOLE = "route /console"
"""The name of the default console route, whose target only the running gateways know."""
Entries = Mapping[str, tuple[msgspec.Struct, Mapping[str, object]]]
"""The parsed and the raw form of each TOML table in a route file, by name."""


def diff(file: str, data_dir: str, *, as_json: bool) -> int:
    """Prints each route setting that would change. Returns 1 if the file is invalid or no gateway responds."""
    in_use: dict[str, list[str]] = {}
    try:
        new = _parse_entries(decode_text(read_bytes_blocking(file, BYTES_MAX), file), file)
        for node, page in fetch_gateway_pages(data_dir, "/routes.toml"):
            in_use.setdefault(page.decode(), []).append(node.name)
        changes = {
            " ".join(names): _diff_entries(_parse_entries(text, names[0]), new) for text, names in in_use.items()
        }
    except (OSError, ValueError) as error:
        print_error(str(error))
        return 1
    # Gateways differ only briefly, or when one has failed to load the latest file.
    differ = len(in_use) > 1
    change_rows = [({"gateway": names} if differ else {}) | row for names, rows in changes.items() for row in rows]
    if as_json:
        print(json.dumps(change_rows, default=str))
    else:
        print_rows([{name: _format_value(value) for name, value in row.items()} for row in change_rows], as_json=False)
    return 0 if in_use else 1


def _parse_entries(text: str, file: str) -> Entries:
    """Returns the route file's tables, with the default routes unless it disables them. Raises ValueError."""
    found = parse_routes(text, file)
    written = parse_toml(text)
    entries: dict[str, tuple[msgspec.Struct, Mapping[str, object]]] = {}
    if found.defaults is not False and text != DEFAULTS:
        entries.update(_parse_entries(DEFAULTS, file))
    for name, options in found.issuers.items():
        entries[f"issuer {name}"] = options, written["issuers"][name]
    for name, login in found.logins.items():
        entries[f"login {name}"] = login, written["logins"][name]
    for name, spec in found.upstreams.items():
        entries[f"upstream {name}"] = spec, written["upstreams"][name]
    for route, table in zip(found.routes, written.get("routes", ()), strict=True):
        entries[_route_name(route)] = route, {key: value for key, value in table.items() if key not in _IN_NAME}
    return entries


def _route_name(route: Route) -> str:
    """Names a route by the requests that it matches, because the order in the file is irrelevant."""
    fields = [f"{name}={value}" for name, value in sorted(route.headers.items())]
    fields += [f"aws_service={route.aws_service}"] if route.aws_service else []
    return " ".join(("route", *sorted(route.methods), f"{','.join(sorted(route.hosts))}{route.path}", *fields))


def _diff_entries(old: Entries, new: Entries) -> Iterator[dict[str, object]]:
    if _CONSOLE in old and "route /openapi.json" in new:
        new = {_CONSOLE: old[_CONSOLE], **new}
    for name in sorted(old.keys() | new.keys()):
        before, was = old.get(name, (None, {}))
        after, will_be = new.get(name, (None, {}))
        if before is None:
            change = "added"
        elif after is None:
            change = "removed"
        else:
            change = "changed"
        for key in dict.fromkeys((*was, *will_be)):
            # Stating a default explicitly is not a change.
            if getattr(before, key, None) != getattr(after, key, None):
                yield {"change": change, "what": name, "key": key, "now": was.get(key), "then": will_be.get(key)}


def _format_value(value: object) -> str:
    if value is None or isinstance(value, str):
        return value or ""
    return json.dumps(value, ensure_ascii=False, default=str)
