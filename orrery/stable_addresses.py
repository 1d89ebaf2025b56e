"""The addresses that all nodes of a service share in a local cluster (`runtime/real/shared_ports.py`)."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from orrery.ports import port_unavailable_reason
from orrery.processes import is_alive
from orrery.state import ClusterDirectory, ClusterState
from runtime.toml_writer import Document
from services.deployment.topology import Node


def shared_ports(state: ClusterState, node: Node) -> dict[str, int]:
    """Returns the ports that a node shares with the other nodes of its service, by port name."""
    if state.profile == "small":
        return {}
    return {name: state.port_base + offset for name, offset in node.service.shared_ports.items()}


def shared_port_settings(directory: ClusterDirectory, state: ClusterState, node: Node) -> Document:
    """Returns the part of a node's configuration that makes it serve the shared ports."""
    pairs = [f"{node.ports[name]}={port}" for name, port in shared_ports(state, node).items()]
    return {"shared_ports": pairs, "shared_ports_dir": str(directory.shared_sockets_dir)} if pairs else {}


def _is_port_held_by_cluster(directory: ClusterDirectory, state: ClusterState, port: int) -> bool:
    """Returns whether a running node of this cluster holds the shared port."""
    return any(
        (directory.shared_sockets_dir / f"{port}.tcp.{node.pid}").exists() and is_alive(node.pid, node.start)
        for node in state.nodes.values()
    )


def node_with_stable_addresses(directory: ClusterDirectory, state: ClusterState, nodes: Sequence[Node]) -> Node:
    """Returns a copy of one of `nodes` with its own ports replaced by the ports that the service's nodes share.

    A port is not replaced if the running nodes do not serve the shared one, as in release 0.3.
    """
    running = [node for node in nodes if is_alive(state.nodes[node.name].pid, state.nodes[node.name].start)]
    node = (running or nodes)[0]
    shared = shared_ports(state, node)
    served = {
        name: port for name, port in shared.items() if not running or _is_port_held_by_cluster(directory, state, port)
    }
    return replace(node, ports=node.ports | served)


def find_shared_port_conflicts(state: ClusterState, nodes: Sequence[Node]) -> Iterator[str]:
    """Yields an error message for each shared port of `nodes` that another program is using."""
    for node in {node.service.name: node for node in nodes}.values():
        # A running node can hold the port without offering it yet, while it starts or stops.
        if any(each.service == node.service.name and is_alive(each.pid, each.start) for each in state.nodes.values()):
            continue
        for name, port in shared_ports(state, node).items():
            if problem := port_unavailable_reason(node.host, port, datagrams=node.service.ports[name].has_datagrams):
                yield f"{problem} (wanted by {node.service.name} as its shared {name} port)"
