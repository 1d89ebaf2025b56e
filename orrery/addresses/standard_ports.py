"""`orrery up --ports`: also serves the stable addresses on the ports that the original systems use.

The services' specs declare the ports.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Literal

from cluster.deployment.catalog import SERVICES
from cluster.deployment.topology import Node, join_address
from cluster.spec import StandardPort
from orrery.addresses.ports import has_ipv6, port_unavailable_reason
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive
from plugin.local.nodes import (
    AWS_PORT,
    AWS_PORT_NAME,
    PORT_MAX,
    aws_service,
    cluster_nodes,
    console_address,
    holds_port,
    is_port_held_by_cluster,
    shared_admin_port,
    shared_ports,
    standard_ports,
)
from plugin.local.state import ClusterDirectory, ClusterState

PortChoice = Literal["auto"] | dict[str, list[int]]
"""`auto` for no standard ports, or the standard ports that are moved or turned off, by name."""

DEFAULT_PORTS = {AWS_PORT_NAME: AWS_PORT} | {
    port.name: port.number for spec in SERVICES.values() for port in spec.standard_ports
}
"""The number of each standard port, by name; 0 for a port that is served only on request."""
PORTS_PER_NAME_MAX = 16
BIND_S_MAX = 5.0
"""Seconds after the nodes are ready in which they must have bound the standard ports."""
BIND_POLL_S = 0.02


def parse_ports(value: str | Mapping[str, object]) -> PortChoice:
    """Parses the value of `--ports`, or of `ports` in a project file. Raises ValueError."""
    if value == "auto":
        return "auto"
    if value == "standard":
        return {}
    return parse_port_table(_split_pairs(value) if isinstance(value, str) else value)


def parse_port_table(table: Mapping[str, object]) -> dict[str, list[int]]:
    """Returns the numbers of each port name in a table. Raises ValueError."""
    ports = {name: _parse_numbers(name, numbers) for name, numbers in table.items()}
    owners: dict[int, str] = {}
    for name, numbers in ports.items():
        for number in numbers:
            if owners.setdefault(number, name) != name:
                raise ValueError(f"{owners[number]} and {name} cannot both use port {number}")
    return ports


def _split_pairs(text: str) -> dict[str, object]:
    """Converts `redis=6380,redis=6381,s3=off` to the table form."""
    table: dict[str, list[object]] = {}
    for pair in text.split(","):
        name, equals, value = (part.strip() for part in pair.partition("="))
        if not equals:
            raise ValueError(f"expected `standard`, `auto`, or a list such as redis=6380,s3=off, not {pair!r}")
        is_number = value.isascii() and value.isdecimal() and len(value) <= len(str(PORT_MAX))
        table.setdefault(name, []).append(int(value) if is_number else value)
    return {name: False if values == ["off"] else values for name, values in table.items()}


def _parse_numbers(name: str, value: object) -> list[int]:
    if name not in DEFAULT_PORTS:
        raise ValueError(f"there is no port {name!r}; there are: {', '.join(sorted(DEFAULT_PORTS))}")
    if value is False:
        return []
    candidates = value if isinstance(value, list | tuple) else [value]
    numbers: list[int] = []
    for number in candidates:
        if type(number) is not int or not 0 < number <= PORT_MAX:
            raise ValueError(
                f"{name} must be a port from 1 to {PORT_MAX}, or `off` (`false` in a file), not {number!r}"
            )
        numbers.append(number)
    if len(numbers) > PORTS_PER_NAME_MAX:
        raise ValueError(f"{name} has more than {PORTS_PER_NAME_MAX} ports")
    return list(dict.fromkeys(numbers))


def chosen_numbers(choice: PortChoice | None) -> set[int]:
    """Returns the ports that a choice may need, which an automatically chosen port range must not include."""
    if choice is None or choice == "auto":
        return set()
    numbers = set()
    for name, default in DEFAULT_PORTS.items():
        numbers.update(choice.get(name, [default]))
    return numbers - {0}


def choose_ports(state: ClusterState, choice: PortChoice | None, *, is_running: bool) -> None:
    """Records the choice in the state. None keeps the cluster's ports. Raises OperatorError."""
    if choice is None:
        ports = state.ports
    elif choice == "auto":
        ports = None
    else:
        ports = choice
    if is_running and ports != state.ports:
        raise OperatorError("the cluster is running with other ports; run `orrery down` first")
    state.ports = ports


def choose_dependencies(state: ClusterState, previous: ClusterState, named: Sequence[str]) -> None:
    """Records which services have never been named. Raises OperatorError if a running one would need another port."""
    requested = {*previous.services} - {*previous.dependencies}
    requested.update(named)
    state.dependencies = [service for service in state.services if service not in requested]
    for node in previous.nodes.values():
        added = set(standard_ports(state, node.service)) - set(standard_ports(previous, node.service))
        if added and is_alive(node.pid, node.start):
            raise OperatorError(f"{node.service} is running without its standard ports; run `orrery down` first")


