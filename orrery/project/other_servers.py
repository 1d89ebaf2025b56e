"""The addresses that a cluster's clients must not use: those of other clusters, and of the servers that it replaces."""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from cluster.deployment.catalog import SERVICES, default_services
from cluster.deployment.topology import join_address
from cluster.deployment.variables import IMPLIED_PORTS, SCHEME_PATTERN
from cluster.spec import StandardPort
from orrery.project.file import Project
from orrery.supervision.layout import services_with_dependencies
from plugin.errors import OperatorError
from plugin.local.discovery import DATA_DIR
from plugin.local.liveness import is_alive
from plugin.local.nodes import (
    AWS_PORT_NAME,
    aws_endpoint,
    cluster_nodes,
    cluster_ports,
    node_with_stable_addresses,
    shared_ports,
    standard_ports,
)
from plugin.local.running import listed_directories
from plugin.local.state import ClusterDirectory, ClusterState, NodeState

_LOCAL_NAMES = ("localhost", "127.0.0.1", "::1", "0.0.0.0")  # noqa: S104
_ADDRESS = re.compile(r"(?<![\w.-])(?P<host>[\w.-]++|\[[0-9a-f:]++\]):(?P<port>[0-9]{1,5})\b")
_URL_WITHOUT_PORT = re.compile(
    rf"(?:\w++[:+])?(?P<scheme>{SCHEME_PATTERN})[\w+]*+://(?:[^/@]*+@)?(?P<host>[\w.-]++|\[::1\])(?![^/?])"
)
_KEYWORD_HOST = re.compile(r"\b(?:host|server)=([\w.-]++)", re.IGNORECASE)
_KEYWORD_PORT = re.compile(r"(?<=\bport=)[0-9]{1,5}\b", re.IGNORECASE)
_PORT_NAME = re.compile(r"(?:_|^PG|^DB)PORT(?:_|$)", re.IGNORECASE)
"""The names of variables that hold a server's port. PORT alone is the application's own."""
_GENERATED_SECRET_CHARACTERS_MIN = 32
"""A shorter secret was chosen by a user, and may be an ordinary word such as `test`."""

Cluster = tuple[ClusterDirectory, ClusterState]


class Listener(NamedTuple):
    """The meaning of another server's port."""

    service: str
    port_name: str
    """The name of the service's port, or AWS_PORT_NAME for the port of all AWS APIs."""
    owner: str
    """The server, as a phrase."""


class MissingServiceError(Exception):
    """A value names another server, and this cluster has no service that can take its place."""


def is_running(state: ClusterState) -> bool:
    """Returns whether any node of a cluster has a process."""
    return any(is_alive(node.pid, node.start) for node in state.nodes.values())


def find_other_clusters(own: ClusterDirectory, project: Project | None) -> Iterator[Cluster]:
    """Yields the user's running clusters, and also the stopped ones of the project and of $ORRERY_DATA_DIR."""
    related = [] if project is None else [project.path.parent / DATA_DIR]
    if named := os.environ.get("ORRERY_DATA_DIR"):
        related.append(Path(named))
    seen = {own.root.resolve()}
    for root in (*related, *listed_directories()):
        if root.resolve() in seen:
            continue
        seen.add(root.resolve())
        directory = ClusterDirectory(str(root))
        with suppress(OperatorError, OSError):
            state = directory.load()
            if state is None or not SERVICES.keys() >= set(state.services):  # A later release may have started it.
                continue
            if root in related or is_running(state):
                yield directory, state


def ports_of_file(project: Project, ports: dict[str, list[int]]) -> Iterator[tuple[str, StandardPort]]:
    """Yields each service of the project file with the standard ports that it has with the table `ports`."""
    named = project.services or default_services()
    services = services_with_dependencies(named)
    state = ClusterState("", 0, "", "", {service: NodeState(service) for service in services}, ports=ports)
    state.dependencies = [service for service in services if service not in named]
    for service in services:
        for port in standard_ports(state, service):
            yield service, port


def all_ports(state: ClusterState) -> set[int]:
    """Returns every port of a cluster."""
    shared = {port for node in cluster_nodes(state) for port in shared_ports(state, node).values()}
    return shared | set(cluster_ports(state))


