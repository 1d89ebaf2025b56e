"""Keeps tests and seed steps away from other servers on the ports of the project file.

A project has `ports` because its commands have fixed addresses, which they also use if the cluster has other ports.
"""

import time

from cluster.deployment.catalog import default_services
from orrery.addresses.ports import has_ipv6, port_unavailable_reason
from orrery.project.environment import local_ports
from orrery.project.file import Project
from orrery.supervision.layout import services_with_dependencies
from orrery.testing.command import run_data_dir
from plugin.errors import OperatorError
from plugin.local.discovery import DATA_DIR, PROJECT_FILE
from plugin.local.nodes import is_port_held_by_cluster, standard_ports
from plugin.local.state import ClusterDirectory, ClusterState, NodeState

_PROBES = 5
_PROBE_INTERVAL_S = 0.05


def reject_other_servers(project: Project, directory: ClusterDirectory, state: ClusterState) -> None:
    """Raises OperatorError if a server other than the cluster in `directory` has one of the file's ports.

    A port that `--ports` turns off in `state` is exempt. One that it moves is not: the commands keep their addresses.
    """
    persistent = ClusterDirectory(str(project.path.parent / DATA_DIR))
    if not isinstance(project.ports, dict):
        for name, template in project.env.items():
            if any(_is_held(persistent, port) and not _is_held(directory, port) for port in local_ports(template)):
                problem = f"{name} is an address of the cluster in {persistent.root}, so tests could change its data"
                raise project.error(("env", name), f"{problem}; use a variable such as ${{REDIS_URL}} instead")
        return
    services = services_with_dependencies(project.services or default_services())
    as_in_file = ClusterState(state.host, 0, "", "", {each: NodeState(each) for each in services}, ports=project.ports)
    for port in (each for service in services for each in standard_ports(as_in_file, service)):
        is_off = state.ports is not None and state.ports.get(port.name) == []
        if is_off or not (reason := describe_other_server(directory, state.host, port.number)):
            continue
        if _is_held(persistent, port.number):
            raise OperatorError(
                f"the cluster in {persistent.root} serves the ports of {PROJECT_FILE}, so tests could change its data; "
                "stop it with `orrery down`, which keeps the data"
            )
        raise OperatorError(
            f"the {port.name} {reason}, so commands with the addresses of {PROJECT_FILE} would reach that server; "
            f"stop it. If no test or seed command has this address, use `--ports {port.name}=off`"
        )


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


def _is_held(directory: ClusterDirectory, port: int) -> bool:
    return (state := directory.load()) is not None and is_port_held_by_cluster(directory, state, port)