def reject_duplicate_ports(state: ClusterState) -> None:
    """Raises OperatorError if a port in the table is the default of another name that the cluster serves."""
    owners: dict[int, str] = {}
    for port in _all_standard_ports(state):
        other = owners.setdefault(port.number, port.name)
        if other != port.name:
            is_configured = port.name in (state.ports or {})
            default_owner = other if is_configured else port.name
            problem = f"{other} and {port.name} cannot both use port {port.number}, the default of {default_owner}"
            raise OperatorError(f"{problem}; {_remedy(default_owner)}", code=2)


def _all_standard_ports(state: ClusterState) -> Iterator[StandardPort]:
    for service in state.services:
        yield from standard_ports(state, service)


def _remedy(name: str) -> str:
    return f"move it with `--ports {name}=PORT` (orrery.toml: `ports = {{ {name} = PORT }}`), or use `{name}=off`"


def _listen_hosts(state: ClusterState) -> list[str]:
    """Returns the hosts of the standard ports. Clients such as Node.js resolve `localhost` to ::1 first."""
    if state.ports_are_public:
        return ["0.0.0.0", "::"] if has_ipv6() else ["0.0.0.0"]  # noqa: S104
    if state.host in ("127.0.0.1", "localhost") and has_ipv6():
        return [state.host, "::1"]
    return [state.host]


def container_ports(state: ClusterState, service: str, table: dict[str, list[int]]) -> list[StandardPort]:
    """Returns those ports of an entry of `[hosts]` that belong to a service."""
    ports = standard_ports(replace(state, ports=table), service)
    return [port for port in ports if port.name in table]


def _listeners(state: ClusterState, service: str, hosts: Sequence[str]) -> Iterator[tuple[str, StandardPort]]:
    """Yields a service's standard ports on each of `hosts`, and its container ports on their addresses."""
    for port in standard_ports(state, service):
        for host in hosts:
            yield host, port
    for address, table in state.container_ports.items():
        for port in container_ports(state, service, table):
            yield address, port


def standard_port_pairs(state: ClusterState, node: Node) -> list[str]:
    """Returns the entries of the `shared_ports` setting with which a node serves its standard and container ports."""
    pairs = []
    hosts = [] if state.ports is None else _listen_hosts(state)
    for host, port in _listeners(state, node.service.name, hosts):
        node_port = node.ports[node.service.port_of_endpoint(port.endpoint)]
        address = port.number if host == state.host else join_address(host, port.number)
        pairs.append(f"{node_port}={address}")
    return pairs


def find_standard_port_conflicts(
    directory: ClusterDirectory, state: ClusterState, nodes: Sequence[Node]
) -> Iterator[str]:
    """Yields an error message for each standard port of `nodes` that is in use, or is one of the cluster's own."""
    if state.ports is None:
        return
    owners = {console_address(state).port: "the console"}
    if admin_port := shared_admin_port(state):
        owners[admin_port] = "the fault API"
    for node in cluster_nodes(state):
        owners |= dict.fromkeys([*node.ports.values(), *shared_ports(state, node).values()], node.name)
    for port in _all_standard_ports(state):
        if port.number in owners:
            owner = owners[port.number]
            yield f"the {port.name} port {port.number} is one of the ports of {owner}; {_remedy(port.name)}"
    # A running node can hold a port without offering it yet, while it starts or stops.
    running = {node.service for node in state.nodes.values() if is_alive(node.pid, node.start)}
    stopped = [node.service.name for node in nodes if node.service.name not in running]
    for service in dict.fromkeys(stopped):
        spec = SERVICES[service]
        for port in standard_ports(state, service):
            # When a service is added, another one may still hold the AWS port.
            if port.number in owners or is_port_held_by_cluster(directory, state, port.number):
                continue
            datagrams = spec.ports[spec.port_of_endpoint(port.endpoint)].has_datagrams
            for host in _listen_hosts(state):
                if reason := port_unavailable_reason(host, port.number, datagrams=datagrams):
                    remedy = f"free it, {_remedy(port.name)}; a second checkout needs `--ports auto`"
                    yield f"the {port.name} {reason}; {remedy}"
                    break


def former_aws_port_holders(directory: ClusterDirectory, state: ClusterState) -> list[str]:
    """Returns the nodes that still accept connections on the AWS port, although an added service now owns it.

    They must restart, because only the object store's ports serve S3.
    """
    owner = aws_service(state)
    if owner is None or state.profile == "small":
        return []
    numbers = [port.number for port in standard_ports(state, owner) if port.name == AWS_PORT_NAME]
    holders = []
    for name, node in state.nodes.items():
        if node.service != owner and any(holds_port(directory, node, number) for number in numbers):
            holders.append(name)
    return holders


def require_standard_ports_held(directory: ClusterDirectory, state: ClusterState) -> None:
    """Raises OperatorError unless the ready cluster has all its standard and container ports.

    Another cluster that starts at the same time can take a port after the check for conflicts.
    """
    deadline_s = time.monotonic() + BIND_S_MAX
    listeners = [listener for service in state.services for listener in _listeners(state, service, [""])]
    for host, port in listeners:
        while not is_port_held_by_cluster(directory, state, port.number, host):
            if time.monotonic() > deadline_s:
                raise OperatorError(f"another program took the {port.name} port {port.number} during the start")
            time.sleep(BIND_POLL_S)