class OtherServers:
    """Rewrites the addresses of other servers to the same protocol in one cluster."""

    def __init__(self, directory: ClusterDirectory, state: ClusterState, project: Project | None) -> None:
        self._directory = directory
        self._state = state
        self._own = {_key(state.host, port) for port in all_ports(state)}
        self._listeners: dict[tuple[str, int], Listener] = {}
        self._secrets: dict[str, str] = {}
        """This cluster's generated secret for each one of another cluster."""
        for other in find_other_clusters(directory, project):
            self._add_cluster(*other)
        if project is not None:
            self._add_replaced_servers(project)

    def rewrite(self, name: str, value: str, variables: Mapping[str, str]) -> str:
        """Returns a value with this cluster's addresses and secrets. Raises MissingServiceError.

        The host of a port that has a variable of its own, such as DB_PORT, is looked up in `variables`.
        """
        if _PORT_NAME.search(name) and re.fullmatch("[0-9]{1,5}", value):
            host = variables.get(name.replace("PORT", "HOST")) or "localhost"
            return str(self._move(host, int(value)) or value)
        if re.fullmatch(":[0-9]{1,5}", value):  # Go's clients connect to the local machine if the host is empty.
            port = self._move("localhost", int(value[1:]))
            return value if port is None else f":{port}"
        for secret, own_secret in self._secrets.items():
            value = value.replace(secret, own_secret)
        if url := _URL_WITHOUT_PORT.match(value):
            implied = IMPLIED_PORTS[url["scheme"]]
            if self._move(url["host"], implied):
                value = f"{url[0]}:{implied}{value[url.end() :]}"
        if keyword := _KEYWORD_HOST.search(value):  # As in `host=localhost port=5432`.
            value = _KEYWORD_PORT.sub(lambda found: str(self._move(keyword[1], int(found[0])) or found[0]), value)
        return _ADDRESS.sub(self._rewrite_address, value)

    def names_own_address(self, value: str) -> bool:
        """Returns whether a value contains an address of this cluster."""
        return any(_key(host, int(port)) in self._own for host, port in _ADDRESS.findall(value))

    def _rewrite_address(self, address: re.Match[str]) -> str:
        port = self._move(address["host"], int(address["port"]))
        return address[0] if port is None else str(join_address(self._state.host, port))

    def _move(self, host: str, port: int) -> int | None:
        """Returns this cluster's port in place of another server's, or None if the address can stay."""
        key = _key(host, port)
        listener = self._listeners.get(key)
        if listener is None or key in self._own:
            return None
        if listener.port_name == AWS_PORT_NAME:
            if endpoint := aws_endpoint(self._directory, self._state):
                return endpoint.port
        elif nodes := [node for node in cluster_nodes(self._state) if node.service.name == listener.service]:
            return node_with_stable_addresses(self._directory, self._state, nodes).ports[listener.port_name]
        raise MissingServiceError(
            f"names port {port} of {listener.owner}, and this cluster has no {listener.service}; "
            f"add {listener.service} to its services, or unset the variable"
        )

    def _add_cluster(self, directory: ClusterDirectory, state: ClusterState) -> None:
        owner = f"the cluster in {directory.root}"
        for node in cluster_nodes(state):
            for name, port in (*node.ports.items(), *shared_ports(state, node).items()):
                self._listeners[_key(state.host, port)] = Listener(node.service.name, name, owner)
        for service in state.services:
            if is_running(state):  # Otherwise the user's own server may have the port.
                for standard in standard_ports(state, service):
                    self._add_standard_port(state.host, service, standard, owner)
            for name in SERVICES[service].secrets:
                with suppress(OSError):
                    secret = (directory.secrets / name).read_text(encoding="utf-8").strip()
                    own_secret = (self._directory.secrets / name).read_text(encoding="utf-8").strip()
                    if len(secret) >= _GENERATED_SECRET_CHARACTERS_MIN:
                        self._secrets[secret] = own_secret

    def _add_replaced_servers(self, project: Project) -> None:
        """Adds the file's ports. Without any, the servers that the file lists are expected on their standard ports."""
        has_table = isinstance(project.ports, dict)
        if not has_table and not project.services:
            return
        table = project.ports if isinstance(project.ports, dict) else {}
        for service, port in ports_of_file(project, table):
            is_off = (self._state.ports or {}).get(port.name) == []
            is_replaced = service in self._state.services or has_table
            if is_replaced and not is_off:
                self._add_standard_port("localhost", service, port, f"the server that {project.path.name} replaces")

    def _add_standard_port(self, host: str, service: str, port: StandardPort, owner: str) -> None:
        is_aws = port.name == AWS_PORT_NAME
        name = AWS_PORT_NAME if is_aws else SERVICES[service].port_of_endpoint(port.endpoint)
        self._listeners[_key(host, port.number)] = Listener(service, name, owner)


def with_closed_port(value: str) -> str:
    """Returns a port or a value with addresses, changed so that every connection is refused."""
    return "1" if value.isdecimal() else _ADDRESS.sub(r"\g<host>:1", value)


def _key(host: str, port: int) -> tuple[str, int]:
    host = host.strip("[]").lower()
    return "localhost" if host in _LOCAL_NAMES else host, port
