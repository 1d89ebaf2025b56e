"""The nodes and ports of a local cluster, and each process's configuration."""

import tomllib
from collections.abc import Sequence
from dataclasses import replace
from typing import cast

from orrery.errors import OperatorError
from orrery.stable_addresses import shared_port_settings, shared_ports
from orrery.state import ClusterDirectory, ClusterState
from runtime.toml_writer import Document, Value, to_toml
from services.deployment.catalogue import SERVICES
from services.deployment.topology import PORTS_PER_NODE, Address, Node, build_node_config, join_address

PORT_BASE = 23790
"""The etcd client port of kv-1. The standard port 2379 stays free for a real etcd."""
CONSOLE_PORT = 190
"""The console's port, as an offset from the cluster's port base."""
PORT_SPAN = 1000
"""All ports of the largest supported cluster lie within this many ports from the port base."""
PORT_MAX = 65_535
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
    return [service for name in names for service in (SERVICES if name == "all" else [name])]


def services_with_dependencies(services: Sequence[str]) -> list[str]:
    """Returns the services and their dependencies, dependencies first."""
    found: dict[str, None] = {}
    for service in services:
        for needed, _ in SERVICES[service].needs.values():
            found |= dict.fromkeys(services_with_dependencies([needed]))
        found[service] = None
    return list(found)


def resolve_node(state: ClusterState, name: str) -> Node:
    """Returns a node with its addresses. Raises OperatorError, which lists the known nodes, for an unknown name."""
    known = state.nodes.get(name)
    if known is None:
        raise OperatorError(f"there is no node {name!r}; there are: {', '.join(state.nodes)}", code=2)
    node = replace(
        Node.on_shared_host(name, known.service, state.host, state.port_base, state.certificates),
        member_id=state.member_ids.get(name, ""),
        users_keys_file=state.users_keys_file,
    )
    if name in state.first_ports:
        shift = state.port_base + state.first_ports[name] - node.ports["client"]
        node = replace(node, ports={key: port + shift for key, port in node.ports.items()})
    if max(node.ports.values()) > PORT_MAX:
        raise OperatorError(f"--port-base {state.port_base} leaves too few ports below {PORT_MAX}", code=2)
    return node


def cluster_nodes(state: ClusterState) -> list[Node]:
    """Returns all nodes of the local cluster, with their addresses."""
    return [resolve_node(state, name) for name in state.nodes]


def required_port_count(state: ClusterState) -> int:
    """Returns how many ports from the port base the current nodes and the console need."""
    last = max(console_address(state).port, *(node.ports["client"] for node in cluster_nodes(state)))
    return last - state.port_base + PORTS_PER_NODE


def console_address(state: ClusterState) -> Address:
    """Returns the console's address. It uses another port if a node of an older release has the default port."""
    offset = CONSOLE_PORT + PORTS_PER_NODE - 1 if CONSOLE_PORT in state.first_ports.values() else CONSOLE_PORT
    return join_address(state.host, state.port_base + offset)


def console_url(state: ClusterState) -> str:
    """Returns the URL of the web console."""
    return f"{'https' if state.certificates else 'http'}://{console_address(state)}/"


def console_url_with_key(directory: ClusterDirectory, state: ClusterState) -> str:
    """Returns the console's URL with the operator key in the fragment, which browsers do not send."""
    return f"{console_url(state)}#{directory.console_key.read_text(encoding='utf-8').strip()}"


def render_config(directory: ClusterDirectory, state: ClusterState, node: Node) -> str:
    """Returns one process's TOML configuration: the settings derived from the layout, plus the operator's overrides."""
    document = derived_settings(directory, state, node)
    document["log"] = {"level": "info"}
    document["cut_links_file"] = str(directory.partition_rules_path(node.name))
    document["room_file"] = str(directory.space_limit_path(node.name))
    extra_settings: dict[str, Value] = {node.service.console: console_url(state)} if node.service.console else {}
    if state.profile == "small":
        # Without it, the first registration waits until gossip has found the registry.
        extra_settings["registration.endpoints"] = [
            str(each.address("client")) for each in cluster_nodes(state) if each.service.name == "registry"
        ]
    for path, value in (extra_settings | state.settings.get(node.service.name, {})).items():
        *sections, key = path.split(".")
        at = document
        for name in sections:
            at = cast("Document", at.setdefault(name, {}))
        at[key] = value
    return f"# Written by `orrery up`; rewritten at every start of the node.\n{to_toml(document)}"


def pending_settings(directory: ClusterDirectory, state: ClusterState, name: str) -> dict[str, Value]:
    """Returns the `--set` overrides that are not yet in the node's configuration file."""
    wanted = state.settings.get(state.nodes[name].service, {})
    try:
        document = tomllib.loads(directory.config_path(name).read_text(encoding="utf-8")) if wanted else {}
    except (OSError, ValueError):
        return dict(wanted)
    return {path: value for path, value in wanted.items() if get_by_dotted_path(document, path) != value}


def get_by_dotted_path(document: object, path: str) -> object:
    """Returns the value at a dotted path in nested dictionaries, or None."""
    for part in path.split("."):
        document = document.get(part) if isinstance(document, dict) else None
    return document


def _removed_members(state: ClusterState) -> list[Node]:
    return [
        replace(Node.on_shared_host(name, name.rpartition("-")[0], state.host, state.port_base), has_left=True)
        for name in state.left
    ]


def derived_settings(directory: ClusterDirectory, state: ClusterState, node: Node) -> Document:
    """Returns a node's settings that follow from the cluster's layout, which only cluster options can change."""
    document = shared_port_settings(directory, state, node) | build_node_config(
        node,
        [*cluster_nodes(state), *_removed_members(state)],
        cluster=state.cluster_token,
        data_dir=str(directory.data_path(node.name)),
        keys_file=str(directory.membership_keys),
    )
    for setting, (service, endpoint) in node.service.stable_urls.items():
        other = next(each for each in cluster_nodes(state) if each.service.name == service)
        section, _, key = setting.partition(".")
        values = document[section]
        assert isinstance(values, dict)
        values[key] = str(replace(other, ports=other.ports | shared_ports(state, other)).endpoints[endpoint])
    return document
