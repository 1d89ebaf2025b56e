"""Checks an address that a command gets from a variable or an option against the cluster in its directory."""

import re

from plugin.errors import OperatorError
from plugin.local.discovery import DATA_DIR, PROJECT_FILE, OptionAddress, is_project_file
from plugin.local.nodes import cluster_nodes, require_running_service, shared_ports, standard_ports
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.loopback import is_loopback

_FIRST_ADDRESS = re.compile(r"(?:\w++://)?(?:[^@/]*+@)?(\[[^\]]*+\]|[^:/,]*+)(?::([0-9]{1,5}))?")
_REDIS_PORT = 6379


def check_given_address(data_dir: str, service: str, variable: str, address: str) -> None:
    """Raises OperatorError if a command could change another cluster than the user expects.

    That is the case if the address is one of a stopped service, whose port another project may be using, or if
    `variable` names another cluster than that of the directory or its project. An `OptionAddress` may name any.
    """
    directory = ClusterDirectory(data_dir)
    state = directory.load()
    if state is not None and service in state.services and is_own_address(state, address):
        require_running_service(directory, state, service)
        return
    if isinstance(address, OptionAddress):
        return
    has_project = directory.root.name == DATA_DIR and is_project_file(directory.root.parent / PROJECT_FILE)
    if state is not None or has_project:
        raise OperatorError(
            f"{variable} is not an address of the cluster in {directory.root}; "
            "unset it to use that cluster, or run the command in a directory without one",
            code=2,
        )


def is_own_address(state: ClusterState, address: str) -> bool:
    """Returns whether a URL, or the first of several addresses, belongs to the cluster."""
    if (found := _FIRST_ADDRESS.match(address.strip())) is None:
        return False
    host = found[1].strip("[]")
    port = int(found[2] or (_REDIS_PORT if address.startswith("redis") else 0))
    ports = {each.number for service in state.services for each in standard_ports(state, service)}
    for node in cluster_nodes(state):
        ports.update(node.ports.values(), shared_ports(state, node).values())
    return port in ports and (host == state.host or (is_loopback(host) and is_loopback(state.host)))
