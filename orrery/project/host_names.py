"""Gives the names in `[hosts]` their addresses, and tells the user what to change if a name does not resolve."""

import os
from collections.abc import Iterator, Mapping

from orrery.addresses.ports import port_unavailable_reason
from orrery.addresses.standard_ports import DEFAULT_PORTS, container_ports
from orrery.project.env_file import read_dotenv
from orrery.project.file import Project
from plugin.local.discovery import PROJECT_FILE
from plugin.local.state import ClusterState


def assign_addresses(project: Project, state: ClusterState) -> tuple[dict[str, str], dict[str, str]]:
    """Records in `state` the addresses on which the nodes must serve the container ports.

    Returns the address of each name, and the cause for each name that gets none. A name gets none if any of its ports
    is unavailable, because its clients could reach another server that listens on all addresses.
    """
    # No other running cluster has this port base, so none has these addresses.
    high, low = divmod(state.port_base, 256)
    addresses = {}
    problems = {}
    tables = list(project.hosts.values())
    for name, table in project.hosts.items():
        address = f"127.{high}.{low}.{tables.index(table) + 1}"  # Names with equal ports share an address.
        ports = [port for service in state.services for port in container_ports(state, service, table)]
        reasons = (port_unavailable_reason(address, port.number) for port in ports)
        if reason := next(filter(None, reasons), None):
            problems[name] = reason
        elif ports:
            addresses[name] = address
            state.container_ports[address] = table
    return addresses, problems


def describe_unresolved(project: Project, problems: Mapping[str, str]) -> str:
    """Returns the warning for names that do not resolve, given the cause for each."""
    variables = _application_variables(project)
    lines = []
    for problem in dict.fromkeys(problems.values()):
        lines.append(f"warning: these host names do not lead to the cluster, because {problem}:")
        names = [name for name, cause in problems.items() if cause == problem]
        lines += [f"  {name}: {_advise(project, name, variables)}" for name in names]
    lines.append(f"In {PROJECT_FILE}, [env] can set variables. Removing a name from [hosts] ends its warning.")
    return "\n".join(lines)


def _advise(project: Project, name: str, variables: Mapping[str, str]) -> str:
    # The import takes long, and most systems never need it.
    from plugin.images.applications import has_address
    from plugin.images.container import Container

    server = Container(name, host_names=[name])
    users = [variable for variable, value in variables.items() if has_address(variable, value, server)]
    subject = ", ".join(users) or "any configuration file that has this name"
    return f"in {subject}, use {' and '.join(_local_addresses(project, name))}"


def _local_addresses(project: Project, name: str) -> Iterator[str]:
    """Yields the replacement of each address of a host, as a phrase."""
    for port_name, numbers in project.hosts[name].items():
        published = []
        if isinstance(project.ports, dict):
            published = project.ports.get(port_name, [DEFAULT_PORTS[port_name]])
        local = f"localhost:{published[0]}" if any(published) else f"the {port_name} address of `orrery env`"
        for number in numbers:
            yield f"{local} for port {number}"


def _application_variables(project: Project) -> dict[str, str]:
    """Returns the variables of `.env`, `env_file`, the caller and `[env]`. Later ones take precedence."""
    dotenv = read_dotenv(project.path.parent, os.environ)
    return dotenv | project.loaded | dict(os.environ) | project.env
