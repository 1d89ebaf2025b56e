"""The port for Redis Cluster clients, which every node serves itself."""

from functools import partial

from runtime import Net
from services.cache.node import Node
from services.cache.replication.coordinator import Coordinator
from services.cache.server.port import CachePort, CompositeGate
from services.cache.server.topology import ClusterView, Topology


class ClusterPort(CachePort):
    """A `CachePort` whose connections are in cluster mode."""

    def __init__(self, net: Net, address: str, node: Node, replication: Coordinator, topology: Topology) -> None:
        gate = CompositeGate(replication.isolation, replication.journal)
        super().__init__(net, address, node, gate, cluster=partial(ClusterView, topology))
        self._forwarder = replication.forwarder

    def drain_connections(self, reason: str) -> None:
        """Fails the forwarded commands, whose replies cannot arrive. CLUSTERDOWN makes clients try another node."""
        self._forwarder.fail_forwarded_commands()
