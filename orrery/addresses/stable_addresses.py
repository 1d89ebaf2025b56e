"""The addresses that all nodes of a service share in a local cluster (`runtime/real/shared_ports.py`)."""

from collections.abc import Iterator, Sequence

from cluster.deployment.topology import Node
from orrery.addresses.ports import port_unavailable_reason
from orrery.addresses.standard_ports import standard_port_pairs
from plugin.local.liveness import is_alive
from plugin.local.nodes import shared_admin_port, shared_ports
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.toml_writer import Document


def shared_port_settings(directory: ClusterDirectory, state: ClusterState, node: Node) -> Document:
    """Returns the part of a node's configuration that makes it serve the shared ports."""
    pairs = [f"{node.ports[name]}={port}" for name, port in shared_ports(state, node).items()]
    pairs += standard_port_pairs(state, node)
    if admin_port := shared_admin_port(state):
        pairs.append(f"{node.ports['admin']}={admin_port}")
    return {"shared_ports": pairs, "shared_ports_dir": str(directory.shared_sockets_dir)} if pairs else {}


def find_shared_port_conflicts(state: ClusterState, nodes: Sequence[Node]) -> Iterator[str]:
    """Yields an error message for each shared port of `nodes` that another program is using."""
    for node in {node.service.name: node for node in nodes}.values():
        # A running node can hold the port without offering it yet, while it starts or stops.
        if any(each.service == node.service.name and is_alive(each.pid, each.start) for each in state.nodes.values()):
            continue
        for name, port in shared_ports(state, node).items():
            if problem := port_unavailable_reason(node.host, port, datagrams=node.service.ports[name].has_datagrams):
                yield f"{problem} (wanted by {node.service.name} as its shared {name} port)"
    is_stopped = not any(is_alive(each.pid, each.start) for each in state.nodes.values())
    admin_port = shared_admin_port(state)
    if is_stopped and admin_port and (problem := port_unavailable_reason(state.host, admin_port)):
        yield f"{problem} (wanted as the shared admin port)"
