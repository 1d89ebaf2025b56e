"""Keeps tests and seed steps away from other servers on the ports of the project file.

A project has `ports` because its commands have fixed addresses, which they also use if the cluster has other ports.
"""

import socket
import sys
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

from orrery.addresses.ports import has_ipv6, port_unavailable_reason
from orrery.project.file import Project
from orrery.project.other_servers import all_ports, find_other_clusters, is_running, ports_of_file
from orrery.testing.command import run_data_dir
from plugin.errors import OperatorError
from plugin.local.discovery import DATA_DIR
from plugin.local.nodes import cluster_nodes, is_port_held_by_cluster, standard_ports
from plugin.local.state import ClusterDirectory, ClusterState

_PROBES = 5
_PROBE_INTERVAL_S = 0.05


class PortTakenError(OperatorError):
    """Another server has a fixed port. The cluster can start in a private network without the ports in `hidden`."""

    def __init__(self, reason: str, remedy: str, hidden: set[int]) -> None:
        """Without a `remedy`, a system that has no namespaces starts the cluster all the same."""
        super().__init__(f"{reason}, so commands with fixed addresses would reach that server; {remedy}")
        self.conflict = {"reason": reason, "hidden": sorted(hidden), "is_required": bool(remedy)}


def reject_other_servers(
    project: Project | None, directory: ClusterDirectory, state: ClusterState, claims: ExitStack | None = None
) -> None:
    """Raises PortTakenError if a server other than the cluster in `directory` has one of the project's fixed ports.

    They are those of the file and of the project's development cluster. A port that `--ports` turns off in `state` is
    exempt. One that it moves is not: the commands keep their addresses. Until `claims` is closed, the cluster's own
    standard ports count as taken for other callers that pass it.
    """
    others = {other.root: each for other, each in find_other_clusters(directory, project) if is_running(each)}
    served = [port for service in state.services for port in standard_ports(state, service)]
    fixed = list(served) if claims is not None else []
    if project is not None and isinstance(project.ports, dict):
        fixed += [port for _, port in ports_of_file(project, project.ports)]
    development = _find_development_cluster(project, others) if project or claims is not None else None
    if development is not None:
        fixed += [port for service in development.services for port in standard_ports(development, service)]
    names = {port.number: port.name for port in fixed if (state.ports or {}).get(port.name) != []}
    hidden = set(names).union(*map(all_ports, others.values()))
    claimed = {port.number for port in served}
    for number, name in names.items():
        reason = describe_other_server(directory, state.host, number)
        if reason is None and claims is not None and number in claimed:
            reason = _claim(number, claims)
        if reason is not None:
            remedy = f"stop it. If no test or seed command has this address, use `--ports {name}=off`"
            raise PortTakenError(f"the {name} {reason}", remedy, hidden)
    if development is not None and claims is not None:
        # Its automatic ports never change, so a file of the project may have them.
        ports = (node.ports["client"] for node in cluster_nodes(development))
        is_in_this_network = any(port_unavailable_reason(development.host, port) for port in ports)
        if is_in_this_network:
            raise PortTakenError("the project's development cluster is running", "", hidden)


def _find_development_cluster(project: Project | None, running: Mapping[Path, ClusterState]) -> ClusterState | None:
    """Returns the project's cluster. Without a project, it returns one in or below the working directory."""
    if project is not None:
        return running.get(project.path.parent / DATA_DIR)
    with suppress(FileNotFoundError):  # The working directory has been deleted.
        for root, state in running.items():
            if root.is_relative_to(Path.cwd()):
                return state
    return None


def _claim(port: int, claims: ExitStack) -> str | None:
    """Reserves a port among the temporary clusters that start at the same time. Returns why that failed, or None."""
    if sys.platform != "linux":
        return None
    claim = claims.enter_context(socket.socket(socket.AF_UNIX))
    try:
        claim.bind(f"\0orrery-port-{port}")  # Each network has its own abstract names.
    except OSError:
        return f"port {port} is taken by another temporary cluster"
    return None


def describe_other_server(directory: ClusterDirectory, host: str, port: int) -> str | None:
    """Returns who has a port, or None if it is free or belongs to the cluster or to an enclosing `orrery run`."""
    # A fixed address is usually `localhost`, even if the cluster has another host.
    hosts = [host, "127.0.0.1"]
    if has_ipv6():
        hosts.append("::1")
    hosts = list(dict.fromkeys(hosts))
    for own in (directory, *map(ClusterDirectory, filter(None, [run_data_dir()]))):
        if (state := own.load()) is not None and is_port_held_by_cluster(own, state, port):
            if state.host in ("127.0.0.1", "localhost"):
                return None
            hosts = [each for each in hosts if each != state.host]
    # A probe holds the port for a moment, and the workers of pytest-xdist all probe it at the same time.
    for _ in range(_PROBES - 1):
        if _probe(hosts, port) is None:
            return None
        time.sleep(_PROBE_INTERVAL_S)
    return _probe(hosts, port)


def _probe(hosts: list[str], port: int) -> str | None:
    return next(filter(None, (port_unavailable_reason(each, port) for each in hosts)), None)
