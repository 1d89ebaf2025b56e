"""`orrery gateway apps`: registers an application and routes to it in one step."""

import socket
import time
from collections.abc import Iterable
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
from runtime.real.public_files import is_directory
from runtime.terminal import print_error, print_rows
from services.gateway.operations.sites import publish_site, published_directory, withdraw_sites
from services.gateway.routing.defaults import DEFAULTS
from services.gateway.routing.document import parse_routes
from services.gateway.routing.route import Route
from services.gateway.routing.tag_options import OPTION_TAG, TagOptions
from services.gateway.routing.tags import RejectedTag, parse_route_tag, upstream_name
from services.gateway.static.options import StaticOptions

REGISTRY = "registry"
CHECK_INTERVAL_MS = 2000
APPLIED_S_MAX = 15.0
POLL_S = 0.05
PROBE_S_MAX = 2.0
STATIC_TAG = f"{OPTION_TAG}static"


def manage_apps(
    verb: str,
    name: str | None,
    address: str | None,
    route: str | None,
    health: str | None,
    data_dir: str,
    json: bool,
    keep_prefix: bool = False,
    buffer: str | None = None,
    static: str | None = None,
    fallback: str | None = None,
) -> int:
    """Runs `list`, `add` or `remove`, and prints the applications afterwards. Raises OperatorError."""
    directory = ClusterDirectory(data_dir)
    if "gateway" not in directory.require_state().services:
        raise OperatorError("this cluster has no gateway; add it with `orrery up --detach --services gateway`")
    if verb == "add" and name and static:
        if address or health or keep_prefix or buffer:
            raise OperatorError("--static cannot be combined with ADDRESS, --health, --keep-prefix or --buffer", code=2)
        options = _option_tags({"static": True, "fallback": fallback})
        files = StaticOptions(directory=static, fallback=fallback or "")
        _add_site(directory, name, files, route or f"/{name}", options)
    elif verb == "add" and name and address:
        if fallback:
            raise OperatorError("--fallback needs --static", code=2)
        options = _option_tags({"keep-prefix": keep_prefix, "buffer": buffer})
        _add_server(directory, name, address, route or f"/{name}", health, options)
    elif verb == "remove" and name:
        _remove_application(directory, name, _parse_addresses(address) if address else [])
    elif verb != "list" or name:
        usage = "orrery gateway apps [list | add NAME ADDRESS | add NAME --static DIR | remove NAME [ADDRESS]]"
        raise OperatorError(f"usage: {usage}", code=2)
    print_rows(_application_rows(directory), as_json=json, heads=("NAME", "ADDRESS", "HEALTH", "URL"))
    for rejected in _rejected_tags(directory):
        print_error(f"warning: {rejected}")
    return 0


def _option_tags(flags: dict[str, str | bool | None]) -> list[str]:
    """Returns the tag for each flag that is set. Raises OperatorError if one is invalid."""
    tags = []
    for flag, value in flags.items():
        if value is True:
            tags.append(f"{OPTION_TAG}{flag}")
        elif isinstance(value, str):
            tags.append(f"{OPTION_TAG}{flag}={value}")
    _, errors = TagOptions.parse(tags)
    if errors:
        raise OperatorError("; ".join(errors.values()), code=2)
    return tags


def _parse_addresses(text: str) -> list[str]:
    """Returns the addresses that an ADDRESS argument can mean. A port alone is on either loopback address."""
    candidates = [f"127.0.0.1:{text}", f"[::1]:{text}"] if text.isdecimal() else [text]
    try:
        return [check_address(candidate) for candidate in candidates]
    except ValueError as error:
        raise OperatorError(f"{text!r} is neither a port nor HOST:PORT", code=2) from error


def _choose_address(text: str) -> str:
    """Returns the address of a server. One that listens on `localhost`, as Vite does, often has only ::1."""
    addresses = _parse_addresses(text)
    if len(addresses) == 1:
        return addresses[0]
    for address in addresses:
        with suppress(OSError), socket.create_connection(split_address(address), timeout=PROBE_S_MAX):
            return address
    print_error(
        f"warning: nothing listens on port {text} yet, so {addresses[0]} is registered. "
        f"If the server will listen only on ::1, add localhost:{text} instead."
    )
    return addresses[0]


def _add_server(
    directory: ClusterDirectory, name: str, address: str, target: str, health: str | None, options: list[str]
) -> None:
    route = _check_application(directory, name, target)
    address = _choose_address(address)
    scheme = "https" if directory.require_state().certificates else "http"
    if health:
        check = {"http": {"url": f"{scheme}://{address}/{health.lstrip('/')}", "interval_ms": CHECK_INTERVAL_MS}}
    else:
        check = {"tcp": {"address": address, "interval_ms": CHECK_INTERVAL_MS}}
    host, port = split_address(address)
    instance_id = f"{name}-{host}-{port}"
    _check_options(directory, name, instance_id, options)
    instance = {"service": name, "id": instance_id, "address": host, "port": port, "tags": [TAG + target, *options]}
    _call_registry(directory, "instances", {**instance, "checks": [{**check, "initial": "PASSING"}]})
    _wait_for_gateways(directory, name, TAG + target, route.path, options)


