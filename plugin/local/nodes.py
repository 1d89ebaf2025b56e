"""The addresses of a local cluster's nodes and of its console."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from cluster.deployment.catalog import SERVICES
from cluster.deployment.topology import PORTS_PER_NODE, Address, Node, join_address
from cluster.spec import StandardPort
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from plugin.value_files import read_value_file
from runtime.real.socket_handoff import socket_name
from runtime.terminal import print_error

CONSOLE_PORT = 190
"""The console's port, as an offset from the cluster's port base."""
SHARED_ADMIN_PORT = 198
"""The offset of the admin port that all nodes share for the fault API. It is in the console's range of ports."""
PORT_MAX = 65_535
AWS_PORT_NAME = "aws"
AWS_PORT = 4566
AWS_SERVICES = ("objects", "broker", "documents", "scheduler", "notifications")
"""The services with an AWS API. The first one in a cluster serves `AWS_ENDPOINT_URL`, and forwards the other APIs."""


def resolve_node(state: ClusterState, name: str) -> Node:
    """Returns a node with its addresses. Raises OperatorError, which lists the known nodes, for an unknown name."""
    node_state = state.nodes.get(name)
    if node_state is None:
        raise OperatorError(f"there is no node {name!r}; there are: {', '.join(state.nodes)}", code=2)
    node = replace(
        Node.on_shared_host(name, node_state.service, state.host, state.port_base, state.certificates),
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


def console_address(state: ClusterState) -> Address:
    """Returns the console's address. It uses another port if a node of an older release has the default port."""
    offset = CONSOLE_PORT
    if CONSOLE_PORT in state.first_ports.values():
        offset += PORTS_PER_NODE - 1
    return join_address(state.host, state.port_base + offset)


def console_url(state: ClusterState) -> str:
    """Returns the URL of the web console."""
    address = console_address(state)
    if has_public_console(state):
        address = join_address(state.host, state.public_console_port)
    return f"{'https' if state.certificates else 'http'}://{address}/"


def has_public_console(state: ClusterState) -> bool:
    """Returns whether the console listens on all interfaces of a container."""
    return state.ports_are_public and bool(state.public_console_port)


def read_console_key(directory: ClusterDirectory) -> str:
    """Returns the console's operator key. Raises OperatorError if its file is empty or unreadable."""
    try:
        return str(read_value_file("the console's key", str(directory.console_key), as_list=False))
    except ValueError as error:
        raise OperatorError(f"{error}; correct the file, or delete it and run `orrery up`") from error


def read_optional_key(file: Path) -> str:
    """Returns the key in a file, or an empty string if the file is missing, empty or unreadable."""
    try:
        return str(read_value_file("", str(file), as_list=False))
    except ValueError:
        return ""


def console_url_with_key(directory: ClusterDirectory, state: ClusterState) -> str:
    """Returns the console's URL with the operator key in the fragment, which browsers do not send."""
    key = read_optional_key(directory.console_edit_key) or read_optional_key(directory.console_key)
    return f"{console_url(state)}#{key}"


def shared_ports(state: ClusterState, node: Node) -> dict[str, int]:
    """Returns the ports that a node shares with the other nodes of its service, by port name."""
    if state.profile == "small":
        return {}
    return {name: state.port_base + offset for name, offset in node.service.shared_ports.items()}


def shared_admin_port(state: ClusterState) -> int | None:
    """Returns the admin port that all nodes share, or None if they are in one process."""
    return None if state.profile == "small" else state.port_base + SHARED_ADMIN_PORT


def faults_url(state: ClusterState) -> str:
    """Returns the URL of the fault API, which works while any node is running."""
    port = shared_admin_port(state) or cluster_nodes(state)[0].ports["admin"]
    return f"{'https' if state.certificates else 'http'}://{join_address(state.host, port)}/faults"


def aws_service(state: ClusterState) -> str | None:
    """Returns the service that serves `AWS_ENDPOINT_URL`, or None if the cluster has no AWS API."""
    return next((name for name in AWS_SERVICES if name in state.services), None)


def standard_ports(state: ClusterState, service: str) -> list[StandardPort]:
    """Returns the standard ports that a service serves in this cluster, with the numbers that `--ports` chose."""
    if state.ports is None:
        return []
    declared = SERVICES[service].standard_ports
    if service == aws_service(state):
        declared += (StandardPort(AWS_PORT_NAME, SERVICES[service].aws_endpoint, AWS_PORT),)
    requested = set(state.services) - set(state.dependencies)
    ports = []
    for port in declared:
        if port.name == AWS_PORT_NAME:
            is_wanted = not requested.isdisjoint(AWS_SERVICES)
        else:
            is_wanted = service not in state.dependencies
        numbers = state.ports.get(port.name, [port.number] if is_wanted else [])
        ports += [replace(port, number=number) for number in numbers if number]
    return ports


def is_port_held_by_cluster(directory: ClusterDirectory, state: ClusterState, port: int, host: str = "") -> bool:
    """Returns whether a running node of this cluster holds the shared port, by default on the cluster's host."""
    return any(holds_port(directory, node, port, host) for node in state.nodes.values())


def holds_port(directory: ClusterDirectory, node: NodeState, port: int, host: str = "") -> bool:
    """Returns whether a node's process is running and holds the shared port."""
    offer = directory.shared_sockets_dir / f"{socket_name(host, port, 'tcp')}.{node.pid}"
    return offer.exists() and is_alive(node.pid, node.start)


def _running_nodes(state: ClusterState, nodes: Sequence[Node]) -> list[Node]:
    return [node for node in nodes if is_alive(state.nodes[node.name].pid, state.nodes[node.name].start)]


def _served_standard_ports(
    directory: ClusterDirectory, state: ClusterState, nodes: Sequence[Node]
) -> list[StandardPort]:
    ports = standard_ports(state, nodes[0].service.name)
    if ports and _running_nodes(state, nodes):
        return [port for port in ports if is_port_held_by_cluster(directory, state, port.number)]
    return ports


def node_with_stable_addresses(directory: ClusterDirectory, state: ClusterState, nodes: Sequence[Node]) -> Node:
    """Returns a copy of one of `nodes` with its own ports replaced by the ports that the service's nodes share.

    Standard ports take precedence. A port is not replaced if the running nodes do not serve the shared one, as in
    release 0.3.
    """
    running = _running_nodes(state, nodes)
    node = (running or nodes)[0]
    shared = shared_ports(state, node)
    served = {
        name: port for name, port in shared.items() if not running or is_port_held_by_cluster(directory, state, port)
    }
    node = replace(node, ports=node.ports | served)
    return with_standard_ports(node, _served_standard_ports(directory, state, nodes))


def with_standard_ports(node: Node, ports: Sequence[StandardPort]) -> Node:
    """Returns a copy of a node in which each port is replaced by the first of `ports` that it serves."""
    numbers = {node.service.port_of_endpoint(port.endpoint): port.number for port in reversed(ports)}
    return replace(node, ports=node.ports | numbers)


def standard_endpoints(directory: ClusterDirectory, state: ClusterState, nodes: Sequence[Node]) -> dict[str, Address]:
    """Returns the addresses of the standard ports that a service's nodes serve, by endpoint."""
    addresses = {}
    # In reverse order, so that the first port of an endpoint takes precedence.
    for port in reversed(_served_standard_ports(directory, state, nodes)):
        node = with_standard_ports(nodes[0], [port])
        addresses[port.endpoint] = node.endpoints[port.endpoint]
    return addresses


def aws_endpoint(directory: ClusterDirectory, state: ClusterState) -> Address | None:
    """Returns the URL that serves all of the cluster's AWS APIs, or None if it has none."""
    if (service := aws_service(state)) is None:
        return None
    nodes = [node for node in cluster_nodes(state) if node.service.name == service]
    ports = [port for port in _served_standard_ports(directory, state, nodes) if port.name == AWS_PORT_NAME]
    node = with_standard_ports(node_with_stable_addresses(directory, state, nodes), ports)
    return node.endpoints[node.service.aws_endpoint]


def require_running_cluster(directory: ClusterDirectory, state: ClusterState) -> None:
    """Raises OperatorError if no node runs. The cluster's ports and keys may then be those of a copy of it."""
    if not any(is_alive(node.pid, node.start) for node in state.nodes.values()):
        raise OperatorError(f"no process is running in {directory.root}; `orrery up` starts the cluster")


def require_running_service(directory: ClusterDirectory, state: ClusterState, service: str) -> None:
    """Raises OperatorError if no node of a service runs. Another cluster may then be listening on its addresses."""
    if not any(node.service == service and is_alive(node.pid, node.start) for node in state.nodes.values()):
        raise OperatorError(f"no process of {service} is running in {directory.root}; `orrery up` starts it")


def report_held_deliveries(state: ClusterState) -> None:
    """Prints to standard error how to release the HTTP deliveries that a restored cluster holds, if it holds any."""
    settings = {service: SERVICES[service].hold_setting for service in state.services}
    held = [path for service, path in settings.items() if state.settings.get(service, {}).get(path)]
    if held:
        options = " ".join(f"--set {setting}=false" for setting in held)
        print_error(f"HTTP deliveries are on hold; once no other cluster sends them, run `orrery up {options}`")


def cluster_ports(state: ClusterState) -> list[int]:
    """Returns the ports of the nodes and the console, and the standard ports."""
    ports = {console_address(state).port}
    for node in cluster_nodes(state):
        ports.update(node.ports.values())
    for service in state.services:
        ports.update(port.number for port in standard_ports(state, service))
    return sorted(ports)
