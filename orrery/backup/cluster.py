"""The cluster that is backed up: a local one, or any cluster through its registry."""

from collections.abc import Mapping, Sequence
from hashlib import blake2b
from pathlib import Path
from typing import NamedTuple

from cluster.deployment.catalog import SERVICES
from cluster.deployment.topology import Node
from cluster.membership.config import membership_keys
from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.users.tokens import read_root_token
from net.bearer import as_internal, with_token
from orrery.backup.identity import cluster_identity
from orrery.backup.manifest import BackedUpCluster
from orrery.backup.settings import ReportedSettings, read_settings
from orrery.monitoring.registry_discovery import RegistryDiscovery, parse_addresses
from orrery.supervision.layout import services_with_dependencies
from plugin.backup.source import PeerClient
from plugin.connection import create_authenticated_net, create_client_net, load_membership_keys
from plugin.local.nodes import cluster_nodes, require_running_cluster
from plugin.local.state import BACKUP_SCRATCH, ClusterDirectory
from runtime import Net
from runtime.real import SystemRandomness


class SourceCluster(NamedTuple):
    """A running cluster, and the network that reaches its peer ports."""

    record: BackedUpCluster
    nodes: Sequence[Node]
    net: Net
    scratch: Path | None
    """The directory for temporary snapshots, or None for the system's default."""
    secrets: Path | None = None
    """The directory with the services' secret files."""
    reported: Mapping[str, ReportedSettings] = {}
    """The configuration that each service has reported. Empty for a local cluster."""
    api_net: Net | None = None
    """The network for the backup ports of external servers, which sends root's token."""

    def service_client(self, service: str) -> PeerClient:
        if external := SERVICES[service].external:
            return PeerClient.for_service(service, self.nodes, self.api_net or self.net, external.backup_port)
        return PeerClient.for_service(service, self.nodes, self.net)


def local_cluster(directory: ClusterDirectory) -> SourceCluster:
    """Returns the cluster in a local directory. Raises OperatorError if there is none."""
    state = directory.require_state()
    require_running_cluster(directory, state)
    nodes = cluster_nodes(state)
    client_net = create_client_net(nodes[0].client_certificate or ())
    net = create_authenticated_net(client_net, str(directory.root))
    api_net = _as_root(client_net, str(directory.membership_keys))
    with directory.owner_permissions():
        identity = cluster_identity(nodes, net, [directory.data_path(node.name) for node in nodes])
    # Root's temporary files must not be in a directory that another user controls.
    scratch = None if directory.other_owner() else directory.data_path(BACKUP_SCRATCH)
    is_secure = bool(state.certificates)
    record = BackedUpCluster(
        state.cluster_token,
        state.profile,
        is_secure,
        state.services,
        state.settings,
        identity,
        bool(state.users_keys_file),
    )
    return SourceCluster(record, nodes, net, scratch, directory.secrets, api_net=api_net)


def discover_cluster(registries: str) -> SourceCluster:
    """Discovers a cluster through its registry.

    Raises OperatorError if no registry responds or the cluster's keys cannot be read.
    """
    section = load_membership_keys()
    registry = RegistryDiscovery(parse_addresses(registries))
    nodes = registry.nodes()
    services = services_with_dependencies([*(node.service.name for node in nodes), *registry.stopped_services()])
    client_net = create_client_net(registry.certificate or ())
    net = wrap_with_cluster_auth(section, client_net, SystemRandomness())
    token = blake2b(b"".join(membership_keys(section)), digest_size=8).hexdigest()
    is_secure = registry.certificate is not None
    reported = read_settings(nodes)
    settings = {service: each.settings for service, each in reported.items() if each.settings}
    has_users = any(each.has_users for each in reported.values())
    record = BackedUpCluster(token, "standard", is_secure, services, settings, cluster_identity(nodes, net), has_users)
    secrets = Path(section.keys_file).parent if section.keys_file else None
    return SourceCluster(record, nodes, net, None, secrets, reported, _as_root(client_net, section.keys_file))


def _as_root(net: Net, keys_file: str) -> Net:
    return with_token(as_internal(net), read_root_token(keys_file))
