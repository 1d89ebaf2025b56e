"""Finds the processes of any cluster through its registry, for commands that take `--registry`."""

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from cluster.deployment.catalog import SERVICES
from cluster.deployment.topology import Address, ClientCertificate, Node
from cluster.presence.identity import is_orrery_process
from cluster.spec import CERTIFICATE_VARIABLES, ServiceSpec
from plugin.admin_client import Unreachable, admin_request
from plugin.credentials import token_from_environment
from plugin.errors import OperatorError

TIMEOUT_S = 5.0
PEER = "peer"
MEMBERSHIP_NOTES = "Decided by the cluster's membership."
"""The `Notes` text of the registry check that marks a node as one of the cluster's own processes."""


@dataclass(frozen=True, slots=True)
class RegisteredNode(Node):
    """A process that was discovered through the registry. `ports` holds only the ports that it registered."""

    peer_host: str = ""
    certificate: ClientCertificate | None = None

    def address(self, port: str) -> Address:
        host = self.peer_host if port == PEER else self.host
        return Address(f"[{host}]:{self.ports[port]}" if ":" in host else f"{host}:{self.ports[port]}")

    @property
    def client_certificate(self) -> ClientCertificate | None:
        return self.certificate


def parse_addresses(text: str) -> list[Address]:
    """Parses comma-separated `host:port` addresses. Raises OperatorError."""
    addresses = [Address(part.strip()) for part in text.split(",")]
    for address in addresses:
        _, _, port_text = address.rpartition(":")
        if not address.host or not port_text.isdecimal() or address.port > 65_535:
            raise OperatorError(f"{address!r} is not of the form host:port", code=2)
    return addresses


def certificate_from_environment() -> ClientCertificate | None:
    """Returns the client certificate that the environment names, if any. Raises OperatorError if it is incomplete."""
    files = [os.environ.get(name, "") for name in CERTIFICATE_VARIABLES]
    if not any(files):
        return None
    for name, file in zip(CERTIFICATE_VARIABLES, files, strict=True):
        if not file:
            raise OperatorError(f"{name} is not set: TLS needs {', '.join(CERTIFICATE_VARIABLES)}", code=2)
        if not os.access(file, os.R_OK):
            raise OperatorError(f"{name}: cannot read {file}", code=2)
    return ClientCertificate(*files)


class RegistryDiscovery:
    """A cluster's registry. Requests use TLS if the environment names a client certificate."""

    def __init__(self, addresses: Sequence[Address]) -> None:
        """Prepares discovery through the registry. Raises OperatorError for an incomplete client certificate."""
        self.addresses = list(addresses)
        self.certificate = certificate_from_environment()

    def nodes(self) -> list[Node]:
        """Returns the registered processes, including members that are stopped. Raises OperatorError."""
        nodes: list[Node] = []
        for spec in SERVICES.values():
            entries = self._get(f"/v1/health/service/{spec.name}")
            try:
                instances = [entry["Service"] for entry in entries if _is_process(spec, entry)]
                nodes += sort_nodes([self._to_node(spec, instance) for instance in instances])
            except (LookupError, TypeError, ValueError) as error:
                raise OperatorError(f"{self.addresses[0]} does not respond like a registry: {error!r}") from error
        if not nodes:
            raise OperatorError(f"the registry at {self.addresses[0]} lists no process of a cluster yet")
        return nodes

    def stopped_services(self) -> list[str]:
        """Returns the services of stopped processes, which may have no instance left. Raises OperatorError.

        The registry keeps the node of a process that deregistered for `checks.node_deregister_after_s`.
        """
        checks = self._get("/v1/health/state/critical")
        names = {check["Node"].rpartition("-")[0] for check in checks if check.get("Notes") == MEMBERSHIP_NOTES}
        return [service for service in SERVICES if service in names]

    def _get(self, path: str) -> Any:
        """Returns the JSON from the first process that responds, which is then asked first. Raises OperatorError."""
        problems = []
        for address in list(self.addresses):
            try:
                response = admin_request(
                    address.host,
                    address.port,
                    path,
                    TIMEOUT_S,
                    "application/json",
                    self.certificate,
                    token_from_environment(),
                )
                if response.status == 200:
                    return json.loads(response.body)
                problems.append(f"{address}: status {response.status}")
            except (Unreachable, ValueError) as error:
                problems.append(f"{address}: {error}")
            failed = self.addresses.pop(0)
            self.addresses.append(failed)
        hint = "" if self.certificate else f". If it uses TLS, set {', '.join(CERTIFICATE_VARIABLES)}"
        raise OperatorError(f"no registry responds: {'; '.join(problems)}{hint}")

    def _to_node(self, spec: ServiceSpec, instance: Mapping[str, Any]) -> Node:
        host = str(instance["Address"])
        port = int(instance["Port"])
        addresses = {name: Address(value) for name, value in instance["Meta"].items() if name in spec.ports}
        ports = {"client": port} | {name: address.port for name, address in addresses.items()}
        required_ports = ("admin", PEER) if spec.has_members else ("admin",)
        for name in required_ports:
            # Releases up to 0.3 register no peer port. Assume the layout of containers or of `orrery up`.
            port_spec = spec.ports[name]
            assumed_port = port_spec.standard if port == spec.standard_port else port + port_spec.offset
            ports.setdefault(name, assumed_port)
        certificate_dir = ""
        if self.certificate:
            certificate_dir = os.path.dirname(os.path.abspath(self.certificate.ca))  # noqa: PTH100, PTH120
        return RegisteredNode(
            str(instance["ID"]),
            spec,
            host,
            ports,
            certificates=certificate_dir,
            peer_host=addresses[PEER].host if PEER in addresses else host,
            certificate=self.certificate,
        )


def _is_process(spec: ServiceSpec, entry: Mapping[str, Any]) -> bool:
    """Returns whether a health entry is one of Orrery's processes. An application may use the same service name."""
    instance = entry["Service"]
    node: str = entry["Node"]["Node"]
    if spec.shares_name:  # The registry lets users register any other instance under this name.
        return is_orrery_process(instance["ID"], node, instance["Meta"] or {})
    return node == str(instance["ID"])


def sort_nodes(nodes: Sequence[Node]) -> list[Node]:
    """Sorts processes by service and number: `kv-2` comes before `kv-10`."""
    services = list(SERVICES)
    return sorted(nodes, key=lambda node: (services.index(node.service.name), len(node.name), node.name))
