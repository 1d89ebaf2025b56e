"""Checks an address that a command gets from a variable or an option against the cluster in its directory."""

import os
import re

from plugin.errors import OperatorError
from plugin.local.discovery import NamedDirectory
from plugin.local.nodes import cluster_nodes, require_running_service, shared_ports, standard_ports
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.loopback import is_loopback
from runtime.terminal import print_error

_FIRST_ADDRESS = re.compile(r"(?:\w++://)?(?:[^@/]*+@)?(\[[^\]]*+\]|[^:/,]*+)(?::([0-9]{1,5}))?")
_REDIS_PORT = 6379


def check_given_address(data_dir: str, service: str, variable: str, address: str) -> None:
    """Raises OperatorError if a command could change another cluster than the user expects.

    That is the case if the address is one of a stopped service, whose port another project may be using, or if
    `variable` and --data-dir name different clusters. Without --data-dir, such a variable only causes a warning.
    """
    directory = ClusterDirectory(data_dir)
    if (state := directory.load()) is None:
        return
    if service in state.services and is_own_address(state, address):
        require_running_service(directory, state, service)
    elif os.environ.get(variable) == address:
        if isinstance(data_dir, NamedDirectory):
            raise OperatorError(
                f"{variable} is not an address of the cluster in {directory.root}; unset it, or omit --data-dir", code=2
            )
        print_error(f"warning: using {variable}, which is not an address of the cluster in {directory.root}")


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
