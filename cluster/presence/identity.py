"""The name and addresses of a process."""

from collections.abc import Mapping
from dataclasses import dataclass

from cluster.clients.registry import ServiceInstance
from cluster.membership.metadata import Metadata
from cluster.version import VERSION
from net.http.address import join_address, split_address

PEER = "peer"
"""The metadata key of a member's peer address. Releases up to 0.3 do not register it."""


def is_orrery_process(instance_id: str, node: str, metadata: Mapping[str, str]) -> bool:
    """Returns whether an instance in the registry has the form in which Orrery's processes register themselves."""
    return instance_id == node and "admin" in metadata and "version" in metadata


@dataclass(frozen=True, slots=True)
class ProcessIdentity:
    """The identity that a process announces to the membership and the registry."""

    service: str
    """The service name, such as `kv` or `lock`."""
    node: str
    """The process's name: unique in the cluster and stable across restarts."""
    host: str
    """The advertised host name or address."""
    ports: Mapping[str, int]
    """Ports by protocol. The first is the service's main port; `admin` is among the others."""
    peer_address: str = ""
    """The `host:port` of the peer port, if the process is a member of a replicated service."""

    @staticmethod
    def from_endpoints(
        service: str, node: str, endpoints: Mapping[str, str], peer_address: str = ""
    ) -> "ProcessIdentity":
        """Builds an identity from `endpoints`, which maps protocols to `host:port` or a URL without a path.

        The first is the service's main endpoint. Its host is used for all ports, because the others may be 0.0.0.0.
        """
        found = {protocol: split_address(address.rpartition("/")[2]) for protocol, address in endpoints.items()}
        host = next(iter(found.values()))[0]
        ports = {protocol: port for protocol, (_, port) in found.items()}
        return ProcessIdentity(service, node, host, ports, peer_address)

    @property
    def endpoints(self) -> dict[str, str]:
        """The process's `host:port` addresses, keyed by protocol."""
        return {protocol: join_address(self.host, port) for protocol, port in self.ports.items()}

    def to_member_metadata(self) -> Metadata:
        return Metadata(self.service, self.endpoints, {"node": self.node, "version": VERSION})

    def to_registry_instance(self, tags: tuple[str, ...] = ()) -> ServiceInstance:
        """Returns the process's registry instance. Its metadata lists all endpoints; Prometheus scrapes `admin`."""
        return ServiceInstance(
            service=self.service,
            id=self.node,
            node=self.node,
            address=self.host,
            port=next(iter(self.ports.values())),
            tags=tags,
            metadata={**self.endpoints, "version": VERSION} | ({PEER: self.peer_address} if self.peer_address else {}),
        )
