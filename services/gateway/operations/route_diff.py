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
    gateways_by_text: dict[str, list[str]] = {}
    changes = {}
    try:
        new_text = decode_text(read_bytes_blocking(file, BYTES_MAX), file)
        new = _parse_entries(new_text, file)
        for node, page in fetch_gateway_pages(data_dir, "/routes.toml"):
            gateways_by_text.setdefault(page.decode(), []).append(node.name)
        for text, names in gateways_by_text.items():
            old = _parse_entries(text, names[0])
            changes[" ".join(names)] = _diff_entries(old, new)
    except (OSError, ValueError) as error:
        print_error(str(error))
        return 1
    # Gateways differ only briefly, or when one has failed to load the latest file.
    gateways_differ = len(gateways_by_text) > 1
    change_rows: list[dict[str, object]] = []
    for gateways, rows in changes.items():
        gateway_column = {"gateway": gateways} if gateways_differ else {}
        change_rows += [gateway_column | row for row in rows]
    if as_json:
        print(json.dumps(change_rows, default=str))
    else:
        print_rows([{name: _format_value(value) for name, value in row.items()} for row in change_rows], as_json=False)
    return 0 if gateways_by_text else 1


def _parse_entries(text: str, file: str) -> Entries:
    """Returns the route file's tables, with the default routes unless it disables them. Raises ValueError."""
    parsed = parse_routes(text, file)
    raw = parse_toml(text)
    entries: dict[str, tuple[msgspec.Struct, Mapping[str, object]]] = {}
    if parsed.defaults is not False and text != DEFAULTS:
        entries.update(_parse_entries(DEFAULTS, file))
    for name, options in parsed.issuers.items():
        entries[f"issuer {name}"] = options, raw["issuers"][name]
    for name, login in parsed.logins.items():
        entries[f"login {name}"] = login, raw["logins"][name]
    for name, spec in parsed.upstreams.items():
        entries[f"upstream {name}"] = spec, raw["upstreams"][name]
    for route, table in zip(parsed.routes, raw.get("routes", ()), strict=True):
        entries[_route_name(route)] = route, {key: value for key, value in table.items() if key not in _IN_NAME}
    return entries


def _route_name(route: Route) -> str:
    """Names a route by the requests that it matches, because the order in the file is irrelevant."""
    fields = [f"{name}={value}" for name, value in sorted(route.headers.items())]
    if route.aws_service:
        fields.append(f"aws_service={route.aws_service}")
    hosts = ",".join(sorted(route.hosts))
    return " ".join(("route", *sorted(route.methods), hosts + route.path, *fields))


def _diff_entries(old: Entries, new: Entries) -> Iterator[dict[str, object]]:
    # A file that keeps the default routes also keeps the running gateway's console route.
    if _CONSOLE in old and "route /openapi.json" in new:
        new = {_CONSOLE: old[_CONSOLE], **new}
    for name in sorted(old.keys() | new.keys()):
        before, raw_before = old.get(name, (None, {}))
        after, raw_after = new.get(name, (None, {}))
        if before is None:
            change = "added"
        elif after is None:
            change = "removed"
        else:
            change = "changed"
        for key in dict.fromkeys((*raw_before, *raw_after)):
            # Stating a default explicitly is not a change.
            if getattr(before, key, None) != getattr(after, key, None):
                yield {
                    "change": change,
                    "what": name,
                    "key": key,
                    "now": raw_before.get(key),
                    "then": raw_after.get(key),
                }


def _format_value(value: object) -> str:
    if value is None or isinstance(value, str):
        return value or ""
    return json.dumps(value, ensure_ascii=False, default=str)
