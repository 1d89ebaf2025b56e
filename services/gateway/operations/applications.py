"""`orrery gateway apps`: registers an application and routes to it in one step."""

import time
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import msgspec

from cluster.deployment.catalog import SERVICES, SHARED_NAMES
from cluster.deployment.topology import Node
from cluster.discovery.route_tags import TAG
from cluster.presence.identity import is_orrery_process
from net.http.address import check_address, split_address
from plugin.admin_client import Unreachable, admin_request
from plugin.errors import OperatorError
from plugin.local.environment import client_environment
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory
from plugin.service_api import request_blocking
from runtime.terminal import print_error, print_rows
from services.gateway.routing.defaults import DEFAULTS
from services.gateway.routing.document import parse_routes
from services.gateway.routing.route import Route
from services.gateway.routing.tags import RejectedTag, parse_route_tag, upstream_name

REGISTRY = "registry"
CHECK_INTERVAL_MS = 2000
APPLIED_S_MAX = 15.0
POLL_S = 0.05


def manage_apps(
    verb: str, name: str | None, address: str | None, route: str | None, health: str | None, data_dir: str, json: bool
) -> int:
    """Runs `list`, `add` or `remove`, and prints the applications afterwards. Raises OperatorError."""
    directory = ClusterDirectory(data_dir)
    if "gateway" not in directory.require_state().services:
        raise OperatorError("this cluster has no gateway; add it with `orrery up --detach --services gateway`")
    if verb == "add" and name and address:
        _add_application(directory, name, _parse_address(address), route or f"/{name}", health)
    elif verb == "remove" and name:
        _remove_application(directory, name, address and _parse_address(address))
    elif verb != "list" or name:
        raise OperatorError("usage: orrery gateway apps [list | add NAME ADDRESS | remove NAME [ADDRESS]]", code=2)
    print_rows(_application_rows(directory), as_json=json, heads=("NAME", "ADDRESS", "HEALTH", "URL"))
    for rejected in _rejected_tags(directory):
        print_error(f"warning: {rejected}")
    return 0


def _parse_address(text: str) -> str:
    try:
        return check_address(f"127.0.0.1:{text}" if text.isdecimal() else text)
    except ValueError as error:
        raise OperatorError(f"{text!r} is neither a port nor HOST:PORT", code=2) from error


def _add_application(directory: ClusterDirectory, name: str, address: str, target: str, health: str | None) -> None:
    if name in SERVICES and name not in SHARED_NAMES:
        raise OperatorError(f"{name} is one of Orrery's services; choose another name", code=2)
    try:
        route = parse_route_tag(name, target)
    except ValueError as error:
        raise OperatorError(f"--route: {error}", code=2) from error
    _check_route_is_free(directory, name, target, route)
    scheme = "https" if directory.require_state().certificates else "http"
    if health:
        check = {"http": {"url": f"{scheme}://{address}/{health.lstrip('/')}", "interval_ms": CHECK_INTERVAL_MS}}
    else:
        check = {"tcp": {"address": address, "interval_ms": CHECK_INTERVAL_MS}}
    host, port = split_address(address)
    instance = {"service": name, "id": f"{name}-{host}-{port}", "address": host, "port": port, "tags": [TAG + target]}
    _call_registry(directory, "instances", {**instance, "checks": [{**check, "initial": "PASSING"}]})
    _wait_for_gateways(directory, name, TAG + target, route.path)


def _check_route_is_free(directory: ClusterDirectory, name: str, target: str, route: Route) -> None:
    """Raises OperatorError if the gateway or another application uses the route. Warns if a service has the name."""
    services = directory.require_state().services
    defaults = parse_routes(DEFAULTS)
    absent = SHARED_NAMES.difference(services)
    for default in defaults.routes:
        is_in_use = not default.upstream or defaults.upstreams[default.upstream].service not in absent
        if is_in_use and default.match_criteria == route.match_criteria:
            raise OperatorError(f"the gateway itself uses {target}; choose another --route", code=2)
    if name in services:
        print_error(
            f"warning: DNS and Consul lookups of {name} also return Orrery's service of this name; "
            "choose another name if clients use them"
        )
    for service in _call_registry(directory, "services").get("services", ()):
        prefixes = [other.rstrip("/*") for other in _route_targets(service)]
        if service["name"] != name and target.rstrip("/*") in prefixes:
            raise OperatorError(f"{service['name']} already uses {target}; choose another --route", code=2)


def _route_targets(record: dict[str, Any]) -> list[str]:
    """Returns the `HOST/PATH` of each route tag of a service or an instance in the registry."""
    return [tag.removeprefix(TAG) for tag in record.get("tags", ()) if tag.startswith(TAG)]