def _add_site(directory: ClusterDirectory, name: str, files: StaticOptions, target: str, options: list[str]) -> None:
    route = _check_application(directory, name, target)
    instance_id = f"{name}-static"
    _check_options(directory, name, instance_id, options)
    replaced = [endpoint["instance"] for endpoint in _list_endpoints(directory, name)]
    publish_site(directory, name, target, files)
    _call_registry(directory, "instances", {"service": name, "id": instance_id, "tags": [TAG + target, *options]})
    for instance in replaced:
        withdraw_sites(directory, name, set(_route_targets(instance)) - {target})
    _wait_for_gateways(directory, name, TAG + target, route.path, options)


def _check_application(directory: ClusterDirectory, name: str, target: str) -> Route:
    """Returns the route for `target`. Raises OperatorError if the name or the route is invalid or in use."""
    if name in SERVICES and name not in SHARED_NAMES:
        raise OperatorError(f"{name} is one of Orrery's services; choose another name", code=2)
    try:
        route = parse_route_tag(name, target)
    except ValueError as error:
        raise OperatorError(f"--route: {error}", code=2) from error
    _check_route_is_free(directory, name, target, route)
    return route


def _check_options(directory: ClusterDirectory, name: str, instance_id: str, options: list[str]) -> None:
    """Raises OperatorError if another instance has other options."""
    # A user may register a service without the permission to read it.
    readable = {service["name"] for service in _call_registry(directory, "services").get("services", ())}
    endpoints = _list_endpoints(directory, name) if name in readable else []
    for endpoint in endpoints:
        instance = endpoint["instance"]
        is_other_route_holder = instance["id"] != instance_id and bool(_route_targets(instance))
        other_options = _options_among(instance.get("tags", ()))
        if is_other_route_holder and other_options != set(options):
            flags = " ".join(sorted(f"--{tag.removeprefix(OPTION_TAG)}" for tag in other_options)) or "no options"
            raise OperatorError(
                f"another instance of {name} has {flags}; use the same options, or remove it first", code=2
            )


def _options_among(tags: Iterable[str]) -> set[str]:
    return {tag for tag in tags if tag.startswith(OPTION_TAG)}


def _active_gateways(directory: ClusterDirectory) -> list[Node]:
    state = directory.require_state()
    gateways = [node for node in cluster_nodes(state) if node.service.name == "gateway"]
    return [node for node in gateways if state.nodes[node.name].is_active]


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


def _remove_application(directory: ClusterDirectory, name: str, addresses: list[str]) -> None:
    """Removes the instances at `addresses`, or all instances if the list is empty."""
    instances = []
    for endpoint in _list_endpoints(directory, name):
        is_selected = not addresses or _address_of(endpoint) in addresses
        if is_selected and _route_targets(endpoint["instance"]):
            instances.append(endpoint["instance"])
    if not instances:
        location = f" at {' or '.join(addresses)}" if addresses else ""
        raise OperatorError(f"there is no application {name}{location}", code=2)
    for instance in instances:
        node = quote(instance.get("node", ""), safe="")
        instance_id = quote(instance["id"], safe="")
        _call_registry(directory, f"instances/{instance_id}?node={node}", method="DELETE")
        withdraw_sites(directory, name, _route_targets(instance))


def _wait_for_gateways(directory: ClusterDirectory, name: str, tag: str, path: str, options: list[str]) -> None:
    """Returns when every running gateway has the route and has resolved its upstream. Raises OperatorError."""
    deadline_s = time.monotonic() + APPLIED_S_MAX
    for node in _active_gateways(directory):
        while not _has_route(node, name, tag, path, options):
            if time.monotonic() > deadline_s:
                raise OperatorError(
                    f"{name} is registered, but {node.name} does not route to it. "
                    "If the gateway has a routes file, it needs `defaults = true`."
                )
            time.sleep(POLL_S)


def _has_route(node: Node, name: str, tag: str, path: str, options: list[str]) -> bool:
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
    applied_tags = routes.get("tags", {}).get(name, ())
    if STATIC_TAG in options:
        return {tag, *options} == set(applied_tags)
    if not set(options).issubset(applied_tags):
        return False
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
                "address": _source_of(directory, service["name"], endpoint),
                "health": endpoint["health"].lower(),
                "urls": urls,
            }
            for endpoint in _list_endpoints(directory, service["name"])
        ]
    return rows


def _source_of(directory: ClusterDirectory, name: str, endpoint: dict[str, Any]) -> str:
    """Returns the address of a server, or the directory of a site. Warns if that directory is missing."""
    instance = endpoint["instance"]
    targets = _route_targets(instance)
    if not targets or STATIC_TAG not in instance["tags"]:
        return _address_of(endpoint)
    path = published_directory(directory, name, targets[0])
    if not path:
        print_error(f"warning: {name} has no directory; add it again with --static DIR")
    elif not is_directory(path):
        print_error(f"warning: the directory {path} of {name} does not exist, so its requests get 404")
    return path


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
