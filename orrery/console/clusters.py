"""The clusters that a console can show: a local one in a directory, or one discovered through a registry."""

import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Literal

from cluster.deployment.topology import Address, Node
from net.http import HttpClient
from orrery.monitoring.registry_discovery import RegistryDiscovery, sort_nodes
from orrery.monitoring.registry_health import fetch_registry_health
from orrery.monitoring.status import (
    InjectedFaults,
    ProcessInfo,
    StatusReport,
    StatusRow,
    collect_status,
    fetch_process_info,
    with_health_and_quorum,
    with_placement,
)
from orrery.supervision.readiness import unready_reason
from plugin.errors import OperatorError
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory
from plugin.service_api import ServiceApiClient

CONCURRENT_REQUESTS_MAX = 16
DISCOVERY_INTERVAL_S = 10.0


class LocalCluster:
    """A local cluster, which is managed through its cluster directory."""

    def __init__(self, directory: ClusterDirectory) -> None:
        self.directory = directory

    def nodes(self) -> list[Node]:
        """Returns the nodes. Raises OperatorError if the directory has no cluster."""
        return cluster_nodes(self.directory.require_state())

    def known_nodes(self) -> list[Node]:
        """Like `nodes`, but sends no request."""
        return self.nodes()

    def status_report(self, nodes: Sequence[Node]) -> StatusReport:
        return collect_status(self.directory, self.directory.require_state())

    def service_api(self, service: str, http: HttpClient) -> ServiceApiClient:
        return ServiceApiClient(service, self.directory, http)


class DiscoveredCluster(LocalCluster):
    """A remote cluster, for example in containers. Once discovered, a process stays in the list."""

    def __init__(self, registries: Sequence[Address], directory: ClusterDirectory) -> None:
        """Discovers a cluster through `registries`. `directory` stores only the console's history."""
        super().__init__(directory)
        self.registry = RegistryDiscovery(registries)
        self._nodes: dict[str, Node] = {}
        self._last_discovery_s = -DISCOVERY_INTERVAL_S

    def known_nodes(self) -> list[Node]:
        return sort_nodes(list(self._nodes.values()))

    def nodes(self) -> list[Node]:
        """Returns the discovered nodes. Raises OperatorError until a registry has listed one."""
        if time.monotonic() - self._last_discovery_s >= DISCOVERY_INTERVAL_S:
            try:
                self._nodes |= {node.name: node for node in self.registry.nodes()}
                self._last_discovery_s = time.monotonic()
            except OperatorError:
                if not self._nodes:
                    raise
        return self.known_nodes()

    def status_report(self, nodes: Sequence[Node]) -> StatusReport:
        with ThreadPoolExecutor(CONCURRENT_REQUESTS_MAX) as pool:
            rows = with_placement(list(pool.map(_status_row, nodes)))
        responding_nodes = [row.node for row in rows if row.pid is not None]
        return with_health_and_quorum(rows, fetch_registry_health(nodes, responding_nodes))

    def service_api(self, service: str, http: HttpClient) -> ServiceApiClient:
        return _DiscoveredServiceApi(service, self.directory, http, self._nodes)


class _DiscoveredServiceApi(ServiceApiClient):
    def __init__(self, service: str, directory: ClusterDirectory, http: HttpClient, nodes: Mapping[str, Node]) -> None:
        super().__init__(service, directory, http)
        self._nodes = nodes

    def live_nodes(self) -> Iterator[Node]:
        return (node for node in list(self._nodes.values()) if node.service.name == self.service)


def _status_row(node: Node) -> tuple[StatusRow, ProcessInfo]:
    info = fetch_process_info(node)
    state: Literal["away", "unready", "running"]
    if info.pid is None:
        problem = f"{node.address('admin')} does not respond"
        state = "away"
    else:
        problem = unready_reason(node) or ""
        state = "unready" if problem else "running"
    row = StatusRow(
        service=node.service.name,
        node=node.name,
        pid=info.pid,
        state=state,
        role=info.role,
        endpoints=dict(node.endpoints),
        data_dir=info.data_dir,
        uptime_s=info.uptime_s,
        problem=problem,
        notices=info.notices,
        replicas=info.replicas,
        missing_replicas=info.missing_replicas,
        faults=InjectedFaults(paused=False, cut_to=[]),
    )
    return row, info