def _remove_application(directory: ClusterDirectory, name: str, address: str | None) -> None:
    instances = []
    for endpoint in _list_endpoints(directory, name):
        is_selected = address is None or address == _address_of(endpoint)
        if is_selected and _route_targets(endpoint["instance"]):
            instances.append(endpoint["instance"])
    if not instances:
        location = f" at {address}" if address else ""
        raise OperatorError(f"there is no application {name}{location}", code=2)
    for instance in instances:
        node = quote(instance.get("node", ""), safe="")
        instance_id = quote(instance["id"], safe="")
        _call_registry(directory, f"instances/{instance_id}?node={node}", method="DELETE")


def _wait_for_gateways(directory: ClusterDirectory, name: str, tag: str, path: str) -> None:
    """Returns when every running gateway has the route and has resolved its upstream. Raises OperatorError."""
    state = directory.require_state()
    deadline_s = time.monotonic() + APPLIED_S_MAX
    for node in cluster_nodes(state):
        if node.service.name != "gateway" or not state.nodes[node.name].is_active:
            continue
        while not _has_route(node, name, tag, path):
            if time.monotonic() > deadline_s:
                raise OperatorError(
                    f"{name} is registered, but {node.name} does not route to it. "
                    "If the gateway has a routes file, it needs `defaults = true`."
                )
            time.sleep(POLL_S)


def _has_route(node: Node, name: str, tag: str, path: str) -> bool:
    """Returns whether a gateway has the route and has resolved its upstream. Raises OperatorError if it rejects it."""
    upstream = upstream_name(name)
    try:
        routes = _get_admin_page(node, "/routes")
        upstreams = _get_admin_page(node, "/upstreams")
    except (Unreachable, ValueError):
        return False  # The gateway is starting.
    for rejected in routes.get("rejected_tags", ()):
        if (rejected["service"], rejected["tag"]) == (name, tag):
            raise OperatorError(f"{name} is registered, but {node.name} rejects its route: {rejected['reason']}")
    is_listed = any((route["path"], route.get("upstream")) == (path, upstream) for route in routes["routes"])
    return is_listed and bool(upstreams.get(upstream, {}).get("known"))


def _rejected_tags(directory: ClusterDirectory) -> list[RejectedTag]:
    """Returns the tags that the first reachable gateway rejects."""
    for node in cluster_nodes(directory.require_state()):
        if node.service.name == "gateway":
            with suppress(Unreachable, ValueError):
                return [RejectedTag(**fields) for fields in _get_admin_page(node, "/routes").get("rejected_tags", ())]
    return []


def _get_admin_page(node: Node, page: str) -> Any:
    response = admin_request(node.host, node.ports["admin"], page, tls=node.client_certificate, token=node.token)
    return msgspec.json.decode(response.body)


def _application_rows(directory: ClusterDirectory) -> list[dict[str, object]]:
    environment = client_environment(directory, directory.require_state())
    scheme, _, gateway = environment["ORRERY_GATEWAY_URL"].partition("://")
    rows: list[dict[str, object]] = []
    for service in _call_registry(directory, "services").get("services", ()):
        targets = _route_targets(service)
        if not targets:
            continue
        urls = []
        for target in targets:
            host, _, prefix = target.partition("/")
            authority = gateway
            if host:
                _, port = split_address(gateway)
                authority = f"{host}:{port}"
            urls.append(f"{scheme}://{authority}/{prefix.rstrip('/*')}".rstrip("/") + "/")
        rows += [
            {
                "name": service["name"],
                "address": _address_of(endpoint),
                "health": endpoint["health"].lower(),
                "urls": urls,
            }
            for endpoint in _list_endpoints(directory, service["name"])
        ]
    return rows


def _address_of(endpoint: dict[str, Any]) -> str:
    host = endpoint.get("address", "")
    if ":" in host:
        host = f"[{host}]"
    port = endpoint["instance"].get("port", 0)
    return f"{host}:{port}"


def _list_endpoints(directory: ClusterDirectory, name: str) -> list[dict[str, Any]]:
    """Returns the endpoints of an application, without Orrery's processes of the same name."""
    endpoints = _call_registry(directory, f"services/{quote(name, safe='')}/instances").get("endpoints", ())
    return [endpoint for endpoint in endpoints if name not in SHARED_NAMES or not _is_process(endpoint["instance"])]


def _is_process(instance: dict[str, Any]) -> bool:
    return is_orrery_process(instance["id"], instance.get("node", ""), instance.get("metadata", {}))


def _call_registry(directory: ClusterDirectory, path: str, body: object = None, method: str = "") -> Any:
    return request_blocking(REGISTRY, str(directory.root), f"/v1/registry/{path}", body, method)
