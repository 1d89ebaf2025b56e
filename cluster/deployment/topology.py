"""A cluster's processes, their addresses, and the configuration derived from them.

`orrery up`, the compose file and the simulator all build their clusters from it, each with its own hosts and ports.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from cluster.deployment.catalog import SERVICES
from cluster.spec import ServiceSpec
from runtime.toml_writer import Document

PORTS_PER_NODE = 10
ENCRYPTED = {"http://": "https://", "redis://": "rediss://"}
"""The TLS variant of each URL scheme."""
CLIENT_FILES = ("ca.crt", "client.crt", "client.key")
SEEDS = 3
"""Number of membership seed addresses. All processes list the same seeds, and any live one is sufficient."""


class Address(str):
    """A network address: `host:port`, or a URL that ends with `host:port`."""

    __slots__ = ()

    @property
    def host(self) -> str:
        """The host, without IPv6 brackets."""
        _, _, authority = self.rpartition("/")
        host, _, _ = authority.rpartition(":")
        return host.strip("[]")

    @property
    def port(self) -> int:
        return int(self.rpartition(":")[2])


class ClientCertificate(NamedTuple):
    """The paths of a TLS client's PEM files."""

    ca: str
    certificate: str
    key: str


@dataclass(frozen=True, slots=True)
class Node:
    """One process of a cluster."""

    name: str
    """The node name, such as `kv-1`."""
    service: ServiceSpec
    host: str
    """The host at which other processes reach this one."""
    ports: dict[str, int]
    """The node's port numbers, by the port names in the service's specification."""
    listen_host: str = ""
    """The host to bind. Defaults to `host` if empty."""
    certificates: str = ""
    """The directory of the cluster's certificate authority, or empty if TLS is disabled."""
    member_id: str = ""
    """The id with which the node joined a replicated service. Empty for the initial members."""
    has_left: bool = False
    """Whether the node was removed. Other nodes still list it among the service's initial members."""
    users_keys_file: str = ""
    """The cluster's key file if the cluster has users, otherwise empty."""

    @property
    def token(self) -> str:
        """The operator's token for this node's ports, or an empty string if the cluster has no users."""
        if not self.users_keys_file:
            return ""
        from cluster.users.tokens import read_root_token  # Imported lazily: most clusters have no users.

        return read_root_token(self.users_keys_file)

    @staticmethod
    def on_shared_host(name: str, service: str, host: str, port_base: int, certificates: str = "") -> "Node":
        """Returns a node that shares its machine with others, and therefore has its own port range."""
        spec = SERVICES[service]
        _, _, number = name.rpartition("-")
        index = int(number) - 1
        if index < spec.room:
            first_port = port_base + spec.first_port + PORTS_PER_NODE * index
        else:
            first_port = port_base + spec.further_ports[index - spec.room]
        ports = {port_name: first_port + port.offset for port_name, port in spec.ports.items()}
        return Node(name, spec, host, ports, certificates=certificates)

    @staticmethod
    def for_dedicated_host(name: str, service: str) -> "Node":
        """Returns a node in its own container or simulated host, with its name as host and the standard ports."""
        spec = SERVICES[service]
        ports = {port_name: port.standard for port_name, port in spec.ports.items()}
        return Node(name, spec, host=name, ports=ports, listen_host="0.0.0.0")  # noqa: S104

    def address(self, port: str) -> Address:
        return join_address(self.host, self.ports[port])

    def listen_address(self, port: str) -> Address:
        return join_address(self.listen_host or self.host, self.ports[port])

    @property
    def endpoints(self) -> dict[str, Address]:
        client = self.address("client")
        spec = self.service
        endpoints = {protocol: self._url(scheme, client) for protocol, scheme in spec.endpoints.items()}
        for port_name, port in spec.more_ports.items():
            if port_name in self.ports:
                endpoints[port_name] = self._url(port.scheme, self.address(port_name))
        endpoints["admin"] = self._url("http://", self.address("admin"))
        return endpoints

    @property
    def client_certificate(self) -> ClientCertificate | None:
        """The certificate files that clients of this node use, or None if TLS is disabled."""
        return client_certificate(self.certificates)

    def _url(self, scheme: str, address: str) -> Address:
        if self.certificates:
            scheme = ENCRYPTED.get(scheme, scheme)
        return Address(f"{scheme}{address}")


def client_certificate(directory: str) -> ClientCertificate | None:
    """Returns the paths of the operator's certificate files, or None if there is no certificate authority."""
    if not directory:
        return None
    paths = [f"{directory}/{name}" for name in CLIENT_FILES]
    return ClientCertificate(*paths)


def join_address(host: str, port: int) -> Address:
    """Returns `host:port`, with brackets around an IPv6 host."""
    return Address(f"[{host}]:{port}" if ":" in host else f"{host}:{port}")


def build_node_config(node: Node, nodes: Sequence[Node], *, cluster: str, data_dir: str, keys_file: str) -> Document:
    """Returns the configuration of `node` in a cluster of `nodes` named `cluster`. The directory of `keys_file` also
    holds the services' secrets, each in a file named after its setting.
    """
    spec = node.service
    document: Document = {"node": node.name, "data_dir": data_dir}

    def set_option(path: str, value: str | Sequence[str]) -> None:
        section, _, key = path.partition(".")
        table = document.setdefault(section, {})
        assert isinstance(table, dict)
        table[key] = str(value) if isinstance(value, str) else [str(item) for item in value]

    for name, port in spec.ports.items():
        address = node.listen_address(name)
        set_option(port.key, [address] if port.takes_list else address)
    set_option(f"{spec.name}.advertise", node.address("client"))
    if spec.has_members or spec.has_external_replication:
        members = []
        for other in nodes:
            is_initial_member = not other.member_id
            if other.service.name == spec.name and (is_initial_member or other.name == node.name):
                members.append(f"{other.name}={other.address('peer')}")
        set_option(f"{spec.name}.members", members)
    if spec.has_members:
        if node.member_id:
            set_option(f"{spec.name}.member_id", node.member_id)
        else:
            added = [other for other in _active_nodes_of_service(nodes, spec.name) if other.member_id]
            if added:
                entries = [f"{other.name}={other.member_id}@{other.address('peer')}" for other in added]
                set_option(f"{spec.name}.added_members", entries)
        set_option(f"{spec.name}.cluster_token", cluster)
    for key, (service, port_name) in spec.needs.items():
        set_option(key, [other.address(port_name) for other in _active_nodes_of_service(nodes, service)])
    set_option("membership.advertise", node.address("membership"))
    gossip_addresses = [other.address("membership") for other in nodes if not other.has_left]
    set_option("membership.seeds", gossip_addresses[:SEEDS])
    set_option("membership.cluster", cluster)
    set_option("membership.keys_file", keys_file)
    if keys_file:
        directory, _, _ = keys_file.rpartition("/")
        for secret in (*spec.secrets, *spec.secret_files):
            set_option(spec.secret_file_setting(secret), f"{directory}/{secret}")
    if node.users_keys_file:
        set_option("users.kv_peers", [other.address("peer") for other in _active_nodes_of_service(nodes, "kv")])
    if node.certificates:
        certificate = f"{node.certificates}/{spec.shared_certificate or node.name}"
        set_option("tls.certificate_file", f"{certificate}.crt")
        set_option("tls.key_file", f"{certificate}.key")
        set_option("tls.ca_file", f"{node.certificates}/ca.crt")
        set_option("tls.client_certificates", "required")
    return document


def _active_nodes_of_service(nodes: Iterable[Node], service: str) -> list[Node]:
    return [node for node in nodes if node.service.name == service and not node.has_left]
