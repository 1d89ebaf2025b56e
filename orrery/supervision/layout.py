"""The nodes and ports of a local cluster, and each process's configuration."""

import tomllib
from collections.abc import Sequence
from dataclasses import replace
from typing import cast

from cluster.deployment.catalog import SERVICES, all_services, has_service_module, import_service_module
from cluster.deployment.topology import PORTS_PER_NODE, Node, build_node_config
from orrery.addresses.stable_addresses import shared_port_settings
from orrery.configuration.dev_mode import dev_mode_settings
from orrery.configuration.shared_settings import SECRET_SUFFIXES, shared_settings
from plugin.errors import OperatorError
from plugin.local.nodes import (
    cluster_nodes,
    console_address,
    console_url,
    resolve_node,
    shared_ports,
    standard_ports,
    with_standard_ports,
)
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.toml_writer import Document, Value, to_toml

HOST = "127.0.0.1"
PORT_BASE = 23790
"""The etcd client port of kv-1. The standard port 2379 stays free for a real etcd."""
PORT_SPAN = 1000
"""All ports of the largest supported cluster lie within this many ports from the port base."""
PROFILES = ("standard", "small")


def node_names(service: str, profile: str) -> list[str]:
    """Returns the node names of a service: `kv-1`, `kv-2`, ..."""
    count = 1 if profile == "small" else SERVICES[service].processes
    return [f"{service}-{number}" for number in range(1, count + 1)]


def parse_services(text: str | None) -> list[str] | None:
    """Returns the names in the value of `--services`, with `all` expanded; None if the option was not given."""
    if text is None:
        return None
    names = [name.strip() for name in text.split(",") if name.strip()]
    if not names:
        raise OperatorError(f"the list of services is empty; choose from: {', '.join(SERVICES)}, all", code=2)
    services = []
    for name in names:
        services += all_services() if name == "all" else [name]
    return services


def services_with_dependencies(services: Sequence[str], profile: str = "standard") -> list[str]:
    """Returns the services and their dependencies, dependencies first."""
    ordered: dict[str, None] = {}
    for service in services:
        is_alone = profile == "small" and SERVICES[service].is_self_contained_alone
        if not is_alone:
            for needed, _ in SERVICES[service].needs.values():
                ordered |= dict.fromkeys(services_with_dependencies([needed], profile))
        ordered[service] = None
    return list(ordered)


def required_port_count(state: ClusterState) -> int:
    """Returns how many ports from the port base the current nodes and the console need."""
    last = max(console_address(state).port, *(node.ports["client"] for node in cluster_nodes(state)))
    return last - state.port_base + PORTS_PER_NODE


def render_config(directory: ClusterDirectory, state: ClusterState, node: Node) -> str:
    """Returns one process's TOML configuration: the settings derived from the layout, plus the operator's overrides."""
    document = derived_settings(directory, state, node)
    document["log"] = {"level": "info"}
    document["cut_links_file"] = str(directory.partition_rules_path(node.name))
    document["room_file"] = str(directory.space_limit_path(node.name))
    extra_settings: dict[str, Value] = {node.service.console: console_url(state)} if node.service.console else {}
    extra_settings |= dev_mode_settings(directory, state) | {"faults.enabled": True}
    if directory.processes_dir.exists():
        extra_settings["faults.processes_dir"] = str(directory.processes_dir)
    if directory.requests_file.exists():
        extra_settings["requests.file"] = str(directory.requests_file.resolve())
    if has_service_module(node.service.name, "operations.layout"):
        module = import_service_module(node.service.name, "operations.layout")
        extra_settings |= module.layout_settings(directory, state)
    if state.profile == "small":
        extra_settings["clock.single_process"] = True
        extra_settings["clock.temporary"] = state.is_temporary
        # Without it, the first registration waits until gossip has found the registry.
        extra_settings["registration.endpoints"] = [
            str(other.address("client")) for other in cluster_nodes(state) if other.service.name == "registry"
        ]
    for path, value in (extra_settings | _overrides(state, node.service.name)).items():
        *sections, key = path.split(".")
        table = document
        for name in sections:
            table = cast("Document", table.setdefault(name, {}))
        table[key] = value
    return f"# Written by `orrery up`; rewritten at every start of the node.\n{to_toml(document)}"


def pending_settings(directory: ClusterDirectory, state: ClusterState, name: str) -> dict[str, Value]:
    """Returns the `--set` overrides that are not yet in the node's configuration file. Secret values are hidden."""
    wanted = _overrides(state, state.nodes[name].service)
    document = _read_config(directory, name) if wanted else {}
    pending: dict[str, Value] = {}
    for path, value in wanted.items():
        if get_by_dotted_path(document, path) != value:
            pending[path] = "(hidden)" if path.endswith(SECRET_SUFFIXES) else value
    return pending


def has_outdated_values(directory: ClusterDirectory, state: ClusterState, name: str, paths: Sequence[str]) -> bool:
    """Returns whether a restart would change one of the settings at `paths` in the node's configuration file."""
    if not paths:
        return False
    current = _read_config(directory, name)
    wanted = tomllib.loads(render_config(directory, state, resolve_node(state, name)))
    return any(get_by_dotted_path(current, path) != get_by_dotted_path(wanted, path) for path in paths)


def _read_config(directory: ClusterDirectory, name: str) -> dict[str, object]:
    try:
        return tomllib.loads(directory.config_path(name).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return {}


def _overrides(state: ClusterState, service: str) -> dict[str, Value]:
    return shared_settings(state, SERVICES[service]) | state.settings.get(service, {})


def get_by_dotted_path(document: object, path: str) -> object:
    """Returns the value at a dotted path in nested dictionaries, or None."""
    for part in path.split("."):
        document = document.get(part) if isinstance(document, dict) else None
    return document


def _removed_members(state: ClusterState) -> list[Node]:
    members = []
    for name in state.left:
        service, _, _ = name.rpartition("-")
        node = Node.on_shared_host(name, service, state.host, state.port_base)
        members.append(replace(node, has_left=True))
    return members


def derived_settings(directory: ClusterDirectory, state: ClusterState, node: Node) -> Document:
    """Returns a node's settings that follow from the cluster's layout, which only cluster options can change."""
    document = shared_port_settings(directory, state, node) | build_node_config(
        node,
        [*cluster_nodes(state), *_removed_members(state)],
        cluster=state.cluster_token,
        data_dir=str(directory.data_path(node.name)),
        keys_file=str(directory.membership_keys),
    )
    document["faults"] = {"nodes": [f"{member.name}={member.address('admin')}" for member in cluster_nodes(state)]}
    for setting, (service, endpoint) in node.service.stable_urls.items():
        other = next(member for member in cluster_nodes(state) if member.service.name == service)
        section, _, key = setting.partition(".")
        values = document[section]
        assert isinstance(values, dict)
        other = replace(other, ports=other.ports | shared_ports(state, other))
        other = with_standard_ports(other, standard_ports(state, service))
        values[key] = str(other.endpoints[endpoint])
    return document
